//! Writes forwarded commands to their links.

use fulmar_cluster::{FormatLevel, Slot};
use fulmar_protocol::CommandError;
use fulmar_protocol::node::{
    ARGUMENTS_MAX, AS_USER, Encoder, Fence, ForwardHead, ForwardOptions, HOPS_MAX, Purpose,
    ReplyForm,
};
use fulmar_protocol::resp::RespVersion;
use fulmar_shard::{Bug, Denial};

use super::RemoteNodes;
use super::reply_room::announce_room;
use crate::forward::forwards::combining::Group;
use crate::forward::forwards::{Failure, Forward, Redirection, RequestId};
use crate::forward::frames::encode;
use crate::host::ConnectionId;
use crate::link::links::{Remote, Way};
use crate::wire::reply_room::RevocationKind;

impl RemoteNodes<'_> {
    pub(super) fn send_or_keep(&mut self, forward: Box<Forward>) {
        if let Some(forward) = self.send(forward) {
            self.forwards.retry_later(forward, self.now);
        }
    }

    /// Returns the command if it has to wait.
    pub(super) fn send(&mut self, mut forward: Box<Forward>) -> Option<Box<Forward>> {
        if let Some(redirection) = forward.redirection {
            return self.redirect(forward, redirection);
        }
        if forward.user.is_some() && forward.args.count() + 2 > ARGUMENTS_MAX {
            self.forwards.fail(&forward, Failure::TooLong);
            return None;
        }
        let budget = self.budget;
        match forward.reserve_reply(budget, self.now) {
            Ok(()) => {}
            Err(Denial::Wait) => return Some(forward),
            Err(Denial::Refuse) => {
                self.forwards.refuse(&forward, &CommandError::OutOfMemory);
                return None;
            }
        }
        let (level, now) = (self.format_level(), self.now);
        let Some((id, head, writer)) = self.begin_frame(&mut forward) else {
            if forward.range.is_none()
                && self
                    .view()
                    .is_some_and(|view| view.topology().member(forward.node).is_none())
            {
                self.forwards.drop_lost(forward);
                return None;
            }
            return Some(forward);
        };
        let revocation = forward.args.with_argv(|argv| {
            let revocation = announce_room(&forward, argv.args, budget, level, now, writer);
            match &forward.user {
                None => encode(writer, id.0, &head, argv.args),
                Some(user) => encode(
                    writer,
                    id.0,
                    &head,
                    &[&[AS_USER, user.name()], argv.args].concat(),
                ),
            }
            revocation
        });
        forward.has_long_room = revocation == Some(RevocationKind::Long);
        self.has_announced_room |= revocation.is_some();
        forward.turn = None;
        self.forwards.put(id, forward, self.epoch());
        None
    }

    /// Sends its client to the new owner, once that has the topology.
    #[cold]
    fn redirect(
        &mut self,
        forward: Box<Forward>,
        redirection: Redirection,
    ) -> Option<Box<Forward>> {
        let slot = forward
            .args
            .with_argv(|argv| forward.id?.spec().keys_in(argv.args).map(Slot::of).next());
        let Some((view, slot)) = self
            .view
            .get()
            .zip(slot)
            .filter(|(view, slot)| view.is_owner_informed(slot.range()))
        else {
            return Some(forward);
        };
        self.forwards.refuse(
            &forward,
            &view.cluster_for(redirection.ports).moved(slot.number()),
        );
        None
    }

    /// If a command can be sent now: its reserved id, its head, and the buffer of its link.
    #[inline(always)]
    fn begin_frame(
        &mut self,
        forward: &mut Forward,
    ) -> Option<(RequestId, ForwardHead, &mut Vec<u8>)> {
        (!self.is_behind_detour(forward)).then_some(())?;
        let topology = self.view.get()?.topology();
        let target = topology.member(forward.node)?.incarnation;
        let (writer, Way { relay, incarnation }) = self.links.writer_and_way(
            Remote::Node(forward.node).link_for(Purpose::Forward),
            self.now,
        )?;
        let (sender_incarnation, target_incarnation) = match incarnation == Some(target)
            && topology.format_level() >= FormatLevel::SHORT_FENCES
        {
            true => (Fence::AS_GREETED, Fence::AS_GREETED),
            false => (self.shared.incarnation.0, target.0),
        };
        let fence = Fence {
            epoch: topology.epoch().0,
            sender_incarnation,
            target_incarnation,
        };
        debug_assert_ne!(
            relay,
            Some(forward.node),
            "a detour leads through a third node"
        );
        let options = ForwardOptions {
            form: match forward.destination.form.version() {
                RespVersion::Resp2 => ReplyForm::Resp2,
                RespVersion::Resp3 => ReplyForm::Resp3,
            },
            hops: forward.hops().min(HOPS_MAX),
            may_read_replica: forward.may_read_replica,
            is_local: forward.range.is_none(),
            is_untouched: forward.is_untouched && topology.format_level() >= FormatLevel::RECENCY,
        };
        let id = self.forwards.reserve();
        if forward.may_write() && topology.format_level() >= FormatLevel::RECEIPTS {
            self.forwards.name_write(id, forward, self.now);
        }
        (forward.relay, forward.is_for_sole_primary) = (relay, topology.is_whole());
        let write_id = forward.write_id.map(|id| (id.slot, id.sequence));
        Some((
            id,
            ForwardHead {
                fence,
                options,
                copy_reads: None,
                write_id,
                database: forward.database.0,
            },
            writer,
        ))
    }

    fn is_behind_detour(&self, forward: &Forward) -> bool {
        self.forwards
            .is_behind_detour(forward.destination.connection)
            && !Bug::OvertakesDetour.is_on()
    }

    /// Whether other nodes have said that they keep commands waiting.
    #[inline]
    pub(crate) fn has_kept(&self) -> bool {
        !self.forwards.kept.is_empty()
    }

    /// Tells the nodes that keep a write waiting if its client has gone.
    #[inline]
    pub(crate) fn withdraw_kept(&mut self, mut notice_gone: impl FnMut(ConnectionId) -> bool) {
        if !self.has_kept() {
            return;
        }
        let mut kept = std::mem::take(&mut self.forwards.kept);
        kept.retain(|&id| {
            let is_whole_write = |one: &&Forward| one.may_write() && !one.is_one_of_several;
            let Some(forward) = self.forwards.sent(RequestId(id)).filter(is_whole_write) else {
                return false;
            };
            let link = Remote::Node(forward.node).link_for(Purpose::Forward);
            if notice_gone(forward.destination.connection)
                && let Some(out) = self.links.writer(link, self.now)
            {
                Encoder::new(out).withdraw(id);
                return false;
            }
            true
        });
        self.forwards.kept = kept;
    }

    // --- hot counters ---

    #[inline(never)]
    pub(super) fn combine(&mut self, forward: Box<Forward>) {
        let (earlier, single) = self.forwards.combine(forward);
        earlier.into_iter().for_each(|group| self.send_group(group));
        single
            .into_iter()
            .for_each(|forward| self.send_or_keep(forward));
    }

    /// Sends the increments that have been collected in this turn.
    #[inline]
    pub(crate) fn send_groups(&mut self) {
        if self.forwards.has_open_groups() {
            self.forwards
                .take_groups()
                .into_iter()
                .for_each(|group| self.send_group(group));
        }
    }

    fn send_group(&mut self, mut group: Group) {
        if group.members.len() > 1
            && !group
                .members
                .iter()
                .any(|member| self.is_behind_detour(member))
            && let Some((id, head, writer)) = self.begin_frame(&mut group.members[0])
        {
            group.members[0].with_increment(|first| {
                encode(writer, id.0, &head, &group.deltas.command(first).1);
            });
            return self.forwards.put_group(id, group, self.epoch());
        }
        group
            .members
            .into_iter()
            .for_each(|member| self.send_or_keep(member));
    }
}
