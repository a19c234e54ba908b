//! The scripts of a core that run over several turns.
//!
//! Each keeps the tokens of its shards, so it stays atomic, and the place of its reply. Meanwhile the core
//! serves all commands that need other shards or none, and takes part in its cluster.

use fulmar_protocol::command::table::CommandId;
use fulmar_shard::session::ClientState;

use super::{Dispatcher, with_sink};
use crate::backend::ConnectionId;
use crate::latency_monitor::clock_us;
use crate::message::ReplyForm;
use crate::output::ReplyId;
use crate::pending::Pending;
use crate::replies::Replies;
use crate::script::{SLICE_US_MAX, Suspended};
use crate::token::Tokens;

/// The most long scripts of a core. Further scripts wait.
pub(crate) const LONG_SCRIPTS_MAX: usize = 4;
/// Less than a sleeping core needs to wake up.
const SLICE_US_MIN: u64 = 10;
/// How long other work takes priority over scripts.
const WAIT_US_MAX: u64 = 500;

pub(crate) struct LongScript<'n> {
    pub(crate) script: Suspended,
    pub(crate) tokens: Tokens<'n>,
    /// The client, if its user may not do everything.
    pub(crate) client: Option<ClientState>,
    pub(crate) origin: Origin,
    /// When its last time slice ended.
    pub(crate) suspended_us: u64,
}

/// The command that started a script, and the destination of its reply.
pub(crate) struct Origin {
    pub(crate) id: CommandId,
    pub(crate) args: Pending,
    pub(crate) connection: ConnectionId,
    pub(crate) reply_id: ReplyId,
    pub(crate) form: ReplyForm,
}

impl Dispatcher<'_> {
    /// Gives the next long script a time slice. If it ends, returns its reply and its time in microseconds.
    ///
    /// A core without other work gives the shortest slices, so that new requests hardly wait. A busy one gives
    /// its scripts half of its time.
    pub(crate) fn resume_script(
        &mut self,
        has_replies: bool,
        has_waiters: bool,
    ) -> Option<(Origin, Replies, u64)> {
        let suspended_us = self.long_scripts.back()?.suspended_us;
        let slice_us = match clock_us().saturating_sub(suspended_us) {
            waited_us @ WAIT_US_MAX.. => SLICE_US_MAX.min(waited_us),
            _ if has_replies => return None,
            waited_us if has_waiters => SLICE_US_MIN.max(waited_us),
            _ => SLICE_US_MIN,
        };
        let mut long = self.long_scripts.pop_front()?;
        let mut shards = self.shards(&mut long.tokens, long.client.as_ref());
        let mut replies = Replies::default();
        let executed = with_sink(long.origin.form, &mut replies, |sink| {
            long.script.resume(slice_us, &[], &mut shards, sink)
        });
        let Some(executed) = executed else {
            long.suspended_us = clock_us();
            self.long_scripts.push_back(long);
            return None;
        };
        if self.nodes.is_some() {
            long.tokens
                .held()
                .for_each(|shard| self.note_written(shard));
        }
        self.count(long.origin.id, executed);
        let us = long.script.elapsed_us();
        long.script.finish();
        Some((long.origin, replies, us))
    }
}
