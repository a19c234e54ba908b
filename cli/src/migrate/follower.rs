//! Applies the source's writes to the target, and copies doubtful keys again.
//!
//! The source dumps a key in one transaction with its offset. The copy is stored when exactly the writes up to that
//! offset have been applied.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fulmar_commands::rdb::{self, Entry, Record};
use fulmar_commands::table::lookup;
use redis::{FromRedisValue, Value};

use super::doubts::{Doubts, Name};
use super::loader::Loader;
use super::pipeline::{Pipeline, error_in, is_passing};
use super::progress::Progress;
use super::replica::Replica;
use super::{Done, Failure, info_field, scan, unix_ms};

/// Writes wait for a batch until there are so many or so long ones, or none arrives for this time.
const BATCH_COUNT: usize = 500;
const BATCH_BYTES: u64 = 1 << 20;
const BATCH_WAIT: Duration = Duration::from_millis(1);
const UPKEEP_GAP: Duration = Duration::from_millis(100);
/// Bounds on the doubtful keys, and on the copies that wait for their offsets.
const DOUBTS_MAX: usize = 10_000_000;
const COPIES_MAX: usize = 10_000;
const COPIES_PER_STEP: usize = 200;
/// How long it tries to reach a lost source, and to settle all doubts at the end.
const PATIENCE: Duration = Duration::from_secs(10);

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
    copies: VecDeque<Copy>,
}

/// A command. Each of its keys is asked for its deadline afterwards.
struct Write {
    command: &'static str,
    names: Vec<Name>,
}

struct Copy {
    offset: u64,
    entry: Entry,
    /// `None` if the key was missing.
    payload: Option<Vec<u8>>,
}

fn number(arg: &[u8]) -> Option<u64> {
    str::from_utf8(arg).ok()?.parse().ok()
}

fn key_in_other_database(name: &'static str, args: &[&[u8]]) -> Option<Name> {
    let (key, database) = match (name, args) {
        ("move", [_, key, database]) => (key, number(database)),
        ("copy", [_, _, key, options @ ..]) => (key, options.iter().find_map(|word| number(word))),
        _ => return None,
    };
    Some((database?, key.to_vec()))
}

fn offset_in(info: &str) -> Option<u64> {
    info_field(info, "master_repl_offset")?.parse().ok()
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
        self.replica.read_data(&mut |record| {
            if let Record::Key(
                entry @ Entry {
                    deadline: Some(_), ..
                },
            ) = record
            {
                self.doubts
                    .set_deadline(&(entry.database, entry.key.clone()), entry.deadline);
            }
            self.loader.take(record)
        })?;
        self.loader.flush()?;
        self.loader.is_repairing = true;
        let (mut upkeep_at, mut end) = (Instant::now(), None);
        loop {
            if Instant::now() >= upkeep_at {
                self.apply()?;
                let source_offset = self.keep_up()?;
                upkeep_at = Instant::now() + UPKEEP_GAP;
                if self.progress.is_ending.load(Relaxed) {
                    let (offset, since) =
                        *end.get_or_insert_with(|| (source_offset, Instant::now()));
                    if self.replica.offset >= offset
                        && (self.doubts.count() == 0 || since.elapsed() > PATIENCE)
                    {
                        for (_, key) in self.doubts.names() {
                            self.progress
                                .leave_out(key, "they were still being written, and may differ");
                        }
                        return Ok(());
                    }
                }
            }
            while self
                .copies
                .front()
                .is_some_and(|copy| copy.offset <= self.replica.offset)
            {
                let copy = self.copies.pop_front().expect("it is there");
                self.store(copy)?;
            }
            let wait = if self.batch.is_empty() {
                UPKEEP_GAP
            } else {
                BATCH_WAIT
            };
            match self.replica.next_command(wait) {
                Ok(Some(command)) => {
                    self.take(&command.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
                }
                Ok(None) => self.apply()?,
                Err(_) => self.reconnect()?,
            }
        }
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

    /// Acknowledges, asks for doubtful keys and shows the lag. Returns the source's offset.
    fn keep_up(&mut self) -> Done<u64> {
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
            Err(Failure::Node(crate::node::NodeError::Connection { .. })) => {
                self.source = None;
                return Ok(self.replica.offset);
            }
            other => other?,
        };
        let lag = (
            offset.saturating_sub(self.replica.offset),
            self.doubts.count(),
        );
        self.progress.set_lag(self.replica.node.address(), lag);
        Ok(offset)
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
            _ if first.eq_ignore_ascii_case(b"REPLCONF") => {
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
        match lookup(args) {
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

    fn push(&mut self, name: &'static str, args: &[&[u8]], keys: Vec<&[u8]>) -> Done {
        let names: Vec<Name> = keys
            .iter()
            .map(|key| (self.database, key.to_vec()))
            .collect();
        key_in_other_database(name, args)
            .into_iter()
            .for_each(|name| self.doubts.add(name));
        if keys.is_empty() && !matches!(name, "publish" | "spublish") {
            return self.apply_alone(name, args);
        }
        self.loader.target.push(args)?;
        (keys.iter()).try_for_each(|key| self.loader.target.push(&[b"PEXPIRETIME", key]))?;
        self.batch.push(Write {
            command: name,
            names,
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
        match (
            error_in(&self.loader.target.call(args, is_passing)?),
            name,
            args,
        ) {
            (Some(error), ..) => self.progress.leave_out(args[0], &error),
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
        let reply = self
            .source()?
            .call(&[&[&b"COMMAND"[..], b"GETKEYS"], args].concat(), is_passing)?;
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
        for Write { command, names } in self.batch.drain(..) {
            let reply = replies.next().expect("it was sent");
            let deadlines: Vec<_> = replies.by_ref().take(names.len()).collect();
            let has_failed =
                error_in(&reply).is_some() || deadlines.iter().any(|one| error_in(one).is_some());
            if matches!(command, "del" | "unlink") && !has_failed {
                names
                    .iter()
                    .for_each(|name| self.doubts.note_deletion(name));
                continue;
            }
            let misses_field = matches!(command, "hpexpireat" | "hpersist")
                && reply
                    .as_sequence()
                    .is_some_and(|all| all.contains(&Value::Int(-2)));
            let is_right = !has_failed
                && !misses_field
                && names.iter().all(|name| self.doubts.was_right(name, now_ms));
            let sets_deadline = matches!(
                command,
                "set"
                    | "setex"
                    | "psetex"
                    | "restore"
                    | "expire"
                    | "pexpire"
                    | "expireat"
                    | "pexpireat"
            );
            for (name, deadline) in names.into_iter().zip(deadlines) {
                let deadline = match deadline {
                    Value::Int(unix_ms @ 0..) => Some(unix_ms),
                    // It had passed on arrival, but the source may have the key.
                    Value::Int(-2) if sets_deadline => Some(0),
                    _ => None,
                };
                self.doubts.set_deadline(&name, deadline);
                if !is_right {
                    self.doubts.add(name);
                }
            }
        }
        Ok(())
    }

    fn ask_for_copies(&mut self) -> Done {
        while self.copies.len() < COPIES_MAX {
            let names: Vec<Name> = std::iter::from_fn(|| self.doubts.next_to_ask())
                .take(COPIES_PER_STEP)
                .collect();
            if names.is_empty() {
                break;
            }
            match self.dump(&names) {
                Ok(copies) => self.copies.extend(copies),
                Err(failure) => {
                    for name in names {
                        self.doubts.settle(&name, false);
                        self.doubts.add(name);
                    }
                    return Err(failure);
                }
            }
        }
        Ok(())
    }

    fn dump(&mut self, names: &[Name]) -> Done<Vec<Copy>> {
        let (source, mut copies) = (self.source()?, Vec::new());
        for names in names.chunk_by(|one, two| one.0 == two.0) {
            source.select(names[0].0)?;
            for (_, key) in names {
                let commands: [&[&[u8]]; 6] = [
                    &[b"MULTI"],
                    &[b"TIME"],
                    &[b"PTTL", key],
                    &[b"DUMP", key],
                    &[b"INFO", b"replication"],
                    &[b"EXEC"],
                ];
                commands.iter().try_for_each(|args| source.push(args))?;
            }
            for ((database, key), replies) in names.iter().cloned().zip(source.finish()?.chunks(6))
            {
                if let Some(text) = replies.iter().find_map(error_in) {
                    return Err(source.refusal(text).into());
                }
                let reply = FromRedisValue::from_redis_value_ref(&replies[5])
                    .map_err(|_| source.node.unknown())?;
                let ((seconds, micros), ttl, payload, info): ((i64, i64), i64, _, String) = reply;
                let deadline =
                    (ttl >= 0).then(|| (1_000 * seconds + micros / 1_000).saturating_add(ttl));
                copies.push(Copy {
                    offset: offset_in(&info).ok_or_else(|| source.node.unknown())?,
                    entry: Entry {
                        database,
                        key,
                        deadline,
                    },
                    payload,
                });
            }
        }
        Ok(copies)
    }

    fn store(&mut self, Copy { entry, payload, .. }: Copy) -> Done {
        self.apply()?;
        if self.loader.target.select(entry.database)? {
            self.loader
                .target
                .call(&[b"UNLINK", &entry.key], is_passing)?;
        }
        if let Some(payload) = &payload {
            rdb::read_payload((&entry, payload), &mut |record| self.loader.take(record))?;
            self.loader.flush()?;
        }
        let is_live =
            payload.is_some() && entry.deadline.is_none_or(|deadline| deadline > unix_ms());
        let name = (entry.database, entry.key);
        self.doubts
            .settle(&name, is_live && self.loader.has_dropped());
        self.doubts.set_deadline(&name, entry.deadline);
        Ok(())
    }
}
