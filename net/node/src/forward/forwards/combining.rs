//! The increments of one hot counter that a core forwards in one turn travel as one command, with one write id.
//!
//! Each stays a [`Forward`] of its own, and takes its result from the common reply or receipt. So if the command is refused or
//! lost, they wait and are sent again one by one, each in the order of its client.

use std::collections::BTreeMap;

use fulmar_cluster::{Epoch, Range};
use fulmar_commands::{CombinedReply, Deltas, Increment};
use fulmar_protocol::node::OutOfStep;

use super::{Forward, Forwards, RequestId};

/// The most counters whose increments are being collected.
const OPEN_MAX: usize = 8;
/// A counter is hot if it was among about so many last ones.
const RECENT_COUNT: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Combining {
    recent: [Option<Range>; RECENT_COUNT],
    open: Vec<Group>,
    pub(super) unsent_count: usize,
    /// The members of the groups on their way, by the id of the first.
    sent: BTreeMap<u32, Vec<RequestId>>,
}

/// Increments that are not sent yet.
#[derive(Debug, Default)]
pub(crate) struct Group {
    #[expect(clippy::vec_box, reason = "they come and go in boxes")]
    pub(crate) members: Vec<Box<Forward>>,
    pub(crate) deltas: Deltas,
    /// A bit for each of their connections, which others may share.
    clients: u128,
}

impl Forward {
    fn client_bit(&self) -> u128 {
        1 << (self.destination.connection.index() % 128)
    }

    pub(crate) fn with_increment<R>(&self, act: impl FnOnce(Increment<'_>) -> R) -> Option<R> {
        let id = self
            .id
            .filter(|&id| Increment::may_be(id) && !self.is_untouched)?;
        self.args
            .with_argv(|argv| Increment::of(id, argv.args).map(act))
    }

    /// Its own part of a reply that a receipt has kept.
    pub(super) fn own_reply(&self, reply: &[u8]) -> Vec<u8> {
        let mut own = Vec::new();
        match self.turn {
            Some(turn) => CombinedReply::new(reply).write_for(turn, &mut own),
            None => own.extend_from_slice(reply),
        }
        own
    }
}

impl Group {
    fn takes(&self, forward: &Forward, increment: Increment<'_>) -> bool {
        let first = &self.members[0];
        (first.range, first.node, first.database) == (forward.range, forward.node, forward.database)
            && !self.deltas.is_full()
            && first.with_increment(|own| own.counter == increment.counter) == Some(true)
    }
}

impl Combining {
    pub(super) fn unsent(&self) -> impl Iterator<Item = &Forward> {
        self.open
            .iter()
            .flat_map(|group| &group.members)
            .map(Box::as_ref)
    }
}

impl Forwards {
    /// Whether a command must go through [`combine`](Self::combine).
    #[inline]
    pub(crate) fn may_combine(&self, forward: &Forward) -> bool {
        self.has_open_groups() || forward.id.is_some_and(Increment::may_be)
    }

    #[inline]
    pub(crate) fn has_open_groups(&self) -> bool {
        !self.combining.open.is_empty()
    }

    /// Keeps a command if it increments a hot counter. Returns the groups that must be sent first, and the command otherwise.
    pub(crate) fn combine(&mut self, forward: Box<Forward>) -> (Vec<Group>, Option<Box<Forward>>) {
        let (
            Combining {
                recent,
                open,
                unsent_count,
                ..
            },
            bit,
        ) = (&mut self.combining, forward.client_bit());
        let joined = forward.with_increment(|increment| {
            let range = forward.range?;
            let is_hot =
                recent[usize::from(range.index()) % RECENT_COUNT].replace(range) == Some(range);
            let mut group = match open
                .iter()
                .position(|group| group.takes(&forward, increment))
            {
                Some(index) => open.swap_remove(index),
                None => (is_hot && open.len() < OPEN_MAX).then(Group::default)?,
            };
            group.deltas.push(increment);
            Some(group)
        });
        // Only a client's increments in different ranges may pass each other.
        let is_earlier = |group: &mut Group| {
            group.deltas.is_full()
                || group.clients & bit != 0
                    && (joined.is_none() || group.members[0].range == forward.range)
        };
        let earlier = Vec::from_iter(open.extract_if(.., is_earlier));
        *unsent_count -= earlier
            .iter()
            .map(|group| group.members.len())
            .sum::<usize>();
        let Some(mut group) = joined.flatten() else {
            return (earlier, Some(forward));
        };
        group.clients |= bit;
        group.members.push(forward);
        open.push(group);
        *unsent_count += 1;
        (earlier, None)
    }

    /// To be called at the end of a turn.
    pub(crate) fn take_groups(&mut self) -> Vec<Group> {
        self.combining.unsent_count = 0;
        std::mem::take(&mut self.combining.open)
    }

    /// Like [`put`](Self::put), for a group that was sent as its first member.
    pub(crate) fn put_group(
        &mut self,
        id: RequestId,
        Group {
            members, deltas, ..
        }: Group,
        epoch: Epoch,
    ) {
        let Forward {
            relay,
            write_id,
            sent_at,
            is_for_sole_primary,
            ..
        } = *members[0];
        let mut ids = Vec::with_capacity(members.len());
        for (mut member, turn) in members.into_iter().zip(deltas.turns()) {
            (member.turn, member.relay, member.write_id, member.sent_at) =
                (Some(turn), relay, write_id, sent_at);
            member.is_for_sole_primary = is_for_sole_primary;
            let own = if ids.is_empty() { id } else { self.reserve() };
            self.put(own, member, epoch);
            ids.push(own);
        }
        self.counts.combined += ids.len() as u64;
        self.combining.sent.insert(id.0, ids);
    }

    /// The members of the group that was sent with this id, if one was. It is forgotten after its last answer.
    #[inline]
    pub(super) fn members_of(&mut self, id: RequestId, is_last: bool) -> Option<Vec<RequestId>> {
        match (&mut self.combining.sent, is_last) {
            (sent, _) if sent.is_empty() => None,
            (sent, true) => sent.remove(&id.0),
            (sent, false) => sent.get(&id.0).cloned(),
        }
    }

    pub(super) fn answer_members(
        &mut self,
        members: &[RequestId],
        bytes: &[u8],
        is_last: bool,
    ) -> Result<(), OutOfStep> {
        is_last.then_some(()).ok_or(OutOfStep)?;
        let (reply, mut own) = (CombinedReply::new(bytes), Vec::new());
        for &id in members {
            if let Some(turn) = self.sent(id).and_then(|member| member.turn) {
                own.clear();
                reply.write_for(turn, &mut own);
                self.extend(id, &own, true);
            }
        }
        Ok(())
    }

    /// Forgets the groups whose members were all given up.
    pub(super) fn forget_abandoned_groups(&mut self) {
        let mut sent = std::mem::take(&mut self.combining.sent);
        sent.retain(|_, members| members.iter().any(|&id| self.get(id).is_some()));
        self.combining.sent = sent;
    }
}
