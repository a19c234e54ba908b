//! A core's I/O for the flash tier.

use fulmar_engine::Reclaim;
use fulmar_engine::flash::FlashStats;

use super::Core;
use crate::dispatch::waits::Wake;
use crate::flash::Waiting;
use crate::host::{Backend, ConnectionId, DiskIo};

const RECLAIM_US: u64 = 500;

impl<B: Backend> Core<'_, B> {
    #[inline(never)]
    pub(super) fn handle_disk_io(&mut self, number: usize, result: i32) {
        let (io, now) = (
            self.network.take_disk_io(number),
            self.dispatcher.now().time,
        );
        self.dispatcher
            .disk
            .iter_mut()
            .for_each(|disk| disk.complete(number, &io, result, now));
        self.wake_readers();
        if let DiskIo::Write(_) = io {
            self.wake(Wake::Disk);
        }
    }

    /// To be called at the end of a turn.
    #[inline(never)]
    pub(super) fn drive_flash(&mut self) {
        let progress = self.reclaim_flash();
        if let Some(disk) = &mut self.dispatcher.disk {
            disk.is_reclaiming = progress == Reclaim::More;
            disk.submit(&mut self.network);
        }
        if progress == Reclaim::Waits {
            self.dispatcher.wait(Wake::Disk, ConnectionId::NOBODY);
        }
        self.wake_readers();
    }

    /// Empties regions: for a step, or for a time slice if writes are about to wait.
    fn reclaim_flash(&mut self) -> Reclaim {
        let (process, own, mut tokens) = (
            self.process,
            self.dispatcher.own_shard(),
            self.dispatcher.tokens(),
        );
        let Some(file) = &process.flash else {
            return Reclaim::Done;
        };
        let log = &file.tier.log;
        // After the last snapshot its records must stay where they are.
        let may_reclaim = !process.snapshots.is_loading() && !process.is_stopping();
        let (mut has_planned, mut until_us) = (false, None);
        let progress = loop {
            if !self.dispatcher.take_for_chore(own, &mut tokens) {
                // A long script does this shard's part itself.
                has_planned = log.is_short() && log.plan(&process.budget.shares(), may_reclaim);
                break Reclaim::More;
            }
            let shard = tokens.shard(own);
            has_planned |= log.plan(shard.cache().shares(), may_reclaim);
            let progress = file.tier.reclaim(shard);
            if progress < Reclaim::More || !log.is_short() {
                break progress;
            }
            let now_us = process.host.clock_us();
            if now_us >= *until_us.get_or_insert(now_us + RECLAIM_US) {
                break progress;
            }
        };
        file.sync_if_due(&process.host, self.dispatcher.now().time);
        if let Some(disk) = self.dispatcher.disk.as_mut().filter(|_| has_planned) {
            disk.woken.extend(
                (0..process.cores.len())
                    .filter(|&core| core != self.index)
                    .map(Waiting::Background),
            );
        }
        progress
    }

    pub(super) fn tick_flash(&mut self) {
        let now = self.dispatcher.now().time;
        let Some(disk) = &mut self.dispatcher.disk else {
            return;
        };
        disk.tick(now);
        if self.index == 0 {
            let mut stats = FlashStats::default();
            self.process
                .cores
                .iter()
                .for_each(|core| stats.add(&core.shard_stats().flash));
            disk.file.tick(self.process.learner.is_on(), &stats, now);
            let snapshots = &self.process.snapshots;
            if !snapshots.is_file_current() {
                disk.file
                    .finish_resizing(|| snapshots.request().is_ok(), now);
            }
        }
    }

    fn wake_readers(&mut self) {
        while let Some(waiting) = self
            .dispatcher
            .disk
            .as_mut()
            .and_then(|disk| disk.woken.pop())
        {
            match waiting {
                Waiting::Connection(id) => self.wake_later(id, 0),
                Waiting::Core(core) | Waiting::Background(core)
                    if self.process.cores[core].notify() =>
                {
                    self.doorbells
                        .push(u32::try_from(core).expect("at most 1,024 cores"));
                }
                _ => {}
            }
        }
    }
}
