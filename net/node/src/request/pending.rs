//! A command that can't be executed yet, with a copy of its arguments.

use fulmar_protocol::command::{Argv, StagedArgument};
use fulmar_shard::StagedChain;

/// The arguments and streamed values of a command.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    bytes: Vec<u8>,
    /// The end of each argument in `bytes`.
    ends: Vec<usize>,
    staged: Vec<StagedArgument>,
    /// The streamed values, one per entry of `staged`.
    pub(crate) chains: Vec<Option<StagedChain>>,
}

impl Pending {
    /// Copies the arguments, and takes the streamed values.
    pub(crate) fn new(argv: &Argv<'_>, chains: Vec<Option<StagedChain>>) -> Self {
        let mut pending = Self {
            chains,
            staged: argv.staged.to_vec(),
            ..Self::default()
        };
        for arg in argv.args {
            pending.bytes.extend_from_slice(arg);
            pending.ends.push(pending.bytes.len());
        }
        pending
    }

    /// Calls `use_argv` with the arguments.
    pub(crate) fn with_argv<R>(&self, use_argv: impl FnOnce(&Argv<'_>) -> R) -> R {
        let mut args = Vec::with_capacity(self.ends.len());
        let mut start = 0;
        for &end in &self.ends {
            args.push(&self.bytes[start..end]);
            start = end;
        }
        use_argv(&Argv {
            args: &args,
            staged: &self.staged,
        })
    }

    /// The number of arguments.
    pub(crate) fn count(&self) -> usize {
        self.ends.len()
    }

    /// Its memory outside of the shards.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<usize>()
    }
}
