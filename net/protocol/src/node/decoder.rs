//! From bytes to frames.

use super::forward::{Forward, MoreArguments, Part, Reply, Status};
use super::header::{CRC_BYTES, Flags, HEADER_BYTES, Header, Kind};
use super::hello::{Goodbye, Hello, HelloReply, Proof};
use super::varint::Reader;
use super::{HELLO_BYTES_MAX, WireError};

/// Decodes a connection's input; one per connection.
///
/// It keeps no input: bytes that it has not consumed are passed again, followed by new ones. A frame is
/// decoded once it is complete, and borrows from the input: no copy, no allocation. Frames of different
/// streams can be interleaved; those with the same stream belong together.
///
/// ```
/// use fulmar_protocol::node::{Decoded, Decoder, Encoder, Frame};
///
/// let mut input = Vec::new();
/// Encoder::new(&mut input).ping(42);
/// let mut decoder = Decoder::new();
/// decoder.open();
/// assert!(matches!(decoder.decode(&input[..5]), Decoded::Need(14)));
/// let Decoded::Frame { frame, consumed } = decoder.decode(&input) else {
///     panic!("it is there whole");
/// };
/// assert_eq!((frame, consumed), (Frame::Ping { nonce: 42 }, input.len()));
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct Decoder {
    is_open: bool,
}

/// The result of [`Decoder::decode`]. `consumed` bytes of the input are used and must not be passed again.
#[derive(Debug, PartialEq)]
pub enum Decoded<'a> {
    /// The frame is not complete: call again once the input has at least this length. It is within the bound
    /// of the frame's kind.
    Need(usize),
    /// A frame.
    Frame {
        /// What it says.
        frame: Frame<'a>,
        /// More than 0.
        consumed: usize,
    },
    /// A frame of an unknown kind that may be ignored.
    Skip {
        /// More than 0.
        consumed: usize,
    },
    /// The connection must be closed, and the decoder not used again.
    Error(WireError),
}

/// A message from one node to another.
#[derive(Debug, PartialEq)]
pub enum Frame<'a> {
    /// The first frame of the node that connects.
    Hello(Hello),
    /// The answer to Hello.
    HelloReply(HelloReply),
    /// The end of the greeting.
    Proof(Proof),
    /// The connection will be closed.
    Goodbye(Goodbye),
    /// Must be answered with a Pong of the same nonce.
    Ping {
        /// Any number.
        nonce: u64,
    },
    /// The answer to a Ping.
    Pong {
        /// The nonce of the Ping.
        nonce: u64,
    },
    /// A message between members of the cluster; encoded by `fulmar-cluster`.
    Control(&'a [u8]),
    /// Users and their rights, as text. A node that does not know this kind ignores it.
    Users(&'a [u8]),
    /// Connects this connection to another node: all that follows, in both directions, is passed on.
    Relay {
        /// The node's id.
        node: u64,
    },
    /// A command.
    Forward(Forward<'a>),
    /// More arguments of a command.
    Arguments(MoreArguments<'a>),
    /// A part of something that is too long for one frame.
    Part(Part<'a>),
    /// The answer to a command.
    Reply(Reply<'a>),
    /// A command was not executed.
    Status(Status),
    /// A [`Publication`](crate::command::Publication), or its next part. A node that does not know this kind
    /// ignores it.
    Published {
        /// At least one.
        bytes: &'a [u8],
        /// The message is complete.
        is_last: bool,
    },
    /// How long the reply to the next command may be, if that is a write.
    ReplyRoom {
        /// What the sender has memory for.
        bytes: u64,
    },
    /// The same for a command that can be sent again with more room.
    ReplyOffer {
        /// What the sender has memory for now.
        bytes: u64,
        /// When it was sent, by the sender's clock.
        ms: u64,
    },
    /// The client of a command that has no answer yet has gone.
    Withdraw {
        /// The command's id.
        request: u32,
    },
    /// The same as [`ReplyRoom`](Self::ReplyRoom), until the sender revokes it.
    RevocableRoom {
        /// What the sender has memory for now.
        bytes: u64,
        /// What is left after a revocation.
        least_bytes: u64,
        /// When it was sent, by the sender's clock.
        ms: u64,
    },
    /// Writes of one core for the copies of its ranges; encoded by `fulmar-cluster`.
    Batch(&'a [u8]),
    /// Messages of a follower's core to its primary's core; encoded by `fulmar-cluster`.
    FollowerMessages(&'a [u8]),
    /// A request or a reply of a merge, from format level 4 on.
    Merge(&'a [u8]),
    /// The next batches are to be applied together; encoded by `fulmar-cluster`.
    Cut(&'a [u8]),
    /// When the following Batch was sent, by the sender's clock. A node that does not know this kind ignores
    /// it.
    Clock {
        /// Counted from any moment.
        ms: u64,
    },
}

impl Decoder {
    /// A decoder that accepts only a greeting, so that an unauthenticated node can't send frames longer than
    /// [`HELLO_BYTES_MAX`] bytes.
    pub const fn new() -> Self {
        Self { is_open: false }
    }

    /// Accepts all frames from now on: the greeting is over, and the other side is authenticated.
    pub const fn open(&mut self) {
        self.is_open = true;
    }

    /// Decodes the frame at the start of `input`. O(its length).
    #[inline]
    pub fn decode<'a>(&self, input: &'a [u8]) -> Decoded<'a> {
        match self.frame(input) {
            Ok(decoded) => decoded,
            Err(error) => Decoded::Error(error),
        }
    }

    #[inline]
    fn frame<'a>(&self, input: &'a [u8]) -> Result<Decoded<'a>, WireError> {
        let Some(header) = input.first_chunk() else {
            return Ok(Decoded::Need(HEADER_BYTES));
        };
        let header = Header::decode(header, self.is_open)?;
        let consumed = header.frame_bytes();
        let Some(bytes) = input.get(..consumed) else {
            return Ok(Decoded::Need(consumed));
        };
        if crc32fast::hash(&bytes[CRC_BYTES..]) != header.crc {
            return Err(WireError::Checksum);
        }
        let Some(kind) = header.kind else {
            return Ok(Decoded::Skip { consumed });
        };
        let body = Reader::new(&bytes[HEADER_BYTES..]);
        let frame = Frame::decode(kind, header.stream, header.flags, body)?;
        Ok(Decoded::Frame { frame, consumed })
    }
}

const _: () = assert!(HELLO_BYTES_MAX < super::DATA_BYTES_MAX);

impl<'a> Frame<'a> {
    #[inline]
    fn decode(
        kind: Kind,
        stream: u32,
        flags: Flags,
        mut body: Reader<'a>,
    ) -> Result<Self, WireError> {
        let is_last = flags.contains(Flags::LAST);
        Ok(match kind {
            Kind::Forward => Self::Forward(Forward::decode(stream, body, is_last)?),
            Kind::Arguments => Self::Arguments(MoreArguments::decode(stream, body, is_last)?),
            Kind::Part => {
                let is_aborted = flags.contains(Flags::ABORTED);
                Self::Part(Part::decode(stream, body, is_last, is_aborted)?)
            }
            Kind::Reply => {
                let has_keep = flags.contains(Flags::KEEP);
                Self::Reply(Reply::decode(stream, body, is_last, has_keep)?)
            }
            Kind::Status => Self::Status(Status::decode(stream, body)?),
            // Other kinds belong to no stream.
            _ if stream != 0 => return Err(WireError::Malformed),
            Kind::Hello => Self::Hello(Hello::decode(body)?),
            Kind::HelloReply => Self::HelloReply(HelloReply::decode(body)?),
            Kind::Control => Self::Control(body.rest()),
            // Without the flag an older node would close the connection.
            Kind::Clock | Kind::Users | Kind::Published | Kind::ReplyRoom
                if !flags.contains(Flags::SKIPPABLE) =>
            {
                return Err(WireError::Malformed);
            }
            Kind::Users => Self::Users(body.rest()),
            Kind::Published => match body.rest() {
                [] => return Err(WireError::Malformed),
                bytes => Self::Published { bytes, is_last },
            },
            Kind::Batch => Self::Batch(body.rest()),
            Kind::Merge => Self::Merge(body.rest()),
            Kind::Cut => Self::Cut(body.rest()),
            Kind::FollowerMessages => Self::FollowerMessages(body.rest()),
            Kind::Proof => {
                let proof = Proof(body.array()?);
                body.finish()?;
                Self::Proof(proof)
            }
            Kind::Goodbye => {
                let reason = Goodbye::from_byte(body.byte()?);
                body.finish()?;
                Self::Goodbye(reason)
            }
            Kind::Withdraw => {
                let request = u32::from_le_bytes(body.array()?);
                body.finish()?;
                Self::Withdraw { request }
            }
            Kind::RevocableRoom => {
                let [bytes, least_bytes, ms] =
                    [body.array()?, body.array()?, body.array()?].map(u64::from_le_bytes);
                body.finish()?;
                Self::RevocableRoom {
                    bytes,
                    least_bytes,
                    ms,
                }
            }
            Kind::ReplyOffer => {
                let [bytes, ms] = [body.array()?, body.array()?].map(u64::from_le_bytes);
                body.finish()?;
                Self::ReplyOffer { bytes, ms }
            }
            Kind::Ping | Kind::Pong | Kind::Clock | Kind::Relay | Kind::ReplyRoom => {
                let number = u64::from_le_bytes(body.array()?);
                body.finish()?;
                match kind {
                    Kind::Ping => Self::Ping { nonce: number },
                    Kind::Pong => Self::Pong { nonce: number },
                    Kind::Relay => Self::Relay { node: number },
                    Kind::ReplyRoom => Self::ReplyRoom { bytes: number },
                    _ => Self::Clock { ms: number },
                }
            }
        })
    }
}
