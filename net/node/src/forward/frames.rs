//! Encodes a command as frames between nodes, and assembles long ones. Pure.
//!
//! A small command is a single frame, which is executed without being assembled here. A longer one is put
//! together in an [`Assembly`].

use fulmar_protocol::node::{
    Arguments, Blob, Encoder, Forward, ForwardHead, INLINE_BYTES_MAX, MoreArguments, OutOfStep,
    PART_BYTES_MAX, Part, Progress,
};

/// The most bytes of a long command or reply beside its value.
const BESIDE_VALUE_BYTES: usize = 64 * 1_024;
/// The least memory that a core provides for long replies of other nodes.
const CORE_BYTES_MIN: usize = 64 << 20;

/// The most bytes of one command in several frames.
pub(crate) fn command_bytes_max(value_bytes_max: usize) -> usize {
    value_bytes_max.saturating_add(BESIDE_VALUE_BYTES)
}

/// The most bytes of all incomplete replies of a core.
pub(crate) fn core_bytes_max(value_bytes_max: usize) -> usize {
    command_bytes_max(value_bytes_max).max(CORE_BYTES_MIN)
}

/// Appends a command with these arguments.
pub(crate) fn encode(out: &mut Vec<u8>, request: u32, head: &ForwardHead, args: &[&[u8]]) {
    let is_long = |arg: &&&[u8]| arg.len() > INLINE_BYTES_MAX;
    let mut blobs = args.iter().map(|arg| match arg.len() {
        0..=INLINE_BYTES_MAX => Blob::Whole(arg),
        bytes_count => Blob::InParts(bytes_count),
    });
    let mut encoder = Encoder::new(out);
    encoder.forward(request, head, &mut blobs);
    for arg in args.iter().filter(is_long) {
        let is_end = blobs.len() == 0;
        let mut offset = 0;
        for part in arg.chunks(PART_BYTES_MAX) {
            let end = offset + part.len();
            encoder.part(request, offset as u64, part, is_end && end == arg.len());
            offset = end;
        }
        if !is_end {
            encoder.arguments(request, &mut blobs);
        }
    }
}

/// A command that arrives in several frames.
#[derive(Debug)]
pub(crate) struct Assembly {
    pub(crate) request: u32,
    pub(crate) head: ForwardHead,
    progress: Progress,
    bytes: Vec<u8>,
    /// The end of each argument in `bytes`. That of an incomplete argument is where it will end.
    ends: Vec<usize>,
    /// Why it will not be executed. Its remaining frames are dropped.
    pub(crate) refusal: Option<Refusal>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    TooLong,
    NoMemory,
}

impl Assembly {
    /// Takes the first frame. Its arguments must be passed to [`keep`](Self::keep).
    pub(crate) fn begin(forward: &Forward<'_>) -> Self {
        Self {
            request: forward.request,
            head: forward.head,
            progress: Progress::begin(forward),
            bytes: Vec::new(),
            ends: Vec::new(),
            refusal: None,
        }
    }

    /// Drops the command with all that still arrives of it.
    pub(crate) fn refuse(&mut self, refusal: Refusal) {
        self.refusal.get_or_insert(refusal);
        (self.bytes, self.ends) = (Vec::new(), Vec::new());
    }

    /// Adds arguments. A command of more than `bytes_max` is refused.
    pub(crate) fn keep(&mut self, arguments: &Arguments<'_>, bytes_max: usize) {
        if self.refusal.is_some() {
            return;
        }
        for argument in arguments.clone() {
            let end = match argument {
                Blob::Whole(bytes) => {
                    self.bytes.extend_from_slice(bytes);
                    self.bytes.len()
                }
                Blob::InParts(bytes_count) => self.bytes.len() + bytes_count,
            };
            self.ends.push(end);
        }
        if self.ends.last().unwrap_or(&0) + size_of_val(&*self.ends) > bytes_max {
            self.refuse(Refusal::TooLong);
        }
    }

    /// Checks a frame with more arguments, which must then be passed to [`keep`](Self::keep).
    ///
    /// # Errors
    /// They are not allowed now.
    pub(crate) fn arguments(&mut self, more: &MoreArguments<'_>) -> Result<(), OutOfStep> {
        self.progress.arguments(more)
    }

    /// Adds a part of the long argument.
    ///
    /// # Errors
    /// It is not allowed now.
    pub(crate) fn part(&mut self, part: &Part<'_>) -> Result<(), OutOfStep> {
        self.progress.part(part)?;
        if self.refusal.is_none() {
            self.bytes.extend_from_slice(part.bytes);
        }
        Ok(())
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.progress.is_complete()
    }

    /// Calls `use_args` with the arguments. The command must be complete.
    pub(crate) fn with_args<R>(&self, use_args: impl FnOnce(&[&[u8]]) -> R) -> R {
        let mut args = Vec::with_capacity(self.ends.len());
        let mut start = 0;
        for &end in &self.ends {
            args.push(&self.bytes[start..end]);
            start = end;
        }
        use_args(&args)
    }

    /// The memory that it has touched, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.len() + self.ends.capacity() * size_of::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use fulmar_protocol::node::{
        Decoded, Decoder, Fence, ForwardHead, ForwardOptions, Frame, INLINE_BYTES_MAX, ReplyForm,
    };

    use super::{Assembly, encode};

    const HEAD: ForwardHead = ForwardHead {
        fence: Fence {
            epoch: 3,
            sender_incarnation: 1,
            target_incarnation: 2,
        },
        options: ForwardOptions {
            form: ReplyForm::Resp2,
            hops: 1,
            may_read_replica: false,
            is_untouched: false,
            is_local: false,
        },
        copy_reads: None,
        write_id: None,
        database: 0,
    };

    /// Assembles a command from these frames; `None` if it fits in one.
    fn assemble(mut bytes: &[u8]) -> Option<Assembly> {
        let mut decoder = Decoder::new();
        decoder.open();
        let mut assembly: Option<Assembly> = None;
        while let Decoded::Frame { frame, consumed } = decoder.decode(bytes) {
            bytes = &bytes[consumed..];
            match (frame, &mut assembly) {
                (Frame::Forward(forward), None) if forward.is_whole => return None,
                (Frame::Forward(forward), None) => {
                    let mut begun = Assembly::begin(&forward);
                    begun.keep(&forward.arguments, usize::MAX);
                    assembly = Some(begun);
                }
                (Frame::Arguments(more), Some(assembly)) => {
                    assembly.arguments(&more).expect("in step");
                    assembly.keep(&more.arguments, usize::MAX);
                }
                (Frame::Part(part), Some(assembly)) => assembly.part(&part).expect("in step"),
                (other, _) => panic!("not of a command: {other:?}"),
            }
        }
        assert!(bytes.is_empty());
        assembly
    }

    #[test]
    fn long_commands_come_as_they_were() {
        let value = |bytes_count: usize| -> Vec<u8> {
            let byte = |at| u8::try_from(at % 251).expect("below 251");
            (0..bytes_count).map(byte).collect()
        };
        for counts in [
            vec![3, INLINE_BYTES_MAX + 1],
            vec![3, 5, 1 << 20, 2],
            vec![4, 3, 50_000, 3, 20_000, INLINE_BYTES_MAX],
            vec![10_000; 20],
            vec![0; 100_000],
        ] {
            let args: Vec<Vec<u8>> = counts.iter().map(|&count| value(count)).collect();
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            let mut out = Vec::new();
            encode(&mut out, 9, &HEAD, &args);
            let assembly = assemble(&out).expect("it takes several frames");
            assert!(assembly.is_complete());
            assert_eq!((assembly.request, assembly.head), (9, HEAD));
            assert!(assembly.with_args(|got| got == args));
        }
        let mut out = Vec::new();
        encode(&mut out, 9, &HEAD, &[b"GET", b"key"]);
        assert!(assemble(&out).is_none(), "it is one frame");
    }
}
