//! All reasons for which a checker lets something pass, each with the sentence of the docs that allows it.
//!
//! A checker first finds a violation, and then asks whether an excuse covers that [`Case`]. Each use is counted.

use std::ops::Range as Span;

use fulmar_cluster::Range;

use super::timeline::Timeline;
use super::{Verdict, Violation};

macro_rules! excuses {
    ($($name:ident: $page:literal, $sentence:literal;)*) => {
        /// A documented limit of a promise.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Excuse {
            $(#[doc = $sentence] $name,)*
        }

        impl Excuse {
            /// Each excuse, a page of `docs/`, and the words there that allow it.
            pub const ALL: &[(Self, &str, &str)] = &[$((Self::$name, $page, $sentence),)*];
        }
    };
}

excuses! {
    Failover: "cluster.md", "A failover loses the writes that the replica lacks.";
    LostRange: "operations.md", "`lost` counts ranges that had no complete copy";
    IncompleteCopy: "cluster.md", "The range counts as lost in the cases 3 and 5, and when an incomplete copy is promoted.";
    CatchingUp: "layouts.md", "A replica that catches up may have a part of a transaction";
    InexactFailover: "layouts.md", "If it is promoted just then, it keeps that part";
    OtherSide: "operations.md", "the branch's writes are discarded when the partition heals";
    OldSnapshot: "snapshots.md", "it brings back values and locks that were deleted since";
    Evicted: "cluster.md", "Each node evicts independently";
    FailedStore: "memcached.md", "a `set` that finds no memory removes the old value";
    FailedGuardStore: "guard.md", "a store that finds no memory lets one more caller compute";
    FullMemory: "operations.md", "When nothing is evictable, writes that need memory get `OOM";
    LongReply: "operations.md", "`OOM`, and nothing is removed; ask for less at a time";
    FullDisk: "snapshots.md", "Each failure is logged with its cause, and the previous snapshot stays.";
    Unavailable: "differences.md", "follows moving keys for up to 3 s, then gets `TRYAGAIN`";
    SlowHandOver: "cluster.md", "clients get TRYAGAIN within 3 s while the pause continues";
    UnknownOutcome: "cluster.md", "no primary of its range can be reached within its 3 s";
    PartialWrite: "differences.md", "A write on several nodes that is partly executed";
    LongReceipt: "cluster.md", "its reply is longer than 16 KiB";
    RefusedRepeat: "cluster.md", "may or may not have survived a failover, and its repetition is refused";
    LateWrite: "differences.md", "Such a write may still be executed after those of its client's next connection.";
    NoReceipts: "cluster.md", "Below format level 3 there are no receipts";
    BusyScript: "scripts.md", "commands that need its shards get `BUSY`";
    EndedScript: "scripts.md", "A script gets only one second if its server is stopping or a failover waits for its shards.";
    BusyNode: "cluster.md", "Their forwarded commands and connections then wait for it.";
    SharedLink: "cluster.md", "Reads go on, unless they share a [connection between nodes]";
    StalledNode: "cluster.md", "it executes nothing until there is new contact";
    FailingPipeline: "differences.md", "Behind a command that has waited in vain, a pipeline gives each other node another 0.3 s.";
    LapsedReservation: "differences.md", "If a node takes too long to check its keys, `EXEC` gets `TRYAGAIN`.";
    LateCommit: "differences.md", "another client's write to a watched key may come first";
    LaggingReplica: "cluster.md", "nobody waits for it until it answers again, so the bound does not hold for it";
    FullReplica: "operations.md", "A replica that is full and can't evict confirms no further write of the ranges concerned";
    LostMessage: "differences.md", "`PUBLISH` and `SPUBLISH` reach all reachable nodes";
    OldFormatLevel: "operations.md", "Below level 3, `SCAN` may miss keys that move.";
    LateRights: "security.md", "Other nodes get them when they return.";
    LateInvalidation: "differences.md", "may have missed changes while without a quorum, invalidates what its clients have read";
    ClockJump: "types.md", "Deadlines are Unix times, so unlike those of keys they follow a jump of the wall clock.";
    ShiftedSnapshot: "snapshots.md", "A wall clock that is set between saving and loading shifts the TTLs.";
    JobOnItsWay: "queues.md", "a job that was on its way to it is lost";
}

/// What an excuse has to cover: some keys, as seen through some nodes, for some time.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    /// `None`: it concerns all keys, as FLUSHALL does.
    pub(crate) keys: Option<Vec<String>>,
    /// The machines to which its clients are connected, as bits.
    pub(crate) machines: u16,
    pub(crate) span: Span<u64>,
}

impl Case {
    pub(crate) fn of_key(key: &str, span: Span<u64>) -> Self {
        Self {
            keys: Some(vec![key.to_owned()]),
            machines: 0,
            span,
        }
    }

    pub(crate) fn of_machine(machine: usize, span: Span<u64>) -> Self {
        Self {
            keys: Some(Vec::new()),
            machines: 1 << machine,
            span,
        }
    }

    pub(crate) fn through(mut self, machine: usize) -> Self {
        self.machines |= 1 << machine;
        self
    }

    /// The same from an earlier time on.
    pub(super) fn extended(&self, us: u64) -> Self {
        Self {
            span: self.span.start.saturating_sub(us)..self.span.end,
            ..self.clone()
        }
    }

    pub(super) fn ranges(&self) -> Vec<Range> {
        match &self.keys {
            Some(keys) => keys.iter().map(|key| Range::of(key.as_bytes())).collect(),
            None => Range::all().collect(),
        }
    }
}

impl Timeline {
    /// Returns `applies`, and counts the excuse if it does.
    pub(crate) fn excuse(&self, excuse: Excuse, case: &Case, applies: bool) -> bool {
        if applies {
            tracing::debug!("excused by {excuse:?}: {case:?}");
            *self.tally.borrow_mut().excused.entry(excuse).or_default() += 1;
        }
        applies
    }

    /// Whether the keys may lack writes of that time.
    pub(crate) fn excuses_loss(&self, case: &Case) -> bool {
        self.excuse(Excuse::Evicted, case, self.was_evicted(case))
            || self.excuse(Excuse::Failover, case, self.has_failed_over(case))
    }

    /// Whether something that should take `us_max` may take `us`, since its nodes were busy or did not run.
    pub(crate) fn excuses_delay(&self, case: &Case, us: u64, us_max: u64) -> bool {
        let running_us = us.saturating_sub(self.stalled_us(case));
        self.excuse(Excuse::StalledNode, case, running_us <= us_max)
            || self.excuse(
                Excuse::BusyNode,
                case,
                running_us <= us_max + self.busy_us(case),
            )
            || self.excuse(
                Excuse::SharedLink,
                case,
                running_us <= us_max + self.held_back_us(case),
            )
    }

    /// Lets a violation pass if its keys may lack writes.
    pub(crate) fn unless_lost(&self, verdict: Verdict, case: &Case) -> Verdict {
        verdict
            .or_else(|violation: Violation| self.excuses_loss(case).then_some(()).ok_or(violation))
    }
}
