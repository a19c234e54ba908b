//! While a quorum is connected and the network and disks are healthy, no range lacks a writable primary for longer than
//! the stated window.

use std::collections::BTreeMap;

use fulmar_cluster::Range;

use super::Verdict;

/// The longest time without an owner, counted from the last disturbance.
pub(crate) const WINDOW_MS: u64 = 2_500;
/// The window after all nodes have restarted, when the topology lists no live process.
pub(crate) const RESTART_WINDOW_MS: u64 = 13_000;

/// A crash is observed within this time; a gap that starts later is due to a hand-over.
const LOOKS_MS: u64 = 40;

#[derive(Debug, Default)]
pub(crate) struct Owners {
    /// By range: when it lost its owner.
    missing: BTreeMap<Range, u64>,
    /// The time of the last process or network disturbance.
    disturbed_ms: u64,
    /// The time of the crash, if it is the only disturbance since the cluster was last stable.
    crash_ms: Option<u64>,
    is_restart: bool,
    /// The longest extra timeout of a large cluster since all ranges last had owners.
    extra_ms: u64,
    /// Times from a crash until the range had a new owner.
    pub(crate) failovers_ms: Vec<u64>,
}

impl Owners {
    /// Records an event that may leave a range without an owner.
    pub(crate) fn disturbed(&mut self, now_ms: u64) {
        self.disturbed_ms = now_ms;
        self.crash_ms = None;
    }

    /// Records a crash in an otherwise healthy cluster.
    pub(crate) fn crashed(&mut self, now_ms: u64) {
        let is_only = self.missing.is_empty();
        self.disturbed(now_ms);
        self.crash_ms = is_only.then_some(now_ms);
    }

    /// Records that members have extended their timeouts by `ms` after wrongly suspecting live nodes.
    pub(crate) fn note_extra_timeout(&mut self, ms: u64) {
        self.extra_ms = if self.missing.is_empty() {
            ms
        } else {
            ms.max(self.extra_ms)
        };
    }

    /// Checks all ranges. `is_calm`: a quorum is connected and no fault is active.
    pub(crate) fn look(
        &mut self,
        now_ms: u64,
        is_calm: bool,
        is_restart: bool,
        has_owner: &BTreeMap<Range, bool>,
    ) -> Verdict {
        if !is_calm || is_restart != self.is_restart {
            self.disturbed(now_ms);
        }
        self.is_restart = is_restart;
        for (&range, &has_owner) in has_owner {
            if !has_owner {
                let since = *self.missing.entry(range).or_insert(now_ms);
                let window = if is_restart {
                    RESTART_WINDOW_MS
                } else {
                    WINDOW_MS
                };
                let gap = now_ms - since.max(self.disturbed_ms);
                if gap > window + self.extra_ms {
                    return Err(format!("range {} has no owner for {gap} ms", range.index()));
                }
            } else if let Some(since) = self.missing.remove(&range)
                && let Some(crash_ms) = self.crash_ms
                && since - crash_ms <= LOOKS_MS
                && self.extra_ms == 0
            {
                self.failovers_ms.push(now_ms - crash_ms);
            }
        }
        Ok(())
    }
}
