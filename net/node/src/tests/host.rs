//! A host in memory. Its clock moves only when a test says so, and it has no files and no other machines.

use fulmar_engine::flash::Header;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::host::{
    Addresses, Backend, BufferId, ClientAddress, Clocks, Completion, ConnectionId, DatagramSocket,
    Delivery, Descriptor, Disk, Files, Host, ListeningSocket, Machine, NewSnapshot, Operation,
    ProcessFacts, ReadAt, SnapshotFiles, Socket, UserData, Written, failure,
};
use crate::host::{DiskIo, FlashFiles};
use crate::wire::replies::Replies;

const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

pub(super) struct TestHost {
    pub(super) boot_ms: AtomicU64,
    pub(super) unix_offset_ms: i64,
    pub(super) random: AtomicU64,
}

impl Host for TestHost {
    fn random(&self) -> u64 {
        self.random.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed)
    }
    fn in_background(&self, _: &str, _: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        Ok(())
    }
    fn note_stopping(&self) {}
}

impl FlashFiles for TestHost {
    fn sync_flash(&self, _: &Header) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
    fn open_flash(&self, _: &Path, _: &Header) -> io::Result<(Descriptor, Header)> {
        Err(ErrorKind::Unsupported.into())
    }
}

impl Clocks for TestHost {
    fn boot_ms(&self) -> u64 {
        self.boot_ms.load(Relaxed)
    }
    fn clock_us(&self) -> u64 {
        self.boot_ms() * 1_000
    }
    fn unix_time(&self) -> Duration {
        Duration::from_millis(self.boot_ms().saturating_add_signed(self.unix_offset_ms))
    }
    fn unix_offset_ms(&self) -> i64 {
        self.unix_offset_ms
    }
    fn cpu_time(&self) -> Duration {
        Duration::ZERO
    }
    fn busy_time(&self) -> Duration {
        Duration::ZERO
    }
}

impl Files for TestHost {
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Err(ErrorKind::NotFound.into())
    }
    fn replace(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
    fn modified(&self, _: &Path) -> Option<Duration> {
        None
    }
    fn access_advice(&self, _: &Path, _: &io::Error) -> String {
        String::new()
    }
}

impl SnapshotFiles for TestHost {
    fn create_snapshot(&self, _: &Path, _: Option<u64>) -> io::Result<Box<dyn NewSnapshot>> {
        Err(ErrorKind::Unsupported.into())
    }
    fn open_snapshot(&self, _: &Path) -> io::Result<Box<dyn ReadAt>> {
        Err(ErrorKind::NotFound.into())
    }
}

impl Addresses for TestHost {
    fn resolve(&self, _: &str) -> io::Result<Vec<SocketAddr>> {
        Err(ErrorKind::NotFound.into())
    }
    fn is_own_address(&self, ip: IpAddr) -> bool {
        ip.is_loopback()
    }
    fn source_address(&self, _: IpAddr, _: SocketAddr) -> Option<IpAddr> {
        None
    }
    fn socket_for(&self, _: SocketAddr) -> Option<Box<dyn Socket>> {
        None
    }
}

impl Machine for TestHost {
    fn memory_bytes(&self) -> u64 {
        256 << 20
    }
    fn is_address_space_scarce(&self) -> bool {
        false
    }
    fn idle_ms(&self, _: &[usize]) -> Option<u64> {
        None
    }
    fn reserve_sockets(&self, wanted: usize, _: u16, _: bool) -> usize {
        wanted
    }
    fn process_facts(&self) -> ProcessFacts {
        ProcessFacts::default()
    }
}

/// A socket or disk that has nothing but its number.
pub(super) struct Handle(pub(super) Descriptor);

impl Socket for Handle {
    fn descriptor(&self) -> Descriptor {
        self.0
    }
    fn address(&self) -> ClientAddress {
        ClientAddress::Tcp {
            remote: ADDRESS,
            local: ADDRESS,
        }
    }
    fn remote_address(&self) -> Option<SocketAddr> {
        Some(ADDRESS)
    }
    fn send_now(&self, _: &[u8]) -> usize {
        0
    }
    fn receive_now(&self, _: &mut [IoSliceMut<'_>]) -> usize {
        0
    }
    fn delivery(&self) -> Option<Delivery> {
        None
    }
    fn drop_unsent_at_close(&self) {}
    fn shut_down(&self) {}
}

impl ListeningSocket for Handle {
    fn descriptor(&self) -> Descriptor {
        self.0
    }
    fn give_to_first(&self, _: usize) {}
}

impl DatagramSocket for Handle {
    fn descriptor(&self) -> Descriptor {
        self.0
    }
    fn send_to(&self, _: &[u8], _: SocketAddr) {}
}

impl Disk for Handle {
    fn event(&self) -> Descriptor {
        self.0
    }
    fn persist(&self, _: u64, _: Vec<u8>) {}
    fn remember(&self, _: String) {}
    fn take_done(&self) -> Written {
        Written::default()
    }
}

/// What a test and a core's back end share. One client sends at a time.
#[derive(Default)]
pub(super) struct Wire {
    /// The next receive of this socket. Without bytes it is the end of the stream.
    pub(super) input: Option<(Descriptor, Vec<u8>)>,
    pub(super) output: Vec<u8>,
    pub(super) completions: Vec<Completion>,
}

impl Wire {
    pub(super) fn complete(&mut self, operation: Operation, id: ConnectionId, result: i32) {
        let buffer = (operation == Operation::Receive && result > 0).then_some(BufferId(0));
        self.completions.push(Completion {
            user_data: UserData::new(operation, id),
            result,
            more: false,
            buffer,
        });
    }
}

/// A back end without timers, whose sends always succeed.
#[derive(Default)]
pub(super) struct TestBackend {
    pub(super) wire: Rc<RefCell<Wire>>,
    buffer: Vec<u8>,
    receives: BTreeMap<Descriptor, ConnectionId>,
    sends: BTreeMap<ConnectionId, Replies>,
}

impl Backend for TestBackend {
    fn start_disk_io(&mut self, _: Descriptor, _: u64, _: DiskIo, _: u32) {}

    fn take_disk_io(&mut self, _: usize) -> DiskIo {
        unreachable!("it has no flash")
    }

    fn accepted(&mut self, completion: &Completion) -> Box<dyn Socket> {
        Box::new(Handle(completion.result))
    }
    fn receive(&mut self, fd: Descriptor, id: ConnectionId) {
        self.receives.insert(fd, id);
    }
    fn receive_once(&mut self, fd: Descriptor, id: ConnectionId, _: usize) {
        self.receive(fd, id);
    }
    fn cancel_receive(&mut self, id: ConnectionId) {
        self.receives.retain(|_, other| *other != id);
        self.wire
            .borrow_mut()
            .complete(Operation::Receive, id, failure::CANCELLED);
    }
    fn send(&mut self, _: Descriptor, id: ConnectionId, replies: Replies) {
        let mut wire = self.wire.borrow_mut();
        wire.output.extend_from_slice(&replies.to_bytes());
        wire.complete(
            Operation::Send,
            id,
            replies.len().try_into().expect("below 2 GiB"),
        );
        self.sends.insert(id, replies);
    }
    fn send_rest(&mut self, fd: Descriptor, id: ConnectionId, replies: Replies, _: usize) {
        self.send(fd, id, replies);
    }
    fn take_sent(&mut self, id: ConnectionId) -> Replies {
        self.sends.remove(&id).expect("it was sent")
    }
    fn completions(&mut self, into: &mut Vec<Completion>) {
        let mut wire = self.wire.borrow_mut();
        if let Some((fd, bytes)) = wire.input.take() {
            let id = self
                .receives
                .remove(&fd)
                .expect("an idle connection receives");
            wire.complete(
                Operation::Receive,
                id,
                bytes.len().try_into().expect("below 2 GiB"),
            );
            self.buffer = bytes;
        }
        into.append(&mut wire.completions);
    }
    fn received(&self, _: BufferId, bytes_count: usize) -> &[u8] {
        &self.buffer[..bytes_count]
    }
    fn doorbell_fd(&self) -> Descriptor {
        0
    }
    fn wait(&mut self) -> io::Result<()> {
        Ok(())
    }
    fn poll(&mut self) -> io::Result<()> {
        Ok(())
    }
    fn accept(&mut self, _: Descriptor, _: u32) {}
    fn cancel_accept(&mut self, _: u32) {}
    fn release(&mut self, _: Descriptor, _: ConnectionId) {}
    fn timer(&mut self, _: Operation, _: u64) {}
    fn connect(&mut self, _: Descriptor, _: ConnectionId, _: SocketAddr) {}
    fn receive_datagrams(&mut self, _: Descriptor) {}
    fn watch(&mut self, _: Descriptor) {}
    fn ring_doorbell(&mut self, _: Descriptor, _: u32) {}
    fn recycle(&mut self, _: BufferId) {}
    fn close(self) {}
}
