//! Executes commands on shards: this core's and those of other cores, here or by message.
//!
//! ```text
//! one shard, token free:   take the token, execute, continue                 (borrow)
//! another core's, taken or in use: reserve the reply's place, add the command to that core's batch
//! own shard lent:          the connection tries again next turn
//! several shards:          take all tokens or none; if none, try again next turn
//! ```
//!
//! Batches are executed by this core or by the shard's own; see `batches`.
//!
//! Nothing here blocks. Sending a batch needs a credit (at most `BATCHES_IN_FLIGHT_MAX` per core). Without
//! one, a full batch makes connections wait.

mod batches;
mod cleanups;
mod long_scripts;
mod memory;
mod stats;
mod upkeep;
mod wakeups;

use std::rc::Rc;

use fulmar_cluster::{self as cluster, ShardIndex};
use fulmar_commands::execute;
use fulmar_commands::table::{CommandId, CommandSpec, Scope};
use fulmar_engine::{Database, Key};
use fulmar_protocol::node::Encoder as NodeEncoder;
use fulmar_protocol::resp::Encoder;
use fulmar_protocol::{CommandError, http};
use fulmar_shard::{
    Access, Now, Outcome as Executed, Placement, Shard, ShardMask, Single, ValueSink,
};

use self::batches::Outboxes;
pub(crate) use self::cleanups::{Cleanup, Cleanups};
pub(crate) use self::long_scripts::{LongScript, LongScripts, Origin, RestOfQueue};
pub(crate) use self::memory::Memory;
pub(crate) use self::stats::Measured;
use self::stats::Stopwatch;
use self::upkeep::{AppliedSettings, shard_bytes};
pub(crate) use self::wakeups::Wakeups;
use super::held_shards::HeldShards;
use super::message::{Keep, ReplyForm};
use super::token::Tokens;
use crate::admin::ClientState;
use crate::config::Dispatch;
use crate::connection::output::Output;
use crate::connection::replies::Replies;
use crate::forward::forwards::FORWARD_MS_MAX;
use crate::forward::remote_nodes::RemoteNodes;
use crate::host::Bug;
use crate::host::clock::TurnClock;
use crate::host::{ConnectionId, Host};
use crate::process::cluster::ControlMessage;
use crate::process::view::Owner;
use crate::process::{Counters, Process};
use crate::push::pubsub::publisher::Publisher;
use crate::script::CoreScripts;

/// The most pending replies of one connection.
pub(crate) const PENDING_REPLIES_MAX: usize = 128;
/// The most bytes of replies that wait behind a pending one.
pub(crate) const BLOCKED_BYTES_MAX: usize = 64 * 1_024;

/// The most steps of TLS handshakes in a turn; each takes up to a millisecond.
const HANDSHAKES_PER_TURN: u32 = 2;

/// The result of trying to execute a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It was answered, or sent to another core.
    Done,
    /// A token is taken: try again next turn.
    Busy,
    /// Too many commands are waiting for other cores: try again after a reply.
    Wait,
    /// Clients are paused: try again at the next tick.
    Later,
    /// The state of the cluster does not allow it now: try again when that has changed, or after a while.
    Park,
}

/// A command whose keys are all in one shard, with that shard and its first key.
pub(crate) struct Routed<'k> {
    pub(crate) id: CommandId,
    pub(crate) shard: ShardIndex,
    pub(crate) key: Key<'k>,
    pub(crate) access: Access,
    pub(crate) form: ReplyForm,
    pub(crate) connection: ConnectionId,
}

/// A core's access to all shards.
pub(crate) struct Dispatcher<'n> {
    process: &'n Process,
    own: ShardIndex,
    clock: TurnClock<'n>,
    pub(crate) scripts: Rc<CoreScripts<'n>>,
    outboxes: Outboxes,
    pub(crate) cleanups: Cleanups<'n>,
    pub(crate) memory: Memory<'n>,
    pub(crate) wakeups: Wakeups,
    pub(crate) long_scripts: LongScripts<'n>,
    /// The other nodes, if this one belongs to a cluster.
    nodes: Option<Box<RemoteNodes<'n>>>,
    applied: AppliedSettings,
    stopwatch: Stopwatch,
    /// Only this core serves clients, so no other needs its shard.
    is_only_one: bool,
    /// The steps of TLS handshakes that are left in this turn.
    handshakes_left: u32,
    /// The last turn could not send all writes to copies on other nodes.
    has_unsent_writes: bool,
}

impl<'n> Dispatcher<'n> {
    pub(crate) fn new(process: &'n Process, index: usize) -> Self {
        let own = ShardIndex(u16::try_from(index).expect("at most 1,024 shards"));
        let config = &process.config;
        Self {
            process,
            own,
            clock: TurnClock::new(&*process.host),
            scripts: Rc::new(CoreScripts::new(&process.scripts, &*process.host)),
            outboxes: Outboxes::new(process.cores.len()),
            cleanups: Cleanups::new(process),
            memory: Memory::new(process, own),
            wakeups: Wakeups::default(),
            long_scripts: LongScripts::default(),
            nodes: process.cluster.as_ref().map(|shared| {
                let value_bytes_max = config.value_bytes_max;
                let mut nodes = RemoteNodes::new(shared, own, config.shards, value_bytes_max);
                nodes.keep_hot_copies(config.hot_copy_ms, shard_bytes(process), process.hasher);
                Box::new(nodes)
            }),
            applied: AppliedSettings::new(config),
            stopwatch: Stopwatch::default(),
            is_only_one: false,
            handshakes_left: 0,
            has_unsent_writes: false,
        }
    }

    /// The other nodes, if this one belongs to a cluster.
    #[inline]
    pub(crate) fn nodes(&self) -> Option<&RemoteNodes<'n>> {
        self.nodes.as_deref()
    }

    #[inline]
    pub(crate) fn nodes_mut(&mut self) -> Option<&mut RemoteNodes<'n>> {
        self.nodes.as_deref_mut()
    }

    /// The epoch of the current topology; 0 without one.
    pub(crate) fn epoch(&self) -> cluster::Epoch {
        self.nodes().map_or(cluster::Epoch(0), RemoteNodes::epoch)
    }

    pub(crate) fn process(&self) -> &'n Process {
        self.process
    }

    pub(crate) fn host(&self) -> &'n dyn Host {
        &*self.process.host
    }

    #[inline]
    pub(crate) fn has_bug(&self, bug: Bug) -> bool {
        self.process.sabotage.has(bug)
    }

    /// The index of this core.
    pub(crate) fn core(&self) -> usize {
        self.own.index()
    }

    pub(crate) fn publisher(&self) -> Publisher<'n> {
        Publisher {
            process: self.process,
            core: self.core(),
        }
    }

    pub(crate) fn counters(&self) -> &'n Counters {
        &self.process.cores[self.own.index()].counters
    }

    pub(crate) fn placement(&self) -> Placement<'n> {
        Placement {
            homes: &self.process.homes,
            hasher: self.process.hasher,
            range_of: self.process.config.range_of(),
        }
    }

    #[inline]
    pub(crate) fn now(&self) -> Now {
        self.clock.now()
    }

    // --- one turn ---

    pub(crate) fn start_turn(&mut self) {
        self.clock.read();
        self.handshakes_left = HANDSHAKES_PER_TURN;
        self.is_only_one = self.process.serving() == 1;
        if let Some(nodes) = &mut self.nodes {
            nodes.start_turn(self.clock.now().cluster_time());
        }
        if !self.cleanups.is_empty() {
            self.cleanups.resume();
        }
    }

    /// Whether a step of a TLS handshake can be done in this turn; this counts it.
    pub(crate) fn takes_handshake(&mut self) -> bool {
        let has_time = self.handshakes_left > 0;
        self.handshakes_left -= u32::from(has_time);
        has_time
    }

    /// Whether something must be tried again in the next turn.
    pub(crate) fn has_work(&self) -> bool {
        !self.cleanups.is_empty() || self.has_unsent_writes || self.long_scripts.have_work()
    }

    // --- single shards ---

    /// Whether this core may execute a command for `shard` itself, if its token is free: not while the
    /// shard's own core is busy.
    #[inline]
    pub(crate) fn may_use(&self, shard: ShardIndex) -> bool {
        let is_free = || self.is_only_one || self.process.cores[shard.index()].is_in_kernel();
        shard == self.own || self.process.config.dispatch == Dispatch::Borrow && is_free()
    }

    /// The same for a connection's next command. If an earlier one went to another core, this one must follow
    /// it, so that commands for the same shard keep their order.
    #[inline]
    pub(crate) fn runs_in_place(&self, shard: ShardIndex, output: &Output) -> bool {
        shard == self.own || output.pending_count() == 0 && self.may_use(shard)
    }

    /// Executes a command on one shard, or sends it to the shard's core.
    #[inline]
    pub(crate) fn run(
        &mut self,
        routed: &Routed<'_>,
        args: &[&[u8]],
        tokens: &mut Tokens<'n>,
        output: &mut Output,
    ) -> Outcome {
        let is_own = routed.shard == self.own;
        let in_place = self.runs_in_place(routed.shard, output);
        if in_place && tokens.try_take(routed.shard) {
            if !is_own {
                self.counters().borrows.add(1);
            }
            let shard = tokens.shard(routed.shard);
            if self.nodes.is_some() {
                let can_serve = |range| shard.can_serve(range, routed.access);
                let mut others = routed.id.spec().keys_in(args).skip(1);
                if !can_serve(routed.key.range())
                    || !others.all(|key| can_serve(cluster::Range::of(key).index()))
                {
                    if shard.writes_paused_ms(self.now()) < FORWARD_MS_MAX {
                        return Outcome::Park;
                    }
                    self.refuse(
                        routed.id,
                        &CommandError::TryAgain,
                        routed.form,
                        output.replies(),
                    );
                    return Outcome::Done;
                }
                if !is_own && routed.access == Access::Write {
                    self.note_written(routed.shard);
                }
            }
            let shard = tokens.shard(routed.shard);
            let form = self.with_keep(routed.form, || routed.key, shard);
            let mut shards = Single::new(shard, Some(routed.key), self.placement());
            let executed = with_sink(form, output.replies(), |sink| {
                execute(
                    routed.id.spec(),
                    fulmar_protocol::command::Argv { args, staged: &[] },
                    &mut [],
                    &mut shards,
                    self.now(),
                    sink,
                )
            });
            self.count(routed.id, executed);
            return Outcome::Done;
        }
        if is_own && tokens.is_blocked(self.own) {
            self.refuse(
                routed.id,
                &CommandError::Busy,
                routed.form,
                output.replies(),
            );
            return Outcome::Done;
        }
        if is_own {
            return Outcome::Busy;
        }
        if in_place {
            self.counters().borrows_failed.add(1);
        }
        self.add_to_batch(routed, args, output)
    }

    /// Answers a command with an error instead of executing it.
    #[cold]
    pub(crate) fn refuse(
        &mut self,
        id: CommandId,
        error: &CommandError,
        form: ReplyForm,
        out: &mut Replies,
    ) {
        with_sink(form, out, |sink| sink.error(error));
        self.count(id, Executed::Failed);
    }

    /// The form of a reply. If another node asks whether it may reuse the reply, `shard` decides it.
    #[inline]
    fn with_keep<'k>(
        &self,
        form: ReplyForm,
        key: impl FnOnce() -> Key<'k>,
        shard: &mut Shard,
    ) -> ReplyForm {
        match form {
            ReplyForm::Node {
                request,
                version,
                keep: Keep::Asked { copy_reads },
            } => {
                let ms_max = self.process.tuning.hot_copy_ms();
                let ms = shard.keep_ms(&key(), copy_reads, ms_max, self.now());
                ReplyForm::Node {
                    request,
                    version,
                    keep: ms.map_or(Keep::No, |ms| Keep::For { ms }),
                }
            }
            form => form,
        }
    }

    // --- several shards ---

    /// Whether this node has all of these keys, as far as it knows.
    pub(crate) fn owns_all(&self, spec: &CommandSpec, args: &[&[u8]], allows_stale: bool) -> bool {
        let Some(view) = self.nodes().and_then(RemoteNodes::view) else {
            return false;
        };
        spec.keys_in(args).all(|key| {
            let range = cluster::Range::of(key);
            view.owner(range) == Owner::Own || allows_stale && view.is_replica(range)
        })
    }

    /// Whether the shards of these keys, whose tokens are held, allow a command on them. Notes which shards
    /// it writes to.
    pub(crate) fn may_execute(
        &mut self,
        spec: &CommandSpec,
        args: &[&[u8]],
        allows_stale: bool,
        tokens: &mut Tokens<'n>,
    ) -> bool {
        if self.nodes.is_none() {
            return true;
        }
        let access = spec.access(allows_stale);
        let placement = self.placement();
        for key in spec.keys_in(args) {
            let range = cluster::Range::of(key);
            let home = placement.homes.home(range);
            if !tokens.shard(home).can_serve(range.index(), access) {
                return false;
            }
            if access == Access::Write {
                self.note_written(home);
            }
        }
        if spec.is_write() && matches!(spec.scope, Scope::AllShards | Scope::Script) {
            for shard in (0..self.process.config.shards).map(ShardIndex) {
                // A script may need only some of the shards.
                if !tokens.holds(shard) {
                    continue;
                }
                if !tokens.shard(shard).can_write_all() {
                    return false;
                }
                self.note_written(shard);
            }
        }
        true
    }

    /// Whether writes have been paused for so long that clients must be told to try again. The pause
    /// continues.
    pub(crate) fn are_writes_paused_too_long(&self, tokens: &mut Tokens<'n>) -> bool {
        let mut shards = (0..self.process.config.shards).map(ShardIndex);
        shards.any(|shard| {
            tokens.holds(shard)
                && tokens.shard(shard).writes_paused_ms(self.now()) >= FORWARD_MS_MAX
        })
    }

    /// Sends the writes of this core's shard to their copies on other nodes.
    pub(crate) fn replicate(&mut self) {
        let Some(nodes) = &mut self.nodes else {
            return;
        };
        let mut tokens = Tokens::new(&self.process.shards);
        self.has_unsent_writes =
            !tokens.try_take(self.own) || nodes.replicate(tokens.shard(self.own), self.clock.now());
    }

    /// Passes a message of another node's coordinator to the first core.
    pub(crate) fn send_to_control(&mut self, message: ControlMessage) {
        if let Some(nodes) = &self.nodes {
            nodes.shared().enqueue(message);
            self.wakeups.has_sent_to_control = true;
        }
    }

    /// A shard has writes to replicate: its core is informed at the end of the turn.
    pub(crate) fn note_written(&mut self, shard: ShardIndex) {
        if shard != self.own && !self.wakeups.written.contains(&shard) {
            self.wakeups.written.push(shard);
        }
    }

    /// The shards of these tokens, in the first database. The rights of `client` limit scripts.
    pub(crate) fn shards<'t>(
        &self,
        tokens: &'t mut Tokens<'n>,
        client: Option<&'t ClientState>,
    ) -> HeldShards<'t, 'n> {
        HeldShards {
            tokens,
            scripts: Rc::clone(&self.scripts),
            placement: self.placement(),
            databases: self.process.config.selectable(),
            database: Database::FIRST,
            publisher: self.publisher(),
            client,
            allows_stale: false,
            scan_part: fulmar_shard::ScanPart::ALL,
            may_suspend: false,
            long_since_us: None,
            suspended: None,
        }
    }

    /// Takes all of `shards` or none.
    pub(crate) fn try_take_all(&self, tokens: &mut Tokens<'n>, shards: &ShardMask) -> bool {
        let taken = tokens.try_take_all(shards.iter());
        if !taken {
            self.counters().borrows_failed.add(1);
            let are_several = shards.iter().nth(1).is_some();
            if are_several && shards.iter().any(|shard| tokens.is_held_long(shard)) {
                self.process.scripts.watchdog.mark_starving(self.host());
            }
        }
        taken
    }
}

/// Calls `reply` with an encoder for this form.
#[inline]
pub(crate) fn with_sink<R>(
    form: ReplyForm,
    out: &mut Replies,
    reply: impl FnOnce(&mut dyn ValueSink) -> R,
) -> R {
    match form {
        ReplyForm::Resp(version) => reply(&mut out.sink(version)),
        ReplyForm::Http(form) => reply(&mut http::Encoder::new(form, &mut out.bytes)),
        ReplyForm::Node {
            request,
            version,
            keep,
        } => {
            let mut encoder = NodeEncoder::new(&mut out.bytes);
            let mut frame = encoder.reply_in_place(request, keep.ms());
            let result = reply(&mut Encoder::new(frame.payload(), version));
            frame.finish();
            result
        }
    }
}
