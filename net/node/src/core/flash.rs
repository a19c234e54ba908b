//! A core's I/O for the flash tier.

use super::Core;
use crate::flash::Waiting;
use crate::host::Backend;
use crate::shards::token::Tokens;
use fulmar_shard::ShardStats;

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
    }

    /// To be called at the end of a turn.
    #[inline(never)]
    pub(super) fn drive_flash(&mut self) {
        self.dispatcher
            .disk
            .iter_mut()
            .for_each(|disk| disk.submit(&mut self.network));
        self.wake_readers();
        let (own, mut tokens) = (
            self.dispatcher.own_shard(),
            Tokens::of_guest(&self.process.shards),
        );
        if tokens.try_take(own) {
            tokens.shard(own).trim_flash();
        }
    }

    pub(super) fn tick_flash(&mut self) {
        let now = self.dispatcher.now().time;
        let Some(disk) = &mut self.dispatcher.disk else {
            return;
        };
        disk.tick(now);
        if self.index == 0 {
            let mut shards = ShardStats::default();
            self.process
                .cores
                .iter()
                .for_each(|core| shards.add(&core.shard_stats()));
            disk.file.tick(self.process.learner.is_on(), &shards, now);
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
