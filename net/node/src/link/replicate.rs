//! Writes the messages of a core's replication to the links at the end of a turn: for copies on other nodes,
//! and for the primaries that it follows. Also applies the batches of these.

use fulmar_cluster::replication::limits::BATCH_BYTES_MAX;
use fulmar_cluster::replication::{
    Address, ControlEncoder, EntryEncoder, HEADER_BYTES, Header, Replication,
};
use fulmar_cluster::replication::{Coverage, Entry, Verdict, decode_entry};
use fulmar_cluster::{NodeId, Time};
use fulmar_protocol::node::{Encoder, PayloadEncoder, Purpose};
use fulmar_shard::{Budget, Now, Shard, ShardStore};

use super::links::LINK_BYTES_MAX;
use super::links::{Links, Remote};

/// The most batches to one core per turn; the others follow in the next.
const BATCHES_PER_TURN: usize = 4;

/// The nodes whose links broke since the last turn.
#[derive(Debug, Default)]
pub(crate) struct Broken(Vec<NodeId>);

impl Broken {
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.0.contains(&node)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn note(&mut self, node: NodeId) {
        if !self.has(node) {
            self.0.push(node);
        }
    }
}

/// What remains for later turns.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Remaining {
    /// The next turn has more to send.
    pub(crate) is_more: bool,
    /// When a full sync continues that is limited in its speed.
    pub(crate) sync_at: Option<Time>,
}

/// A link with this many waiting bytes gets no more batches.
pub(crate) fn waiting_bytes_max(budget: &Budget) -> usize {
    // No item would make room for a long buffer, so the writes wait in their logs.
    match budget.is_node_full() {
        true => BATCH_BYTES_MAX,
        false => LINK_BYTES_MAX,
    }
}

/// Writes all messages of `shard` to `links`.
pub(crate) fn replicate(
    shard: &mut Shard,
    links: &mut Links,
    broken: &mut Broken,
    now: Now,
) -> Remaining {
    let bytes_max = shard
        .budget
        .as_deref()
        .map_or(LINK_BYTES_MAX, waiting_bytes_max);
    let has_own_merges = shard.replication().is_some_and(Replication::has_merges)
        && shard.poll_merges(now, &mut |header, message| {
            send_merge((header, message), (links, bytes_max), now.cluster_time())
        });
    shard.measure_rooms();
    let replicated = shard.replicate(now, |replication, store| {
        end_sessions(replication, store, broken);
        let time = now.cluster_time();
        let mut is_more = replication.advance(store, time);
        let followers: Vec<Address> = direct_followers(replication).collect();
        for to in followers {
            is_more |= send_batches(to, replication, store, (links, bytes_max), time);
        }
        let sources: Vec<Address> = replication.sources().collect();
        for from in sources {
            send_messages(from, replication, links, time);
        }
        is_more |= !replication.is_whole() && replication.has_unread_log();
        let sync_at = replication.sync_resumes_at();
        Remaining { is_more, sync_at }
    });
    let mut remaining = replicated.unwrap_or_default();
    remaining.is_more |= shard.take_lost_values() || has_own_merges;
    remaining
}

/// Those that get their batches on this core's links, and not in cuts.
fn direct_followers(replication: &Replication) -> impl Iterator<Item = Address> {
    replication.followers().filter(|_| !replication.is_whole())
}

fn end_sessions(replication: &mut Replication, store: &mut ShardStore<'_>, broken: &mut Broken) {
    if broken.is_empty() {
        return;
    }
    let is_broken = |address: &Address| broken.has(address.core.node);
    let followers: Vec<Address> = direct_followers(replication).filter(is_broken).collect();
    for follower in followers {
        replication.handle_disconnected(follower.core);
    }
    let sources: Vec<Address> = replication.sources().filter(is_broken).collect();
    for source in sources {
        replication.handle_source_closed(source.core, store);
    }
    broken.0.clear();
}

/// Returns true if there is more than fits into this turn.
fn send_batches(
    to: Address,
    replication: &mut Replication,
    store: &ShardStore<'_>,
    (links, bytes_max): (&mut Links, usize),
    now: Time,
) -> bool {
    let link = Remote::Node(to.core.node).link_for(Purpose::Replicate);
    if !links.want(link, now) {
        return false;
    }
    if !replication.is_connected(to) && !replication.handle_connected(to) {
        return false;
    }
    for _ in 0..BATCHES_PER_TURN {
        let Some(out) = links.writer(link, now).filter(|out| out.len() < bytes_max) else {
            // The bytes in the buffer must be sent first. Then the core gets another turn.
            return false;
        };
        if !encode_batch(to, replication, store, out, now) {
            return false;
        }
    }
    true
}

/// Appends the next batch for a follower's core; false if there is none.
pub(crate) fn encode_batch(
    to: Address,
    replication: &mut Replication,
    store: &ShardStore<'_>,
    out: &mut Vec<u8>,
    now: Time,
) -> bool {
    let start = out.len();
    let mut encoder = Encoder::new(out);
    // The batch contains remaining times to live, which decrease while it is on its way.
    encoder.clock(now.0);
    let mut batch = encoder.batch();
    begin(&mut batch);
    let Some(header) =
        replication.poll_batch(to.core, store, now, &mut EntryEncoder(batch.payload()))
    else {
        drop(batch);
        out.truncate(start);
        return false;
    };
    finish(batch, &header);
    true
}

/// Applies a primary's batch that was on its way for `late_ms`, if the verdict says so. `None` if it is invalid.
pub(crate) fn apply_batch(
    (header, mut entries): (&Header, &[u8]),
    late_ms: u64,
    shard: &mut Shard,
    now: Now,
) -> Option<Verdict> {
    apply_with(shard, now, |replication, store| {
        store.late_ms = late_ms;
        let verdict = replication.begin_batch(header, store);
        let (mut outcome, mut unfetched_bytes) = (Ok(()), entries.len());
        while verdict == Verdict::Apply && !entries.is_empty() && outcome.is_ok() {
            if entries.len() <= unfetched_bytes {
                unfetched_bytes = store.prefetch(entries, replication);
            }
            outcome = decode_entry(&mut entries, &mut |entry: &Entry<'_>| {
                replication.handle_entry(entry, store, now.cluster_time());
            });
        }
        replication.end_batch(store, now.cluster_time());
        outcome.ok().map(|()| verdict)
    })?
}

/// Tells a shard the coverage of the next cuts, which may release what it holds.
pub(crate) fn begin_cut(coverage: Coverage, shard: &mut Shard, now: Now) {
    apply_with(shard, now, |replication, store| {
        replication.begin_cut(coverage, store, now.cluster_time());
    });
}

fn apply_with<R>(
    shard: &mut Shard,
    now: Now,
    apply: impl FnOnce(&mut Replication, &mut ShardStore<'_>) -> R,
) -> Option<R> {
    let _claim = shard.claim_for_replica(now);
    shard.replicate(now, apply)
}

fn send_messages(from: Address, replication: &mut Replication, links: &mut Links, now: Time) {
    let link = Remote::Node(from.core.node).link_for(Purpose::Replicate);
    if !links.want(link, now) {
        return;
    }
    let Some(out) = links.writer(link, now) else {
        return;
    };
    let mut encoder = Encoder::new(out);
    let mut frame = encoder.follower_messages();
    begin(&mut frame);
    let mut messages = ControlEncoder(frame.payload());
    if let Some(header) = replication.poll_control(from.core, &mut messages) {
        finish(frame, &header);
    }
}

fn send_merge(
    (header, message): (&Header, &[u8]),
    (links, bytes_max): (&mut Links, usize),
    now: Time,
) -> bool {
    let link = Remote::Node(header.to.core.node).link_for(Purpose::Replicate);
    let out = links
        .want(link, now)
        .then(|| links.writer(link, now))
        .flatten();
    let Some(out) = out.filter(|out| out.len() < bytes_max) else {
        return false;
    };
    let mut encoder = Encoder::new(out);
    let mut frame = encoder.merge();
    header.encode(frame.payload());
    frame.payload().extend_from_slice(message);
    frame.finish();
    true
}

/// Reserves room for the header, which is written last.
fn begin(frame: &mut PayloadEncoder<'_>) {
    frame.payload().extend_from_slice(&[0; HEADER_BYTES]);
}

fn finish(mut frame: PayloadEncoder<'_>, header: &Header) {
    let mut bytes = Vec::with_capacity(HEADER_BYTES);
    header.encode(&mut bytes);
    frame.body_mut()[..HEADER_BYTES].copy_from_slice(&bytes);
    frame.finish();
}
