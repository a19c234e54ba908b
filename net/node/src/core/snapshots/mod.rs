//! Gives snapshots their part of a turn.

mod loading;
mod saving;
pub(super) mod version;
pub(crate) mod work;

use self::work::Pace;
use super::Core;
use crate::dispatch::waits::Wake;
use crate::host::{Backend, ConnectionId};

impl<B: Backend> Core<'_, B> {
    #[inline]
    pub(super) fn drive_snapshots(&mut self) {
        if self.process.snapshots.is_active() || self.snapshots.pace != Pace::Idle {
            self.work_on_snapshot();
        }
    }

    #[cold]
    fn work_on_snapshot(&mut self) {
        let is_waiting_for_first = self.index != 0 && self.snapshots.pace == Pace::Idle;
        if self.snapshots.turn(&self.dispatcher) || is_waiting_for_first {
            self.wake_all();
        }
        if self.snapshots.pace == Pace::Soon {
            self.dispatcher.wait(Wake::Snapshot, ConnectionId::NOBODY);
        }
    }

    pub(super) fn wake_all(&mut self) {
        for (index, core) in (0..).zip(&self.process.cores) {
            if core.notify() {
                self.doorbells.push(index);
            }
        }
    }
}
