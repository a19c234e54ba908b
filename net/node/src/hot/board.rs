//! The hot keys that a node knows of, its own and those of other nodes. All its cores share one lease of each.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_cluster::{NodeId, Range};
use fulmar_engine::{Database, Key, Time};
use fulmar_shard::{CopyReads, ReadLease, Revocations};

use crate::locks::lock;

/// Beyond that, a key displaces one with less than half its load.
const KEYS_MAX: usize = 256;
/// How long a key stays listed without another offer.
const LISTED_MS: u64 = 1_500;
/// The pause between two requests for a lease, unless one is granted.
const ASK_GAP_MS: u64 = 25;

#[derive(Default)]
pub(crate) struct HotBoard {
    /// It rises when a key comes or goes.
    version: AtomicU64,
    listed: Mutex<Listed>,
    pub(crate) revocations: Arc<Revocations>,
}

#[derive(Default)]
struct Listed {
    by_name: BTreeMap<(u8, Box<[u8]>), Listing>,
    /// What the primaries have said of their leases: by when all will have ended, and how long one lasts.
    by_range: BTreeMap<u16, (Time, u64)>,
    /// The same time in the last offer of this node that each heir has acknowledged.
    acknowledged: BTreeMap<(Range, NodeId), Time>,
}

struct Listing {
    key: Arc<HotKey>,
    load: u64,
    until: Time,
}

pub(crate) struct HotKey {
    name: Box<[u8]>,
    pub(super) database: Database,
    range: u16,
    hash: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    lease: Option<(NodeId, Arc<ReadLease>)>,
    /// The number of revocations. One may overtake the grant that it is about.
    round: u64,
    asks_at: Time,
    /// Those that its shard has not heard of.
    reads: CopyReads,
}

/// A request for a lease that is on its way.
pub(crate) struct LeaseRequest {
    key: Arc<HotKey>,
    owner: NodeId,
    round: u64,
    sent_at: Time,
}

/// The answer to it.
#[derive(Clone, Copy)]
pub(crate) struct Grant {
    pub(crate) id: u64,
    pub(crate) has_deadline: bool,
    pub(crate) ms: u64,
}

impl HotBoard {
    /// Lists a key for a while. Its load is in requests a second.
    pub(crate) fn list(&self, key: &Key<'_>, load: u64, now: Time) {
        let (all, name, until) = (
            &mut lock(&self.listed).by_name,
            (key.database().0, Box::from(key.bytes())),
            Time(now.0 + LISTED_MS),
        );
        if let Some(known) = all.get_mut(&name) {
            return (known.load, known.until) = (load, until);
        }
        if all.len() >= KEYS_MAX {
            let coolest = all
                .iter()
                .min_by_key(|(_, one)| one.load)
                .filter(|(_, one)| one.load < load / 2);
            let Some(name) = coolest.map(|(name, _)| name.clone()) else {
                return;
            };
            all.remove(&name);
        }
        let key = HotKey {
            name: key.bytes().into(),
            database: key.database(),
            range: key.plain_range(),
            hash: key.hash(),
            state: Mutex::default(),
        };
        all.insert(
            name,
            Listing {
                key: Arc::new(key),
                load,
                until,
            },
        );
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Notes that another node gives leases of `ms` in a range, which all end by `until`.
    pub(crate) fn note_offer(&self, range: u16, ms: u64, until: Time) {
        lock(&self.listed).by_range.insert(range, (until, ms));
    }

    /// When the leases end that a range's primary has given so far, if they may not have.
    pub(crate) fn leased_until(&self, range: Range, now: Time) -> Option<Time> {
        let &(until, ms) = lock(&self.listed).by_range.get(&range.index())?;
        (now < until).then(|| until.min(Time(now.0 + ms)))
    }

    /// An heir knows that this node's leases in these ranges may last until then.
    pub(crate) fn note_acknowledged(&self, ranges: &[Range], heir: NodeId, until: Time) {
        lock(&self.listed)
            .acknowledged
            .extend(ranges.iter().map(|&range| ((range, heir), until)));
    }

    pub(crate) fn acknowledged_until(&self, range: Range, heir: NodeId) -> Option<Time> {
        lock(&self.listed).acknowledged.get(&(range, heir)).copied()
    }

    /// Gives up this node's leases in a range.
    pub(crate) fn revoke(&self, range: u16, now: Time) {
        for one in lock(&self.listed)
            .by_name
            .values()
            .filter(|one| one.key.range == range)
        {
            one.key.revoke(Time(now.0 + ASK_GAP_MS));
        }
    }

    /// To be called once a tick.
    pub(crate) fn expire(&self, now: Time) {
        let mut listed = lock(&self.listed);
        let count = listed.by_name.len();
        listed.by_name.retain(|_, one| now < one.until);
        listed.by_range.retain(|_, &mut (until, _)| now < until);
        listed.acknowledged.retain(|_, until| now < *until);
        if listed.by_name.len() < count {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// All keys, if they differ from those of this version. It is then updated.
    pub(super) fn keys_since(&self, version: &mut u64) -> Option<Vec<Arc<HotKey>>> {
        (self.version.load(Ordering::Acquire) != *version).then_some(())?;
        let listed = lock(&self.listed);
        *version = self.version.load(Ordering::Acquire);
        Some(
            listed
                .by_name
                .values()
                .map(|one| Arc::clone(&one.key))
                .collect(),
        )
    }
}

impl Drop for Listing {
    /// No revocation would find its key any more, though some cores may still have it.
    fn drop(&mut self) {
        self.key.revoke(Time::NEVER);
    }
}

impl HotKey {
    #[inline]
    pub(crate) fn key(&self) -> Key<'_> {
        Key::new(&self.name, self.range, self.hash).in_database(self.database)
    }

    pub(super) fn add_reads(&self, reads: &CopyReads, times: u64) {
        lock(&self.state).reads.add(reads, times);
    }

    pub(crate) fn take_reads(&self) -> CopyReads {
        std::mem::take(&mut lock(&self.state).reads)
    }

    /// The last lease from this node. It may have ended, and is valid again if it is renewed.
    pub(crate) fn lease_from(&self, owner: NodeId) -> Option<Arc<ReadLease>> {
        lock(&self.state)
            .lease
            .clone()
            .and_then(|(from, lease)| (from == owner).then_some(lease))
    }

    /// A request that the caller must send, if it is time to get or renew the lease.
    pub(crate) fn begin_request(
        self: &Arc<Self>,
        owner: NodeId,
        now: Time,
    ) -> Option<LeaseRequest> {
        let mut state = lock(&self.state);
        (now >= state.asks_at).then(|| {
            state.asks_at = Time(now.0 + ASK_GAP_MS);
            LeaseRequest {
                key: Arc::clone(self),
                owner,
                round: state.round,
                sent_at: now,
            }
        })
    }

    fn revoke(&self, asks_at: Time) {
        let mut state = lock(&self.state);
        state.lease.iter().for_each(|(_, lease)| lease.end());
        (state.round, state.asks_at) = (state.round + 1, asks_at);
    }
}

impl LeaseRequest {
    /// The lease counts from the request, so it ends here before it ends at its owner.
    pub(crate) fn accept(self, grant: Grant) {
        let mut state = lock(&self.key.state);
        if state.round != self.round {
            return;
        }
        // Both clocks count whole milliseconds, and their speeds may differ.
        let until = Time(self.sent_at.0 + grant.ms.saturating_sub(1 + grant.ms / 64));
        match &state.lease {
            Some((owner, lease)) if (*owner, lease.id) == (self.owner, grant.id) => {
                lease.extend(until);
            }
            old => {
                old.iter().for_each(|(_, lease)| lease.end());
                state.lease = Some((
                    self.owner,
                    ReadLease::new(grant.id, grant.has_deadline, until),
                ));
            }
        }
        state.asks_at = Time(self.sent_at.0 + grant.ms / 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: NodeId = NodeId(2);
    const GRANT: Grant = Grant {
        id: 7,
        has_deadline: false,
        ms: 100,
    };

    fn board() -> (HotBoard, Arc<HotKey>) {
        let board = HotBoard::default();
        board.list(&Key::new(b"k", 5, 1), 10, Time(0));
        let key = board.keys_since(&mut 0).unwrap().remove(0);
        (board, key)
    }

    fn lease(key: &Arc<HotKey>, grant: Grant, ms: u64) -> Arc<ReadLease> {
        key.begin_request(OWNER, Time(ms)).unwrap().accept(grant);
        key.lease_from(OWNER).unwrap()
    }

    #[test]
    fn a_lease_counts_from_its_request_and_is_renewed_only_under_its_id() {
        let (_board, key) = board();
        let first = lease(&key, GRANT, 1_000);
        assert_eq!(first.until(), Time(1_098));
        lease(&key, GRANT, 1_200);
        assert!(first.is_valid(Time(1_260)));
        assert!(lease(&key, Grant { id: 8, ..GRANT }, 1_250).is_valid(Time(1_260)));
        assert!(!first.is_valid(Time(1_260)));
    }

    #[test]
    fn a_grant_that_its_revocation_has_overtaken_is_void() {
        let (board, key) = board();
        let held = lease(&key, GRANT, 0);
        let renewal = key.begin_request(OWNER, Time(50)).unwrap();
        board.revoke(5, Time(51));
        renewal.accept(GRANT);
        assert!(!held.is_valid(Time(52)));
    }

    #[test]
    fn a_key_that_hotter_ones_displace_loses_its_lease_for_good() {
        let (board, key) = board();
        let held = lease(&key, GRANT, 0);
        for number in 0..2 * KEYS_MAX {
            board.list(&Key::new(&number.to_le_bytes(), 6, 2), 100, Time(1));
        }
        assert_eq!(board.keys_since(&mut 0).unwrap().len(), KEYS_MAX);
        assert!(!held.is_valid(Time(2)));
        assert!(key.begin_request(OWNER, Time(900)).is_none());
    }
}
