//! Seeds that always run, and the simulator's own promises.

use std::path::Path;
use std::thread;

use fulmar_sim::{BUGS, Bug, Excuse, Plan, run, shrink};

/// `.ci/long seeds` runs more, and checks that no checker is idle.
const SEEDS_COUNT: u64 = 10;
const SEEDS_OF_MENDED_FAULTS: [u64; 17] = [
    // The strings of a small node expire, and the tables of compression leave no room for its replicas.
    54_993_777_588_294,
    // The only snapshot of a range is from a branch that began it empty.
    112_044_683_305_209,
    // A flash file shrinks while each region has some records.
    233_361_585_285_011,
    // A minority cancels writes that the majority has executed. Its branch ends before it can repeat them and the reads before them.
    190_471_696_950_117,
    // A range moves during FLUSHALL.
    279_616_595_664_270,
    // An outdated replica takes over, and swaps databases before the former primary returns.
    279_616_595_664_327,
    // The primary of a branch dies before a standby adopts it.
    255_995_538_500_166,
    // A quorum goes on with a copy that began empty in a branch, while the holders of its confirmed keys live.
    // Also, a transaction that a minority has cancelled is executed beyond the partition.
    35_133_972_390_214,
    // A transaction may have run beyond a partition, and its repetition gets BUSY.
    89_672_959_997_271,
    // The last replica of confirmed keys drains, and only a small node can replace it.
    232_121_846_359_420,
    // A node leaves its branch as the primary of some ranges, and loses them before a replica has answered.
    23_605_734_160_442,
    // A node learns that it is a primary only after a failover has replaced it.
    58_215_124_647_612,
    // Compression begins on a small node whose default share is full, beside another share's minimum.
    89_672_959_997_267,
    // A waiter that was left behind on a replaced link has its turn while a pop with a short timeout arrives.
    142_642_111_993_292,
    // TCP to the replica of confirmed keys is cut in one direction while their primary is busy.
    171_701_978_158_961,
    // A server is stopped while writes wait for compression.
    78_962_726_164_574,
    // An EVALSHA has run beyond a partition, and its repetition gets OOM.
    88_131_898_394_340,
];

#[test]
fn fixed_seeds_keep_all_promises() {
    thread::scope(|scope| {
        for seed in (1..=SEEDS_COUNT).chain(SEEDS_OF_MENDED_FAULTS) {
            scope.spawn(move || {
                let finding = run(&Plan::new(seed)).finding;
                assert_eq!(finding, None, "shrink it with: cargo sim --seed {seed}");
            });
        }
    });
}

#[test]
fn busy_cores_share_the_work_of_commands_on_many_keys() {
    let [one, many] = [1, 16].map(|cores| run(&Plan::crowded(1, cores)));
    let (held_us, worked_us) = many.held_us;
    assert_eq!(many.finding, None);
    assert!(
        many.rounds_count >= 10 * one.rounds_count,
        "{} rounds",
        many.rounds_count
    );
    assert!(held_us <= 2 * worked_us, "{held_us} us for {worked_us}");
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
fn some_plan_suits_each_planted_bug() {
    for (bug, words) in BUGS {
        let has_plan = (1..200_000).any(|seed| Plan::new(seed).suits(words));
        assert!(has_plan, "no plan has the words of {bug:?}: {words:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_trace_and_another_does_not() {
    let run_in_order =
        |seeds: [u64; 2]| thread::spawn(move || seeds.map(|seed| run(&Plan::new(seed))));
    let threads = [[21, 22], [22, 21]].map(run_in_order);
    let [reports, mut again] = threads.map(|thread| thread.join().expect("no panic"));
    again.reverse();
    assert_eq!(reports, again);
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
