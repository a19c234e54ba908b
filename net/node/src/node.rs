//! A node as its host sees it: it makes the cores, and can be asked to stop.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use fulmar_cluster::ShardIndex;
use fulmar_cluster::replication::Unsaved;
use fulmar_commands::table::CommandId;
use fulmar_shard::Account;
use fulmar_shard::Shard;

use crate::cluster::map::view::ClusterView;
use crate::control::Parts as ControlParts;
use crate::control::drain_report::report_drain;
use crate::core::{Arrivals, Core, Listener};
use crate::host::Backend;
use crate::locks::lock;
use crate::process::Process;
use crate::report::collect::{cluster_view, node_stats};
use crate::report::facts::NodeStats;
use crate::shards::token::Tokens;

/// One process of Fulmar. [`Boot`](crate::boot::Boot) makes it.
pub struct Node {
    pub(crate) process: Process,
    arrivals: Arrivals,
    /// Until the control thread takes it.
    control: Mutex<Option<ControlParts>>,
}

impl Node {
    pub(crate) fn new(process: Process, control: Option<ControlParts>) -> Self {
        Self {
            arrivals: Arrivals::new(process.cores.len()),
            control: Mutex::new(control),
            process,
        }
    }

    /// Makes the event loop of this index, which begins to accept connections. To be called once for each of the
    /// configuration's [threads](crate::Config::threads_count). Only the control thread listens for other nodes.
    pub fn core<B: Backend>(
        &self,
        index: usize,
        network: B,
        listeners: Vec<Listener>,
    ) -> Core<'_, B> {
        let control = lock(&self.control).take_if(|_| index == self.process.cores.len());
        Core::new(
            &self.process,
            index,
            network,
            listeners,
            &self.arrivals,
            control,
        )
    }

    /// Begins to stop. In a cluster, other nodes first take over this node's ranges, for which it waits up to its
    /// drain time-out.
    pub fn leave(&self) {
        self.process.leave();
    }

    /// Accepts no more connections, answers all commands that have arrived, and ends all cores.
    pub fn stop(&self) {
        self.process.stop();
    }

    /// The same without a last snapshot.
    pub fn abort(&self) {
        self.process.snapshots.skip_last();
        self.process.stop();
    }

    /// Whether it is loading a snapshot.
    pub fn is_loading(&self) -> bool {
        self.process.snapshots.is_loading()
    }

    /// If it stops because its snapshot's protected keys don't fit: the number of shards with which they did.
    pub fn wanted_shards(&self) -> Option<u16> {
        self.process.snapshots.wanted_shards.get().copied()
    }

    /// Whether its last snapshot could not be written. The cores must have ended.
    pub fn has_failed_to_save(&self) -> bool {
        self.process.snapshots.has_last_failed()
    }

    /// Whether it stops because its cluster knows a later start of the same node.
    pub fn is_superseded(&self) -> bool {
        (self.process.cluster.as_ref())
            .is_some_and(|shared| shared.is_superseded.load(Ordering::Relaxed))
    }

    /// Whether its cores are ending.
    pub fn is_stopping(&self) -> bool {
        self.process.is_stopping()
    }

    /// How often all cores have executed a command.
    pub fn calls_count(&self, id: CommandId) -> u64 {
        let cores = self.process.cores.iter();
        cores.map(|core| core.commands.calls_count(id)).sum()
    }

    /// Its statistics, which are up to a tick old.
    pub fn stats(&self) -> NodeStats {
        node_stats(&self.process)
    }

    /// Whether a script runs that has outlasted its first time slice.
    pub fn has_long_script(&self) -> bool {
        self.process.scripts.watchdog.has_scripts()
    }

    /// Whether a long command or script runs.
    pub fn has_long_command(&self) -> bool {
        self.process.total(|counters| &counters.long_commands) > 0
    }

    /// The memory that no shard and no buffer has taken, as far as the default share may have it.
    pub fn free_bytes(&self) -> usize {
        let (shares, default) = (
            self.process.budget.shares(),
            fulmar_engine::ShareId::DEFAULT,
        );
        let room = shares[default]
            .bytes_max
            .saturating_sub(shares.usage().bytes_of(default));
        self.process
            .budget
            .available()
            .max(0)
            .unsigned_abs()
            .min(room)
    }

    /// The time by its own clock.
    pub fn time(&self) -> fulmar_engine::Time {
        fulmar_engine::Time(self.process.host.boot_ms())
    }

    /// Whether the node's reserve, or that of the default share, has at most one page left for clients.
    pub fn lacks_reserve(&self) -> bool {
        let (budget, default) = (&self.process.budget, fulmar_engine::ShareId::DEFAULT);
        let shares = budget.shares();
        let of_share = (shares.usage().reserve_start(default))
            .max(shares[default].bytes_max)
            .saturating_add(shares[default].reserve_bytes)
            .saturating_sub(shares.usage().bytes_of(default));
        let of_node = budget
            .reserve_bytes()
            .saturating_sub(budget.margin_bytes())
            .saturating_add_signed(budget.available());
        of_node.min(of_share) < 2 * fulmar_engine::limits::PAGE_BYTES
    }

    /// The memory of its connections and links.
    pub fn connection_bytes(&self) -> u64 {
        self.process.total(|counters| &counters.connection_bytes)
    }

    /// What takes memory beside the items.
    pub fn buffer_bytes(&self) -> Vec<(&'static str, usize)> {
        Account::ALL
            .map(|(account, name)| (name, self.process.budget.bytes_of(account)))
            .to_vec()
    }

    /// The cluster as this node sees it, once it has one.
    pub fn cluster(&self) -> Option<Arc<ClusterView>> {
        cluster_view(&self.process)
    }

    /// What `status` says that it is waiting for.
    pub fn waiting_for(&self) -> Option<String> {
        self.process.cluster.as_ref()?.admin.status().waiting_for
    }

    /// Whether it is leaving its ranges to members with more memory.
    pub fn is_stepping_down(&self) -> bool {
        (self.process.cluster.as_ref())
            .is_some_and(|shared| shared.is_stepping_down.load(Ordering::Relaxed))
    }

    /// How many merges it has yet to send.
    pub fn merges_count(&self) -> u64 {
        self.process.merges_count()
    }

    /// Takes a shard's token, unless a core has it. No core can use the shard until the result is dropped.
    pub fn take_shard(&self, index: ShardIndex) -> Option<TakenShard<'_>> {
        let mut tokens = Tokens::of_guest(&self.process.shards);
        tokens
            .try_take(index)
            .then_some(TakenShard { tokens, index })
    }

    /// Logs and returns what a drain could not hand over, if anything. The cores must have ended.
    pub fn report_drain(&self) -> Option<Unsaved> {
        report_drain(&self.process)
    }
}

/// A shard whose token is held outside of the cores.
pub struct TakenShard<'n> {
    tokens: Tokens<'n>,
    index: ShardIndex,
}

impl TakenShard<'_> {
    /// The shard.
    pub fn get(&mut self) -> &mut Shard {
        self.tokens.shard(self.index)
    }
}
