//! The cuts that a follower has received, until its shards have applied them.
//!
//! # Invariants
//! 1. A cut is queued for all shards in one step, or for none.
//! 2. None is queued while the shards seal its sender or change their primary, and each applies its queue before it does so.
//! 3. None is queued behind one of a newer connection. Its coverage would release what the shards hold back for that one.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use fulmar_cluster::replication::{Coverage, Cut, Header, Verdict};
use fulmar_cluster::{Epoch, Incarnation, NodeId, ShardIndex, Topology};
use fulmar_shard::{Account, Budget, Buffer, Labels, Now, Shard};
use smallvec::SmallVec;

use super::outgoing::PART_BYTES_MAX;
use crate::cluster::board::Work;
use crate::link::replicate::{apply_batch, begin_cut};
use crate::locks::lock;
use crate::shards::token::Tokens;

/// One start of a node.
type Start = (NodeId, Incarnation);

struct Batch {
    header: Header,
    entries: Buffer,
    /// When its times to live were read, by this node's clock.
    sent_ms: u64,
}

/// A cut whose batches are arriving.
pub(crate) struct ArrivingCut {
    cut: Cut,
    labels: Labels,
    batches: Vec<Batch>,
    bytes_left: usize,
}

impl ArrivingCut {
    /// `None` if its frame is invalid. Its sender has this many `cores`.
    pub(crate) fn begin(frame: &[u8], cores: u16) -> Option<Self> {
        let cut = Cut::decode(frame)?;
        // The last batch for each of this node's cores may exceed a part's bound.
        let bytes_left = usize::from(cores) * 16 * PART_BYTES_MAX;
        Some(Self {
            cut,
            labels: Labels::from_bits(cut.labels)?,
            batches: Vec::new(),
            bytes_left,
        })
    }

    /// `None` if the cut is too long.
    pub(crate) fn push(
        &mut self,
        (header, entries): (Header, &[u8]),
        sent_ms: u64,
        budget: &Arc<Budget>,
    ) -> Option<()> {
        self.bytes_left = self
            .bytes_left
            .checked_sub(size_of::<Batch>() + entries.len())?;
        let entries = Buffer::new(entries.to_vec(), Account::Replication, Some(budget));
        self.batches.push(Batch {
            header,
            entries,
            sent_ms,
        });
        Some(())
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.batches.len() >= self.cut.batches_count as usize
    }

    /// The session of its first batch from the sender's core 0. That core begins higher sessions on each new connection.
    pub(crate) fn session(&self) -> Option<u64> {
        let mut headers = self.batches.iter().map(|batch| batch.header);
        let first = headers.find(|header| header.from.core.core == ShardIndex(0))?;
        Some(first.session)
    }
}

/// The sender's windows bound the queues, since a batch is acknowledged only when it is applied.
pub(crate) struct IncomingCuts {
    /// By shard.
    has_queued: Box<[AtomicBool]>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The sole primary by the topology that all shards have, and the epoch of that.
    primary: Option<Start>,
    epoch: Epoch,
    is_paused: bool,
    /// The session with which the primary's newest connection began.
    first_session: u64,
    /// Those of its last cut.
    labels: Option<Labels>,
    coverage: Option<Coverage>,
    /// With their queues, the shards have all or nothing of each transaction.
    is_exact: bool,
    queues: Vec<Queue>,
}

#[derive(Default)]
struct Queue {
    labels: Option<Labels>,
    steps: VecDeque<Step>,
}

impl Queue {
    fn bytes(&self) -> usize {
        let bytes_of = |step: &Step| match step {
            Step::Batch(batch) => batch.entries.len(),
            Step::Coverage(_) => 0,
        };
        self.steps.iter().map(bytes_of).sum()
    }
}

enum Step {
    /// That of the following batches.
    Coverage(Coverage),
    Batch(Batch),
}

impl IncomingCuts {
    pub(crate) fn new(shards_count: usize) -> Self {
        let queues = (0..shards_count).map(|_| Queue::default()).collect();
        Self {
            has_queued: (0..shards_count).map(|_| AtomicBool::new(false)).collect(),
            state: Mutex::new(State {
                queues,
                ..State::default()
            }),
        }
    }

    /// Queues a complete cut, and calls `wake` with its shards. False if it must wait for a topology.
    ///
    /// A cut of a former primary is dropped. So is one of a replaced connection, which is known by the
    /// [session](ArrivingCut::session) of its first cut.
    pub(crate) fn admit(
        &self,
        cut: &mut ArrivingCut,
        (from, first_session): (Start, Option<u64>),
        mut wake: impl FnMut(ShardIndex),
    ) -> bool {
        let state = &mut *lock(&self.state);
        if state.is_paused
            || cut
                .batches
                .iter()
                .any(|batch| batch.header.epoch > state.epoch)
        {
            return false;
        }
        let first_session = first_session.unwrap_or(state.first_session);
        if state.primary != Some(from) || first_session < state.first_session {
            return true;
        }
        state.first_session = first_session;
        let coverage = cut.cut.coverage;
        let is_held = coverage.is_some_and(Coverage::is_held);
        if !is_held {
            state.is_exact = cut.cut.is_exact || coverage == Some(Coverage::Whole);
        }
        let are_labels_new = !is_held && state.labels.replace(cut.labels) != Some(cut.labels);
        if let Some(new) = coverage.filter(|&new| state.coverage.replace(new) != Some(new)) {
            state
                .queues
                .iter_mut()
                .for_each(|queue| queue.steps.push_back(Step::Coverage(new)));
        }
        for batch in cut.batches.drain(..) {
            state.queues[batch.header.to.core.core.index()]
                .steps
                .push_back(Step::Batch(batch));
        }
        for (index, queue) in (0..).map(ShardIndex).zip(&mut state.queues) {
            if are_labels_new {
                queue.labels = state.labels;
            }
            if (are_labels_new || !queue.steps.is_empty())
                && !self.has_queued[index.index()].swap(true, SeqCst)
            {
                wake(index);
            }
        }
        true
    }

    /// To be called before the shards are given some work.
    pub(crate) fn prepare_for(&self, work: &Work) {
        let state = &mut *lock(&self.state);
        state.is_paused |= match work {
            Work::Seal { nodes, .. } => {
                state.primary.is_some_and(|(node, _)| nodes.contains(&node))
            }
            Work::Install(topology) => primary_of(topology) != state.primary,
            _ => false,
        };
    }

    /// All shards have this topology. True if it promotes this node while it was catching up.
    pub(crate) fn note_installed(&self, topology: &Topology, own: Start) -> bool {
        let state = &mut *lock(&self.state);
        (state.primary, state.epoch, state.is_paused, state.labels) =
            (primary_of(topology), topology.epoch(), false, None);
        (state.coverage, state.first_session) = (None, 0);
        state.is_exact &= topology.is_whole();
        state.primary == Some(own) && !std::mem::replace(&mut state.is_exact, true)
    }

    #[inline]
    pub(crate) fn has_queued(&self, shard: ShardIndex) -> bool {
        self.has_queued[shard.index()].load(SeqCst)
    }

    /// When the next batch of a shard's queue was sent, and its length.
    pub(crate) fn peek(&self, shard: ShardIndex) -> Option<(u64, usize)> {
        match lock(&self.state).queues[shard.index()].steps.front()? {
            Step::Batch(batch) => Some((batch.sent_ms, batch.entries.len())),
            Step::Coverage(_) => None,
        }
    }

    /// Applies the next step of a shard's queue. False if there is none.
    pub(crate) fn apply_next(&self, shard: &mut Shard, now: Now) -> bool {
        if !self.has_queued(shard.index()) {
            return false;
        }
        let mut state = lock(&self.state);
        let queue = &mut state.queues[shard.index().index()];
        let (labels, step) = (queue.labels.take(), queue.steps.pop_front());
        self.has_queued[shard.index().index()].store(!queue.steps.is_empty(), SeqCst);
        drop(state);
        self.apply(labels, step, shard, now);
        true
    }

    /// Applies all that is queued for a shard.
    pub(crate) fn apply_queue(&self, shard: &mut Shard, now: Now) {
        let queue = self.take_queue(&mut lock(&self.state), shard.index());
        self.apply(queue.labels, queue.steps, shard, now);
    }

    /// Brings all held shards to the same cut, so that a read sees no part of a transaction. False if that would cost values
    /// that are about to go to flash.
    pub(crate) fn apply_all(&self, tokens: &mut Tokens<'_>, now: Now) -> bool {
        let mut is_behind = false;
        tokens.for_each(|shard| is_behind |= self.has_queued(shard.index()));
        if !is_behind {
            return true;
        }
        let (mut state, mut is_too_much) = (lock(&self.state), false);
        tokens.for_each(|shard| {
            let queue = &state.queues[shard.index().index()];
            is_too_much |= shard.cache().has_flash() && shard.outruns_flash(queue.bytes());
        });
        if is_too_much {
            return false;
        }
        let queues: SmallVec<_, 4> = tokens
            .held()
            .map(|shard| (shard, self.take_queue(&mut state, shard)))
            .collect();
        drop(state);
        for (shard, queue) in queues {
            self.apply(queue.labels, queue.steps, tokens.shard(shard), now);
        }
        true
    }

    fn take_queue(&self, state: &mut State, shard: ShardIndex) -> Queue {
        self.has_queued[shard.index()].store(false, SeqCst);
        std::mem::take(&mut state.queues[shard.index()])
    }

    fn apply(
        &self,
        labels: Option<Labels>,
        steps: impl IntoIterator<Item = Step>,
        shard: &mut Shard,
        now: Now,
    ) {
        if let Some(labels) = labels {
            shard.follow_labels(labels, now);
        }
        for step in steps {
            match step {
                Step::Coverage(coverage) => begin_cut(coverage, shard, now),
                Step::Batch(Batch {
                    header,
                    entries,
                    sent_ms,
                }) => {
                    let late_ms = now.time.0.saturating_sub(sent_ms);
                    if apply_batch((&header, &entries), late_ms, shard, now) != Some(Verdict::Apply)
                    {
                        lock(&self.state).is_exact = false;
                    }
                }
            }
        }
    }
}

fn primary_of(topology: &Topology) -> Option<Start> {
    let member = topology.member(topology.sole_primary()?)?;
    Some((member.id, member.incarnation))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_cut_of_a_replaced_connection_releases_nothing() {
        let (cuts, primary) = (IncomingCuts::new(2), (NodeId(1), Incarnation(1)));
        lock(&cuts.state).primary = Some(primary);
        let coverage_after = |first_session, coverage| {
            let mut frame = Vec::new();
            Cut {
                batches_count: 0,
                is_exact: coverage == Coverage::Whole,
                labels: Labels::default().to_bits(),
                coverage: Some(coverage),
            }
            .encode(&mut frame);
            let mut cut = ArrivingCut::begin(&frame, 2).unwrap();
            assert!(cuts.admit(&mut cut, (primary, Some(first_session)), |_| ()));
            lock(&cuts.state).coverage.unwrap()
        };
        assert_eq!(coverage_after(2, Coverage::Whole), Coverage::Whole);
        assert!(coverage_after(3, Coverage::CatchingUp).is_held());
        assert!(coverage_after(2, Coverage::Whole).is_held());
        assert_eq!(coverage_after(3, Coverage::Whole), Coverage::Whole);
    }
}
