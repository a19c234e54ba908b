//! A machine: its address, its clocks and its disk, and which others it reaches.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use fastrand::Rng;
use fulmar_node::host::Operation;

use super::flash::FlashFile;
use super::{CoreId, Event, MS, State, signal};

/// The most machines, including that of the clients.
pub(crate) const MACHINES_MAX: usize = 10;
/// The machine of all clients. No fault cuts it off.
pub(crate) const CLIENTS: usize = MACHINES_MAX - 1;

/// The wall clock when a run begins: the first day of 2027.
const UNIX_START_MS: i64 = 1_798_761_600_000;

/// What outlasts a node's process.
pub(crate) struct Machine {
    pub(crate) ip: IpAddr,
    /// Without power it does not even refuse connections.
    pub(crate) has_power: bool,
    /// The last event loop of its process, if one runs. In a cluster that is the control thread.
    pub(crate) control: Option<CoreId>,
    /// Its clocks when the run began.
    pub(crate) boot_ms: u64,
    pub(crate) unix_ms: i64,
    /// What faults add to the time of its packets, and of its writes to the disk.
    pub(crate) delay_us: u64,
    pub(crate) disk_delay_us: u64,
    /// Some of its snapshots find the disk full.
    pub(crate) may_fill_disk: bool,
    pub(crate) full_disks_count: u64,
    /// Its snapshot is damaged; and its node has asked to replace such a one without keeping it.
    pub(super) is_file_damaged: bool,
    pub(crate) has_replaced_damaged_file: bool,
    pub(crate) flash: FlashFile,
    /// The node's directory.
    pub(crate) state: Option<Vec<u8>>,
    pub(crate) members: String,
    pub(super) files: BTreeMap<PathBuf, Vec<u8>>,
    /// The state that is being written, the one behind it, and the last serial that has not been reported.
    writing: Option<(u64, Vec<u8>)>,
    next_write: Option<(u64, Vec<u8>)>,
    pub(super) written: Option<u64>,
}

impl Machine {
    pub(super) fn new(index: usize, rng: &mut Rng) -> Self {
        Self {
            ip: [10, 0, 0, u8::try_from(index).expect("a few machines")].into(),
            has_power: true,
            control: None,
            boot_ms: rng.u64(10_000..1_000_000_000),
            unix_ms: UNIX_START_MS + rng.i64(0..50),
            delay_us: 0,
            disk_delay_us: 0,
            may_fill_disk: false,
            full_disks_count: 0,
            is_file_damaged: false,
            has_replaced_damaged_file: false,
            flash: FlashFile::default(),
            state: None,
            members: String::new(),
            files: BTreeMap::new(),
            writing: None,
            next_write: None,
            written: None,
        }
    }

    /// Gives it an address that no machine has had.
    pub(crate) fn change_address(&mut self) {
        if let IpAddr::V4(ip) = &mut self.ip {
            *ip = (ip.to_bits() + 256).into();
        }
    }
}

impl State {
    pub(super) fn machine_at(&self, ip: IpAddr) -> Option<usize> {
        self.machines
            .iter()
            .position(|one| one.ip == ip && one.has_power)
    }

    /// How long a packet takes now.
    pub(super) fn latency_us(&mut self, from: usize, to: usize) -> u64 {
        let delay_us = match from == CLIENTS || to == CLIENTS {
            true => 0,
            false => self.machines[from].delay_us + self.machines[to].delay_us,
        };
        20 + self.jitter(100) + self.rng.u64(delay_us / 2..=delay_us)
    }

    pub(super) fn send_datagram(&mut self, from: usize, to: SocketAddr, bytes: &[u8]) {
        self.record(from, bytes);
        if let Some(target) = self.machine_at(to.ip())
            && self.cuts[from][target] == 0
        {
            let us = self.latency_us(from, target);
            self.schedule(us, Event::Datagram(to, bytes.to_vec()));
        }
    }

    pub(super) fn deliver_datagram(&mut self, to: SocketAddr, bytes: Vec<u8>) {
        let machine = self.machine_at(to.ip());
        if let Some(core) = machine.and_then(|index| self.machines[index].control) {
            self.cores[core.0].datagrams.push(bytes);
            self.wake(core);
        }
    }

    pub(super) fn persist(&mut self, index: usize, serial: u64, state: Vec<u8>) {
        self.machines[index].next_write = Some((serial, state));
        self.begin_write(index);
    }

    fn begin_write(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        if let (Some(core), None) = (machine.control, &machine.writing)
            && let Some(write) = machine.next_write.take()
        {
            machine.writing = Some(write);
            let us = machine.disk_delay_us + self.rng.u64(100..3 * MS);
            self.schedule(us, Event::Written(core));
        }
    }

    pub(super) fn finish_write(&mut self, core: CoreId) {
        let Some(index) = self.machine_of(core) else {
            return;
        };
        let machine = &mut self.machines[index];
        (machine.written, machine.state) = machine.writing.take().unzip();
        self.complete(core, signal(Operation::Wake));
        self.begin_write(index);
    }

    /// Ends the process of a machine. A write to the disk that has begun may or may not have arrived.
    pub(crate) fn end_process(&mut self, index: usize, has_power: bool) {
        let machine = &mut self.machines[index];
        if let Some((_, state)) = machine.writing.take().filter(|_| self.rng.bool()) {
            machine.state = Some(state);
        }
        (machine.next_write, machine.written) = (None, None);
        (machine.control, machine.has_power) = (None, has_power);
        if !has_power {
            machine.flash.lose_power();
        }
        for core in self.cores.iter_mut().filter(|core| core.machine == index) {
            core.is_alive = false;
        }
        self.close_all(index, has_power);
    }
}
