//! What a core does about the read leases of hot keys: as their owner, and as a holder.
//!
//! ```text
//! owner  --HOT-KEYS-->  all nodes     twice a second: these keys are worth copies. Its heirs must answer before any lease
//! owner  <----LEASE---  holder        while its clients read one of them
//! owner  ---REVOKE--->  holder        before a write, which waits for the answer or the lease's end
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use fulmar_cluster::{FormatLevel, NodeId, Range};
use fulmar_commands::table::{CommandId, CommandSpec, Scope};
use fulmar_engine::{Database, Key, Time};
use fulmar_protocol::ReplySink;
use fulmar_protocol::resp::{Token, next_token};
use fulmar_shard::{
    CopyReads, KeyEvent, LeaseRules, Placement, ReadLease, Shard, ShardIndex, Written,
};

use super::Dispatcher;
use super::fanout::Subcommand;
use super::halt::{Attempt, Event};
use super::prepare::Command;
use super::waits::Wake;
use crate::cluster::serving::Serving;
use crate::cluster::view::View;
use crate::config::HOT_COPY_MS_MAX;
use crate::forward::forwards::Reply;
use crate::forward::node_request::{NodeRequest, number};
use crate::host::ConnectionId;
use crate::hot::board::{Grant, HotKey, LeaseRequest};
use crate::hot::copies::{Fetch, IDLE_MS, Read};
use crate::shards::token::Tokens;
use crate::wire::pending::Pending;

const OFFER_GAP_MS: u64 = 500;
/// An offer covers the leases that begin within this time, so the next may be a little late.
const OFFER_MS: u64 = 700;
/// The most unanswered fetches and requests for leases. Revocations are sent in any case.
const ASKED_MAX: usize = 256;

/// A core's requests about hot keys.
#[derive(Default)]
pub(super) struct LeaseTraffic {
    /// By the numbers of their parts.
    asked: BTreeMap<usize, Asked>,
    offers_at: Time,
}

enum Asked {
    /// To an heir of these ranges: their leases end by this time.
    Offer(NodeId, Vec<Range>, Time),
    Lease(LeaseRequest),
    Revocation(Arc<ReadLease>),
    Copy(Fetch),
}

/// Visits what a command may write in those held shards that have leases. True if all visits return true.
pub(super) fn for_each_written(
    (spec, args): (&CommandSpec, &[&[u8]]),
    placement: &Placement<'_>,
    tokens: &mut Tokens<'_>,
    mut visit: impl FnMut(&mut Shard, Written<'_>) -> bool,
) -> bool {
    let (mut is_free, mut has_leases) = (true, false);
    tokens.for_each(|shard| has_leases |= shard.has_leases());
    if !has_leases {
        return true;
    }
    if spec.scope == Scope::AllShards {
        tokens.for_each(|shard| is_free &= !shard.has_leases() || visit(shard, Written::All));
    }
    for (index, key) in spec.keys_in(args).map(|key| placement.place(key)) {
        if tokens.holds(index) && tokens.shard(index).may_have_lease(&key) {
            let written = match spec.id {
                CommandId::CLUSTER_DELSTEP => Written::Range(key.plain_range()),
                _ => Written::Key(&key),
            };
            is_free &= visit(tokens.shard(index), written);
        }
    }
    is_free
}

/// Whether a node may get a range if its primary dies.
fn is_heir(node: NodeId, range: Range, view: &View) -> bool {
    let copies = view.topology().copies(range);
    copies.replicas.is_empty() || copies.is_held_by(node)
}

impl Dispatcher<'_> {
    // --- the owner ---

    /// Revokes the leases of all keys that these commands may write, so that the waits overlap.
    #[cold]
    #[inline(never)]
    pub(super) fn await_holders(
        &self,
        commands: &[Command<'_>],
        tokens: &mut Tokens<'_>,
    ) -> Attempt {
        let (now, mut is_free) = (self.now().time, true);
        for &(spec, args) in commands.iter().filter(|(spec, _)| spec.is_write()) {
            is_free &= for_each_written((spec, args), &self.placement, tokens, |shard, written| {
                spec.scope == Scope::Script && !self.scripts.may_write(spec, args)
                    || shard.revoke_leases(written, now)
            });
        }
        is_free.then_some(()).ok_or_else(|| Event::Holders.into())
    }

    /// To be called at the end of a turn.
    #[cold]
    pub(crate) fn send_revocations(&mut self) {
        for one in self.process.hot_board.revocations.take() {
            self.ask_about_lease(
                one.holder,
                NodeRequest::Revoke {
                    range: one.range.index(),
                },
                Asked::Revocation(one.lease),
            );
        }
    }

    /// Counts the reads of this core's hot keys, and offers them to all cores and nodes. To be called once a tick.
    pub(super) fn tick_leases(&mut self, shard: &mut Shard) {
        let (process, now) = (self.process, self.now());
        for hot in self.hot_copies.hot_keys() {
            let key = hot.key();
            if self.placement.shard_of(key.bytes()) == self.own
                && shard.can_serve(key.plain_range(), fulmar_shard::Access::Read)
            {
                shard.count_copy_reads(&key, &hot.take_reads(), now);
            }
        }
        let ms = u64::from(process.tuning.hot_copy_ms());
        let rules = LeaseRules {
            is_on: ms > 0
                && (!self.is_only_one || self.nodes.is_some())
                && !process.snapshots.is_loading(),
            allows_missing: process.key_events.classes().channels_of(KeyEvent::KeyMiss)
                == [false; 2],
        };
        if shard.review_leases(rules, now)
            || shard.has_leases() && now.time >= self.leases.offers_at
        {
            self.leases.offers_at = Time(now.time.0 + OFFER_GAP_MS);
            self.offer(shard, ms);
        }
    }

    fn offer(&mut self, shard: &Shard, ms: u64) {
        let (now, mut words, mut ranges) = (self.now().time, Vec::new(), Vec::new());
        for hot in shard.keys_to_offer() {
            let key = self.placement.place(&hot.key).1.in_database(hot.database);
            if !self.is_only_one {
                self.process.hot_board.list(&key, hot.load, now);
            }
            ranges.extend(Range::from_index(key.plain_range()));
            words.extend([
                hot.database.0.to_string().into_bytes(),
                hot.load.to_string().into_bytes(),
                hot.key.into(),
            ]);
        }
        let Some(view) = self
            .view()
            .filter(|_| !words.is_empty() && self.may_lease_to_others())
            .cloned()
        else {
            return;
        };
        let (keys, until) = (
            &Vec::from_iter(words.iter().map(Vec::as_slice)),
            Time(now.0 + OFFER_MS + ms),
        );
        for node in view.other_members().filter(|&node| view.is_heard(node)) {
            let inherited = Vec::from_iter(
                ranges
                    .iter()
                    .copied()
                    .filter(|&range| is_heir(node, range, &view)),
            );
            if let Some(part) = self.ask(
                ConnectionId::HOT_KEYS,
                node,
                NodeRequest::HotKeys { ms, keys },
            ) && !inherited.is_empty()
            {
                self.leases
                    .asked
                    .insert(part, Asked::Offer(node, inherited, until));
            }
        }
    }

    /// By when a new lease of another node must end, if it may have one. Each heir knows that time, and would wait for it.
    fn latest_end(&self, key: &Key<'_>) -> Option<Time> {
        let (view, range) = self
            .view()
            .filter(|_| self.may_lease_to_others())
            .zip(Range::from_index(key.plain_range()))?;
        let end = Time(self.now().time.0 + u64::from(self.process.tuning.hot_copy_ms()));
        view.other_members()
            .filter(|&node| is_heir(node, range, view))
            .try_fold(end, |end, heir| {
                Some(end.min(self.process.hot_board.acknowledged_until(range, heir)?))
            })
    }

    /// Without a quorum another node may have taken over.
    fn may_lease_to_others(&self) -> bool {
        self.nodes().is_some_and(|nodes| {
            nodes.shared().serving() == Serving::Everything
                && nodes.format_level() >= FormatLevel::LEASES
        }) && self
            .view()
            .is_some_and(|view| view.topology().branch().is_none())
    }

    /// Answers another node's request for a lease, with null if it gets none. The key's shard must be held.
    pub(crate) fn grant_lease(
        &self,
        holder: NodeId,
        (index, key): (ShardIndex, &Key<'_>),
        reads: &CopyReads,
        tokens: &mut Tokens<'_>,
        reply: &mut dyn ReplySink,
    ) {
        let now = self.now();
        self.process.settle_intents((index, Some(key)), tokens, now);
        let shard = tokens.shard(index);
        shard.count_copy_reads(key, reads, now);
        let Some(lease) = self
            .latest_end(key)
            .and_then(|until| shard.lease_to(holder, key, until, now))
        else {
            return reply.null();
        };
        reply.array(3);
        for number in [
            lease.id,
            lease.has_deadline.into(),
            lease.until().0 - now.time.0,
        ] {
            reply.integer(number.cast_signed());
        }
    }

    // --- a holder ---

    /// Lists another node's hot keys. Each has its database and its load before it.
    pub(crate) fn handle_offer(&self, ms: u64, words: &[&[u8]]) {
        let (board, now, ms) = (
            &self.process.hot_board,
            self.now().time,
            ms.min(HOT_COPY_MS_MAX.into()),
        );
        for &[database, load, name] in words.as_chunks().0 {
            let key = self.placement.place(name).1;
            board.note_offer(key.plain_range(), ms, Time(now.0 + OFFER_MS + ms));
            if let (Some(database), Some(load), 1..) = (
                number(database),
                number(load),
                self.process.tuning.hot_copy_ms(),
            ) && database < self.process.databases().count
            {
                board.list(&key.in_database(Database(database)), load, now);
            }
        }
    }

    /// Gets or renews the node's lease of a key, if it is time to.
    pub(crate) fn request_lease(&mut self, hot: &Arc<HotKey>, owner: NodeId) {
        if self.leases.asked.len() < ASKED_MAX
            && let Some(request) = hot.begin_request(owner, self.now().time)
        {
            let (key, CopyReads { count, bytes, .. }) = (hot.key(), hot.take_reads());
            let lease = NodeRequest::Lease {
                database: key.database().0,
                key: key.bytes(),
                reads_count: count,
                reads_bytes: bytes,
            };
            self.ask_about_lease(owner, lease, Asked::Lease(request));
        }
    }

    /// Sends a read once more to get its copy, if this node has a lease. No client waits for that.
    pub(crate) fn fetch_copy(&mut self, read: &Read<'_>, node: NodeId) {
        let now = self.now();
        let lease = self
            .hot_copies
            .hot_key(&read.key)
            .and_then(|hot| hot.lease_from(node));
        let Some(lease) = lease.filter(|lease| {
            lease.is_valid(now.time) && self.leases.asked.len() < ASKED_MAX && self.can_forward(1)
        }) else {
            return;
        };
        let (fetch, part) = (
            self.hot_copies.begin_fetch(read, lease, now.time),
            self.next_part(),
        );
        self.leases.asked.insert(part, Asked::Copy(fetch));
        let command = Subcommand {
            node,
            id: Some(read.spec.id),
            args: Pending::of(read.args),
            may_repeat: true,
            version: read.version,
        };
        self.send_part(ConnectionId::HOT_KEYS, part, command, |forward| {
            forward.database = read.key.database();
            forward.due_by(now.cluster_time().plus_ms(IDLE_MS));
        });
    }

    // --- both ---

    fn ask_about_lease(&mut self, node: NodeId, request: NodeRequest<'_>, asked: Asked) {
        let deadline = self
            .now()
            .cluster_time()
            .plus_ms(self.process.tuning.hot_copy_ms().into());
        if let Some(part) = self.ask_by(deadline, ConnectionId::HOT_KEYS, node, request) {
            self.leases.asked.insert(part, asked);
        }
    }

    /// Takes the answer to a part of [`ConnectionId::HOT_KEYS`]. Without one, a lease just runs out.
    pub(crate) fn handle_lease_reply(&mut self, part: usize, reply: Reply) {
        let (Some(asked), Reply::Bytes(bytes), now) =
            (self.leases.asked.remove(&part), reply, self.now())
        else {
            return;
        };
        match asked {
            Asked::Lease(request) => {
                let mut rest = &bytes[..];
                if let [
                    _,
                    Some(Token::Integer(id)),
                    Some(Token::Integer(has_deadline)),
                    Some(Token::Integer(ms @ 0..)),
                ] = [(); 4].map(|()| next_token(&mut rest))
                {
                    let ms = ms
                        .unsigned_abs()
                        .min(self.process.tuning.hot_copy_ms().into());
                    request.accept(Grant {
                        id: id.cast_unsigned(),
                        has_deadline: has_deadline == 1,
                        ms,
                    });
                }
            }
            Asked::Revocation(lease) if bytes == b"+OK\r\n" => {
                lease.end();
                self.waits.wake_by(Wake::Disk, now.cluster_time());
            }
            Asked::Offer(heir, ranges, until) if bytes == b"+OK\r\n" => self
                .process
                .hot_board
                .note_acknowledged(&ranges, heir, until),
            Asked::Revocation(_) | Asked::Offer(..) => {}
            Asked::Copy(fetch) => {
                _ = self
                    .hot_copies
                    .end_fetch(fetch, bytes, CopyReads::default(), now.time);
            }
        }
    }
}
