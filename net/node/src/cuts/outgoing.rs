//! The cuts that a sole primary makes.
//!
//! A shard *closes* a cut by encoding all that its followers lack. Values are read then, so none is newer than the cut.
//!
//! # Invariants
//! 1. A write first closes the present cut on all its shards, or has them all before that cut begins. So it is in one cut.
//! 2. One cut is open at a time, and its followers are the same for all shards.
//! 3. Core 0 closes a cut for the *idle* shards, without their tokens. A write marks its shards as active before it reads the number,
//!    and core 0 raises the number before it reads the marks. So no shard counts as idle that has a write for that cut.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use fulmar_cluster::replication::{Address, BATCH_BYTES_MAX, Coverage, Cut, Flow, Replication};
use fulmar_cluster::{NodeId, ShardIndex, Time};
use fulmar_protocol::node::{Encoder, Purpose};
use fulmar_shard::{Account, Budget, Charge, Labels, Now, Placement, Shard, ShardStore};
use smallvec::SmallVec;

use crate::link::links::{Links, Remote};
use crate::link::replicate::{Broken, encode_batch, waiting_bytes_max};
use crate::locks::lock;
use crate::shards::token::Tokens;

/// A shard's part of a cut is as long as its log, within these bounds. With more to send, the cut is not exact.
const PART_BYTES_MIN: usize = 1 << 20;
pub(super) const PART_BYTES_MAX: usize = 8 << 20;
/// A longer buffer is not kept for the next cut.
const KEPT_BYTES_MAX: usize = 64 * 1_024;
/// All shards take part in a cut this often, for the reports of reads.
const IDLE_MS: u64 = 100;
/// A cut wakes cores on both nodes. So after one with this many writes, the next collects writes for up to `REST_MS`,
const BUSY_WRITES_MIN: u64 = 4;
const REST_MS: u64 = 2;
/// unless a client has waited for replicas within this time.
const HURRIED_MS: u64 = 1_000;

pub(crate) struct OutgoingCuts {
    budget: Arc<Budget>,
    number: Number,
    /// The shards that have yet to close that cut.
    open_count: AtomicUsize,
    is_wanted: AtomicBool,
    /// A follower holds back cuts; an awaited one does so for the rest of a transaction.
    is_held: AtomicBool,
    is_split: AtomicBool,
    hurries_until_ms: AtomicU64,
    parts: Box<[Part]>,
}

/// The number of a cut. Each write reads it, so it has its own cache lines.
#[derive(Default)]
#[repr(align(128))]
struct Number(AtomicU64);

/// What one shard and core 0 tell each other.
struct Part {
    closed: Number,
    /// It may have something to send, or waits for an answer. The first shard always counts as active.
    is_active: AtomicBool,
    state: Mutex<PartState>,
}

impl Part {
    #[inline]
    fn activate(&self) {
        if !self.is_active.load(SeqCst) {
            self.is_active.store(true, SeqCst);
        }
    }

    /// True for the one caller that is to close this cut.
    #[inline]
    fn claim(&self, number: u64) -> bool {
        self.closed.0.load(Relaxed) < number && self.closed.0.fetch_max(number, SeqCst) < number
    }
}

struct PartState {
    streams: BTreeMap<NodeId, Stream>,
    labels: Labels,
    charge: Charge,
}

/// From one shard to one follower.
#[derive(Default)]
struct Stream {
    /// Set by core 0: the follower gets the present cut; its link has broken; writers wait for it.
    is_included: bool,
    is_broken: bool,
    is_awaited: bool,
    /// Set by the shard.
    flow: Flow,
    frames: Vec<u8>,
    batches_count: u32,
    is_exact: bool,
    coverage: Option<Coverage>,
    /// The shard's count of changes at its last cut, and how many of them that cut has.
    changes_count: u64,
    writes_count: u64,
}

/// What a shard's own core learns in each turn.
#[derive(Default)]
pub(crate) struct Pressure {
    /// The followers for which writers wait if they lag.
    pub(crate) awaited: SmallVec<NodeId, 4>,
    /// One of them lacks so much that it would soon not fit into a cut.
    pub(crate) is_urgent: bool,
    pub(crate) wants_cut: bool,
}

impl OutgoingCuts {
    pub(crate) fn new(shards_count: usize, budget: &Arc<Budget>) -> Self {
        let part = |_| Part {
            closed: Number::default(),
            is_active: AtomicBool::new(true),
            state: Mutex::new(PartState {
                streams: BTreeMap::new(),
                labels: Labels::default(),
                charge: Charge::new(Account::Replication, budget),
            }),
        };
        Self {
            budget: Arc::clone(budget),
            number: Number::default(),
            open_count: AtomicUsize::new(0),
            is_wanted: AtomicBool::new(false),
            is_held: AtomicBool::new(false),
            is_split: AtomicBool::new(false),
            hurries_until_ms: AtomicU64::new(0),
            parts: (0..shards_count).map(part).collect(),
        }
    }

    /// Asks for a cut. True if core 0 must be woken for that.
    pub(crate) fn want(&self) -> bool {
        !self.is_wanted.load(SeqCst) && !self.is_wanted.swap(true, SeqCst)
    }

    /// A client waits for replicas.
    pub(crate) fn hurry(&self, now: Time) {
        self.hurries_until_ms.store(now.0 + HURRIED_MS, Relaxed);
    }

    /// Whether writers should wait, so that a follower gets the rest of a transaction before the next one.
    pub(crate) fn is_split(&self) -> bool {
        self.is_split.load(Relaxed)
    }

    pub(crate) fn is_open_at(&self, shard: ShardIndex) -> bool {
        self.parts[shard.index()].closed.0.load(Relaxed) != self.number()
    }

    /// The number of the present cut. Writes belong to the next.
    pub(crate) fn number(&self) -> u64 {
        self.number.0.load(SeqCst)
    }

    /// Closes the present cut on all held shards, before a write or not. True if that completes it, so that core 0 must be woken.
    #[inline]
    pub(crate) fn close(
        &self,
        tokens: &mut Tokens<'_>,
        will_write: bool,
        placement: &Placement<'_>,
        now: Now,
    ) -> bool {
        let mut is_complete = false;
        // All shards are active until they have closed a cut.
        if self.number() != 0 {
            let part_of = |shard: &Shard| &self.parts[shard.index().index()];
            if will_write {
                tokens.for_each(|shard| part_of(shard).activate());
            }
            let number = self.number();
            tokens.for_each(|shard| {
                if part_of(shard).claim(number) {
                    shard.settle_intents_before(number, placement);
                    is_complete |= self.close_part(shard, now);
                }
            });
        }
        is_complete
    }

    #[inline(never)]
    fn close_part(&self, shard: &mut Shard, now: Now) -> bool {
        let part = &self.parts[shard.index().index()];
        let (bytes_max, changes_count) = (part_bytes_max(shard), shard.changes_count());
        let mut state = lock(&part.state);
        state.labels = shard.labels();
        shard.replicate(now, |replication, store| {
            state.follow(replication);
            for (&node, stream) in state.streams.iter_mut().filter(|(_, one)| one.is_included) {
                stream.writes_count =
                    changes_count - std::mem::replace(&mut stream.changes_count, changes_count);
                if stream.fill(node, (replication, store), bytes_max, now.cluster_time()) {
                    self.want();
                }
                if stream.batches_count > 0 || !stream.is_exact {
                    part.activate();
                }
            }
        });
        let bytes = state.streams.values().map(|one| one.frames.len()).sum();
        if bytes > KEPT_BYTES_MAX {
            state.charge.set(bytes);
        }
        drop(state);
        self.open_count.fetch_sub(1, SeqCst) == 1
    }

    /// Tells core 0 how a shard's streams stand.
    pub(crate) fn report(&self, shard: &mut Shard, now: Now) -> Pressure {
        let part = &self.parts[shard.index().index()];
        let mut state = lock(&part.state);
        let mut is_active =
            shard.index() == ShardIndex(0) || shard.has_write_intents() || state.streams.is_empty();
        let (bytes_max, changes_count) = (part_bytes_max(shard) as u64, shard.changes_count());
        let mut pressure = Pressure::default();
        shard.replicate(now, |replication, _| {
            state.follow(replication);
            if self.is_held.load(Relaxed) {
                replication.expect_no_acks(now.cluster_time());
            }
            for (&node, stream) in &mut state.streams {
                let before = std::mem::replace(&mut stream.flow, replication.flow_to(node));
                pressure.wants_cut |=
                    stream.flow.has_news || before.is_congested && !stream.flow.is_congested;
                is_active |=
                    stream.flow.has_news || stream.flow.silent_since.is_some() || !stream.is_exact;
                if stream.is_awaited {
                    let unsent_bytes =
                        (changes_count - stream.changes_count) * stream.flow.entry_bytes;
                    pressure.is_urgent |= !stream.is_included && unsent_bytes > bytes_max / 2;
                    pressure.awaited.push(node);
                }
            }
        });
        if part.is_active.load(Relaxed) != is_active {
            part.is_active.store(is_active, SeqCst);
        }
        pressure
    }

    /// Visits those of the active shards, or of all.
    fn for_each_stream(&self, is_for_all: bool, mut visit: impl FnMut(NodeId, &mut Stream)) {
        for part in self
            .parts
            .iter()
            .filter(|part| is_for_all || part.is_active.load(SeqCst))
        {
            lock(&part.state)
                .streams
                .iter_mut()
                .for_each(|(&node, stream)| visit(node, stream));
        }
    }
}

fn part_bytes_max(shard: &Shard) -> usize {
    match shard
        .budget
        .as_ref()
        .is_some_and(|budget| budget.is_node_full())
    {
        // No item would make room for a long buffer.
        true => BATCH_BYTES_MAX,
        false => shard
            .replication()
            .map_or(0, Replication::log_bytes_max)
            .clamp(PART_BYTES_MIN, PART_BYTES_MAX),
    }
}

/// That of a cut with these parts. A shard that does not know the follower or the new format level yet is catching up.
fn coverage_of<'s>(parts: impl Iterator<Item = Option<&'s Stream>> + Clone) -> Option<Coverage> {
    let all = parts.map(|one| one.filter(|one| one.is_included)?.coverage);
    all.clone().flatten().next()?;
    all.map(|one| one.unwrap_or(Coverage::CatchingUp)).max()
}

fn cores_of(node: NodeId, replication: &Replication) -> SmallVec<Address, 4> {
    replication
        .followers()
        .filter(|to| to.core.node == node)
        .collect()
}

impl PartState {
    /// Keeps a stream for each follower, and ends the sessions of broken links.
    fn follow(&mut self, replication: &mut Replication) {
        let nodes = || {
            replication
                .followers()
                .map(|to| to.core.node)
                .filter(|_| replication.is_sole_primary())
        };
        self.streams
            .retain(|&node, _| nodes().any(|one| one == node));
        nodes().for_each(|node| _ = self.streams.entry(node).or_default());
        for (&node, stream) in &mut self.streams {
            if std::mem::take(&mut stream.is_broken) {
                cores_of(node, replication)
                    .into_iter()
                    .for_each(|to| replication.handle_disconnected(to.core));
            }
        }
    }
}

impl Stream {
    /// Encodes what the follower lacks. True if something is left for the next cut.
    fn fill(
        &mut self,
        node: NodeId,
        (replication, store): (&mut Replication, &ShardStore<'_>),
        bytes_max: usize,
        now: Time,
    ) -> bool {
        let mut cores = cores_of(node, replication);
        for &to in &cores {
            if !replication.is_connected(to) {
                replication.handle_connected(to);
            }
        }
        while !cores.is_empty() && self.frames.len() < bytes_max {
            cores.retain(|to| {
                let is_made = encode_batch(*to, replication, store, &mut self.frames, now);
                self.batches_count += u32::from(is_made);
                is_made
            });
            self.flow = replication.flow_to(node);
            cores.retain(|_| self.flow.has_news);
        }
        (self.is_exact, self.coverage) =
            (replication.has_sent_all(node), replication.coverage(node));
        !cores.is_empty() || self.flow.has_unread_log
    }
}

/// Core 0's part: it begins cuts, and sends them.
#[derive(Default)]
pub(crate) struct CutLeader {
    /// The followers that get the open cut; `None` if none is open.
    included: Option<SmallVec<NodeId, 4>>,
    /// A follower was left out of the last cut.
    is_owed: bool,
    /// The shards that close the open cut themselves.
    active: Vec<ShardIndex>,
    /// The included and the awaited followers, as all shards know them. They are told again when that changes, and at `tells_all_at`.
    told: [SmallVec<NodeId, 4>; 2],
    tells_all_at: Time,
    /// The followers that hold back their last cut.
    held: BTreeMap<NodeId, Coverage>,
    rests_until: Time,
}

impl CutLeader {
    pub(crate) fn is_open(&self) -> bool {
        self.included.is_some()
    }

    /// Tells all shards whether writers should wait. True if that has changed.
    pub(crate) fn publish_split(&self, cuts: &OutgoingCuts) -> bool {
        if cuts.is_held.load(Relaxed) == self.held.is_empty() {
            cuts.is_held.store(!self.held.is_empty(), Relaxed);
        }
        let [_, awaited] = &self.told;
        let is_split = awaited
            .iter()
            .any(|node| self.held.get(node) == Some(&Coverage::Split));
        cuts.is_split() != is_split && cuts.is_split.swap(is_split, Relaxed) != is_split
    }

    /// When the next cut is to begin, if one is wanted.
    pub(crate) fn due(&self, cuts: &OutgoingCuts) -> Option<Time> {
        (!self.is_open() && cuts.is_wanted.load(SeqCst)).then_some(self.rests_until)
    }

    pub(crate) fn note_broken(&mut self, cuts: &OutgoingCuts, broken: &Broken) {
        self.included
            .iter_mut()
            .for_each(|all| all.retain(|node| !broken.has(*node)));
        self.held.retain(|&node, _| !broken.has(node));
        (self.is_owed, self.tells_all_at) = (true, Time(0));
        cuts.for_each_stream(true, |node, stream| {
            if broken.has(node) {
                *stream = Stream {
                    is_broken: true,
                    ..Stream::default()
                };
            }
        });
    }

    /// Begins a cut if one is due. It leaves out followers that have too much on its way. `is_awaited` gets each follower, and
    /// for how long that has left batches unanswered.
    pub(crate) fn begin(
        &mut self,
        cuts: &OutgoingCuts,
        links: &mut Links,
        now: Time,
        mut is_awaited: impl FnMut(&Links, NodeId, u64) -> bool,
    ) {
        if self.is_open()
            || now < self.rests_until
            || !(cuts.is_wanted.swap(false, SeqCst) || self.is_owed || now >= self.tells_all_at)
        {
            return;
        }
        let mut flows = SmallVec::<(NodeId, Flow), 16>::new();
        cuts.for_each_stream(false, |node, stream| flows.push((node, stream.flow)));
        flows.sort_unstable_by_key(|&(node, _)| node);
        self.held
            .retain(|node, _| flows.iter().any(|(one, _)| one == node));
        let (mut included, mut awaited) = (SmallVec::new(), SmallVec::<NodeId, 4>::new());
        self.is_owed = false;
        for all in flows.chunk_by(|one, next| one.0 == next.0) {
            let (node, flows) = (all[0].0, || all.iter().map(|(_, flow)| flow));
            let link = Remote::Node(node).link_for(Purpose::Replicate);
            let is_open = links.want(link, now);
            match is_open
                && (links.writer(link, now))
                    .is_some_and(|out| out.len() < waiting_bytes_max(&cuts.budget))
                && !flows().any(|one| one.is_congested)
            {
                true => included.push(node),
                false => self.is_owed = true,
            }
            let silent_since = flows()
                .filter_map(|one| one.silent_since)
                .min()
                .unwrap_or(now);
            if is_open && is_awaited(links, node, now.ms_since(silent_since)) {
                awaited.push(node);
            }
        }
        let is_for_all = now >= self.tells_all_at || self.told.each_ref() != [&included, &awaited];
        cuts.for_each_stream(is_for_all, |node, stream| {
            (stream.is_included, stream.is_awaited) =
                (included.contains(&node), awaited.contains(&node));
        });
        if is_for_all {
            (self.told, self.tells_all_at) = ([included.clone(), awaited], now.plus_ms(IDLE_MS));
        }
        if !included.is_empty() {
            self.included = Some(included);
            self.open(cuts, is_for_all);
        }
    }

    fn open(&mut self, cuts: &OutgoingCuts, is_for_all: bool) {
        cuts.open_count.store(cuts.parts.len(), SeqCst);
        let number = cuts.number.0.fetch_add(1, SeqCst) + 1;
        let active = (0..)
            .map(ShardIndex)
            .zip(&cuts.parts)
            .filter(|(_, part)| is_for_all || part.is_active.load(SeqCst) || !part.claim(number));
        self.active.clear();
        self.active.extend(active.map(|(shard, _)| shard));
        cuts.open_count
            .fetch_sub(cuts.parts.len() - self.active.len(), SeqCst);
    }

    /// Sends the open cut, if all shards have closed it.
    pub(crate) fn send(&mut self, cuts: &OutgoingCuts, links: &mut Links, now: Time) {
        let Some(included) = self.included.take_if(|_| cuts.open_count.load(SeqCst) == 0) else {
            return;
        };
        let mut parts: SmallVec<_, 16> = self
            .active
            .iter()
            .map(|shard| lock(&cuts.parts[shard.index()].state))
            .collect();
        let mut may_rest = now.0 >= cuts.hurries_until_ms.load(Relaxed);
        for node in included {
            let streams = || parts.iter().map(|part| part.streams.get(&node));
            let cut = Cut {
                batches_count: streams().flatten().map(|one| one.batches_count).sum(),
                is_exact: streams()
                    .all(|one| one.is_some_and(|one| one.is_included && one.is_exact)),
                labels: parts[0].labels.to_bits(),
                coverage: coverage_of(streams()),
            };
            let releases = match cut.coverage.filter(|one| one.is_held()) {
                Some(coverage) => {
                    self.held.insert(node, coverage);
                    false
                }
                None => self.held.remove(&node).is_some(),
            };
            may_rest &= cut.is_exact
                && streams().flatten().map(|one| one.writes_count).sum::<u64>() >= BUSY_WRITES_MIN
                && streams()
                    .flatten()
                    .all(|one| one.frames.len() <= KEPT_BYTES_MAX);
            let link = Remote::Node(node).link_for(Purpose::Replicate);
            if let Some(out) = links
                .writer(link, now)
                .filter(|_| cut.batches_count > 0 || releases)
            {
                let mut encoder = Encoder::new(out);
                let mut frame = encoder.cut();
                cut.encode(frame.payload());
                frame.finish();
                streams()
                    .flatten()
                    .for_each(|one| out.extend_from_slice(&one.frames));
            }
        }
        if may_rest {
            self.rests_until = now.plus_ms(REST_MS);
        }
        for part in &mut parts {
            for stream in part.streams.values_mut() {
                stream.batches_count = 0;
                stream.frames.clear();
                stream.frames.shrink_to(KEPT_BYTES_MAX);
            }
            part.charge.set(0);
        }
    }
}
