//! A message's bytes. Integers are little-endian, node ids and incarnations u64.
//!
//! ```text
//! envelope: version u8 | flags u8 | cluster | from | from incarnation | to | to incarnation
//!           | epoch u64 | branch: count u64, founder | kind u8 | the message's fields
//! flags:    1 cluster is known | 2 target is known | 4 its incarnation is known | 8 in a branch
//!           what isn't known is 0
//! lists:    count u16, elements
//! options:  0 u8, or 1 u8 and the value
//! ```

use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::{Buf, BufMut, TryGetError};
use thiserror::Error;

use super::heartbeat::Relayed;
use super::{Accused, Completion, Envelope, HandOver, Message, Moves, Position, RebalanceRequest};
use crate::decision::Ballot;
use crate::topology::{
    Branch, Copies, CopyList, Delta, MEMBERS_MAX, TopologyError, decode_member, encode_member,
};
use crate::{
    ClusterId, Epoch, Incarnation, Member, NodeId, RANGE_SET_BYTES, RANGES_COUNT, Range, RangeSet,
    Seq, Topology,
};

const VERSION: u8 = 2;

/// Why bytes are not a message. Nothing was changed; the sender is broken, hostile or of another version.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum MessageError {
    #[error("a message ends early")]
    Truncated,
    #[error("a message has a field out of range")]
    OutOfRange,
    #[error("a message has version {0}")]
    Version(u8),
    #[error("a message has trailing bytes")]
    Trailing,
    /// The topology or member in it is invalid.
    #[error(transparent)]
    Topology(#[from] TopologyError),
}

impl From<TryGetError> for MessageError {
    fn from(_: TryGetError) -> Self {
        Self::Truncated
    }
}

/// What messages consist of.
pub(crate) trait Field: Sized {
    /// Most elements of a list of these.
    const COUNT_MAX: usize = RANGES_COUNT as usize;

    /// Appends its bytes.
    fn write(&self, out: &mut Vec<u8>);

    /// Reads one from the front of `input`.
    fn read(input: &mut &[u8]) -> Result<Self, MessageError>;
}

/// The kinds of messages, each with its number and its fields in the order in which they are sent.
macro_rules! messages {
    ($($kind:literal $name:ident $(($value:ident))? $({ $($field:ident),+ })?;)+) => {
        impl Field for Message {
            fn write(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$name $(($value))? $({ $($field),+ })? => {
                        out.put_u8($kind);
                        $($value.write(out);)?
                        $($($field.write(out);)+)?
                    })+
                }
            }

            fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
                Ok(match input.try_get_u8()? {
                    $($kind => {
                        $(let $value = Field::read(input)?;)?
                        $($(let $field = Field::read(input)?;)+)?
                        Self::$name $(($value))? $({ $($field),+ })?
                    })+
                    _ => return Err(MessageError::OutOfRange),
                })
            }
        }
    };
}

messages! {
    1 Heartbeat(heartbeat);
    2 Hello { member, stale_copies };
    3 HelloReply(topology);
    4 FetchTopology;
    5 TopologyIs(topology);
    6 Prepare { ballot, accused };
    7 Promise { ballot, positions, accepted };
    8 Nack { ballot, promised };
    9 Alive { ballot, node, heard_ms_ago };
    10 Accept { ballot, topology };
    11 Accepted { ballot };
    12 Commit(topology);
    13 Complete(completions);
    14 Leave;
    15 PauseWrites { ballot, hand_overs };
    16 HandOverReady { ballot, ranges };
    17 Gather { count, silent };
    18 Gathered { count, positions };
    19 BranchIs(topology);
    20 AdoptedIs { base, topology };
    21 Rebalance(request);
    22 FailOver;
    23 ResumeWrites { ballot };
    24 AcceptDelta { ballot, delta };
    25 CommitDelta(delta);
    26 HelloAfterStop { member, stale_copies };
    27 AllLeave;
    28 Memory(mib);
}

/// Structs that are sent field by field. In brackets: most elements of a list of them.
macro_rules! structs {
    ($($([$count_max:ident])? $name:ident { $($field:tt),+ })+) => {$(
        impl Field for $name {
            $(const COUNT_MAX: usize = $count_max;)?

            fn write(&self, out: &mut Vec<u8>) {
                $(self.$field.write(out);)+
            }

            fn read(input: &mut &[u8]) -> Result<Self, $crate::message::MessageError> {
                Ok(Self { $($field: Field::read(input)?),+ })
            }
        }
    )+};
}
pub(crate) use structs;

structs! {
    ClusterId { 0 }
    Epoch { 0 }
    Incarnation { 0 }
    [MEMBERS_MAX] NodeId { 0 }
    Seq { 0 }
    Ballot { counter, id, incarnation }
    Branch { count, founder }
    Completion { range, term }
    Copies { term, primary, replicas, learners }
    Delta { removed, appended, ranges }
    HandOver { range, to }
    Moves { is_paused, learners_per_node_max }
    RebalanceRequest { count, by, moves }
    Relayed { echo_ms, signs }
}

impl Envelope {
    /// Appends its bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(VERSION);
        let flags = [
            self.cluster.is_some(),
            self.to.is_some(),
            self.to_incarnation.is_some(),
            self.branch.is_some(),
        ];
        flags.write(out);
        self.cluster.unwrap_or(ClusterId(0)).write(out);
        self.from.write(out);
        self.from_incarnation.write(out);
        self.to.unwrap_or(NodeId(0)).write(out);
        self.to_incarnation.unwrap_or(Incarnation(0)).write(out);
        self.epoch.write(out);
        let no_branch = Branch {
            count: 0,
            founder: NodeId(0),
        };
        self.branch.unwrap_or(no_branch).write(out);
        self.message.write(out);
    }

    /// Decodes an envelope from `bytes`.
    ///
    /// # Errors
    /// See [`MessageError`].
    pub fn decode(mut bytes: &[u8]) -> Result<Self, MessageError> {
        let input = &mut bytes;
        let version = input.try_get_u8()?;
        if version != VERSION {
            return Err(MessageError::Version(version));
        }
        let [has_cluster, has_target, has_target_incarnation, has_branch] = Field::read(input)?;
        let envelope = Self {
            cluster: has_cluster.then_some(Field::read(input)?),
            from: Field::read(input)?,
            from_incarnation: Field::read(input)?,
            to: has_target.then_some(Field::read(input)?),
            to_incarnation: has_target_incarnation.then_some(Field::read(input)?),
            epoch: Field::read(input)?,
            branch: has_branch.then_some(Field::read(input)?),
            message: Field::read(input)?,
        };
        if !input.is_empty() {
            return Err(MessageError::Trailing);
        }
        Ok(envelope)
    }
}

impl Field for u16 {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_u16_le(*self);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Ok(input.try_get_u16_le()?)
    }
}

impl Field for u32 {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_u32_le(*self);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Ok(input.try_get_u32_le()?)
    }
}

impl Field for u64 {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(*self);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Ok(input.try_get_u64_le()?)
    }
}

impl Field for bool {
    fn write(&self, out: &mut Vec<u8>) {
        [*self].write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        let [is_set] = Field::read(input)?;
        Ok(is_set)
    }
}

/// Flags: the bits of a byte, from the lowest.
impl<const COUNT: usize> Field for [bool; COUNT] {
    fn write(&self, out: &mut Vec<u8>) {
        let bits = self.iter().rev();
        out.put_u8(bits.fold(0, |byte, &is_set| byte << 1 | u8::from(is_set)));
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        let byte = input.try_get_u8()?;
        if byte >> COUNT != 0 {
            return Err(MessageError::OutOfRange);
        }
        Ok(std::array::from_fn(|bit| byte >> bit & 1 != 0))
    }
}

pub(crate) fn write_list<T: Field>(list: &[T], out: &mut Vec<u8>) {
    let count = u16::try_from(list.len()).expect("at most one for each range or member");
    count.write(out);
    list.iter().for_each(|element| element.write(out));
}

impl<T: Field> Field for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        write_list(self, out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        let count = usize::from(u16::read(input)?);
        if count > T::COUNT_MAX {
            return Err(MessageError::OutOfRange);
        }
        let mut list = Self::with_capacity(count.min(input.len()));
        for _ in 0..count {
            list.push(T::read(input)?);
        }
        Ok(list)
    }
}

impl<T: Field> Field for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.is_some().write(out);
        self.iter().for_each(|value| value.write(out));
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        bool::read(input)?.then(|| T::read(input)).transpose()
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
        self.1.write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Ok((A::read(input)?, B::read(input)?))
    }
}

/// 0 is none.
impl Field for Option<NonZeroU16> {
    fn write(&self, out: &mut Vec<u8>) {
        self.map_or(0, NonZeroU16::get).write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        u16::read(input).map(NonZeroU16::new)
    }
}

impl Field for Range {
    fn write(&self, out: &mut Vec<u8>) {
        self.index().write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Self::from_index(u16::read(input)?).ok_or(MessageError::OutOfRange)
    }
}

/// An empty set is sent as none.
impl Field for Box<RangeSet> {
    fn write(&self, out: &mut Vec<u8>) {
        let is_there = !self.is_empty();
        is_there.write(out);
        if is_there {
            out.put_slice(&self.encode());
        }
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        if !bool::read(input)? {
            return Ok(Self::default());
        }
        let mut bytes = [0; RANGE_SET_BYTES];
        input.try_copy_to_slice(&mut bytes)?;
        let ranges = RangeSet::decode(&bytes).ok_or(MessageError::OutOfRange)?;
        Ok(Self::new(ranges))
    }
}

impl Field for CopyList {
    fn write(&self, out: &mut Vec<u8>) {
        write_list(self, out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Self::try_from(Vec::read(input)?.as_slice()).map_err(|_| MessageError::OutOfRange)
    }
}

impl Field for Arc<Delta> {
    fn write(&self, out: &mut Vec<u8>) {
        Delta::write(self, out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Delta::read(input).map(Self::new)
    }
}

impl Field for Member {
    const COUNT_MAX: usize = MEMBERS_MAX;

    fn write(&self, out: &mut Vec<u8>) {
        encode_member(self, out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Ok(decode_member(input)?)
    }
}

impl Field for Arc<Topology> {
    fn write(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        Ok(Self::new(Topology::decode(input)?))
    }
}

impl Field for Position {
    fn write(&self, out: &mut Vec<u8>) {
        self.range.write(out);
        self.term.write(out);
        self.seq.write(out);
        [self.is_complete, self.is_branch_primary, self.is_stale].write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        let range = Field::read(input)?;
        let term = Field::read(input)?;
        let seq = Field::read(input)?;
        let [is_complete, is_branch_primary, is_stale] = Field::read(input)?;
        Ok(Self {
            range,
            term,
            seq,
            is_complete,
            is_branch_primary,
            is_stale,
        })
    }
}

/// The later start is always sent: 0 if there is none.
impl Field for Accused {
    const COUNT_MAX: usize = MEMBERS_MAX;

    fn write(&self, out: &mut Vec<u8>) {
        self.id.write(out);
        self.incarnation.write(out);
        self.restarted.is_some().write(out);
        self.restarted.unwrap_or(Incarnation(0)).write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        let id = Field::read(input)?;
        let incarnation = Field::read(input)?;
        let is_restarted = bool::read(input)?;
        let restarted = is_restarted.then_some(Field::read(input)?);
        Ok(Self {
            id,
            incarnation,
            restarted,
        })
    }
}
