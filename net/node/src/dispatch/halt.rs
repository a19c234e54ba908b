//! Why a request is not done, and what it waits for.

use fulmar_protocol::CommandError;
use fulmar_protocol::node::ForwardStatus;
use fulmar_shard::Denial;

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// Its call in the queues of its shards. A long script ends the wait with BUSY.
    Shard,
    /// The next turn.
    Turn,
    /// The next turn as well, since it has taken one of several steps.
    Step,
    /// A reply of another core or node, which has its own deadline, or a replica's acknowledgement.
    Reply,
    /// The return of a batch, since the next is full.
    Batch,
    /// An element for its waiter, until its timeout.
    Element,
    /// A blocked client that has yet to come for an element of its key.
    Key,
    /// Its call in the queues too, but after long commands: they have its keys, have come first, or fill its core.
    Lock,
    /// Its strings on flash, until they have come or count as lost. Or [room](super::room) for its write.
    Disk,
    /// The end of a small file's write, for some seconds.
    File,
    /// Other nodes that have copies of its keys, for at most `--hot-copy-ms`.
    Holders,
    /// Nothing: it takes long, so it must be attempted where it can be suspended.
    Fiber,
    /// The next tick, until a pause or a sleep is over.
    Tick,
    /// Its turn by the rates of its user, for at most a minute.
    Rate,
    /// Memory that other clients hold, for some seconds.
    Memory,
    /// Replicas that lag, as long as they take data.
    Replicas,
    /// A change in the cluster, as long as the client's patience lasts.
    Cluster,
}

/// Why a request is not done.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    Wait(Event),
    /// It is not executed, and this is its reply.
    Refuse(CommandError),
    /// It goes back to the node that has sent it.
    Return(ForwardStatus),
}

pub(crate) type Attempt<T = ()> = Result<T, Halt>;

impl From<Event> for Halt {
    fn from(event: Event) -> Self {
        Self::Wait(event)
    }
}

impl From<Denial> for Halt {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::Wait => Event::Memory.into(),
            Denial::Refuse => CommandError::OutOfMemory.into(),
        }
    }
}

impl From<CommandError> for Halt {
    fn from(error: CommandError) -> Self {
        Self::Refuse(error)
    }
}
