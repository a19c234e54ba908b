//! A request's part in client-side caching; see `crate::push::tracking`.
//!
//! Other nodes do not report changes of their keys to this one. So a client is told that what it read there is outdated,
//! as soon as it has the reply.

use fulmar_commands::table::{CommandId, CommandSpec, Flags, Scope};

use super::{Client, Context};
use crate::dispatch::halt::{Attempt, Event};
use crate::wire::output::Output;

/// The most keys that were read at other nodes and have no reply yet; further commands wait.
const FOREIGN_KEYS_MAX: usize = 1_024;

impl Client {
    /// A command has ended, executed or not. CLIENT CACHING applies to the command or transaction after it.
    pub(super) fn end_choice(&mut self, spec: Option<&CommandSpec>) {
        let is_about_client = spec.is_some_and(|spec| spec.name.starts_with("client|"));
        self.state.tracking.is_choice_given &= is_about_client || self.transaction.is_open();
    }

    /// A request has ended. Messages about its own writes come after its reply, and before the next one.
    pub(super) fn end_tracked(&mut self, output: &mut Output) {
        self.end_choice(self.state.last_command.map(CommandId::spec));
        if self.has_pushes() {
            self.take_pushes(output, usize::MAX);
        }
    }

    pub(super) fn require_room_for_foreign_keys(&self, output: &Output) -> Attempt {
        match self.foreign_keys.len() < FOREIGN_KEYS_MAX {
            true => Ok(()),
            false if output.pending_count() > 0 => Err(Event::Reply.into()),
            false => Err(Event::Turn.into()),
        }
    }

    /// A command goes to other nodes. `is_asked`: it follows CLIENT CACHING or TRACKING in a queue.
    pub(super) fn note_foreign_keys(&mut self, spec: &CommandSpec, args: &[&[u8]], is_asked: bool) {
        let reads = spec.flags.contains(Flags::READONLY) || spec.scope == Scope::Script;
        if reads && (is_asked || self.state.tracking.is_next_kept()) {
            self.foreign_keys.extend(spec.keys_in(args).map(Into::into));
        }
    }

    /// Tells it that the values from other nodes are outdated, once it has all of them.
    #[inline]
    pub(crate) fn invalidate_foreign_keys(&mut self, context: &Context<'_, '_>) {
        if !self.foreign_keys.is_empty()
            && context.output.pending_count() == 0
            && !self.is_gathering()
        {
            let mut keys = std::mem::take(&mut self.foreign_keys);
            keys.sort_unstable();
            keys.dedup();
            (context.dispatcher.process().tracking).invalidate(self.state.id, Some(&keys));
        }
    }
}
