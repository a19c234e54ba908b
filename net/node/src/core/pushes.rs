//! Delivers messages to clients that came from other connections; see `crate::push::pushes`.

use super::Core;
use crate::connection::Progress;
use crate::host::Backend;

impl<B: Backend> Core<'_, B> {
    pub(super) fn deliver_pushes(&mut self) {
        let pushes = &self.process.pushes;
        // This comes before this core's own list is read, so that later messages wake it again.
        for core in pushes.take_updated().filter(|&core| core != self.index) {
            if self.process.cores[core].notify() {
                self.doorbells
                    .push(u32::try_from(core).expect("at most 1,024 cores"));
            }
        }
        for id in pushes.take(self.index) {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.take_pushes(&mut self.dispatcher, &mut self.pool);
                self.follow(id, Progress::Idle);
            }
        }
    }
}
