//! Many increments of one counter as one command. A node or a core makes it of its clients' INCR, DECR, INCRBY, DECRBY or HINCRBY.
//!
//! The reply is the counter's value before them, from which each result follows. If some overflow, it is an array of all results.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_protocol::resp::next_value;
use fulmar_shard::KeyEvent;

use super::collections::hashes::add_to_field;
use crate::table::CommandId;
use crate::table::declare::*;

const KEY: Keys = Keys::first(&["RW", "access", "update"]);
/// So the longest reply fits a receipt.
const COUNT_MAX: usize = 256;
const DELTA_BYTES: usize = size_of::<i32>();

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("incrmany", 3), Group::String, STORES.and(FAST), Repeat::Never, KEY, add_to_string)
        .syntax("key deltas")
        .ruled_like("incrby")
        .docs("7.4.0", "O(deltas)", "Internal: apply several increments to a counter at once"),
    write(("hincrmany", 4), Group::Hash, STORES.and(FAST), Repeat::Never, KEY, add_to_hash)
        .syntax("key field deltas")
        .ruled_like("hincrby")
        .docs("7.4.0", "O(deltas)", "Internal: apply several increments to a hash field at once"),
];

/// One client's command.
#[derive(Clone, Copy)]
pub struct Increment<'a> {
    /// The key, and the field if it has one.
    pub counter: &'a [&'a [u8]],
    delta: i32,
}

/// The increments of one combined command.
#[derive(Debug, Default)]
pub struct Deltas(Vec<u8>);

/// The place of one increment among them.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    index: u8,
    /// Of the deltas up to its own.
    sum: i64,
}

impl<'a> Increment<'a> {
    /// Whether a command may be one.
    #[inline]
    pub fn may_be(id: CommandId) -> bool {
        matches!(
            id,
            CommandId::INCR
                | CommandId::DECR
                | CommandId::INCRBY
                | CommandId::DECRBY
                | CommandId::HINCRBY
        )
    }

    /// `None` for other commands, and for a delta that is invalid or huge.
    pub fn of(id: CommandId, args: &'a [&'a [u8]]) -> Option<Self> {
        let number = |text| i32::try_from(parse_i64(text)?).ok();
        let (counter, delta) = match id {
            CommandId::INCR => (&args[1..], 1),
            CommandId::DECR => (&args[1..], -1),
            CommandId::INCRBY => (&args[1..2], number(args[2])?),
            CommandId::DECRBY => (&args[1..2], number(args[2])?.checked_neg()?),
            CommandId::HINCRBY => (&args[1..3], number(args[3])?),
            _ => return None,
        };
        Some(Self { counter, delta })
    }
}

impl Deltas {
    /// Appends one; there must be room.
    pub fn push(&mut self, increment: Increment<'_>) {
        debug_assert!(!self.is_full());
        self.0.extend_from_slice(&increment.delta.to_le_bytes());
    }

    /// Their number.
    pub fn count(&self) -> usize {
        self.0.len() / DELTA_BYTES
    }

    /// Whether it takes no more.
    pub fn is_full(&self) -> bool {
        self.count() == COUNT_MAX
    }

    /// The command that applies them to the counter of `first`.
    pub fn command<'a>(&'a self, first: Increment<'a>) -> (&'static CommandSpec, Vec<&'a [u8]>) {
        let id = if first.counter.len() == 1 {
            CommandId::INCRMANY
        } else {
            CommandId::HINCRMANY
        };
        (
            id.spec(),
            [&[id.spec().name.as_bytes()], first.counter, &[&self.0]].concat(),
        )
    }

    /// In their order.
    pub fn turns(&self) -> impl Iterator<Item = Turn> {
        let mut sum = 0;
        (0..=u8::MAX)
            .zip(deltas_in(&self.0))
            .map(move |(index, delta)| {
                sum += delta;
                Turn { index, sum }
            })
    }
}

/// The reply to a combined command, in RESP.
pub struct CombinedReply<'a> {
    bytes: &'a [u8],
    before: Option<i64>,
}

impl<'a> CombinedReply<'a> {
    /// Reads it once for all increments.
    pub fn new(bytes: &'a [u8]) -> Self {
        let before = bytes
            .strip_prefix(b":")
            .and_then(|line| parse_i64(line.trim_ascii_end()));
        Self { bytes, before }
    }

    /// Appends the reply that one increment would have had by itself.
    pub fn write_for(&self, turn: Turn, out: &mut Vec<u8>) {
        if let Some(before) = self.before {
            out.push(b':');
            out.extend_from_slice(
                itoa::Buffer::new()
                    .format(before.wrapping_add(turn.sum))
                    .as_bytes(),
            );
            return out.extend_from_slice(b"\r\n");
        }
        let mut results = self
            .bytes
            .splitn(2, |&byte| byte == b'\n')
            .nth(1)
            .unwrap_or_default();
        let own = std::iter::from_fn(|| next_value(&mut results)).nth(turn.index.into());
        // An error for the whole command holds for each.
        out.extend_from_slice(own.unwrap_or(self.bytes));
    }
}

fn deltas_in(bytes: &[u8]) -> impl Iterator<Item = i64> {
    bytes
        .as_chunks()
        .0
        .iter()
        .map(|&one| i32::from_le_bytes(one).into())
}

fn valid_deltas(bytes: &[u8]) -> Parsed<&[u8]> {
    let is_valid = bytes.len().is_multiple_of(DELTA_BYTES)
        && (1..=COUNT_MAX * DELTA_BYTES).contains(&bytes.len());
    is_valid.then_some(bytes).ok_or(CommandError::Syntax)
}

/// The result of each increment. One that overflows has none, and no effect.
fn results(mut value: i64, deltas: &[u8]) -> impl Iterator<Item = Option<i64>> {
    deltas_in(deltas).map(move |delta| value.checked_add(delta).inspect(|&sum| value = sum))
}

/// What they add to a counter with this value.
fn total(before: i64, deltas: &[u8]) -> Parsed<i64> {
    Ok(results(before, deltas)
        .flatten()
        .last()
        .ok_or(CommandError::IncrementOverflow)?
        - before)
}

fn add_to_string(call: &mut Call<'_>) -> Replied {
    let (deltas, mut entry) = (valid_deltas(call.args[2])?, call.keys.entry(call.args[1]));
    let seen = entry
        .peek_string()?
        .and_then(|value| parse_i64(value.as_slice()?));
    let total = total(seen.unwrap_or(0), deltas)?;
    let before = entry.increment(total)? - total;
    finish(call, KeyEvent::IncrBy, before, deltas)
}

fn add_to_hash(call: &mut Call<'_>) -> Replied {
    let (deltas, mut before) = (valid_deltas(call.args[3])?, 0);
    add_to_field(call, |old| {
        before = old;
        total(old, deltas)
    })?;
    finish(call, KeyEvent::HIncrBy, before, deltas)
}

fn finish(call: &mut Call<'_>, event: KeyEvent, before: i64, deltas: &[u8]) -> Replied {
    let (count, done_count) = (
        deltas.len() / DELTA_BYTES,
        results(before, deltas).flatten().count(),
    );
    call.keys
        .entry(call.args[1])
        .repeat_write(event, done_count.saturating_sub(1));
    if done_count == count {
        return call.reply_integer(before);
    }
    call.reply.array(count);
    for result in results(before, deltas) {
        match result {
            Some(value) => call.reply.integer(value),
            None => call.reply.error(&CommandError::IncrementOverflow),
        }
    }
    Ok(())
}
