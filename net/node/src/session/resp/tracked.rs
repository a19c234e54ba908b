//! The session's part in client-side caching; see `crate::push::tracking`.

use fulmar_commands::table::{CommandId, CommandSpec, Flags, Scope, lookup};
use fulmar_protocol::command::Argv;
use fulmar_shard::StagedChain;

use super::RespSession;
use crate::request::{Command, Context};
use crate::shards::dispatch::Outcome;

/// The most keys that were read at other nodes and have no reply yet; further commands wait.
const FOREIGN_KEYS_MAX: usize = 1_024;

impl RespSession {
    /// A command has ended, executed or not. CLIENT CACHING applies to the command or transaction after it.
    pub(super) fn end_choice(&mut self, spec: Option<&CommandSpec>) {
        let is_about_client = spec.is_some_and(|spec| spec.name.starts_with("client|"));
        self.client.tracking.is_choice_given &= is_about_client || self.transaction.is_open();
    }

    /// A command of a client with tracking was executed.
    pub(super) fn end_tracked(&mut self, spec: &CommandSpec, context: &mut Context<'_, '_>) {
        self.end_choice(Some(spec));
        // Messages about its own writes come after the reply, and before the next command.
        self.take_pushes(context.output);
    }

    /// Handles a command that this node does not execute alone; `None` if it does.
    ///
    /// Other nodes do not report changes of their keys to this one. So the client is told that what it read
    /// there is outdated, as soon as it has the reply.
    pub(super) fn run_remote_tracked(
        &mut self,
        spec: &'static CommandSpec,
        command: &Command<'_>,
        argv: &Argv<'_>,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Option<Outcome> {
        if self.foreign_keys.len() >= FOREIGN_KEYS_MAX {
            return Some(Outcome::Wait);
        }
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        let mut add = |spec: &CommandSpec, args: &[&[u8]]| {
            if spec.flags.contains(Flags::READONLY) || spec.scope == Scope::Script {
                keys.extend(spec.keys_in(args).map(Into::into));
            }
        };
        add(spec, argv.args);
        if spec.id == CommandId::EXEC {
            self.transaction.visit_queue(|args| {
                if let Ok(spec) = lookup(args) {
                    add(spec, args);
                }
            });
        }
        let pending_count = context.output.pending_count();
        let outcome = self.run_remote(spec, command, argv, chains, context)?;
        let is_sent = context.output.pending_count() > pending_count || self.gather.is_some();
        if outcome == Outcome::Done {
            if is_sent && self.client.tracking.is_next_kept() {
                self.foreign_keys.append(&mut keys);
            }
            self.end_tracked(spec, context);
        }
        Some(outcome)
    }

    /// Tells its client that the values from other nodes are outdated, once it has all of them.
    pub(super) fn invalidate_foreign_keys(&mut self, context: &mut Context<'_, '_>) {
        if context.output.pending_count() == 0 && self.gather.is_none() {
            let keys = std::mem::take(&mut self.foreign_keys);
            let tracking = &context.dispatcher.process().tracking;
            tracking.invalidate(self.client.id, Some(&keys));
        }
    }
}
