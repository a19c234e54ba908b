//! A machine's snapshots: a disk that takes its time, fills up, and loses or tears what it has written.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use fulmar_node::host::NewSnapshot;

use super::{CoreId, Due, Kernel, MS, State};

const SECTOR_BYTES: usize = 512;
/// The speed of the slowest disk.
pub(crate) const DISK_BYTES_PER_US_MIN: u64 = 10;

pub(super) struct SimSnapshot {
    pub(super) kernel: Kernel,
    pub(super) machine: usize,
    pub(super) first_core: CoreId,
    pub(super) path: PathBuf,
    pub(super) bytes_per_us: u64,
    /// The disk is full at this length.
    pub(super) bytes_max: usize,
    pub(super) written: Arc<Mutex<Written>>,
}

#[derive(Default)]
pub(super) struct Written {
    bytes: Vec<u8>,
    /// When the disk will have them.
    done_at: u64,
    outcome: Option<io::Result<()>>,
}

impl NewSnapshot for SimSnapshot {
    fn append(&self, bytes: Vec<u8>) {
        let written = &mut *self.written.lock().expect("no panic");
        written.done_at =
            written.done_at.max(self.kernel.now()) + bytes.len() as u64 / self.bytes_per_us;
        written.bytes.extend(bytes);
        if written.bytes.len() > self.bytes_max {
            written.outcome = Some(Err(io::ErrorKind::StorageFull.into()));
        }
    }

    fn backlog_bytes(&self) -> usize {
        let done_at = self.written.lock().expect("no panic").done_at;
        let bytes = done_at.saturating_sub(self.kernel.now()) * self.bytes_per_us;
        usize::try_from(bytes).expect("it was in memory")
    }

    /// No node reads a kept file, so the machines have none.
    fn keep_previous(&self) {}

    /// The file takes its place in one step, unless the process ends before.
    fn close(&self, is_whole: bool) {
        let (kernel, machine, bytes_max) = (self.kernel.clone(), self.machine, self.bytes_max);
        let (path, written) = (self.path.clone(), Arc::clone(&self.written));
        let left_us = self.backlog_bytes() as u64 / self.bytes_per_us;
        let finish = move || {
            let written = &mut *written.lock().expect("no panic");
            if written.bytes.len() > bytes_max {
                return;
            }
            if is_whole {
                let machine = &mut kernel.lock().machines[machine];
                machine.is_file_damaged = false;
                machine
                    .files
                    .insert(path, std::mem::take(&mut written.bytes));
            }
            written.outcome = Some(Ok(()));
        };
        let mut state = self.kernel.lock();
        let us = left_us + state.machines[machine].disk_delay_us + state.jitter(5 * MS);
        state.after(us, Due::Job(self.first_core, Box::new(finish)));
    }

    fn take_outcome(&self) -> Option<io::Result<()>> {
        self.written.lock().expect("no panic").outcome.take()
    }
}

impl State {
    /// Cuts a file short, or lets a sector of it be lost or written to the wrong place.
    pub(crate) fn damage(&mut self, machine: usize, path: &Path) {
        let Some(bytes) = self.machines[machine]
            .files
            .get_mut(path)
            .filter(|one| !one.is_empty())
        else {
            return;
        };
        let [one, other] = [(); 2].map(|()| {
            let start = self.rng.usize(..bytes.len()) / SECTOR_BYTES * SECTOR_BYTES;
            start..bytes.len().min(start + SECTOR_BYTES)
        });
        let before = bytes.clone();
        match self.rng.u8(..3) {
            0 => bytes.truncate(one.start),
            1 if one.len() <= other.len() => bytes.copy_within(one, other.start),
            _ => bytes[one].fill(0),
        }
        self.machines[machine].is_file_damaged |= *bytes != before;
    }
}
