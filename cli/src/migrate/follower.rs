//! Applies the source's writes to the target, and copies doubtful keys again.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fulmar_commands::rdb::{self, Record};
use fulmar_commands::table::lookup;
use redis::{FromRedisValue, Value};

use super::doubts::{Doubts, Name, Write};
use super::key_copy::{KeyCopy, offset_in};
use super::loader::Loader;
use super::pipeline::{Pipeline, error_in, is_passing};
use super::progress::{Lag, Progress};
use super::replica::Replica;
use super::{Done, Failure, PATIENCE, QUIET_MIN, number, replayed, scan, unix_ms};
use crate::node::NodeError;

/// Writes wait for a batch until there are so many or so long ones, or none arrives for this time.
const BATCH_COUNT: usize = 500;
const BATCH_BYTES: u64 = 1 << 20;
const BATCH_WAIT: Duration = Duration::from_millis(1);
const UPKEEP_GAP: Duration = Duration::from_millis(100);
/// Bounds on the doubtful keys, and on the copies that wait for their offsets.
const DOUBTS_MAX: usize = 10_000_000;
const COPIES_MAX: usize = 10_000;
const COPIES_BYTES_MAX: usize = 32 << 20;

pub(super) struct Follower<'p> {
    replica: Replica,
    /// A second connection to the source.
    source: Option<Pipeline>,
    loader: Loader<'p>,
    is_cluster: bool,
    progress: &'p Progress,
    /// The source's selected database.
    database: u64,
    /// The writes in the target's pipeline, and the offset before them.
    batch: Vec<Write>,
    applied_offset: u64,
    doubts: Doubts,
    copies: VecDeque<KeyCopy>,
}

fn key_in_other_database(name: &'static str, args: &[&[u8]]) -> Option<Name> {
    let (key, database) = match (name, args) {
        ("move", [_, key, database]) => (key, number(database)),
        ("copy", [_, _, key, options @ ..]) => (key, options.iter().find_map(|word| number(word))),
        _ => return None,
    };
    Some((database?, key.to_vec()))
}

impl<'p> Follower<'p> {
    pub(super) fn new(
        replica: Replica,
        loader: Loader<'p>,
        is_cluster: bool,
        progress: &'p Progress,
    ) -> Self {
        Self {
            applied_offset: replica.offset,
            replica,
            source: None,
            loader,
            is_cluster,
            progress,
            database: 0,
            batch: Vec::new(),
            doubts: Doubts::default(),
            copies: VecDeque::new(),
        }
    }

    pub(super) fn run(mut self) -> Done {
        self.loader.load(|take| {
            self.replica.read_data(&mut |record| {
                match record {
                    Record::Key(entry) => self.doubts.note_copy(entry, true),
                    Record::Part(payload) => {
                        self.doubts.has_field_ttls |= rdb::is_timed_hash(payload);
                    }
                    Record::StreamDatabase(database) => self.database = database,
                    _ => {}
                }
                take(record)
            })
        })?;
        self.loader.is_repairing = true;
        let (mut upkeep_at, mut heard_at, mut end) = (Instant::now(), Instant::now(), None);
        loop {
            if Instant::now() >= upkeep_at {
                self.apply()?;
                self.loader.target.keep_alive()?;
                let is_ending = self.progress.is_ending.load(Relaxed);
                let source_offset = self.keep_up()?;
                upkeep_at = Instant::now() + UPKEEP_GAP;
                if is_ending {
                    let (offset, since) = end.get_or_insert_with(|| (None, Instant::now()));
                    *offset = offset.or(source_offset);
                    if offset.is_none() && since.elapsed() > PATIENCE {
                        return Err(self
                            .replica
                            .loss("before it reported its final replication offset"));
                    }
                    if offset.is_some_and(|offset| self.replica.offset >= offset)
                        && (self.doubts.count() == 0 || since.elapsed() > PATIENCE)
                    {
                        for (_, key) in self.doubts.names() {
                            self.progress
                                .leave_out(key, "they were still being written, and may differ");
                        }
                        let is_written = self.is_still_written();
                        self.progress.is_still_written.fetch_or(is_written, Relaxed);
                        return Ok(());
                    }
                }
                if source_offset.is_none_or(|offset| offset <= self.replica.offset) {
                    heard_at = Instant::now();
                }
            }
            while let Some(copy) = self
                .copies
                .pop_front_if(|copy| copy.offset <= self.replica.offset)
            {
                self.store(copy)?;
            }
            let wait = if self.batch.is_empty() {
                UPKEEP_GAP
            } else {
                BATCH_WAIT
            };
            match self.replica.next_command(wait) {
                Ok(Some(command)) => {
                    let args = Vec::from_iter(command.iter().map(Vec::as_slice));
                    replayed::adapt(&args).map_or(Ok(()), |args| self.take(&args))?;
                    heard_at = Instant::now();
                }
                Ok(None) if heard_at.elapsed() < PATIENCE || !self.batch.is_empty() => {
                    self.apply()?;
                }
                // The source is ahead and sends nothing: a connection can also die without an error.
                Ok(None) | Err(_) => {
                    self.reconnect()?;
                    heard_at = Instant::now();
                }
            }
        }
    }

    /// Whether clients write after the end. The source itself deletes the keys and fields that expire.
    fn is_still_written(&mut self) -> bool {
        let started = Instant::now();
        while started.elapsed() < QUIET_MIN
            && let Ok(command) = self.replica.next_command(UPKEEP_GAP)
        {
            let Some(command) = command else { continue };
            let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
            let spec = match lookup(&args) {
                Ok(spec) => spec,
                Err(_) if is_replconf(&args) => continue,
                // The source sends no reads, so a command that Fulmar lacks is a write.
                Err(_) => return true,
            };
            let is_by_client = match spec.name {
                "select" => {
                    self.database = number(args[1]).unwrap_or(self.database);
                    false
                }
                "hdel" => !self.doubts.has_field_ttls,
                "del" | "unlink" => (spec.keys_in(&args)).any(|key| {
                    self.doubts
                        .is_live(&(self.database, key.to_vec()), unix_ms())
                }),
                _ => spec.is_write(),
            };
            if is_by_client {
                return true;
            }
        }
        false
    }

    fn reconnect(&mut self) -> Done {
        self.apply()?;
        let started = Instant::now();
        while started.elapsed() < PATIENCE {
            match self.replica.resume() {
                Ok(true) => return Ok(()),
                Ok(false) => break,
                Err(_) => sleep(UPKEEP_GAP),
            }
        }
        Err(self
            .replica
            .loss(&format!("at offset {}", self.replica.offset)))
    }

    fn source(&mut self) -> Done<&mut Pipeline> {
        if self.source.is_none() {
            let node = &self.replica.node;
            self.source = Some(Pipeline::new(node.another(node.address())?)?);
        }
        Ok(self.source.as_mut().expect("it is connected"))
    }

    /// Acknowledges, asks for doubtful keys and shows the lag. Returns the source's offset, if it answers.
    fn keep_up(&mut self) -> Done<Option<u64>> {
        if self.doubts.count() > DOUBTS_MAX {
            return Err(Failure::Other(
                "the target refuses too many writes, or is too far behind".into(),
            ));
        }
        let mut ask = || {
            self.replica.acknowledge()?;
            self.ask_for_copies()?;
            let info: String = scan::ask(self.source()?, &[b"INFO", b"replication"])?;
            offset_in(&info).ok_or_else(|| self.replica.node.unknown().into())
        };
        let offset = match ask() {
            // The connection for writes will tell whether the source is gone.
            Err(Failure::Node(NodeError::Connection { .. } | NodeError::Silent(_))) => {
                self.source = None;
                return Ok(None);
            }
            other => other?,
        };
        let lag = Lag {
            bytes: Some(offset.saturating_sub(self.replica.offset)),
            since: None,
            keys_count: self.doubts.count(),
        };
        self.progress.set_lag(self.replica.node.address(), lag);
        Ok(Some(offset))
    }

    fn take(&mut self, args: &[&[u8]]) -> Done {
        let (name, first) = (
            lookup(args).ok().map(|spec| spec.name),
            args.first().copied().unwrap_or_default(),
        );
        match (name, args) {
            (Some("ping" | "multi" | "exec"), _) => return Ok(()),
            (Some("select"), [_, database]) => {
                self.database = number(database).ok_or_else(|| self.replica.node.unknown())?;
                return Ok(());
            }
            // The source asks for an acknowledgement, since a client waits for its replicas.
            _ if is_replconf(args) => {
                return self.apply().map(|()| drop(self.replica.acknowledge()));
            }
            // Each concerns a part of the cluster, and would hit the keys of others in the target.
            (Some("flushall" | "flushdb" | "restore-asking") | None, _)
                if self.is_cluster
                    && (name.is_some() || first.eq_ignore_ascii_case(b"TRIMSLOTS")) =>
            {
                return Err(Failure::Other("the source cluster is being flushed or resharded, which can't be followed; flush the target, and begin again afterwards".into()));
            }
            _ => {}
        }
        self.progress.followed_count.fetch_add(1, Relaxed);
        let other = name.and_then(|name| key_in_other_database(name, args));
        other.into_iter().for_each(|name| self.doubts.add(name));
        match lookup(args) {
            // The keys that SORT finds by a pattern may have expired early in the target.
            Ok(spec) if spec.has_other_keys(args) || replayed::picks_freely(spec.name, args) => {
                let stored = spec.stored_keys_in(args);
                stored.for_each(|key| self.doubts.add((self.database, key.to_vec())));
                Ok(())
            }
            Ok(spec) if self.select()? => self.push(spec.name, args, spec.keys_in(args).collect()),
            _ => self.doubt_keys_of(args),
        }
    }

    /// Selects the source's database in the target; false if that has none.
    fn select(&mut self) -> Done<bool> {
        if self.database != self.loader.target.database() {
            self.apply()?;
        }
        self.loader.target.select(self.database)
    }

    fn push(&mut self, command: &'static str, args: &[&[u8]], keys: Vec<&[u8]>) -> Done {
        if keys.is_empty() && !matches!(command, "publish" | "spublish") {
            return self.apply_alone(command, args);
        }
        let target = &mut self.loader.target;
        // Unlike EXISTS, this keeps the key from being evicted just before the write.
        (keys.iter()).try_for_each(|key| target.push(&[b"TOUCH", key]))?;
        target.push(args)?;
        (keys.iter()).try_for_each(|key| target.push(&[b"PEXPIRETIME", key]))?;
        let names = keys
            .iter()
            .map(|key| (self.database, key.to_vec()))
            .collect();
        let increment = match (command, args) {
            ("hincrby", [.., amount]) => number(amount),
            _ => None,
        };
        self.batch.push(Write {
            command,
            names,
            increment,
        });
        if self.batch.len() >= BATCH_COUNT
            || self.replica.offset - self.applied_offset >= BATCH_BYTES
        {
            self.apply()?;
        }
        Ok(())
    }

    /// For a command without keys, which no copy of a key can make up for.
    fn apply_alone(&mut self, name: &'static str, args: &[&[u8]]) -> Done {
        self.apply()?;
        // The source has accepted these libraries. The target may have its own, or those that another primary has sent.
        let replacing;
        let args = match (name, args) {
            ("function|load", &[.., text]) => return self.loader.load_library(text),
            ("function|restore", &[function, restore, payload, ref policy @ ..])
                if !policy
                    .iter()
                    .any(|word| word.eq_ignore_ascii_case(b"FLUSH")) =>
            {
                replacing = [function, restore, payload, b"REPLACE"];
                &replacing
            }
            _ => args,
        };
        match (
            error_in(&self.loader.target.call(args, is_passing)?),
            name,
            args,
        ) {
            (Some(text), "swapdb" | "flushdb" | "flushall", _) => {
                return Err(self.loader.target.node.refused(text).into());
            }
            // Each primary of a cluster sends the same deletion.
            (Some(error), "function|delete", _) if error.contains("not found") => {}
            (Some(error), ..) => self.progress.leave_out(args[0], &error),
            (None, "flushdb" | "flushall", _) => self
                .doubts
                .note_flush((name == "flushdb").then_some(self.database)),
            (None, "swapdb", [_, one, two]) => {
                self.doubts
                    .note_swap(number(one).unwrap_or(0), number(two).unwrap_or(0));
            }
            _ => {}
        }
        Ok(())
    }

    /// For a command that the target can't execute.
    fn doubt_keys_of(&mut self, args: &[&[u8]]) -> Done {
        let question = [&[&b"COMMAND"[..], b"GETKEYS"], args].concat();
        let reply = self.source()?.call(&question, is_passing).or_else(|_| {
            // That connection may have been closed since its last use.
            self.source = None;
            self.source()?.call(&question, is_passing)
        })?;
        match reply {
            Value::Array(keys) => {
                let keys = keys
                    .into_iter()
                    .filter_map(|key| Vec::from_redis_value(key).ok());
                keys.for_each(|key| self.doubts.add((self.database, key)));
            }
            _ => (self.progress).leave_out(
                args.first().copied().unwrap_or_default(),
                "the target can't execute such commands",
            ),
        }
        Ok(())
    }

    /// Waits for the replies to the batch, and notes what they cast doubt on.
    fn apply(&mut self) -> Done {
        let (mut replies, now_ms) = (self.loader.target.finish()?.into_iter(), unix_ms());
        self.applied_offset = self.replica.offset;
        for write in self.batch.drain(..) {
            let replies: Vec<_> = replies.by_ref().take(2 * write.names.len() + 1).collect();
            self.doubts.note_write(write, &replies, now_ms);
        }
        Ok(())
    }

    fn ask_for_copies(&mut self) -> Done {
        let bytes_of = |copy: &KeyCopy| copy.payload.as_ref().map_or(0, Vec::len);
        while self.copies.len() < COPIES_MAX
            && self.copies.iter().map(bytes_of).sum::<usize>() < COPIES_BYTES_MAX
        {
            let names: Vec<Name> = std::iter::from_fn(|| self.doubts.next_to_ask())
                .take(scan::KEYS_PER_STEP)
                .collect();
            if names.is_empty() {
                break;
            }
            let (hopeless, names): (Vec<_>, Vec<_>) = names
                .into_iter()
                .partition(|name| self.doubts.is_hopeless(name));
            hopeless
                .into_iter()
                .for_each(|name| self.copies.push_front(KeyCopy::missing(name)));
            match self
                .source()
                .and_then(|source| KeyCopy::fetch(source, &names))
            {
                Ok(copies) => self.copies.extend(copies),
                Err(failure) => {
                    self.doubts.ask_again(names);
                    return Err(failure);
                }
            }
        }
        Ok(())
    }

    fn store(&mut self, KeyCopy { entry, payload, .. }: KeyCopy) -> Done {
        self.apply()?;
        self.loader
            .delete(entry.database, std::slice::from_ref(&entry.key))?;
        if let Some(payload) = &payload {
            (self.loader).load(|take| rdb::read_payload((&entry, payload), take))?;
        }
        let is_live =
            payload.is_some() && entry.deadline.is_none_or(|deadline| deadline > unix_ms());
        self.doubts.note_copy(&entry, payload.is_some());
        (self.doubts).settle(
            &(entry.database, entry.key),
            is_live && self.loader.has_dropped(),
        );
        Ok(())
    }
}

fn is_replconf(args: &[&[u8]]) -> bool {
    (args.first()).is_some_and(|name| name.eq_ignore_ascii_case(b"REPLCONF"))
}
