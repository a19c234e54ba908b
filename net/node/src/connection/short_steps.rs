//! While memory is tight, a client's input is received in short steps, and the rest stays in its socket.
//!
//! A command that a step has cut is completed at once, so thousands of clients hold little.

use std::io::IoSliceMut;

use fulmar_shard::UNASKED_BYTES_MAX;

use super::long_values::BYTES_AT_A_TIME;
use super::{Connection, Phase, Progress, Receive};
use crate::dispatch::Dispatcher;
use crate::request::Stage;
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
        if !self.takes_short_steps(step_bytes) {
            return (total, progress);
        }
        let mut step = pool.take();
        step.resize(step_bytes, 0);
        while progress == Progress::Idle && total < BYTES_AT_A_TIME && self.is_cut(step_bytes) {
            let count @ 1.. = self.socket.receive_now(&mut [IoSliceMut::new(&mut step)]) else {
                break;
            };
            total += count;
            dispatcher.note_late_input();
            progress = self.receive(&step[..count], dispatcher, pool);
        }
        pool.give(step);
        pool.fit(&mut self.input);
        self.encryption.shrink();
        self.account(dispatcher);
        (total, progress)
    }

    /// Whether a client's incomplete command takes a step or more. One that has to ask for memory does not count.
    pub(crate) fn is_cut(&self, step_bytes: usize) -> bool {
        let decoded =
            Some(self.session.arriving_bytes()).filter(|&bytes| bytes < UNASKED_BYTES_MAX);
        let undecoded = self.unparsed_bytes() + self.encryption.undecrypted_bytes();
        self.takes_short_steps(step_bytes)
            && self.needs_input
            && self.receive == Receive::Idle
            && self.wants_input(None)
            && undecoded + decoded.unwrap_or(0) >= step_bytes
    }

    fn takes_short_steps(&self, step_bytes: usize) -> bool {
        step_bytes <= STEP_BYTES_MAX && self.service.is_for_clients()
    }

    /// Stops reading its cut command. False for a TLS handshake, which has its own deadline.
    pub(crate) fn hold(&mut self) -> bool {
        self.listed.as_held = self.encryption.is_quiet();
        self.listed.as_held
    }

    /// The number of its command's wait, if that ends without a client's help.
    pub(crate) fn delay(&self) -> Option<u16> {
        let client = self.session.client()?;
        let waits = self.phase == Phase::Open && !self.needs_input && !self.is_sending();
        (waits && client.stage() != Some(Stage::Blocked)).then_some(client.wait_number)
    }

    /// Whether that wait goes on, or that of commands which came in the same TLS record.
    pub(crate) fn is_delayed_since(&self, wait_number: u16, step_bytes: usize) -> bool {
        self.delay()
            .is_some_and(|number| number == wait_number || self.unparsed_bytes() >= 2 * step_bytes)
    }
}
