//! A reply that is kept for a moment, on its way into Lua or out of it.
//!
//! Converting a large reply can take long, but a script can't be suspended while a command or the client's output is
//! being written. So these only copy from or to a recording.

use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::ValueSink;

use crate::answer;

/// What each part counts beside its text: about its memory here, or in a table.
const PART_BYTES: usize = 32;
/// What a string in a table takes in Lua beside its bytes.
const LUA_VALUE_BYTES: usize = 48;
/// The most memory that is kept for the next reply.
const IDLE_BYTES_MAX: usize = 64 << 10;

/// A value, or the start of a collection with its number of values or pairs.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    Null,
    Boolean(bool),
    Integer(i64),
    /// A text of this length.
    Text(TextKind, usize),
    Array(usize),
    Set(usize),
    Map(usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TextKind {
    Bulk,
    Status,
    Error,
    Double,
    BigNumber,
    Verbatim,
}

#[derive(Default)]
pub(crate) struct Recording {
    parts: Vec<Part>,
    /// The texts of all parts.
    bytes: Vec<u8>,
    bytes_max: usize,
    /// A part came after the limit was exceeded, and was left out.
    is_cut: bool,
    /// The script has asked for replies in RESP3.
    pub(crate) is_resp3: bool,
    /// The script could remove what it reads.
    pub(crate) may_write: bool,
    /// What the script has reserved and does not use.
    pub(crate) spare_bytes: usize,
    /// Some part is the error `OOM`.
    pub(crate) lacks_memory: bool,
}

impl Recording {
    /// Empties it for the next reply. One part may exceed `bytes_max`.
    pub(crate) fn reset(&mut self, bytes_max: usize) {
        if self.bytes.capacity() + self.parts.capacity() * size_of::<Part>() > IDLE_BYTES_MAX {
            *self = Self::default();
        }
        self.parts.clear();
        self.bytes.clear();
        (self.bytes_max, self.is_cut, self.lacks_memory) = (bytes_max, false, false);
    }

    pub(crate) fn is_too_long(&self) -> bool {
        self.bytes_count() > self.bytes_max
    }

    /// About its memory.
    pub(crate) fn bytes_count(&self) -> usize {
        self.bytes.len() + self.parts.len() * PART_BYTES
    }

    pub(crate) fn is_error(&self) -> bool {
        matches!(self.parts.first(), Some(Part::Text(TextKind::Error, _)))
    }

    /// Whether it is more than a status, a number or an empty result.
    pub(crate) fn has_data(&self) -> bool {
        matches!(
            self.parts[..],
            [Part::Text(TextKind::Bulk | TextKind::Double, _)] | [_, _, ..]
        )
    }

    /// Whether a sink can deliver it.
    pub(crate) fn fits(&self, reply: &dyn ValueSink) -> bool {
        reply.can_deliver(self.bytes_count(), self.parts.len())
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Its parts, each with its text.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (Part, &[u8])> {
        let mut bytes = &self.bytes[..];
        self.parts.iter().map(move |&part| match part {
            Part::Text(_, length) => (part, bytes.split_off(..length).unwrap_or_default()),
            _ => (part, &[][..]),
        })
    }

    /// Writes it to a sink.
    pub(crate) fn replay(&self, reply: &mut dyn ReplySink) {
        for (part, bytes) in self.parts() {
            let text = || String::from_utf8_lossy(bytes);
            match part {
                Part::Null => reply.null(),
                Part::Boolean(value) => reply.boolean(value),
                Part::Integer(value) => reply.integer(value),
                Part::Text(TextKind::Bulk, _) => reply.bulk(bytes),
                Part::Text(TextKind::Status, _) => reply.status(&text()),
                Part::Text(TextKind::Error, _) => reply.error(&CommandError::script(bytes)),
                Part::Text(TextKind::Double, _) => reply.double(&text()),
                Part::Text(TextKind::BigNumber, _) => reply.big_number(&text()),
                Part::Text(TextKind::Verbatim, _) => reply.verbatim(&text()),
                Part::Array(count) => reply.array(count),
                Part::Set(count) => reply.set(count),
                Part::Map(count) => reply.map(count),
            }
        }
    }

    /// Adds the elements that `record` adds, and before them the header that it returns.
    pub(crate) fn add_aggregate(&mut self, record: impl FnOnce(&mut Self) -> Part) {
        let at = self.parts.len();
        self.add(Part::Null);
        let header = record(self);
        if let Some(part) = self.parts.get_mut(at) {
            *part = header;
        }
    }

    /// Adds the part that `write` returns.
    fn add_with(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Part) {
        self.is_cut |= self.is_too_long();
        if !self.is_cut {
            self.parts.push(write(&mut self.bytes));
        }
    }

    fn add(&mut self, part: Part) {
        self.add_with(|_| part);
    }

    fn add_text(&mut self, kind: TextKind, write: impl FnOnce(&mut Vec<u8>)) {
        self.add_with(|bytes| {
            let start = bytes.len();
            write(bytes);
            Part::Text(kind, bytes.len() - start)
        });
    }

    fn add_str(&mut self, kind: TextKind, text: &str) {
        self.add_text(kind, |bytes| bytes.extend_from_slice(text.as_bytes()));
    }
}

impl ReplySink for Recording {
    fn status(&mut self, text: &str) {
        self.add_str(TextKind::Status, text);
    }

    fn error(&mut self, error: &CommandError) {
        self.lacks_memory |= matches!(error, CommandError::OutOfMemory);
        self.add_text(TextKind::Error, |bytes| error.write_to(bytes));
    }

    fn null(&mut self) {
        self.add(Part::Null);
    }

    fn null_array(&mut self) {
        self.null();
    }

    fn integer(&mut self, value: i64) {
        self.add(Part::Integer(value));
    }

    fn bulk(&mut self, text: &[u8]) {
        self.add_text(TextKind::Bulk, |bytes| bytes.extend_from_slice(text));
    }

    fn bulk_parts(&mut self, bytes_count: usize, parts: &mut dyn Iterator<Item = &[u8]>) {
        self.add_text(TextKind::Bulk, |bytes| {
            bytes.reserve(bytes_count);
            parts.for_each(|part| bytes.extend_from_slice(part));
        });
    }

    fn array(&mut self, count: usize) {
        self.add(Part::Array(count));
    }

    fn set(&mut self, count: usize) {
        self.add(Part::Set(count));
    }

    fn map(&mut self, count: usize) {
        self.add(Part::Map(count));
    }

    fn nests_pairs(&self) -> bool {
        self.is_resp3
    }

    fn double(&mut self, text: &str) {
        self.add_str(TextKind::Double, text);
    }

    fn boolean(&mut self, value: bool) {
        self.add(Part::Boolean(value));
    }

    fn big_number(&mut self, text: &str) {
        self.add_str(TextKind::BigNumber, text);
    }

    fn verbatim(&mut self, text: &str) {
        self.add_str(TextKind::Verbatim, text);
    }
}

/// It copies all values, so none is leased.
impl ValueSink for Recording {
    /// A reply is recorded, becomes Lua's values, and is likely to be recorded and encoded again as the script's own.
    fn memory_for(&self, bytes: usize, values_count: usize) -> usize {
        let with = |each: usize| bytes.saturating_add(values_count.saturating_mul(each));
        let (recorded, in_lua) = (with(PART_BYTES), with(LUA_VALUE_BYTES));
        match in_lua.saturating_add(bytes / 8) <= self.bytes_max
            && (recorded <= answer::BYTES_MAX || !self.may_write)
        {
            true => (recorded + in_lua).saturating_sub(self.spare_bytes),
            false => usize::MAX,
        }
    }
}
