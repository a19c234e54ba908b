//! The commands and scripts of a core that run over several turns, and how they share it with its clients.
//!
//! Each stays atomic: a command locks its keys, and a script keeps the tokens of its shards. They belong to the core, since they must
//! end even if their client goes.

use std::collections::VecDeque;
use std::rc::Rc;

use fulmar_commands::Transaction;
use fulmar_commands::table::CommandId;
use fulmar_engine::{Database, Time};
use fulmar_shard::{Account, Charge};

use super::Dispatcher;
use super::confirmations::ConfirmedRanges;
use super::fiber::Fiber;
use super::locks::Locked;
use super::receipts::DueReceipt;
use super::script::caller::{SLICE_US_MAX, SLICE_US_MIN};
use super::script::suspended::Suspended;
use crate::client::state::ClientState;
use crate::cluster::map::endpoint::Endpoint;
use crate::host::Clocks;
use crate::process::Process;
use crate::push::tracking::TrackingClient;
use crate::shards::contenders::{Contender, Contenders};
use crate::shards::latches::Hold;
use crate::shards::token::Tokens;
use crate::wire::pending::Pending;
use crate::wire::replies::Replies;

/// The most long scripts of a core. Further scripts wait.
const LONG_SCRIPTS_MAX: usize = 4;
/// The same for all long commands.
const LONG_COMMANDS_MAX: usize = 16;

/// How long other work takes priority over scripts.
const WAIT_US_MAX: u64 = 500;
/// A core counts as loaded for this long after a reply.
const LOADED_US: u64 = 2_000;
/// Older scripts don't rest, so that rests use little of their time limit.
const RESTING_US_MAX: u64 = 5_000_000;

/// What is left of a command that was suspended.
pub(crate) enum Rest<'n> {
    Script(Box<Suspended<'n>>),
    Handler(Box<Fiber<'n>>),
}

impl<'n> Rest<'n> {
    /// The handler that has paused in the middle of its work, if any.
    pub(crate) fn fiber(&self) -> Option<&Fiber<'n>> {
        match self {
            Self::Script(script) => script.called(),
            Self::Handler(fiber) => Some(fiber),
        }
    }
}

pub(crate) struct LongCommand<'n> {
    pub(crate) present: Rest<'n>,
    /// With locks it has these only during a time slice.
    pub(crate) tokens: Tokens<'n>,
    pub(crate) locked: Option<Locked>,
    pub(crate) since_us: u64,
    /// Its client, if that uses tracking.
    pub(crate) tracking: Option<TrackingClient>,
    /// The memory of its arguments, and of the replies that its transaction has so far.
    pub(crate) charge: Charge,
    /// The client, if its user may not do everything.
    pub(crate) client: Option<ClientState>,
    /// Its commands on all keys mean those of this endpoint.
    pub(crate) endpoint: Endpoint,
    pub(crate) is_plain: bool,
    /// Its client has sent CLIENT NO-TOUCH.
    pub(crate) is_untouched: bool,
    pub(crate) origin: CommandOrigin,
    /// The part of the reply in RESP that is there so far.
    pub(crate) reply: Replies,
    pub(crate) rest: Option<Box<RestOfQueue>>,
    pub(crate) receipt: Option<Box<DueReceipt>>,
    pub(crate) confirmed: ConfirmedRanges,
    /// Until then a script runs only if its core is not loaded.
    pub(crate) rests_until_us: u64,
}

impl<'n> LongCommand<'n> {
    /// One of a client without limits, which is not in a transaction.
    pub(crate) fn new(
        present: Rest<'n>,
        tokens: Tokens<'n>,
        origin: CommandOrigin,
        dispatcher: &Dispatcher<'n>,
    ) -> Self {
        Self {
            since_us: match &present {
                Rest::Script(script) => script.since_us,
                Rest::Handler(_) => dispatcher.host().clock_us(),
            },
            present,
            tokens,
            locked: None,
            tracking: dispatcher
                .process()
                .tracking
                .executors
                .client(dispatcher.core()),
            charge: Charge::new(Account::Commands, Some(&dispatcher.process().budget)),
            client: None,
            endpoint: Endpoint::Primary,
            is_plain: false,
            is_untouched: false,
            origin,
            reply: Replies::default(),
            rest: None,
            receipt: None,
            confirmed: ConfirmedRanges::new(),
            rests_until_us: 0,
        }
    }

    /// As what it waits for shards, if it ever does.
    fn contender(&self) -> Option<Contender> {
        match &self.present {
            Rest::Script(script) => script.permit.as_ref().map(|_| Contender::RoamingScript),
            Rest::Handler(_) => self.locked.as_ref().map(Locked::contender),
        }
    }

    fn is_waiting(&self, contenders: &Contenders<'_>) -> bool {
        self.contender()
            .is_some_and(|one| contenders.is_waiting(one))
    }

    pub(crate) fn update_charge(&mut self) {
        let queue_bytes = self
            .rest
            .as_ref()
            .map_or(0, |rest| rest.transaction.heap_bytes());
        self.charge
            .set(self.origin.args.heap_bytes() + queue_bytes + self.reply.bytes.len());
    }
}

impl<'n> Dispatcher<'n> {
    /// Lets a command that has just been suspended go on in later turns.
    pub(crate) fn begin_long(&mut self, mut long: LongCommand<'n>) {
        if let Rest::Handler(fiber) = &long.present {
            long.locked = match &long.rest {
                // Such commands may select another database, or use the shards themselves.
                Some(rest) if rest.transaction.has_stateful_rest() => None,
                Some(rest) => self.lock(rest.transaction.commands(), &mut long.tokens),
                None => self.lock(
                    [(fiber.spec, fiber.args.args())].into_iter(),
                    &mut long.tokens,
                ),
            };
        }
        if long.locked.is_none() {
            long.tokens.set_hold(Hold::Long);
        }
        long.update_charge();
        self.suspend_long(long);
    }

    /// Keeps it until its next time slice.
    pub(crate) fn suspend_long(&mut self, mut long: LongCommand<'n>) {
        match (&long.present, &mut long.locked) {
            (Rest::Handler(fiber), Some(locked)) => {
                long.tokens.for_each(|shard| shard.leave_untouched(false));
                locked.suspend(fiber, &mut long.tokens);
            }
            (Rest::Handler(_), None) => long.tokens.set_hold(Hold::Long),
            (Rest::Script(_), _) => {}
        }
        self.long_commands.push(long, &*self.process.host);
        self.count_long_commands();
    }

    pub(crate) fn count_long_commands(&self) {
        self.counters()
            .long_commands
            .set(self.long_commands.queue.len() as u64);
    }
}

/// The client's command, and the destination of its reply.
pub(crate) struct CommandOrigin {
    pub(crate) id: CommandId,
    pub(crate) args: Rc<Pending>,
    pub(crate) destination: crate::forward::forwards::Destination,
}

/// The transaction of which a long command is a part.
pub(crate) struct RestOfQueue {
    pub(crate) transaction: Transaction,
    pub(crate) database: Database,
    /// A copy, so that no other client changes its rights in the middle.
    pub(crate) state: ClientState,
    pub(crate) registration: crate::client::registry::Registration,
    pub(crate) rights: Rights,
    /// Its commands may change the client itself.
    pub(crate) needs_client: bool,
}

#[derive(Default)]
pub(crate) struct LongCommands<'n> {
    queue: VecDeque<LongCommand<'n>>,
    /// When the last time slice ended.
    suspended_us: u64,
    /// When the core last had replies to send.
    replied_us: u64,
    are_resting: bool,
    /// The last command that has made a transaction long, and when.
    pub(crate) last_in_transaction: Option<(CommandId, Time)>,
}

impl<'n> LongCommands<'n> {
    /// Whether a transaction has the command that has lately made one long. For a client's first one, since some clients connect for each request.
    pub(crate) fn suspects(&self, transaction: &Transaction, now: Time) -> bool {
        const SUSPECTED_MS: u64 = 10_000;
        self.last_in_transaction.is_some_and(|(id, at)| {
            now.0 < at.0 + SUSPECTED_MS && transaction.any_queued(|spec, _| spec.id == id)
        })
    }

    pub(crate) fn have_room(&self) -> bool {
        self.queue
            .iter()
            .filter(|long| long.locked.is_none())
            .count()
            < LONG_SCRIPTS_MAX
    }

    /// Whether others may have waited for the room of one that has just ended.
    pub(crate) fn were_full(&self) -> bool {
        self.queue.len() + 1 >= LONG_SCRIPTS_MAX
    }

    pub(crate) fn have_room_for_fiber(&self) -> bool {
        self.queue.len() < LONG_COMMANDS_MAX
    }

    pub(crate) fn have_work(&self, contenders: &Contenders<'_>) -> bool {
        !self.queue.is_empty()
            && !self.are_resting
            && !self.queue.iter().all(|long| long.is_waiting(contenders))
    }

    /// Adds one whose time slice has just ended.
    fn push(&mut self, long: LongCommand<'n>, clocks: &dyn Clocks) {
        self.put_back(long);
        self.suspended_us = clocks.clock_us();
        self.are_resting = false;
    }

    /// Adds one that could not use its time slice.
    pub(crate) fn put_back(&mut self, long: LongCommand<'n>) {
        self.queue.push_back(long);
    }

    /// The one whose shards are free for it. It runs for as long as it has waited.
    pub(crate) fn take_called(
        &mut self,
        called: Contender,
        clocks: &dyn Clocks,
    ) -> Option<(LongCommand<'n>, u64)> {
        let place = self
            .queue
            .iter()
            .position(|long| long.contender() == Some(called))?;
        let waited_us = clocks.clock_us().saturating_sub(self.suspended_us);
        Some((
            self.queue.remove(place)?,
            waited_us.clamp(SLICE_US_MIN, SLICE_US_MAX),
        ))
    }

    /// The one that is to run now, and for how many microseconds.
    ///
    /// A core without other work gives the shortest slices, so that new requests hardly wait. A busy one gives
    /// them half of its time.
    #[inline]
    pub(crate) fn next(
        &mut self,
        (has_replies, has_waiters): (bool, bool),
        process: &Process,
        contenders: &Contenders<'_>,
    ) -> Option<(LongCommand<'n>, u64)> {
        if self.queue.is_empty() || self.queue.iter().all(|long| long.is_waiting(contenders)) {
            return None;
        }
        let now_us = process.host.clock_us();
        if has_replies {
            self.replied_us = now_us;
        }
        let may_rest = now_us < self.replied_us + LOADED_US && self.have_room();
        let rests = |long: &LongCommand<'_>| {
            let Rest::Script(script) = &long.present else {
                return false;
            };
            now_us < long.rests_until_us
                && script.elapsed_us(process) < RESTING_US_MAX
                && script.ending(process).is_none()
        };
        let place = (self.queue.iter())
            .position(|long| !(may_rest && rests(long) || long.is_waiting(contenders)));
        if std::mem::replace(&mut self.are_resting, place.is_none()) {
            // A rest earns no longer slice.
            self.suspended_us = now_us;
        }
        let place = place?;
        let slice_us = match now_us.saturating_sub(self.suspended_us) {
            waited_us @ WAIT_US_MAX.. => SLICE_US_MAX.min(waited_us),
            _ if has_replies => return None,
            waited_us if has_waiters => SLICE_US_MIN.max(waited_us),
            _ => SLICE_US_MIN,
        };
        Some((self.queue.remove(place)?, slice_us))
    }
}

/// Whether it is known that the client may still execute the commands of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rights {
    Unchecked,
    /// It is this node's part of a queue that was divided.
    CheckedOnData,
    /// By another node.
    Checked,
}
