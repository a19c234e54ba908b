//! The scripts of a core that run over several turns, and how they share it with its clients.
//!
//! Each keeps the tokens of its shards, so it stays atomic, and the place of its reply. Meanwhile the core
//! serves all commands that need other shards or none, and takes part in its cluster.

use std::collections::VecDeque;

use fulmar_commands::Transaction;
use fulmar_commands::table::CommandId;
use fulmar_engine::Database;

use super::receipts::DueReceipt;
use super::script::caller::{SLICE_US_MAX, SLICE_US_MIN};
use super::script::suspended::Suspended;
use crate::client::state::ClientState;
use crate::cluster::map::endpoint::Endpoint;
use crate::host::Clocks;
use crate::process::Process;
use crate::shards::token::Tokens;
use crate::wire::pending::Pending;
use crate::wire::replies::Replies;

/// The most long scripts of a core. Further scripts wait.
const LONG_SCRIPTS_MAX: usize = 4;
/// How long other work takes priority over scripts.
const WAIT_US_MAX: u64 = 500;
/// A core counts as loaded for this long after a reply.
const LOADED_US: u64 = 2_000;
/// Older scripts don't rest, so that rests use little of their time limit.
const RESTING_US_MAX: u64 = 5_000_000;

pub(crate) struct LongScript<'n> {
    pub(crate) script: Box<Suspended>,
    pub(crate) tokens: Tokens<'n>,
    /// The client, if its user may not do everything.
    pub(crate) client: Option<ClientState>,
    /// Its commands on all keys mean those of this endpoint.
    pub(crate) endpoint: Endpoint,
    pub(crate) is_plain: bool,
    pub(crate) origin: ScriptOrigin,
    /// The part of the reply in RESP that is there so far.
    pub(crate) reply: Replies,
    pub(crate) rest: Option<Box<RestOfQueue>>,
    pub(crate) receipt: Option<Box<DueReceipt>>,
    /// Until then it runs only if its core is not loaded.
    pub(crate) rests_until_us: u64,
}

/// The command that started a script, and the destination of its reply.
pub(crate) struct ScriptOrigin {
    pub(crate) id: CommandId,
    pub(crate) args: Pending,
    pub(crate) destination: crate::forward::forwards::Destination,
}

/// The transaction of which a script is a part.
pub(crate) struct RestOfQueue {
    pub(crate) transaction: Transaction,
    pub(crate) database: Database,
    pub(crate) state: ClientState,
    pub(crate) registration: crate::client::registry::Registration,
    pub(crate) rights: Rights,
}

#[derive(Default)]
pub(crate) struct LongScripts<'n> {
    queue: VecDeque<LongScript<'n>>,
    /// When the last time slice ended.
    suspended_us: u64,
    /// When the core last had replies to send.
    replied_us: u64,
    are_resting: bool,
}

impl<'n> LongScripts<'n> {
    pub(crate) fn have_room(&self) -> bool {
        self.queue.len() < LONG_SCRIPTS_MAX
    }

    pub(crate) fn have_work(&self) -> bool {
        !self.queue.is_empty() && !self.are_resting
    }

    /// Adds a script whose time slice has just ended.
    pub(crate) fn push(
        &mut self,
        script: LongScript<'n>,
        clocks: &dyn Clocks,
    ) -> &mut LongScript<'n> {
        self.queue.push_back(script);
        self.suspended_us = clocks.clock_us();
        self.are_resting = false;
        self.queue.back_mut().expect("it was pushed")
    }

    /// The script that is to run now, and for how many microseconds.
    ///
    /// A core without other work gives the shortest slices, so that new requests hardly wait. A busy one gives
    /// its scripts half of its time.
    #[inline]
    pub(crate) fn next(
        &mut self,
        (has_replies, has_waiters): (bool, bool),
        process: &Process,
    ) -> Option<(LongScript<'n>, u64)> {
        if self.queue.is_empty() {
            return None;
        }
        let now_us = process.host.clock_us();
        if has_replies {
            self.replied_us = now_us;
        }
        let may_rest = now_us < self.replied_us + LOADED_US && self.have_room();
        let rests = |long: &LongScript<'_>| {
            let script = &long.script;
            now_us < long.rests_until_us
                && script.elapsed_us(process) < RESTING_US_MAX
                && script.ending(process).is_none()
        };
        let place = (self.queue.iter()).position(|long| !(may_rest && rests(long)));
        if std::mem::replace(&mut self.are_resting, place.is_none()) {
            // A rest earns no longer slice.
            self.suspended_us = now_us;
        }
        let place = place?;
        let slice_us = match now_us.saturating_sub(self.suspended_us) {
            waited_us @ WAIT_US_MAX.. => SLICE_US_MAX.min(waited_us),
            _ if has_replies => return None,
            waited_us if has_waiters => SLICE_US_MIN.max(waited_us),
            _ => SLICE_US_MIN,
        };
        Some((self.queue.remove(place)?, slice_us))
    }
}

/// Whether it is known that the client may still execute the commands of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rights {
    Unchecked,
    /// It is this node's part of a queue that was divided.
    CheckedOnData,
    /// By another node.
    Checked,
}
