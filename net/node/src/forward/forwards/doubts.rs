//! Finds out whether a write was executed, after its link or its node was lost.
//!
//! An *inquiry* is a RECEIPT command to the present primary of one of the write's ranges. It gets the write's reply, or else
//! cancels the write there. Once all its ranges have cancelled it, the write is sent again under a new id.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use fulmar_cluster::replication::WriteId;
use fulmar_cluster::topology::Branch;
use fulmar_cluster::{Epoch, Range, Time};
use fulmar_commands::table::{CommandId, CommandSpec, lookup};
use fulmar_protocol::resp::{RespVersion, Token, next_token};
use fulmar_shard::Bug;

use super::{Destination, Failure, Forward, Forwards, Reply, RequestId, Target};
use crate::cluster::route::keys_or_empty;
use crate::forward::node_request::NodeRequest;
use crate::forward::reply_need::ReplyNeed;
use crate::forward::transaction_codec::decode_transaction;
use crate::host::ConnectionId;
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

type Name = (ConnectionId, Target);

/// The writes of a core whose outcome is not known yet.
#[derive(Debug)]
pub(super) struct Doubts {
    open: BTreeMap<Name, Doubt>,
    /// Answers to their inquiries.
    answers: Vec<(Name, Reply)>,
    last_slot: u64,
    last_sequence: u32,
}

#[derive(Debug)]
struct Doubt {
    write: Box<Forward>,
    id: WriteId,
    /// One key of each range that has yet to answer.
    unasked: Vec<Vec<u8>>,
    /// A later write of its client to one of its keys was executed.
    is_overtaken: bool,
}

impl Doubts {
    pub(super) fn new(random: u64) -> Self {
        Self {
            open: BTreeMap::new(),
            answers: Vec::new(),
            last_slot: random >> 1,
            last_sequence: 0,
        }
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = &Forward> {
        self.open.values().map(|doubt| &*doubt.write)
    }

    /// The writes that have no inquiry on its way.
    pub(super) fn answered_count(&self) -> usize {
        self.answers.len()
    }
}

impl Forward {
    pub(crate) fn is_inquiry(&self) -> bool {
        self.id == Some(CommandId::RECEIPT) && matches!(self.destination.form, ReplyForm::Part(_))
    }

    /// Whether an error leaves the outcome of an earlier attempt open. A write that is not safe to repeat is only sent again
    /// once that attempt is cancelled, so its own errors are results like any other.
    pub(crate) fn stays_unknown_after(&self, error: &[u8]) -> bool {
        let is_result = error.starts_with(b"-ERR ") || error.starts_with(b"-WRONGTYPE ");
        self.may_be_executed() && (self.is_idempotent || !is_result)
    }

    /// Notes that it is about to be routed by this branch, or by a decided topology. Returns false if it must not be.
    ///
    /// What a minority has cancelled may have been executed beyond the partition, so it is repeated only in that very branch.
    /// A command without a range would go to its former node, wherever that is.
    pub(crate) fn enter_branch(&mut self, branch: Option<(Epoch, Branch)>) -> bool {
        if self.is_inquiry() {
            self.branch = branch;
        }
        self.branch.is_none() || self.branch == branch && self.range.is_some()
    }

    pub(crate) fn name(&self) -> Name {
        (self.destination.connection, self.destination.target)
    }

    /// Visits the command, or those of the transaction.
    fn for_each_command(&self, mut visit: impl FnMut(&CommandSpec, &[&[u8]])) {
        let all = self.args.args();
        if let Some(NodeRequest::Command(args) | NodeRequest::Blocking { args, .. }) =
            NodeRequest::decode(&all)
        {
            for args in decode_transaction(args).unwrap_or_else(|| vec![args]) {
                lookup(args).into_iter().for_each(|spec| visit(spec, args));
            }
        }
    }

    /// The keys of those of its commands that `is_meant` names, sorted.
    fn keys(&self, is_meant: fn(&CommandSpec) -> bool) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        self.for_each_command(|spec, args| {
            keys.extend(
                keys_or_empty(spec, args, self.is_for_sole_primary)
                    .filter(|_| is_meant(spec))
                    .map(Vec::from),
            );
        });
        keys.sort_unstable();
        keys
    }

    /// Tells whether a command is an earlier one of its client, on a key that it writes.
    fn must_follow(&self) -> impl Fn(&Self) -> bool + use<> {
        let (written, (client, target)) = (self.keys(CommandSpec::is_write), self.name());
        move |other| {
            other.destination.connection == client
                && other.destination.target < target
                && !other.is_inquiry()
                && other
                    .keys(|_| true)
                    .iter()
                    .any(|key| written.binary_search(key).is_ok())
        }
    }

    /// Whether it can be found out that it has had no effect. In a spread cluster, a write without keys leaves no receipt.
    pub(super) fn can_be_settled(&self) -> bool {
        let (mut writes, mut has_keys) = (false, false);
        self.for_each_command(|spec, args| {
            writes |= spec.is_write();
            has_keys |= spec.is_write()
                && keys_or_empty(spec, args, self.is_for_sole_primary)
                    .next()
                    .is_some();
        });
        self.write_id.is_some() && (has_keys || !writes)
    }
}

impl Forwards {
    /// Gives an id to a write that is about to be sent as `request`.
    pub(crate) fn name_write(&mut self, request: RequestId, write: &mut Forward, now: Time) {
        let Doubts {
            last_slot,
            last_sequence,
            ..
        } = &mut self.doubts;
        let slot = *self.places[request.index()].slot.get_or_insert_with(|| {
            *last_slot += 1;
            NonZeroU64::MIN.saturating_add(*last_slot)
        });
        *last_sequence = last_sequence.wrapping_add(1);
        (write.write_id, write.sent_at) = (
            Some(WriteId {
                slot,
                sequence: *last_sequence,
            }),
            now,
        );
    }

    /// Whether a client's commands must wait until the outcome of one of them is known.
    pub(crate) fn is_in_doubt(&self, client: ConnectionId) -> bool {
        let mut before = self
            .doubts
            .open
            .range(..=(client, Target::Part(usize::MAX)));
        before.next_back().is_some_and(|(name, _)| name.0 == client)
    }

    pub(crate) fn answer_inquiry(&mut self, inquiry: &Forward, reply: Reply) {
        if let Some(Doubt { write, .. }) = self.doubts.open.get_mut(&inquiry.name()) {
            // A primary that was replaced may have executed it, and shown it to its readers.
            let is_replaced = (inquiry.node, inquiry.epoch_sent) != (write.node, write.epoch_sent);
            write.was_sent |= is_replaced || inquiry.branch.is_some();
            if is_replaced {
                write.branch = write.branch.or(inquiry.branch);
            }
        }
        self.doubts.answers.push((inquiry.name(), reply));
    }

    pub(crate) fn has_answered_inquiries(&self) -> bool {
        !self.doubts.answers.is_empty()
    }

    /// Acts on the answers to inquiries; true if there were any.
    #[inline]
    pub(crate) fn resolve_doubts(&mut self, now: Time) -> bool {
        let has_answers = self.has_answered_inquiries();
        while let Some((name, reply)) = self.doubts.answers.pop() {
            let doubt = self
                .doubts
                .open
                .remove(&name)
                .expect("an inquiry is answered once");
            self.resolve(doubt, &reply, now);
        }
        has_answers
    }

    /// Begins to ask for a write that was sent as `request`.
    pub(super) fn doubt(
        &mut self,
        request: RequestId,
        mut write: Box<Forward>,
        id: WriteId,
        now: Time,
    ) {
        // The next write of that slot would replace the receipt.
        self.places[request.index()].slot = None;
        write.write_id = None;
        let mut unasked = write.keys(CommandSpec::is_write);
        unasked.sort_by_cached_key(|key| Range::of(key));
        unasked.dedup_by_key(|key| Range::of(key));
        self.ask_next(
            Doubt {
                write,
                id,
                unasked,
                is_overtaken: false,
            },
            now,
        );
    }

    fn resolve(&mut self, mut doubt: Doubt, reply: &Reply, now: Time) {
        let answer = match reply {
            Reply::Bytes(bytes) => next_token(&mut &bytes[..]),
            _ => None,
        };
        match answer {
            Some(Token::Integer(known_ms))
                if now.ms_since(doubt.write.sent_at) < known_ms.unsigned_abs() =>
            {
                doubt.unasked.pop();
                return self.ask_next(doubt, now);
            }
            // It may have been executed, and can be repeated.
            Some(Token::Null) => {
                doubt.write.note_lost();
                doubt.unasked.pop();
                return self.ask_next(doubt, now);
            }
            // A pop that has only asked for more room has had no effect.
            Some(Token::Bulk(reply))
                if doubt.write.may_get_offer && ReplyNeed::bytes_in(reply).is_some()
                    || Bug::IgnoresReceipts.is_on() =>
            {
                doubt.unasked.pop();
                return self.ask_next(doubt, now);
            }
            // A long script has the shard.
            Some(Token::Error(text))
                if text.starts_with(b"BUSY") && now < doubt.write.deadline() =>
            {
                return self.ask_next(doubt, now);
            }
            Some(Token::Bulk(reply)) => {
                self.leave(&doubt.write, Reply::Bytes(doubt.write.own_reply(reply)));
            }
            _ => self.fail(&doubt.write, Failure::Unknown),
        }
        self.fail_overtaken_by(&doubt.write);
    }

    fn ask_next(&mut self, doubt: Doubt, now: Time) {
        let (write, WriteId { slot, sequence }) = (&doubt.write, doubt.id);
        let Some(key) = doubt.unasked.last() else {
            if write.branch.is_some() {
                let is_earlier = write.must_follow();
                for read in self
                    .waiting
                    .iter_mut()
                    .filter(|one| is_earlier(one) && !one.may_write())
                {
                    read.branch = read.branch.or(write.branch);
                }
            }
            return match doubt.is_overtaken {
                true => self.fail(write, Failure::NotExecuted),
                false => self.retry_later(doubt.write, now),
            };
        };
        let deadline = write.deadline.max(write.busy_until);
        let numbers = [slot.get(), sequence.into()].map(|number| number.to_string());
        let args = Pending::of(&[
            b"RECEIPT",
            key,
            numbers[0].as_bytes(),
            numbers[1].as_bytes(),
        ]);
        let destination = Destination {
            form: ReplyForm::Part(RespVersion::Resp2),
            ..write.destination
        };
        let mut inquiry = Forward::new(
            destination,
            CommandId::RECEIPT,
            args,
            true,
            write.node,
            Some(Range::of(key)),
            now,
        );
        self.enter(&mut inquiry);
        self.retry_later(
            Box::new(Forward {
                deadline,
                ..inquiry
            }),
            now,
        );
        self.doubts.open.insert(write.name(), doubt);
    }

    /// Its client's earlier commands on its keys can't be sent again, since they would see it or undo it.
    fn fail_overtaken_by(&mut self, write: &Forward) {
        let (client, is_overtaken) = (write.destination.connection, write.must_follow());
        for (_, doubt) in self
            .doubts
            .open
            .range_mut(..write.name())
            .rev()
            .take_while(|(name, _)| name.0 == client)
        {
            doubt.is_overtaken |= is_overtaken(&doubt.write);
        }
        while let Some(overtaken) = self
            .waiting
            .iter()
            .position(|one| is_overtaken(one))
            .and_then(|index| self.waiting.remove(index))
        {
            self.fail(&overtaken, Failure::NotExecuted);
        }
    }
}
