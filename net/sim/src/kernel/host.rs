//! A machine as the host of a node.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fulmar_engine::flash::Header;
use fulmar_node::host::FlashFiles;
use fulmar_node::host::{
    Addresses, Clocks, Descriptor, Disk, Files, Host, Machine, NewSnapshot, ProcessFacts, ReadAt,
    SnapshotFiles, Socket, Written,
};
use fulmar_shard::snapshot::read_id;

use super::snapshots::SimSnapshot;
use super::sockets::SimSocket;
use super::{CoreId, DISK_BYTES_PER_US_MIN, Due, Kernel, MS, number, thread};
use crate::plan::{Compression, Setup};

/// The name that stands for all nodes that run.
pub(crate) const CLUSTER_NAME: &str = "cache";

/// The time that passes when a node reads its clock of durations. Otherwise an endless script would never yield.
const READ_US: u64 = 50;
const MEMORY_BYTES: u64 = 256 << 20;

pub(crate) struct SimHost {
    kernel: Kernel,
    machine: usize,
    first_core: CoreId,
    boot_ms: u64,
    compresses_early: bool,
    brief_work_max: usize,
    times_holds: bool,
    read_us: u64,
}

impl SimHost {
    pub(crate) fn new(kernel: &Kernel, machine: usize, first_core: CoreId, setup: &Setup) -> Self {
        let boot_ms = kernel.lock().machines[machine].boot_ms;
        Self {
            kernel: kernel.clone(),
            machine,
            first_core,
            boot_ms,
            compresses_early: setup.compression == Compression::Early,
            brief_work_max: setup.brief_work_max,
            times_holds: setup.times_holds,
            read_us: if setup.is_crowded { 0 } else { READ_US },
        }
    }
}

impl Host for SimHost {
    fn compresses_early(&self) -> bool {
        self.compresses_early
    }

    fn hold_observer(&self) -> Option<fn(usize)> {
        self.times_holds.then_some(thread::hold)
    }

    fn brief_work_max(&self) -> usize {
        self.brief_work_max
    }

    fn random(&self) -> u64 {
        self.kernel.lock().rng.u64(..)
    }

    fn in_background(&self, _name: &str, job: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        let mut state = self.kernel.lock();
        let us = state.jitter(MS);
        state.after(us, Due::Job(self.first_core, job));
        Ok(())
    }

    /// The world asks the cores instead.
    fn note_stopping(&self) {}
}

impl FlashFiles for SimHost {
    fn open_flash(&self, _: &Path, new: &Header) -> io::Result<(Descriptor, Header)> {
        Ok((0, self.kernel.lock().machines[self.machine].flash.open(new)))
    }

    fn sync_flash(&self, header: &Header) -> io::Result<()> {
        self.kernel.lock().machines[self.machine].flash.sync(header);
        Ok(())
    }
}

impl Clocks for SimHost {
    fn boot_ms(&self) -> u64 {
        thread::catch_up();
        self.boot_ms + self.kernel.now() / MS
    }

    fn clock_us(&self) -> u64 {
        self.boot_ms * MS + self.kernel.now() + thread::owe(self.read_us)
    }

    fn unix_time(&self) -> Duration {
        let start_ms = self.kernel.lock().machines[self.machine].unix_ms;
        Duration::from_millis(start_ms.unsigned_abs()) + Duration::from_micros(self.kernel.now())
    }

    fn unix_offset_ms(&self) -> i64 {
        self.kernel.lock().machines[self.machine].unix_ms - self.boot_ms.cast_signed()
    }

    fn cpu_time(&self) -> Duration {
        Duration::from_micros(self.kernel.now())
    }

    /// Grows in every other period of two seconds, so that clients move to more cores and back.
    fn busy_time(&self) -> Duration {
        let (now, period_us) = (self.kernel.now(), 2_000 * MS);
        Duration::from_micros(
            now / (2 * period_us) * period_us + (now % (2 * period_us)).min(period_us),
        )
    }
}

impl Files for SimHost {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let files = &self.kernel.lock().machines[self.machine].files;
        files
            .get(path)
            .cloned()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let files = &mut self.kernel.lock().machines[self.machine].files;
        files.insert(path.to_owned(), content.to_vec());
        Ok(())
    }

    /// Only certificates are watched, and there are none.
    fn modified(&self, _path: &Path) -> Option<Duration> {
        None
    }

    fn access_advice(&self, _path: &Path, _error: &io::Error) -> String {
        String::new()
    }
}

impl SnapshotFiles for SimHost {
    fn create_snapshot(
        &self,
        path: &Path,
        replaces: Option<u64>,
    ) -> io::Result<Box<dyn NewSnapshot>> {
        let mut state = self.kernel.lock();
        let is_full = state.machines[self.machine].may_fill_disk && state.rng.u8(..8) == 0;
        let machine = &mut state.machines[self.machine];
        machine.full_disks_count += u64::from(is_full);
        let id = machine.files.get(path).and_then(|file| read_id(file).ok());
        machine.has_replaced_damaged_file |=
            machine.is_file_damaged && id.is_some_and(|(id, _)| Some(id) == replaces);
        Ok(Box::new(SimSnapshot {
            kernel: self.kernel.clone(),
            machine: self.machine,
            first_core: self.first_core,
            path: path.to_owned(),
            bytes_per_us: DISK_BYTES_PER_US_MIN << state.rng.u8(..8),
            bytes_max: if is_full {
                state.rng.usize(..100_000)
            } else {
                usize::MAX
            },
            written: Arc::default(),
        }))
    }

    fn open_snapshot(&self, path: &Path) -> io::Result<Box<dyn ReadAt>> {
        Ok(Box::new(self.read(path)?))
    }
}

impl Addresses for SimHost {
    fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if name != CLUSTER_NAME {
            return Err(io::ErrorKind::NotFound.into());
        }
        let state = self.kernel.lock();
        let running = state.machines.iter().filter(|one| one.control.is_some());
        Ok(running.map(|one| SocketAddr::new(one.ip, 0)).collect())
    }

    fn is_own_address(&self, ip: IpAddr) -> bool {
        self.kernel.lock().machines[self.machine].ip == ip
    }

    fn source_address(&self, _bound: IpAddr, _target: SocketAddr) -> Option<IpAddr> {
        Some(self.kernel.lock().machines[self.machine].ip)
    }

    fn socket_for(&self, address: SocketAddr) -> Option<Box<dyn Socket>> {
        let stream = self.kernel.lock().open(self.machine, address);
        Some(Box::new(SimSocket(self.kernel.clone(), stream)))
    }
}

impl Machine for SimHost {
    fn memory_bytes(&self) -> u64 {
        MEMORY_BYTES
    }

    fn is_address_space_scarce(&self) -> bool {
        false
    }

    fn idle_ms(&self, _cpus: &[usize]) -> Option<u64> {
        None
    }

    fn reserve_sockets(&self, wanted: usize, _cores: u16, _is_clustered: bool) -> usize {
        wanted
    }

    fn process_facts(&self) -> ProcessFacts {
        ProcessFacts::default()
    }
}

/// The node directory of this machine.
pub(crate) struct SimDisk(pub(crate) Kernel, pub(crate) usize);

impl Disk for SimDisk {
    fn event(&self) -> Descriptor {
        number(self.1)
    }

    fn persist(&self, serial: u64, state: Vec<u8>) {
        self.0.lock().persist(self.1, serial, state);
    }

    fn remember(&self, members: String) {
        self.0.lock().machines[self.1].members = members;
    }

    fn take_done(&self) -> Written {
        let serial = self.0.lock().machines[self.1].written.take();
        Written {
            serial,
            error: None,
        }
    }
}
