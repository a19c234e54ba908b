//! Keeps the replies to forwarded writes within this node's memory. They can't be dropped, so their owners must not make them.
//!
//! ```text
//! 1. announce   each write tells its owner how long a reply fits here
//! 2. pause      while earlier replies are unread, the link is not read, so that the owner stops. This delays all its clients
//! 3. revoke     if the pause does not help, the owners refuse long replies to all writes that were sent so far
//! ```

use fulmar_cluster::{FormatLevel, Time};
use fulmar_commands::table::Group;
use fulmar_protocol::node::{Encoder, Part};
use fulmar_shard::{Budget, Denial, Now, SHORT_REPLY_BYTES};

use super::RemoteNodes;
use crate::forward::forwards::{Forward, RequestId};

/// How long links pause after a revocation, so that it reaches the owners before they make more replies.
const REVOCATION_MS: u64 = 50;

/// Tells the owner how long the reply to the next command may be, if it has to know. True if that can be revoked.
#[inline]
pub(super) fn announce_room(
    forward: &Forward,
    args: &[&[u8]],
    budget: &Budget,
    level: FormatLevel,
    now: Time,
    out: &mut Vec<u8>,
) -> bool {
    let spec = forward
        .id
        .filter(|_| forward.may_write())
        .map(|id| id.spec());
    let Some(spec) = spec.filter(|spec| spec.returns_data(args)) else {
        return false;
    };
    let reserved_bytes = forward.reply_need.as_ref().map_or(0, |need| need.bytes());
    let mut encoder = Encoder::new(out);
    if forward.gets_offer() && level >= FormatLevel::REPLY_OFFERS {
        encoder.reply_offer(budget.reply_offer().max(reserved_bytes) as u64);
        return false;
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
        return false;
    }
    // A client that reads each reply before it asks again can't pile them up.
    let least_bytes =
        reserved_bytes.max(usize::from(!forward.is_behind_replies) * SHORT_REPLY_BYTES);
    let bytes = match budget.lacks_reply_room() {
        true => least_bytes,
        false => bytes,
    };
    encoder.revocable_room(bytes as u64, least_bytes as u64, now.0);
    bytes > least_bytes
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
        if !pauses && lacks_room && forward.has_revocable_room {
            let revocations = &self.shared.revocations;
            pauses = match revocations.own_at().filter(|&at| at >= forward.sent_at()) {
                Some(at) => self.now.ms_since(at) < REVOCATION_MS,
                None => {
                    revocations.revoke_own(self.now);
                    self.has_revoked = true;
                    true
                }
            };
        }
        if pauses && !self.paused.contains(&forward.node) {
            self.paused.push(forward.node);
        }
        pauses
    }

    pub(crate) fn take_has_revoked(&mut self) -> bool {
        std::mem::take(&mut self.has_revoked)
    }
}
