//! One core's copies. Each is the reply to one read with its arguments, and answers the same read while its lease is valid.

use std::collections::HashMap;
use std::sync::Arc;

use fulmar_cluster::RANGES_COUNT;
use fulmar_commands::table::CommandSpec;
use fulmar_engine::{Key, KeyHasher, Time};
use fulmar_protocol::resp::{RespVersion, Token, next_token};
use fulmar_shard::{Account, Budget, COPIED_BYTES_MAX, Charge, CopyReads, ReadLease, ShardIndex};

use super::board::{HotBoard, HotKey};
use super::reads::Depends;
use crate::cluster::view::Owner;
use crate::stats::counters::Counter;
use crate::wire::segment::Shared;

/// The longest string, and what a protocol puts around it.
pub(crate) const REPLY_BYTES_MAX: usize = COPIED_BYTES_MAX + 2_048;
/// A core's copies take at most this fraction of its part of the memory limit, and at most so much.
const MEMORY_DIVISOR: usize = 32;
const BYTES_MAX: usize = 8 << 20;
/// On a full node that may have nothing to evict.
const FULL_BYTES_MAX: usize = 64 << 10;
/// What a copy takes beside its arguments and its reply.
const OVERHEAD_BYTES: usize = 320;
const ARGUMENTS_BYTES_MAX: usize = 4_096;
/// A read gets a copy when it has come so often in about a second. Most others would never be used.
const SIGHTINGS_MIN: u8 = 3;
const SIGHTINGS_COUNT: usize = 512;
/// A copy is dropped after so long without a read. For as long, a read that can't have one is not tried again.
pub(crate) const IDLE_MS: u64 = 1_000;
/// A reply that is too long is not fetched again for this time.
const TOO_LONG_MS: u64 = 60_000;
/// How long a reply may repeat the same time to live.
const TIMED_MS: u64 = 200;
/// How often a core that reads another node's key looks after its lease.
const LEASE_CHECK_MS: u64 = 5;

pub(crate) struct Copies {
    /// By range: whether it has a hot key. Most commands look no further.
    ranges: [bool; RANGES_COUNT as usize],
    /// By their ids.
    keys: HashMap<u64, Listed, KeyHasher>,
    version: u64,
    /// Of the read that was looked up last.
    signature: Vec<u8>,
    sightings: Box<[(u64, u8)]>,
    bytes: usize,
    budget: Arc<Budget>,
    /// Long replies have their own.
    charge: Charge,
}

struct Listed {
    hot: Arc<HotKey>,
    checks_lease_at: Time,
    by_signature: HashMap<Box<[u8]>, Slot, KeyHasher>,
}

struct Slot {
    /// `None`: it is being fetched, or can't be had.
    copy: Option<Arc<HotCopy>>,
    until: Time,
    /// The copy's reads that the key's shard knows of.
    reported_count: u64,
}

/// A read of one key.
pub(crate) struct Read<'a> {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) args: &'a [&'a [u8]],
    pub(crate) version: RespVersion,
    pub(crate) depends: Depends,
    pub(crate) key: Key<'a>,
    pub(crate) shard: ShardIndex,
    pub(crate) owner: Owner,
}

/// Only its core uses it, so the cores share nothing but the lease, which they only read.
pub(crate) struct HotCopy {
    /// In RESP.
    pub(crate) reply: Arc<Shared>,
    pub(crate) owner: Owner,
    lease: Arc<ReadLease>,
    until: Time,
    /// What each of its reads counts as.
    unit: CopyReads,
    pub(crate) reads: Counter,
}

/// A copy that lacks its reply. That must be read after the lease was granted, and from the same node.
pub(crate) struct Fetch {
    key_id: u64,
    signature: Box<[u8]>,
    owner: Owner,
    lease: Arc<ReadLease>,
    until: Time,
}

pub(crate) enum Found {
    Copy(Arc<HotCopy>),
    /// The read is frequent enough for one.
    Wanted,
    Nothing,
}

impl HotCopy {
    #[inline]
    pub(crate) fn is_valid(&self, now: Time) -> bool {
        now < self.until && self.lease.is_valid(now)
    }
}

impl Copies {
    pub(crate) fn new(hasher: KeyHasher, budget: &Arc<Budget>) -> Self {
        Self {
            ranges: [false; RANGES_COUNT as usize],
            keys: HashMap::with_hasher(hasher),
            version: 0,
            signature: Vec::new(),
            sightings: vec![(0, 0); SIGHTINGS_COUNT].into(),
            bytes: 0,
            budget: Arc::clone(budget),
            charge: Charge::new(Account::Messages, budget),
        }
    }

    #[inline]
    pub(crate) fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Whether a key's range has a hot key.
    #[inline]
    pub(crate) fn may_have(&self, key: &Key<'_>) -> bool {
        self.ranges[usize::from(key.plain_range() % RANGES_COUNT)]
    }

    /// It changes with the hot keys.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn hot_keys(&self) -> impl Iterator<Item = &HotKey> {
        self.keys.values().map(|one| &*one.hot)
    }

    pub(crate) fn hot_key(&self, key: &Key<'_>) -> Option<&HotKey> {
        Some(&self.keys.get(&id_of(key))?.hot)
    }

    /// The number of copies of other nodes' keys.
    pub(crate) fn foreign_count(&self) -> usize {
        let slots = self.keys.values().flat_map(|one| one.by_signature.values());
        slots
            .flat_map(|slot| &slot.copy)
            .filter(|copy| copy.owner != Owner::Own)
            .count()
    }

    /// Also returns the key if it is another node's, and its lease may need a request.
    pub(crate) fn find(&mut self, read: &Read<'_>, now: Time) -> (Found, Option<Arc<HotKey>>) {
        let (key_id, hasher) = (id_of(&read.key), *self.keys.hasher());
        let is_meant = |one: &&mut Listed| {
            one.hot.key().bytes() == read.key.bytes() && one.hot.database == read.key.database()
        };
        let Some(listed) = self
            .keys
            .get_mut(&key_id)
            .filter(is_meant)
            .filter(|_| read.sign(&mut self.signature))
        else {
            return (Found::Nothing, None);
        };
        let found = match listed.by_signature.get(&self.signature[..]) {
            Some(Slot {
                copy: Some(copy), ..
            }) if copy.owner == read.owner && copy.is_valid(now) => Found::Copy(Arc::clone(copy)),
            Some(Slot {
                copy: None, until, ..
            }) if now < *until => return (Found::Nothing, None),
            _ => {
                // Hashed again, so that two reads that share a counter don't in the next second.
                let hash = hasher
                    .hash(&(hasher.hash(&self.signature) ^ key_id ^ (now.0 / 1_024)).to_le_bytes());
                let seen = &mut self.sightings
                    [usize::try_from(hash % SIGHTINGS_COUNT as u64).expect("it is small")];
                *seen = (
                    hash,
                    if seen.0 == hash {
                        seen.1.saturating_add(1)
                    } else {
                        1
                    },
                );
                if seen.1 < SIGHTINGS_MIN
                    || self.bytes + OVERHEAD_BYTES + self.signature.len() > bytes_max(&self.budget)
                {
                    return (Found::Nothing, None);
                }
                Found::Wanted
            }
        };
        let due = (read.owner != Owner::Own && now >= listed.checks_lease_at).then(|| {
            listed.checks_lease_at = Time(now.0 + LEASE_CHECK_MS);
            Arc::clone(&listed.hot)
        });
        (found, due)
    }

    /// The read that was just found [wanted](Found::Wanted) is not wanted again for `ms`.
    pub(crate) fn postpone(&mut self, read: &Read<'_>, ms: u64, now: Time) {
        self.put(
            id_of(&read.key),
            self.signature[..].into(),
            Slot::empty(Time(now.0 + ms)),
        );
    }

    /// Begins the copy for that read.
    pub(crate) fn begin_fetch(
        &mut self,
        read: &Read<'_>,
        lease: Arc<ReadLease>,
        now: Time,
    ) -> Fetch {
        self.postpone(read, IDLE_MS, now);
        let ages = read.depends == Depends::OnTimeToo && lease.has_deadline;
        let until = if ages {
            Time(now.0 + TIMED_MS)
        } else {
            Time::NEVER
        };
        Fetch {
            key_id: id_of(&read.key),
            signature: self.signature[..].into(),
            owner: read.owner,
            lease,
            until,
        }
    }

    /// Keeps a reply, unless it has an error or there is no room. `unit` has the hits and misses of one such read.
    pub(crate) fn end_fetch(
        &mut self,
        fetch: Fetch,
        mut reply: Vec<u8>,
        unit: CopyReads,
        now: Time,
    ) -> Option<Arc<HotCopy>> {
        if reply.len() > REPLY_BYTES_MAX.min(bytes_max(&self.budget)) {
            // A full node may have room again soon.
            let ms = if self.budget.is_node_full() {
                IDLE_MS
            } else {
                TOO_LONG_MS
            };
            self.put(fetch.key_id, fetch.signature, Slot::empty(Time(now.0 + ms)));
            return None;
        }
        let fits = self.bytes + reply.len() <= bytes_max(&self.budget);
        (fits && !has_error(&reply)).then_some(())?;
        reply.shrink_to_fit();
        let Fetch {
            key_id,
            signature,
            owner,
            lease,
            until,
        } = fetch;
        let unit = CopyReads {
            count: 1,
            bytes: reply.len() as u64,
            ..unit
        };
        let copy = Arc::new(HotCopy {
            reply: Shared::new(reply, &self.budget),
            owner,
            lease,
            until,
            unit,
            reads: Counter::default(),
        });
        // The shard has counted the fetch as a read.
        self.put(
            key_id,
            signature,
            Slot {
                copy: Some(Arc::clone(&copy)),
                until: Time(now.0 + IDLE_MS),
                reported_count: 1,
            },
        );
        Some(copy)
    }

    fn put(&mut self, key_id: u64, signature: Box<[u8]>, slot: Slot) {
        let Some(listed) = self.keys.get_mut(&key_id) else {
            return;
        };
        if let Some(mut old) = listed.by_signature.remove(&signature) {
            old.report(&listed.hot);
            self.bytes -= old.bytes(&signature);
        }
        self.bytes += slot.bytes(&signature);
        listed.by_signature.insert(signature, slot);
    }

    /// Reports the reads, drops idle copies, and follows the board. To be called once a tick.
    pub(crate) fn tick(&mut self, board: &HotBoard, now: Time) {
        let is_over = self.bytes > bytes_max(&self.budget);
        for Listed {
            hot, by_signature, ..
        } in self.keys.values_mut()
        {
            by_signature.retain(|_, slot| {
                if slot.report(hot) {
                    slot.until = Time(now.0 + IDLE_MS);
                }
                now < slot.until && !is_over
            });
            by_signature.shrink_to(2 * by_signature.len());
        }
        if let Some(all) = board.keys_since(&mut self.version) {
            self.follow(all);
        }
        let slots = || self.keys.values().flat_map(|one| &one.by_signature);
        let long = slots()
            .flat_map(|(_, slot)| &slot.copy)
            .map(|copy| &copy.reply.bytes)
            .filter(|reply| reply.is_counted());
        self.bytes = slots().map(|(signature, slot)| slot.bytes(signature)).sum();
        self.charge
            .set(self.bytes - long.map(|reply| reply.len()).sum::<usize>());
    }

    fn follow(&mut self, all: Vec<Arc<HotKey>>) {
        let hasher = *self.keys.hasher();
        let mut known = std::mem::replace(&mut self.keys, HashMap::with_hasher(hasher));
        self.ranges.fill(false);
        for hot in all {
            let id = id_of(&hot.key());
            self.ranges[usize::from(hot.key().plain_range())] = true;
            let listed = known.remove(&id).filter(|one| Arc::ptr_eq(&one.hot, &hot));
            self.keys.insert(
                id,
                listed.unwrap_or_else(|| Listed {
                    hot,
                    checks_lease_at: Time(0),
                    by_signature: HashMap::with_hasher(hasher),
                }),
            );
        }
    }
}

impl Slot {
    fn empty(until: Time) -> Self {
        Self {
            copy: None,
            until,
            reported_count: 0,
        }
    }

    fn bytes(&self, signature: &[u8]) -> usize {
        OVERHEAD_BYTES
            + signature.len()
            + self.copy.as_ref().map_or(0, |copy| copy.reply.bytes.len())
    }

    /// True if its copy was read since the last call.
    fn report(&mut self, hot: &HotKey) -> bool {
        let Some(copy) = self
            .copy
            .as_ref()
            .filter(|copy| copy.reads.get() > self.reported_count)
        else {
            return false;
        };
        hot.add_reads(
            &copy.unit,
            copy.reads.get() - std::mem::replace(&mut self.reported_count, copy.reads.get()),
        );
        true
    }
}

impl Read<'_> {
    /// Writes what tells it from other reads of its key; false if that is too long.
    fn sign(&self, out: &mut Vec<u8>) -> bool {
        out.clear();
        out.extend_from_slice(&(2 * self.spec.id.index() + self.version as usize).to_le_bytes());
        for arg in &self.args[2..] {
            if out.len() + arg.len() > ARGUMENTS_BYTES_MAX {
                return false;
            }
            out.extend_from_slice(&arg.len().to_le_bytes());
            out.extend_from_slice(arg);
        }
        true
    }
}

fn id_of(key: &Key<'_>) -> u64 {
    key.hash() ^ u64::from(key.database().0)
}

fn bytes_max(budget: &Budget) -> usize {
    (budget.limit() / budget.shards_count() / MEMORY_DIVISOR).min(if budget.is_node_full() {
        FULL_BYTES_MAX
    } else {
        BYTES_MAX
    })
}

/// An array can have OOM in the place of a long value.
fn has_error(mut reply: &[u8]) -> bool {
    std::iter::from_fn(|| next_token(&mut reply)).any(|token| matches!(token, Token::Error(_)))
}
