//! Commands of another node that wait here for a pause of writes, a long script, a topology or a quorum.
//!
//! They are not sent back, since later commands of the same client are already on their way and would overtake
//! them. Those wait here as well if they share a range with one that waits. All others go ahead.

use std::collections::VecDeque;

use fulmar_cluster::{Range, RangeSet, Time};
use fulmar_protocol::command::Argv;
use fulmar_protocol::command::table::lookup;
use fulmar_protocol::node::AS_USER;

use crate::pending::Pending;

/// Beyond either limit the whole connection waits.
const COMMANDS_MAX: usize = 4_096;
const BYTES_MAX: usize = 4 << 20;

/// A waiting command. `H` is what it has beside its arguments.
pub(super) struct DeferredCommand<H> {
    pub(super) head: H,
    pub(super) args: Pending,
    pub(super) since: Time,
}

/// The waiting commands of one connection, in their order.
pub(super) struct Deferred<H> {
    commands: VecDeque<DeferredCommand<H>>,
    ranges: RangeSet,
    bytes: usize,
}

impl<H> Deferred<H> {
    pub(super) const fn new() -> Self {
        Self {
            commands: VecDeque::new(),
            ranges: RangeSet::EMPTY,
            bytes: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.bytes + self.commands.capacity() * size_of::<DeferredCommand<H>>()
    }

    /// Whether a command has to wait behind these.
    pub(super) fn holds_back(&self, args: &[&[u8]]) -> bool {
        !self.is_empty() && ranges_of(args).any(|range| self.ranges.contains(range))
    }

    /// Appends a copy of a command; false if there is no room.
    pub(super) fn try_push(&mut self, head: H, args: &[&[u8]], since: Time) -> bool {
        let bytes: usize = args.iter().map(|arg| arg.len()).sum();
        let has_room = self.commands.len() < COMMANDS_MAX && self.bytes + bytes <= BYTES_MAX;
        if has_room {
            let args = Pending::new(&Argv { args, staged: &[] }, Vec::new());
            self.push(DeferredCommand { head, args, since });
        }
        has_room
    }

    pub(super) fn push(&mut self, command: DeferredCommand<H>) {
        command.args.with_argv(|argv| {
            ranges_of(argv.args).for_each(|range| self.ranges.insert(range));
        });
        self.bytes += command.args.heap_bytes();
        self.commands.push_back(command);
    }

    pub(super) fn take(&mut self) -> VecDeque<DeferredCommand<H>> {
        std::mem::replace(self, Self::new()).commands
    }
}

/// The ranges of a command's keys. A transaction needs none: its client has nothing else on its way.
fn ranges_of<'a>(args: &'a [&'a [u8]]) -> impl Iterator<Item = Range> {
    let args = match args {
        [AS_USER, _, args @ ..] if !args.is_empty() => args,
        _ => args,
    };
    let specs = lookup(args).into_iter();
    specs
        .flat_map(move |spec| spec.keys_in(args))
        .map(Range::of)
}

#[cfg(test)]
mod tests {
    use super::{BYTES_MAX, COMMANDS_MAX, Deferred, Time};

    #[test]
    fn only_commands_on_the_same_ranges_wait() {
        let mut deferred = Deferred::new();
        assert!(deferred.try_push((), &[b"AS", b"me", b"EVAL", b"", b"1", b"a"], Time(0)));
        assert!(deferred.holds_back(&[b"MGET", b"b", b"a"]));
        assert!(!deferred.holds_back(&[b"SET", b"b", b"a"]));
        assert_eq!(deferred.take().len(), 1);
        assert!(deferred.try_push((), &[b"GET", b"b"], Time(0)));
        assert!(!deferred.holds_back(&[b"GET", b"a"]));
    }

    #[test]
    fn their_number_and_bytes_are_bounded() {
        let mut deferred = Deferred::new();
        assert!(!deferred.try_push((), &[b"SET", b"a", &vec![0; BYTES_MAX]], Time(0)));
        let pushed =
            (0..2 * COMMANDS_MAX).filter(|_| deferred.try_push((), &[b"GET", b"a"], Time(0)));
        assert_eq!(pushed.count(), COMMANDS_MAX);
    }
}
