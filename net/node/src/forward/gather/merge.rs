//! Merges the replies to the pieces of one command, as its row says. They stay in the client's version of RESP.

use std::ops::RangeInclusive;

use bytes::Bytes;
use fulmar_cluster::Epoch;
use fulmar_commands::Combination;
use fulmar_commands::table::{CommandSpec, Merge};
use fulmar_protocol::resp::{Encoder, RespVersion, Token, next_token, next_value};
use fulmar_protocol::{CommandError, ReplySink};

/// The error that a part has got follows.
const PARTLY_EXECUTED: &[u8] =
    b"-ERR outcome is unknown: it may have been executed for some of its keys; for others: ";

/// A command, and the replies that its pieces have got.
pub(super) struct Whole {
    pub(super) spec: &'static CommandSpec,
    /// The number of its replies: a command such as SUBSCRIBE has one for each channel.
    pub(super) replies_counts: RangeInclusive<usize>,
    /// Each with the indexes of its piece's keys.
    replies: Vec<(Vec<usize>, Bytes)>,
    /// A piece that has no reply here may have been executed.
    pub(super) may_be_begun: bool,
    /// If it is about all keys: the epoch whose members have got its pieces.
    pub(super) divided_in: Option<Epoch>,
    /// Set if its pieces read its keys one by one, and none has failed.
    pub(super) combined: Option<Box<Combination>>,
}

impl Whole {
    pub(super) fn new(spec: &'static CommandSpec) -> Self {
        Self {
            spec,
            replies_counts: 1..=1,
            replies: Vec::new(),
            may_be_begun: false,
            divided_in: None,
            combined: None,
        }
    }

    pub(super) fn add(&mut self, places: Vec<usize>, reply: impl Into<Bytes>) {
        let reply = reply.into();
        if let (Some(combination), &[index]) = (&mut self.combined, &places[..])
            && combination.take(index, &reply)
        {
            return;
        }
        self.combined = None;
        self.replies.push((places, reply));
    }

    /// Whether it is about all keys, and these may have moved between its pieces.
    pub(super) fn is_outdated(&self, present: Epoch) -> bool {
        self.divided_in.is_some_and(|epoch| epoch != present)
    }

    /// Forgets the replies, since all pieces are executed again.
    pub(super) fn begin_again(&mut self) {
        self.may_be_begun |= !self.replies.is_empty();
        self.replies.clear();
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let one = |(places, reply): &(Vec<usize>, Bytes)| size_of_val(&places[..]) + reply.len();
        size_of::<Self>()
            + self.combined.as_deref().map_or(0, Combination::heap_bytes)
            + self.replies.iter().map(one).sum::<usize>()
    }

    /// About the memory that merging needs beside that.
    pub(super) fn merged_bytes(&self) -> usize {
        match &self.combined {
            Some(combination) => combination.reply_bytes(),
            None => self.replies.iter().map(|(_, reply)| reply.len()).sum(),
        }
    }

    /// Appends the reply. The outcome of a write is unknown if only some of its pieces were executed, or may have been.
    pub(super) fn merge(&mut self, version: RespVersion, random: u64, out: &mut Vec<u8>) {
        if let Some(combination) = self.combined.take() {
            return combination.reply(&mut Encoder::new(out, version));
        }
        let mut replies = std::mem::take(&mut self.replies);
        let (errors, others): (Vec<_>, Vec<_>) = replies
            .iter()
            .partition(|(_, reply)| reply.starts_with(b"-"));
        let unknown = encode(&CommandError::OutcomeUnknown);
        let is_begun = self.spec.is_write() && (self.may_be_begun || !others.is_empty());
        let is_unknown = errors.iter().any(|(_, error)| *error == unknown);
        let start = out.len();
        let merged = match (&errors[..], &others[..], self.spec.merge()) {
            _ if is_unknown => None,
            ([(_, error), ..], ..) if is_begun && says_not_executed(error) => {
                return out.extend([PARTLY_EXECUTED, &error[1..]].concat());
            }
            ([], [(_, reply)], _) if reply.len() > out.len() => {
                // A long reply is not copied.
                let before = std::mem::replace(out, replies.swap_remove(0).1.into());
                return drop(out.splice(..0, before));
            }
            ([(_, reply), ..], ..)
            | ([], [(_, reply)], _)
            | ([], [(_, reply), ..], Some(Merge::Ok)) => {
                return out.extend_from_slice(reply);
            }
            (_, _, Some(Merge::Sum)) => sum(&replies, out),
            (_, _, Some(Merge::ByKey | Merge::Join)) => join(&replies, out),
            (_, _, Some(Merge::Any)) => any(&replies, random, out),
            (_, _, Some(Merge::Ok | Merge::Combine | Merge::Cursor) | None) => None,
        };
        if merged.is_none() {
            out.truncate(start);
            out.extend(unknown);
        }
    }
}

type Replies = [(Vec<usize>, Bytes)];

fn sum(replies: &Replies, out: &mut Vec<u8>) -> Option<()> {
    let number = |(_, reply): &(_, Bytes)| match next_token(&mut &reply[..])? {
        Token::Integer(number) => Some(number),
        _ => None,
    };
    let sum = replies.iter().map(number).sum::<Option<i64>>()?;
    Encoder::new(out, RespVersion::Resp2).integer(sum);
    Some(())
}

/// One array of all elements: in the order of their keys, or else of their replies.
fn join(replies: &Replies, out: &mut Vec<u8>) -> Option<()> {
    let mut elements = Vec::new();
    for (places, reply) in replies {
        let mut rest = &reply[..];
        let Token::Array(count) = next_token(&mut rest)? else {
            return None;
        };
        for index in 0..count {
            elements.push((places.get(index), next_value(&mut rest)?));
        }
    }
    elements.sort_by_key(|&(place, _)| place);
    Encoder::new(out, RespVersion::Resp2).array(elements.len());
    out.reserve(elements.iter().map(|(_, element)| element.len()).sum());
    elements
        .iter()
        .for_each(|(_, element)| out.extend_from_slice(element));
    Some(())
}

/// A random one of the replies that are not null; all nodes have about as many keys.
fn any(replies: &Replies, random: u64, out: &mut Vec<u8>) -> Option<()> {
    let is_found =
        |(_, reply): &&(_, Bytes)| matches!(next_token(&mut &reply[..]), Some(Token::Bulk(_)));
    let found: Vec<_> = replies.iter().filter(is_found).collect();
    let chosen = random
        .checked_rem(found.len() as u64)
        .and_then(|index| usize::try_from(index).ok());
    out.extend_from_slice(
        &chosen
            .map_or_else(|| replies.first(), |index| Some(found[index]))?
            .1,
    );
    Some(())
}

pub(super) fn encode(error: &CommandError) -> Vec<u8> {
    let mut reply = Vec::new();
    Encoder::new(&mut reply, RespVersion::Resp2).error(error);
    reply
}

/// Whether clients take a reply to mean that nothing was executed.
pub(super) fn says_not_executed(reply: &[u8]) -> bool {
    [
        &b"-BUSY "[..],
        b"-TRYAGAIN",
        b"-CLUSTERDOWN ",
        b"-NOREPLICAS ",
        b"-OOM ",
        b"-EXECABORT ",
    ]
    .iter()
    .any(|code| reply.starts_with(code))
}
