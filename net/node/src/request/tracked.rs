//! A request's part in client-side caching; see `crate::push::tracking`.
//!
//! Other nodes do not report changes of their keys to this one. So a client is told that what it read there is outdated,
//! as soon as it has the reply.

use fulmar_commands::table::{CommandId, CommandSpec, Flags, Scope};

use super::{Client, Context};
use crate::dispatch::halt::{Attempt, Event};
use crate::script::CoreScripts;
use crate::wire::output::Output;

/// Further commands wait once so many keys and later forwarded commands have been noted, so that an invalidation is not put off.
const FOREIGN_COUNT_MAX: usize = 1_024;

/// What a client that tracks keys has read at other nodes, until it has the replies.
#[derive(Default)]
pub(super) struct ForeignReads {
    keys: Vec<Box<[u8]>>,
    /// A script may have read other keys than these.
    has_undeclared: bool,
    /// The commands that were forwarded since the first of them.
    commands_count: usize,
}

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
        let has_room =
            |reads: &ForeignReads| reads.keys.len() + reads.commands_count < FOREIGN_COUNT_MAX;
        match self.foreign_reads.as_deref().is_none_or(has_room) {
            true => Ok(()),
            false if output.pending_count() > 0 => Err(Event::Reply.into()),
            false => Err(Event::Turn.into()),
        }
    }

    /// A command goes to other nodes. `is_asked`: it follows CLIENT CACHING or TRACKING in a queue.
    pub(super) fn note_foreign_keys(
        &mut self,
        (spec, args): (&'static CommandSpec, &[&[u8]]),
        is_asked: bool,
        scripts: &CoreScripts<'_>,
    ) {
        let is_script = spec.scope == Scope::Script;
        let only_reads = spec.flags.contains(Flags::READONLY);
        if (only_reads || is_script) && (is_asked || self.state.tracking.is_next_kept()) {
            let noted = self.foreign_reads.get_or_insert_default();
            noted.keys.extend(spec.keys_in(args).map(Into::into));
            // No client keeps the result of a script that may write.
            noted.has_undeclared |=
                is_script && only_reads && !scripts.uses_only_declared_keys(spec, args);
        } else if let Some(noted) = &mut self.foreign_reads {
            noted.commands_count += 1;
        }
    }

    /// Tells it that the values from other nodes are outdated, once it has all of them.
    #[inline]
    pub(crate) fn invalidate_foreign_keys(&mut self, context: &Context<'_, '_>) {
        if self.foreign_reads.is_some()
            && context.output.pending_count() == 0
            && !self.is_gathering()
            && let Some(mut reads) = self.foreign_reads.take()
            && (reads.has_undeclared || !reads.keys.is_empty())
        {
            reads.keys.sort_unstable();
            reads.keys.dedup();
            let keys = (!reads.has_undeclared).then_some(&reads.keys[..]);
            (context.dispatcher.process().tracking).invalidate(self.state.id, keys);
        }
    }
}
