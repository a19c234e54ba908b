//! SCAN finds all keys that were there throughout, unless ranges move meanwhile, and never others.

use std::collections::BTreeSet;
use std::ops::Range;

use super::timeline::Timeline;
use super::{Verdict, require};

type Keys = BTreeSet<Vec<u8>>;

pub(crate) fn check(
    (written, written_at): (&Keys, u64),
    (found, span): (&Keys, Range<u64>),
    timeline: &Timeline,
) -> Verdict {
    let must_find_all = timeline.was_calm(span) && timeline.keeps_all_since(written_at);
    require(
        found.is_subset(written) && (!must_find_all || found == written),
        || format!("SCAN has found {} keys of {}", found.len(), written.len()),
    )
}
