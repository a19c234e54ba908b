//! What all protocols say about a command: its arguments and its errors.

pub mod double;
mod error;
pub mod glob;
pub mod number;

pub use error::{CommandError, Denied};

/// The arguments of one command, its name first.
///
/// An argument longer than [`ARGUMENT_BYTES_MAX`](crate::resp::ARGUMENT_BYTES_MAX) is staged: its parts were
/// given to the shard as they came, and it is an empty slice in `args`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Argv<'a> {
    /// Name and arguments.
    pub args: &'a [&'a [u8]],
    /// The staged ones, sorted by position; almost always empty.
    pub staged: &'a [StagedArgument],
}

impl<'a> Argv<'a> {
    /// The argument at `position` as a value to store.
    #[inline]
    pub fn value(&self, position: usize) -> Option<Value<'a>> {
        let bytes = *self.args.get(position)?;
        if !bytes.is_empty() || self.staged.is_empty() {
            return Some(Value::Bytes(bytes));
        }
        let staged = self
            .staged
            .binary_search_by_key(&position, |staged| staged.position);
        Some(staged.map_or(Value::Bytes(bytes), Value::Staged))
    }

    /// The length of the argument at `position`, staged or not; 0 if there is none.
    pub fn bytes_count(&self, position: usize) -> usize {
        match self.value(position) {
            Some(Value::Bytes(bytes)) => bytes.len(),
            Some(Value::Staged(index)) => self.staged.get(index).map_or(0, |s| s.bytes_count),
            None => 0,
        }
    }
}

/// An argument that was streamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StagedArgument {
    /// Its index in `args`.
    pub position: usize,
    /// Its length.
    pub bytes_count: usize,
}

/// A value to store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// Borrowed from the input.
    Bytes(&'a [u8]),
    /// The n-th staged argument of this command, 0-based.
    Staged(usize),
}

/// How a command names its script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptSource {
    /// By its text.
    Text,
    /// By its SHA-1 in hexadecimal.
    Digest,
    /// By the name of a library's function.
    Function,
}

/// Runs a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Eval<'a> {
    /// What names the script.
    pub script: &'a [u8],
    /// What that is.
    pub source: ScriptSource,
    /// The declared keys.
    pub keys: &'a [&'a [u8]],
    /// Its other arguments.
    pub args: &'a [&'a [u8]],
    /// Not one of the read-only forms.
    pub may_write: bool,
}

/// A message for a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Publication<'a> {
    /// The channel belongs to a slot.
    pub is_sharded: bool,
    /// Its name.
    pub channel: &'a [u8],
    /// What its subscribers get.
    pub message: &'a [u8],
}

/// A point in time as the client named it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// This many milliseconds from now; may be negative for EXPIRE. Immune to wall-clock jumps.
    In {
        /// Milliseconds from now.
        ms: i64,
    },
    /// At this Unix time.
    AtUnix {
        /// Milliseconds since the Unix epoch.
        ms: i64,
    },
}

/// The first element of the replies to GETITEM and GUARD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemState {
    /// The value is up to date.
    Fresh,
    /// It is not, and another caller computes the next.
    Stale,
    /// This caller is to do that.
    Compute,
    /// The item has none of the versions that it was to have.
    Changed,
    /// It has one that it was not to have.
    Unchanged,
}

impl ItemState {
    /// Its word in a reply.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fresh => "fresh",
            Self::Stale => "stale",
            Self::Compute => "compute",
            Self::Changed => "changed",
            Self::Unchanged => "unchanged",
        }
    }

    /// The one with this word.
    pub fn named(name: &str) -> Option<Self> {
        let all = [
            Self::Fresh,
            Self::Stale,
            Self::Compute,
            Self::Changed,
            Self::Unchanged,
        ];
        all.into_iter().find(|state| state.name() == name)
    }
}
