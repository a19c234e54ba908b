//! Follows a source without PSYNC: copies its keys by SCAN and DUMP, and each again when it has changed.
//!
//! A key leaves the changed ones before it is read, so a write is either in its copy or reported afterwards.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fulmar_commands::rdb;
use redis::{FromRedisValue, Value};

use super::loader::Loader;
use super::pipeline::{Pipeline, is_passing_or_unknown};
use super::progress::{Lag, Progress};
use super::scan::{self, KEYS_PER_STEP, LARGE_BYTES};
use super::tracking::{POLL_GAP, Tracking};
use super::{Done, Failure, PATIENCE, QUIET_MIN, unix_ms};
use crate::node::NodeError;

/// Large keys are copied again only at this interval.
const LARGE_GAP: Duration = Duration::from_secs(30);
/// It gives up after so many lost connections without catching up in between.
const LOSSES_MAX: usize = 3;
/// The same for changes of a cluster's primaries. A rebalance may move each range by itself.
const MOVES_MAX: u16 = fulmar_cluster::RANGES_COUNT;
/// How long, and how often, it looks for a cluster's new primaries.
const FAILOVER_MAX: Duration = Duration::from_secs(60);
const FAILOVER_GAP: Duration = Duration::from_millis(500);
/// A copy's deadline may differ by so much, from delays and clocks.
const DEADLINE_SLACK_MS: u64 = 1_000;

pub(super) struct Mirror<'p> {
    /// The source's first address.
    name: String,
    target_id: Option<String>,
    /// The target's statistics of flushes and swaps, none of which come from here.
    target_flushes: String,
    source: Pipeline,
    tracking: Tracking,
    loader: Loader<'p>,
    progress: &'p Progress,
    hasher: RandomState,
    /// The hashes of the databases and keys that came from this source, with those of their payloads. No others are
    /// deleted in the target.
    copied: HashMap<u64, u64>,
    /// The hashes of those with long payloads.
    large: HashSet<u64>,
    large_copied_at: Instant,
    /// The same for those with fields that expire.
    timed: HashSet<u64>,
    /// The databases in which the source has or had keys.
    databases: BTreeSet<u64>,
    /// Changes to their consumer groups are not reported, so they are copied again at the end.
    streams: HashMap<u64, Vec<u8>>,
}

/// Connects anew, through the node at `address`.
fn connect(source: &Pipeline, address: &str) -> Done<(Pipeline, Tracking)> {
    let tracking = Tracking::begin(source.node.another(address)?)?;
    Ok((source.another_at(tracking.primary())?, tracking))
}

impl<'p> Mirror<'p> {
    pub(super) fn begin(
        source: Pipeline,
        mut loader: Loader<'p>,
        progress: &'p Progress,
    ) -> Done<Self> {
        let target_id = loader.target.identity()?;
        let (source, tracking) = connect(&source, source.node.address()).map_err(|failure| match failure {
            Failure::Node(refusal @ NodeError::Refused { .. }) => Failure::Other(format!(
                "--follow needs PSYNC or CLIENT TRACKING, but {refusal}; without --follow the keys are copied once"
            )),
            other => other,
        })?;
        Ok(Self {
            name: source.node.address().to_owned(),
            source,
            tracking,
            loader,
            progress,
            hasher: RandomState::new(),
            copied: HashMap::new(),
            databases: BTreeSet::new(),
            large: HashSet::new(),
            timed: HashSet::new(),
            target_id,
            target_flushes: String::new(),
            large_copied_at: Instant::now(),
            streams: HashMap::new(),
        })
    }

    pub(super) fn run(mut self) -> Done {
        let (mut losses_count, mut moves_count) = (0, 0);
        loop {
            let is_last = self.progress.is_ending.load(Relaxed);
            match if is_last {
                self.finish()
            } else {
                self.catch_up(false)
            } {
                Ok(()) if is_last => return Ok(()),
                Ok(()) => {
                    (losses_count, moves_count) = (0, 0);
                    sleep(POLL_GAP);
                }
                Err(Failure::Unsettled) if moves_count < MOVES_MAX => {
                    moves_count += 1;
                    self.reconnect()?;
                }
                Err(Failure::Node(
                    NodeError::Connection { address, .. } | NodeError::Silent(address),
                )) if losses_count < LOSSES_MAX => {
                    losses_count += 1;
                    match address == self.loader.target.node.address() {
                        true => self.reconnect_target()?,
                        false => self.reconnect()?,
                    }
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// A source that has restarted may be empty, and would empty the target.
    fn reconnect(&mut self) -> Done {
        let (patience, gap, causes) = match self.tracking.is_cluster() {
            true => (
                FAILOVER_MAX,
                FAILOVER_GAP,
                "its cluster has lost ranges, has no quorum, or is unreachable",
            ),
            false => (
                PATIENCE,
                POLL_GAP,
                "it is unreachable, has restarted, or has had a failover",
            ),
        };
        let (started, addresses) = (Instant::now(), self.tracking.addresses());
        for address in addresses
            .iter()
            .cycle()
            .take_while(|_| started.elapsed() < patience)
        {
            sleep(gap);
            self.loader.target.keep_alive()?;
            match connect(&self.source, address) {
                Ok((_, tracking)) if !tracking.continues(&self.tracking) => break,
                Ok(both) => {
                    (self.source, self.tracking) = both;
                    return Ok(());
                }
                Err(_) => {}
            }
        }
        Err(Failure::Other(format!("lost {}: {causes}", self.name)))
    }

    /// A target that has restarted may have loaded old keys.
    fn reconnect_target(&mut self) -> Done {
        let started = Instant::now();
        while started.elapsed() < PATIENCE {
            sleep(POLL_GAP);
            if let Ok(mut target) = self.loader.target.another() {
                if target.identity()? != self.target_id {
                    break;
                }
                (self.loader.target, self.tracking.changed.is_all) = (target, true);
                return Ok(());
            }
        }
        Err(Failure::Other(format!(
            "lost {}: it is unreachable, or has restarted",
            self.loader.target.node.address()
        )))
    }

    /// The last round, and a look at whether the writes have stopped.
    fn finish(&mut self) -> Done {
        self.catch_up(true)?;
        sleep(QUIET_MIN);
        self.tracking.poll()?;
        self.databases.extend(self.tracking.databases()?);
        let mut is_written = self.tracking.changed.is_all;
        for key in self.tracking.changed.keys.clone() {
            is_written = is_written || self.is_written(&key)?;
        }
        self.progress.is_still_written.fetch_or(is_written, Relaxed);
        Ok(())
    }

    /// Whether the keys with a reported name have more than expired. Expired keys and fields leave both sides.
    ///
    /// The report names no database. An expiry in one explains it, if the namesakes in the others are unchanged.
    fn is_written(&mut self, key: &[u8]) -> Done<bool> {
        let (mut may_have_expired, mut present) = (false, Vec::new());
        for database in self.databases.clone() {
            if !self.select(database)? {
                continue;
            }
            let hash = self.hash(database, key);
            if self.timed.contains(&hash) {
                if !self.has_only_lost_fields(key)? {
                    return Ok(true);
                }
                may_have_expired = true;
            } else if self.exists(key)? {
                present.push(database);
            } else {
                may_have_expired |= self.copied.contains_key(&hash);
            }
        }
        for database in present {
            if !(may_have_expired && self.select(database)? && self.is_as_copied(key)?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// On both sides; false if one lacks the database.
    fn select(&mut self, database: u64) -> Done<bool> {
        Ok(self.source.select(database)? && self.loader.target.select(database)?)
    }

    /// On either side.
    fn exists(&mut self, key: &[u8]) -> Done<bool> {
        let ask = |server: &mut Pipeline| server.call(&[b"EXISTS", key], is_passing_or_unknown);
        Ok([ask(&mut self.source)?, ask(&mut self.loader.target)?].contains(&Value::Int(1)))
    }

    fn has_only_lost_fields(&mut self, key: &[u8]) -> Done<bool> {
        let (source, target) = (&mut self.source, &mut self.loader.target);
        let read = |server: &mut Pipeline| -> Done<HashMap<Vec<u8>, Vec<u8>>> {
            let reply = server.call(&[b"HGETALL", key], is_passing_or_unknown)?;
            Ok(FromRedisValue::from_redis_value(reply).unwrap_or_default())
        };
        let states = [read(target)?, read(source)?, read(target)?];
        let has_same_values = states.is_sorted_by(|old, new| {
            new.iter()
                .all(|(field, value)| old.get(field) == Some(value))
        });
        let fields = Vec::from_iter(states[2].keys().map(Vec::as_slice));
        Ok(has_same_values && self.has_same_deadlines(key, &fields)?)
    }

    /// Those of a hash, and of these fields. What has expired on either side is left out.
    fn has_same_deadlines(&mut self, key: &[u8], fields: &[&[u8]]) -> Done<bool> {
        let count = fields.len().to_string();
        let of_fields = [&[b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()], fields].concat();
        let read = |server: &mut Pipeline| -> Done<Vec<i64>> {
            let ttl = i64::from_redis_value(server.call(&[b"PTTL", key], is_passing_or_unknown)?);
            let others = Vec::from_redis_value(server.call(&of_fields, is_passing_or_unknown)?);
            Ok(Vec::from_iter(
                ttl.into_iter().chain(others.unwrap_or_default()),
            ))
        };
        let (source, target) = (read(&mut self.source)?, read(&mut self.loader.target)?);
        Ok(source.into_iter().zip(target).all(|pair| match pair {
            (-2, _) | (_, -2) | (-1, -1) => true,
            (-1, _) | (_, -1) => false,
            (one, other) => one.abs_diff(other) < DEADLINE_SLACK_MS,
        }))
    }

    /// Whether the source still has the value that was copied, and the target's deadline.
    fn is_as_copied(&mut self, key: &[u8]) -> Done<bool> {
        let ttl = (self.loader.target).call(&[b"PTTL", key], is_passing_or_unknown)?;
        let now_ms = unix_ms();
        let keys = [key.to_vec()];
        let sizes = scan::sizes_of(&mut self.source, &keys)?;
        let Some((entry, payload)) =
            scan::dump(&mut self.source, &keys, &sizes, self.progress)?.pop()
        else {
            // It may have expired just now.
            return Ok(!self.exists(key)?);
        };
        let has_same_deadline = match (entry.deadline, ttl) {
            (Some(deadline), Value::Int(ttl @ 0..)) => {
                deadline.abs_diff(now_ms.saturating_add(ttl)) < DEADLINE_SLACK_MS
            }
            (deadline, ttl) => deadline.is_none() && ttl == Value::Int(-1),
        };
        let copied = self.copied.get(&self.hash(entry.database, key));
        Ok(has_same_deadline && copied == Some(&self.hasher.hash_one(&payload)))
    }

    /// Copies what has changed until now.
    fn catch_up(&mut self, is_last: bool) -> Done {
        let info = self.loader.target.info("commandstats")?;
        let flushes: String = info
            .lines()
            .filter(|line| line.starts_with("cmdstat_flush") || line.starts_with("cmdstat_swapdb"))
            .collect();
        self.tracking.changed.is_all |=
            std::mem::replace(&mut self.target_flushes, flushes) != self.target_flushes;
        self.tracking.poll()?;
        self.source.keep_alive()?;
        let since = self.tracking.polled_at;
        let copies_all = std::mem::take(&mut self.tracking.changed.is_all);
        if copies_all || is_last {
            scan::copy_libraries(&mut self.source, &mut self.loader, self.progress)?;
        }
        match copies_all {
            true => self.copy_all()?,
            false => self.copy_changed(is_last)?,
        }
        self.loader.is_repairing = true;
        let lag = Lag {
            bytes: None,
            since: Some(since),
            keys_count: self.tracking.changed.keys.len(),
        };
        self.progress.set_lag(&self.name, lag);
        Ok(())
    }

    /// First the keys that the target has, since some may be gone, and then the others.
    fn copy_all(&mut self) -> Done {
        self.tracking.changed.keys.clear();
        let mut before = std::mem::take(&mut self.copied);
        let copied = self.copy_all_after(&mut before);
        if copied.is_err() {
            self.copied.extend(before);
        }
        copied
    }

    fn copy_all_after(&mut self, before: &mut HashMap<u64, u64>) -> Done {
        if !before.is_empty() {
            errln!(
                "\nfulmar: any key of {} may have changed, so all are copied again",
                self.source.node.address()
            );
            scan::list(
                &mut self.loader.target.another()?,
                self.progress,
                |target, mut keys| {
                    keys.retain(|key| {
                        let hash = self.hash(target.database(), key);
                        (before.remove(&hash))
                            .is_some_and(|payload| self.copied.insert(hash, payload).is_none())
                    });
                    self.copy(target.database(), &keys)
                },
            )?;
        }
        scan::list(
            &mut self.source.another()?,
            self.progress,
            |source, mut keys| {
                keys.retain(|key| !self.copied.contains_key(&self.hash(source.database(), key)));
                self.copy(source.database(), &keys)
            },
        )
    }

    fn copy_changed(&mut self, is_last: bool) -> Done {
        let takes_large = is_last || self.large_copied_at.elapsed() >= LARGE_GAP;
        let is_large = |key: &[u8]| {
            (self.databases.iter())
                .any(|&one| self.large.contains(&self.hasher.hash_one((one, key))))
        };
        let mut keys: Vec<_> = (self.tracking.changed.keys)
            .extract_if(|key| takes_large || !is_large(key))
            .collect();
        self.progress
            .followed_count
            .fetch_add(keys.len() as u64, Relaxed);
        keys.iter().for_each(|key| self.progress.retry(key));
        if is_last {
            keys.extend(self.streams.values().cloned());
        }
        self.databases.extend(self.tracking.databases()?);
        for database in self.databases.clone() {
            (keys.chunks(KEYS_PER_STEP)).try_for_each(|keys| self.copy(database, keys))?;
        }
        if takes_large {
            self.large_copied_at = Instant::now();
        }
        Ok(())
    }

    fn hash(&self, database: u64, key: &[u8]) -> u64 {
        self.hasher.hash_one((database, key))
    }

    /// Makes some keys in the target what they are in the source.
    fn copy(&mut self, database: u64, keys: &[Vec<u8>]) -> Done {
        self.tracking.poll_if_due()?;
        if keys.is_empty() {
            return Ok(());
        }
        if let Some(text) = self.source.try_select(database)? {
            scan::leave_out_databases(database, &text, self.progress);
            return Ok(());
        }
        self.databases.insert(database);
        let sizes = scan::sizes_of(&mut self.source, keys)?;
        scan::pieces(keys, &sizes).try_for_each(|piece| self.copy_piece(database, piece))
    }

    fn copy_piece(&mut self, database: u64, (keys, sizes): (&[Vec<u8>], &[usize])) -> Done {
        let values = scan::dump(&mut self.source, keys, sizes, self.progress)?;
        // Not only those that are gone: an old value must not stay if the target refuses the new one.
        let mut old = keys.to_vec();
        old.retain(|key| self.copied.contains_key(&self.hash(database, key)));
        // If the target keeps them, their next change must delete them again.
        if !self.loader.delete(database, &old)? {
            old.clear();
        }
        for key in old {
            let hash = self.hash(database, &key);
            self.streams.remove(&hash);
            self.copied.remove(&hash);
            for hashes in [&mut self.large, &mut self.timed] {
                hashes.remove(&hash);
            }
        }
        for (entry, payload) in &values {
            let hash = self.hash(database, &entry.key);
            self.copied.insert(hash, self.hasher.hash_one(payload));
            self.timed
                .extend(rdb::is_timed_hash(payload).then_some(hash));
            self.large
                .extend((payload.len() >= LARGE_BYTES).then_some(hash));
            self.streams
                .extend(rdb::is_stream(payload).then(|| (hash, entry.key.clone())));
        }
        if self.loader.is_repairing && !self.progress.is_ending.load(Relaxed) {
            self.progress
                .pace(values.iter().map(|(_, payload)| payload.len()).sum());
        }
        self.loader.load_payloads(&values)
    }
}
