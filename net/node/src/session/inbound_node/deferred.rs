//! Commands of another node that wait here for CLIENT PAUSE, a hand-over, a long script, a topology or a quorum, or that
//! take several steps.
//!
//! They are not sent back, since later commands of the same client are already on their way and would overtake
//! them. Those wait here as well if they share a range with one that waits. All others go ahead.

use std::collections::VecDeque;

use fulmar_cluster::{Range, RangeSet, Time};
use fulmar_commands::Route;
use fulmar_commands::is_guard;
use fulmar_commands::server::parse_eval;
use fulmar_commands::table::{CommandSpec, Merge, Scope, lookup};
use fulmar_protocol::node::{AS_USER, AS_WAITER};

use crate::cluster::view::Owner;
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::Event;
use crate::forward::transaction_codec::decode_transaction;
use crate::request::RunningJob;
use crate::request::admit::pauses_as_write;
use crate::shards::contenders::Contender;
use crate::wire::pending::Pending;

/// Beyond either limit the whole connection waits, except during CLIENT PAUSE.
const COMMANDS_MAX: usize = 4_096;
const BYTES_MAX: usize = 4 << 20;

/// A waiting command. `H` is what it has beside its arguments.
pub(super) struct DeferredCommand<H> {
    pub(super) head: H,
    pub(super) args: Pending,
    pub(super) ranges: RangeSet,
    pub(super) since: Time,
    pub(super) looked_at: Time,
    pub(super) state: State,
    pub(super) contender: Contender,
}

/// How far a command that has no answer is.
pub(super) enum State {
    Waiting,
    /// It is attempted in each turn.
    Working,
    /// With what the job waits for.
    Running(RunningJob, Event),
}

impl State {
    pub(super) fn is_busy(&self) -> bool {
        !matches!(self, Self::Waiting)
    }
}

/// The waiting commands of one connection, in their order.
pub(super) struct Deferred<H> {
    commands: VecDeque<DeferredCommand<H>>,
    ranges: RangeSet,
    bytes: usize,
    jobs_bytes: usize,
    is_busy: bool,
    /// Some of them can take a step in the next turn.
    pub(super) needs_turn: bool,
}

impl<H> Deferred<H> {
    pub(super) const fn new() -> Self {
        Self {
            commands: VecDeque::new(),
            ranges: RangeSet::EMPTY,
            bytes: 0,
            jobs_bytes: 0,
            is_busy: false,
            needs_turn: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Whether some of them are taking steps.
    pub(super) fn is_busy(&self) -> bool {
        self.is_busy
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.bytes + self.jobs_bytes + self.commands.capacity() * size_of::<DeferredCommand<H>>()
    }

    /// Whether a command on these ranges has to wait behind the others.
    pub(super) fn delays(&self, ranges: &RangeSet) -> bool {
        self.ranges.intersects(ranges)
    }

    /// Appends a copy of a command; false if there is no room. There always is for one that has begun: at most one in each
    /// range has.
    pub(super) fn try_push(
        &mut self,
        (head, state): (H, State),
        args: &[&[u8]],
        ranges: RangeSet,
        since: Time,
        contender: impl FnOnce() -> Contender,
    ) -> bool {
        let bytes: usize = args.iter().map(|arg| arg.len()).sum();
        let has_room = state.is_busy()
            || self.commands.len() < COMMANDS_MAX && self.bytes + bytes <= BYTES_MAX;
        if has_room {
            let args = Pending::of(args);
            self.push(DeferredCommand {
                head,
                args,
                ranges,
                since,
                looked_at: since,
                state,
                contender: contender(),
            });
        }
        has_room
    }

    pub(super) fn push(&mut self, command: DeferredCommand<H>) {
        self.ranges.insert_all(&command.ranges);
        self.bytes += command.args.heap_bytes();
        self.is_busy |= command.state.is_busy();
        self.needs_turn |= matches!(
            command.state,
            State::Working | State::Running(_, Event::Step | Event::Turn)
        );
        if let State::Running(running, _) = &command.state {
            self.jobs_bytes += running.job.heap_bytes();
        }
        self.commands.push_back(command);
    }

    pub(super) fn find(&mut self, is_it: impl Fn(&H) -> bool) -> Option<&mut DeferredCommand<H>> {
        self.commands
            .iter_mut()
            .find(|command| is_it(&command.head))
    }

    pub(super) fn take(&mut self) -> VecDeque<DeferredCommand<H>> {
        std::mem::replace(self, Self::new()).commands
    }
}

/// Whether a CLIENT PAUSE is in force.
#[inline]
pub(super) fn is_pause_on(dispatcher: &Dispatcher<'_>) -> bool {
    (dispatcher.process().clients.paused(dispatcher.now())).is_some()
}

/// Whether a command or a transaction waits for the end of CLIENT PAUSE.
#[cold]
pub(super) fn is_held_by_pause(args: &[&[u8]], dispatcher: &Dispatcher<'_>) -> bool {
    let Some((_, only_writes)) = dispatcher.process().clients.paused(dispatcher.now()) else {
        return false;
    };
    let is_write = |spec: &CommandSpec, args: &[&[u8]]| pauses_as_write(spec, args, dispatcher);
    // After a failover, its sender must learn the new primary at once.
    let ranges = ranges_of(args, dispatcher);
    let is_own = |range| (dispatcher.view()).is_some_and(|view| view.owner(range) == Owner::Own);
    (!only_writes || has_command(args, is_write))
        && (ranges.is_empty() || ranges.iter().any(is_own))
}

/// Whether the reply to a command or a transaction may be the only copy of what it removes.
pub(super) fn may_take_data(args: &[&[u8]]) -> bool {
    let args = without_user(args);
    has_command(args, |spec, _| spec.is_write())
        && has_command(args, CommandSpec::replies_with_stored)
}

/// Whether a command is such, or one of a transaction.
fn has_command(args: &[&[u8]], is_such: impl Fn(&CommandSpec, &[&[u8]]) -> bool) -> bool {
    let commands = decode_transaction(args).unwrap_or_else(|| vec![args]);
    (commands.iter()).any(|args| lookup(args).is_ok_and(|spec| is_such(spec, args)))
}

fn without_user<'a, 'b>(args: &'a [&'b [u8]]) -> &'a [&'b [u8]] {
    match args {
        [AS_USER, _, args @ ..] if !args.is_empty() => args,
        _ => args,
    }
}

/// The ranges in which a command or a transaction must keep its place.
pub(super) fn ranges_of(args: &[&[u8]], dispatcher: &Dispatcher<'_>) -> RangeSet {
    let args = match args {
        // Its client has nothing else on its way, and the commands before it may be waiting for it.
        [AS_WAITER, ..] => return RangeSet::EMPTY,
        _ => without_user(args),
    };
    let mut ranges = RangeSet::EMPTY;
    match decode_transaction(args) {
        None => add_ranges(args, dispatcher, &mut ranges),
        // The commands before it may be waiting for the reservations that it renews or ends, and none of them is its client's.
        Some(queue)
            if queue
                .first()
                .is_some_and(|args| lookup(args).is_ok_and(|spec| is_guard(spec.id))) => {}
        Some(queue) => {
            (queue.into_iter()).for_each(|args| add_ranges(args, dispatcher, &mut ranges));
        }
    }
    ranges
}

fn add_ranges(args: &[&[u8]], dispatcher: &Dispatcher<'_>, ranges: &mut RangeSet) {
    let Ok(spec) = lookup(args) else {
        return;
    };
    let has_any_key = match spec.scope {
        Scope::Script => parse_eval(spec, args).is_ok_and(|eval| {
            matches!(
                dispatcher.scripts.route(&eval, dispatcher.placement()),
                Route::All
            )
        }),
        // With other reads of all keys of a spread cluster, their client has nothing else on its way.
        Scope::AllShards => {
            spec.is_write() || dispatcher.is_whole() || spec.merge() == Some(Merge::Cursor)
        }
        Scope::Keys => dispatcher.is_whole() && spec.has_other_keys(args),
        Scope::Connection => false,
    };
    match has_any_key {
        true => *ranges = RangeSet::ALL,
        false => spec
            .keys_in(args)
            .for_each(|key| ranges.insert(Range::of(key))),
    }
}

#[cfg(test)]
mod tests {
    use super::{BYTES_MAX, COMMANDS_MAX, Deferred, RangeSet, Time};

    #[test]
    fn their_number_and_bytes_are_bounded() {
        let mut deferred = Deferred::new();
        let mut push = |value: &[u8]| {
            deferred.try_push(
                ((), super::State::Waiting),
                &[b"SET", b"a", value],
                RangeSet::ALL,
                Time(0),
                || super::Contender::Chores,
            )
        };
        assert!(!push(&vec![0; BYTES_MAX]));
        assert_eq!(
            (0..2 * COMMANDS_MAX).filter(|_| push(b"v")).count(),
            COMMANDS_MAX
        );
        assert!(deferred.delays(&RangeSet::ALL));
        assert_eq!(deferred.take().len(), COMMANDS_MAX);
        assert!(!deferred.delays(&RangeSet::ALL));
    }
}
