//! The slow log, and the events that LATENCY shows.
//!
//! Pure: the caller measures the commands. Both logs are bounded, and drop their oldest entries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use fulmar_commands::table::CommandId;
use fulmar_shard::{Budget, RecordsCharge};

use crate::users::secrets::hide_secrets;

/// The most arguments of a command that are kept, and the most bytes of each, as in Redis.
const ARGS_MAX: usize = 32;
const ARG_BYTES_MAX: usize = 128;
/// What a text takes beside its bytes: its place in a list, and the allocator's part.
const TEXT_BYTES: usize = 48;
/// The most entries for an event, one for each second in which it happened.
const MOMENTS_MAX: usize = 160;

/// A slow command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlowCommand {
    /// Counted from 0 since the server's start.
    pub id: u64,
    /// When the command ended, in Unix seconds.
    pub unix_seconds: i64,
    /// How long it took.
    pub us: u64,
    /// Its name and arguments, shortened if they are many or long.
    pub args: Vec<Vec<u8>>,
    /// The client's address.
    pub client: String,
    /// The client's name.
    pub client_name: Vec<u8>,
}

impl SlowCommand {
    fn heap_bytes(&self) -> usize {
        let lengths = self.args.iter().map(Vec::capacity);
        let lengths = lengths.chain([self.client.capacity(), self.client_name.capacity()]);
        size_of::<Self>() + lengths.map(|len| len + TEXT_BYTES).sum::<usize>()
    }
}

/// A second in which an event happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    /// The second, in Unix time.
    pub unix_seconds: i64,
    /// The longest time in this second.
    pub ms: u64,
}

/// The entries for one event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Moments {
    /// The oldest first.
    pub latest: VecDeque<Moment>,
    /// The longest ever.
    pub ms_max: u64,
}

/// Slow commands, and the times of latency events.
#[derive(Debug)]
pub(crate) struct SlowLog {
    commands: VecDeque<SlowCommand>,
    charge: RecordsCharge,
    next_id: u64,
    events: BTreeMap<&'static str, Moments>,
}

impl SlowLog {
    pub(crate) fn new(budget: Option<&Arc<Budget>>) -> Self {
        Self {
            commands: VecDeque::new(),
            charge: RecordsCharge::new(budget),
            next_id: 0,
            events: BTreeMap::new(),
        }
    }

    /// The slow log, the newest first.
    pub(crate) fn commands(&self) -> impl ExactSizeIterator<Item = &SlowCommand> {
        self.commands.iter().rev()
    }

    /// Adds a command to the slow log, which keeps `count_max` of them if there is memory for so many.
    pub(crate) fn add(
        &mut self,
        (unix_seconds, us): (i64, u64),
        command: (CommandId, &[&[u8]]),
        (client, client_name): (String, &[u8]),
        count_max: usize,
    ) {
        let command = SlowCommand {
            id: self.next_id,
            unix_seconds,
            us,
            args: shortened(command),
            client,
            client_name: client_name[..client_name.len().min(ARG_BYTES_MAX)].into(),
        };
        self.next_id += 1;
        let mut bytes = self.charge.bytes() + command.heap_bytes();
        self.commands.push_back(command);
        while (self.commands.len() > count_max || !self.charge.fits(bytes))
            && let Some(oldest) = self.commands.pop_front()
        {
            bytes -= oldest.heap_bytes();
        }
        self.charge.set(bytes);
    }

    /// Empties the slow log.
    pub(crate) fn clear_commands(&mut self) {
        self.commands = VecDeque::new();
        self.charge.set(0);
    }

    /// Adds an event that took `ms` milliseconds.
    pub(crate) fn note(&mut self, event: &'static str, unix_seconds: i64, ms: u64) {
        let moments = self.events.entry(event).or_default();
        moments.ms_max = moments.ms_max.max(ms);
        match moments.latest.back_mut() {
            Some(last) if last.unix_seconds == unix_seconds => last.ms = last.ms.max(ms),
            _ => moments.latest.push_back(Moment { unix_seconds, ms }),
        }
        if moments.latest.len() > MOMENTS_MAX {
            moments.latest.pop_front();
        }
    }

    /// All events that have happened, by name.
    pub(crate) fn events(&self) -> &BTreeMap<&'static str, Moments> {
        &self.events
    }

    /// Deletes the entries of these events, or all if none is named; returns how many events there were.
    pub(crate) fn clear_events(&mut self, names: &[&[u8]]) -> usize {
        let before = self.events.len();
        let is_named = |event: &str| {
            names
                .iter()
                .any(|name| name.eq_ignore_ascii_case(event.as_bytes()))
        };
        self.events
            .retain(|event, _| !names.is_empty() && !is_named(event));
        before - self.events.len()
    }
}

/// Shortens arguments as Redis does, with its texts for what is left out.
fn shortened((id, args): (CommandId, &[&[u8]])) -> Vec<Vec<u8>> {
    let count = args.len();
    let kept = if count > ARGS_MAX {
        ARGS_MAX - 1
    } else {
        count
    };
    let shorten = |arg: &&[u8]| match arg.split_at_checked(ARG_BYTES_MAX) {
        Some((start, rest)) if !rest.is_empty() => {
            let more = format!("... ({} more bytes)", rest.len());
            [start, more.as_bytes()].concat()
        }
        _ => arg.to_vec(),
    };
    let mut first = args[..kept].to_vec();
    hide_secrets(id, &mut first);
    let mut short: Vec<Vec<u8>> = first.iter().map(shorten).collect();
    if count > kept {
        short.push(format!("... ({} more arguments)", count - kept).into_bytes());
    }
    short
}

#[cfg(test)]
mod tests {
    use super::{CommandId, MOMENTS_MAX, Moment, SlowLog};

    fn add(slow: &mut SlowLog, args: &[&[u8]], count_max: usize) {
        let client = (String::new(), &b"worker"[..]);
        slow.add((7, 12_000), (CommandId::GET, args), client, count_max);
    }

    #[test]
    fn the_newest_come_first_and_the_oldest_go() {
        let mut slow = SlowLog::new(None);
        for name in [b"A", b"B", b"C"] {
            add(&mut slow, &[name], 2);
        }
        let ids: Vec<u64> = slow.commands().map(|command| command.id).collect();
        assert_eq!(ids, [2, 1]);
        slow.clear_commands();
        add(&mut slow, &[b"D"], 2);
        assert_eq!(
            slow.commands()
                .map(|command| command.id)
                .collect::<Vec<_>>(),
            [3]
        );
        add(&mut slow, &[b"E"], 0);
        assert_eq!(slow.commands().len(), 0);
    }

    #[test]
    fn long_and_many_arguments_are_cut() {
        let mut slow = SlowLog::new(None);
        let long = [b'x'; 130];
        add(&mut slow, &[b"SET", &long[..128], &long], 1);
        let args = &slow.commands().next().expect("one").args;
        assert_eq!(args[1], long[..128]);
        assert_eq!(args[2], [&long[..128], b"... (2 more bytes)"].concat());
        let many = vec![&b"k"[..]; 33];
        add(&mut slow, &many, 1);
        let args = &slow.commands().next().expect("one").args;
        assert_eq!(args.len(), 32);
        assert_eq!(args[31], b"... (2 more arguments)");
        add(&mut slow, &many[..32], 1);
        assert_eq!(slow.commands().next().expect("one").args, many[..32]);
    }

    #[test]
    fn an_event_has_one_moment_a_second() {
        let mut slow = SlowLog::new(None);
        for (second, ms) in [(1, 20), (1, 50), (1, 30), (2, 5)] {
            slow.note("command", second, ms);
        }
        let moments = &slow.events()["command"];
        let moment = |unix_seconds, ms| Moment { unix_seconds, ms };
        assert_eq!(moments.latest, [moment(1, 50), moment(2, 5)]);
        assert_eq!(moments.ms_max, 50);
        (0..500).for_each(|second| slow.note("command", second, 1));
        assert_eq!(slow.events()["command"].latest.len(), MOMENTS_MAX);
        slow.note("fast-command", 1, 1);
        assert_eq!(slow.clear_events(&[b"COMMAND", b"fork"]), 1);
        assert_eq!(slow.clear_events(&[]), 1);
        assert_eq!(slow.clear_events(&[]), 0);
    }
}
