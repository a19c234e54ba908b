//! A node's data plane: the replication state of two of its cores, and the server logic that drives it.
//!
//! A node advertises many cores, but only two are simulated, with the eight ranges that they own. When the coordinator
//! asks about another range, a simulated one stands in for it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter;
use std::sync::Arc;

use fulmar_cluster::decision::Ballot;
use fulmar_cluster::message::HandOver;
use fulmar_cluster::message::Position;
use fulmar_cluster::replication::{
    Address, Control, ControlEncoder, ControlSink, Entry, EntryEncoder, EntryKind, Header, Limits,
    Replication, Store, Verdict, Write, decode_control, decode_entry,
};
use fulmar_cluster::{
    Bug, Epoch, HomeTable, Incarnation, NodeId, RANGES_COUNT, Range, Seq, ShardIndex, Term, Time,
    Topology,
};

use crate::items::{Held, Items, key_of};

/// The number of cores that each node advertises, and the number simulated.
pub(crate) const CORES: u16 = 512;
const CORES_HERE: u16 = 2;
/// The most writes per range whose acknowledgements are tracked.
const OUTSTANDING_MAX: usize = 32;
/// How long a message from a newer topology waits for that topology.
const AHEAD_MS_MAX: u64 = 2_000;
/// The delay before a broken stream is reopened.
const PAUSE_MS: u64 = 50;
/// The most batches sent to one core per turn.
const BATCHES_PER_TURN: usize = 4;
/// The log is short enough that some faults outlast it.
const LIMITS: Limits = Limits {
    log_bytes_max: 140_000,
    log_age_ms_max: 6_000,
    window_bytes_max: 4 << 20,
    sync_bytes_per_second: 100_000,
    changed_keys_bytes_max: 0,
};

/// The ranges whose items are simulated.
pub(crate) fn modelled() -> impl Iterator<Item = Range> {
    let firsts = (0..RANGES_COUNT).step_by(usize::from(CORES));
    let indices = firsts.flat_map(|first| first..first + CORES_HERE);
    indices.filter_map(Range::from_index)
}

/// The simulated range that stands in for `range`.
pub(crate) fn stand_in(range: Range) -> Range {
    let index = range.index() / CORES * CORES + range.index() % CORES_HERE;
    Range::from_index(index).expect("below the count")
}

/// Safeguards of the data plane to disable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InjectedBugs {
    /// Followers store the items of batches whose session is over.
    pub(crate) applies_late_batches: bool,
    /// Positions are reported without sealing the streams.
    pub(crate) never_seals: bool,
    /// Writes that should be paused are executed.
    pub(crate) never_pauses_writes: bool,
}

/// A message between the cores of two nodes; each stream delivers in order.
#[derive(Clone, Debug)]
pub(crate) struct DataMessage {
    pub(crate) stream: u64,
    header: Header,
    is_batch: bool,
    bytes: Vec<u8>,
}

impl DataMessage {
    fn batch(stream: u64, header: Header, bytes: Vec<u8>) -> Self {
        Self {
            stream,
            header,
            is_batch: true,
            bytes,
        }
    }

    fn told(stream: u64, header: Header, bytes: Vec<u8>) -> Self {
        Self {
            is_batch: false,
            ..Self::batch(stream, header, bytes)
        }
    }

    pub(crate) fn from(&self) -> NodeId {
        self.header.from.core.node
    }

    pub(crate) fn to(&self) -> NodeId {
        self.header.to.core.node
    }
}

/// A data plane event for the checkers.
#[derive(Clone, Debug)]
pub(crate) enum DataEvent {
    /// A copy lost a write.
    Lost { range: Range, write: u64 },
    /// The node became primary in a decided term.
    Began { range: Range, term: Term, has: Held },
    /// A live primary of a decided term learned of its successor.
    Gave { range: Range, term: Term, had: Held },
    /// A follower with a complete copy acknowledged a write in epoch `said`.
    Acknowledged {
        range: Range,
        term: Term,
        by: NodeId,
        incarnation: Incarnation,
        said: Epoch,
        write: u64,
    },
    /// A batch from this process was applied.
    Applied {
        from: NodeId,
        incarnation: Incarnation,
    },
}

struct Core {
    replication: Replication,
    items: Items,
}

/// A stream to another node.
#[derive(Clone, Copy, Debug)]
enum Stream {
    Open(u64),
    /// Not reopened before this time.
    Broken(Time),
}

/// A write that not all followers have acknowledged.
struct Outstanding {
    number: u64,
    write: Write,
    by: BTreeSet<(NodeId, Epoch)>,
}

pub(crate) struct Data {
    me: NodeId,
    incarnation: Incarnation,
    /// The incarnation that the cores believe they belong to.
    taken_for: Incarnation,
    pub(crate) topology: Option<Arc<Topology>>,
    /// The newest topology that is not a branch.
    decided: Option<Arc<Topology>>,
    /// The ranges for which this node is a learner in `topology`.
    learned: Vec<Range>,
    cores: Vec<Core>,
    streams: BTreeMap<NodeId, Stream>,
    streams_count: u64,
    /// By sender: messages waiting for a newer topology, and those queued behind them.
    waiting: BTreeMap<NodeId, VecDeque<(Time, DataMessage)>>,
    outstanding: BTreeMap<Range, VecDeque<Outstanding>>,
    hand_overs: Option<(Ballot, Vec<HandOver>)>,
    is_held: BTreeSet<Range>,
    bugs: InjectedBugs,
    pub(crate) data_events: Vec<DataEvent>,
}

impl Data {
    pub(crate) fn new(me: NodeId, incarnation: Incarnation, bugs: InjectedBugs) -> Self {
        Self {
            me,
            incarnation,
            topology: None,
            decided: None,
            learned: Vec::new(),
            taken_for: incarnation,
            cores: cores(me, incarnation),
            streams: BTreeMap::new(),
            streams_count: 0,
            waiting: BTreeMap::new(),
            outstanding: BTreeMap::new(),
            hand_overs: None,
            is_held: BTreeSet::new(),
            bugs,
            data_events: Vec::new(),
        }
    }

    pub(crate) fn is_of(&self, node: NodeId) -> bool {
        self.me == node
    }

    /// The writes in this node's copy of a range.
    pub(crate) fn held(&self, range: Range) -> Held {
        self.core(range).items.held(range)
    }

    pub(crate) fn has(&self, range: Range, write: u64) -> bool {
        self.core(range).items.has(range, write)
    }

    /// Whether a range's writes are paused for a hand-over.
    pub(crate) fn is_held(&self, range: Range) -> bool {
        self.is_held.contains(&range)
    }

    /// The position of a range's copy: term, sequence number and whether it is complete.
    pub(crate) fn position(&self, range: Range) -> Option<(Term, Seq, bool)> {
        let position = self.core(range).replication.position(range)?;
        Some((position.term, position.seq, position.is_complete))
    }

    fn core(&self, range: Range) -> &Core {
        &self.cores[usize::from(range.index() % CORES)]
    }

    fn is_named(&self, topology: &Topology) -> bool {
        topology.member(self.me).is_some_and(|member| {
            member.incarnation == self.incarnation || Bug::IgnoresIncarnations.is_on()
        })
    }

    pub(crate) fn install(&mut self, topology: Arc<Topology>) {
        let before = self.topology.replace(Arc::clone(&topology));
        let decided = self.decided.clone();
        if topology.branch().is_none() {
            self.decided = Some(Arc::clone(&topology));
        }
        let ranges = topology.ranges();
        let learned = ranges.filter(|(_, copies)| copies.learners.contains(&self.me));
        self.learned = learned.map(|(range, _)| range).collect();
        self.hand_overs = None;
        self.is_held.clear();
        if Bug::IgnoresIncarnations.is_on()
            && let Some(member) = topology.member(self.me)
            && self.taken_for != member.incarnation
        {
            self.taken_for = member.incarnation;
            self.cores = cores(self.me, member.incarnation);
        }
        self.note_given(&topology, before.as_deref());
        for core in &mut self.cores {
            core.replication.handle_topology(&topology, &mut core.items);
        }
        self.note_lost();
        for range in modelled() {
            let copies = topology.copies(range);
            self.note_base(range, &topology, [before.as_deref(), decided.as_deref()]);
            let is_mine = copies.primary == self.me && self.is_named(&topology);
            let was_mine = before.as_ref().is_some_and(|before| {
                let old = before.copies(range);
                before.branch().is_none()
                    && self.is_named(before)
                    && (old.primary, old.term) == (self.me, copies.term)
            });
            if is_mine && !was_mine {
                self.outstanding.remove(&range);
                if topology.branch().is_none() {
                    let (term, has) = (copies.term, self.held(range));
                    self.data_events.push(DataEvent::Began { range, term, has });
                }
            }
        }
    }

    fn note_given(&mut self, topology: &Topology, before: Option<&Topology>) {
        let is_next = |before: &&Topology| {
            let are_decided = before.branch().is_none() && topology.branch().is_none();
            are_decided && before.epoch().next() == topology.epoch()
        };
        let lives = |before: &&Topology| self.is_named(before) && self.is_named(topology);
        let Some(before) = before.filter(is_next).filter(lives) else {
            return;
        };
        for range in modelled() {
            let next = topology.copies(range);
            if before.copies(range).primary == self.me && next.primary != self.me {
                let (term, had) = (next.term, self.held(range));
                self.data_events.push(DataEvent::Gave { range, term, had });
            }
        }
    }

    /// Reports a stale copy's writes as lost, although it keeps its items. `before` holds the previous topology and the
    /// last decided one, since a branch after that may have left the copy untouched.
    fn note_base(&mut self, range: Range, topology: &Topology, before: [Option<&Topology>; 2]) {
        let copies = topology.copies(range);
        let mut before = before.into_iter().flatten().map(|one| one.copies(range));
        let held = before.find(|copies| copies.is_held_by(self.me));
        let goes_on = held.is_some_and(|held| {
            let is_kept = topology.branch().is_some() || copies.is_held_by(self.me);
            let is_demoted =
                copies.learners.contains(&self.me) && !held.learners.contains(&self.me);
            is_kept && !is_demoted
        });
        if !goes_on {
            let lost = self.held(range).into_iter();
            let lost = lost.map(|write| DataEvent::Lost { range, write });
            self.data_events.extend(lost);
        }
    }

    fn note_lost(&mut self) {
        for core in &mut self.cores {
            let lost = core.items.lost.drain(..);
            let lost = lost.map(|(range, write)| DataEvent::Lost { range, write });
            self.data_events.extend(lost);
        }
    }

    /// Stops accepting entries from `nodes` and returns the positions of `ranges`.
    pub(crate) fn seal(&mut self, nodes: &[NodeId], ranges: &[Range]) -> Vec<Position> {
        if !self.bugs.never_seals {
            for core in &mut self.cores {
                core.replication.seal(nodes);
            }
        }
        let position = |&range: &Range| {
            let topology = self.topology.as_ref().expect("a sealed range is in one");
            let copies = topology.copies(range);
            if topology.copies(stand_in(range)) != copies {
                return Some(Position {
                    range,
                    term: copies.term,
                    seq: Seq(0),
                    is_complete: !copies.learners.contains(&self.me),
                    is_branch_primary: false,
                    is_stale: false,
                });
            }
            let stand_in = stand_in(range);
            let replication = &self.core(stand_in).replication;
            let position = replication.positions(iter::once(stand_in)).next()?;
            Some(Position { range, ..position })
        };
        ranges.iter().filter_map(position).collect()
    }

    pub(crate) fn pause_writes(&mut self, ballot: Ballot, hand_overs: Vec<HandOver>) {
        if !self.bugs.never_pauses_writes {
            self.is_held.extend(hand_overs.iter().map(|one| one.range));
        }
        self.hand_overs = Some((ballot, hand_overs));
    }

    pub(crate) fn release(&mut self) {
        self.hand_overs = None;
        self.is_held.clear();
    }

    /// Takes the hand-overs whose next primary has caught up, if any.
    pub(crate) fn poll_held(&mut self) -> Option<(Ballot, Vec<Range>)> {
        let (ballot, hand_overs) = self.hand_overs.as_mut()?;
        let cores = &self.cores;
        let is_ready = |hand_over: &HandOver| {
            let core = usize::from(hand_over.range.index() % CORES);
            let core = cores.get(core);
            core.is_none_or(|core| core.replication.is_caught_up(hand_over.range, hand_over.to))
        };
        let ready = hand_overs.extract_if(.., |hand_over| is_ready(hand_over));
        let ready: Vec<Range> = ready.map(|hand_over| hand_over.range).collect();
        (!ready.is_empty()).then_some((*ballot, ready))
    }

    /// Ranges of which this node is the primary in its topology.
    pub(crate) fn primaries(&self) -> impl Iterator<Item = (Range, Term)> + '_ {
        let topology = self
            .topology
            .as_ref()
            .filter(|topology| self.is_named(topology));
        let rows = topology
            .into_iter()
            .flat_map(|topology| modelled().map(|range| (range, topology.copies(range))));
        rows.filter(|(_, copies)| copies.primary == self.me)
            .map(|(range, copies)| (range, copies.term))
    }

    /// Executes a write, unless writes are paused.
    pub(crate) fn write(&mut self, range: Range, number: u64, now: Time) -> bool {
        let core = &mut self.cores[usize::from(range.index() % CORES)];
        if self.is_held.contains(&range) || !core.replication.is_primary(range) {
            return false;
        }
        core.items.add(range, number);
        core.replication.log_change(range, &key_of(number), now);
        let write = core.replication.last_write(range).expect("it was logged");
        let outstanding = self.outstanding.entry(range).or_default();
        outstanding.push_back(Outstanding {
            number,
            write,
            by: BTreeSet::new(),
        });
        if outstanding.len() > OUTSTANDING_MAX {
            outstanding.pop_front();
        }
        true
    }

    /// The messages to send to other nodes.
    pub(crate) fn poll(&mut self, now: Time) -> Vec<DataMessage> {
        let mut messages = Vec::new();
        for index in 0..self.cores.len() {
            let core = &mut self.cores[index];
            core.replication.advance(&mut core.items, now);
            let followers: Vec<Address> = core.replication.followers().collect();
            let sources: Vec<Address> = core.replication.sources().collect();
            for to in followers {
                let Some(stream) = self.stream(to.core.node, now) else {
                    continue;
                };
                self.poll_batches(index, to, stream, now, &mut messages);
            }
            for from in sources {
                let Some(stream) = self.stream(from.core.node, now) else {
                    continue;
                };
                let core = &mut self.cores[index];
                let mut bytes = Vec::new();
                let mut sink = ControlEncoder(&mut bytes);
                if let Some(header) = core.replication.poll_control(from.core, &mut sink) {
                    messages.push(DataMessage::told(stream, header, bytes));
                }
            }
        }
        self.note_lost();
        messages
    }

    fn poll_batches(
        &mut self,
        index: usize,
        to: Address,
        stream: u64,
        now: Time,
        messages: &mut Vec<DataMessage>,
    ) {
        let replication = &mut self.cores[index].replication;
        if !replication.is_connected(to) && !replication.handle_connected(to) {
            return;
        }
        for _ in 0..BATCHES_PER_TURN {
            let Core { replication, items } = &mut self.cores[index];
            let mut bytes = Vec::new();
            let mut sink = EntryEncoder(&mut bytes);
            let Some(header) = replication.poll_batch(to.core, items, now, &mut sink) else {
                return;
            };
            messages.push(DataMessage::batch(stream, header, bytes));
        }
    }

    /// The number of the stream to a node; opens one if needed.
    fn stream(&mut self, to: NodeId, now: Time) -> Option<u64> {
        match self.streams.get(&to) {
            Some(Stream::Open(number)) => return Some(*number),
            Some(Stream::Broken(until)) if now < *until => return None,
            Some(Stream::Broken(_)) | None => {}
        }
        self.streams_count += 1;
        self.streams.insert(to, Stream::Open(self.streams_count));
        Some(self.streams_count)
    }

    /// A stream to a node broke.
    pub(crate) fn handle_broken(&mut self, to: NodeId, stream: u64, now: Time) {
        if !matches!(self.streams.get(&to), Some(Stream::Open(number)) if *number == stream) {
            return;
        }
        self.streams
            .insert(to, Stream::Broken(now.plus_ms(PAUSE_MS)));
        for core in &mut self.cores {
            let is_there = |address: &Address| address.core.node == to;
            let followers = core.replication.followers().filter(is_there);
            for follower in followers.collect::<Vec<_>>() {
                core.replication.handle_disconnected(follower.core);
            }
            let sources = core.replication.sources().filter(is_there);
            for source in sources.collect::<Vec<_>>() {
                core.replication
                    .handle_source_closed(source.core, &mut core.items);
            }
        }
        self.note_lost();
    }

    /// The ranges for which this node is a learner with a complete copy.
    pub(crate) fn poll_complete(&self) -> Vec<Range> {
        let Some(topology) = &self.topology else {
            return Vec::new();
        };
        if !self.is_named(topology) {
            return Vec::new();
        }
        let is_whole = |range: Range| {
            let copies = topology.copies(range);
            let stand_in = stand_in(range);
            if topology.copies(stand_in) != copies {
                return true;
            }
            let position = self.position(stand_in);
            position.is_some_and(|(term, _, is_complete)| is_complete && term == copies.term)
        };
        let learned = self.learned.iter().copied();
        learned.filter(|&range| is_whole(range)).collect()
    }

    /// Queues a message and processes its sender's queue. `counts`: whether acknowledgements count now.
    pub(crate) fn receive(&mut self, message: DataMessage, counts: bool, now: Time) {
        let from = message.from();
        self.waiting
            .entry(from)
            .or_default()
            .push_back((now, message));
        self.receive_waiting(from, counts, now);
    }

    /// Handles the messages that were waiting for a topology.
    pub(crate) fn receive_all(&mut self, counts: bool, now: Time) {
        for from in self.waiting.keys().copied().collect::<Vec<_>>() {
            self.receive_waiting(from, counts, now);
        }
    }

    fn receive_waiting(&mut self, from: NodeId, counts: bool, now: Time) {
        while let Some((since, message)) = self.waiting.get_mut(&from).and_then(VecDeque::pop_front)
        {
            let is_done = self.handle(&message, now);
            if !is_done && now.ms_since(since) < AHEAD_MS_MAX {
                let waiting = self.waiting.entry(from).or_default();
                waiting.push_front((since, message));
                return;
            }
            self.note_lost();
            if counts && !message.is_batch {
                self.note_acknowledged();
            }
        }
    }

    /// Returns false if the message must wait for a newer topology.
    fn handle(&mut self, message: &DataMessage, now: Time) -> bool {
        let header = &message.header;
        let Some(core) = self.cores.get_mut(header.to.core.core.index()) else {
            return true;
        };
        let Core { replication, items } = core;
        let mut input = message.bytes.as_slice();
        if message.is_batch {
            match replication.begin_batch(header, items) {
                Verdict::Apply => {}
                Verdict::Ahead => return false,
                Verdict::Old if self.bugs.applies_late_batches => {
                    let mut store = |entry: &Entry<'_>| {
                        if let EntryKind::Set { key, value, .. } = entry.kind {
                            items.set(entry.range, key, value, None, None, &[]);
                        }
                    };
                    while !input.is_empty() {
                        decode_entry(&mut input, &mut store).expect("it was encoded");
                    }
                    return true;
                }
                Verdict::Old | Verdict::Gap | Verdict::Sealed | Verdict::Stale => return true,
            }
            let mut has_items = false;
            let mut apply = |entry: &Entry<'_>| {
                has_items |= matches!(entry.kind, EntryKind::Set { .. } | EntryKind::Delete { .. });
                replication.handle_entry(entry, items, now);
            };
            while !input.is_empty() {
                decode_entry(&mut input, &mut apply).expect("it was encoded");
            }
            replication.end_batch(items, now);
            if has_items {
                self.data_events.push(DataEvent::Applied {
                    from: header.from.core.node,
                    incarnation: header.from.incarnation,
                });
            }
        } else if replication.begin_control(header, now) {
            while !input.is_empty() {
                decode_control(&mut input, &mut Follower(replication)).expect("it was encoded");
            }
        }
        true
    }

    /// Emits an event for each new acknowledgement.
    fn note_acknowledged(&mut self) {
        for (&range, outstanding) in &mut self.outstanding {
            let core = &self.cores[usize::from(range.index() % CORES)];
            for one in outstanding {
                for (by, said) in core.replication.acknowledgers(one.write) {
                    if one.by.insert((by.core.node, said)) {
                        self.data_events.push(DataEvent::Acknowledged {
                            range,
                            term: one.write.term,
                            by: by.core.node,
                            incarnation: by.incarnation,
                            said,
                            write: one.number,
                        });
                    }
                }
            }
        }
    }

    /// Panics if a copy is in an invalid state.
    pub(crate) fn check_integrity(&self) {
        for core in &self.cores {
            core.replication.check_integrity();
        }
    }

    /// The newest topology that this data plane acts on.
    pub(crate) fn epoch(&self) -> Epoch {
        let topology = self.topology.as_ref();
        topology.map_or(Epoch(0), |topology| topology.epoch())
    }
}

fn cores(me: NodeId, incarnation: Incarnation) -> Vec<Core> {
    let homes = HomeTable::even(CORES);
    let core = |index| {
        let index = ShardIndex(index);
        let replication = Replication::new(me, incarnation, index, &homes, LIMITS);
        let items = Items::default();
        Core { replication, items }
    };
    (0..CORES_HERE).map(core).collect()
}

struct Follower<'r>(&'r mut Replication);

impl ControlSink for Follower<'_> {
    fn control(&mut self, control: &Control<'_>) {
        self.0.handle_control(control);
    }
}

impl std::fmt::Debug for Data {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let positions: Vec<_> = modelled().map(|range| self.position(range)).collect();
        out.debug_struct("Data")
            .field("epoch", &self.epoch())
            .field("positions", &positions)
            .finish_non_exhaustive()
    }
}
