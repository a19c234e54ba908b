//! Moves connections to other cores: to the one whose shard they use, or where [`spread`](super::spread) wants them.
//!
//! A connection moves while it has no work in progress: its receive is cancelled, and the other core starts a new one.

use super::Core;
use super::arrivals::Arrival;
use crate::client::service::Service;
use crate::connection::{Connection, Progress};
use crate::host::{Backend, ConnectionId};
use crate::process::core_handle::CoreHandle;
use crate::session::affinity::READS_MIN;

/// The most connections that one core moves per tick, for each of the two reasons.
pub(super) const MOVES_PER_TICK: usize = 64;
/// Any core can take this many reads in a tick.
const LIGHT_READS: u64 = 1_000;

impl<B: Backend> Core<'_, B> {
    /// To be called at a tick.
    pub(super) fn move_connections(&mut self) {
        // Those that could not move within a tick stay on this core.
        for id in std::mem::take(&mut self.moving) {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.moves_to = None;
                self.settle(id);
            }
        }
        self.handle.set_reads(std::mem::take(&mut self.reads_count));
        self.move_to_shards();
        self.spread();
    }

    fn move_to_shards(&mut self) {
        let mut misplaced = std::mem::take(&mut self.dispatcher.wakeups.misplaced);
        misplaced.sort_unstable();
        let cores = &self.process.cores[..self.process.serving()];
        for seen in misplaced
            .chunk_by(|one, other| one == other)
            .take(MOVES_PER_TICK)
        {
            let ((id, shard), reads) = (seen[0], u64::from(READS_MIN) * seen.len() as u64);
            let Some(target) = cores.get(shard.index()) else {
                continue;
            };
            // If all clients read one key, its core would otherwise get all of their network traffic.
            let mean = cores.iter().map(CoreHandle::reads).sum::<u64>() / cores.len() as u64;
            let reads_max = (mean + mean / 4).max(self.handle.reads()).max(LIGHT_READS);
            if target.reads() + reads <= reads_max && self.begin_move(id, shard.index()) {
                target.set_reads(target.reads() + reads);
                self.handle
                    .set_reads(self.handle.reads().saturating_sub(reads));
            }
        }
    }

    /// Has a connection moved as soon as it has no work in progress; false if it must stay.
    pub(super) fn begin_move(&mut self, id: ConnectionId, core: usize) -> bool {
        let Some(connection) = self.connections.get_mut(id).filter(|one| one.may_move()) else {
            return false;
        };
        connection.moves_to = Some(core);
        self.moving.push(id);
        self.settle(id);
        true
    }

    /// Moves a connection without work in progress to another core.
    pub(super) fn move_away(&mut self, id: ConnectionId, core: usize) {
        let connection = self.connections.remove(id);
        let mut connection = connection.expect("who settles it has found it");
        self.network.release(connection.fd(), id);
        connection.leave_core(&mut self.dispatcher);
        self.send_to(core, Arrival::Moved(connection));
    }

    /// Continues with a connection of another core.
    pub(super) fn take_over(&mut self, connection: Box<Connection>) {
        let is_link = matches!(connection.service(), Service::InboundNode);
        let id = self.connections.insert(|id| {
            let mut connection = connection;
            connection.join_core(id, &mut self.dispatcher);
            connection
        });
        if self.draining_ticks.is_some()
            && let Some(connection) = self.connections.get_mut(id)
        {
            let progress = connection.finish(&mut self.dispatcher, &mut self.pool);
            return self.follow(id, progress);
        }
        if is_link {
            self.inbound.push(id);
        }
        // It may have input already: frames behind a greeting, or commands that have rested.
        self.follow(id, Progress::Again);
    }
}
