use fulmar_engine::Eviction;
use proptest::prelude::{any, proptest};

use super::{Conditions, Limits, Records, ShareRule};

const MIB: usize = 1 << 20;

fn rules(text: &str) -> Vec<ShareRule> {
    text.split_terminator(';')
        .map(|line| line.parse().expect("valid"))
        .collect()
}

fn limits(text: &str, eviction: Eviction) -> Limits {
    Limits::of(
        &rules(text),
        Conditions {
            limit: 100 * MIB,
            common_bytes: 5 * MIB,
            is_vote_only: false,
            eviction,
        },
    )
}

/// The minimum and the maximum of each, in percent.
fn sizes(text: &str, eviction: Eviction) -> Vec<(usize, usize)> {
    limits(text, eviction)
        .shares
        .iter()
        .map(|share| (share.bytes_min / MIB, 100.min(share.bytes_max / MIB)))
        .collect()
}

fn text_of(records: &Records) -> String {
    Vec::from_iter(records.rules().map(ToString::to_string)).join(";")
}

proptest! {
    #[test]
    fn a_rule_survives_its_text(prefix in proptest::collection::vec(any::<u8>(), 0..20), part in 0..10_000, bytes: u64) {
        let (prefix, min, max) = ([&prefix[..], b":"].concat(), format!("{}.{:02}%", part / 100, part % 100), bytes.to_string());
        let words = [b"a", &b"prefix"[..], &prefix, b"min", min.as_bytes(), b"max", max.as_bytes(), b"db", b"3", b"policy", b"s3-fifo", b"confirm", b"replicas", b"since", b"7"];
        let rule = ShareRule::parse(&words).expect("valid");
        assert!(!rule.to_string().contains(['\n', '\r']));
        assert_eq!(rule.to_string().parse(), Ok(rule));
    }
}

#[test]
fn a_share_that_keeps_items_does_not_borrow() {
    let text = "a DB 1 MIN 10% POLICY noeviction; b DB 2 MIN 10% MAX 30mb POLICY volatile-lru; c DB 3 MIN 20%";
    assert_eq!(
        sizes(text, Eviction::Lru),
        [(0, 100), (10, 10), (10, 30), (20, 100)]
    );
    assert_eq!(
        sizes(text, Eviction::Never),
        [(0, 30), (10, 10), (10, 30), (20, 20)]
    );
    assert_eq!(sizes("a DB 1", Eviction::Never), [(0, 100); 2]);
}

#[test]
fn rules_in_conflict_are_named_and_cut() {
    let text = "a PREFIX x MIN 60%; b PREFIX x MIN 60%";
    assert_eq!(sizes(text, Eviction::Lru), [(0, 100), (40, 100), (40, 100)]);
    let Limits { shares, conflicts } = limits(text, Eviction::Lru);
    assert!(shares[2].prefixes.is_empty());
    assert_eq!(
        conflicts,
        [
            "'a' and 'b' both have the prefix 'x'",
            "the minimums add up to 120% of maxmemory, and at most 80% can be promised"
        ]
    );
}

#[test]
fn the_newest_change_wins_in_any_order() {
    let [mut one, mut two] = [(); 2].map(|()| Records::default());
    one.change("a", rules("a DB 1").pop(), (100, 1));
    one.change("b", rules("b DB 2").pop(), (100, 1));
    let early = one.text_for_nodes();
    two.merge(early.as_bytes()).expect("valid");
    // Its clock is behind.
    two.change("a", None, (50, 2));
    two.merge(early.as_bytes()).expect("valid");
    one.merge(two.text_for_nodes().as_bytes()).expect("valid");
    assert_eq!((text_of(&one), one), ("b DB 2".to_owned(), two));
}

#[test]
fn a_command_holds_until_the_configured_rule_is_edited() {
    let file = "configured a DB 1\nconfigured b DB 2\n7 0000000000000000 set a DB 1 MIN 5%\n8 0000000000000000 deleted b\n";
    let mut records = Records::default();
    records.merge(file.as_bytes()).expect("valid");
    records.configure(&rules("a DB 1; b DB 2"), (9, 0));
    assert_eq!(
        (&*text_of(&records), &*records.text_for_disk()),
        ("a DB 1 MIN 5%", file)
    );
    records.configure(&rules("b DB 3"), (9, 0));
    assert_eq!(text_of(&records), "b DB 3");
    assert_eq!(records.merge(b"\n9 0 set c"), Err(2));
}
