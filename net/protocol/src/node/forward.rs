//! A command for another node, and its answer.

use std::num::{NonZeroU8, NonZeroU64};

use super::blob::Blob;
use super::header::{HEADER_BYTES, Header, Kind};
use super::items::{Item, Items};
use super::varint::Reader;
use super::{ARGUMENTS_MAX, HOPS_MAX, KEEP_MS_MAX, PART_BYTES_MAX, WireError, varint};
use crate::resp::Slices;

/// What the sender knows when it sends a command. By an older epoch the keys may belong to another node by
/// now, and a command for an older incarnation is not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The sender's epoch.
    pub epoch: u64,
    /// The sender's incarnation.
    pub sender_incarnation: u64,
    /// The incarnation of the receiver for which the command is meant.
    pub target_incarnation: u64,
}

/// The encoding of the answer to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyForm {
    /// For a client that speaks RESP2, or HTTP, into which the sender translates it.
    Resp2,
    /// For a client that speaks RESP3.
    Resp3,
}

/// How a command is to be executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardOptions {
    /// The encoding of the answer.
    pub form: ReplyForm,
    /// How often it has been forwarded, this time included: 1 to [`HOPS_MAX`].
    pub hops: u8,
    /// A replica may answer, because the client sent READONLY.
    pub may_read_replica: bool,
    /// It is a part of a command on all nodes, and means this node's keys only.
    pub is_local: bool,
    /// It is no use of its keys, because the client sent CLIENT NO-TOUCH.
    pub is_untouched: bool,
}

impl ForwardOptions {
    const RESP3: u8 = 1;
    const HOPS_SHIFT: u32 = 1;
    const HOPS_MASK: u8 = 0b11;
    const MAY_READ_REPLICA: u8 = 1 << 3;
    const IS_LOCAL: u8 = 1 << 4;
    /// The number of reads by the sender's copy follows. This is about the head and not an option.
    const HAS_COPY_READS: u8 = 1 << 5;
    /// So is this: the id of a write follows.
    const HAS_WRITE_ID: u8 = 1 << 6;
    /// And this: the number of a database other than 0 follows.
    const HAS_DATABASE: u8 = 1 << 7;
    /// This bit is in the byte of that number.
    const IS_UNTOUCHED: u8 = 1 << 7;

    const fn to_byte(self) -> u8 {
        let form = match self.form {
            ReplyForm::Resp2 => 0,
            ReplyForm::Resp3 => Self::RESP3,
        };
        let replica = if self.may_read_replica {
            Self::MAY_READ_REPLICA
        } else {
            0
        };
        let local = if self.is_local { Self::IS_LOCAL } else { 0 };
        form | self.hops << Self::HOPS_SHIFT | replica | local
    }

    const fn from_bytes(byte: u8, database: u8) -> Result<Self, WireError> {
        let hops = byte >> Self::HOPS_SHIFT & Self::HOPS_MASK;
        if hops == 0 || hops > HOPS_MAX {
            return Err(WireError::Malformed);
        }
        Ok(Self {
            form: if byte & Self::RESP3 == 0 {
                ReplyForm::Resp2
            } else {
                ReplyForm::Resp3
            },
            hops,
            may_read_replica: byte & Self::MAY_READ_REPLICA != 0,
            is_local: byte & Self::IS_LOCAL != 0,
            is_untouched: database & Self::IS_UNTOUCHED != 0,
        })
    }
}

/// What precedes a forwarded command's arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardHead {
    /// What the sender knows.
    pub fence: Fence,
    /// How to execute the command.
    pub options: ForwardOptions,
    /// If present, the sender can keep the answer for a while, and this is how many reads of the key it has
    /// answered from its copy since its last request.
    pub copy_reads: Option<u32>,
    /// If present, the slot and the sequence number under which the receiver files a receipt.
    pub write_id: Option<(NonZeroU64, u32)>,
    /// The client's database.
    pub database: u8,
}

/// Arguments in one frame, in order. Only the last can be a long one.
pub type Arguments<'a> = Items<'a, Blob<'a>>;

/// The beginning of a forwarded command, or all of it.
#[derive(Debug, PartialEq)]
pub struct Forward<'a> {
    /// The request's number on its connection; the answer has the same.
    pub request: u32,
    /// What the sender knows, and how to execute the command.
    pub head: ForwardHead,
    /// Number of arguments in all, the name included; at least 1.
    pub arguments_count: usize,
    /// The first ones, at least one.
    pub arguments: Arguments<'a>,
    /// These are all arguments, and none is long.
    pub is_whole: bool,
}

/// More arguments of the command that began in this stream.
#[derive(Debug, PartialEq)]
pub struct MoreArguments<'a> {
    /// The request.
    pub request: u32,
    /// At least one.
    pub arguments: Arguments<'a>,
    /// The command is complete.
    pub is_last: bool,
}

/// A part of an argument or a reply that is too long for one frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    /// The stream of the message to which it belongs.
    pub stream: u32,
    /// Where it begins: the length of all earlier parts.
    pub offset: u64,
    /// Not empty, unless it is the last or the message is aborted.
    pub bytes: &'a [u8],
    /// The message ends with it.
    pub is_last: bool,
    /// The message is cancelled, and nothing more of it follows.
    pub is_aborted: bool,
}

/// The beginning of the answer to a command, or all of it, in RESP as the client will get it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply<'a> {
    /// The request that it answers.
    pub request: u32,
    /// The key is hot: the receiver may reuse the answer for this many milliseconds from its request on. 1 to
    /// [`KEEP_MS_MAX`].
    pub keep_ms: Option<u16>,
    /// The bytes so far, at most [`PART_BYTES_MAX`]. Parts follow unless it is the last.
    pub bytes: &'a [u8],
    /// The answer is complete.
    pub is_last: bool,
}

/// Why a command was not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ForwardStatus {
    /// Another node has the key in the epoch that the answer names.
    Moved = 1,
    /// Not now: the range is being moved, or the command was forwarded too often.
    TryAgain = 2,
    /// There are too many requests.
    Refused = 3,
    /// It was meant for an earlier incarnation.
    OtherIncarnation = 4,
    /// The node has no quorum and does not serve.
    Down = 5,
    /// Not yet: it, or a command before it, handles a large collection. The real answer follows.
    Working = 6,
}

/// The answer to a command that was not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The request that it answers.
    pub request: u32,
    /// Why.
    pub status: ForwardStatus,
    /// The epoch of the answering node.
    pub epoch: u64,
}

impl Fence {
    /// Stands for the incarnation in the connection's handshake, and takes one byte instead of six.
    pub const AS_GREETED: u64 = 0;

    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        varint::encode(self.epoch, out);
        varint::encode(self.sender_incarnation, out);
        varint::encode(self.target_incarnation, out);
    }

    #[inline(always)]
    fn decode(body: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(Self {
            epoch: body.varint()?,
            sender_incarnation: body.varint()?,
            target_incarnation: body.varint()?,
        })
    }
}

impl ForwardHead {
    #[inline]
    pub(super) fn encode(&self, arguments_count: usize, out: &mut Vec<u8>) {
        self.fence.encode(out);
        let reads_bit = self
            .copy_reads
            .map_or(0, |_| ForwardOptions::HAS_COPY_READS);
        let id_bit = self.write_id.map_or(0, |_| ForwardOptions::HAS_WRITE_ID);
        let database =
            self.database | (u8::from(self.options.is_untouched) * ForwardOptions::IS_UNTOUCHED);
        let database_bit = if database == 0 {
            0
        } else {
            ForwardOptions::HAS_DATABASE
        };
        out.push(self.options.to_byte() | reads_bit | id_bit | database_bit);
        if let Some(reads) = self.copy_reads {
            varint::encode(reads.into(), out);
        }
        if let Some((slot, sequence)) = self.write_id {
            out.extend_from_slice(&slot.get().to_le_bytes());
            out.extend_from_slice(&sequence.to_le_bytes());
        }
        if database != 0 {
            out.push(database);
        }
        varint::encode(arguments_count as u64, out);
    }

    #[inline(always)]
    fn decode(body: &mut Reader<'_>) -> Result<Self, WireError> {
        let fence = Fence::decode(body)?;
        let byte = body.byte()?;
        let copy_reads = if byte & ForwardOptions::HAS_COPY_READS == 0 {
            None
        } else {
            let reads = u32::try_from(body.varint()?);
            Some(reads.map_err(|_| WireError::Malformed)?)
        };
        let write_id = if byte & ForwardOptions::HAS_WRITE_ID == 0 {
            None
        } else {
            let slot = NonZeroU64::new(u64::from_le_bytes(body.array()?));
            Some((
                slot.ok_or(WireError::Malformed)?,
                u32::from_le_bytes(body.array()?),
            ))
        };
        let database = match byte & ForwardOptions::HAS_DATABASE {
            0 => 0,
            _ => NonZeroU8::new(body.byte()?)
                .ok_or(WireError::Malformed)?
                .get(),
        };
        Ok(Self {
            fence,
            options: ForwardOptions::from_bytes(byte, database)?,
            database: database & !ForwardOptions::IS_UNTOUCHED,
            write_id,
            copy_reads,
        })
    }
}

impl<'a> Forward<'a> {
    #[inline]
    pub(super) fn decode(
        request: u32,
        mut body: Reader<'a>,
        is_last: bool,
    ) -> Result<Self, WireError> {
        let head = ForwardHead::decode(&mut body)?;
        let arguments_count = body.bounded(ARGUMENTS_MAX)?;
        let (arguments, seen) = decode_arguments(body, is_last)?;
        if seen.count > arguments_count || is_last != seen.ends_with(arguments_count) {
            return Err(WireError::Malformed);
        }
        Ok(Self {
            request,
            head,
            arguments_count,
            arguments,
            is_whole: is_last,
        })
    }

    /// The arguments of a whole command as slices; up to 16 of them without an allocation.
    ///
    /// # Panics
    /// If the command is not whole.
    #[inline]
    pub fn collect(&self, slices: &mut Slices<'a>) {
        assert!(self.is_whole);
        slices.clear();
        for argument in self.arguments.clone() {
            let Blob::Whole(bytes) = argument else {
                unreachable!("a whole command has no long argument");
            };
            slices.push(bytes);
        }
    }
}

/// Passes a command in one frame without checking it, to prefetch for it. Returns its database and its first argument.
#[inline]
pub fn pass_command<'a>(input: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let header = Header::decode(input.first_chunk()?, true)
        .ok()
        .filter(|header| header.kind == Some(Kind::Forward))?;
    let body = &mut Reader::new(&input.split_off(..header.frame_bytes())?[HEADER_BYTES..]);
    let (head, _count, _name) = (
        ForwardHead::decode(body).ok()?,
        body.varint().ok()?,
        Blob::decode(body).ok()?,
    );
    match Blob::decode(body).ok()? {
        Blob::Whole(first) => Some((head.database, first)),
        Blob::InParts(_) => None,
    }
}

impl<'a> MoreArguments<'a> {
    pub(super) fn decode(request: u32, body: Reader<'a>, is_last: bool) -> Result<Self, WireError> {
        let (arguments, _) = decode_arguments(body, is_last)?;
        Ok(Self {
            request,
            arguments,
            is_last,
        })
    }
}

/// A summary of a frame's arguments so far.
struct Seen {
    count: usize,
    is_long: bool,
}

impl Seen {
    /// Whether a command with this many arguments left ends with them.
    fn ends_with(&self, count: usize) -> bool {
        self.count == count && !self.is_long
    }
}

/// Decodes at least one argument. A long one must be the frame's last, but not the command's.
#[inline]
fn decode_arguments<'a>(
    body: Reader<'a>,
    is_last: bool,
) -> Result<(Arguments<'a>, Seen), WireError> {
    let mut seen = Seen {
        count: 0,
        is_long: false,
    };
    let arguments = Items::decode_some(body, |argument, has_next| {
        seen.count += 1;
        seen.is_long = matches!(argument, Blob::InParts(_));
        !seen.is_long || !(has_next || is_last)
    })?;
    Ok((arguments, seen))
}

impl<'a> Part<'a> {
    #[inline]
    pub(super) fn decode(
        stream: u32,
        mut body: Reader<'a>,
        is_last: bool,
        is_aborted: bool,
    ) -> Result<Self, WireError> {
        let offset = body.varint()?;
        let bytes = body.rest();
        // The last part may be empty, since a reply's length need not be known before.
        let is_right = if is_aborted {
            bytes.is_empty() && !is_last
        } else {
            bytes.len() <= PART_BYTES_MAX && (is_last || !bytes.is_empty())
        };
        if !is_right || offset.checked_add(bytes.len() as u64).is_none() {
            return Err(WireError::Malformed);
        }
        Ok(Self {
            stream,
            offset,
            bytes,
            is_last,
            is_aborted,
        })
    }
}

impl<'a> Reply<'a> {
    #[inline]
    pub(super) fn decode(
        request: u32,
        mut body: Reader<'a>,
        is_last: bool,
        has_keep: bool,
    ) -> Result<Self, WireError> {
        let keep_ms = if has_keep {
            match u16::try_from(body.varint()?) {
                Ok(ms @ 1..=KEEP_MS_MAX) => Some(ms),
                _ => return Err(WireError::Malformed),
            }
        } else {
            None
        };
        let bytes = body.rest();
        if bytes.len() > PART_BYTES_MAX {
            return Err(WireError::Malformed);
        }
        Ok(Self {
            request,
            keep_ms,
            bytes,
            is_last,
        })
    }
}

impl Status {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.status as u8);
        varint::encode(self.epoch, out);
    }

    pub(super) fn decode(request: u32, mut body: Reader<'_>) -> Result<Self, WireError> {
        let status = match body.byte()? {
            1 => ForwardStatus::Moved,
            2 => ForwardStatus::TryAgain,
            3 => ForwardStatus::Refused,
            4 => ForwardStatus::OtherIncarnation,
            5 => ForwardStatus::Down,
            6 => ForwardStatus::Working,
            _ => return Err(WireError::Malformed),
        };
        let epoch = body.varint()?;
        body.finish()?;
        Ok(Self {
            request,
            status,
            epoch,
        })
    }
}
