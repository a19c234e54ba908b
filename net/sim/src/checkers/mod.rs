//! The promises, one a file. Clients and the world call them as things happen, and the first violation ends a run.
//!
//! A violation passes only by one of the `excuses`, which rest on what `timeline` has recorded.

pub(crate) mod batches;
pub(crate) mod confirmed;
pub(crate) mod counters;
mod excuses;
pub(crate) mod expiry;
pub(crate) mod guard;
pub(crate) mod history;
pub(crate) mod invalidations;
pub(crate) mod losses;
pub(crate) mod memory;
pub(crate) mod messages;
pub(crate) mod order;
mod queues;
pub(crate) mod reference;
pub(crate) mod replicas;
pub(crate) mod replies;
pub(crate) mod rights;
pub(crate) mod scan;
pub(crate) mod settling;
pub(crate) mod shares;
pub(crate) mod snapshots;
mod tally;
mod timeline;
pub(crate) mod tracking;
pub(crate) mod transactions;

use std::fmt;

use self::confirmed::Confirmed;
use self::counters::Counters;
pub(crate) use self::excuses::Case;
pub use self::excuses::Excuse;
use self::guard::Guard;
use self::history::History;
use self::invalidations::Invalidations;
use self::losses::Losses;
use self::messages::Messages;
use self::queues::Queues;
pub use self::tally::Tally;
pub(crate) use self::timeline::Timeline;
use self::transactions::Transactions;
use crate::plan::Plan;

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the checker, or "panic".
    pub checker: &'static str,
    /// The virtual time.
    pub at_ms: u64,
    /// What was seen.
    pub text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {} ms: {}", self.checker, self.at_ms, self.text)
    }
}

/// Why a check failed.
pub(crate) struct Violation(pub(crate) String);

pub(crate) type Verdict = Result<(), Violation>;

/// The checkers that remember something.
pub(crate) struct Checkers {
    pub(crate) timeline: Timeline,
    pub(crate) history: History,
    pub(crate) confirmed: Confirmed,
    pub(crate) counters: Counters,
    pub(crate) guard: Guard,
    pub(crate) invalidations: Invalidations,
    pub(crate) losses: Losses,
    pub(crate) messages: Messages,
    pub(crate) queues: Queues,
    pub(crate) transactions: Transactions,
}

impl Checkers {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            timeline: Timeline::new(&plan.setup),
            invalidations: Invalidations::default(),
            losses: Losses::default(),
            history: History::default(),
            confirmed: Confirmed::default(),
            counters: Counters::default(),
            guard: Guard::default(),
            messages: Messages::default(),
            queues: Queues::default(),
            transactions: Transactions::default(),
        }
    }
}

pub(crate) fn require(holds: bool, text: impl FnOnce() -> String) -> Verdict {
    holds.then_some(()).ok_or_else(|| Violation(text()))
}
