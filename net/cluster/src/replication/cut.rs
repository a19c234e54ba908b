//! Cuts: how a sole primary keeps its followers in states that existed.
//!
//! A *cut* is what all its cores have written up to one moment, as batches. A follower applies all of a cut or none of it.

use bytes::{Buf, BufMut};

use super::Replication;
use super::sender::FollowerSender;
use crate::{FormatLevel, NodeId, Time};

/// What precedes the batches of a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// How many they are.
    pub batches_count: u32,
    /// With them the follower has all writes up to that moment. It does not while it catches up.
    pub is_exact: bool,
    /// The order of the databases, in an encoding that only the [`Store`](super::Store) knows.
    pub labels: u64,
    /// From format level 4 on.
    pub coverage: Option<Coverage>,
}

/// What a follower has of its primary's transactions, with all that it was sent. Of several ranges, the highest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coverage {
    /// All or nothing of each.
    Whole,
    /// Perhaps a part of one, whose rest comes next.
    Split,
    /// The same, but the rest may take long.
    CatchingUp,
    /// Anything, since it gets a full sync.
    Filling,
}

impl Coverage {
    const ALL: [Self; 4] = [Self::Whole, Self::Split, Self::CatchingUp, Self::Filling];

    /// Whether the follower holds back what it is sent.
    pub fn is_held(self) -> bool {
        matches!(self, Self::Split | Self::CatchingUp)
    }
}

impl Cut {
    /// Appends its bytes.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.put_u32_le(self.batches_count);
        out.put_u8(self.is_exact.into());
        out.put_u64_le(self.labels);
        out.extend(self.coverage.map(|coverage| coverage as u8));
    }

    /// `None` if the bytes are too few, or wrong.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            batches_count: bytes.try_get_u32_le().ok()?,
            is_exact: bytes.try_get_u8().ok()? != 0,
            labels: bytes.try_get_u64_le().ok()?,
            coverage: match bytes.first() {
                Some(&number) => Some(*Coverage::ALL.get(usize::from(number))?),
                None => None,
            },
        })
    }
}

/// How a core's streams to one node stand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    /// There may be something to send.
    pub has_news: bool,
    /// The log has entries that were not read for it.
    pub has_unread_log: bool,
    /// A window is full.
    pub is_congested: bool,
    /// Since when batches are unanswered.
    pub silent_since: Option<Time>,
    /// The mean size of an entry, as sent.
    pub entry_bytes: u64,
}

impl Replication {
    /// Whether the cluster has a [sole primary](crate::Topology::sole_primary).
    #[inline]
    pub fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// Whether that is this node. Its batches must then be sent in cuts, and [`poll_batch`](Self::poll_batch) leaves the
    /// windows to its caller.
    #[inline]
    pub fn is_sole_primary(&self) -> bool {
        self.is_whole && self.copies.at(0).is_primary()
    }

    /// How the streams to a follower stand.
    pub fn flow_to(&self, node: NodeId) -> Flow {
        let mut flow = Flow {
            has_news: self
                .sync_permit
                .holder
                .is_some_and(|(core, _)| core.node == node),
            ..Flow::default()
        };
        for sender in self.senders.iter().filter(|one| one.core().node == node) {
            sender.add_to(&mut flow, &self.log, &self.limits);
        }
        flow
    }

    /// What a follower has with the batches so far; `None` if it can't hold any back.
    pub fn coverage(&mut self, node: NodeId) -> Option<Coverage> {
        let has_holds = self.format_level >= FormatLevel::HOLDS;
        let senders = self
            .senders
            .iter_mut()
            .filter(|one| has_holds && one.core().node == node);
        senders
            .map(|one| one.coverage(&self.copies, &self.log))
            .max()
    }

    /// A follower holds back cuts, so missing acknowledgements don't mean that it has forgotten its sessions.
    pub fn expect_no_acks(&mut self, now: Time) {
        self.senders
            .iter_mut()
            .for_each(|one| one.expect_no_acks(now));
    }

    /// Whether the batches so far have all writes for a follower.
    pub fn has_sent_all(&mut self, node: NodeId) -> bool {
        let is_meant = |one: &&mut FollowerSender| one.core().node == node;
        self.senders
            .iter_mut()
            .filter(is_meant)
            .all(|one| one.has_sent_all(&self.log))
    }
}
