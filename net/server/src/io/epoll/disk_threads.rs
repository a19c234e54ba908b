//! Threads that read and write the flash file for one core, since epoll can't wait for a file.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, unbounded};
use fulmar_node::host::{Completion, ConnectionId, DiskIo, Operation};
use rustix::io::{Errno, pread, pwrite, retry_on_intr};

use super::socket::borrow;
use super::{completion, result_of};
use crate::io::notify;

/// For reads, and for writes, which must not hold them up.
const THREADS_MAX: [usize; 2] = [16, 2];
const STACK_BYTES: usize = 64 << 10;

/// An operation's number, offset and memory.
type Job = (u32, u64, DiskIo);
/// The same with its result.
type Done = (u32, i32, DiskIo);
type Channel<T> = (Sender<T>, Receiver<T>);

/// The core bounds what is in the channels. The threads end when this is dropped.
pub(super) struct DiskThreads {
    pools: [Pool; 2],
    done: Channel<Done>,
    completed: BTreeMap<usize, DiskIo>,
    /// Copies of the file's descriptor and of the core's doorbell, since a thread may outlive both.
    descriptors: Option<Arc<[OwnedFd; 2]>>,
}

struct Pool {
    jobs: Channel<Job>,
    threads_count: usize,
    jobs_count: usize,
}

fn pool_of(io: &DiskIo) -> usize {
    matches!(io, DiskIo::Write(_)).into()
}

impl DiskThreads {
    pub(super) fn new() -> Self {
        Self {
            pools: [(); 2].map(|()| Pool {
                jobs: unbounded(),
                threads_count: 0,
                jobs_count: 0,
            }),
            done: unbounded(),
            completed: BTreeMap::new(),
            descriptors: None,
        }
    }

    pub(super) fn start(&mut self, file: RawFd, job: Job, doorbell: &OwnedFd) {
        let place = pool_of(&job.2);
        self.pools[place].jobs_count += 1;
        if self.pools[place].threads_count < self.pools[place].jobs_count.min(THREADS_MAX[place])
            && self.add_thread(place, file, doorbell).is_ok()
        {
            self.pools[place].threads_count += 1;
        }
        if self.pools[place].threads_count > 0 {
            let _ = self.pools[place].jobs.0.send(job);
        } else {
            let _ = self
                .done
                .0
                .send((job.0, result_of(Err(Errno::AGAIN)), job.2));
            notify(doorbell.as_fd());
        }
    }

    fn add_thread(&mut self, place: usize, file: RawFd, doorbell: &OwnedFd) -> io::Result<()> {
        let descriptors = Arc::clone(match &mut self.descriptors {
            Some(known) => known,
            none => none.insert(Arc::new([
                borrow(file).try_clone_to_owned()?,
                doorbell.try_clone()?,
            ])),
        });
        let (jobs, done) = (self.pools[place].jobs.1.clone(), self.done.0.clone());
        let work = move || {
            let [file, doorbell] = &*descriptors;
            for (number, offset, mut io) in jobs {
                let result = retry_on_intr(|| match &mut io {
                    DiskIo::Read(buffer) => pread(file, &mut buffer[..], offset),
                    DiskIo::Write(segment) => pwrite(file, segment.blocks(), offset),
                });
                let _ = done.send((number, result_of(result), io));
                notify(doorbell.as_fd());
            }
        };
        thread::Builder::new()
            .name("flash".into())
            .stack_size(STACK_BYTES)
            .spawn(work)
            .map(drop)
    }

    pub(super) fn is_reading(&self) -> bool {
        self.pools[0].jobs_count > 0
    }

    pub(super) fn completions(&mut self, into: &mut Vec<Completion>) {
        for (number, result, io) in self.done.1.try_iter() {
            self.pools[pool_of(&io)].jobs_count -= 1;
            self.completed.insert(number as usize, io);
            into.push(completion(
                Operation::Disk,
                ConnectionId::new(number, 0),
                result,
                false,
            ));
        }
    }

    pub(super) fn take(&mut self, number: usize) -> Option<DiskIo> {
        self.completed.remove(&number)
    }
}
