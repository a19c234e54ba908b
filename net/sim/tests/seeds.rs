//! Seeds that always run, and the simulator's own promises.

use std::path::Path;

use fulmar_sim::{Bug, Excuse, Plan, Tally, run, shrink};

const SEEDS_COUNT: u64 = 30;

#[test]
fn fixed_seeds_keep_all_promises() {
    let mut tally = Tally::default();
    for seed in 1..=SEEDS_COUNT {
        let report = run(&Plan::new(seed));
        assert_eq!(
            report.finding, None,
            "shrink it with: cargo sim --seed {seed}"
        );
        tally.add(&report.tally);
    }
    assert_eq!(tally.idle_checkers(SEEDS_COUNT), [""; 0]);
}

#[test]
fn each_excuse_cites_the_docs() {
    for (excuse, page, words) in Excuse::ALL {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../docs")
            .join(page);
        let text = std::fs::read_to_string(path).expect("a page");
        assert!(
            text.split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
                .contains(words),
            "{page} does not allow {excuse:?}"
        );
    }
}

#[test]
fn the_same_seed_gives_the_same_trace_and_another_does_not() {
    let reports = [21, 22, 21, 22].map(|seed| run(&Plan::new(seed)));
    assert_eq!(reports[..2], reports[2..]);
    assert_ne!(reports[0].trace_hash, reports[1].trace_hash);
}

#[test]
#[ignore = "needs planted bugs: .ci/long bugs"]
fn a_bug_is_found_and_its_plan_shrinks() {
    let with_bug = |seed| {
        let mut plan = Plan::new(seed);
        plan.bug = Some(Bug::TrimsByCountOnly);
        // Shrinking takes many runs, which are quick in small clusters.
        let text = plan.to_string();
        let is_small = text.contains("cores: [1, 1],") || text.contains("cores: [2, 1],");
        (is_small && text.contains("Batches")).then_some(())?;
        Some((run(&plan).finding?, plan))
    };
    let (finding, plan) = (1..5_000)
        .find_map(with_bug)
        .expect("a stream outgrows its cap");
    let long = plan.to_string();
    let (short, finding) = shrink(plan, finding);
    assert!(finding.text.contains("capped"), "{finding}");
    assert!(short.to_string().len() < long.len(), "{long}\n{short}");
}
