//! A command that the decoder keeps, because its arguments did not come in one piece or are not in the input
//! as such.
//!
//! Complete arguments are copied here, values that are too long for that are passed on in parts, and a
//! refused command is dropped while its frame is read to the end.
//!
//! Invariants:
//! 1. Argument n is `buffer[ends[n-1]..ends[n]]`. The last of `ends` is `buffer.len()`, or the beginning of
//!    an incomplete long argument.
//! 2. `buffer` and `ends` have at most `FRAME_BYTES_MAX` bytes; after a refusal they are empty.
//! 3. A staged argument is empty in `buffer`, and `staged` is sorted by position.

use super::header::{NoLength, read_length};
use super::{ARGUMENT_BYTES_MAX, FRAME_BYTES_MAX, WireError};
use super::{LongArgument, LongArguments};
use crate::command::{CommandError, StagedArgument};

#[derive(Debug)]
pub(super) struct Partial {
    args_count: usize,
    completed_count: usize,
    buffer: Vec<u8>,
    ends: Vec<u32>,
    staged: Vec<StagedArgument>,
    limits: Limits,
    refused: Option<CommandError>,
    state: State,
}

/// What the next byte of input belongs to.
#[derive(Clone, Copy, Debug)]
enum State {
    /// The line with an argument's length, or what follows the frame.
    Header,
    /// A long argument that is kept, of which this many bytes are missing.
    Long { bytes_left: usize },
    /// A staged value, of which this many bytes are missing.
    Value { bytes_left: usize },
    /// Input that is dropped: a refused argument, or the end of a staged value's line.
    Drop { bytes_left: usize },
    /// What follows the frame, which has been returned.
    Done,
}

/// The result of [`Partial::step`]; offsets are relative to its input.
pub(super) enum Step {
    /// More input is needed, and this much is used.
    Need { consumed: usize },
    /// All arguments are complete.
    Complete { consumed: usize },
    /// The frame was read to its end; this is the reply.
    Refused {
        error: CommandError,
        consumed: usize,
    },
    /// A long value begins.
    Begin {
        /// The position of its key.
        key: usize,
        staged: StagedArgument,
        consumed: usize,
    },
    /// A part of the value, which begins at `start`.
    Part { start: usize, consumed: usize },
    /// The connection must be closed.
    Wrong(WireError),
}

impl Partial {
    /// Keeps a command of `args_count` arguments, of which `completed` have come.
    pub(super) fn new(args_count: usize, completed: &[&[u8]], limits: Limits) -> Self {
        let mut partial = Self {
            args_count,
            completed_count: 0,
            buffer: Vec::new(),
            ends: Vec::new(),
            staged: Vec::new(),
            limits,
            refused: None,
            state: State::Header,
        };
        for arg in completed {
            partial.push(arg);
        }
        partial
    }

    /// Keeps a complete command.
    pub(super) fn complete(buffer: Vec<u8>, ends: Vec<u32>) -> Self {
        let args_count = ends.len();
        Self {
            buffer,
            ends,
            completed_count: args_count,
            state: State::Done,
            ..Self::new(args_count, &[], Limits::GUARDED)
        }
    }

    /// Whether the whole frame has been returned, so that this can be dropped.
    pub(super) fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// Heap memory that it takes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.buffer.capacity()
            + self.ends.capacity() * size_of::<u32>()
            + self.staged.capacity() * size_of::<StagedArgument>()
    }

    /// The memory that [`args`](Self::args) takes.
    pub(super) fn args_bytes(&self) -> usize {
        self.ends.len() * size_of::<&[u8]>()
    }

    /// The completed arguments.
    pub(super) fn args(&self) -> Vec<&[u8]> {
        let mut start = 0;
        let slice = |end: &u32| {
            let end = *end as usize;
            let arg = &self.buffer[start..end];
            start = end;
            arg
        };
        self.ends.iter().map(slice).collect()
    }

    /// The staged arguments among them.
    pub(super) fn staged(&self) -> &[StagedArgument] {
        &self.staged
    }

    /// How many bytes are missing of the value that is being passed on; 0 if there is none.
    pub(super) fn value_bytes_left(&self) -> usize {
        match self.state {
            State::Value { bytes_left } => bytes_left,
            _ => 0,
        }
    }

    /// Skips the next `count` bytes of this value.
    pub(super) fn skip_value(&mut self, count: usize) {
        let bytes_left = self.value_bytes_left();
        assert!(count <= bytes_left);
        if count < bytes_left {
            self.state = State::Value {
                bytes_left: bytes_left - count,
            };
        } else if count > 0 {
            self.state = State::Drop {
                bytes_left: LINE_END_BYTES,
            };
        }
    }

    /// Continues to read. Bytes that are consumed must not be passed again, all others must.
    pub(super) fn step(&mut self, input: &[u8]) -> Step {
        let mut at = 0;
        loop {
            match self.state {
                State::Done => return Step::Need { consumed: at },
                State::Drop { bytes_left } => {
                    let dropped = bytes_left.min(input.len() - at);
                    at += dropped;
                    if dropped < bytes_left {
                        self.state = State::Drop {
                            bytes_left: bytes_left - dropped,
                        };
                        return Step::Need { consumed: at };
                    }
                    self.state = State::Header;
                }
                State::Long { bytes_left } => {
                    let part = bytes_left.min(input.len() - at);
                    self.make_room(part);
                    self.buffer.extend_from_slice(&input[at..at + part]);
                    at += part;
                    if part < bytes_left {
                        self.state = State::Long {
                            bytes_left: bytes_left - part,
                        };
                        return Step::Need { consumed: at };
                    }
                    self.end_argument();
                    self.state = State::Drop {
                        bytes_left: LINE_END_BYTES,
                    };
                }
                State::Value { bytes_left } => {
                    let part = bytes_left.min(input.len() - at);
                    if part == 0 {
                        return Step::Need { consumed: at };
                    }
                    self.skip_value(part);
                    return Step::Part {
                        start: at,
                        consumed: at + part,
                    };
                }
                State::Header if self.completed_count == self.args_count => {
                    self.state = State::Done;
                    return match self.refused.take() {
                        Some(error) => Step::Refused {
                            error,
                            consumed: at,
                        },
                        None => Step::Complete { consumed: at },
                    };
                }
                State::Header => match self.argument(input, at) {
                    Ok(next) => at = next,
                    Err(step) => return step,
                },
            }
        }
    }

    /// Reads an argument, or only the length of a long one; returns the offset behind that.
    fn argument(&mut self, input: &[u8], at: usize) -> Result<usize, Step> {
        let (bytes_count, start) = read_length(input, at).map_err(|error| match error {
            NoLength::Incomplete => Step::Need { consumed: at },
            NoLength::Wrong(error) => Step::Wrong(error),
        })?;
        if self.refused.is_none() && bytes_count <= ARGUMENT_BYTES_MAX {
            let end = start + bytes_count;
            if input.len() < end + LINE_END_BYTES {
                return Err(Step::Need { consumed: at });
            }
            self.push(&input[start..end]);
            return Ok(end + LINE_END_BYTES);
        }
        if self.refused.is_none() {
            let args = self.args();
            if args.first().is_some_and(|name| is_cross_protocol(name)) {
                return Err(Step::Wrong(WireError::CrossProtocol));
            }
            if self.limits.value_bytes_max == 0 {
                return Err(Step::Wrong(WireError::UnauthenticatedBulk));
            }
            match (self.limits.long_argument)(&args, self.args_count) {
                Ok(LongArgument::Text)
                    if self.buffered_bytes() + bytes_count <= FRAME_BYTES_MAX =>
                {
                    self.state = State::Long {
                        bytes_left: bytes_count,
                    };
                    return Ok(start);
                }
                Ok(LongArgument::Value { key }) if bytes_count <= self.limits.value_bytes_max => {
                    let staged = StagedArgument {
                        position: self.completed_count,
                        bytes_count,
                    };
                    self.push(&[]);
                    self.staged.push(staged);
                    self.state = State::Value {
                        bytes_left: bytes_count,
                    };
                    return Err(Step::Begin {
                        key,
                        staged,
                        consumed: start,
                    });
                }
                Ok(LongArgument::Text) => self.refuse(CommandError::CommandTooLarge),
                Ok(LongArgument::Value { .. }) => self.refuse(CommandError::ValueTooLong),
                Err(error) => self.refuse(error),
            }
        }
        self.completed_count += 1;
        self.state = State::Drop {
            bytes_left: bytes_count + LINE_END_BYTES,
        };
        Ok(start)
    }

    /// Adds a complete argument, or refuses the command if that makes it too large.
    fn push(&mut self, arg: &[u8]) {
        if self.buffered_bytes() + arg.len() > FRAME_BYTES_MAX {
            self.completed_count += 1;
            self.refuse(CommandError::CommandTooLarge);
            return;
        }
        self.make_room(arg.len());
        self.buffer.extend_from_slice(arg);
        self.end_argument();
    }

    /// Including the end of one more argument.
    fn buffered_bytes(&self) -> usize {
        self.buffer.len() + (self.ends.len() + 1) * size_of::<u32>()
    }

    fn end_argument(&mut self) {
        self.completed_count += 1;
        let end = u32::try_from(self.buffer.len()).expect("FRAME_BYTES_MAX fits in 32 bits");
        self.ends.push(end);
    }

    fn make_room(&mut self, bytes_count: usize) {
        let wanted = self.buffer.len() + bytes_count;
        if wanted > self.buffer.capacity() {
            let capacity =
                crate::grown_capacity(self.buffer.capacity()).clamp(wanted, FRAME_BYTES_MAX);
            self.buffer.reserve_exact(capacity - self.buffer.len());
        }
    }

    /// Refuses the command wherever it is; the rest of it is dropped.
    pub(super) fn give_up(&mut self, error: CommandError) {
        if let State::Long { bytes_left } | State::Value { bytes_left } = self.state {
            self.completed_count += usize::from(matches!(self.state, State::Long { .. }));
            self.state = State::Drop {
                bytes_left: bytes_left + LINE_END_BYTES,
            };
        }
        self.refuse(error);
    }

    fn refuse(&mut self, error: CommandError) {
        self.refused = Some(error);
        self.buffer = Vec::new();
        self.ends = Vec::new();
        self.staged = Vec::new();
    }
}

/// Which long arguments are accepted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// 0: none, since the client is not authenticated.
    pub(super) value_bytes_max: usize,
    pub(super) long_argument: LongArguments,
}

impl Limits {
    pub(super) const GUARDED: Self = Self {
        value_bytes_max: 0,
        long_argument: |_, _| Err(CommandError::ArgumentTooLong),
    };
}

/// CR LF behind an argument; like Redis, this checks neither byte.
pub(super) const LINE_END_BYTES: usize = 2;

const _: () = assert!(FRAME_BYTES_MAX <= u32::MAX as usize);

/// Whether an HTTP request's first line or its Host header begins like this.
#[inline]
pub(super) fn is_cross_protocol(name: &[u8]) -> bool {
    match name.len() {
        4 => name.eq_ignore_ascii_case(b"post"),
        5 => name.eq_ignore_ascii_case(b"host:"),
        _ => false,
    }
}
