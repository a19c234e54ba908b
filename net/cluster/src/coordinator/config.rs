//! What a node is told at its start.

use std::sync::Arc;

use super::timing::{DIRECT_MEMBERS_MAX, LEAVE_MS, REBUILD_DELAY_MS};
use crate::Layout;
use crate::decision::Vote;
use crate::placement::{Limits, Step, next_table};
use crate::{ClusterId, FormatLevel, Member, NodeId, Range, Topology};

/// Finds the next table: [`next_table`], or something simpler in a simulation.
pub type PlaceFn = fn(&Topology, &dyn Fn(Range, NodeId) -> bool, Limits) -> Option<Step>;

/// A node's settings and what it knew when it stopped.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node. Its incarnation was raised and persisted before.
    pub member: Member,
    /// What `Event::Persist` asked to keep.
    pub saved: Saved,
    /// What to do without a saved topology.
    pub start: Start,
    /// Replicas that a cluster founded here should have.
    pub replicas_wanted: u8,
    /// The layout of a cluster founded here.
    pub layout: Layout,
    /// What to do without a quorum.
    pub minority: Minority,
    /// Up to this many members, each sends heartbeats to all. In larger clusters signs of life are relayed.
    pub direct_members_max: usize,
    /// Time between a promotion and rebuilding the lost copies elsewhere.
    pub rebuild_delay_ms: u64,
    /// Some writes are refused while their range has no replica.
    pub needs_replicas: bool,
    /// How long this node waits at most for others to take its ranges when it leaves.
    pub leave_ms: u64,
    /// After a restart of all, the members are likely to have snapshots, even if this one has none.
    pub expects_snapshots: bool,
    /// The highest format level that this node agrees to. A cluster founded here begins with it.
    pub format_level: FormatLevel,
    /// Finds the next table.
    pub place: PlaceFn,
    /// How much one step may change.
    pub limits: Limits,
}

impl Config {
    /// A node of these names with defaults for the rest.
    pub fn new(member: Member, saved: Saved, start: Start) -> Self {
        Self {
            member,
            saved,
            start,
            replicas_wanted: 1,
            layout: Layout::Spread,
            minority: Minority::Serve,
            direct_members_max: DIRECT_MEMBERS_MAX,
            rebuild_delay_ms: REBUILD_DELAY_MS,
            needs_replicas: false,
            leave_ms: LEAVE_MS,
            expects_snapshots: false,
            format_level: FormatLevel::NEWEST,
            place: next_table,
            limits: Limits::default(),
        }
    }
}

/// What a node keeps on its disk beside its name and incarnation. Written as a whole; the newest wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// The newest decided topology.
    pub topology: Option<Arc<Topology>>,
    /// Its vote on the next one.
    pub vote: Option<Vote>,
}

/// How a node without a saved topology gets one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// It founds a cluster of one.
    Found(ClusterId),
    /// It asks `targets` addresses, by their index, until one lets it in, or `Coordinator::handle_found` is called.
    Join {
        /// Number of addresses.
        targets: u16,
    },
}

/// What a node does when no quorum answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Minority {
    /// Goes on in a branch, with the others of its side.
    Serve,
    /// Answers reads of what it holds.
    Refuse,
}
