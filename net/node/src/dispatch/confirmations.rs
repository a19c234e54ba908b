//! The replies about keys of shares with `CONFIRM replicas`, which a core holds until no failover can undo them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

use fulmar_cluster::replication::{Confirmation, Obstacle};
use fulmar_cluster::{Epoch, Range, Time};
use fulmar_commands::table::{CommandId, Scope};
use fulmar_engine::{Database, Shares};
use fulmar_protocol::CommandError;
use fulmar_shard::Shard;
use smallvec::SmallVec;

use super::Dispatcher;
use super::prepare::Command;
use super::replica_room::Stored;
use crate::cluster::serving::Serving;
use crate::forward::forwards::{Destination, Forward};
use crate::forward::remote_nodes::RemoteNodes;
use crate::locks::lock;
use crate::process::Process;
use crate::shards::token::Tokens;
use crate::stats::commands::Durations;
use crate::wire::form::with_sink;
use crate::wire::replies::Replies;

/// How long a reply waits at most: while no node is busy, and in all.
const CONFIRMATION_MS_MAX: u64 = 2_500;
const BUSY_MS_MAX: u64 = 60_000;
/// While a core's replies take more, each connection has only one of them.
const HELD_BYTES_MAX: usize = 1 << 20;

/// These are the parts of WATCH, which show and change no value.
const GUARDS: [CommandId; 4] = [
    CommandId::WATCH,
    CommandId::CLUSTER_KEYVERSION,
    CommandId::CLUSTER_RESERVE,
    CommandId::CLUSTER_RELEASE,
];

const MISSING_COPIES: &str = "CLUSTERDOWN The nodes with this key's confirmed writes are away. If they are gone for good, \
                              set its share without CONFIRM, and then with it again";

/// The ranges in which a request uses such keys, and since which epoch their shares have that rule.
pub(crate) type ConfirmedRanges = SmallVec<(Range, u64), 1>;

pub(crate) struct UnconfirmedReply {
    pub(crate) destination: Destination,
    pub(crate) reply: Replies,
    confirmation: Arc<Confirmation>,
    is_write: bool,
    stored: Option<Stored>,
    /// In milliseconds and in microseconds.
    since: (Time, u64),
    deadline: Time,
    /// Its client's later commands don't wait for it.
    pub(crate) is_passed: bool,
    /// It is an error, but an earlier attempt may have had its effect.
    pub(crate) is_doubtful: bool,
    /// It answers this instead of a client.
    pub(crate) inquiry: Option<Box<Forward>>,
}

#[derive(Default)]
pub(crate) struct Confirmations {
    /// `None` unless one of them has that rule.
    pub(crate) shares: Option<Arc<Shares>>,
    version: u64,
    pub(crate) replies: Vec<UnconfirmedReply>,
    held_bytes: usize,
}

impl Confirmations {
    /// To be called at the start of a turn.
    #[inline]
    pub(super) fn refresh(&mut self, process: &Process) {
        if self.version != process.shares.version.load(Acquire) {
            self.take_rules(process);
        }
    }

    #[cold]
    fn take_rules(&mut self, process: &Process) {
        self.version = process.shares.version.load(Acquire);
        self.shares = process.confirmed_shares();
    }

    pub(crate) fn is_full(&self) -> bool {
        self.held_bytes > HELD_BYTES_MAX
    }

    /// The memory of the replies.
    pub(super) fn heap_bytes(&self) -> usize {
        self.replies
            .iter()
            .map(|held| size_of_val(held) + held.reply.bytes.capacity())
            .sum()
    }
}

impl UnconfirmedReply {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.reply.len()
    }
}

/// Adds the ranges in which a command names such keys of a database.
pub(crate) fn add_confirmed(
    (spec, args): Command<'_>,
    database: Database,
    shares: &Shares,
    ranges: &mut ConfirmedRanges,
) {
    if spec.id == CommandId::CLUSTER_DELSTEP {
        let prefix = args[6]
            .split(|byte| b"*?[\\".contains(byte))
            .next()
            .unwrap_or_default();
        let since = shares
            .prefix_confirmed_since(database, prefix)
            .filter(|_| args[5].eq_ignore_ascii_case(b"DELETE"));
        ranges.extend(since.map(|since| (Range::of(args[2]), since)));
    } else if spec.scope == Scope::AllShards {
        if let Some(since) = shares
            .prefix_confirmed_since(database, b"")
            .filter(|_| spec.is_write())
        {
            let since = ranges.iter().fold(since, |least, one| least.min(one.1));
            *ranges = Range::all().map(|range| (range, since)).collect();
        }
    } else if !GUARDS.contains(&spec.id) {
        for key in spec.keys_in(args) {
            if let Some(one) = shares
                .confirmed_since(database, key)
                .map(|since| (Range::of(key), since))
                && let Err(place) = ranges.binary_search(&one)
            {
                ranges.insert(place, one);
            }
        }
    }
}

/// Refuses a command whose reply could not be confirmed. Of all ranges, as in a flush, only this node's are kept.
pub(crate) fn admit_confirmed(
    ranges: &mut ConfirmedRanges,
    is_write: bool,
    tokens: &mut Tokens<'_>,
    process: &Process,
) -> Result<(), CommandError> {
    if ranges.len() >= Range::all().count() {
        ranges.retain(|&(range, _)| {
            let home = process.homes.home(range);
            tokens.holds(home)
                && tokens
                    .shard(home)
                    .replication()
                    .is_some_and(|one| one.is_primary(range))
        });
    }
    // A script that will be refused may not have taken the shards of its keys.
    ranges.retain(|&(range, _)| tokens.holds(process.homes.home(range)));
    let admitted = ranges.iter().try_for_each(|&(range, since)| {
        match tokens.shard(process.homes.home(range)).replication_mut() {
            Some(replication) if !lacks_quorum(process) => {
                replication.admit_confirmed(range, is_write, Epoch(since))
            }
            _ => Err(Obstacle::NoQuorum),
        }
    });
    admitted.map_err(|obstacle| match obstacle {
        Obstacle::NotPrimary => {
            CommandError::Other("a key of a share with CONFIRM can only be read at its primary")
        }
        Obstacle::NoQuorum => CommandError::ClusterDown,
        Obstacle::MissingCopies => CommandError::script(MISSING_COPIES),
        Obstacle::NoReplica => {
            CommandError::script("NOREPLICAS Not enough good replicas to write.")
        }
    })
}

fn lacks_quorum(process: &Process) -> bool {
    process
        .cluster
        .as_ref()
        .is_none_or(|shared| matches!(shared.serving(), Serving::Reads | Serving::Outside))
}

impl Dispatcher<'_> {
    /// What the reply of the command that has just used these shards must wait for. Its scripts may have used other ranges than the `named` ones.
    pub(crate) fn begin_confirmation(
        &mut self,
        named: &ConfirmedRanges,
        tokens: &mut Tokens<'_>,
    ) -> Option<Arc<Confirmation>> {
        let mut ranges: SmallVec<Range, 4> = named.iter().map(|one| one.0).collect();
        tokens.for_each(|shard| ranges.extend(shard.scripted_ranges.drain(..)));
        let confirmation = (!ranges.is_empty()).then(|| Confirmation::new(self.own))?;
        ranges.sort_unstable();
        ranges.dedup();
        let now = self.now().cluster_time();
        for range in ranges {
            let home = self.process.homes.home(range);
            tokens
                .shard(home)
                .replication_mut()?
                .confirm(range, &confirmation, now);
            self.note_written(home);
        }
        self.has_unsent_writes = true;
        self.process.outgoing_cuts.hurry(now);
        Some(confirmation)
    }

    pub(crate) fn hold_until_confirmed(
        &mut self,
        (destination, reply): (Destination, Replies),
        (confirmation, is_write, stored): (Arc<Confirmation>, bool, Option<Stored>),
        is_passed: bool,
    ) {
        let now = self.now().cluster_time();
        // One reading of the clock serves a pipeline.
        let last = self.confirmations.replies.last().filter(|last| {
            last.since.0 == now && last.destination.connection == destination.connection
        });
        let since = last.map_or_else(|| (now, self.host().clock_us()), |last| last.since);
        let held = UnconfirmedReply {
            destination,
            reply,
            confirmation,
            is_write,
            stored,
            since,
            deadline: now.plus_ms(CONFIRMATION_MS_MAX),
            is_passed,
            is_doubtful: false,
            inquiry: None,
        };
        self.confirmations.held_bytes += held.bytes();
        stored.inspect(|one| one.begin(self.process));
        self.confirmations.replies.push(held);
    }

    /// Passes what the core's own shard has heard from its replicas to the cores that hold the replies.
    #[inline]
    pub(super) fn settle_confirmations(&mut self, shard: &mut Shard) {
        if self.confirmations.version > 0
            && let Some(replication) = shard.replication_mut()
        {
            replication.settle_confirmations(|core| self.note_written(core));
        }
    }

    /// The replies whose wait is over. Those that were not confirmed have become errors.
    pub(crate) fn take_settled_replies(&mut self) -> Vec<UnconfirmedReply> {
        let (now, is_hopeless) = (self.now().cluster_time(), lacks_quorum(self.process));
        // A long script keeps its shard from sending and from acknowledging.
        let is_busy = self.tokens().scripted_count() > 0
            || self.nodes().is_some_and(RemoteNodes::is_any_slow);
        // In a large cluster some node is always busy, which must not hide a broken network.
        let is_cut_off = self
            .nodes()
            .is_some_and(RemoteNodes::has_unreachable_replica);
        let mut settled = Vec::from_iter(self.confirmations.replies.extract_if(.., |one| {
            if is_busy && !is_cut_off {
                one.deadline = now
                    .plus_ms(CONFIRMATION_MS_MAX)
                    .min(one.since.0.plus_ms(BUSY_MS_MAX));
            }
            one.confirmation.outcome().is_some() || is_hopeless || now >= one.deadline
        }));
        if settled.is_empty() {
            return settled;
        }
        let (now_us, mut counts) = (self.host().clock_us(), lock(&self.handle.confirmations));
        for one in &mut settled {
            self.confirmations.held_bytes -= one.bytes();
            one.stored.inspect(|stored| stored.end(self.process));
            let us = now_us.saturating_sub(one.since.1);
            counts.durations.0[Durations::place(us)] += 1;
            counts.us += us;
            if one.confirmation.outcome() != Some(true) || one.is_doubtful {
                one.confirmation.give_up();
                counts.failed_count += 1;
                self.cleanups
                    .release(std::mem::take(&mut one.reply).take_leases());
                let error = if one.is_write {
                    CommandError::OutcomeUnknown
                } else {
                    CommandError::TryAgain
                };
                with_sink(one.destination.form, &mut one.reply, |sink| {
                    sink.error(&error);
                });
            }
        }
        settled
    }
}
