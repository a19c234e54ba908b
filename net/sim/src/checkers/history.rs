//! A read returns the newest write that must have survived, or a later one.
//!
//! Each key has one writer, which numbers its writes. That one rule covers reading one's own writes, the order of a
//! pipeline, that nothing old comes back, WAIT, and the bounds of hot copies and replicas. Also, nobody ever sees a
//! write that was reported as not executed.

use std::collections::{BTreeMap, BTreeSet};

use fulmar_cluster::coordinator::timing::{BACKOFF_MAX_MS, SEAL_MS};
use fulmar_node::Port;

use super::timeline::{Access, Timeline};
use super::{Case, Excuse, Verdict, require};
use crate::clients::{Reply, documents};
use crate::kernel::{MS, StreamId};

/// After a fault, a replica may ignore a primary that was accused in vain, until a decision ends the seal.
const SEALED_US_MAX: u64 = (SEAL_MS + BACKOFF_MAX_MS) * MS;

#[derive(Default)]
pub(crate) struct History {
    /// The writes of each key. The first has the number 1.
    writes: BTreeMap<String, Vec<Write>>,
    /// The keys with a recent write that was reported as not executed.
    refused: BTreeSet<String>,
}

/// Who sent a command, where, and when.
#[derive(Clone, Copy)]
pub(crate) struct Sender {
    pub(crate) connection: StreamId,
    pub(crate) machine: usize,
    pub(crate) port: Port,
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
    /// WAIT has said that a replica has it.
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

impl Read {
    fn case(&self, now: u64) -> Case {
        Case::of_key(&self.key, self.sender.at..now)
            .through(self.sender.machine)
            .extended(self.stale_us)
    }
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
        let stays = own.port == Port::ClusterClient && own.machine != other.machine;
        self.outcome == Outcome::Unknown && own.connection != other.connection && !stays
    }
}

impl History {
    pub(crate) fn add_key(&mut self, key: &str) {
        self.writes.entry(key.to_owned()).or_default();
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.writes.keys().cloned().collect()
    }

    /// Returns the number of the write.
    pub(crate) fn begin_write(&mut self, key: &str, sender: Sender, is_deletion: bool) -> u64 {
        let writes = self.writes.get_mut(key).expect("the key was added");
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
        if outcome == Outcome::NotExecuted {
            self.refused.insert(key.to_owned());
        }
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

    /// The keys with a recent write that was refused, or whose reply is late.
    pub(crate) fn take_doubtful(&mut self, now: u64) -> BTreeSet<String> {
        let is_late = |write: &Write| {
            write.known_at.is_none() && (30 * MS..200 * MS).contains(&(now - write.sender.at))
        };
        let late = self
            .writes
            .iter()
            .filter(|(_, writes)| writes.last().is_some_and(is_late));
        self.refused.extend(late.map(|(key, _)| key.clone()));
        std::mem::take(&mut self.refused)
    }

    pub(crate) fn confirm(&mut self, key: &str, number: u64) {
        self.write(key, number).expect("it was begun").is_confirmed = true;
    }

    pub(crate) fn begin_read(&self, key: &str, sender: Sender) -> Read {
        Read {
            key: key.to_owned(),
            sender,
            writes_count: self.writes[key].len() as u64,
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
        let key = &read.key;
        if *reply != Reply::Null {
            let number = reply.number().unwrap_or(0);
            let padding = reply
                .text()
                .strip_prefix(format!("{number} of {key} ").as_bytes());
            let is_whole = padding.is_some_and(|padding| {
                padding.iter().all(|&byte| byte == b'.') || documents::is_whole(padding)
            });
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
            let may_be_repeated = || {
                let case = &read.case(now);
                timeline.excuse(
                    Excuse::NoReceipts,
                    case,
                    timeline.setup.is_upgraded
                        && (timeline.was_struck(case) || timeline.has_moved(case)),
                )
            };
            require(!is_later || may_be_repeated(), || {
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
        let (key, writes, case) = (&read.key, &self.writes[&read.key], &read.case(now));
        let access = &Access {
            machine: read.sender.machine,
            span: case.span.clone(),
        };
        let numbered = || {
            writes
                .iter()
                .enumerate()
                .map(|(index, write)| (index as u64 + 1, write))
        };
        let is_seen = |&(number, write): &(u64, &Write)| {
            write.outcome != Outcome::NotExecuted
                && value
                    .number()
                    .map_or(write.is_deletion, |seen| seen == number)
        };
        let seen_number = numbered().rfind(is_seen).map_or(0, |(number, _)| number);
        let is_due = |&(number, write): &(u64, &Write)| {
            let is_own =
                write.sender.connection == read.sender.connection && number <= read.writes_count;
            write
                .known_at
                .is_some_and(|at| at < case.span.start || is_own && write.outcome == Outcome::Done)
        };
        let mut missed = numbered()
            .rev()
            .take_while(|&(number, _)| number > seen_number)
            .filter(is_due)
            .peekable();
        if missed.peek().is_none() {
            return Ok(());
        }
        let Some((number, due)) = missed.find(|(_, write)| {
            !timeline.may_lose(key, &write.access(), write.is_confirmed, access)
        }) else {
            timeline.excuse(Excuse::Failover, case, true);
            return Ok(());
        };
        let since = &Case {
            span: due.sender.at..now,
            ..case.clone()
        };
        let (excuse, is_gone) = (
            |excuse, applies| timeline.excuse(excuse, since, applies),
            *value == Reply::Null,
        );
        let has_failed = |(other, write): (u64, &Write)| {
            write.sender.port == Port::Memcached
                && write.outcome != Outcome::Done
                && (other > number || write.may_follow(due))
                // The node that forwards it may be the full one.
                && timeline.was_full(&since.clone().through(write.sender.machine))
        };
        let is_excused = excuse(
            Excuse::LateWrite,
            numbered()
                .filter(is_seen)
                .any(|(_, write)| write.may_follow(due)),
        ) || excuse(
            Excuse::Evicted,
            is_gone && timeline.was_evicted_at(since, read.is_at_replica),
        ) || excuse(
            Excuse::Invalidated,
            is_gone && timeline.was_invalidated(since),
        ) || excuse(
            Excuse::LostRange,
            is_gone && timeline.may_be_empty(key, &due.access(), access),
        ) || excuse(Excuse::FailedStore, is_gone && numbered().any(has_failed))
            || excuse(Excuse::OldSnapshot, timeline.may_be_rolled_back(since))
            || read.is_at_replica && may_lag(since, read.stale_us, timeline);
        require(is_excused, || {
            let (machine, known_ms) = (read.sender.machine, due.known_at.unwrap_or(0) / MS);
            format!(
                "node {machine} says that {key} is {value:?}, but write {number} was executed by {known_ms} ms"
            )
        })
    }

    fn write(&mut self, key: &str, number: u64) -> Option<&mut Write> {
        let index = usize::try_from(number.checked_sub(1)?).ok()?;
        self.writes.get_mut(key)?.get_mut(index)
    }
}

/// Whether a replica may lack a write from the beginning of `case`.
fn may_lag(case: &Case, lag_us_max: u64, timeline: &Timeline) -> bool {
    timeline.excuse(
        Excuse::LaggingReplica,
        case,
        timeline.was_copy_struck(&case.extended(SEALED_US_MAX)),
    ) || timeline.excuse(
        Excuse::FullReplica,
        case,
        timeline.was_full(case) && !timeline.setup.eviction.may_lose(false),
    ) || timeline.excuses_delay(case, case.span.end - case.span.start, lag_us_max)
        || timeline.excuse(
            Excuse::SlowLink,
            case,
            case.span.end - case.span.start <= lag_us_max + timeline.saturated_us(case),
        )
}
