//! While memory is tight, a client's input is received in short steps, and the rest stays in its socket.
//!
//! A command that a step has cut is completed at once. So thousands of clients hold little, unless their commands wait.

use std::io::IoSliceMut;

use super::long_values::BYTES_AT_A_TIME;
use super::{Connection, Progress, Receive};
use crate::dispatch::Dispatcher;
use crate::wire::pool::Pool;

/// With longer steps, a client has enough memory for a cut command or TLS record.
const STEP_BYTES_MAX: usize = 16 * 1_024;

impl Connection {
    /// Reads on until less than one step is unparsed. Returns the number of bytes.
    #[cold]
    pub(crate) fn complete_command(
        &mut self,
        step_bytes: usize,
        dispatcher: &mut Dispatcher<'_>,
        pool: &mut Pool,
    ) -> (usize, Progress) {
        let (mut total, mut progress) = (0, Progress::Idle);
        if step_bytes > STEP_BYTES_MAX || !self.service.is_for_clients() {
            return (total, progress);
        }
        let mut step = pool.take();
        step.resize(step_bytes, 0);
        while progress == Progress::Idle && total < BYTES_AT_A_TIME && self.is_cut(step_bytes) {
            let count @ 1.. = self.socket.receive_now(&mut [IoSliceMut::new(&mut step)]) else {
                break;
            };
            total += count;
            progress = self.receive(&step[..count], dispatcher, pool);
        }
        pool.give(step);
        pool.fit(&mut self.input);
        self.encryption.shrink();
        self.account(dispatcher);
        (total, progress)
    }

    fn is_cut(&self, step_bytes: usize) -> bool {
        self.needs_input
            && self.receive == Receive::Idle
            && self.wants_input(None)
            && self.unparsed_bytes() + self.encryption.undecrypted_bytes() >= step_bytes
    }
}
