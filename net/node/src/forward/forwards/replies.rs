//! What the owner answers to a forwarded command: a reply, a part of one, or the reason why it did not execute it.

use fulmar_cluster::{Epoch, Time};
use fulmar_protocol::CommandError;
use fulmar_protocol::node::{ForwardStatus, HOPS_MAX, OutOfStep, Part, Status};
use fulmar_shard::Bug;

use super::{
    DEFERRED_MS_MAX, FORWARD_MS_MAX, Failure, Forward, Forwards, Place, RETRY_MS_MAX, Reply,
    RequestId, SPARE_MAX, Target,
};
use crate::forward::reply_need::ReplyNeed;

impl Forwards {
    /// Handles the reply to a command, or its beginning. An unknown id belongs to a command that was given
    /// up.
    ///
    /// # Errors
    /// A reply to this command has already begun.
    pub(crate) fn handle_reply(
        &mut self,
        id: RequestId,
        bytes: &[u8],
        is_last: bool,
    ) -> Result<(), OutOfStep> {
        if let Some(members) = self.members_of(id, true) {
            return self.answer_members(&members, bytes, is_last);
        }
        let Some(Place {
            forward: Some(forward),
            ..
        }) = self.get(id)
        else {
            return Ok(());
        };
        if forward.reply_begun.is_some() {
            return Err(OutOfStep);
        }
        forward.reply_begun = Some(bytes.len());
        self.extend(id, bytes, is_last);
        Ok(())
    }

    /// Handles the next part of a reply. The last part completes it.
    ///
    /// # Errors
    /// It is not the next one.
    pub(crate) fn handle_part(&mut self, part: &Part<'_>) -> Result<(), OutOfStep> {
        let id = RequestId(part.stream);
        let Some(Place {
            forward: Some(forward),
            ..
        }) = self.get(id)
        else {
            return Ok(());
        };
        let begun = forward.reply_begun.ok_or(OutOfStep)?;
        if part.is_aborted {
            match forward.may_write() {
                true => self.fail_at(id),
                false => self.drop_reply(id),
            }
            return Ok(());
        }
        if part.offset != (forward.reply.len() - begun) as u64 {
            return Err(OutOfStep);
        }
        self.extend(id, part.bytes, part.is_last);
        Ok(())
    }

    /// Appends to a reply.
    pub(super) fn extend(&mut self, id: RequestId, bytes: &[u8], is_last: bool) {
        if is_last {
            if let Some(mut forward) = self.take(id) {
                if forward.reply.is_empty()
                    && self.short_replies.try_push(&forward.destination, bytes)
                {
                    return self.recycle(forward);
                }
                forward.reply.extend_from_slice(bytes);
                let reply = std::mem::take(&mut forward.reply);
                // A job that has sent it as a part sends it again itself.
                if forward.may_get_offer
                    && matches!(forward.destination.target, Target::Reply(_))
                    && let Some(bytes) = ReplyNeed::bytes_in(&reply)
                {
                    forward.reply_need.get_or_insert_default().set(bytes);
                    (forward.write_id, forward.retry_at) = (None, Time(0));
                    return self.keep_waiting(forward);
                }
                if reply.starts_with(b"-") && forward.stays_unknown_after(&reply) {
                    return self.fail(&forward, Failure::Unknown);
                }
                self.leave(&forward, Reply::Bytes(reply));
            }
            return;
        }
        if let Some(Place {
            forward: Some(forward),
            ..
        }) = self.get(id)
        {
            forward.reply.extend_from_slice(bytes);
            if let Some(need) = &mut forward.reply_need {
                need.note_arrived(bytes.len());
            }
            self.replies_bytes += bytes.len();
        }
    }

    /// Removes a command whose reply has been passed on.
    fn recycle(&mut self, forward: Box<Forward>) {
        self.free_room(&forward);
        if self.spare.len() < SPARE_MAX
            && forward.args.is_inline()
            && forward.reply.capacity() == 0
            && forward.reply_need.is_none()
        {
            self.spare.push(forward);
        }
    }

    /// The command with this id, if its reply is awaited.
    pub(crate) fn sent(&mut self, id: RequestId) -> Option<&Forward> {
        self.get(id)?.forward.as_deref()
    }

    /// Gives up the reply to a read, for which there is no memory here or at its node.
    pub(crate) fn drop_reply(&mut self, id: RequestId) {
        if let Some(forward) = self.abandon(id) {
            self.refuse(&forward, &CommandError::OutOfMemory);
        }
    }

    pub(super) fn fail_at(&mut self, id: RequestId) {
        if let Some(forward) = self.abandon(id) {
            self.fail(&forward, Failure::Unknown);
        }
    }

    /// Handles the status of a command that was not executed. `epoch` is that of this node's topology.
    pub(crate) fn handle_status(&mut self, status: &Status, epoch: Epoch, now: Time) {
        let id = RequestId(status.request);
        for member in self
            .members_of(id, status.status != ForwardStatus::Working)
            .unwrap_or_else(|| vec![id])
        {
            self.apply_status(member, status, epoch, now);
        }
    }

    fn apply_status(&mut self, id: RequestId, status: &Status, epoch: Epoch, now: Time) {
        if status.status == ForwardStatus::Working {
            self.kept.insert(id.0);
            let forward = self.get(id).and_then(|place| place.forward.as_mut());
            return (forward.into_iter())
                .for_each(|one| one.deadline = now.plus_ms(FORWARD_MS_MAX));
        }
        let Some(mut forward) = self.take(id) else {
            return;
        };
        forward.reply.clear();
        forward.refused = Some(status.status);
        forward.write_id = None;
        let knows = Epoch(status.epoch);
        let waited_ms = FORWARD_MS_MAX.saturating_sub(forward.deadline.ms_since(now));
        match status.status {
            // The command has waited at the owner, and later ones may have been executed since.
            ForwardStatus::TryAgain if waited_ms + RETRY_MS_MAX >= DEFERRED_MS_MAX => {
                return self.fail(&forward, Failure::NotExecuted);
            }
            // The owner has no quorum. If the write were sent again, it would come after the client's next commands.
            ForwardStatus::Down
                if knows == forward.epoch_sent
                    && forward.may_write()
                    && !Bug::RepeatsRefusedWrites.is_on() =>
            {
                return self.fail(&forward, Failure::Down);
            }
            ForwardStatus::Refused => return self.fail(&forward, Failure::TooLong),
            ForwardStatus::Moved if knows >= epoch => {
                // It can't be sent to another node.
                if forward.range.is_none() {
                    return self.drop_lost(forward);
                }
                if knows == forward.epoch_sent {
                    if forward.hops == HOPS_MAX {
                        return self.fail(&forward, Failure::NotExecuted);
                    }
                    forward.hops += 1;
                }
                forward.epoch_wanted = knows;
            }
            // This node's topology does not have the new start of the other node yet.
            ForwardStatus::OtherIncarnation
            | ForwardStatus::Moved
            | ForwardStatus::TryAgain
            | ForwardStatus::Down
            | ForwardStatus::Working => {}
        }
        self.retry_later(forward, now);
    }
}
