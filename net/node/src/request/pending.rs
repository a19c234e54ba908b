//! A command that can't be executed yet, with a copy of its arguments.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::{Argv, StagedArgument};
use fulmar_shard::StagedChain;

use super::{Attempt, Context, Request};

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
        Self {
            chains,
            staged: argv.staged.to_vec(),
            ..Self::of(argv.args)
        }
    }

    /// Copies arguments of which none is staged.
    pub(crate) fn of(args: &[&[u8]]) -> Self {
        let mut pending = Self::with_room(args, 0);
        for arg in args {
            pending.bytes.extend_from_slice(arg);
            pending.ends.push(pending.bytes.len());
        }
        pending
    }

    /// Copies a request for another node. Its streamed values are taken out of their shards.
    pub(super) fn unstaged(
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt<Self> {
        let Argv { args, staged } = request.argv;
        if staged.is_empty() {
            return Ok(Self::of(args));
        }
        if request.chains.iter().any(Option::is_none) {
            return Err(CommandError::OutOfMemory.into());
        }
        context.take(
            &request
                .chains
                .iter()
                .flatten()
                .map(|one| one.shard)
                .collect(),
        )?;
        let mut pending = Self::with_room(args, staged.iter().map(|one| one.bytes_count).sum());
        let mut values = staged
            .iter()
            .zip(request.chains.drain(..).flatten())
            .peekable();
        for (position, arg) in args.iter().enumerate() {
            match values.next_if(|(one, _)| one.position == position) {
                Some((_, value)) => context
                    .tokens
                    .shard(value.shard)
                    .unstage_to(value, &mut pending.bytes),
                None => pending.bytes.extend_from_slice(arg),
            }
            pending.ends.push(pending.bytes.len());
        }
        Ok(pending)
    }

    fn with_room(args: &[&[u8]], more_bytes: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(args.iter().map(|arg| arg.len()).sum::<usize>() + more_bytes),
            ends: Vec::with_capacity(args.len()),
            ..Self::default()
        }
    }

    pub(crate) fn args(&self) -> Vec<&[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        (self
            .ends
            .iter()
            .zip(starts)
            .map(|(&end, &start)| &self.bytes[start..end]))
        .collect()
    }

    /// Calls `use_argv` with the arguments.
    pub(crate) fn with_argv<R>(&self, use_argv: impl FnOnce(&Argv<'_>) -> R) -> R {
        use_argv(&Argv {
            args: &self.args(),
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

    /// Its memory outside of the shards.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<usize>()
    }
}
