//! The threads of the cores, and the choice of their back end.
//!
//! Each thread first creates its back end. The cores' work begins when all have succeeded. So if the last
//! core's ring is refused, perhaps for lack of locked memory, all cores can still start with epoll.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use fulmar_node::host::Backend;
use fulmar_node::{Io, Listener, Node};
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};

use super::error::StartError;
use crate::io::epoll;
use crate::io::epoll::Epoll;
use crate::io::ring::Ring;
use crate::machine;

/// The memory that glommio gets for storage I/O. This is its minimum, since the data path does not use it.
const EXECUTOR_IO_BYTES: usize = 64 << 10;
const EXECUTOR_RING_DEPTH: usize = 16;
/// How often glommio switches to another task queue, of which there is none. If this time passes before the
/// first task runs, because the machine is busy, glommio 0.9 puts the executor to sleep for ever.
const EXECUTOR_PREEMPT: Duration = Duration::from_hours(24);

/// The work of one core.
pub(crate) struct Work {
    pub(crate) node: Arc<Node>,
    pub(crate) index: usize,
    pub(crate) listeners: Vec<Listener>,
}

/// Threads that are ready, and wait for work.
pub(crate) struct Threads {
    pub(crate) io: Io,
    threads: Vec<Thread>,
}

struct Thread {
    work: Sender<Work>,
    handle: Handle,
}

type Handle = JoinHandle<io::Result<()>>;

/// The texts and replies of scripts can be deeply nested.
const STACK_BYTES: usize = 16 << 20;

pub(crate) struct RunningCore(Handle);

impl RunningCore {
    /// Waits until it has ended.
    ///
    /// # Errors
    /// Why it failed.
    pub(crate) fn join(self) -> io::Result<()> {
        let panicked = |_| io::Error::other("its thread panicked");
        self.0.join().map_err(panicked)?
    }
}

impl Threads {
    /// Starts one thread per core, each on its CPUs. They use `io`; if that is `None`, io_uring if it
    /// provides all that is needed, else epoll.
    ///
    /// # Errors
    /// Why neither is possible.
    pub(crate) fn start(io: Option<Io>, cpus: &[Vec<usize>]) -> Result<Self, StartError> {
        let count = u16::try_from(cpus.len()).expect("at most 1,024 cores");
        machine::check_descriptors(count)?;
        if io != Some(Io::Epoll) {
            match on_rings(count, cpus) {
                Ok(threads) => {
                    let io = Io::Uring;
                    return Ok(Self { io, threads });
                }
                Err(refused) if io.is_some() => return Err(refused),
                Err(refused) => {
                    tracing::warn!("falling back to epoll, which uses more CPU: {refused}");
                }
            }
        }
        Ok(Self {
            io: Io::Epoll,
            threads: on_epoll(cpus)?,
        })
    }

    /// Gives each thread its work, in their order.
    pub(crate) fn serve(self, works: impl Iterator<Item = Work>) -> Vec<RunningCore> {
        let pairs = self.threads.into_iter().zip(works);
        let running = pairs.map(|(thread, work)| {
            let sent = thread.work.send(work);
            sent.expect("a thread that is ready waits for work");
            RunningCore(thread.handle)
        });
        running.collect()
    }
}

fn on_rings(count: u16, cpus: &[Vec<usize>]) -> Result<Vec<Thread>, StartError> {
    Ring::check().map_err(|refused| match refused {
        // Other processes of this user have locked all memory that it may lock.
        StartError::IoUringForbidden(error) | StartError::BuffersRefused(error)
            if error.kind() == io::ErrorKind::OutOfMemory =>
        {
            machine::memlock_too_low(count)
        }
        refused => refused,
    })?;
    machine::raise_memlock(count)?;
    let mut indices = 0..cpus.len();
    let spawn = |cpus: Vec<usize>, is_ready, work| {
        thread_of(indices.next()).spawn(move || {
            executor()?.run(async move {
                machine::pin_to(&cpus);
                run(Ring::new(), is_ready, &work)
            })
        })
    };
    start_all(cpus, spawn).map_err(|(index, error)| match error.kind() {
        io::ErrorKind::OutOfMemory => machine::memlock_too_low(count),
        _ => StartError::core(index, &error),
    })
}

/// An executor for the calling thread, which runs one task.
pub(crate) fn executor() -> io::Result<LocalExecutor> {
    let builder = LocalExecutorBuilder::new(Placement::Unbound)
        .name("fulmar")
        .io_memory(EXECUTOR_IO_BYTES)
        .ring_depth(EXECUTOR_RING_DEPTH)
        .preempt_timer(EXECUTOR_PREEMPT);
    Ok(builder.make()?)
}

fn on_epoll(cpus: &[Vec<usize>]) -> Result<Vec<Thread>, StartError> {
    let doorbells = epoll::doorbells(cpus.len());
    let doorbells = doorbells.map_err(|error| StartError::core(0, &error))?;
    let mut indices = 0..cpus.len();
    let spawn = |cpus: Vec<usize>, is_ready, work| {
        let (doorbells, index) = (Arc::clone(&doorbells), indices.next().unwrap_or_default());
        thread_of(Some(index)).spawn(move || {
            machine::pin_to(&cpus);
            run(Epoll::new(doorbells, index), is_ready, &work)
        })
    };
    start_all(cpus, spawn).map_err(|(index, error)| StartError::core(index, &error))
}

fn thread_of(index: Option<usize>) -> thread::Builder {
    let name = format!("fulmar-{}", index.unwrap_or_default() + 1);
    thread::Builder::new().name(name).stack_size(STACK_BYTES)
}

/// Starts all threads, and waits until they are ready. If one fails, returns which, and why.
fn start_all(
    cpus: &[Vec<usize>],
    mut spawn: impl FnMut(Vec<usize>, Sender<()>, Receiver<Work>) -> io::Result<Handle>,
) -> Result<Vec<Thread>, (usize, io::Error)> {
    let mut threads = Vec::with_capacity(cpus.len());
    let mut refused = None;
    for (index, cpus) in cpus.iter().enumerate() {
        let (is_ready, ready) = bounded(1);
        let (work, to_do) = bounded(1);
        match spawn(cpus.clone(), is_ready, to_do) {
            Ok(handle) => threads.push((Thread { work, handle }, ready)),
            Err(error) => {
                refused = Some((index, error));
                break;
            }
        }
    }
    // If a thread ends before it is ready, its result has the reason.
    let are_ready = threads.iter().all(|(_, ready)| ready.recv().is_ok());
    let threads = threads.into_iter().map(|(thread, _)| thread);
    if are_ready && refused.is_none() {
        return Ok(threads.collect());
    }
    // Threads without work end. Their memory must be free before the next attempt.
    let handles: Vec<Handle> = threads.map(|thread| thread.handle).collect();
    for (index, handle) in handles.into_iter().enumerate() {
        if let Err(error) = RunningCore(handle).join() {
            refused.get_or_insert((index, error));
        }
    }
    Err(refused.unwrap_or_else(|| (0, io::ErrorKind::Other.into())))
}

/// The main function of a core's thread.
fn run<B: Backend>(
    backend: io::Result<B>,
    is_ready: Sender<()>,
    work: &Receiver<Work>,
) -> io::Result<()> {
    let backend = backend?;
    // This fails only if the start was given up. Then there is no work, either.
    let _ = is_ready.send(());
    drop(is_ready);
    let Ok(work) = work.recv() else {
        backend.close();
        return Ok(());
    };
    let mut guard = AbortOnFailure(Some(&work.node));
    work.node.core(work.index, backend, work.listeners).run()?;
    // The control thread ends before the last snapshot is written.
    guard.0.take();
    Ok(())
}

/// Stops the node when a core ends by a panic or an error, so that the others don't wait for it.
struct AbortOnFailure<'n>(Option<&'n Node>);

impl Drop for AbortOnFailure<'_> {
    fn drop(&mut self) {
        self.0.inspect(|node| node.abort());
    }
}
