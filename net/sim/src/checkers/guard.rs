//! The guard chooses one caller at a time, unless a failover has lost its lock.

use std::ops::Range as Span;

use super::timeline::Timeline;
use super::{Verdict, require};
use crate::kernel::MS;

/// No lock and no value lasts less long.
pub(crate) const PERIOD_MS: u64 = 300;
/// A node reads its clock once for many commands.
const SLACK_MS: u64 = 100;

/// From the request of each chosen caller to its reply.
#[derive(Default)]
pub(crate) struct Guard(Vec<Span<u64>>);

impl Guard {
    pub(crate) fn choose(&mut self, span: Span<u64>, timeline: &Timeline) -> Verdict {
        // A store that finds no memory takes the lock with it.
        if timeline.is_memory_full {
            return Ok(());
        }
        let is_too_close = |other: &Span<u64>| {
            let start = other.start.min(span.start);
            span.end - start < (PERIOD_MS - SLACK_MS) * MS && timeline.keeps_all_since(start)
        };
        let verdict = require(!self.0.iter().any(is_too_close), || {
            "two callers were told to compute".to_owned()
        });
        self.0.push(span);
        verdict
    }
}
