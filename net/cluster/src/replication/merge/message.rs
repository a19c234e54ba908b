//! The messages of a merge. Each follows a [`Header`](crate::replication::Header) with the merge's session and the request's number.
//!
//! ```text
//! message:  range u16 | 1 for a late copy u8 | term u64 | kind u8 | what the kind has | records or entries
//! ```

use bytes::{Buf, BufMut};

use super::Subject;
use super::gaps::Point;
use crate::message::{Field, MessageError, structs};
use crate::replication::PrimaryTerm;
use crate::{Range, Seq, Term};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) range: Range,
    pub(super) subject: Subject,
    /// That of the primary.
    pub(super) term: Term,
    pub(super) body: Body,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Body {
    Request(Request),
    Reply(Reply),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Drop the cached values of the records that follow, unless the range has this write.
    Invalidate(Option<(PrimaryTerm, Seq)>),
    /// Is this copy of use?
    Offer(LateCopy),
    /// Store the entries that follow. Each key is preceded by its database, and by 1 if it has a string or a hash.
    /// A `Touch` names a key that an earlier attempt has settled.
    Items,
    /// Answer when the replicas have everything.
    End,
    /// A part of the copy's own gaps follows.
    Gap,
}

/// What a node says of its late copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LateCopy {
    pub(super) point: Point,
    pub(super) is_complete: bool,
    /// It is from a snapshot.
    pub(super) is_restored: bool,
    /// It is neither from a snapshot nor from a branch. No file would keep its writes, and they win against older queues too.
    pub(super) is_live: bool,
    /// For how long it has been too old for evictable keys.
    pub(super) overdue_ms: u64,
    /// This primary has answered an earlier attempt with [`Step::NoRoom`].
    pub(super) is_refused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) step: Step,
    /// How many of the request's items were stored or turned down. The next found no room.
    pub(super) settled_count: u32,
    /// The request's items that were not stored, although somebody may miss them.
    pub(super) unmerged_count: u32,
    /// The primary's last snapshot for a merge has failed.
    pub(super) is_unsaved: bool,
}

/// What the sender is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Next,
    /// Send the same request with the next number: it takes several steps.
    Repeat,
    Finish,
    /// Begin again after a pause: the primary has forgotten this merge.
    Restart,
    /// An item had no room. Go on behind it, since the rest may make room. `End` is then answered with `NoRoom`.
    Skip,
    /// Begin again: the primary has taken all that it can for now.
    NoRoom,
}

impl From<Step> for Reply {
    fn from(step: Step) -> Self {
        Self {
            step,
            settled_count: 0,
            unmerged_count: 0,
            is_unsaved: false,
        }
    }
}

structs! {
    Message { range, subject, term, body }
    LateCopy { point, is_complete, is_restored, is_live, overdue_ms, is_refused }
    Reply { step, settled_count, unmerged_count, is_unsaved }
}

impl Field for Subject {
    fn write(&self, out: &mut Vec<u8>) {
        (*self == Self::LateCopy).write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Ok(if bool::read(input)? {
            Self::LateCopy
        } else {
            Self::Invalidations
        })
    }
}

impl Field for Step {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(*self as u8);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        let all = [
            Self::Next,
            Self::Repeat,
            Self::Finish,
            Self::Restart,
            Self::Skip,
            Self::NoRoom,
        ];
        all.get(usize::from(input.try_get_u8()?))
            .copied()
            .ok_or(MessageError::OutOfRange)
    }
}

impl Field for Body {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Request(Request::Invalidate(last)) => {
                out.put_u8(1);
                last.write(out);
            }
            Self::Request(Request::Offer(copy)) => {
                out.put_u8(2);
                copy.write(out);
            }
            Self::Request(Request::Items) => out.put_u8(3),
            Self::Request(Request::End) => out.put_u8(4),
            Self::Request(Request::Gap) => out.put_u8(6),
            Self::Reply(reply) => {
                out.put_u8(5);
                reply.write(out);
            }
        }
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Ok(Self::Request(match input.try_get_u8()? {
            1 => Request::Invalidate(Field::read(input)?),
            2 => Request::Offer(Field::read(input)?),
            3 => Request::Items,
            4 => Request::End,
            5 => return Reply::read(input).map(Self::Reply),
            6 => Request::Gap,
            _ => return Err(MessageError::OutOfRange),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Epoch;

    #[test]
    fn each_kind_comes_back_and_no_prefix_of_it_does() {
        let point = Point {
            term: Epoch(3),
            seq: Seq(4),
        };
        let copy = LateCopy {
            is_live: true,
            point,
            is_complete: true,
            is_restored: false,
            overdue_ms: 6,
            is_refused: true,
        };
        let requests = [
            Request::Invalidate(None),
            Request::Offer(copy),
            Request::Items,
            Request::End,
            Request::Gap,
        ]
        .map(Body::Request);
        let replies = [
            Step::Next,
            Step::Repeat,
            Step::Finish,
            Step::Restart,
            Step::Skip,
            Step::NoRoom,
        ]
        .map(|step| Body::Reply(step.into()));
        for body in requests.into_iter().chain(replies) {
            let message = Message {
                range: Range::of(b"k"),
                subject: Subject::LateCopy,
                term: Epoch(7),
                body,
            };
            let mut bytes = Vec::new();
            message.write(&mut bytes);
            assert!((0..bytes.len()).all(|end| Message::read(&mut &bytes[..end]).is_err()));
            assert_eq!(Message::read(&mut &bytes[..]), Ok(message));
        }
    }
}
