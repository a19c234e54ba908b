//! From input to commands. A command that is whole in the input is decoded at once, all others go through
//! [`Partial`].

use super::LongArguments;
use super::frame::{Frame, Slices};
use super::header::{NoLength, read_count, read_length};
use super::partial::Limits;
use super::partial::{LINE_END_BYTES, Partial, Step, is_cross_protocol};
use super::{ARGUMENT_BYTES_MAX, INPUT_KEPT_MAX, WireError, inline};
use crate::command::{CommandError, StagedArgument};

/// Decodes a connection's input; one per connection.
///
/// It keeps no input: bytes that it has not consumed are passed again, followed by new ones. A command that
/// is whole in the input is decoded without a copy or an allocation, and its arguments borrow from the input.
/// No memory is reserved for an announced length.
///
/// ```
/// use fulmar_protocol::resp::{Decoded, Decoder, Slices};
///
/// let mut decoder = Decoder::new(1024 * 1024, fulmar_commands::table::long_argument);
/// let input = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n*1\r\n$4\r\nPI";
/// let mut commands = Vec::new();
/// let mut at = 0;
/// let mut slices = Slices::new();
/// loop {
///     match decoder.decode(&input[at..], &mut slices) {
///         // Nothing more to do: keep `input[at..]` until more has come.
///         Decoded::Need => break,
///         Decoded::Skip { consumed } => at += consumed,
///         Decoded::Command { frame, consumed } => {
///             at += consumed;
///             // Look up frame.argv().args, execute, reply.
///             commands.push(frame.argv().args.len());
///         }
///         // A long value comes: find the shard of `key` and begin a chain there.
///         Decoded::StagedBegin { consumed, .. } => at += consumed,
///         // Push `bytes` to the chain, or drop them if that has failed before.
///         Decoded::StagedPart { bytes: _, consumed } => at += consumed,
///         // Free the command's chains; reply with the error. The connection stays.
///         Decoded::Refused { error: _, consumed } => at += consumed,
///         // Free the chains, reply with the error, close.
///         Decoded::Error(_) => break,
///     }
/// }
/// assert_eq!(commands, [2, 1]);
/// assert_eq!(&input[at..], b"*1\r\n$4\r\nPI");
/// ```
///
/// A command with long values comes in several steps: `StagedBegin` for each of them, followed by
/// `StagedPart`s that add up to the announced length. Then `Command` follows, in which the staged arguments
/// are empty slices, or `Refused` or `Error`. No other command comes in between.
///
/// After `Error` the decoder must not be used again. Before a caller stops for a while, it must have seen
/// `Need`, so that no memory is kept for a command that was returned already.
#[derive(Debug)]
pub struct Decoder {
    limits: Limits,
    /// The result is `Need` again as long as the input is shorter than this.
    input_bytes_wanted: usize,
    partial: Option<Box<Partial>>,
}

/// The result of [`Decoder::decode`]. `consumed` bytes of the input are used and must not be passed again.
#[derive(Debug)]
pub enum Decoded<'d> {
    /// The input is used up, or ends in an incomplete command. The unconsumed rest is shorter than
    /// [`INPUT_KEPT_MAX`].
    Need,
    /// Input that the caller need not handle: dropped, empty, or kept by the decoder.
    Skip {
        /// More than 0.
        consumed: usize,
    },
    /// A complete command.
    Command {
        /// Its arguments.
        frame: Frame<'d>,
        /// May be 0 if all its input was consumed before.
        consumed: usize,
    },
    /// A value longer than [`ARGUMENT_BYTES_MAX`] begins. The command's name and number of arguments are
    /// valid; its options are not known yet.
    StagedBegin {
        /// The key that the value belongs to.
        key: &'d [u8],
        /// The value's position among the arguments, and its length, which is more than `ARGUMENT_BYTES_MAX`
        /// and at most the decoder's `value_bytes_max`.
        staged: StagedArgument,
        /// More than 0.
        consumed: usize,
    },
    /// The next part of this value.
    StagedPart {
        /// Not empty.
        bytes: &'d [u8],
        /// More than 0.
        consumed: usize,
    },
    /// A command was read to its end and dropped, because it is too large, or was already known to be wrong
    /// when a long argument came. The error is its reply; the connection stays open.
    Refused {
        /// The reply.
        error: CommandError,
        /// May be 0.
        consumed: usize,
    },
    /// The input is not RESP: the connection must be closed.
    Error(WireError),
}

impl Decoder {
    /// A decoder that refuses staged values above `value_bytes_max` bytes. Shorter arguments are always
    /// accepted.
    pub fn new(value_bytes_max: usize, long_argument: LongArguments) -> Self {
        Self {
            limits: Limits {
                value_bytes_max,
                long_argument,
            },
            input_bytes_wanted: 0,
            partial: None,
        }
    }

    /// A decoder for a client that is not authenticated yet. It keeps at most [`GUARDED_ARGUMENTS_MAX`] short
    /// arguments of an incomplete command.
    pub fn guarded() -> Self {
        Self::new(0, Limits::GUARDED.long_argument)
    }

    /// Whether it was made for a client that is not authenticated.
    #[inline]
    pub fn is_guarded(&self) -> bool {
        self.limits.value_bytes_max == 0
    }

    /// Accepts values of up to `value_bytes_max` bytes from now on: the client is authenticated.
    pub fn trust(&mut self, value_bytes_max: usize, long_argument: LongArguments) {
        self.limits = Limits {
            value_bytes_max,
            long_argument,
        };
    }

    /// Heap memory that an incomplete command takes; 0 for a connection that sends short commands. At most
    /// [`FRAME_BYTES_MAX`](super::FRAME_BYTES_MAX) and a few KiB.
    #[inline]
    pub fn buffered_bytes(&self) -> usize {
        self.partial
            .as_ref()
            .map_or(0, |partial| size_of::<Partial>() + partial.heap_bytes())
    }

    /// The further memory that the list of its arguments will take once that command is complete.
    #[inline]
    pub fn args_bytes(&self) -> usize {
        (self.partial.as_ref()).map_or(0, |partial| partial.args_bytes())
    }

    /// Whether it has seen nothing of the next command. Then the caller may read that with
    /// [`split_short`](super::split_short) instead.
    #[inline]
    pub fn is_between_commands(&self) -> bool {
        self.partial.is_none() && self.input_bytes_wanted == 0
    }

    /// Whether a part of a command has been consumed and the rest is missing.
    pub fn is_inside_command(&self) -> bool {
        self.partial
            .as_ref()
            .is_some_and(|partial| !partial.is_done())
    }

    /// Frees the command that was returned last, as the next call of [`decode`](Self::decode) does too.
    #[inline]
    pub fn release(&mut self) {
        self.partial.take_if(|partial| partial.is_done());
    }

    /// Refuses the command that is incomplete, if there is one. The rest of it is dropped.
    pub fn refuse(&mut self, error: CommandError) {
        if let Some(partial) = self.partial.as_mut().filter(|partial| !partial.is_done()) {
            partial.give_up(error);
        }
    }

    /// How many bytes are missing of the value that is being returned in parts; 0 if there is none.
    #[inline]
    pub fn value_bytes_left(&self) -> usize {
        self.partial
            .as_ref()
            .map_or(0, |partial| partial.value_bytes_left())
    }

    /// Skips the next `count` bytes of this value: the caller has read them from elsewhere, and the input
    /// continues behind them.
    ///
    /// # Panics
    /// If fewer bytes are missing.
    pub fn skip_value(&mut self, count: usize) {
        assert!(count <= self.value_bytes_left());
        if let Some(partial) = &mut self.partial {
            partial.skip_value(count);
        }
    }

    /// Decodes the beginning of `input`; see [`Decoder`] for the loop around it.
    ///
    /// Takes time in proportion to what it consumes. An incomplete command is read again from its start when
    /// more has come, as long as it is small (32 arguments, 32 KiB).
    #[inline]
    pub fn decode<'d, 'i: 'd>(
        &'d mut self,
        input: &'i [u8],
        slices: &'d mut Slices<'i>,
    ) -> Decoded<'d> {
        if self.partial.is_some() {
            if self.is_inside_command() {
                return self.resume(input, 0);
            }
            self.partial = None;
        }
        if input.len() < self.input_bytes_wanted {
            return Decoded::Need;
        }
        self.input_bytes_wanted = 0;
        let scan = match input.first() {
            Some(b'*') => scan_multibulk(input, slices),
            Some(_) => self.scan_inline(input, slices),
            None => return Decoded::Need,
        };
        match scan {
            Scan::Complete { consumed } => Decoded::Command {
                frame: Frame::borrowed(slices.as_slice()),
                consumed,
            },
            scan => self.decode_slowly(scan, input, slices),
        }
    }

    /// Decodes everything but a command that is whole in the input.
    #[cold]
    fn decode_slowly<'d>(
        &'d mut self,
        scan: Scan,
        input: &'d [u8],
        slices: &'d Slices<'_>,
    ) -> Decoded<'d> {
        match scan {
            Scan::Complete { consumed } => Decoded::Command {
                frame: Frame::borrowed(slices.as_slice()),
                consumed,
            },
            Scan::Unquoted { consumed } => Decoded::Command {
                frame: self.held(),
                consumed,
            },
            Scan::Empty { consumed } => Decoded::Skip { consumed },
            Scan::Refused { error, consumed } => Decoded::Refused { error, consumed },
            Scan::Wrong(error) => Decoded::Error(error),
            Scan::Incomplete { input_bytes_wanted } => {
                debug_assert!(
                    input.len() < INPUT_KEPT_MAX,
                    "a line must be complete by then"
                );
                self.input_bytes_wanted = input_bytes_wanted;
                Decoded::Need
            }
            Scan::Cut {
                args_count,
                argument_at,
                input_bytes_wanted,
            } => {
                if self.is_guarded() && args_count > GUARDED_ARGUMENTS_MAX {
                    return Decoded::Error(WireError::UnauthenticatedMultibulk);
                }
                let completed = slices.as_slice();
                let is_small =
                    completed.len() < RESCANNED_ARGS_MAX && input.len() < RESCANNED_BYTES_MAX;
                if is_small && let Some(wanted) = input_bytes_wanted {
                    self.input_bytes_wanted = wanted;
                    return Decoded::Need;
                }
                let partial = Partial::new(args_count, completed, self.limits);
                self.partial = Some(Box::new(partial));
                self.resume(&input[argument_at..], argument_at)
            }
        }
    }

    /// Continues the command in `partial`; `before` bytes in front of `input` are already consumed.
    #[cold]
    fn resume<'d>(&'d mut self, input: &'d [u8], before: usize) -> Decoded<'d> {
        let step = match &mut self.partial {
            Some(partial) => partial.step(input),
            None => Step::Need { consumed: 0 },
        };
        match step {
            Step::Need { consumed } if before + consumed == 0 => Decoded::Need,
            Step::Need { consumed } => Decoded::Skip {
                consumed: before + consumed,
            },
            Step::Complete { consumed } => {
                let frame = self.held();
                if frame
                    .argv()
                    .args
                    .first()
                    .is_some_and(|name| is_cross_protocol(name))
                {
                    return Decoded::Error(WireError::CrossProtocol);
                }
                Decoded::Command {
                    frame,
                    consumed: before + consumed,
                }
            }
            Step::Refused { error, consumed } => Decoded::Refused {
                error,
                consumed: before + consumed,
            },
            Step::Begin {
                key,
                staged,
                consumed,
            } => {
                let args = self
                    .partial
                    .as_ref()
                    .map_or_else(Vec::new, |partial| partial.args());
                Decoded::StagedBegin {
                    key: args.get(key).copied().unwrap_or_default(),
                    staged,
                    consumed: before + consumed,
                }
            }
            Step::Part { start, consumed } => Decoded::StagedPart {
                bytes: &input[start..consumed],
                consumed: before + consumed,
            },
            Step::Wrong(error) => Decoded::Error(error),
        }
    }

    /// The command in `partial`.
    fn held(&self) -> Frame<'_> {
        self.partial.as_ref().map_or_else(
            || Frame::borrowed(&[]),
            |partial| Frame::collected(partial.args(), partial.staged()),
        )
    }

    #[cold]
    fn scan_inline<'i>(&mut self, input: &'i [u8], slices: &mut Slices<'i>) -> Scan {
        // The first bytes of a TLS handshake, with which no command begins.
        if input.starts_with(&[0x16, 3]) {
            return Scan::Wrong(WireError::Tls);
        }
        let (line, consumed) = match inline::find_line(input) {
            Ok(Some(found)) => found,
            Ok(None) => {
                return Scan::Incomplete {
                    input_bytes_wanted: input.len() + 1,
                };
            }
            Err(error) => return Scan::Wrong(error),
        };
        slices.clear();
        if inline::is_plain(line) {
            for word in inline::plain_words(line) {
                slices.push(word);
            }
            return validate_inline(slices.as_slice(), self.limits, Scan::Complete { consumed });
        }
        let partial = match unquote(line) {
            Ok(partial) => self.partial.insert(Box::new(partial)),
            Err(error) => return Scan::Wrong(error),
        };
        validate_inline(&partial.args(), self.limits, Scan::Unquoted { consumed })
    }
}

/// An incomplete command is copied only if it has at least this many complete arguments ...
const RESCANNED_ARGS_MAX: usize = 32;
/// The most arguments of a command from a client that is not authenticated.
pub const GUARDED_ARGUMENTS_MAX: usize = 10;

/// ... or this many bytes; otherwise it is read again from its start.
const RESCANNED_BYTES_MAX: usize = 32 * 1024;

// The caller keeps at most one argument with its length line of a command that is copied.
const _: () = assert!(RESCANNED_BYTES_MAX <= INPUT_KEPT_MAX);
const _: () = assert!(ARGUMENT_BYTES_MAX + 64 < RESCANNED_BYTES_MAX);

/// The result of looking at the input.
enum Scan {
    /// `slices` has a whole command.
    Complete { consumed: usize },
    /// The decoder keeps the command, without its quotes.
    Unquoted { consumed: usize },
    /// A command without arguments.
    Empty { consumed: usize },
    /// An inline command with an argument that is too long.
    Refused {
        error: CommandError,
        consumed: usize,
    },
    /// There is no complete line.
    Incomplete { input_bytes_wanted: usize },
    /// `slices` has the first arguments of a command. The next one begins at `argument_at`; it can't be
    /// complete in an input shorter than `input_bytes_wanted`.
    Cut {
        args_count: usize,
        argument_at: usize,
        input_bytes_wanted: Option<usize>,
    },
    /// The connection must be closed.
    Wrong(WireError),
}

/// Reads a frame of bulk strings into `slices`.
#[inline]
fn scan_multibulk<'i>(input: &'i [u8], slices: &mut Slices<'i>) -> Scan {
    slices.clear();
    let (count, mut at) = match read_count(input) {
        Ok(found) => found,
        Err(NoLength::Incomplete) => {
            return Scan::Incomplete {
                input_bytes_wanted: input.len() + 1,
            };
        }
        Err(NoLength::Wrong(error)) => return Scan::Wrong(error),
    };
    let Some(args_count) = usize::try_from(count).ok().filter(|count| *count > 0) else {
        return Scan::Empty { consumed: at };
    };
    for _ in 0..args_count {
        let (bytes_count, start) = match read_length(input, at) {
            Ok(found) => found,
            Err(NoLength::Incomplete) => {
                let input_bytes_wanted = Some(input.len() + 1);
                return Scan::Cut {
                    args_count,
                    argument_at: at,
                    input_bytes_wanted,
                };
            }
            Err(NoLength::Wrong(error)) => return Scan::Wrong(error),
        };
        if bytes_count > ARGUMENT_BYTES_MAX {
            return Scan::Cut {
                args_count,
                argument_at: at,
                input_bytes_wanted: None,
            };
        }
        let end = start + bytes_count;
        if input.len() < end + LINE_END_BYTES {
            let input_bytes_wanted = Some(end + LINE_END_BYTES);
            return Scan::Cut {
                args_count,
                argument_at: at,
                input_bytes_wanted,
            };
        }
        slices.push(&input[start..end]);
        at = end + LINE_END_BYTES;
    }
    if slices
        .as_slice()
        .first()
        .is_some_and(|name| is_cross_protocol(name))
    {
        return Scan::Wrong(WireError::CrossProtocol);
    }
    Scan::Complete { consumed: at }
}

/// Checks the arguments of an inline command, which can be longer than those of an array.
fn validate_inline(args: &[&[u8]], limits: Limits, complete: Scan) -> Scan {
    let (Scan::Complete { consumed } | Scan::Unquoted { consumed }) = complete else {
        return complete;
    };
    let Some(name) = args.first() else {
        return Scan::Empty { consumed };
    };
    if is_cross_protocol(name) {
        return Scan::Wrong(WireError::CrossProtocol);
    }
    let Some(long) = args.iter().position(|arg| arg.len() > ARGUMENT_BYTES_MAX) else {
        return complete;
    };
    let refusal = (limits.long_argument)(&args[..long], args.len()).err();
    let error = refusal.unwrap_or(CommandError::ArgumentTooLong);
    Scan::Refused { error, consumed }
}

/// Splits an inline command with quotes.
fn unquote(line: &[u8]) -> Result<Partial, WireError> {
    let mut words = Vec::new();
    let mut ends = Vec::new();
    let mut rest = line;
    while let Some(after) = inline::next_word(rest, &mut words)? {
        ends.push(u32::try_from(words.len()).expect("a line is shorter than INPUT_KEPT_MAX"));
        rest = after;
    }
    Ok(Partial::complete(words, ends))
}
