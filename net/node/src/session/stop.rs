//! When and why a session stops serving its input.

use crate::request::Context;
use crate::shards::dispatch::Outcome;

/// The most commands of a connection that are executed in one turn.
pub(super) const COMMANDS_PER_TURN: u32 = 128;
/// A client that is not authenticated is disconnected when it leaves more replies unread.
pub(super) const UNPROVEN_OUTPUT_BYTES_MAX: usize = 16 * 1_024;

/// Why a session stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// There is no complete command left.
    NeedInput,
    /// It has used its share of the turn, or a token was taken.
    Again,
    /// It waits for replies of another core, or until its own are sent.
    Wait,
    /// It continues at the next tick.
    Later,
    /// It accepts no more commands, and closes when all replies are sent.
    Close,
}

/// The result of serving a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Served {
    /// Bytes of the input that were used.
    pub(crate) consumed: usize,
    pub(crate) stop: Stop,
}

/// Whether a client's session must stop after a command with this outcome, and why.
pub(super) fn stop_for(outcome: Outcome, context: &mut Context<'_, '_>) -> Option<Stop> {
    match outcome {
        Outcome::Done => None,
        Outcome::Busy => Some(Stop::Again),
        Outcome::Wait => Some(Stop::Wait),
        Outcome::Later => Some(Stop::Later),
        Outcome::Park => {
            let Some(nodes) = context.dispatcher.nodes_mut() else {
                return Some(Stop::Again);
            };
            nodes.park(context.id);
            Some(Stop::Wait)
        }
    }
}
