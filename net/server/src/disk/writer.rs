//! A thread that writes the node's state to the disk, because that can be slow.
//!
//! A newer state replaces one that is still waiting. A write that failed is repeated until it succeeds or a
//! newer state comes.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use fulmar_node::host::{Descriptor, Disk, Written};
use rustix::event::{EventfdFlags, eventfd};

use super::directory::Directory;
use crate::io::notify;

/// The time between a failed write and the next attempt.
const RETRY: Duration = Duration::from_millis(200);

/// A state to write.
struct Request {
    serial: u64,
    state: Vec<u8>,
}

/// The state that the thread shares with its owner.
struct WriterState {
    state: Mutex<State>,
    changed: Condvar,
    event: OwnedFd,
}

#[derive(Default)]
struct State {
    /// The newest requested state that is not being written yet.
    next: Option<Request>,
    /// The same for the members' addresses. They are only hints, so they are tried once.
    members: Option<String>,
    done: Written,
    is_over: bool,
}

/// The node's directory, and the thread that writes to it.
pub(crate) struct DiskWriter {
    writer: Arc<WriterState>,
    thread: Option<JoinHandle<()>>,
}

impl DiskWriter {
    /// Starts the thread.
    ///
    /// # Errors
    /// If no thread or descriptor can be created.
    pub(crate) fn start(mut directory: Directory) -> io::Result<Self> {
        let writer = Arc::new(WriterState {
            state: Mutex::default(),
            changed: Condvar::new(),
            event: eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?,
        });
        let theirs = Arc::clone(&writer);
        let thread = thread::Builder::new().name("disk".into()).spawn(move || {
            theirs.write_all(&mut directory);
        })?;
        Ok(Self {
            writer,
            thread: Some(thread),
        })
    }
}

impl Disk for DiskWriter {
    fn event(&self) -> Descriptor {
        self.writer.event.as_raw_fd()
    }

    fn persist(&self, serial: u64, state: Vec<u8>) {
        self.writer.lock().next = Some(Request { serial, state });
        self.writer.changed.notify_one();
    }

    fn remember(&self, members: String) {
        self.writer.lock().members = Some(members);
        self.writer.changed.notify_one();
    }

    fn take_done(&self) -> Written {
        let mut count = [0; 8];
        // Empty if an earlier call has read it already.
        let _ = rustix::io::read(&self.writer.event, &mut count);
        std::mem::take(&mut self.writer.lock().done)
    }
}

impl WriterState {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes states until the owner is dropped and none is waiting.
    fn write_all(&self, directory: &mut Directory) {
        let mut is_failing = false;
        let mut state = self.lock();
        loop {
            let Some(request) = state.next.take() else {
                if let Some(members) = state.members.take() {
                    drop(state);
                    if let Err(error) = directory.remember(&members) {
                        tracing::warn!(%error, "cannot save the addresses of the other members");
                    }
                    state = self.lock();
                    continue;
                }
                if state.is_over {
                    return;
                }
                state = self
                    .changed
                    .wait(state)
                    .unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            drop(state);
            let outcome = directory.store(&request.state);
            state = self.lock();
            match outcome {
                Ok(()) => {
                    is_failing = false;
                    state.done.serial = Some(request.serial);
                    notify(&self.event);
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        state.done.error = Some(error);
                        notify(&self.event);
                    }
                    if state.is_over {
                        return;
                    }
                    state.next.get_or_insert(request);
                    let waited = self
                        .changed
                        .wait_timeout_while(state, RETRY, |state| !state.is_over);
                    state = waited.unwrap_or_else(PoisonError::into_inner).0;
                }
            }
        }
    }
}

impl Drop for DiskWriter {
    fn drop(&mut self) {
        self.writer.lock().is_over = true;
        self.writer.changed.notify_one();
        if let Some(thread) = self.thread.take() {
            // A panic of the thread no longer matters.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use fulmar_node::host::Disk;

    use super::{DiskWriter, Written};
    use crate::disk::directory::Directory;
    use crate::disk::directory::tests::obstruct;

    /// Waits until the completed work satisfies the predicate.
    fn until(disk: &DiskWriter, mut is_it: impl FnMut(&Written) -> bool) {
        let started = Instant::now();
        while !is_it(&disk.take_done()) {
            assert!(started.elapsed() < Duration::from_secs(20), "too late");
            std::thread::yield_now();
        }
    }

    #[test]
    fn the_last_state_is_there_after_a_restart() {
        let folder = tempfile::tempdir().expect("a folder");
        let directory = Directory::open(folder.path()).expect("free");
        let disk = DiskWriter::start(directory).expect("a thread");
        for serial in 1..=30u64 {
            disk.persist(serial, vec![u8::try_from(serial).expect("small"); 100]);
        }
        until(&disk, |done| {
            assert!(done.error.is_none());
            done.serial == Some(30)
        });
        drop(disk);
        let mut again = Directory::open(folder.path()).expect("unlocked");
        assert_eq!(again.load().expect("readable"), Some(vec![30; 100]));
    }

    #[test]
    fn what_cannot_be_written_is_told_and_tried_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut directory = Directory::open(folder.path()).expect("free");
        directory.store(b"old").expect("written");
        obstruct(folder.path(), true);
        let disk = DiskWriter::start(directory).expect("a thread");
        disk.persist(1, b"new".to_vec());
        until(&disk, |done| {
            assert_eq!(done.serial, None);
            done.error.is_some()
        });
        obstruct(folder.path(), false);
        until(&disk, |done| {
            assert!(done.error.is_none(), "said once");
            done.serial == Some(1)
        });
        drop(disk);
        let mut directory = Directory::open(folder.path()).expect("unlocked");
        assert_eq!(directory.load().expect("readable"), Some(b"new".to_vec()));
    }
}
