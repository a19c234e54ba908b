//! PREFIXES, OVERVIEW and their pages, which ask all nodes. One that does not answer is counted as missing.

use std::sync::Arc;

use fulmar_commands::acl::User;
use fulmar_commands::table::CommandId;
use fulmar_protocol::http::{ContentType, Encoder, Status};
use fulmar_protocol::resp::{Token, next_token};
use fulmar_protocol::{CommandError, ReplySink};
use serde_json::Value;

use crate::admin::NodeHandle;
use crate::dispatch::fanout::Broadcast;
use crate::dispatch::halt::{Attempt, Event};
use crate::forward::forwards::Reply;
use crate::forward::node_request::NodeRequest;
use crate::report::overview::Overview;
use crate::request::{Client, Context, Job};
use crate::wire::form::ReplyForm;

pub(crate) struct Collector {
    user: Arc<User>,
    /// Otherwise only the keys are shown.
    is_overview: bool,
    sum: Overview,
    asked: Broadcast,
    /// The members that have not answered.
    missing_count: usize,
}

pub(super) fn begin(
    args: &[&[u8]],
    client: &Client,
    context: &mut Context<'_, '_>,
) -> Attempt<Box<dyn Job>> {
    let is_local = match args {
        [_] => false,
        [_, scope] if scope.eq_ignore_ascii_case(b"LOCAL") => true,
        _ => return Err(CommandError::Syntax.into()),
    };
    let is_overview = args[0].eq_ignore_ascii_case(b"OVERVIEW");
    let user = client.state.user.clone();
    Ok(Collector::new(is_overview, is_local, user, context))
}

impl Collector {
    pub(crate) fn new(
        is_overview: bool,
        is_local: bool,
        user: Arc<User>,
        context: &mut Context<'_, '_>,
    ) -> Box<Self> {
        let view = context.dispatcher.view().filter(|_| !is_local);
        let missing_count = view.map_or(0, |view| view.other_members().count());
        Box::new(Self {
            user,
            is_overview,
            missing_count,
            sum: Overview::of(context.dispatcher.process()),
            asked: context
                .dispatcher
                .broadcast(context.id, &[NodeRequest::Overview], |_| !is_local),
        })
    }
}

impl Job for Collector {
    fn step(&mut self, _: &mut Client, form: ReplyForm, context: &mut Context<'_, '_>) -> Attempt {
        if !self.asked.is_complete() {
            return Err(Event::Reply.into());
        }
        let mut shown = match self.is_overview {
            true => self.sum.show_all(&self.user),
            false => self.sum.show_keys(&self.user),
        };
        shown["missing_nodes"] = self.missing_count.into();
        shown["sampling"] = context
            .dispatcher
            .process()
            .config
            .prefix_separators
            .is_some()
            .into();
        let mut node = NodeHandle::new(context.dispatcher, None);
        if let Some(view) = node
            .cluster()
            .filter(|_| self.is_overview && self.user.may(&[b"CLUSTER", b"STATUS"]))
        {
            let status = view.status_text(&node.progress(context.dispatcher.now()));
            shown["cluster"] = serde_json::from_str(&status).expect("it was written as JSON");
            shown["risks"] = crate::report::risks::risks(&shown).into();
        }
        match (form, self.is_overview) {
            (ReplyForm::Http(form), _) => Encoder::new(form, context.output.writer()).page(
                Status::Ok,
                ContentType::Json,
                shown.to_string().as_bytes(),
            ),
            (_, true) => context.reply(CommandId::OVERVIEW, form, |sink| {
                sink.verbatim(&shown.to_string());
            }),
            (_, false) => context.reply(CommandId::PREFIXES, form, |sink| reply_json(&shown, sink)),
        }
        Ok(())
    }

    fn handle_reply(&mut self, part: usize, reply: Reply) {
        if self.asked.accept(part)
            && let Reply::Bytes(bytes) = reply
            && let Some(Token::Bulk(text)) = next_token(&mut &bytes[..])
            && let Some(overview) = Overview::decode(text)
        {
            self.sum.add(overview);
            self.missing_count -= 1;
        }
    }
}

pub(super) fn reply_json(value: &Value, reply: &mut dyn ReplySink) {
    match value {
        Value::Null => reply.null(),
        Value::Bool(value) => reply.boolean(*value),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => reply.integer(integer),
            None => reply.double(&number.to_string()),
        },
        Value::String(text) => reply.bulk(text.as_bytes()),
        Value::Array(values) => {
            reply.array(values.len());
            values.iter().for_each(|one| reply_json(one, reply));
        }
        Value::Object(fields) => {
            reply.map(fields.len());
            for (name, value) in fields {
                reply.bulk(name.as_bytes());
                reply_json(value, reply);
            }
        }
    }
}
