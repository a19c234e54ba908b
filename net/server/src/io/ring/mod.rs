//! The network of one core with io_uring, behind a safe interface.
//!
//! Memory that the kernel may still read or write is owned here until the last completion:
//!
//! 1. Replies that are being sent are in `sending`, at their connection's index, with the leases of their
//!    values. There is at most one send in flight per connection, and its completion returns them. A send
//!    that does not wait (`Operation::SendNow`) is complete when the kernel has taken its entry.
//! 2. Received bytes are in provided buffers, which `BufferRing` owns. A buffer can be read from its
//!    completion until [`Ring::recycle`].
//! 3. The kernel reads a timer's time when it takes the entry. The time is in a box until then.
//! 4. The kernel reads the address of a connect when it takes the entry. The address is in `connecting` until
//!    the completion. So is the memory of a file's read or write in `disk_io`.
//! 5. `in_flight` counts the operations that will still complete. [`Ring::close`] waits until there are none.
//!    If some are left after a while, their memory is leaked and not freed.
//!
//! All operations are submitted in batches: a method queues an entry, and [`Ring::wait`] or [`Ring::poll`]
//! submits all of them in the single `io_uring_enter` of the turn.
//!
//! Short replies nearly always fit into the socket's buffer at once. A completion for each of them would end
//! the sleep that the same `io_uring_enter` begins, and so every request would need a second turn. Therefore
//! they are sent without waiting for room (`MSG_DONTWAIT`: the kernel tries once, while it takes the entry),
//! and they have a completion only if not all was sent. The rest is then sent by an operation that waits.

mod batching;
mod buffers;
mod check;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::time::{Duration, Instant};

use fulmar_node::Replies;
use fulmar_node::host::{
    Backend, BufferId, Clocks, Completion, ConnectionId, DiskIo, Operation, Socket, TIMERS,
    UserData, timer_index,
};
use io_uring::squeue::{Entry, Flags};
use io_uring::types::{CancelBuilder, Fd, SubmitArgs, TimeoutFlags, Timespec};
use io_uring::{IoUring, cqueue, opcode};
use socket2::SockAddr;

use super::send_message::SendMessage;
use super::sockets::KernelSocket;
use super::{SHORT_BYTES_MAX, accepted};
use crate::System;
use crate::start::error::StartError;
use batching::{Batching, Times, WAIT_US_MAX};
use buffers::{BUFFER_GROUP, BUFFERS_COUNT, BufferRing};

/// The size of the submission queue. If it is full, its entries are submitted early.
const SUBMISSIONS_MAX: u32 = 1_024;
/// The size of the completion queue; the kernel keeps further completions.
const COMPLETIONS_MAX: u32 = 8_192;
/// How long [`Ring::close`] waits for outstanding operations.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

/// The memory of a send in flight.
struct Outgoing {
    replies: Replies,
    /// The pieces of the send, if there are several.
    _message: Option<Box<SendMessage>>,
}

/// The ring of one core. It is created and used on that core's thread only.
pub struct Ring {
    io: IoUring,
    buffers: BufferRing,
    sending: Vec<Option<Outgoing>>,
    /// Connections with sends that don't wait and have not failed.
    sending_now: Vec<ConnectionId>,
    /// It is not known yet whether some of them are complete.
    has_late_sends: bool,
    timers: Box<[Timespec; TIMERS.len()]>,
    connecting: Vec<(ConnectionId, Box<SockAddr>)>,
    disk_io: BTreeMap<usize, DiskIo>,
    in_flight: usize,
    batching: Batching,
    created: Instant,
}

impl Ring {
    /// Checks whether this process may create rings, and whether these support all that is needed.
    ///
    /// # Errors
    /// What is missing, and how to get it.
    pub(crate) fn check() -> Result<(), StartError> {
        check::check()
    }

    /// Creates the ring with its provided buffers.
    ///
    /// # Errors
    /// The kernel's error: `EPERM` or `ENOSYS` if io_uring is forbidden or missing, `EINVAL` if a feature is
    /// missing.
    pub fn new() -> io::Result<Self> {
        Self::with_queues(SUBMISSIONS_MAX, COMPLETIONS_MAX)
    }

    fn with_queues(submissions_max: u32, completions_max: u32) -> io::Result<Self> {
        let io = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_clamp()
            .setup_cqsize(completions_max)
            .build(submissions_max)?;
        let buffers = BufferRing::new()?;
        // SAFETY: the entries stay mapped until the ring is closed (invariants 2 and 5).
        unsafe {
            io.submitter().register_buf_ring_with_flags(
                buffers.entries_address(),
                BUFFERS_COUNT,
                BUFFER_GROUP,
                0,
            )?;
        }
        Ok(Self {
            io,
            buffers,
            sending: Vec::new(),
            sending_now: Vec::new(),
            has_late_sends: false,
            timers: Box::new([Timespec::new(); TIMERS.len()]),
            connecting: Vec::new(),
            disk_io: BTreeMap::new(),
            in_flight: 0,
            batching: Batching::default(),
            created: Instant::now(),
        })
    }

    fn send_entry(
        &mut self,
        fd: RawFd,
        operation: Operation,
        id: ConnectionId,
        replies: Replies,
        offset: usize,
    ) -> Entry {
        let slot = id.index();
        if slot >= self.sending.len() {
            self.sending.resize_with(slot + 1, || None);
        }
        assert!(
            self.sending[slot].is_none(),
            "one send in flight per connection"
        );
        let user_data = UserData::new(operation, id).bits();
        if replies.has_leases() {
            let message = SendMessage::new(&replies, offset);
            let entry = opcode::SendMsg::new(Fd(fd), message.header())
                .flags(libc::MSG_NOSIGNAL.cast_unsigned())
                .build()
                .user_data(user_data);
            self.sending[slot] = Some(Outgoing {
                replies,
                _message: Some(message),
            });
            return entry;
        }
        let rest = &replies.bytes[offset..];
        // A single send has at most 4 GiB; what is beyond that counts as not sent.
        let bytes_count = u32::try_from(rest.len()).unwrap_or(u32::MAX);
        // With MSG_WAITALL a short send counts as failed.
        let wait_flags = match operation {
            Operation::SendNow => libc::MSG_DONTWAIT | libc::MSG_WAITALL,
            _ => 0,
        };
        let entry = opcode::Send::new(Fd(fd), rest.as_ptr(), bytes_count)
            .flags(libc::MSG_NOSIGNAL | wait_flags)
            .build()
            .user_data(user_data);
        self.sending[slot] = Some(Outgoing {
            replies,
            _message: None,
        });
        entry
    }

    fn cancel(&mut self, target: UserData) {
        let user_data = match target.operation() {
            Operation::Accept => UserData::new(Operation::CancelAccept, target.id()),
            _ => UserData::new(Operation::Cancel, target.id()),
        };
        let entry = opcode::AsyncCancel::new(target.bits()).build();
        self.push(&entry.user_data(user_data.bits()));
    }

    fn push(&mut self, entry: &Entry) {
        self.in_flight += 1;
        self.push_uncounted(entry);
    }

    /// Queues an operation that is complete when it is submitted.
    fn push_uncounted(&mut self, entry: &Entry) {
        loop {
            // SAFETY: the memory to which the entry points lives until its completion (invariants 1 to 4).
            let pushed = unsafe { self.io.submission().push(entry) };
            if pushed.is_ok() {
                return;
            }
            // An error here (EBUSY, EINTR) comes from `enter`, and the next attempt solves it.
            let _ = self.io.submit();
        }
    }

    /// Whether short sends without a completion have succeeded. This is known if the kernel has taken all
    /// entries, and its completion queue has not overflowed, since a failure could be among the completions
    /// that are held back.
    fn has_reported_all(&mut self) -> bool {
        let submission = self.io.submission();
        submission.is_empty() && !submission.cq_overflow()
    }

    fn enter(&mut self, wanted: usize) -> io::Result<()> {
        const GETEVENTS: u32 = 1;
        let submissions = self.io.submission().len();
        let to_submit = u32::try_from(submissions).expect("at most SUBMISSIONS_MAX");
        let wanted = u32::try_from(wanted).expect("0 or 1");
        // Deferred task work runs only in an enter that asks for events.
        // SAFETY: no argument is passed, and the ring is valid.
        let entered = unsafe {
            self.io
                .submitter()
                .enter::<libc::sigset_t>(to_submit, wanted, GETEVENTS, None)
        };
        ignore_transient(entered)
    }
}

impl Backend for Ring {
    fn doorbell_fd(&self) -> RawFd {
        self.io.as_raw_fd()
    }

    fn accept(&mut self, fd: RawFd, listener: u32) {
        let user_data = UserData::new(Operation::Accept, ConnectionId::new(listener, 0));
        self.push(
            &opcode::AcceptMulti::new(Fd(fd))
                .build()
                .user_data(user_data.bits()),
        );
    }

    fn accepted(&mut self, completion: &Completion) -> Box<dyn Socket> {
        Box::new(KernelSocket(accepted(completion)))
    }

    fn cancel_accept(&mut self, listener: u32) {
        self.cancel(UserData::new(
            Operation::Accept,
            ConnectionId::new(listener, 0),
        ));
    }

    fn receive(&mut self, fd: RawFd, id: ConnectionId) {
        let user_data = UserData::new(Operation::Receive, id);
        let entry = opcode::RecvMulti::new(Fd(fd), BUFFER_GROUP).build();
        self.push(&entry.user_data(user_data.bits()));
    }

    fn receive_once(&mut self, fd: RawFd, id: ConnectionId, bytes_max: usize) {
        let user_data = UserData::new(Operation::Receive, id);
        let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
        let entry = opcode::Recv::new(Fd(fd), std::ptr::null_mut(), bytes_max)
            .buf_group(BUFFER_GROUP)
            .build()
            .flags(Flags::BUFFER_SELECT);
        self.push(&entry.user_data(user_data.bits()));
    }

    fn cancel_receive(&mut self, id: ConnectionId) {
        self.cancel(UserData::new(Operation::Receive, id));
    }

    /// No state is left after an operation.
    fn release(&mut self, _fd: RawFd, _id: ConnectionId) {}

    #[inline]
    fn send(&mut self, fd: RawFd, id: ConnectionId, replies: Replies) {
        if replies.len() > SHORT_BYTES_MAX {
            self.send_rest(fd, id, replies, 0);
            return;
        }
        let entry = self.send_entry(fd, Operation::SendNow, id, replies, 0);
        self.sending_now.push(id);
        self.push_uncounted(&entry.flags(Flags::SKIP_SUCCESS));
    }

    fn send_rest(&mut self, fd: RawFd, id: ConnectionId, replies: Replies, offset: usize) {
        let entry = self.send_entry(fd, Operation::Send, id, replies, offset);
        self.push(&entry);
    }

    fn take_sent(&mut self, id: ConnectionId) -> Replies {
        let sent = self.sending.get_mut(id.index()).and_then(Option::take);
        sent.expect("what is sent is kept until its completion")
            .replies
    }

    fn timer(&mut self, operation: Operation, at_ms: u64) {
        let nanoseconds = u32::try_from(at_ms % 1_000 * 1_000_000).expect("below a second");
        let time = &mut self.timers[timer_index(operation)];
        *time = Timespec::new().sec(at_ms / 1_000).nsec(nanoseconds);
        let user_data = UserData::new(operation, ConnectionId::new(0, 0));
        let entry = opcode::Timeout::new(std::ptr::from_ref(time))
            .flags(TimeoutFlags::ABS | TimeoutFlags::BOOTTIME)
            .build();
        self.push(&entry.user_data(user_data.bits()));
    }

    fn connect(&mut self, fd: RawFd, id: ConnectionId, address: SocketAddr) {
        let address = Box::new(SockAddr::from(address));
        let user_data = UserData::new(Operation::Connect, id);
        let entry = opcode::Connect::new(Fd(fd), address.as_ptr().cast(), address.len()).build();
        self.connecting.push((id, address));
        self.push(&entry.user_data(user_data.bits()));
    }

    fn receive_datagrams(&mut self, fd: RawFd) {
        let user_data = UserData::new(Operation::Datagram, ConnectionId::new(0, 0));
        let entry = opcode::RecvMulti::new(Fd(fd), BUFFER_GROUP).build();
        self.push(&entry.user_data(user_data.bits()));
    }

    fn watch(&mut self, event_fd: RawFd) {
        let user_data = UserData::new(Operation::Wake, ConnectionId::new(0, 0));
        let readable = u32::from(libc::POLLIN.cast_unsigned());
        let entry = opcode::PollAdd::new(Fd(event_fd), readable).multi(true);
        self.push(&entry.build().user_data(user_data.bits()));
    }

    fn start_disk_io(&mut self, fd: RawFd, offset: u64, io: DiskIo, number: u32) {
        let (id, len) = (
            ConnectionId::new(number, 0),
            u32::try_from(io.blocks().len()).expect("about a MiB at most"),
        );
        assert!(
            !self.disk_io.contains_key(&id.index()),
            "its number is free"
        );
        let entry = match self.disk_io.entry(id.index()).or_insert(io) {
            DiskIo::Read(buffer) => opcode::Read::new(Fd(fd), buffer.as_mut_ptr(), len)
                .offset(offset)
                .build(),
            // A file system may wait for its journal first.
            DiskIo::Write(segment) => opcode::Write::new(Fd(fd), segment.blocks().as_ptr(), len)
                .offset(offset)
                .build()
                .flags(Flags::ASYNC),
        };
        self.push(&entry.user_data(UserData::new(Operation::Disk, id).bits()));
    }

    fn take_disk_io(&mut self, number: usize) -> DiskIo {
        self.disk_io
            .remove(&number)
            .expect("it is kept until its completion")
    }

    fn ring_doorbell(&mut self, doorbell_fd: RawFd, core: u32) {
        let theirs = UserData::new(Operation::Doorbell, ConnectionId::new(0, 0));
        let ours = UserData::new(Operation::DoorbellRung, ConnectionId::new(core, 0));
        let entry = opcode::MsgRingData::new(Fd(doorbell_fd), 0, theirs.bits(), None).build();
        self.push_uncounted(&entry.user_data(ours.bits()).flags(Flags::SKIP_SUCCESS));
    }

    fn wait(&mut self) -> io::Result<()> {
        let is_idle = self.io.completion().is_empty() && !self.has_late_sends;
        let wanted = self.batching.wanted(|| Times {
            passed: self.created.elapsed(),
            running: System::default().cpu_time(),
        });
        // Linux has that since 6.12.
        if is_idle && wanted > 1 && self.io.params().is_feature_min_timeout() {
            let args = SubmitArgs::new().min_wait_usec(WAIT_US_MAX);
            return ignore_transient(self.io.submitter().submit_with_args(wanted as usize, &args));
        }
        self.enter(usize::from(is_idle))
    }

    fn poll(&mut self) -> io::Result<()> {
        self.enter(0)
    }

    fn completions(&mut self, into: &mut Vec<Completion>) {
        for entry in self.io.completion() {
            let user_data = UserData::from_bits(entry.user_data());
            let more = cqueue::more(entry.flags());
            let is_receive = matches!(
                user_data.operation(),
                Operation::Receive | Operation::Datagram
            );
            if is_receive && entry.result() == -libc::ENOBUFS {
                self.buffers.note_starved();
            }
            if user_data.operation() == Operation::Receive {
                self.batching.note_read(user_data.id());
            }
            match user_data.operation() {
                // An operation of another ring, or a failed one of this ring.
                Operation::Doorbell | Operation::DoorbellRung => {}
                Operation::SendNow => self.sending_now.retain(|&id| id != user_data.id()),
                Operation::Connect => {
                    self.connecting.retain(|(id, _)| *id != user_data.id());
                    self.in_flight -= 1;
                }
                _ if more => {}
                _ => self.in_flight -= 1,
            }
            into.push(Completion {
                user_data,
                result: entry.result(),
                more,
                buffer: cqueue::buffer_select(entry.flags()).map(BufferId),
            });
        }
        if self.has_reported_all() {
            for id in self.sending_now.drain(..) {
                let outgoing = self.sending[id.index()].as_ref();
                let length = outgoing.map_or(0, |outgoing| outgoing.replies.len());
                into.push(Completion {
                    user_data: UserData::new(Operation::SendNow, id),
                    result: i32::try_from(length).expect("at most SHORT_BYTES_MAX"),
                    more: false,
                    buffer: None,
                });
            }
        }
        self.has_late_sends = !self.sending_now.is_empty();
    }

    fn received(&self, buffer: BufferId, bytes_count: usize) -> &[u8] {
        self.buffers.bytes(buffer, bytes_count)
    }

    fn recycle(&mut self, buffer: BufferId) {
        self.buffers.recycle(buffer);
    }

    fn close(mut self) {
        let started = Instant::now();
        let mut done = Vec::new();
        while self.in_flight > 0 && started.elapsed() < CLOSE_WAIT {
            // The completions of the cancelled operations show the result.
            let _ = self.io.submit();
            let _ = self
                .io
                .submitter()
                .register_sync_cancel(Some(Timespec::new().nsec(10_000_000)), CancelBuilder::any());
            let _ = self.poll();
            self.completions(&mut done);
            done.clear();
        }
        if self.in_flight > 0 {
            Box::leak(Box::new(self));
        }
    }
}

/// After a signal, a time-out, a full completion queue, or memory pressure, the next turn continues.
fn ignore_transient(entered: io::Result<usize>) -> io::Result<()> {
    let code = entered.as_ref().err().and_then(io::Error::raw_os_error);
    match code {
        Some(libc::EINTR | libc::ETIME | libc::EAGAIN | libc::EBUSY) => Ok(()),
        _ => entered.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use fulmar_node::host::{Backend, ConnectionId};

    use super::Ring;

    /// This happens when many clients disconnect in one turn.
    #[test]
    fn failures_beyond_a_full_completion_queue_are_no_successes() {
        const SENDS: u32 = 40;
        if let Err(error) = Ring::check() {
            eprintln!("skipped: {error}");
            return;
        }
        let mut ring = Ring::with_queues(4, 4).expect("it was looked for");
        let pairs = (0..SENDS).map(|_| UnixStream::pair().expect("a pair"));
        let sockets: Vec<_> = pairs.map(|(near, _far)| near).collect();
        for (index, near) in (0..).zip(&sockets) {
            let id = ConnectionId::new(index, 0);
            ring.send(near.as_raw_fd(), id, vec![1; 10].into());
        }
        let mut failed = vec![false; sockets.len()];
        while failed.contains(&false) {
            ring.wait().expect("a live ring");
            let mut completions = Vec::new();
            ring.completions(&mut completions);
            for sent in completions {
                assert_eq!(sent.result, -libc::EPIPE);
                drop(ring.take_sent(sent.user_data.id()));
                let seen = &mut failed[sent.user_data.id().index()];
                assert!(!std::mem::replace(seen, true), "one completion a send");
            }
        }
        ring.close();
    }
}
