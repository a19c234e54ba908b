//! Each command gets exactly one reply, in time; and without a reason no error and no disconnection.

use std::ops::Range;

use super::timeline::Timeline;
use super::{Verdict, require};
use crate::clients::{Failure, Reply, SCRIPT_US_MAX};
use crate::kernel::MS;

/// The promised 3 s, and some time for a busy machine.
const REPLY_US_MAX: u64 = 3_200 * MS;
/// Behind commands that have waited in vain, a command gets a short chance with each node, but no second full wait.
const PIPELINE_US_MAX: u64 = 5_000 * MS;

/// How long a client has waited for a reply.
#[derive(Clone, Copy)]
pub(crate) struct Wait {
    pub(crate) machine: usize,
    pub(crate) sent_at: u64,
    /// Since the reply before it.
    pub(crate) alone_us: u64,
    /// Including the waits for those before it that failed, since it was sent.
    pub(crate) total_us: u64,
}

pub(crate) fn check_wait(timeline: &Timeline, wait: Wait, now: u64) -> Verdict {
    let Wait {
        machine,
        sent_at,
        alone_us,
        total_us,
    } = wait;
    let excused_us = timeline.stalled_us(machine, sent_at..now)
        + u64::from(timeline.has_long_scripts) * SCRIPT_US_MAX;
    // Then one command waits for the paused writes, and the next for a node that is gone.
    let total_us_max = if timeline.was_stopping(sent_at..now) {
        2 * REPLY_US_MAX
    } else {
        PIPELINE_US_MAX
    };
    require(
        alone_us <= REPLY_US_MAX + excused_us && total_us <= total_us_max + excused_us,
        || {
            let (sent_ms, alone_ms) = (sent_at / MS, alone_us / MS);
            format!(
                "node {machine} has not answered a command of {sent_ms} ms, which is the oldest for {alone_ms} ms"
            )
        },
    )
}

/// `echo` is the reply to an ECHO at the end of a pipeline.
pub(crate) fn check_mark(mark: &str, echo: &Reply) -> Verdict {
    require(echo.text() == mark.as_bytes(), || {
        format!("replies are out of step: ECHO got {echo:?}")
    })
}

pub(crate) fn check_error(timeline: &Timeline, reply: &Reply, span: Range<u64>) -> Verdict {
    let has_reason = match reply.failure() {
        Some(Failure::Unavailable) => !timeline.was_calm(span) || timeline.has_long_scripts,
        // Some nodes had room for their part of it.
        Some(Failure::Unknown) if matches!(reply, Reply::Error(text) if text.contains("OOM")) => {
            timeline.is_memory_full
        }
        Some(Failure::Unknown) => !timeline.was_harmless(span) || timeline.has_long_scripts,
        Some(Failure::OutOfMemory) => timeline.is_memory_full,
        Some(Failure::Refused | Failure::Own) | None => true,
    };
    require(has_reason, || {
        format!("without a fault, a command got {reply:?}")
    })
}

pub(crate) fn check_disconnection(timeline: &Timeline, machine: usize, opened_at: u64) -> Verdict {
    require(timeline.has_stopped(machine, opened_at), || {
        format!("node {machine} runs, but has closed a connection")
    })
}
