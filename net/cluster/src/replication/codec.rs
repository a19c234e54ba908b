//! The bytes of batches and of followers' messages. Integers are little-endian.
//!
//! ```text
//! batch:    header | entry*          told: header | message*
//! header:   epoch u64 | from address | to address | session u64 | number u64 | group u64
//! address:  node u64 | core u16 | incarnation u64
//! entry:    kind u8 | range u16 | term u64 | seq u64 | what the kind has
//!           a recency has only its kind and a varint
//! message:  kind u8 | what the kind has
//! key:      length u16, bytes       value: length u32, bytes       ttl: ms u64, 0: none
//! ```
//! The kinds of format level 2 write the numbers of their payload as varints (LEB128).

use arrayvec::ArrayVec;
use bytes::{Buf, BufMut, TryGetError};
use thiserror::Error;

pub use self::controls::{ControlEncoder, decode_control};
use super::history::{Fork, PrimaryTerm};
use super::limits::RECEIPT_REPLY_BYTES_MAX;
use super::limits::{ACK_POSITIONS_MAX, FORKS_MAX, KEY_BYTES_MAX, PART_BYTES_MAX, SET_BYTES_MAX};
use super::message::{
    Address, CopyPosition, Entry, EntryKind, EntrySink, Header, Lane, RemoteCore, Tail,
};
use super::receipts::{Receipt, WriteId};
use super::{Effect, EncodedRecency, ItemHead, Stamp};
use crate::message::{Field, MessageError, structs};
use crate::{Epoch, Range, Seq, ShardIndex, Term};

mod controls;

const OFFER: u8 = 1;
const FOLLOW: u8 = 2;
const RESYNC: u8 = 3;
const SYNC_BEGIN: u8 = 4;
const SYNC_END: u8 = 5;
const SET: u8 = 6;
const VALUE_BEGIN: u8 = 7;
const VALUE_PART: u8 = 8;
const VALUE_END: u8 = 9;
const VALUE_ABORT: u8 = 10;
const DELETE: u8 = 11;
const FLUSH: u8 = 12;
const REACHED: u8 = 13;
const FETCHED: u8 = 14;
const TOUCH: u8 = 15;
const STAMPED_SET: u8 = 16;
const LANE_BEGIN: u8 = 17;
const LANE_PART: u8 = 18;
const LANE_EDIT: u8 = 19;
const LANE_END: u8 = 20;
const LANE_ABORT: u8 = 21;
const EDIT: u8 = 22;
const EDIT_PART: u8 = 23;
const LAST_WRITE: u8 = 24;
const SET_COLLECTION: u8 = 25;
const SET_WITH_ATTRIBUTES: u8 = 26;
const LANE_END_WITH_ATTRIBUTES: u8 = 27;
const RECEIPT: u8 = 28;
const RECEIPTS_DROPPED: u8 = 29;
const FLUSH_DATABASE: u8 = 30;
const GAP: u8 = 31;
const SWEEP: u8 = 32;
const RECENCY: u8 = 33;
const INVALIDATED: u8 = 34;
const HOLD: u8 = 35;
const RELEASE: u8 = 36;

/// Bytes of an encoded header.
pub const HEADER_BYTES: usize = 8 + 2 * (8 + 2 + 8) + 8 + 8 + 8;

/// Why bytes are not a batch, or not messages. What came before the mistake may have been applied.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ReplicationError {
    #[error("a batch ends early")]
    Truncated,
    #[error("a batch has a field out of range")]
    OutOfRange,
}

impl From<TryGetError> for ReplicationError {
    fn from(_: TryGetError) -> Self {
        Self::Truncated
    }
}

impl From<MessageError> for ReplicationError {
    fn from(error: MessageError) -> Self {
        match error {
            MessageError::Truncated => Self::Truncated,
            _ => Self::OutOfRange,
        }
    }
}

type Decoded<T> = Result<T, ReplicationError>;

structs! {
    ShardIndex { 0 }
    RemoteCore { node, core }
    Address { core, incarnation }
    Header { epoch, from, to, session, number, group }
    [ACK_POSITIONS_MAX] CopyPosition { range, term, seq, is_complete }
    PrimaryTerm { term, primary, incarnation, number }
    Fork { primary_term, seq, start, is_branch }
}

impl Header {
    /// Appends its bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.write(out);
    }

    /// Reads one from the front of `input`.
    ///
    /// # Errors
    /// [`ReplicationError::Truncated`].
    pub fn decode(input: &mut &[u8]) -> Result<Self, ReplicationError> {
        Ok(Self::read(input)?)
    }
}

/// Appends the entries that it is given to a buffer.
#[derive(Debug)]
pub struct EntryEncoder<'a>(pub &'a mut Vec<u8>);

impl EntrySink for EntryEncoder<'_> {
    fn entry(&mut self, entry: &Entry<'_>) {
        let out = &mut *self.0;
        let start = out.len();
        out.put_u8(kind_of(&entry.kind));
        entry.range.write(out);
        entry.term.write(out);
        entry.seq.write(out);
        match entry.kind {
            EntryKind::Offer { history } => encode_history(history, out),
            EntryKind::SyncBegin { sync, history } => {
                out.put_u64_le(sync);
                encode_history(history, out);
            }
            EntryKind::Set {
                key,
                value,
                ttl_ms,
                stamp,
                attributes,
            } => {
                encode_key(key, out);
                out.put_u64_le(ttl_ms.unwrap_or(0));
                let bytes_count: usize = value.iter().map(|part| part.len()).sum();
                out.put_u32_le(u32::try_from(bytes_count).expect("at most SET_BYTES_MAX"));
                value.iter().for_each(|part| out.put_slice(part));
                if stamp.is_some() || !attributes.is_empty() {
                    encode_stamp(stamp, out);
                }
                encode_attributes(attributes, out);
            }
            EntryKind::SetCollection { key, head, piece } => {
                encode_key(key, out);
                encode_head(head, out);
                encode_value(piece, out);
            }
            EntryKind::ValueBegin {
                lane: Lane::ONLY,
                key,
                head,
            } => {
                encode_key(key, out);
                out.put_u64_le(head.ttl_ms.unwrap_or(0));
                out.put_u64_le(head.value_bytes as u64);
            }
            EntryKind::ValueBegin { lane, key, head } => {
                encode_lane(lane, out);
                encode_key(key, out);
                encode_head(head, out);
            }
            EntryKind::ValuePart { lane, bytes } => {
                encode_lane(lane, out);
                encode_value(bytes, out);
            }
            EntryKind::Gap { part: bytes }
            | EntryKind::Invalidated { part: bytes }
            | EntryKind::Sweep { record: bytes } => {
                encode_value(bytes, out);
            }
            EntryKind::ValueEdit { lane, changes } => {
                encode_lane(lane, out);
                encode_tail(changes, out);
            }
            EntryKind::ValueEnd {
                lane,
                head,
                attributes,
            } => {
                encode_lane(lane, out);
                head.into_iter().for_each(|head| encode_head(head, out));
                encode_attributes(attributes, out);
            }
            EntryKind::ValueAbort { lane } => encode_lane(lane, out),
            EntryKind::Edit {
                key,
                effect,
                offset,
                ttl_ms,
            } => {
                encode_key(key, out);
                encode_stamp(Some(effect.before), out);
                encode_varint(effect.term.0, out);
                encode_varint(ttl_ms.unwrap_or(0), out);
                let bytes = effect.changes;
                encode_tail(Tail { offset, bytes }, out);
            }
            EntryKind::EditPart { changes } => encode_tail(changes, out),
            EntryKind::Delete { key } | EntryKind::Touch { key } => encode_key(key, out),
            EntryKind::Flush { label } => out.extend(label),
            EntryKind::Recency(recency) => {
                out.truncate(start + 1);
                encode_varint(recency.0, out);
            }
            EntryKind::Receipt(receipt) => encode_receipt(receipt, out),
            EntryKind::ReceiptsDropped { age_ms } => out.put_u64_le(age_ms),
            EntryKind::Follow
            | EntryKind::Resync
            | EntryKind::SyncEnd
            | EntryKind::LastWrite
            | EntryKind::Reached
            | EntryKind::Hold
            | EntryKind::Release
            | EntryKind::Fetched => {}
        }
    }
}

const fn kind_of(kind: &EntryKind<'_>) -> u8 {
    match kind {
        EntryKind::Offer { .. } => OFFER,
        EntryKind::Follow => FOLLOW,
        EntryKind::Resync => RESYNC,
        EntryKind::SyncBegin { .. } => SYNC_BEGIN,
        EntryKind::SyncEnd => SYNC_END,
        EntryKind::Set {
            attributes: [_, ..],
            ..
        } => SET_WITH_ATTRIBUTES,
        EntryKind::ValueEnd {
            attributes: [_, ..],
            ..
        } => LANE_END_WITH_ATTRIBUTES,
        EntryKind::Set { stamp: None, .. } => SET,
        EntryKind::Set { .. } => STAMPED_SET,
        EntryKind::SetCollection { .. } => SET_COLLECTION,
        EntryKind::ValueBegin {
            lane: Lane::ONLY, ..
        } => VALUE_BEGIN,
        EntryKind::ValuePart {
            lane: Lane::ONLY, ..
        } => VALUE_PART,
        EntryKind::ValueEnd {
            lane: Lane::ONLY, ..
        } => VALUE_END,
        EntryKind::ValueAbort { lane: Lane::ONLY } => VALUE_ABORT,
        EntryKind::ValueBegin { .. } => LANE_BEGIN,
        EntryKind::ValuePart { .. } => LANE_PART,
        EntryKind::ValueEdit { .. } => LANE_EDIT,
        EntryKind::ValueEnd { .. } => LANE_END,
        EntryKind::ValueAbort { .. } => LANE_ABORT,
        EntryKind::Edit { .. } => EDIT,
        EntryKind::EditPart { .. } => EDIT_PART,
        EntryKind::LastWrite => LAST_WRITE,
        EntryKind::Delete { .. } => DELETE,
        EntryKind::Flush { label: None } => FLUSH,
        EntryKind::Flush { label: Some(_) } => FLUSH_DATABASE,
        EntryKind::Gap { .. } => GAP,
        EntryKind::Invalidated { .. } => INVALIDATED,
        EntryKind::Sweep { .. } => SWEEP,
        EntryKind::Reached => REACHED,
        EntryKind::Hold => HOLD,
        EntryKind::Release => RELEASE,
        EntryKind::Fetched => FETCHED,
        EntryKind::Touch { .. } => TOUCH,
        EntryKind::Recency(_) => RECENCY,
        EntryKind::Receipt(_) => RECEIPT,
        EntryKind::ReceiptsDropped { .. } => RECEIPTS_DROPPED,
    }
}

/// Reads one entry from the front of `input`, and gives it to `sink`.
///
/// # Errors
/// See [`ReplicationError`].
pub fn decode_entry(
    input: &mut &[u8],
    sink: &mut (impl EntrySink + ?Sized),
) -> Result<(), ReplicationError> {
    let kind = input.try_get_u8()?;
    let (range, term, seq) = match kind {
        RECENCY => (
            Range::from_index(0).expect("there is a first range"),
            Epoch(0),
            Seq(0),
        ),
        _ => (Range::read(input)?, Term::read(input)?, Seq::read(input)?),
    };
    let lane = match kind {
        LANE_BEGIN..=LANE_ABORT | LANE_END_WITH_ATTRIBUTES => decode_lane(input)?,
        _ => Lane::ONLY,
    };
    let mut give = |kind: EntryKind<'_>| {
        sink.entry(&Entry {
            range,
            term,
            seq,
            kind,
        });
    };
    match kind {
        OFFER => give(EntryKind::Offer {
            history: &decode_history(input)?,
        }),
        FOLLOW => give(EntryKind::Follow),
        RESYNC => give(EntryKind::Resync),
        SYNC_BEGIN => give(EntryKind::SyncBegin {
            sync: input.try_get_u64_le()?,
            history: &decode_history(input)?,
        }),
        SYNC_END => give(EntryKind::SyncEnd),
        SET | STAMPED_SET | SET_WITH_ATTRIBUTES => give(EntryKind::Set {
            key: decode_key(input)?,
            ttl_ms: decode_ttl(input)?,
            value: &[decode_value(input, SET_BYTES_MAX)?],
            stamp: if kind == SET {
                None
            } else {
                decode_stamp(input)?
            },
            attributes: decode_attributes(kind, input)?,
        }),
        SET_COLLECTION => give(EntryKind::SetCollection {
            key: decode_key(input)?,
            head: decode_head(input)?,
            piece: decode_value(input, SET_BYTES_MAX)?,
        }),
        VALUE_BEGIN => give(EntryKind::ValueBegin {
            lane,
            key: decode_key(input)?,
            head: ItemHead {
                ttl_ms: decode_ttl(input)?,
                value_bytes: to_length(input.try_get_u64_le()?)?,
                elements_count: 0,
                stamp: None,
            },
        }),
        LANE_BEGIN => give(EntryKind::ValueBegin {
            lane,
            key: decode_key(input)?,
            head: decode_head(input)?,
        }),
        VALUE_PART | LANE_PART => give(EntryKind::ValuePart {
            lane,
            bytes: decode_value(input, PART_BYTES_MAX)?,
        }),
        LANE_EDIT => give(EntryKind::ValueEdit {
            lane,
            changes: decode_tail(input)?,
        }),
        VALUE_END => give(EntryKind::ValueEnd {
            lane,
            head: None,
            attributes: &[],
        }),
        LANE_END | LANE_END_WITH_ATTRIBUTES => give(EntryKind::ValueEnd {
            lane,
            head: Some(decode_head(input)?),
            attributes: decode_attributes(kind, input)?,
        }),
        VALUE_ABORT | LANE_ABORT => give(EntryKind::ValueAbort { lane }),
        EDIT => give(decode_edit(input)?),
        EDIT_PART => give(EntryKind::EditPart {
            changes: decode_tail(input)?,
        }),
        LAST_WRITE => give(EntryKind::LastWrite),
        DELETE => give(EntryKind::Delete {
            key: decode_key(input)?,
        }),
        FLUSH => give(EntryKind::Flush { label: None }),
        FLUSH_DATABASE => give(EntryKind::Flush {
            label: Some(input.try_get_u8()?),
        }),
        SWEEP => give(EntryKind::Sweep {
            record: decode_value(input, PART_BYTES_MAX)?,
        }),
        GAP => give(EntryKind::Gap {
            part: decode_value(input, PART_BYTES_MAX)?,
        }),
        INVALIDATED => give(EntryKind::Invalidated {
            part: decode_value(input, PART_BYTES_MAX)?,
        }),
        RECENCY => give(EntryKind::Recency(EncodedRecency(decode_varint(input)?))),
        REACHED => give(EntryKind::Reached),
        HOLD => give(EntryKind::Hold),
        RELEASE => give(EntryKind::Release),
        FETCHED => give(EntryKind::Fetched),
        RECEIPT => give(EntryKind::Receipt(decode_receipt(input)?)),
        RECEIPTS_DROPPED => give(EntryKind::ReceiptsDropped {
            age_ms: input.try_get_u64_le()?,
        }),
        TOUCH => give(EntryKind::Touch {
            key: decode_key(input)?,
        }),
        _ => return Err(ReplicationError::OutOfRange),
    }
    Ok(())
}

/// Passes an entry, to prefetch for it. Returns its range and key, if it is a usual one with a key.
///
/// # Errors
/// Some of those of [`decode_entry`].
#[inline]
pub fn pass_entry<'a>(input: &mut &'a [u8]) -> Result<Option<(Range, &'a [u8])>, ReplicationError> {
    let Some((&[kind @ (SET | DELETE | TOUCH | REACHED), low, high, ..], rest)) =
        input.split_first_chunk::<19>()
    else {
        return decode_entry(input, &mut |_: &Entry<'_>| {}).map(|()| None);
    };
    *input = rest;
    let key = (kind != REACHED).then(|| decode_key(input)).transpose()?;
    if kind == SET {
        decode_ttl(input)?;
        decode_value(input, SET_BYTES_MAX)?;
    }
    Ok(Range::from_index(u16::from_le_bytes([low, high])).zip(key))
}

pub(super) fn encode_history(history: &[Fork], out: &mut Vec<u8>) {
    out.put_u8(u8::try_from(history.len()).expect("at most FORKS_MAX"));
    history.iter().for_each(|fork| fork.write(out));
}

pub(super) fn decode_history(input: &mut &[u8]) -> Decoded<ArrayVec<Fork, FORKS_MAX>> {
    let count = usize::from(input.try_get_u8()?);
    if count > FORKS_MAX {
        return Err(ReplicationError::OutOfRange);
    }
    (0..count).map(|_| Ok(Fork::read(input)?)).collect()
}

fn decode_edit<'a>(input: &mut &'a [u8]) -> Decoded<EntryKind<'a>> {
    let key = decode_key(input)?;
    let before = decode_stamp(input)?.unwrap_or(Stamp::NONE);
    let term = Epoch(decode_varint(input)?);
    let ttl_ms = Some(decode_varint(input)?).filter(|&ms| ms > 0);
    let Tail { offset, bytes } = decode_tail(input)?;
    let effect = Effect {
        before,
        term,
        changes: bytes,
    };
    Ok(EntryKind::Edit {
        key,
        effect,
        offset,
        ttl_ms,
    })
}

pub(super) fn encode_value(bytes: &[u8], out: &mut Vec<u8>) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("it fits a batch"));
    out.put_slice(bytes);
}

fn encode_lane(lane: Lane, out: &mut Vec<u8>) {
    if lane != Lane::ONLY {
        out.put_u8(lane.0);
    }
}

fn decode_lane(input: &mut &[u8]) -> Decoded<Lane> {
    let lane = Lane(input.try_get_u8()?);
    let is_valid = (1..Lane::COUNT).contains(&lane.index());
    is_valid.then_some(lane).ok_or(ReplicationError::OutOfRange)
}

fn encode_head(head: ItemHead, out: &mut Vec<u8>) {
    encode_varint(head.value_bytes as u64, out);
    encode_varint(head.elements_count as u64, out);
    encode_varint(head.ttl_ms.unwrap_or(0), out);
    encode_stamp(head.stamp, out);
}

fn decode_head(input: &mut &[u8]) -> Decoded<ItemHead> {
    Ok(ItemHead {
        value_bytes: to_length(decode_varint(input)?)?,
        elements_count: to_length(decode_varint(input)?)?,
        ttl_ms: Some(decode_varint(input)?).filter(|&ms| ms > 0),
        stamp: decode_stamp(input)?,
    })
}

fn encode_attributes(attributes: &[u8], out: &mut Vec<u8>) {
    if !attributes.is_empty() {
        out.put_u8(u8::try_from(attributes.len()).expect("a few numbers"));
        out.put_slice(attributes);
    }
}

#[inline(always)]
fn decode_attributes<'a>(kind: u8, input: &mut &'a [u8]) -> Decoded<&'a [u8]> {
    let length = match kind {
        SET_WITH_ATTRIBUTES | LANE_END_WITH_ATTRIBUTES => input.try_get_u8()?,
        _ => 0,
    };
    take(input, length.into())
}

fn encode_stamp(stamp: Option<Stamp>, out: &mut Vec<u8>) {
    encode_varint(stamp.map_or(0, |stamp| stamp.term.0), out);
    encode_varint(stamp.map_or(0, |stamp| stamp.seq.0), out);
}

fn decode_stamp(input: &mut &[u8]) -> Decoded<Option<Stamp>> {
    let (term, seq) = (Epoch(decode_varint(input)?), Seq(decode_varint(input)?));
    Ok((seq.0 > 0).then_some(Stamp { term, seq }))
}

fn encode_tail(tail: Tail<'_>, out: &mut Vec<u8>) {
    encode_varint(tail.offset, out);
    encode_varint(tail.bytes.len() as u64, out);
    out.put_slice(tail.bytes);
}

fn decode_tail<'a>(input: &mut &'a [u8]) -> Decoded<Tail<'a>> {
    let (offset, length) = (decode_varint(input)?, to_length(decode_varint(input)?)?);
    if length > PART_BYTES_MAX {
        return Err(ReplicationError::OutOfRange);
    }
    let bytes = take(input, length)?;
    Ok(Tail { offset, bytes })
}

fn encode_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.put_u8(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.put_u8(number.to_le_bytes()[0]);
}

fn decode_varint(input: &mut &[u8]) -> Decoded<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = input.try_get_u8()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(ReplicationError::OutOfRange)
}

fn to_length(number: u64) -> Decoded<usize> {
    usize::try_from(number).map_err(|_| ReplicationError::OutOfRange)
}

fn encode_key(key: &[u8], out: &mut Vec<u8>) {
    out.put_u16_le(u16::try_from(key.len()).expect("keys are below 16 KiB"));
    out.put_slice(key);
}

fn decode_key<'a>(input: &mut &'a [u8]) -> Decoded<&'a [u8]> {
    let length = usize::from(input.try_get_u16_le()?);
    if length > KEY_BYTES_MAX {
        return Err(ReplicationError::OutOfRange);
    }
    take(input, length)
}

fn decode_ttl(input: &mut &[u8]) -> Decoded<Option<u64>> {
    let ttl_ms = input.try_get_u64_le()?;
    Ok((ttl_ms > 0).then_some(ttl_ms))
}

pub(super) fn decode_value<'a>(input: &mut &'a [u8], bytes_max: usize) -> Decoded<&'a [u8]> {
    let length = input.try_get_u32_le()? as usize;
    if length > bytes_max {
        return Err(ReplicationError::OutOfRange);
    }
    take(input, length)
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Decoded<&'a [u8]> {
    let (taken, rest) = input
        .split_at_checked(length)
        .ok_or(ReplicationError::Truncated)?;
    *input = rest;
    Ok(taken)
}

fn encode_receipt(receipt: Receipt<'_>, out: &mut Vec<u8>) {
    out.put_u64_le(receipt.id.slot.get());
    out.put_u32_le(receipt.id.sequence);
    out.put_u8(receipt.is_idempotent.into());
    out.put_u32_le(u32::try_from(receipt.reply.len()).expect("at most RECEIPT_REPLY_BYTES_MAX"));
    out.put_slice(receipt.reply);
}

fn decode_receipt<'a>(input: &mut &'a [u8]) -> Result<Receipt<'a>, ReplicationError> {
    let slot = input
        .try_get_u64_le()?
        .try_into()
        .or(Err(ReplicationError::OutOfRange))?;
    Ok(Receipt {
        id: WriteId {
            slot,
            sequence: input.try_get_u32_le()?,
        },
        is_idempotent: input.try_get_u8()? != 0,
        reply: decode_value(input, RECEIPT_REPLY_BYTES_MAX)?,
    })
}

#[cfg(test)]
mod tests;
