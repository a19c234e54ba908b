//! SCAN finds all keys that were there throughout, and never others.

use std::collections::BTreeSet;
use std::ops::Range;

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};

type Keys = BTreeSet<Vec<u8>>;

pub(crate) fn check(
    (written, written_at): (&Keys, u64),
    (found, span): (&Keys, Range<u64>),
    timeline: &Timeline,
) -> Verdict {
    let may_be_missed = |key: &Vec<u8>| {
        let case = &Case::of_key(&String::from_utf8_lossy(key), span.clone());
        timeline.excuses_loss(&case.extended(span.start - written_at))
            || timeline.excuse(
                Excuse::OldFormatLevel,
                case,
                timeline.setup.is_upgraded && timeline.was_moving(case),
            )
    };
    require(
        found.is_subset(written) && written.difference(found).all(may_be_missed),
        || format!("SCAN has found {} keys of {}", found.len(), written.len()),
    )
}
