//! What the world and all clients share.

use std::cell::{Cell, RefCell, RefMut};

use crate::checkers::{Checkers, Finding, Verdict, Violation};
use crate::kernel::{Kernel, MS, thread};
use crate::plan::{Plan, Setup};
use crate::report::Report;

/// The kernel, the checkers, and what they have found.
pub(crate) struct Scene {
    pub(crate) kernel: Kernel,
    pub(crate) setup: Setup,
    /// When clients begin no further rounds.
    pub(crate) end_at: Cell<u64>,
    pub(super) replies_count: Cell<u64>,
    pub(super) rounds_count: Cell<u64>,
    checkers: RefCell<Checkers>,
    finding: RefCell<Option<Finding>>,
}

impl Scene {
    pub(crate) fn new(kernel: &Kernel, plan: &Plan) -> Self {
        Self {
            kernel: kernel.clone(),
            setup: plan.setup.clone(),
            end_at: Cell::new(0),
            replies_count: Cell::new(0),
            rounds_count: Cell::new(0),
            checkers: RefCell::new(Checkers::new(plan)),
            finding: RefCell::default(),
        }
    }

    pub(crate) fn checkers(&self) -> RefMut<'_, Checkers> {
        self.checkers.borrow_mut()
    }

    /// Asks a checker, and notes what it finds.
    pub(crate) fn judge(
        &self,
        checker: &'static str,
        check: impl FnOnce(&mut Checkers, u64) -> Verdict,
    ) {
        let checkers = &mut *self.checkers();
        let excuses_count = checkers.timeline.tally.get_mut().excuses_count();
        let verdict = check(checkers, self.kernel.now());
        let tally = checkers.timeline.tally.get_mut();
        *tally.judged.entry(checker).or_default() +=
            u64::from(tally.excuses_count() == excuses_count);
        if let Err(Violation(text)) = verdict {
            self.fail(checker, text);
        }
    }

    pub(crate) fn fail(&self, checker: &'static str, text: String) {
        let at_ms = self.kernel.now() / MS;
        tracing::error!("FINDING {checker}: {text}");
        self.finding.borrow_mut().get_or_insert(Finding {
            checker,
            at_ms,
            text,
        });
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.finding.borrow().is_some()
    }

    pub(crate) fn report(&self, turns_count: u64) -> Report {
        Report {
            finding: self.finding.take(),
            tally: self.checkers().timeline.tally.take(),
            simulated_ms: self.kernel.now() / MS,
            turns_count,
            replies_count: self.replies_count.get(),
            rounds_count: self.rounds_count.get(),
            held_us: thread::take_held_us(),
            trace_hash: self.kernel.lock().trace_hash(),
        }
    }
}
