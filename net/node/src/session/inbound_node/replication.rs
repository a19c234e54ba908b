//! The frames of replication: batches and cuts of primaries, the answers of followers, and merges.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::ShardIndex;
use fulmar_cluster::replication::{
    Control, ControlSink, Header, Replication, Verdict, decode_control,
};
use fulmar_protocol::node::Goodbye;
use fulmar_shard::Access;

use super::{InboundNodeSession, Phase};
use crate::cuts::ArrivingCut;
use crate::dispatch::waits::Wake;
use crate::link::greeting::AuthenticatedNode;
use crate::link::replicate::apply_batch;
use crate::request::Context;
use crate::session::Stop;

/// After a batch of this length, more are likely to follow.
const BULK_BYTES: usize = 16 * 1_024;
/// How long writes that belong to a newer topology wait for it. After that they are requested again.
const AHEAD_MS_MAX: u64 = 2_000;

/// How late a batch may get while its shard makes room by compressing. A quarter of `--max-replica-lag-ms` is a bound, too.
const HELD_MS_MAX: u64 = 200;

impl InboundNodeSession {
    /// The header at the front of `input`, and the shard for which it is, whose token is then held.
    /// Otherwise, why to stop before the frame.
    fn open(
        &self,
        input: &mut &[u8],
        proven: &AuthenticatedNode,
        context: &mut Context<'_, '_>,
    ) -> Result<(Header, ShardIndex), Option<Stop>> {
        let Some(header) = header_of(input, proven, context) else {
            return Err(self.leave(Goodbye::Protocol, context));
        };
        let shard = header.to.core.core;
        let is_taken =
            context.tokens.try_take(shard) || context.take_patiently(&shard.into()).is_ok();
        if !is_taken || input.len() >= BULK_BYTES {
            context.dispatcher.prefer_replication();
        }
        is_taken.then_some((header, shard)).ok_or(Some(Stop::Wait))
    }

    /// Applies writes of a primary's core to copies on this node, or adds them to their cut. If this must stop before the
    /// frame, returns why.
    pub(super) fn handle_batch(
        &mut self,
        mut input: &[u8],
        proven: &AuthenticatedNode,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        let late_ms = self
            .sent_ms
            .map_or(0, |sent_ms| self.lateness.of(sent_ms, context.now()));
        if self.sent_ms.is_some() && waits_for_room(input, late_ms, context) {
            self.lateness.note_held(context.now());
            context.dispatcher.wait(Wake::Compression, context.id);
            return Some(Stop::Wait);
        }
        if let Some(cut) = &mut self.cut {
            if context.dispatcher.holds_part_of_cut(late_ms, context.id) {
                self.lateness.note_held(context.now());
                return Some(Stop::Wait);
            }
            let (header, sent_ms) = (
                header_of(&mut input, proven, context),
                context.now().0.saturating_sub(late_ms),
            );
            return match header.and_then(|header| {
                cut.push(
                    (header, input),
                    sent_ms,
                    &context.dispatcher.process().budget,
                )
            }) {
                Some(()) => None,
                None => self.leave(Goodbye::Protocol, context),
            };
        }
        let (header, shard) = match self.open(&mut input, proven, context) {
            Ok(opened) => opened,
            Err(stop) => return stop,
        };
        if context.dispatcher.holds_batch(
            (input.len(), late_ms),
            context.tokens.shard(shard),
            context.id,
        ) {
            self.lateness.note_held(context.now());
            return Some(Stop::Wait);
        }
        context.dispatcher.note_written(shard);
        match apply_batch(
            (&header, input),
            late_ms,
            context.tokens.shard(shard),
            context.dispatcher.now(),
        ) {
            Some(Verdict::Ahead) => self.await_topology(context),
            verdict => {
                self.ahead_since = None;
                verdict.is_none().then_some(Stop::Close)
            }
        }
    }

    pub(super) fn handle_cut(
        &mut self,
        frame: &[u8],
        proven: &AuthenticatedNode,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        self.cut = ArrivingCut::begin(frame, proven.cores).filter(|_| self.cut.is_none());
        self.cut
            .is_none()
            .then(|| self.leave(Goodbye::Protocol, context))?
    }

    /// Passes a complete cut on to its shards. If this must stop, returns why.
    #[inline]
    pub(super) fn admit_cut(&mut self, context: &mut Context<'_, '_>) -> Option<Stop> {
        let (cut, Phase::Open(from)) = (
            self.cut.as_mut().filter(|cut| cut.is_complete())?,
            &self.phase,
        ) else {
            return None;
        };
        let cuts = &context.dispatcher.process().incoming_cuts;
        self.first_session = self.first_session.or_else(|| cut.session());
        let sender = ((from.node, from.incarnation), self.first_session);
        if !cuts.admit(cut, sender, |shard| context.dispatcher.note_written(shard)) {
            return self.await_topology(context).or(Some(Stop::Close));
        }
        (self.cut, self.ahead_since) = (None, None);
        None
    }

    /// `None` once it has waited for too long.
    fn await_topology(&mut self, context: &mut Context<'_, '_>) -> Option<Stop> {
        let now = context.now();
        (now.ms_since(*self.ahead_since.get_or_insert(now)) <= AHEAD_MS_MAX).then(|| {
            context.dispatcher.park(context.id);
            Stop::Wait
        })
    }

    /// Handles a request or a reply of a merge. The shard's own core sends what follows.
    pub(super) fn handle_merge(
        &self,
        mut input: &[u8],
        proven: &AuthenticatedNode,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        let (header, shard) = match self.open(&mut input, proven, context) {
            Ok(opened) => opened,
            Err(stop) => return stop,
        };
        let (core, now) = (
            &context.dispatcher.process().cores[shard.index()],
            context.dispatcher.now(),
        );
        let is_held_back = |range| core.gate.holds_back(Some(range));
        context
            .dispatcher
            .align_with_cuts(Access::Write, context.tokens);
        let is_valid =
            context
                .tokens
                .shard(shard)
                .handle_merge((&header, input), &is_held_back, now);
        context.dispatcher.note_written(shard);
        (!is_valid).then_some(Stop::Close)
    }

    /// Handles messages of a follower's core for the primary's core on this node.
    pub(super) fn handle_follower_messages(
        &self,
        mut input: &[u8],
        proven: &AuthenticatedNode,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        let (header, shard) = match self.open(&mut input, proven, context) {
            Ok(opened) => opened,
            Err(stop) => return stop,
        };
        let now = context.dispatcher.now();
        let is_accepted = context
            .tokens
            .shard(shard)
            .replicate(now, |replication, _| {
                if !replication.begin_control(&header, now.cluster_time()) {
                    return true;
                }
                let mut outcome = Ok(());
                while !input.is_empty() && outcome.is_ok() {
                    outcome = decode_control(&mut input, &mut Follower(replication));
                }
                outcome.is_ok()
            });
        context.dispatcher.note_written(shard);
        context.dispatcher.wakeups.has_acks = true;
        (is_accepted != Some(true)).then_some(Stop::Close)
    }
}

/// Strings arrive plain, so a full sync must be no faster than compression.
fn waits_for_room(mut batch: &[u8], late_ms: u64, context: &Context<'_, '_>) -> bool {
    let process = context.dispatcher.process();
    let lag_ms_max = process
        .config
        .cluster
        .as_ref()
        .map(|one| u64::from(one.replica_lag_ms_max))
        .filter(|&ms| ms > 0);
    batch.len() >= BULK_BYTES / 4
        && late_ms < lag_ms_max.map_or(HELD_MS_MAX, |ms| HELD_MS_MAX.min(ms / 4))
        && Header::decode(&mut batch).is_ok_and(|header| {
            process
                .thread(header.to.core.core.index())
                .holds_back_syncs
                .load(Relaxed)
        })
}

/// The header at the front of `input`; `None` if it is invalid, or does not match the node at the other end.
fn header_of(
    input: &mut &[u8],
    proven: &AuthenticatedNode,
    context: &Context<'_, '_>,
) -> Option<Header> {
    let header = Header::decode(input).ok()?;
    let from = (header.from.core.node, header.from.incarnation);
    let is_right = from == (proven.node, proven.incarnation)
        && header.to.core.core.index() < context.tokens.shards_count();
    is_right.then_some(header)
}

struct Follower<'a>(&'a mut Replication);

impl ControlSink for Follower<'_> {
    fn control(&mut self, control: &Control<'_>) {
        self.0.handle_control(control);
    }
}
