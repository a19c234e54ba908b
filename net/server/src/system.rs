//! The operating system as the host of a node.

use std::fs::File;
use std::io;
use std::sync::{Condvar, Mutex, OnceLock, PoisonError};
use std::thread;

use fulmar_node::host::{Host, Machine, ProcessFacts};

use crate::disk::snapshots::SnapshotThread;
use crate::machine;

/// The operating system. Its clocks are in `machine`, its files in `disk`, and its addresses in `io`.
#[derive(Debug, Default)]
pub struct System {
    /// Whether io_uring may be used.
    pub(crate) has_rings: bool,
    /// Those of all cores.
    pub(crate) cpus: Vec<usize>,
    pub(crate) snapshot_thread: SnapshotThread,
    pub(crate) flash_file: OnceLock<File>,
    is_stopping: Mutex<bool>,
    stopping: Condvar,
}

impl System {
    pub(crate) fn new(has_rings: bool, cpus: Vec<usize>) -> Self {
        Self {
            has_rings,
            cpus,
            ..Self::default()
        }
    }

    /// Sleeps until the node is asked to stop or to leave its cluster.
    pub(crate) fn wait_for_stopping(&self) {
        let is_stopping = (self.is_stopping.lock()).unwrap_or_else(PoisonError::into_inner);
        drop((self.stopping).wait_while(is_stopping, |is_stopping| !*is_stopping));
    }
}

impl Host for System {
    fn random(&self) -> u64 {
        getrandom::u64().expect("the kernel gave some at the start")
    }

    fn in_background(&self, name: &str, job: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        let cpus = self.cpus.clone();
        let job = move || {
            // It would otherwise share one CPU with the core that has started it.
            machine::pin_to(&cpus);
            machine::yield_to_others();
            job();
        };
        thread::Builder::new()
            .name(name.into())
            .spawn(job)
            .map(drop)
    }

    fn return_freed_memory(&self) {
        machine::allocator::trim_soon();
    }

    fn note_stopping(&self) {
        *(self.is_stopping.lock()).unwrap_or_else(PoisonError::into_inner) = true;
        self.stopping.notify_all();
    }
}

impl Machine for System {
    fn memory_bytes(&self) -> u64 {
        machine::memory_bytes()
    }

    fn is_address_space_scarce(&self) -> bool {
        machine::is_address_space_scarce()
    }

    fn idle_ms(&self, cpus: &[usize]) -> Option<u64> {
        machine::idle_ms(cpus)
    }

    fn reserve_sockets(&self, wanted: usize, cores: u16, is_clustered: bool) -> usize {
        machine::raise_descriptors(wanted, cores, is_clustered)
    }

    fn process_facts(&self) -> ProcessFacts {
        machine::usage::process_facts()
    }
}
