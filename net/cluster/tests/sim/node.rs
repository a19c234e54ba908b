//! A machine: its clock, its disk, and the process on it, if one runs.

use fulmar_cluster::coordinator::{Config, Coordinator, Event, Minority, Saved, Start};
use fulmar_cluster::decision::Ballot;
use fulmar_cluster::message::Position;
use fulmar_cluster::{ClusterId, Incarnation, Member, NodeId, Range, Time, Zone};

use crate::data::{CORES, Data, InjectedBugs};
use crate::network::Packet;
use crate::place;
use crate::random::Random;

/// An input queued for a process.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    Packet(Packet),
    Persisted(u64),
    Sealed(u64, Vec<Position>),
    Held(Ballot, Vec<Range>),
    /// A request from the coordinator to the cores.
    Order(Event),
    Wake,
    Tick,
}

/// Settings shared by all nodes of a schedule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    pub(crate) minority: Minority,
    pub(crate) replicas_wanted: u8,
    pub(crate) slots: u16,
    pub(crate) bugs: InjectedBugs,
    pub(crate) has_real_placement: bool,
    pub(crate) relays: bool,
}

#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) coordinator: Coordinator,
    pub(crate) data: Data,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) saved: Saved,
    pub(crate) process: Option<Process>,
    /// The process generation: inputs for an earlier one are dropped.
    pub(crate) life: u64,
    pub(crate) is_paused: bool,
    pub(crate) inbox: Vec<Input>,
    pub(crate) disk_ms: u64,
    /// Whether the disk is busy, and its next write: the most recently requested one.
    pub(crate) is_writing: bool,
    pub(crate) to_write: Option<(u64, Saved)>,
    pub(crate) wake_ms: u64,
    /// When the last queued order reaches the cores, at the latest.
    pub(crate) ordered_ms: u64,
    pub(crate) start: Start,
    /// The cluster that this node founds once all nodes have met and none belongs to a cluster.
    pub(crate) founds: Option<ClusterId>,
    /// The offset and drift of this node's clock, which is never adjusted.
    offset_ms: u64,
    drift_ppm: u64,
}

/// The maximum time to persist a vote, without faults.
pub(crate) const DISK_MS: u64 = 5;

impl Node {
    pub(crate) fn new(id: u64, start: Start, random: &mut Random) -> Self {
        Self {
            id: NodeId(id),
            incarnation: Incarnation(0),
            saved: Saved::default(),
            process: None,
            life: 0,
            is_paused: false,
            inbox: Vec::new(),
            disk_ms: DISK_MS,
            is_writing: false,
            to_write: None,
            wake_ms: 0,
            ordered_ms: 0,
            start,
            founds: None,
            offset_ms: random.below(1 << 30),
            drift_ppm: random.below(400),
        }
    }

    /// Converts simulation time to this node's clock.
    pub(crate) fn local(&self, world_ms: u64) -> Time {
        Time(self.offset_ms + world_ms + world_ms * self.drift_ppm / 1_000_000)
    }

    /// The earliest simulation time at which this node's clock shows `local`.
    pub(crate) fn world_ms(&self, local: Time) -> u64 {
        let elapsed = local.0.saturating_sub(self.offset_ms);
        let mut world_ms = elapsed * 1_000_000 / (1_000_000 + self.drift_ppm);
        while self.local(world_ms) < local {
            world_ms += 1;
        }
        world_ms
    }

    pub(crate) fn boot(&mut self, rules: &Rules, world_ms: u64) {
        self.incarnation = self.incarnation.next(0);
        self.life += 1;
        self.is_paused = false;
        self.inbox.clear();
        self.wake_ms = 0;
        self.is_writing = false;
        self.to_write = None;
        let member = Member {
            id: self.id,
            incarnation: self.incarnation,
            cores: CORES,
            weight: 1,
            zone: Zone::default(),
            memory_mib: None,
        };
        let mut config = Config::new(member, self.saved.clone(), self.start.clone());
        config.replicas_wanted = rules.replicas_wanted;
        config.minority = rules.minority;
        config.rebuild_delay_ms = 3_000;
        if !rules.has_real_placement {
            config.place = place::by_turns;
        }
        if rules.relays {
            config.direct_members_max = 0;
        }
        self.process = Some(Process {
            data: Data::new(self.id, self.incarnation, rules.bugs),
            coordinator: Coordinator::new(config, self.local(world_ms)),
        });
    }

    /// Stops the process; any state not on disk is lost.
    pub(crate) fn halt(&mut self) {
        self.process = None;
        self.life += 1;
        self.is_paused = false;
        self.inbox.clear();
    }

    /// Wipes the directory: the node gets a new id and forgets its cluster.
    pub(crate) fn lose_directory(&mut self, id: u64, targets: u16) {
        self.id = NodeId(id);
        self.incarnation = Incarnation(0);
        self.saved = Saved::default();
        self.start = Start::Join { targets };
        self.founds = None;
    }
}
