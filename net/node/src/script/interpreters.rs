//! A core's interpreters. A suspended script keeps its own, so there is at most one for each long script, and one more.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

use fulmar_protocol::CommandError;
use fulmar_script::Interpreter;

use crate::host::Host;

/// The interpreters that run no script.
#[derive(Default)]
pub(crate) struct Interpreters(RefCell<Vec<Pooled>>);

/// An interpreter of this core.
pub(crate) struct Pooled {
    interpreter: Box<Interpreter>,
    /// The number of SCRIPT FLUSH commands when it was created.
    flushes: u64,
}

impl Interpreters {
    /// An idle interpreter, or a new one if there is none or if it knows scripts that were flushed.
    pub(super) fn take(
        &self,
        flushes: u64,
        script_bytes_max: usize,
        host: &dyn Host,
    ) -> Result<Pooled, CommandError> {
        let idle = self.0.borrow_mut().pop();
        if let Some(idle) = idle.filter(|idle| idle.flushes == flushes) {
            return Ok(idle);
        }
        // Without a random seed the script's random numbers are the same after each start.
        let seed = u32::from_le_bytes(host.random_bytes());
        let interpreter = Interpreter::new(script_bytes_max, seed);
        Ok(Pooled {
            interpreter: Box::new(interpreter.map_err(|_| CommandError::OutOfMemory)?),
            flushes,
        })
    }

    /// Keeps one for the next script, unless it holds too much memory. Its last one must have ended.
    pub(crate) fn give_back(&self, interpreter: Pooled) {
        if !interpreter.is_overgrown() {
            self.0.borrow_mut().push(interpreter);
        }
    }
}

impl Deref for Pooled {
    type Target = Interpreter;

    fn deref(&self) -> &Interpreter {
        &self.interpreter
    }
}

impl DerefMut for Pooled {
    fn deref_mut(&mut self) -> &mut Interpreter {
        &mut self.interpreter
    }
}
