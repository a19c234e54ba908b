//! Serves those whose shards have become free, and the parts of split commands. Other cores wait meanwhile, so this comes first.

use super::Core;
use crate::dispatch::waits::Wake;
use crate::host::Backend;
use crate::shards::contenders::Contender;

impl<B: Backend> Core<'_, B> {
    /// To be called often, while the core holds no token for a brief command.
    #[inline]
    pub(super) fn check_signal(&mut self) {
        if self.dispatcher.signal.is_set() {
            self.handle_signal();
        }
    }

    #[cold]
    fn handle_signal(&mut self) {
        self.dispatcher.signal.clear();
        let spent_us = self.dispatcher.begin_slice();
        for id in self.dispatcher.contenders.ready() {
            if self.dispatcher.is_slice_over() {
                self.dispatcher.signal_self();
            } else if self.dispatcher.contenders.call(id) {
                self.call(id.0);
            }
        }
        self.dispatcher.contenders.end_calls();
        self.run_parts();
        self.dispatcher.resume_slice(spent_us);
        self.wake_signalled();
    }

    fn call(&mut self, contender: Contender) {
        match contender {
            Contender::Connection(id) | Contender::Deferred(id, _) => self.wake_now(id, 0),
            Contender::LongCommand(_) | Contender::RoamingScript => {
                self.resume_long_command(Some(contender));
            }
            Contender::Returned(_) => self.execute_returned(),
            Contender::Snapshot => self.drive_snapshots(),
            Contender::Forwards => {
                if let Some(nodes) = self.dispatcher.nodes_mut() {
                    nodes.retry_now();
                }
                self.wake(Wake::Links);
                self.drive_nodes();
            }
            Contender::Chores => {
                self.dispatcher.resume_chores();
                self.run_parts();
                self.handle_messages();
                self.do_chores();
            }
        }
    }

    fn run_parts(&mut self) {
        for id in self.dispatcher.run_parts() {
            self.serve_now(id);
        }
    }

    /// Wakes the cores that have got a signal in their sleep.
    #[inline]
    pub(super) fn wake_signalled(&mut self) {
        if let Some(mut cores) = self.process.shards.latches.take_sleepers() {
            cores.retain(|&core| self.process.thread(core as usize).notify());
            self.doorbells.append(&mut cores);
            self.ring_doorbells();
        }
    }
}
