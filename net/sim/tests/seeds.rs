//! Seeds that always run, fresh ones, and the simulator's own promises.

use std::hash::{DefaultHasher, Hasher};
use std::path::Path;

use fulmar_sim::{Bug, Plan, run, shrink};

const FRESH_COUNT: u64 = 12;
/// Seeds that have found a bug.
const MENDED: [u64; 4] = [40, 217, 5_056, 10_000_625];

fn assert_passes(seed: u64) {
    let report = run(&Plan::new(seed));
    if let Some(finding) = report.finding {
        panic!(
            "seed {seed}: {finding}\nshrink it with: cargo run --release -p fulmar-sim -- --seed {seed}"
        );
    }
    assert!(report.replies_count > 0, "seed {seed} ran no command");
}

#[test]
fn fixed_seeds_keep_all_promises() {
    (1..=16).chain(MENDED).for_each(assert_passes);
}

fn hash_sources(folder: &Path, hasher: &mut DefaultHasher) {
    let entries = folder.read_dir().expect("a folder of sources");
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    for path in paths {
        match path.is_dir() {
            true => hash_sources(&path, hasher),
            false => hasher.write(&std::fs::read(path).expect("a source")),
        }
    }
}

/// Each change of the code meets new seeds, and the same code always gets the same verdict.
#[test]
fn fresh_seeds_keep_all_promises() {
    let (net, mut hasher) = (
        Path::new(env!("CARGO_MANIFEST_DIR")).join(".."),
        DefaultHasher::new(),
    );
    for name in [
        "../engine",
        "protocol",
        "cluster",
        "shard",
        "commands",
        "script",
        "node",
        "sim",
    ] {
        hash_sources(&net.join(name).join("src"), &mut hasher);
    }
    let first = hasher.finish() >> 16;
    (first..first + FRESH_COUNT).for_each(assert_passes);
}

#[test]
fn the_same_seed_gives_the_same_trace_and_another_does_not() {
    let reports = [21, 22, 21, 22].map(|seed| run(&Plan::new(seed)));
    assert_eq!(reports[..2], reports[2..]);
    assert_ne!(reports[0].trace_hash, reports[1].trace_hash);
}

#[test]
fn a_bug_is_found_and_its_plan_shrinks() {
    let with_bug = |seed| {
        let mut plan = Plan::new(seed);
        plan.bug = Some(Bug::ForwardsDigestOnly);
        // Shrinking takes many runs, which are quick in small clusters.
        let text = plan.to_string();
        (text.contains("cores: [1, 1],") || text.contains("cores: [2, 1],")).then_some(())?;
        Some((run(&plan).finding?, plan))
    };
    let (finding, plan) = (1..5_000)
        .find_map(with_bug)
        .expect("a transaction gets NOSCRIPT");
    let long = plan.to_string();
    let (short, finding) = shrink(plan, finding);
    assert!(finding.text.contains("NOSCRIPT"), "{finding}");
    assert!(short.to_string().len() < long.len(), "{long}\n{short}");
}
