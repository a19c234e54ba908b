//! A thread that brings parts of a file into the page cache, so that a core which reads them does not wait for the disk.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::thread;

use crossbeam_channel::{Sender, unbounded};

const CHUNK_BYTES: usize = 512 << 10;
/// The chunks that are requested from an offset on, and those of them that are awaited.
const AHEAD_COUNT: usize = 32;
const AWAITED_COUNT: usize = 2;
/// The states of a chunk, after 0.
const REQUESTED: u8 = 1;
const READ: u8 = 2;

/// Its thread ends when it is dropped.
#[derive(Debug)]
pub(super) struct ReadAhead {
    states: Arc<[AtomicU8]>,
    /// Each chunk is requested only once.
    requests: Sender<usize>,
}

fn chunk_of(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX) / CHUNK_BYTES
}

impl ReadAhead {
    /// `None` if the system has no thread or descriptor for it.
    pub(super) fn start(file: &File, bytes_count: u64, cpus: Vec<usize>) -> Option<Self> {
        let states: Arc<[AtomicU8]> = (0..=chunk_of(bytes_count))
            .map(|_| AtomicU8::new(0))
            .collect();
        let (requests, requested) = unbounded::<usize>();
        let (file, shared) = (file.try_clone().ok()?, Arc::clone(&states));
        let read = move || {
            crate::machine::pin_to(&cpus);
            crate::machine::yield_to_others();
            let mut buffer = vec![0; CHUNK_BYTES];
            for chunk in requested {
                // The core's own read reports any error.
                let _ = file.read_at(&mut buffer, (chunk * CHUNK_BYTES) as u64);
                shared[chunk].store(READ, Relaxed);
            }
        };
        thread::Builder::new()
            .name("read-ahead".into())
            .spawn(read)
            .ok()?;
        Some(Self { states, requests })
    }

    /// Requests the chunks from an offset on. True if the first ones are read.
    pub(super) fn request(&self, offset: u64) -> bool {
        let chunks = self.states.iter().enumerate().skip(chunk_of(offset));
        for (chunk, state) in chunks.clone().take(AHEAD_COUNT) {
            if state.fetch_max(REQUESTED, Relaxed) == 0 {
                let _ = self.requests.send(chunk);
            }
        }
        chunks
            .take(AWAITED_COUNT)
            .all(|(_, state)| state.load(Relaxed) == READ)
    }
}
