//! The files of snapshots. A thread writes each beside its place, and renames it once it is durable.
//!
//! With io_uring it uses glommio's direct I/O, which neither fills the page cache nor has the kernel write a backlog at
//! once. Without, or on a file system that has none, it writes an ordinary file and syncs it now and then.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use fulmar_node::host::{NewSnapshot, ReadAt, SnapshotFiles, kept_names, read_id};
use glommio::io::{DmaBuffer, DmaFile};
use glommio::{GlommioError, LocalExecutor};
use rustix::fs::{Advice, FlockOperation, fadvise, flock};

use super::files::{beside, sync_directory_of};
use super::read_ahead::ReadAhead;
use crate::start::threads::executor;
use crate::system::System;

const DIRECT_WRITE_BYTES: usize = 1 << 20;
const SYNC_BYTES: usize = 16 << 20;

/// Creates the directory, and locks it against other servers. `None` if it can't be used, which each snapshot reports.
///
/// # Errors
/// Another server has it.
pub(crate) fn claim_directory(path: &Path) -> io::Result<Option<File>> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    let directory = match created.and_then(|()| File::open(path)) {
        Ok(directory) => directory,
        Err(error) => {
            let advice = super::files::access_advice(path, &error);
            tracing::error!("--snapshot-dir {}: {error}{advice}", path.display());
            return Ok(None);
        }
    };
    // Some network file systems have no locks on directories.
    match flock(&directory, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Err(io::ErrorKind::WouldBlock.into()),
        _ => Ok(Some(directory)),
    }
}

impl SnapshotFiles for System {
    fn create_snapshot(
        &self,
        path: &Path,
        replaces: Option<u64>,
    ) -> io::Result<Box<dyn NewSnapshot>> {
        // The node bounds the backlog.
        let ((requests, received), (done, outcome)) = (unbounded(), bounded(1));
        let backlog_bytes = Arc::new(AtomicUsize::new(0));
        let job = Job {
            path: path.to_owned(),
            replaces,
            is_direct: self.has_rings,
            requests: received,
            backlog_bytes: Arc::clone(&backlog_bytes),
            is_whole: false,
        };
        self.snapshot_thread.run(job, done)?;
        Ok(Box::new(Handle {
            requests,
            backlog_bytes,
            outcome,
        }))
    }

    fn open_snapshot(&self, path: &Path) -> io::Result<Box<dyn ReadAt>> {
        Ok(Box::new(OpenedSnapshot {
            cpus: self.cpus.clone(),
            ..OpenedSnapshot::new(File::open(path)?)?
        }))
    }
}

/// One thread writes all snapshots, since glommio leaks a descriptor with each executor.
#[derive(Debug, Default)]
pub(crate) struct SnapshotThread(Mutex<Option<Sender<(Job, Outcome)>>>);

type Outcome = Sender<io::Result<()>>;

impl SnapshotThread {
    /// Starts the thread if there is none, or if it has failed.
    fn run(&self, job: Job, done: Outcome) -> io::Result<()> {
        let mut jobs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let first = match jobs.as_ref() {
            None => (job, done),
            Some(jobs) => match jobs.send((job, done)) {
                Ok(()) => return Ok(()),
                Err(unsent) => unsent.into_inner(),
            },
        };
        let (sender, later) = bounded(1);
        let work = move || {
            let mut executor = None;
            for (job, done) in std::iter::once(first).chain(later) {
                let _ = done.send(job.run(&mut executor));
            }
        };
        thread::Builder::new().name("snapshot".into()).spawn(work)?;
        *jobs = Some(sender);
        Ok(())
    }
}

/// A snapshot's file, for reading.
#[derive(Debug)]
pub struct OpenedSnapshot {
    bytes_count: u64,
    file: File,
    /// Where its thread may run.
    cpus: Vec<usize>,
    read_ahead: OnceLock<Option<ReadAhead>>,
}

impl OpenedSnapshot {
    /// # Errors
    /// The file's length can't be read.
    pub fn new(file: File) -> io::Result<Self> {
        let _ = fadvise(&file, 0, None, Advice::Sequential);
        Ok(Self {
            bytes_count: file.metadata()?.len(),
            file,
            cpus: Vec::new(),
            read_ahead: OnceLock::new(),
        })
    }
}

impl ReadAt for OpenedSnapshot {
    fn bytes_count(&self) -> u64 {
        self.bytes_count
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn read_ahead(&self, offset: u64) -> bool {
        let start = || ReadAhead::start(&self.file, self.bytes_count, self.cpus.clone());
        self.read_ahead
            .get_or_init(start)
            .as_ref()
            .is_none_or(|thread| thread.request(offset))
    }
}

enum Request {
    Append(Vec<u8>),
    KeepPrevious,
    Close { is_whole: bool },
}

/// The node's side of the thread.
struct Handle {
    requests: Sender<Request>,
    backlog_bytes: Arc<AtomicUsize>,
    outcome: Receiver<io::Result<()>>,
}

// A request can't be sent only if the thread has failed, which the outcome tells.
impl NewSnapshot for Handle {
    fn append(&self, bytes: Vec<u8>) {
        self.backlog_bytes.fetch_add(bytes.len(), Relaxed);
        let _ = self.requests.send(Request::Append(bytes));
    }

    fn backlog_bytes(&self) -> usize {
        self.backlog_bytes.load(Relaxed)
    }

    fn keep_previous(&self) {
        let _ = self.requests.send(Request::KeepPrevious);
    }

    fn close(&self, is_whole: bool) {
        let _ = self.requests.send(Request::Close { is_whole });
    }

    fn take_outcome(&self) -> Option<io::Result<()>> {
        match self.outcome.try_recv() {
            Err(error) if error.is_empty() => None,
            received => {
                Some(received.unwrap_or_else(|_| Err(io::Error::other("its thread has failed"))))
            }
        }
    }
}

struct Job {
    path: PathBuf,
    replaces: Option<u64>,
    is_direct: bool,
    requests: Receiver<Request>,
    backlog_bytes: Arc<AtomicUsize>,
    is_whole: bool,
}

impl Job {
    fn run(mut self, executor: &mut Option<LocalExecutor>) -> io::Result<()> {
        let aside = beside(&self.path);
        let written = self
            .write(&aside, executor)
            .and_then(|()| match self.is_whole {
                true => self.put_in_place(&aside),
                false => Ok(()),
            });
        let _ = fs::remove_file(&aside);
        written
    }

    /// The next bytes; `None` at the end.
    fn next(&mut self) -> Option<Vec<u8>> {
        match self.requests.recv().ok()? {
            Request::Append(bytes) => {
                self.backlog_bytes.fetch_sub(bytes.len(), Relaxed);
                Some(bytes)
            }
            Request::KeepPrevious => {
                self.replaces = None;
                self.next()
            }
            Request::Close { is_whole } => {
                self.is_whole = is_whole;
                None
            }
        }
    }

    fn write(&mut self, aside: &Path, executor: &mut Option<LocalExecutor>) -> io::Result<()> {
        let _ = fs::remove_file(aside);
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(aside)?;
        let direct = (self.is_direct).then(|| open_direct(aside, executor));
        match executor.as_ref().zip(direct.flatten()) {
            Some((executor, direct)) => {
                let written = executor.run(self.write_direct(&direct));
                // Dropping it would not close it, and a failed file would keep the disk full.
                executor.run(direct.close()).map_err(plain)?;
                file.set_len(written?)?;
            }
            None => self.write_ordinary(&mut file)?,
        }
        file.sync_all()
    }

    /// Returns the length. The file is longer, since only whole sectors can be written.
    async fn write_direct(&mut self, file: &DmaFile) -> io::Result<u64> {
        // One buffer serves all writes: a new one would take a page fault for each page.
        let mut buffer = Rc::new(file.alloc_dma_buffer(DIRECT_WRITE_BYTES));
        let (mut filled, mut offset) = (0, 0);
        let write = async |buffer: &Rc<DmaBuffer>, offset| match file
            .write_rc_at(Rc::clone(buffer), offset)
            .await
            .map_err(plain)?
            == buffer.len()
        {
            true => Ok(()),
            false => Err(io::Error::from(rustix::io::Errno::NOSPC)),
        };
        while let Some(bytes) = self.next() {
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                filled += io::Read::read(
                    &mut rest,
                    &mut exclusive(&mut buffer, file).as_bytes_mut()[filled..],
                )?;
                if filled == DIRECT_WRITE_BYTES {
                    write(&buffer, offset).await?;
                    (offset, filled) = (offset + filled as u64, 0);
                }
            }
        }
        if filled > 0 {
            exclusive(&mut buffer, file)
                .trim_to_size(file.align_up(filled as u64).try_into().unwrap_or(filled));
            write(&buffer, offset).await?;
        }
        Ok(offset + filled as u64)
    }

    fn write_ordinary(&mut self, file: &mut File) -> io::Result<()> {
        let mut unsynced_bytes = 0;
        while let Some(bytes) = self.next() {
            file.write_all(&bytes)?;
            unsynced_bytes += bytes.len();
            if unsynced_bytes >= SYNC_BYTES {
                file.sync_data()?;
                let _ = fadvise(&*file, 0, None, Advice::DontNeed);
                unsynced_bytes = 0;
            }
        }
        Ok(())
    }

    fn put_in_place(&self, aside: &Path) -> io::Result<()> {
        let old = System::default().open_snapshot(&self.path).ok();
        let id = old.and_then(|old| read_id(&*old).ok()).map(|(id, _)| id);
        if (id.is_none() || id != self.replaces) && self.path.is_file() {
            let kept = kept_names(&self.path).find(|name| !name.exists());
            let kept = kept.ok_or(io::ErrorKind::AlreadyExists)?;
            // With a link, there still is a snapshot if the next step fails.
            fs::hard_link(&self.path, &kept).or_else(|_| fs::rename(&self.path, &kept))?;
            tracing::warn!(
                "a snapshot that may have the only copies of some keys is kept as {}; delete it if it is not needed",
                kept.display()
            );
        }
        fs::rename(aside, &self.path)?;
        sync_directory_of(&self.path)
    }
}

/// The error without glommio's details.
fn plain(error: GlommioError<()>) -> io::Error {
    (error.raw_os_error()).map_or_else(|| error.into(), io::Error::from_raw_os_error)
}

/// The buffer, or a new one if glommio has not let go of it after a write.
fn exclusive<'b>(buffer: &'b mut Rc<DmaBuffer>, file: &DmaFile) -> &'b mut DmaBuffer {
    if Rc::strong_count(buffer) > 1 {
        *buffer = Rc::new(file.alloc_dma_buffer(DIRECT_WRITE_BYTES));
    }
    Rc::get_mut(buffer).expect("nobody else has it")
}

/// glommio panics if it runs out of descriptors, or can't make sense of a device.
fn open_direct(path: &Path, kept: &mut Option<LocalExecutor>) -> Option<DmaFile> {
    let open = || {
        let executor = kept.take().or_else(|| executor().ok())?;
        let file = executor.run(glommio::io::OpenOptions::new().write(true).dma_open(path));
        *kept = Some(executor);
        file.ok()
    };
    catch_unwind(AssertUnwindSafe(open)).ok().flatten()
}
