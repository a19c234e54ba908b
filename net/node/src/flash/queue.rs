//! One core's reads and writes of the file. Their times are counted in ticks, so that a stalled core does not blame the disk.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::Time;
use fulmar_engine::flash::{Aligned, BLOCK_BYTES, Fetch};
use fulmar_shard::{Account, Budget, Charge, Reader};

use super::{BAD_RECORD, DiskCounts, FlashFile, Trouble};
use crate::host::{Backend, Clocks, ConnectionId, DiskIo};
use crate::locks::lock;
use crate::stats::commands::Durations;

/// No read begins while those in flight have so much memory, which is that of 64 short ones.
const READING_BYTES_MAX: usize = 128 * BLOCK_BYTES;
/// A read that takes longer fails. Until it returns the disk counts as hung, and the reads of commands fail at once.
const READ_TICKS_MAX: u64 = 8;
/// No read waits longer for its turn, or for a hung disk.
const WAIT_TICKS_MAX: u64 = 300;
/// So many queued reads take milliseconds.
const BACKLOG_MIN: usize = 256;

/// Who is woken when the reads have ended that were asked for together. Anybody else finds out by trying again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiting {
    Nobody,
    Connection(ConnectionId),
    /// For the commands of a batch.
    Core(usize),
    /// The same for work that no client waits for.
    Background(usize),
}

struct Read {
    fetch: Arc<Fetch>,
    /// `None` once it has ended.
    waiting: Option<Rc<Waiting>>,
    asked_us: u64,
}

/// An operation, and the tick since which it waits or is in flight.
type Since<T> = (T, u64);

pub(crate) struct DiskQueue<'n> {
    pub(crate) file: &'n FlashFile,
    clocks: &'n dyn Clocks,
    /// The reads of the present command, for which nobody waits yet.
    pub(crate) asked: Vec<Arc<Fetch>>,
    queued: VecDeque<Since<Read>>,
    /// By their numbers. A write has no `Read`.
    in_flight: Vec<Option<Since<Option<Read>>>>,
    reading: Charge,
    ticks_count: u64,
    /// For how many ticks a read is overdue.
    hung_ticks: u64,
    /// Since the last tick.
    counts: DiskCounts,
    pub(crate) woken: Vec<Waiting>,
    /// The last connection that began to wait has asked for a read.
    pub(crate) may_read_ahead: bool,
    /// The core must not sleep, since it is emptying regions.
    pub(crate) is_reclaiming: bool,
}

impl<'n> DiskQueue<'n> {
    pub(crate) fn new(file: &'n FlashFile, budget: &Arc<Budget>, clocks: &'n dyn Clocks) -> Self {
        Self {
            file,
            clocks,
            asked: Vec::new(),
            queued: VecDeque::new(),
            in_flight: Vec::new(),
            reading: Charge::new(Account::FlashFile, budget),
            ticks_count: 0,
            hung_ticks: 0,
            counts: DiskCounts::default(),
            woken: Vec::new(),
            may_read_ahead: false,
            is_reclaiming: false,
        }
    }

    /// Queues the reads that were asked for.
    pub(crate) fn assign(&mut self, waiting: Waiting) {
        if !self.asked.is_empty() {
            let (asked_us, waiting) = (self.clocks.clock_us(), Some(Rc::new(waiting)));
            self.queued.extend(self.asked.drain(..).map(|fetch| {
                (
                    Read {
                        fetch,
                        waiting: waiting.clone(),
                        asked_us,
                    },
                    self.ticks_count,
                )
            }));
        }
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.queued.len() >= BACKLOG_MIN
    }

    /// Starts all that it can. To be called at the end of a turn.
    pub(crate) fn submit(&mut self, backend: &mut impl Backend) {
        self.assign(Waiting::Nobody);
        for (fetch, reader) in self.file.tier.reads.take() {
            self.asked.push(fetch);
            self.assign(match reader {
                Reader::Command => Waiting::Nobody,
                Reader::Background(shard) => Waiting::Background(shard.index()),
            });
        }
        if self.hung_ticks > 0 {
            let is_hopeless = self.hung_ticks > WAIT_TICKS_MAX;
            self.fail_queued(|(read, _)| {
                is_hopeless || !matches!(read.waiting.as_deref(), Some(Waiting::Background(_)))
            });
        }
        while self.hung_ticks == 0
            && self.reading.bytes() < READING_BYTES_MAX
            && let Some((read, _)) = self.queued.pop_front()
        {
            let (position, len) = read.fetch.location.blocks();
            self.reading.set(self.reading.bytes() + len + BLOCK_BYTES);
            self.start(
                position,
                DiskIo::Read(Aligned::new(len)),
                Some(read),
                backend,
            );
        }
        for segment in self.file.tier.log.unwritten.take() {
            self.file
                .writing_bytes
                .fetch_add(segment.blocks().len(), Relaxed);
            self.start(segment.position(), DiskIo::Write(segment), None, backend);
        }
    }

    fn start(&mut self, position: u64, io: DiskIo, read: Option<Read>, backend: &mut impl Backend) {
        let number = self
            .in_flight
            .iter()
            .position(Option::is_none)
            .unwrap_or_else(|| {
                self.in_flight.push(None);
                self.in_flight.len() - 1
            });
        self.in_flight[number] = Some((read, self.ticks_count));
        backend.start_disk_io(
            self.file.descriptor,
            self.file.tier.log.header.offset_of(position),
            io,
            number.try_into().expect("their memory is bounded"),
        );
    }

    /// Takes the result of an operation.
    pub(crate) fn complete(&mut self, number: usize, io: &DiskIo, result: i32, now: Time) {
        if let DiskIo::Write(segment) = io {
            self.file
                .writing_bytes
                .fetch_sub(segment.blocks().len(), Relaxed);
        }
        let blocks = match usize::try_from(result) {
            Ok(len) if len == io.blocks().len() => Ok(io.blocks()),
            Ok(_) => Err(io::Error::other("the file or the disk is too short")),
            Err(_) => Err(io::Error::from_raw_os_error(-result)),
        };
        match (
            self.in_flight[number].take().expect("it was in flight"),
            blocks,
        ) {
            ((Some(read), since), blocks) => {
                self.reading
                    .set(self.reading.bytes() - io.blocks().len() - BLOCK_BYTES);
                let is_overdue = self.ticks_count - since > READ_TICKS_MAX;
                if is_overdue {
                    self.hung_ticks = 0;
                }
                if !is_overdue || read.fetch.is_raw {
                    self.end_read(read, blocks, now);
                }
            }
            (_, Ok(blocks)) => self.counts.written_bytes += blocks.len() as u64,
            (_, Err(error)) => {
                self.counts.failed_writes += 1;
                self.file.pause_writes(&error, now);
                if let DiskIo::Write(segment) = io {
                    segment.fail();
                }
            }
        }
    }

    fn end_read(&mut self, mut read: Read, blocks: io::Result<&[u8]>, now: Time) {
        let location = &read.fetch.location;
        match blocks.map(|blocks| read.fetch.decode(blocks)) {
            Ok(Some(string)) => {
                if !read.fetch.is_raw {
                    let us = self.clocks.clock_us().saturating_sub(read.asked_us);
                    self.counts.reads.0[Durations::place(us)] += 1;
                    self.counts.read_us += us;
                }
                self.counts.read_bytes += location.blocks().1 as u64;
                return read.end(Some(string), &mut self.woken);
            }
            // Its key has been deleted meanwhile, or has another record.
            Ok(None) if !self.file.tier.log.has(location) => {
                return read.end(None, &mut self.woken);
            }
            Ok(None) => self.file.warn(Trouble::BadRecord, BAD_RECORD, now),
            Err(error) => self.file.warn(
                Trouble::ReadError,
                format_args!("cannot read, so keys are evicted: {error}"),
                now,
            ),
        }
        read.fail(&mut self.counts, &mut self.woken);
    }

    /// Fails the reads that take too long, and publishes the counts.
    pub(crate) fn tick(&mut self, now: Time) {
        if self.file.is_being_cut(now) {
            return;
        }
        self.ticks_count += 1;
        let (ticks_count, failed_count) = (self.ticks_count, self.counts.failed_reads);
        self.hung_ticks = 0;
        for (read, since) in self
            .in_flight
            .iter_mut()
            .flatten()
            .filter_map(|(read, since)| Some((read.as_mut()?, *since)))
        {
            let overdue_ticks = (ticks_count - since).saturating_sub(READ_TICKS_MAX);
            if overdue_ticks == 1 && !read.fetch.is_raw {
                read.fail(&mut self.counts, &mut self.woken);
            }
            self.hung_ticks = self.hung_ticks.max(overdue_ticks);
        }
        self.fail_queued(|&(_, since)| ticks_count - since > WAIT_TICKS_MAX);
        if self.hung_ticks > 0 || self.counts.failed_reads > failed_count {
            self.file.warn(
                Trouble::SlowRead,
                "the disk does not answer in time, so the keys that are read from it are evicted",
                now,
            );
        }
        lock(&self.file.state)
            .counts
            .add(&std::mem::take(&mut self.counts));
    }

    fn fail_queued(&mut self, is_meant: impl Fn(&Since<Read>) -> bool) {
        self.queued.retain_mut(|queued| {
            (is_meant(queued) && !queued.0.fetch.is_raw)
                .then(|| queued.0.fail(&mut self.counts, &mut self.woken))
                .is_none()
        });
    }
}

impl Read {
    fn end(&mut self, string: Option<Box<[u8]>>, woken: &mut Vec<Waiting>) {
        self.fetch.end(string);
        woken.extend(self.waiting.take().and_then(Rc::into_inner));
    }

    fn fail(&mut self, counts: &mut DiskCounts, woken: &mut Vec<Waiting>) {
        counts.failed_reads += 1;
        self.end(None, woken);
    }
}
