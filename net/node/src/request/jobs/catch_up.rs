//! Fetches the cluster's users, shares and libraries before a command edits them.
//!
//! The latest edit wins at all nodes. So a node that has just started or stalled would replace the changes that it has
//! missed, and could bring back a revoked password. A node that reaches nobody goes on with what it knows.

use fulmar_cluster::Time;
use fulmar_cluster::coordinator::timing::PAUSE_MS;
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_protocol::resp::{Token, next_token};

use super::news;
use super::retry::Retry;
use crate::dispatch::Dispatcher;
use crate::dispatch::fanout::Broadcast;
use crate::dispatch::halt::{Attempt, Event};
use crate::forward::forwards::Reply;
use crate::forward::patience::LAST_CHANCE_MS;
use crate::request::{Client, Context, Job, Request};
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

const EDITS: [CommandId; 9] = [
    CommandId::named("acl|setuser"),
    CommandId::named("acl|deluser"),
    CommandId::named("acl|load"),
    super::shares::SET,
    super::shares::DEL,
    CommandId::named("function|load"),
    CommandId::named("function|restore"),
    CommandId::named("function|delete"),
    CommandId::named("function|flush"),
];
const CONFIG_SET: CommandId = CommandId::named("config|set");
/// How long a command waits for its node to become a member, and for the answers. That counts as a wait for the cluster.
const WAIT_MS_MAX: u64 = 2_000;

struct CatchUp {
    spec: &'static CommandSpec,
    args: Pending,
    deadline: Time,
    asked: Option<Broadcast>,
    answers: Vec<Vec<u8>>,
}

impl Client {
    /// Begins to catch up before a command; false if that is not needed.
    #[inline(never)]
    pub(crate) fn begin_catch_up(
        &mut self,
        request: &Request<'_, '_>,
        context: &Context<'_, '_>,
    ) -> bool {
        let (spec, args, now) = (request.spec, request.argv.args, context.now());
        let is_needed = context.dispatcher.nodes().is_some()
            && now >= context.dispatcher.caught_up_until
            && (EDITS.contains(&spec.id)
                || spec.id == CONFIG_SET && news::sets_parameter(&args[2..], b"requirepass"));
        if is_needed {
            let job = CatchUp {
                spec,
                args: Pending::of(args),
                deadline: (context.waits_since().plus_ms(WAIT_MS_MAX))
                    .max(now.plus_ms(LAST_CHANCE_MS)),
                asked: None,
                answers: Vec::new(),
            };
            self.begin(Box::new(job), request.form);
        }
        is_needed
    }
}

/// Whether the node can be expected to reach the other members soon, but does not yet.
fn is_joining(dispatcher: &Dispatcher<'_>) -> bool {
    let process = dispatcher.process();
    (process.cluster.as_ref()).is_some_and(|shared| !shared.serving().executes(false))
        && !process.is_draining()
        && dispatcher.not_joined_in != Some(dispatcher.epoch())
}

impl Job for CatchUp {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let has_time = context.now() < self.deadline;
        if self.asked.is_none() && is_joining(context.dispatcher) {
            if has_time {
                return Err(Event::Cluster.into());
            }
            context.dispatcher.not_joined_in = Some(context.dispatcher.epoch());
        }
        let asked = (self.asked).get_or_insert_with(|| news::ask_for_records(context));
        for answer in self.answers.drain(..) {
            if let Some(Token::Bulk(text)) = next_token(&mut &answer[..]) {
                news::take_records(text, context);
            }
        }
        if has_time && !asked.is_complete() {
            return Err(Event::Cluster.into());
        }
        context.dispatcher.caught_up_until = context.now().plus_ms(PAUSE_MS);
        // The client may just have lost its rights.
        client.state.is_closing |= !client.renew(context.dispatcher);
        if !client.state.is_closing {
            let args = std::mem::take(&mut self.args);
            client.begin(Retry::new(self.spec, args, Event::Turn), form);
        }
        Ok(())
    }

    fn handle_reply(&mut self, part: usize, reply: Reply) {
        if (self.asked.as_mut()).is_some_and(|asked| asked.accept(part))
            && let Reply::Bytes(bytes) = reply
        {
            self.answers.push(bytes);
        }
    }

    fn heap_bytes(&self) -> usize {
        self.args.heap_bytes() + self.answers.iter().map(Vec::len).sum::<usize>()
    }
}
