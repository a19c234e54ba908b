//! Shows the progress of a tool.

use std::io::{IsTerminal, Write, stderr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use signal_hook::consts::SIGINT;

use crate::node::NodeError;

const LOOK: Duration = Duration::from_millis(200);

const BAR_WIDTH: u64 = 20;

/// A bar with a percentage.
pub(crate) fn bar(done: u64, total: u64) -> String {
    let mark = |place| {
        if place < BAR_WIDTH * done / total {
            '#'
        } else {
            '.'
        }
    };
    format!(
        "[{}] {:3} %",
        (0..BAR_WIDTH).map(mark).collect::<String>(),
        100 * done / total
    )
}

/// A progress line that is overwritten in place, and the Ctrl-C flag.
pub(crate) struct Line {
    pub(crate) is_terminal: bool,
    last: String,
    pub(crate) interrupted: Arc<AtomicBool>,
}

impl Line {
    pub(crate) fn new() -> Result<Self, NodeError> {
        let interrupted = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(SIGINT, Arc::clone(&interrupted))
            .map_err(NodeError::Signals)?;
        Ok(Self {
            is_terminal: stderr().is_terminal(),
            last: String::new(),
            interrupted,
        })
    }

    pub(crate) fn show(&mut self, text: String) {
        if text == self.last {
            return;
        }
        if self.is_terminal {
            err!("\r\x1b[K{text}");
            // If the flush fails, the next one shows the text.
            let _ = stderr().flush();
        } else {
            errln!("{text}");
        }
        self.last = text;
    }

    /// Sleeps until the next poll; true if the operator has pressed Ctrl-C.
    pub(crate) fn wait(&self) -> bool {
        thread::sleep(LOOK);
        self.interrupted.load(Ordering::Relaxed)
    }

    pub(crate) fn end(&self) {
        if self.is_terminal && !self.last.is_empty() {
            err!("\n");
        }
    }
}
