//! Read leases: a shard's promises that a hot key stays as it is, so that other cores and nodes may keep replies about it.
//!
//! Invariants:
//! 1. No key is written before [`Shard::revoke_leases`] has returned true for it, while the shard was held or the key locked.
//! 2. A lease ends no later than its key or one of the key's fields expires.
//! 3. Leases with the same id are about the same value.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};

use fulmar_cluster::{Bug, NodeId, Range, RangeSet};
use fulmar_engine::{Database, Freshness, Key, Time};

use super::HotKey;
use crate::{Access, Now, Shard};

/// The longest string of which there are copies.
pub const COPIED_BYTES_MAX: usize = 1 << 20;
/// A key gets no lease for so long after a write, since more may follow.
const AFTER_WRITE_MS: u64 = 20;
/// A write that has waited for other nodes has so long to try again.
const RETRY_MS: u64 = 100;
/// The same for a hand-over, a merge or a flush, which may pause for a second.
const WIDE_RETRY_MS: u64 = 2_500;
/// The leased keys are touched after so many writes and evictions for each of them.
const CHANGES_PER_TOUCH: u64 = 16;

/// One promise. Any thread may look at it or end it.
#[derive(Debug)]
pub struct ReadLease {
    /// It changes whenever the key may have.
    pub id: u64,
    /// The key has a time to live.
    pub has_deadline: bool,
    until: AtomicU64,
}

impl ReadLease {
    /// One that ends at this time.
    pub fn new(id: u64, has_deadline: bool, until: Time) -> Arc<Self> {
        Arc::new(Self {
            id,
            has_deadline,
            until: until.0.into(),
        })
    }

    /// When it ends.
    #[inline]
    pub fn until(&self) -> Time {
        Time(self.until.load(SeqCst))
    }

    /// Whether it has not ended.
    #[inline]
    pub fn is_valid(&self, now: Time) -> bool {
        now < self.until()
    }

    /// Makes it last at least until then.
    pub fn extend(&self, until: Time) {
        self.until.fetch_max(until.0, SeqCst);
    }

    /// Ends it now.
    pub fn end(&self) {
        self.until.store(0, SeqCst);
    }
}

/// Another node is to give up its leases in a range.
#[derive(Debug)]
pub struct Revocation {
    /// That node.
    pub holder: NodeId,
    /// That range.
    pub range: Range,
    /// To be ended when the node has answered.
    pub lease: Arc<ReadLease>,
}

/// Those that are yet to be sent: at most one for each leased key and node. They are outside of the shards, which a waiting script holds.
#[derive(Debug, Default)]
pub struct Revocations {
    has_any: AtomicBool,
    unsent: Mutex<Vec<Revocation>>,
}

impl Revocations {
    fn push(&self, revocation: Revocation) {
        self.unsent
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(revocation);
        self.has_any.store(true, SeqCst);
    }

    /// Whether none is waiting.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.has_any.load(SeqCst)
    }

    /// Takes all.
    pub fn take(&self) -> Vec<Revocation> {
        self.has_any.store(false, SeqCst);
        std::mem::take(&mut self.unsent.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// What is about to be written, in any database.
#[derive(Clone, Copy)]
pub enum Written<'a> {
    /// One key.
    Key(&'a Key<'a>),
    /// Any key of the range with this index.
    Range(u16),
    /// Any key.
    All,
}

/// What a node's settings allow.
#[derive(Clone, Copy)]
pub struct LeaseRules {
    /// Somebody could use copies.
    pub is_on: bool,
    /// No event has to report each miss.
    pub allows_missing: bool,
}

/// The keys of a shard that are worth copies, or still have some.
pub(crate) struct Leases {
    /// Without any, a write tests only this.
    has_any: bool,
    ranges: RangeSet,
    keys: Vec<LeasedKey>,
    /// Ranges in which a former primary's leases may last, and until when.
    inherited: Vec<(Range, Time)>,
    allows_missing: bool,
    /// The count of writes and evictions at which the keys are touched next.
    touches_at: u64,
    revocations: Arc<Revocations>,
}

struct LeasedKey {
    name: Box<[u8]>,
    database: Database,
    range: Range,
    hash: u64,
    is_wanted: bool,
    /// That of this node's cores, and whether the key exists.
    current: Option<(Arc<ReadLease>, bool)>,
    holders: Vec<Holder>,
    barred_until: Time,
    /// The same for other nodes alone.
    local_until: Time,
}

struct Holder {
    node: NodeId,
    lease: Arc<ReadLease>,
    is_revoked: bool,
}

impl LeasedKey {
    fn new(key: &Key<'_>, range: Range) -> Self {
        Self {
            name: key.bytes().into(),
            database: key.database(),
            range,
            hash: key.hash(),
            is_wanted: true,
            current: None,
            holders: Vec::new(),
            barred_until: Time(0),
            local_until: Time(0),
        }
    }

    fn key(&self) -> Key<'_> {
        Key::new(&self.name, self.range.index(), self.hash).in_database(self.database)
    }

    fn is(&self, key: &Key<'_>) -> bool {
        self.is_among(Written::Key(key)) && self.database == key.database()
    }

    fn is_among(&self, written: Written<'_>) -> bool {
        match written {
            Written::Key(key) => self.hash == key.hash() && *self.name == *key.bytes(),
            _ => written.includes(self.range),
        }
    }

    fn end_current(&mut self) {
        if let Some((lease, _)) = self.current.take() {
            lease.end();
        }
    }

    /// True if no other node has a lease.
    fn revoke(&mut self, revocations: &Revocations, now: Time) -> bool {
        self.end_current();
        self.holders.retain(|holder| holder.lease.is_valid(now));
        for holder in self.holders.iter_mut().filter(|holder| !holder.is_revoked) {
            holder.is_revoked = true;
            revocations.push(Revocation {
                holder: holder.node,
                range: self.range,
                lease: Arc::clone(&holder.lease),
            });
        }
        let last = self
            .holders
            .iter()
            .map(|holder| holder.lease.until().max(now))
            .max();
        self.barred_until = Time(last.map_or(now.0 + AFTER_WRITE_MS, |until| until.0 + RETRY_MS));
        last.is_none() || Bug::IgnoresLeaseHolders.is_on()
    }
}

impl Written<'_> {
    fn includes(self, range: Range) -> bool {
        match self {
            Self::Key(key) => key.plain_range() == range.index(),
            Self::Range(index) => index == range.index(),
            Self::All => true,
        }
    }
}

impl Leases {
    pub(crate) fn new() -> Self {
        Self {
            has_any: false,
            ranges: RangeSet::EMPTY,
            keys: Vec::new(),
            inherited: Vec::new(),
            allows_missing: false,
            touches_at: 0,
            revocations: Arc::default(),
        }
    }

    /// Ends those of this node's cores. Other nodes can't renew theirs, and writes still wait for them.
    pub(crate) fn end_all(&mut self) {
        self.keys.iter_mut().for_each(LeasedKey::end_current);
    }

    pub(crate) fn has_valid(&self, key: &Key<'_>, now: Time) -> bool {
        self.keys
            .iter()
            .filter(|one| one.is(key))
            .flat_map(|one| &one.current)
            .any(|(lease, _)| lease.is_valid(now))
    }

    fn refresh(&mut self) {
        self.ranges = self
            .keys
            .iter()
            .map(|one| one.range)
            .chain(self.inherited.iter().map(|one| one.0))
            .collect();
        self.has_any = !self.ranges.is_empty();
    }
}

impl Shard {
    /// Sets where its revocations wait to be sent.
    pub fn revoke_through(&mut self, revocations: Arc<Revocations>) {
        self.leases.revocations = revocations;
    }

    /// Whether writes must call [`revoke_leases`](Self::revoke_leases).
    #[inline]
    pub fn has_leases(&self) -> bool {
        self.leases.has_any
    }

    /// The same for a write of this key alone.
    #[inline]
    pub fn may_have_lease(&self, key: &Key<'_>) -> bool {
        Range::from_index(key.plain_range()).is_some_and(|range| self.leases.ranges.contains(range))
    }

    /// Ends the leases of these keys. False while another node may still use one: the write must ask again.
    #[cold]
    pub fn revoke_leases(&mut self, written: Written<'_>, now: Time) -> bool {
        let Leases {
            keys,
            inherited,
            revocations,
            ..
        } = &mut self.leases;
        let mut is_free = !inherited
            .iter()
            .any(|&(range, until)| now < until && written.includes(range));
        for one in keys.iter_mut().filter(|one| one.is_among(written)) {
            is_free &= one.revoke(revocations, now);
        }
        if !is_free && !matches!(written, Written::Key(_)) {
            self.keep_leases_local(written, Time(now.0 + WIDE_RETRY_MS));
        }
        is_free
    }

    /// Gives other nodes no leases of these keys until then.
    #[cold]
    pub fn keep_leases_local(&mut self, written: Written<'_>, until: Time) {
        for one in self
            .leases
            .keys
            .iter_mut()
            .filter(|one| one.is_among(written))
        {
            one.local_until = one.local_until.max(until);
        }
    }

    /// Lets the writes to these ranges wait until the leases of their former primaries have run out.
    pub fn inherit_leases(&mut self, ranges: impl Iterator<Item = (Range, Time)>) {
        self.leases.inherited.extend(ranges);
        self.leases.refresh();
    }

    /// A lease for this node's cores, if the key may have one now. Its intents must be settled.
    pub fn lease_here(&mut self, key: &Key<'_>, now: Now) -> Option<Arc<ReadLease>> {
        (self.can_serve(key.plain_range(), Access::Write) && !self.is_locked(key.bytes()))
            .then_some(())?;
        let (until, exists) = self.stays_until(key, now)?;
        let one = self
            .leases
            .keys
            .iter_mut()
            .find(|one| one.is(key) && one.is_wanted && now.time >= one.barred_until)?;
        if one
            .current
            .as_ref()
            .is_some_and(|(lease, existed)| !lease.is_valid(now.time) || *existed != exists)
        {
            one.revoke(&self.leases.revocations, now.time);
        } else if one.current.is_none() {
            one.current = Some((
                ReadLease::new(self.random.next(), until < Time::NEVER, until),
                exists,
            ));
        }
        one.current.as_ref().map(|(lease, _)| Arc::clone(lease))
    }

    /// The same for another node, at most until then.
    pub fn lease_to(
        &mut self,
        node: NodeId,
        key: &Key<'_>,
        until: Time,
        now: Now,
    ) -> Option<Arc<ReadLease>> {
        let own = self.lease_here(key, now)?;
        let one = self
            .leases
            .keys
            .iter_mut()
            .find(|one| one.is(key) && now.time >= one.local_until)?;
        // A delayed flush must not wait for a holder that has stopped answering.
        let until = (until.min(own.until())).min(self.delayed_flush.at.unwrap_or(Time::NEVER));
        let lease = (now.time < until).then(|| ReadLease::new(own.id, own.has_deadline, until))?;
        one.holders
            .retain(|holder| holder.node != node || holder.lease.until() > until);
        one.holders.push(Holder {
            node,
            lease: Arc::clone(&lease),
            is_revoked: false,
        });
        Some(lease)
    }

    /// The keys that are worth copies.
    pub fn keys_to_offer(&self) -> Vec<HotKey> {
        let is_wanted = |hot: &HotKey| {
            let key = self.cache.key(&hot.key).in_database(hot.database);
            self.leases
                .keys
                .iter()
                .any(|one| one.is_wanted && one.is(&key))
        };
        self.hot_keys.worth_copies().filter(is_wanted).collect()
    }

    /// Follows the hot keys, and ends the leases of keys that were evicted. True if there is a new key to offer. To be called at every tick.
    pub fn review_leases(&mut self, rules: LeaseRules, now: Now) -> bool {
        self.leases.allows_missing = rules.allows_missing;
        let mut keys = std::mem::take(&mut self.leases.keys);
        keys.iter_mut().for_each(|one| one.is_wanted = false);
        let known_count = keys.len();
        for hot in self.hot_keys.worth_copies().filter(|_| rules.is_on) {
            let key = self.cache.key(&hot.key).in_database(hot.database);
            let range = Range::from_index(key.plain_range())
                .filter(|range| self.can_serve(range.index(), Access::Read));
            match keys.iter_mut().find(|one| one.is(&key)) {
                Some(one) => one.is_wanted = range.is_some(),
                None => keys.extend(range.map(|range| LeasedKey::new(&key, range))),
            }
        }
        let has_new = keys.len() > known_count;
        keys.retain_mut(|one| {
            let found = self.stays_until(&one.key(), now).filter(|_| one.is_wanted);
            if one
                .current
                .as_ref()
                .is_some_and(|(lease, existed)| found != Some((lease.until(), *existed)))
            {
                one.revoke(&self.leases.revocations, now.time);
            }
            one.holders.retain(|holder| holder.lease.is_valid(now.time));
            one.is_wanted || !one.holders.is_empty()
        });
        self.leases.keys = keys;
        self.leases.inherited.retain(|&(_, until)| now.time < until);
        self.leases.refresh();
        has_new
    }

    /// Until when a key stays as it is unless it is written, and whether it exists. `None` if its reads must reach the shard.
    fn stays_until(&self, key: &Key<'_>, now: Now) -> Option<(Time, bool)> {
        // A push to another key changes it, and that push revokes none of its leases.
        if self.consumers.waiters.is_destination(key) {
            return None;
        }
        let Some(item) = self.cache.peek_any(key, now.time) else {
            return self.leases.allows_missing.then_some((Time::NEVER, false));
        };
        let attributes = item.attributes();
        let is_plain = matches!(attributes.freshness, Freshness::Fresh { .. })
            && attributes.locked_until.is_none_or(|end| end <= now.time)
            && !self.cache.has_stub(key)
            && item
                .string()
                .is_none_or(|value| value.len() <= COPIED_BYTES_MAX);
        let until = now.first_deadline_of(&item).unwrap_or(Time::NEVER);
        (is_plain && now.time < until).then_some((until, true))
    }

    /// The shard learns of the reads from copies only once a tick, and a small one may evict all its items sooner.
    #[cold]
    pub(crate) fn keep_leased_keys(&mut self, now: Time) {
        let (leases, count) = (
            &mut self.leases,
            self.changes_count + self.cache.victims_count(),
        );
        let gap = CHANGES_PER_TOUCH * leases.keys.len() as u64;
        if !(count..=count + gap).contains(&leases.touches_at) {
            leases.touches_at = count + gap;
            for one in leases.keys.iter().filter(|one| {
                one.current
                    .as_ref()
                    .is_some_and(|(lease, _)| lease.is_valid(now))
            }) {
                self.cache.touch(&one.key(), now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use fulmar_engine::{Config, KeyHasher};

    use super::*;
    use crate::ShardIndex;
    use crate::hot_keys::Use;

    /// Whether another node gets a lease at this time.
    fn leases(shard: &mut Shard, ms: u64) -> bool {
        let (key, now) = (
            shard.cache.key(b"k"),
            Now {
                time: Time(ms),
                unix_ms: 1,
            },
        );
        shard.hot_keys.note_many(Use::Read, &key, 1_000);
        shard.tick(now);
        shard.review_leases(
            LeaseRules {
                is_on: true,
                allows_missing: true,
            },
            now,
        );
        shard
            .lease_to(NodeId(2), &key, Time(now.time.0 + 250), now)
            .is_some()
    }

    fn leased_at_2000() -> Shard {
        let mut shard = Shard::new(
            ShardIndex(0),
            Config::new(16 << 20, KeyHasher::new([1, 2, 3, 4])),
            7,
        )
        .unwrap();
        shard.detect_hot_keys(10);
        assert_eq!(
            [500, 1_000, 2_000].map(|ms| leases(&mut shard, ms)),
            [false, true, true]
        );
        shard
    }

    #[test]
    fn no_lease_outlasts_a_delayed_flush() {
        let mut shard = leased_at_2000();
        shard.delayed_flush.at = Some(Time(2_300));
        assert!(leases(&mut shard, 2_200));
        shard.tick(Now {
            time: Time(2_300),
            unix_ms: 1,
        });
        assert_eq!(shard.delayed_flush.at, None);
    }

    #[test]
    fn a_write_waits_for_the_answer_or_for_the_end_of_the_lease() {
        for (is_answered, free_at) in [(true, 2_011), (false, 2_250)] {
            let mut shard = leased_at_2000();
            let key = shard.cache.key(b"k");
            assert!(!shard.revoke_leases(Written::Key(&key), Time(2_010)));
            shard
                .leases
                .revocations
                .take()
                .iter()
                .filter(|_| is_answered)
                .for_each(|one| one.lease.end());
            assert_eq!(
                (2_011..3_000).find(|&ms| !leases(&mut shard, ms)
                    && shard.revoke_leases(Written::Key(&key), Time(ms))),
                Some(free_at)
            );
        }
    }

    #[test]
    fn a_write_of_many_keys_meets_no_new_lease_a_second_later() {
        let mut shard = leased_at_2000();
        assert!(!shard.revoke_leases(Written::All, Time(2_010)));
        assert!(!leases(&mut shard, 3_000));
        assert!(shard.revoke_leases(Written::All, Time(3_010)));
        assert!(leases(&mut shard, 5_000));
    }
}
