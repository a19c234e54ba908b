//! A read returns the newest write that must have survived, or a later one.
//!
//! Each key has one writer, which numbers its writes. That one rule covers reading one's own writes, the order of a
//! pipeline, that nothing old comes back, WAIT, and the bounds of hot copies and replicas. Also, nobody ever sees a
//! write that was reported as not executed.

use std::collections::BTreeMap;

use fulmar_cluster::Range;
use fulmar_cluster::coordinator::timing::{BACKOFF_MAX_MS, SEAL_MS};

use super::timeline::{Access, Timeline};
use super::{Verdict, require};
use crate::clients::Reply;
use crate::kernel::{MS, StreamId};

/// After a fault, a replica may ignore a primary that was accused in vain, until a decision ends the seal.
const SEALED_US_MAX: u64 = (SEAL_MS + BACKOFF_MAX_MS) * MS;

/// The writes of each key. The first has the number 1.
#[derive(Default)]
pub(crate) struct History(BTreeMap<String, Vec<Write>>);

/// Who sent a command, where, and when.
#[derive(Clone, Copy)]
pub(crate) struct Sender {
    pub(crate) connection: StreamId,
    pub(crate) machine: usize,
    pub(crate) follows_map: bool,
    pub(crate) at: u64,
}

/// What a client was told about its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    NotExecuted,
    /// Also while there is no reply.
    Unknown,
}

struct Write {
    sender: Sender,
    is_deletion: bool,
    outcome: Outcome,
    /// When somebody first knew that it was executed: by its reply, or by reading it.
    known_at: Option<u64>,
    /// WAIT has said that all replicas have it.
    is_confirmed: bool,
}

/// A read that was sent.
#[derive(Clone)]
pub(crate) struct Read {
    pub(crate) key: String,
    pub(crate) sender: Sender,
    /// How many writes of its key were sent before it.
    pub(crate) writes_count: u64,
    /// How old its value may be.
    pub(crate) stale_us: u64,
    /// A replica may answer it, whose lag has no bound during faults, or without room.
    pub(crate) is_at_replica: bool,
}

impl Write {
    fn access(&self) -> Access {
        Access {
            machine: self.sender.machine,
            span: self.sender.at..self.known_at.unwrap_or(u64::MAX),
        }
    }

    /// Whether it may take effect after the later write `newer`. It may if its client has given up on it and gone
    /// elsewhere. A cluster client's write is never forwarded, so it can't follow that client to another node.
    fn may_follow(&self, newer: &Self) -> bool {
        let (own, other) = (self.sender, newer.sender);
        let stays = own.follows_map && own.machine != other.machine;
        self.outcome == Outcome::Unknown && own.connection != other.connection && !stays
    }
}

impl History {
    pub(crate) fn add_key(&mut self, key: &str) {
        self.0.entry(key.to_owned()).or_default();
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Returns the number of the write.
    pub(crate) fn begin_write(&mut self, key: &str, sender: Sender, is_deletion: bool) -> u64 {
        let writes = self.0.get_mut(key).expect("the key was added");
        writes.push(Write {
            sender,
            is_deletion,
            outcome: Outcome::Unknown,
            known_at: None,
            is_confirmed: false,
        });
        writes.len() as u64
    }

    pub(crate) fn end_write(
        &mut self,
        key: &str,
        number: u64,
        outcome: Outcome,
        now: u64,
    ) -> Verdict {
        let write = self.write(key, number).expect("it was begun");
        write.outcome = outcome;
        if outcome == Outcome::Done {
            write.known_at.get_or_insert(now);
        }
        require(
            outcome != Outcome::NotExecuted || write.known_at.is_none(),
            || format!("write {number} of {key} was read, and then reported as not executed"),
        )
    }

    pub(crate) fn confirm(&mut self, key: &str, number: u64) {
        self.write(key, number).expect("it was begun").is_confirmed = true;
    }

    pub(crate) fn begin_read(&self, key: &str, sender: Sender) -> Read {
        Read {
            key: key.to_owned(),
            sender,
            writes_count: self.0[key].len() as u64,
            stale_us: 0,
            is_at_replica: false,
        }
    }

    pub(crate) fn end_read(
        &mut self,
        read: &Read,
        reply: &Reply,
        timeline: &Timeline,
        now: u64,
    ) -> Verdict {
        if reply.failure().is_some() {
            return Ok(());
        }
        let key = &read.key;
        if *reply != Reply::Null {
            let number = reply.number().unwrap_or(0);
            let padding = reply
                .text()
                .strip_prefix(format!("{number} of {key} ").as_bytes());
            let is_whole = padding.is_some_and(|padding| padding.iter().all(|&byte| byte == b'.'));
            let write = self
                .write(key, number)
                .filter(|write| is_whole && !write.is_deletion);
            require(write.is_some(), || {
                format!("{key} has {reply:?}, which nobody has written")
            })?;
            let write = write.expect("it was required");
            require(write.outcome != Outcome::NotExecuted, || {
                format!("{key} has write {number}, which was reported as not executed")
            })?;
            // A read whose link broke is sent again, after the writes behind it.
            let is_later =
                write.sender.connection == read.sender.connection && number > read.writes_count;
            require(!is_later || !timeline.was_calm(read.sender.at..now), || {
                format!("write {number} of {key} has overtaken a read of its connection")
            })?;
            write.known_at.get_or_insert(now);
        }
        self.check_age(read, reply, timeline, now)
    }

    /// Checks that a value is not older than it may be.
    pub(super) fn check_age(
        &self,
        read: &Read,
        value: &Reply,
        timeline: &Timeline,
        now: u64,
    ) -> Verdict {
        let (key, writes) = (&read.key, &self.0[&read.key]);
        let (range, span) = (
            Range::of(key.as_bytes()),
            read.sender.at.saturating_sub(read.stale_us)..now,
        );
        let with_seals = span.start.saturating_sub(SEALED_US_MAX)..now;
        if read.is_at_replica && (timeline.is_memory_full || !timeline.was_harmless(with_seals)) {
            return Ok(());
        }
        let access = Access {
            machine: read.sender.machine,
            span: span.clone(),
        };
        let is_due = |number: u64, write: &Write| {
            let is_own =
                write.sender.connection == read.sender.connection && number <= read.writes_count;
            write.known_at.is_some_and(|known_at| {
                let is_before = known_at < span.start || is_own && write.outcome == Outcome::Done;
                is_before && !timeline.may_lose(range, &write.access(), write.is_confirmed, &access)
            })
        };
        let numbered = || {
            writes
                .iter()
                .enumerate()
                .map(|(index, write)| (index as u64 + 1, write))
        };
        let Some((due_number, due)) = numbered().rfind(|&(number, write)| is_due(number, write))
        else {
            return Ok(());
        };
        let mut possible = numbered().filter(|&(number, write)| {
            write.outcome != Outcome::NotExecuted && (number >= due_number || write.may_follow(due))
        });
        let is_possible = match value.number() {
            Some(seen) => possible.any(|(number, _)| number == seen),
            None => {
                possible.any(|(_, write)| write.is_deletion)
                    || timeline.may_be_empty(range, &due.access(), &access)
            }
        };
        require(is_possible, || {
            let (machine, known_ms) = (read.sender.machine, due.known_at.unwrap_or(0) / MS);
            format!(
                "node {machine} says that {key} is {value:?}, but write {due_number} was executed by {known_ms} ms"
            )
        })
    }

    fn write(&mut self, key: &str, number: u64) -> Option<&mut Write> {
        let index = usize::try_from(number.checked_sub(1)?).ok()?;
        self.0.get_mut(key)?.get_mut(index)
    }
}
