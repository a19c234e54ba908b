//! Stores the records of an RDB file, or of DUMP, in the target.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_commands::rdb::{Entry, Record};
use fulmar_commands::{Exported, Scratch, rdb};

use super::pipeline::{Pipeline, error_in, is_passing, is_passing_or_unknown};
use super::progress::Progress;
use super::{Done, Failure, memcached, unix_ms};

/// Keys wait until they have this much.
const QUEUE_BYTES: usize = 48 << 10;
/// The target's clock may be so far ahead.
const SKEW_MS_MAX: i64 = 1_000;

pub(super) struct Loader<'p> {
    pub(super) target: Pipeline,
    progress: &'p Progress,
    /// The keys are copied for the second time: they are not counted again, and don't wait for the rate.
    pub(super) is_repairing: bool,
    /// The last key, and how far it is.
    entry: Entry,
    stage: Stage,
    /// When all fields of its parts so far have expired, if they do.
    empty_at: Option<i64>,
    /// Keys of the selected database with their first payloads.
    queue: Vec<(Entry, Vec<u8>)>,
    queue_bytes: usize,
    /// The names of those that it has loaded.
    libraries: Vec<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Named,
    Begun,
    Dropped,
}

pub(super) fn restore<T>(entry: &Entry, payload: &[u8], send: impl FnOnce(&[&[u8]]) -> T) -> T {
    let deadline = entry.deadline.unwrap_or(0).to_string();
    let idle = entry
        .idle_seconds
        .map(|seconds| seconds.min(u32::MAX.into()).to_string());
    let mut args: Vec<&[u8]> = vec![
        b"RESTORE",
        &entry.key,
        deadline.as_bytes(),
        payload,
        b"REPLACE",
        b"ABSTTL",
    ];
    args.extend(
        idle.iter()
            .flat_map(|seconds| [b"IDLETIME", seconds.as_bytes()]),
    );
    send(&args)
}

fn is_over(entry: &Entry) -> bool {
    entry.deadline.is_some_and(|deadline| deadline <= unix_ms())
}

impl<'p> Loader<'p> {
    pub(super) fn new(target: Pipeline, progress: &'p Progress) -> Self {
        Self {
            target,
            progress,
            is_repairing: false,
            entry: Entry::default(),
            stage: Stage::Dropped,
            empty_at: None,
            queue: Vec::new(),
            queue_bytes: 0,
            libraries: Vec::new(),
        }
    }

    /// Stores the records that `read` passes on. If that fails, the last key may lack parts, and is deleted.
    pub(super) fn load(
        &mut self,
        read: impl FnOnce(&mut dyn FnMut(Record<'_>) -> Done) -> Done,
    ) -> Done {
        self.stage = Stage::Dropped;
        let result = read(&mut |record| self.take(record));
        let flushed = self.flush();
        if result.is_err() && flushed.is_ok() && self.stage == Stage::Begun {
            self.take_back()?;
        }
        result.and(flushed)
    }

    /// Stores keys with the payloads of DUMP. Only Fulmar takes a payload in parts.
    pub(super) fn load_payloads(&mut self, values: &[(Entry, Vec<u8>)]) -> Done {
        if self.target.is_fulmar {
            return self.load(|take| {
                (values.iter())
                    .try_for_each(|(entry, payload)| rdb::read_payload((entry, payload), take))
            });
        }
        for (entry, payload) in values {
            self.take(Record::Key(entry))?;
            match rdb::needs_commands(payload) && !self.has_dropped() {
                true => self.build(payload)?,
                false => self.take(Record::Part(payload))?,
            }
        }
        self.flush()
    }

    /// Makes the last key by ordinary commands.
    fn build(&mut self, payload: &[u8]) -> Done {
        self.flush()?;
        self.pace(payload.len());
        let (key, target) = (&self.entry.key, &mut self.target);
        let mut sent = target.push(&[b"UNLINK", key]);
        let read = rdb::as_commands(key, payload, &mut |args| {
            if sent.is_ok() {
                sent = target.push(args);
            }
        });
        sent?;
        if let Some(deadline) = self.entry.deadline {
            target.push(&[b"PEXPIREAT", key, deadline.to_string().as_bytes()])?;
        }
        self.progress.copied_count.fetch_add(self.count(), Relaxed);
        let replies = self.target.finish()?;
        for error in (replies.iter().filter_map(error_in))
            .chain(read.err().map(|_| "its payload is not valid".to_owned()))
        {
            if !(error.starts_with("ERR unknown command") && error.contains("HPEXPIREAT")) {
                self.take_back()?;
                self.leave_out(&error);
                break;
            }
            (self.progress).leave_out(
                &self.entry.key,
                "only the TTLs of their fields, which need Redis 7.4 or Valkey 9",
            );
        }
        Ok(())
    }

    /// Stores all keys of a scratch keyspace.
    pub(super) fn load_scratch(&mut self, keys: &Scratch) -> Done {
        (self.progress.total_count).fetch_add(keys.keys_count() as u64, Relaxed);
        let mut flagged = Vec::new();
        self.load(|take| {
            keys.export(|entry, value| match value {
                Exported::Payload(payload) => rdb::read_payload((&entry, &payload), take),
                Exported::Flagged(flags, value) => {
                    flagged.push((entry, flags, value));
                    Ok(())
                }
            })
        })?;
        let mut items = Vec::new();
        for (entry, flags, value) in flagged {
            if items.len() >= memcached::KEYS_PER_STEP || entry.database != self.target.database() {
                memcached::store(&std::mem::take(&mut items), &mut self.target, self.progress)?;
            }
            self.take(Record::Key(&entry))?;
            self.pace(value.len());
            if !self.has_dropped() {
                let seconds = entry
                    .deadline
                    .map_or(0, |ms| ms.unsigned_abs().div_ceil(1_000));
                items.push(memcached::Item {
                    key: entry.key,
                    flags: format!("F{flags} T{seconds}"),
                    value,
                });
            }
        }
        memcached::store(&items, &mut self.target, self.progress)
    }

    /// Deletes keys, if the target has their database. False if it refuses.
    pub(super) fn delete(&mut self, database: u64, keys: &[Vec<u8>]) -> Done<bool> {
        if keys.is_empty() || !self.target.select(database)? {
            return Ok(true);
        }
        let mut args: Vec<&[u8]> = vec![b"UNLINK"];
        args.extend(keys.iter().map(Vec::as_slice));
        if let Some(error) = error_in(&self.target.call(&args, is_passing_or_unknown)?) {
            keys.iter()
                .for_each(|key| self.progress.leave_out(key, &error));
            return Ok(false);
        }
        Ok(true)
    }

    fn take_back(&mut self) -> Done {
        self.target
            .call(&[b"UNLINK", &self.entry.key], is_passing)?;
        self.progress.copied_count.fetch_sub(self.count(), Relaxed);
        Ok(())
    }

    fn take(&mut self, record: Record<'_>) -> Done {
        if !self.is_repairing && self.progress.is_ending.load(Relaxed) {
            return Err(Failure::Interrupted);
        }
        match (record, self.stage) {
            (Record::Key(entry), _) => self.begin(entry)?,
            (Record::Library(text), _) => self.load_library(text)?,
            (Record::StreamDatabase(_), _) | (_, Stage::Dropped) => {}
            (Record::Lacking(kind), _) => {
                self.leave_out(&format!("Fulmar does not support the type {kind}"));
            }
            (Record::Part(payload), Stage::Named) => {
                self.queue_bytes += self.entry.key.len() + payload.len();
                self.queue.push((self.entry.clone(), payload.to_vec()));
                (self.stage, self.empty_at) = (Stage::Begun, rdb::last_deadline(payload));
                if self.queue_bytes >= QUEUE_BYTES {
                    self.flush()?;
                }
            }
            (Record::Part(payload), Stage::Begun) => self.append(payload)?,
        }
        Ok(())
    }

    /// Whether the last key has been left out, or had expired.
    pub(super) fn has_dropped(&self) -> bool {
        self.stage == Stage::Dropped
    }

    fn count(&self) -> u64 {
        u64::from(!self.is_repairing)
    }

    fn pace(&self, bytes_count: usize) {
        if !self.is_repairing {
            self.progress.pace(bytes_count);
        }
    }

    fn begin(&mut self, entry: &Entry) -> Done {
        if entry.database != self.target.database() {
            self.flush()?;
        }
        self.progress.read_count.fetch_add(self.count(), Relaxed);
        (self.entry, self.stage) = (entry.clone(), Stage::Named);
        if is_over(entry) {
            self.leave_out("");
        } else if let Some(error) = self.target.try_select(entry.database)? {
            self.leave_out(&format!(
                "the target has no database {} for this user: {error}",
                entry.database
            ));
        }
        Ok(())
    }

    fn leave_out(&mut self, reason: &str) {
        self.stage = Stage::Dropped;
        match is_over(&self.entry) {
            true => _ = self.progress.expired_count.fetch_add(self.count(), Relaxed),
            false => self.progress.leave_out(&self.entry.key, reason),
        }
    }

    pub(super) fn load_library(&mut self, text: &[u8]) -> Done {
        self.flush()?;
        let reply = self
            .target
            .call(&[b"FUNCTION", b"LOAD", b"REPLACE", text], is_passing)?;
        let first_line = text.split(|&byte| byte == b'\n').next().unwrap_or_default();
        error_in(&reply).inspect(|error| self.progress.leave_out(first_line, error));
        if let redis::Value::BulkString(name) = reply
            && !self.libraries.contains(&name)
        {
            self.libraries.push(name);
        }
        Ok(())
    }

    /// Deletes the libraries that it has loaded, since the source may no longer have them.
    pub(super) fn unload_libraries(&mut self) -> Done {
        while let Some(name) = self.libraries.last() {
            self.target
                .call(&[b"FUNCTION", b"DELETE", name], is_passing)?;
            self.libraries.pop();
        }
        Ok(())
    }

    /// A value that lacks a part is deleted.
    fn append(&mut self, payload: &[u8]) -> Done {
        self.flush()?;
        if self.stage == Stage::Begun {
            self.pace(payload.len());
            let key = &self.entry.key;
            let reply = self
                .target
                .call(&[b"RESTORE", key, b"0", payload, b"APPEND"], is_passing)?;
            match error_in(&reply).as_deref() {
                // All fields so far have expired, so the hash begins anew with this part.
                Some("ERR no such key")
                    if (self.empty_at).is_some_and(|at| at <= unix_ms() + SKEW_MS_MAX) =>
                {
                    self.progress.copied_count.fetch_sub(self.count(), Relaxed);
                    self.stage = Stage::Named;
                    self.take(Record::Part(payload))?;
                }
                // A full target evicts an idle key first, even between its parts.
                Some("ERR no such key")
                    if self.entry.idle_seconds > Some(0) && !is_over(&self.entry) =>
                {
                    self.stage = Stage::Dropped;
                }
                Some(error) => {
                    self.take_back()?;
                    self.leave_out(error);
                }
                None => {
                    self.empty_at =
                        (self.empty_at).and_then(|at| Some(at.max(rdb::last_deadline(payload)?)));
                }
            }
        }
        Ok(())
    }

    /// Stores the keys that wait.
    fn flush(&mut self) -> Done {
        let (queue, bytes_count) = (
            std::mem::take(&mut self.queue),
            std::mem::take(&mut self.queue_bytes),
        );
        self.pace(bytes_count);
        (queue.iter())
            .try_for_each(|one| restore(&one.0, &one.1, |args| self.target.push(args)))?;
        for (one, reply) in queue.iter().zip(self.target.finish()?) {
            match restore(&one.0, &one.1, |args| {
                self.target.lasting_error(args, &reply)
            })? {
                Some(error) if one.0 == self.entry => self.leave_out(&error),
                Some(error) => self.progress.leave_out(&one.0.key, &error),
                None => _ = self.progress.copied_count.fetch_add(self.count(), Relaxed),
            }
        }
        Ok(())
    }
}
