//! The promises, one a file. Clients and the world call them as things happen, and the first violation ends a run.
//!
//! What is promised depends on what has gone wrong, which `timeline` records.

pub(crate) mod counters;
pub(crate) mod guard;
pub(crate) mod history;
pub(crate) mod memory;
pub(crate) mod messages;
mod queues;
pub(crate) mod reference;
pub(crate) mod replicas;
pub(crate) mod replies;
pub(crate) mod rights;
pub(crate) mod scan;
pub(crate) mod settling;
mod timeline;
pub(crate) mod tracking;
pub(crate) mod transactions;

use std::fmt;

use self::counters::Counters;
use self::guard::Guard;
use self::history::History;
use self::messages::Messages;
use self::queues::Queues;
use self::timeline::Timeline;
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
    pub(crate) counters: Counters,
    pub(crate) guard: Guard,
    pub(crate) messages: Messages,
    pub(crate) queues: Queues,
    pub(crate) transactions: Transactions,
}

impl Checkers {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            timeline: Timeline::new(plan),
            history: History::default(),
            counters: Counters::default(),
            guard: Guard::default(),
            messages: Messages::default(),
            queues: Queues::default(),
            transactions: Transactions::default(),
        }
    }
}

fn require(holds: bool, text: impl FnOnce() -> String) -> Verdict {
    holds.then_some(()).ok_or_else(|| Violation(text()))
}
