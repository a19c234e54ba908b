//! Executes commands on shards: this core's and those of other cores, here or by message.
//!
//! ```text
//! one shard, token free:   take the token, execute, continue                 (borrow)
//! another core's, taken or in use: reserve the reply's place, add the command to that core's batch
//! own shard lent:          the connection queues for it
//! several shards:          take all tokens or none; if none, queue for all. Simple commands are split instead
//! ```
//!
//! Batches are executed by this core or by the shard's own; see `batches`.
//!
//! Nothing here blocks. Sending a batch needs a credit (at most `BATCHES_IN_FLIGHT_MAX` per core). Without
//! one, a full batch makes connections wait.

mod batches;
mod cleanups;
mod collected_room;
mod compression;
pub(crate) mod confirmations;
mod cuts;
pub(crate) mod fanout;
pub(crate) mod fiber;
pub(crate) mod flash;
pub(crate) mod halt;
mod handshakes;
pub(crate) mod held_shards;
mod leases;
pub(crate) mod locks;
pub(crate) mod long_commands;
mod memory;
mod own_copies;
mod parts;
pub(crate) mod prepare;
mod publisher;
mod queueing;
pub(crate) mod receipts;
pub(crate) mod replica_room;
mod replicas;
pub(crate) mod returned;
mod room;
pub(crate) mod script;
mod shard_work;
mod stats;
mod sync_pacer;
mod time_slice;
mod upkeep;
pub(crate) mod waits;
mod wakeups;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use fulmar_cluster::replication::WriteId;
use fulmar_cluster::{self as cluster, ShardIndex};
use fulmar_commands::execute;
use fulmar_commands::table::{CommandId, CommandSpec, Flags};
use fulmar_engine::{Database, Key, ShareSet};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;
use fulmar_shard::{
    Access, Bug, LEASED_BYTES_MIN, Now, Outcome, Placement, ScanPart, ShardSet, Single,
    StagedChain, Waiter, Writes,
};

use self::batches::Outboxes;
pub(crate) use self::cleanups::Cleanups;
use self::halt::{Attempt, Event};
use self::held_shards::HeldShards;
pub(crate) use self::long_commands::{CommandOrigin, LongCommand, LongCommands, RestOfQueue};
pub(crate) use self::memory::Memory;
use self::prepare::Ready;
use self::publisher::Publisher;
pub(crate) use self::replicas::HeldReply;
use self::shard_work::ShardWorker;
use self::stats::note_long_reply;
use self::upkeep::shard_bytes;
pub(crate) use self::wakeups::Wakeups;
use crate::client::state::ClientState;
use crate::cluster::map::endpoint::Endpoint;
use crate::cluster::view::View;
use crate::config::Dispatch;
use crate::flash::DiskQueue;
use crate::forward::remote_nodes::RemoteNodes;
use crate::host::clock::TurnClock;
use crate::host::{ConnectionId, Host};
use crate::hot::copies::Copies;
use crate::process::Process;
use crate::process::core_handle::CoreHandle;
use crate::script::CoreScripts;
use crate::shards::contenders::Contenders;
use crate::shards::latches::{Signal, Taker};
use crate::shards::message::Request;
use crate::shards::token::Tokens;
use crate::stats::counters::Counters;
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::output::Output;
use crate::wire::replies::Replies;

/// The most pending replies of one connection.
pub(crate) const PENDING_REPLIES_MAX: usize = 128;
/// The most bytes of replies that wait behind a pending one.
pub(crate) const BLOCKED_BYTES_MAX: usize = 64 * 1_024;

/// A command on data, as the core that executes it needs it.
///
/// Functions that are not inlined get a copy, as `&{ call }`. So the usual path can keep it in registers.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) argv: &'a Argv<'a>,
    pub(crate) form: &'a ReplyForm,
    pub(crate) sender: Sender<'a>,
}

/// What is known of a command's client.
#[derive(Clone, Copy)]
pub(crate) enum Sender<'a> {
    Client(&'a ClientState),
    /// It is on another core, which has sent this.
    OtherCore(&'a Request),
}

impl<'a> Call<'a> {
    #[inline]
    fn access(self) -> Access {
        match self.sender {
            Sender::Client(client) => self.spec.access(client.reads_replicas()),
            Sender::OtherCore(request) => request.access,
        }
    }

    #[inline]
    fn write_id(self) -> Option<WriteId> {
        match self.sender {
            Sender::Client(client) => client.write_id,
            Sender::OtherCore(request) => request.write_id,
        }
    }

    fn client(self) -> Option<&'a ClientState> {
        match self.sender {
            Sender::Client(client) => Some(client),
            Sender::OtherCore(_) => None,
        }
    }
}

/// A core's access to all shards.
pub(crate) struct Dispatcher<'n> {
    process: &'n Process,
    own: ShardIndex,
    handle: &'n CoreHandle,
    placement: Placement<'n>,
    clock: TurnClock<'n>,
    /// What the commands of the present time slice have taken.
    slice_us: Cell<u64>,
    worker: ShardWorker,
    /// Until then, slow clients leave the core to replication.
    rests_until_ms: u64,
    /// Its shard is counted among those whose replicas must not be read.
    has_partial_replicas: bool,
    /// It is until then at least, since a read has found cuts that wait for the disk.
    awaits_flash_until_ms: u64,
    sync_pacer: Option<sync_pacer::SyncPacer>,
    pub(crate) held_replies: Vec<HeldReply>,
    pub(crate) confirmations: confirmations::Confirmations,
    /// The key of the input that is being received, if that has been routed already.
    pub(crate) prefetched: Option<Prefetched>,
    pub(crate) scripts: Rc<CoreScripts<'n>>,
    pub(crate) contenders: Rc<Contenders<'n>>,
    pub(crate) signal: Signal<'n>,
    /// Its chores wait for its own shard.
    is_lent: Cell<bool>,
    /// Its shard has missed a tick for that reason.
    is_tick_due: bool,
    /// What the parts of its clients' split commands have copied.
    pub(crate) split_reply_bytes: Arc<AtomicUsize>,
    outboxes: Outboxes,
    returned: returned::Returned,
    pub(crate) cleanups: Cleanups<'n>,
    pub(crate) memory: Memory<'n>,
    pub(crate) wakeups: Wakeups,
    pub(crate) waits: waits::Waits,
    /// Wakes [`waits::Wake::Keys`].
    own_waiter: Arc<Waiter>,
    /// The number of the last part that a job of this core has sent.
    parts_count: usize,
    /// Until then it need not ask for the cluster's records again: without a stall, their changes are sent here.
    pub(crate) caught_up_until: fulmar_cluster::Time,
    /// In this epoch a command has waited in vain for the node to become a member.
    pub(crate) not_joined_in: Option<fulmar_cluster::Epoch>,
    pub(crate) long_commands: LongCommands<'n>,
    /// The other nodes, if this one belongs to a cluster.
    nodes: Option<Box<RemoteNodes<'n>>>,
    /// There is one if the node has flash.
    pub(crate) disk: Option<Box<DiskQueue<'n>>>,
    pub(crate) hot_copies: Copies,
    leases: leases::LeaseTraffic,
    /// This setting, as this core has last applied it.
    hot_key_rps: u32,
    pub(crate) compression: compression::CompressionPacer,
    room_waits: room::RoomWaits,
    collected_rooms: collected_room::CollectedRooms,
    /// Only this core serves clients, so no other needs its shard.
    is_only_one: bool,
    handshakes: handshakes::Handshakes,
    /// The last turn could not send all writes to copies on other nodes.
    has_unsent_writes: bool,
}

impl<'n> Dispatcher<'n> {
    pub(crate) fn new(process: &'n Process, index: usize) -> Self {
        let own = ShardIndex(u16::try_from(index).expect("at most 1,024 shards"));
        let (config, latches) = (&process.config, &process.shards.latches);
        let contenders = Rc::new(Contenders::new(latches, Taker::core(own)));
        Self {
            process,
            own,
            handle: process.thread(index),
            slice_us: Cell::new(0),
            worker: ShardWorker::default(),
            rests_until_ms: 0,
            has_partial_replicas: false,
            awaits_flash_until_ms: 0,
            sync_pacer: None,
            held_replies: Vec::new(),
            confirmations: confirmations::Confirmations::default(),
            placement: process.placement(),
            prefetched: None,
            clock: TurnClock::new(&*process.host),
            scripts: Rc::new(CoreScripts::new(
                &process.scripts,
                &*process.host,
                Rc::clone(&contenders),
            )),
            contenders,
            signal: latches.receiver(Taker::core(own)),
            is_lent: Cell::new(false),
            is_tick_due: false,
            split_reply_bytes: Arc::default(),
            outboxes: Outboxes::new(process.cores.len()),
            returned: returned::Returned::default(),
            cleanups: Cleanups::new(process),
            memory: Memory::new(process, own),
            wakeups: Wakeups::default(),
            waits: waits::Waits::default(),
            own_waiter: waits::waiter_of(process, index, ConnectionId::NOBODY, 0),
            parts_count: 0,
            caught_up_until: fulmar_cluster::Time(0),
            not_joined_in: None,
            long_commands: LongCommands::default(),
            nodes: process.cluster.as_ref().map(|shared| {
                let value_bytes_max = config.value_bytes_max;
                let nodes = RemoteNodes::new(
                    shared,
                    &process.budget,
                    own,
                    config.shards,
                    (value_bytes_max, shard_bytes(process)),
                    process.host.random(),
                );
                Box::new(nodes)
            }),
            compression: compression::CompressionPacer::new(),
            room_waits: room::RoomWaits::default(),
            collected_rooms: collected_room::CollectedRooms::default(),
            disk: process
                .flash
                .as_ref()
                .map(|file| Box::new(DiskQueue::new(file, &process.budget, &*process.host))),
            hot_copies: Copies::new(process.hasher, &process.budget),
            leases: leases::LeaseTraffic::default(),
            hot_key_rps: config.hot_key_rps,
            is_only_one: false,
            handshakes: handshakes::Handshakes::default(),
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

    /// The topology of this turn; `None` outside of a cluster, and before there is one.
    #[inline]
    pub(crate) fn view(&self) -> Option<&Arc<View>> {
        self.nodes()?.view()
    }

    /// Whether its cluster has a sole primary.
    #[inline]
    pub(crate) fn is_whole(&self) -> bool {
        self.view().is_some_and(|view| view.sole_owner().is_some())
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

    /// Whether this node stops together with all others.
    pub(crate) fn is_cluster_stopping(&self) -> bool {
        self.process.is_stopping() && self.process.is_frozen(self.now())
    }

    /// The index of this core.
    pub(crate) fn core(&self) -> usize {
        self.own.index()
    }

    /// Whether this is the control thread, which has no shard.
    pub(crate) fn is_control(&self) -> bool {
        self.core() == self.process.cores.len()
    }

    pub(crate) fn own_shard(&self) -> ShardIndex {
        self.own
    }

    pub(crate) fn publisher(&self) -> Publisher<'n> {
        Publisher {
            process: self.process,
            core: self.core(),
        }
    }

    pub(crate) fn counters(&self) -> &'n Counters {
        &self.handle.counters
    }

    #[inline]
    pub(crate) fn placement(&self) -> &Placement<'n> {
        &self.placement
    }

    #[inline]
    pub(crate) fn now(&self) -> Now {
        self.clock.now()
    }

    /// To be called for input that is taken in the middle of a turn. A lease that has ended before it arrived must not seem valid.
    pub(crate) fn note_late_input(&mut self) {
        self.clock.read();
    }

    // --- one turn ---

    pub(crate) fn start_turn(&mut self) {
        self.clock.read();
        self.begin_slice();
        self.handshakes.start_turn(self.clock.now().time);
        self.is_only_one = self.process.serving() == 1;
        if let Some(nodes) = &mut self.nodes {
            self.handle.counters.turn_at.set(self.clock.now().time.0);
            nodes.start_turn(self.clock.now().cluster_time());
            self.confirmations.refresh(self.process);
        }
        if self.cleanups.has_news {
            self.cleanups.resume(&self.contenders, self.now());
        }
    }

    /// Whether a step of a TLS handshake can be done in this turn; this counts it.
    pub(crate) fn takes_handshake(&mut self) -> bool {
        self.handshakes.take_step()
    }

    /// Whether something must be tried again in the next turn.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.cleanups.has_news
            || self.has_unsent_writes
            || self.long_commands.have_work(&self.contenders)
            || self.memory.has_work()
            || self.returned.need_turn
    }

    // --- single shards ---

    /// Whether this core may execute a command for `shard` itself, if its token is free: not while the
    /// shard's own core is busy. Nor for the rest of that turn, since asking again would fetch a line from that core.
    #[inline]
    pub(crate) fn may_use(&self, shard: ShardIndex) -> bool {
        let is_free = || {
            self.is_only_one
                || !self.outboxes.is_collecting(shard)
                    && self.process.cores[shard.index()].is_in_kernel()
        };
        shard == self.own || self.process.config.dispatch == Dispatch::Borrow && is_free()
    }

    /// The same for a connection's next command. If an earlier one went to another core, this one must follow
    /// it, so that commands for the same shard keep their order.
    #[inline]
    pub(crate) fn runs_in_place(
        &self,
        shard: ShardIndex,
        tokens: &Tokens<'_>,
        output: &Output,
    ) -> bool {
        shard == self.own
            || output.pending_count() == 0 && (tokens.holds(shard) || self.may_use(shard))
    }

    /// Executes a command on one shard, or sends it to the shard's core. `key` is its first.
    #[inline(always)]
    pub(crate) fn run_on_one(
        &mut self,
        call: Call<'_>,
        (shard, key): (ShardIndex, &Key<'_>),
        connection: ConnectionId,
        tokens: &mut Tokens<'n>,
        output: &mut Output,
    ) -> Attempt {
        if self.memory.is_full {
            tokens.release_all();
        }
        let (is_own, in_place) = (shard == self.own, self.runs_in_place(shard, tokens, output));
        if in_place && tokens.try_take(shard) {
            if !is_own {
                self.counters().borrows.add(1);
            }
            return self.execute_on_one(call, (shard, key), tokens, output.replies());
        }
        if is_own {
            return Err(self.queue_for(shard, connection, tokens));
        }
        if in_place {
            self.counters().borrows_failed.add(1);
        }
        if output.avoids_batches && output.pending_count() == 0 {
            return self.execute_unbatched(
                &{ call },
                (shard, key),
                connection,
                tokens,
                output.replies(),
            );
        }
        Ok(self.add_to_batch(&{ call }, (shard, key), connection, output)?)
    }

    #[inline(never)]
    fn execute_unbatched(
        &mut self,
        &call: &Call<'_>,
        (shard, key): (ShardIndex, &Key<'_>),
        connection: ConnectionId,
        tokens: &mut Tokens<'n>,
        out: &mut Replies,
    ) -> Attempt {
        match tokens.try_take(shard) {
            true => self.execute_on_one(call, (shard, key), tokens, out),
            false => Err(self.queue_for(shard, connection, tokens)),
        }
    }

    /// Executes such a command, whose shard is held, if this node may.
    #[inline(always)]
    fn execute_on_one(
        &mut self,
        call: Call<'_>,
        (shard, key): (ShardIndex, &Key<'_>),
        tokens: &mut Tokens<'n>,
        out: &mut Replies,
    ) -> Attempt {
        let (ready, shard) = self.prepare_on_one(
            (call.spec, call.argv.args),
            #[inline(always)]
            || call.access(),
            (shard, key),
            tokens,
        )?;
        if let Some(id) = call.write_id().filter(|_| call.spec.is_write()) {
            return self.execute_with_receipt(ready, &{ call }, id, (shard, key), out);
        }
        let shards = &mut Single::new(shard, Some(key), &self.placement);
        Ok(self.execute(ready, call, &mut [], shards, out)?)
    }

    /// Executes a command on its shards, and counts it unless it is unfinished.
    ///
    /// # Errors
    /// [`Event::Fiber`].
    #[inline(always)]
    pub(crate) fn execute(
        &self,
        _: Ready,
        call: Call<'_>,
        chains: &mut [Option<StagedChain>],
        shards: &mut impl ShardSet,
        out: &mut Replies,
    ) -> Result<(), Event> {
        debug_assert!(!self.is_control(), "the control thread executes no command");
        debug_assert_eq!(
            chains.len(),
            call.argv.staged.len(),
            "each staged argument has a chain"
        );
        let (timing, start) = (self.start_timing(call), out.bytes.len());
        let outcome = match *call.form {
            _ if self.memory.is_full => self.execute_when_full(&{ call }, chains, shards, out),
            ReplyForm::Resp(version) => execute(
                call.spec,
                call.argv,
                chains,
                shards,
                self.now(),
                &mut out.sink(version),
            ),
            _ => self.execute_in_form(&{ call }, chains, shards, out),
        };
        if shards.is_unfinished() {
            return Ok(());
        }
        if timing.is_some()
            || outcome != Outcome::Done
            || out.bytes.len() - start > LEASED_BYTES_MIN
        {
            if outcome == Outcome::TakesLong {
                out.bytes.truncate(start);
                return Err(Event::Fiber);
            }
            self.record(&{ call }, timing, outcome, &out.bytes[start..]);
            note_long_reply(&{ call }, out.bytes.len() - start, shards);
        }
        self.count(call.spec.id, outcome);
        Ok(())
    }

    /// Lets the writes that Redis allows on a full server use the reserve, and keeps the others from filling it.
    #[cold]
    fn execute_when_full(
        &self,
        &call: &Call<'_>,
        chains: &mut [Option<StagedChain>],
        shards: &mut dyn ShardSet,
        out: &mut Replies,
    ) -> Outcome {
        let (budget, flags) = (&self.process.budget, call.spec.flags);
        let stores = flags.contains(Flags::DENY_OOM);
        let drains = call.spec.only_drains() && !Bug::RefusesDrainWhenFull.is_on();
        let is_memcached = matches!(call.form, ReplyForm::Memcached(_));
        let shares = match stores {
            true => shards.shares_of(&mut call.spec.stored_keys_in(call.argv.args)),
            false => ShareSet::EMPTY,
        };
        // Redis refuses these. But they are the way out if a failover has filled a share, or new copies have filled the node.
        let may_move = !budget.is_node_full() || self.confirmations.shares.is_some();
        let moving = (call.spec.moves_element() && may_move)
            .then(|| budget.claim_in(shares, Writes::Freeing(0), shards))
            .flatten();
        let is_checked = stores && moving.is_none() && !is_memcached && chains.is_empty();
        if is_checked && budget.is_reserve_low(shares, shards) {
            with_sink(*call.form, out, |sink| {
                sink.error(&CommandError::OutOfMemory);
            });
            return Outcome::Failed;
        }
        let _claim = drains.then(|| budget.claim(Writes::Draining, shards));
        self.execute_in_form(&call, chains, shards, out)
    }

    #[inline(never)]
    fn execute_in_form(
        &self,
        &call: &Call<'_>,
        chains: &mut [Option<StagedChain>],
        shards: &mut dyn ShardSet,
        out: &mut Replies,
    ) -> Outcome {
        with_sink(*call.form, out, |sink| {
            execute(call.spec, call.argv, chains, shards, self.now(), sink)
        })
    }

    /// Answers a command with an error instead of executing it.
    #[cold]
    pub(crate) fn refuse(
        &self,
        id: Option<CommandId>,
        error: &CommandError,
        form: ReplyForm,
        out: &mut Replies,
    ) {
        with_sink(form, out, |sink| sink.error(error));
        if let ReplyForm::Resp(_) = form {
            self.count_error(&out.bytes);
        }
        if let Some(id) = id {
            self.commands().record_rejected(id);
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
            placement: self.placement,
            databases: self.process.databases(),
            database: Database::FIRST,
            publisher: self.publisher(),
            client,
            changed_client: None,
            allows_stale: false,
            scan_part: ScanPart::ALL,
            endpoint: Endpoint::Primary,
            is_plain: false,
            long_since_us: None,
            suspended: None,
            is_at_once: false,
            permit: None,
            may_take_steps: false,
            waiter: None,
            steps: None,
            has_shortage: false,
        }
    }
}

/// A key in a connection's input, which was placed when its item was prefetched.
#[derive(Clone, Copy)]
pub(crate) struct Prefetched {
    address: usize,
    hash: u64,
    range: u16,
    shard: ShardIndex,
}

impl Prefetched {
    #[inline]
    pub(crate) fn of(&(shard, key): &(ShardIndex, Key<'_>)) -> Self {
        Self {
            address: key.bytes().as_ptr().addr(),
            hash: key.hash(),
            range: key.plain_range(),
            shard,
        }
    }

    /// Whether it is this very argument.
    #[inline]
    pub(crate) fn is(&self, arg: &[u8]) -> bool {
        self.address == arg.as_ptr().addr()
    }

    /// That argument with its shard, in the first database.
    #[inline]
    pub(crate) fn placed<'k>(&self, arg: &'k [u8]) -> (ShardIndex, Key<'k>) {
        (self.shard, Key::new(arg, self.range, self.hash))
    }
}
