//! A command that can't be executed yet, with a copy of its arguments.

use fulmar_protocol::command::{Argv, StagedArgument};
use fulmar_shard::StagedChain;
use smallvec::SmallVec;

/// A command within these limits needs no allocation. Each forwarded one is copied.
const INLINE_BYTES_MAX: usize = 96;
const INLINE_ARGS_MAX: usize = 5;

/// The arguments and streamed values of a command.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    bytes: SmallVec<u8, INLINE_BYTES_MAX>,
    /// The end of each argument in `bytes`.
    ends: SmallVec<usize, INLINE_ARGS_MAX>,
    staged: Vec<StagedArgument>,
    /// The streamed values, one per entry of `staged`.
    pub(crate) chains: Vec<Option<StagedChain>>,
}

impl Pending {
    /// Copies the arguments, and takes the streamed values.
    pub(crate) fn new(argv: &Argv<'_>, chains: Vec<Option<StagedChain>>) -> Self {
        Self {
            chains,
            staged: argv.staged.to_vec(),
            ..Self::of(argv.args)
        }
    }

    /// Copies arguments of which none is staged.
    #[inline]
    pub(crate) fn of(args: &[&[u8]]) -> Self {
        let mut pending = Self::default();
        pending.fill(args);
        pending
    }

    /// Copies arguments into one that has none, where it is.
    #[inline]
    pub(crate) fn fill(&mut self, args: &[&[u8]]) {
        debug_assert_eq!(self.count(), 0);
        let bytes_count = args.iter().map(|arg| arg.len()).sum();
        if bytes_count <= INLINE_BYTES_MAX && args.len() <= INLINE_ARGS_MAX {
            self.bytes = SmallVec::inline_with_length([0; INLINE_BYTES_MAX], bytes_count);
            self.ends = SmallVec::inline_with_length([0; INLINE_ARGS_MAX], args.len());
        } else {
            *self = Self::joined(vec![0; bytes_count], vec![0; args.len()]);
        }
        let (bytes, mut start) = (&mut self.bytes[..], 0);
        for (arg, end) in args.iter().zip(&mut self.ends) {
            *end = start + arg.len();
            bytes[std::mem::replace(&mut start, *end)..*end].copy_from_slice(arg);
        }
    }

    /// Takes arguments that follow each other in `bytes`, and end at `ends`.
    pub(crate) fn joined(bytes: Vec<u8>, ends: Vec<usize>) -> Self {
        Self {
            bytes: bytes.into(),
            ends: ends.into(),
            ..Self::default()
        }
    }

    pub(crate) fn args(&self) -> Vec<&[u8]> {
        self.iter().collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let (bytes, mut start) = (&self.bytes[..], 0);
        (self.ends.iter()).map(move |&end| &bytes[std::mem::replace(&mut start, end)..end])
    }

    /// Calls `use_argv` with the arguments.
    pub(crate) fn with_argv<R>(&self, use_argv: impl FnOnce(&Argv<'_>) -> R) -> R {
        let (mut few, many) = (
            [&[][..]; INLINE_ARGS_MAX],
            (self.count() > INLINE_ARGS_MAX).then(|| self.args()),
        );
        let (bytes, mut start) = (&self.bytes[..], 0);
        for (place, &end) in few.iter_mut().zip(&self.ends[..]) {
            *place = &bytes[std::mem::replace(&mut start, end)..end];
        }
        use_argv(&Argv {
            args: many.as_deref().unwrap_or_else(|| &few[..self.count()]),
            staged: &self.staged,
        })
    }

    /// The number of arguments.
    pub(crate) fn count(&self) -> usize {
        self.ends.len()
    }

    /// The length of its arguments, staged or not.
    pub(crate) fn bytes_count(&self) -> usize {
        self.bytes.len()
            + self
                .staged
                .iter()
                .map(|staged| staged.bytes_count)
                .sum::<usize>()
    }

    /// Whether its arguments have no allocation.
    pub(crate) fn is_inline(&self) -> bool {
        !self.bytes.spilled() && !self.ends.spilled()
    }

    /// Its memory outside of the shards.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<usize>()
    }
}
