//! All that a node needs from its surroundings. A server answers with the operating system, the simulator with a seed.
//!
//! ```text
//! Backend    one core's network, timers and flash I/O; a type parameter of the core, since each request uses it
//! Socket     the calls on one socket that need no completion
//! Disk       the node's state, written in the background
//! Host       all that the cores share: Clocks, Files, SnapshotFiles, FlashFiles, Addresses, Machine, random numbers
//! ```

mod backend;
mod background_file;
pub(crate) mod clock;
mod disk;
mod flash;
mod operation;
mod snapshot_files;
pub(crate) mod socket;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

pub use self::backend::{Backend, BufferId, Completion, TIMERS, failure, timer_index};
pub(crate) use self::background_file::BackgroundFile;
pub use self::disk::{Disk, Written};
pub use self::flash::{DiskIo, FlashFiles};
pub use self::operation::{ConnectionId, Operation, UserData};
pub use self::snapshot_files::{NewSnapshot, SnapshotFiles, kept_names};
pub use self::socket::{
    ClientAddress, DatagramSocket, Delivery, Descriptor, ListeningSocket, Socket,
};
pub use fulmar_shard::snapshot::{ReadAt, read_id};

/// What all cores of a node share of their surroundings.
pub trait Host:
    Clocks + Files + SnapshotFiles + FlashFiles + Addresses + Machine + Send + Sync
{
    /// A number that nobody can predict.
    fn random(&self) -> u64;

    /// A command with more [work](fulmar_shard::Pace) than this is a long one. That is a millisecond or two.
    fn brief_work_max(&self) -> usize {
        2_048
    }

    /// For a simulator, which lets time pass there: a core calls this with the number of its tokens, before that changes.
    fn hold_observer(&self) -> Option<fn(usize)> {
        None
    }

    /// Whether a few hundred KiB of values count as short memory. A simulator then sees compression without evictions.
    fn compresses_early(&self) -> bool {
        false
    }

    /// Runs a job that may block, away from the cores.
    ///
    /// # Errors
    /// The job can't be started.
    fn in_background(&self, name: &str, job: Box<dyn FnOnce() + Send>) -> io::Result<()>;

    /// Many buffers were freed, and items are about to take their place in the budget.
    fn return_freed_memory(&self) {}

    /// The node has been asked to stop or to leave its cluster.
    fn note_stopping(&self);
}

/// The clocks.
pub trait Clocks {
    /// Milliseconds since boot, suspended time included. Nobody can set this clock.
    fn boot_ms(&self) -> u64;

    /// A monotonic clock in microseconds, for durations.
    fn clock_us(&self) -> u64;

    /// The wall clock, as the time since 1970.
    fn unix_time(&self) -> Duration;

    /// The same in milliseconds.
    fn unix_ms(&self) -> u64 {
        u64::try_from(self.unix_time().as_millis()).unwrap_or(u64::MAX)
    }

    /// The wall clock minus [`boot_ms`](Self::boot_ms), rounded up.
    fn unix_offset_ms(&self) -> i64;

    /// The CPU time that the calling core has used.
    fn cpu_time(&self) -> Duration;

    /// How long the calling core has run or waited for a CPU.
    fn busy_time(&self) -> Duration;
}

/// Small files: users and certificates.
pub trait Files {
    /// The content of a file.
    ///
    /// # Errors
    /// It can't be read.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Replaces a file atomically. It keeps its permissions; a new one is for its owner alone.
    ///
    /// # Errors
    /// It can't be written. The old content stays.
    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()>;

    /// When a file was last changed or put in place, as the time since 1970.
    fn modified(&self, path: &Path) -> Option<Duration>;

    /// When `path` was edited, in Unix milliseconds. `None` unless that was after this node wrote `own`: a link may lead to an older file now.
    fn edited_since(&self, path: &Path, own: &Path) -> Option<u64> {
        let edited = self.modified(path)?;
        u64::try_from(edited.as_millis())
            .ok()
            .filter(|_| self.modified(own).is_some_and(|written| written < edited))
    }

    /// How an operator lets this process use `path`, to be appended to the text of `error`. Empty if permissions are
    /// not the cause.
    fn access_advice(&self, path: &Path, error: &io::Error) -> String;
}

/// The addresses of this machine and of others.
pub trait Addresses {
    /// The addresses of a host name, with port 0. This blocks.
    ///
    /// # Errors
    /// The name does not resolve.
    fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>>;

    /// Whether this machine has the address.
    fn is_own_address(&self, ip: IpAddr) -> bool;

    /// The address from which a socket that is bound to `bound` would send to `target`. Nothing is sent.
    fn source_address(&self, bound: IpAddr, target: SocketAddr) -> Option<IpAddr>;

    /// A socket for a connection to another node; `None` if there is no free descriptor.
    fn socket_for(&self, address: SocketAddr) -> Option<Box<dyn Socket>>;
}

/// The resources of the machine.
pub trait Machine {
    /// All its memory.
    fn memory_bytes(&self) -> u64;

    /// Whether reserving more address space than the memory limit may fail.
    fn is_address_space_scarce(&self) -> bool;

    /// The idle time of these CPUs together, if it is known.
    fn idle_ms(&self, cpus: &[usize]) -> Option<u64>;

    /// Raises the limit of open files as far as allowed for `wanted` sockets; returns how many are possible.
    fn reserve_sockets(&self, wanted: usize, cores: u16, is_clustered: bool) -> usize;

    /// What INFO says about the process.
    fn process_facts(&self) -> ProcessFacts;
}

/// The process as the operating system sees it.
#[derive(Clone, Debug, Default)]
pub struct ProcessFacts {
    /// Its number.
    pub process_id: u32,
    /// The system's name, release and architecture.
    pub operating_system: String,
    /// Its resident memory.
    pub resident_bytes: u64,
    /// Its CPU time in user mode.
    pub cpu_user_us: u64,
    /// Its CPU time in the kernel.
    pub cpu_system_us: u64,
}

impl dyn Host + '_ {
    /// Random bytes, for a challenge.
    pub(crate) fn random_bytes<const COUNT: usize>(&self) -> [u8; COUNT] {
        let mut bytes = [0; COUNT];
        for chunk in bytes.chunks_mut(size_of::<u64>()) {
            chunk.copy_from_slice(&self.random().to_le_bytes()[..chunk.len()]);
        }
        bytes
    }
}
