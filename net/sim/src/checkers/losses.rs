//! A loss of ranges is reported if, and only if, there was one.
//!
//! The *witnesses* are keys that are written, replicated and saved before anything else happens.

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};

pub(crate) fn witnesses() -> impl Iterator<Item = String> {
    (0..64).map(|number| format!("witness:{number}"))
}

#[derive(Default)]
pub(crate) struct Losses {
    /// Some node has counted lost ranges, or has said at its exit that it gave some up.
    pub(crate) is_reported: bool,
    pub(crate) is_snapshot_damaged: bool,
}

impl Losses {
    /// `missing` are the witnesses that are gone at the end.
    pub(crate) fn check(&self, missing: &[String], timeline: &Timeline, now: u64) -> Verdict {
        let setup = &timeline.setup;
        let must_restore = setup.restores_protected_keys() && !self.is_snapshot_damaged;
        let mut is_lost = false;
        for key in missing {
            let case = &Case::of_key(key, 0..now);
            if !timeline.excuse(Excuse::Evicted, case, timeline.was_evicted(case)) {
                is_lost = timeline.excuse(
                    Excuse::LostRange,
                    case,
                    timeline.has_lost_copies(case) && !must_restore,
                );
                require(is_lost, || {
                    format!("{key} is lost, although a copy of it has survived")
                })?;
                require(self.is_reported || !setup.is_cluster, || {
                    format!("{key} is lost, and no node has reported it")
                })?;
            }
        }
        let all = &Case {
            keys: None,
            machines: 0,
            span: 0..now,
        };
        require(
            !self.is_reported
                || is_lost
                || timeline.excuse(Excuse::IncompleteCopy, all, timeline.has_lost_copies(all)),
            || "a loss was reported, but there was none".to_owned(),
        )
    }
}
