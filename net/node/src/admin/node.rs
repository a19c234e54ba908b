//! What commands of the connection need to know about the process.

use std::sync::Arc;

use fulmar_commands::acl::Users;
use fulmar_commands::server::{FunctionCommand, PubSubCommand, ScriptCommand};
use fulmar_commands::table::CommandId;
use fulmar_engine::Time;
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::Now;

use super::operate::Operation;
use super::{Failover, NotChangeable};
use crate::client::state::{ClientState, Subscriptions};
use crate::cluster::map::status::Progress;
use crate::cluster::map::view::ClusterView;
use crate::config::change::ConfigChange;
use crate::report::facts::{NodeConfig, NodeFacts, NodeStats};
use crate::snapshots::stats::Persistence;
use crate::stats::commands::Durations;
use crate::stats::slow_log::SlowLog;
use crate::users::acl_log::AclLog;

/// The process that serves a connection.
///
/// Its methods are called only for commands like HELLO, INFO, CONFIG, CLUSTER and CLIENT LIST, not for each
/// request. Their results may be slightly outdated.
pub trait Node {
    /// Stops the process as SIGTERM does, or without handing over its ranges.
    fn shut_down(&mut self, _is_now: bool, _saves: bool) {}

    /// The state of its snapshots.
    fn persistence(&self) -> Persistence {
        Persistence::default()
    }

    /// Begins a snapshot.
    ///
    /// # Errors
    /// It has none.
    fn request_snapshot(&mut self) -> Result<(), CommandError> {
        Err(CommandError::Other("snapshots are a server's alone"))
    }

    /// Pauses its writes for a while, and returns how many have not reached a replica.
    ///
    /// # Errors
    /// It has no cluster or no snapshots.
    fn freeze(&mut self) -> Result<u64, CommandError> {
        Err(CommandError::ClusterDisabled)
    }

    /// Properties of the process.
    fn facts(&self) -> NodeFacts;

    /// The index of the core that serves the connection, and the number of cores.
    fn core(&self) -> [u16; 2] {
        [0, 1]
    }

    /// The configuration.
    fn config(&self) -> NodeConfig;

    /// Statistics, summed over shards and cores.
    fn stats(&mut self) -> NodeStats;

    /// The users and their rights.
    fn users(&self) -> Arc<Users> {
        Arc::default()
    }

    /// Changes the users on all cores, if `change` succeeds.
    ///
    /// # Errors
    /// Those of `change`.
    fn change_users(
        &mut self,
        change: &mut dyn FnMut(&mut Users) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        change(&mut Users::default())
    }

    /// Replaces the users by those of the configured file.
    ///
    /// # Errors
    /// The reply. Nothing has changed then.
    fn load_users(&mut self) -> Result<(), CommandError> {
        Err(CommandError::AclNoFile)
    }

    /// Writes the users to the configured file.
    ///
    /// # Errors
    /// The reply.
    fn save_users(&mut self) -> Result<(), CommandError> {
        Err(CommandError::AclNoFile)
    }

    /// Calls `act` with the log of refused commands.
    fn with_acl_log(&mut self, act: &mut dyn FnMut(&mut AclLog)) {
        act(&mut AclLog::default());
    }

    /// An unpredictable random number.
    fn random(&mut self) -> u64;

    /// Calls `visit` with every connected client, including the one that asks.
    fn visit_clients(&mut self, visit: &mut dyn FnMut(&ClientState));

    /// Answers SCRIPT and its subcommands.
    fn answer_script(&mut self, command: &ScriptCommand<'_>, reply: &mut dyn ReplySink) {
        let _ = command;
        reply.error(&CommandError::script(
            "ERR scripts are run by a server alone",
        ));
    }

    /// Answers FUNCTION and its subcommands.
    ///
    /// # Errors
    /// The reply.
    fn answer_function(
        &mut self,
        command: &FunctionCommand<'_>,
        client: &ClientState,
        reply: &mut dyn ReplySink,
    ) -> Result<(), CommandError> {
        let _ = (command, client, reply);
        Err(CommandError::Other("functions are run by a server alone"))
    }

    /// Answers commands on channels, and updates the number of subscriptions in `client`.
    ///
    /// # Errors
    /// The reply, or the last one if others were written already.
    fn answer_pubsub(
        &mut self,
        command: &PubSubCommand<'_>,
        client: &mut ClientState,
        reply: &mut dyn ReplySink,
    ) -> Result<(), CommandError> {
        let _ = (command, client, reply);
        Err(CommandError::script("ERR channels are a server's alone"))
    }

    /// Ends all subscriptions of a client.
    fn end_subscriptions(&mut self, client: &mut ClientState) {
        client.subscriptions = Subscriptions::default();
    }

    /// Starts or stops to send a client the commands of others, as its `is_monitor` says.
    fn set_monitor(&mut self, client: &ClientState) {
        let _ = client;
    }

    /// Whether there is a client with this id.
    fn is_connected(&mut self, id: u64) -> bool {
        let _ = id;
        false
    }

    /// Applies the changed `tracking` of a client.
    fn track(&mut self, client: &ClientState) {
        let _ = client;
    }

    /// Closes the connections of the clients for which `is_meant` is true; returns their number.
    fn kill_clients(&mut self, is_meant: &dyn Fn(&ClientState) -> bool) -> usize {
        let _ = is_meant;
        0
    }

    /// Ends the blocking command of the client with this id; false if it has none.
    fn unblock_client(&mut self, id: u64, with_error: bool) -> bool {
        let _ = (id, with_error);
        false
    }

    /// Pauses the commands of clients until this time, or only their writes if the flag is set; `None`: ends
    /// the pause.
    fn pause_clients(&mut self, until: Option<(Time, bool)>) {
        let _ = until;
    }

    /// Makes all changes or none.
    ///
    /// # Errors
    /// The first change that can't be made while the server runs. Nothing has changed then.
    fn change_config(&mut self, changes: &[ConfigChange]) -> Result<(), NotChangeable>;

    /// Sets all counts of events to zero.
    fn reset_stats(&mut self);

    /// Calls `act` with the slow log.
    fn with_slow_log(&mut self, act: &mut dyn FnMut(&mut SlowLog)) {
        act(&mut SlowLog::default());
    }

    /// A histogram of the time that a command's calls took.
    fn durations(&self, id: CommandId) -> Durations {
        let _ = id;
        Durations::default()
    }

    /// The latest view of the cluster; `None` without a cluster.
    fn cluster(&self) -> Option<Arc<ClusterView>> {
        None
    }

    /// The reply to cluster commands if [`cluster`](Self::cluster) returns `None`.
    fn without_cluster(&self) -> CommandError {
        CommandError::ClusterDisabled
    }

    /// Calls `visit` with the live keys of a slot on this node until it returns `false`; see
    /// [`visit_slot`](super::visit_slot). Only called in a cluster.
    ///
    /// # Errors
    /// [`CommandError::TryAgain`] if the slot's shard is in use; `visit` was not called then.
    fn visit_slot(
        &mut self,
        slot: u16,
        now: Now,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<(), CommandError> {
        let _ = (slot, now, visit);
        Err(CommandError::TryAgain)
    }

    /// Starts an operation. Only called in a cluster.
    ///
    /// # Errors
    /// The reply instead of OK.
    fn operate(&mut self, operation: Operation) -> Result<(), CommandError> {
        let _ = operation;
        Err(CommandError::ClusterDisabled)
    }

    /// What CLUSTER STATUS shows beside the view. Only called in a cluster.
    fn progress(&mut self, now: Now) -> Progress {
        let _ = now;
        Progress::default()
    }

    /// Starts to make this node the primary of all ranges of which it has replicas.
    ///
    /// # Errors
    /// The reply instead of OK.
    fn fail_over(&mut self, how: Failover) -> Result<(), CommandError> {
        let _ = how;
        Err(CommandError::FailoverNotReplica)
    }
}
