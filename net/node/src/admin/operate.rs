//! Commands of operators: SHUTDOWN, and CLUSTER STATUS, FREEZE, FAILOVER, LAYOUT and REBALANCE.

use std::num::NonZeroU16;
use std::sync::atomic::Ordering;

use fulmar_cluster::coordinator::timing::OPERATOR_REQUEST_MS;
use fulmar_cluster::message::Moves;
use fulmar_cluster::replication::{Counts, Lag, Unsaved};
use fulmar_cluster::{FormatLevel, Layout};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::Now;

use super::NodeHandle;
use crate::cluster::map::status::{NodeLag, Progress};
use crate::cluster::operator_requests::AdminRequest;

/// How long CLUSTER FREEZE lasts. Writes wait about as long.
const FREEZE_MS: u64 = 3_000;

impl NodeHandle<'_, '_> {
    pub(super) fn submit(&self, request: AdminRequest) -> Result<(), CommandError> {
        let nodes = self
            .dispatcher
            .nodes()
            .ok_or(CommandError::ClusterDisabled)?;
        let is_taken = nodes.shared().admin.submit(request);
        is_taken.then_some(()).ok_or(CommandError::Busy)
    }

    /// Stops the process as SIGTERM does, or at once without handing over its ranges.
    pub(super) fn shut_down(&mut self, is_now: bool, saves: bool) {
        let process = self.process();
        if !saves {
            process.snapshots.skip_last();
        }
        if let Some(shared) = &process.cluster
            && process.is_frozen(self.dispatcher.now())
        {
            shared.admin.freeze(fulmar_cluster::Time(u64::MAX));
            process.note_cluster_stop();
            return process.stop();
        }
        match is_now {
            true => process.stop(),
            false => process.leave(),
        }
    }

    /// Pauses all writes for a while, and returns how many have not reached a replica.
    pub(super) fn freeze(&mut self) -> Result<u64, CommandError> {
        let (process, now) = (self.process(), self.dispatcher.now());
        let shared = process
            .cluster
            .as_ref()
            .ok_or(CommandError::ClusterDisabled)?;
        process.snapshots.require()?;
        shared.admin.freeze(now.cluster_time().plus_ms(FREEZE_MS));
        let mut unsaved = Unsaved::default();
        self.change_shards(|shard| {
            shard.set_frozen(true, now);
            unsaved.writes += shard.abort_writers(None).len() as u64;
            (shard.replication().iter()).for_each(|one| one.count_unsaved(None, &mut unsaved));
        });
        Ok(unsaved.writes)
    }

    /// Begins to make this node the primary of all ranges of which it has replicas.
    pub(super) fn fail_over(&mut self) -> Result<(), CommandError> {
        let view = super::cluster::require(self)?;
        let own = view.own();
        let mut ranges = view.topology().ranges();
        if !ranges.any(|(_, copies)| copies.replicas.contains(&own)) {
            return Err(CommandError::FailoverNotReplica);
        }
        self.submit(AdminRequest::FailOver)
    }

    /// Begins a change of the layout. `fulmar cluster layout` has checked that the keys fit.
    pub(super) fn change_layout(&mut self, layout: Layout) -> Result<(), CommandError> {
        let view = super::cluster::require(self)?;
        let (topology, status) = (view.topology(), view.status());
        if !status.is_serving || status.is_provisional {
            return Err(CommandError::ClusterDown);
        }
        if layout == Layout::Whole && topology.format_level() < FormatLevel::LAYOUTS {
            return Err(CommandError::Other(
                "the layout whole needs format level 3; upgrade all nodes first",
            ));
        }
        if let (Layout::Spread, Some(primary)) = (layout, topology.sole_primary()) {
            if primary != view.own() {
                return Err(CommandError::Other(
                    "send this to the primary, which must check that only database 0 has keys; `fulmar cluster status` shows the primary",
                ));
            }
            let databases = self.stats().shards.databases;
            if let Some(number) = (1..databases.len()).find(|&number| databases[number].keys > 0) {
                return Err(CommandError::script(format!(
                    "ERR database {number} has keys, and a spread cluster has only database 0"
                )));
            }
            // A proposal that is made in the last moment still has to be decided.
            let until = self
                .dispatcher
                .now()
                .cluster_time()
                .plus_ms(2 * OPERATOR_REQUEST_MS);
            self.change_shards(|shard| shard.expect_spread(Some(until)));
        }
        self.submit(AdminRequest::Layout(layout))
    }

    /// What CLUSTER STATUS shows beside the view.
    pub(crate) fn progress(&mut self, now: Now) -> Progress {
        let mut lags = Vec::new();
        let mut counts = Counts::default();
        for shard in self.held_shards() {
            if let Some(tokens) = &mut self.tokens
                && let Some(replication) = tokens.shard(shard).replication()
            {
                counts += replication.counts();
                tokens
                    .shard(shard)
                    .lags(now)
                    .for_each(|lag| add_lag(&mut lags, &lag));
            }
        }
        let Some(nodes) = self.dispatcher.nodes() else {
            return Progress::default();
        };
        let status = nodes.shared().admin.status();
        Progress {
            is_draining: self.process().is_draining(),
            is_failing_over: status.is_failing_over,
            has_step_down: nodes.shared().has_step_down.load(Ordering::Relaxed),
            is_synced: self.process().is_synced(),
            moves: status.moves,
            filling: status.filling.map(|filling| (filling, now.cluster_time())),
            counters: status.counters,
            waiting_for: status.waiting_for,
            outsiders: status.outsiders,
            dead: status.dead,
            writes_behind: status.writes_behind,
            writes_given_up: status.writes_given_up,
            counts,
            inexact_failovers: status.inexact_failovers,
            lags,
            detours: nodes.shared().detours.all(),
            unreachable: nodes.shared().detours.unreachable(),
        }
    }
}

/// Parses REBALANCE [LIMIT count | CANCEL].
pub(super) fn parse_moves(options: &[&[u8]]) -> Result<Moves, CommandError> {
    match options {
        [] => Ok(Moves::default()),
        [word] if word.eq_ignore_ascii_case(b"CANCEL") => Ok(Moves {
            is_paused: true,
            ..Moves::default()
        }),
        [word, count] if word.eq_ignore_ascii_case(b"LIMIT") => {
            let count = parse_i64(count).and_then(|count| u16::try_from(count).ok());
            let count = count.and_then(NonZeroU16::new);
            Ok(Moves {
                is_paused: false,
                learners_per_node_max: Some(count.ok_or(CommandError::NotAnInteger)?),
            })
        }
        _ => Err(CommandError::Syntax),
    }
}

/// Adds the lag of one core of a follower to that of its other cores.
fn add_lag(lags: &mut Vec<NodeLag>, lag: &Lag) {
    let node = lag.follower.core.node;
    let place = lags.iter().position(|one| one.node == node);
    let place = place.unwrap_or_else(|| {
        lags.push(NodeLag {
            node,
            disconnected: 0,
            ranges: 0,
            incomplete: 0,
            entries: 0,
            bytes: 0,
            ms: 0,
        });
        lags.len() - 1
    });
    let sum = &mut lags[place];
    sum.disconnected += usize::from(!lag.is_connected);
    sum.ranges += lag.ranges;
    sum.incomplete += lag.incomplete;
    sum.entries += lag.entries;
    sum.bytes += lag.bytes;
    sum.ms = sum.ms.max(lag.ms);
}
