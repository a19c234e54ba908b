//! Keeps the replies to forwarded writes within this node's memory. They can't be dropped, so their owners must not make them.
//!
//! ```text
//! 1. announce   each write tells its owner how long a reply fits here
//! 2. pause      while earlier replies are unread, the link is not read, so that the owner stops. This delays all its clients
//! 3. revoke     if the pause does not help, the owners refuse long replies to all writes that were sent so far
//! 4. stop       if many short replies still flood the node, no room is left to any write, and pipelined ones are refused
//! ```

use fulmar_cluster::{FormatLevel, NodeId, Time};
use fulmar_commands::table::Group;
use fulmar_protocol::node::{Encoder, Part};
use fulmar_shard::{Budget, Denial, Now, SHORT_REPLY_BYTES};

use super::RemoteNodes;
use crate::forward::forwards::{Forward, RequestId};
use crate::wire::reply_room::RevocationKind;

/// How long links pause after a revocation, so that it reaches the owners before they make more replies.
const REVOCATION_MS: u64 = 50;

/// Tells the owner how long the reply to the next command may be, if it has to know. Returns the mildest revocation that would
/// shrink that.
#[inline]
pub(super) fn announce_room(
    forward: &Forward,
    args: &[&[u8]],
    budget: &Budget,
    level: FormatLevel,
    now: Time,
    out: &mut Vec<u8>,
) -> Option<RevocationKind> {
    let spec = forward
        .id
        .filter(|_| forward.may_write())
        .map(|id| id.spec());
    let spec = spec.filter(|spec| spec.returns_data(args))?;
    let reserved_bytes = forward.reply_need.as_ref().map_or(0, |need| need.bytes());
    let mut encoder = Encoder::new(out);
    if forward.gets_offer() && level >= FormatLevel::REPLY_OFFERS {
        let bytes = budget.reply_offer().max(reserved_bytes);
        encoder.reply_offer(bytes as u64, now.0);
        return (bytes > reserved_bytes).then_some(RevocationKind::All);
    }
    // One string evicts like a write.
    let is_unlimited =
        spec.group == Group::String && !budget.needs_claims() && !budget.has_many_unread_replies();
    let bytes = match is_unlimited {
        true => usize::MAX,
        false => budget.unreserved_reply_room().max(reserved_bytes),
    };
    if level < FormatLevel::REPLY_OFFERS {
        encoder.reply_room(bytes as u64);
        return None;
    }
    // A client that reads each reply before it asks again can't pile them up, unless there are very many such clients.
    let is_trusted = !forward.is_behind_replies && !budget.is_flooded();
    let least_bytes = reserved_bytes.max(usize::from(is_trusted) * SHORT_REPLY_BYTES);
    let bytes = match budget.lacks_reply_room() {
        true => least_bytes,
        false => bytes,
    };
    encoder.revocable_room(bytes as u64, least_bytes as u64, now.0);
    match bytes > least_bytes {
        true => Some(RevocationKind::Long),
        false => (bytes > reserved_bytes).then_some(RevocationKind::All),
    }
}

impl RemoteNodes<'_> {
    /// Whether the link pauses before this part of a reply.
    pub(crate) fn pauses_before(&mut self, part: &Part<'_>, now: Now) -> bool {
        let forward = self.forwards.sent(RequestId(part.stream));
        let Some(forward) = forward.filter(|forward| forward.may_write()) else {
            return false;
        };
        let Err(denial) = self.budget.pace_write_reply(now.time) else {
            return false;
        };
        let lacks_room = self.budget.lacks_reply_room();
        let mut pauses = denial == Denial::Wait && forward.may_pause_link(self.now, lacks_room);
        if !pauses && lacks_room && forward.has_long_room {
            if self.shared.revocations.own_at().long < forward.sent_at() {
                self.shared
                    .revocations
                    .revoke_own(RevocationKind::Long, self.now);
                self.has_revoked = true;
            }
            pauses = self.now.ms_since(self.shared.revocations.own_at().long) < REVOCATION_MS;
        }
        let node = forward.node;
        self.note_pause(node, pauses)
    }

    /// Whether even short replies have to wait, or to be stopped. To be asked before a link's input is read.
    #[inline]
    pub(crate) fn flood(&self, now: Now) -> Option<Denial> {
        (self.budget.pace_replies(now.time).err())
            .filter(|_| self.format_level() >= FormatLevel::REPLY_OFFERS)
    }

    /// Whether the link then pauses before a frame of the reply to `request`.
    #[cold]
    pub(crate) fn pauses_in_flood(&mut self, request: RequestId, denial: Denial) -> bool {
        let Some(forward) = self.forwards.sent(request).filter(|one| one.may_write()) else {
            return false;
        };
        let mut pauses = denial == Denial::Wait && forward.may_pause_link(self.now, false);
        if !pauses {
            self.budget.note_flooded();
            if std::mem::take(&mut self.has_announced_room) {
                self.shared
                    .revocations
                    .revoke_own(RevocationKind::All, self.now);
                self.has_revoked = true;
            }
            pauses = self.now.ms_since(self.shared.revocations.own_at().all) < REVOCATION_MS;
        }
        let node = forward.node;
        self.note_pause(node, pauses)
    }

    /// Gives the commands at `node` more time if its link `pauses`, and returns that.
    fn note_pause(&mut self, node: NodeId, pauses: bool) -> bool {
        if pauses && !self.paused.contains(&node) {
            self.paused.push(node);
        }
        pauses
    }

    pub(crate) fn take_has_revoked(&mut self) -> bool {
        std::mem::take(&mut self.has_revoked)
    }
}
