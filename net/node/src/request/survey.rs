//! PREFIXES, OVERVIEW and their pages, which ask all nodes. One that does not answer is counted as missing.

use std::sync::Arc;

use fulmar_commands::acl::User;
use fulmar_commands::table::CommandId;
use fulmar_protocol::ReplySink;
use fulmar_protocol::http::{ContentType, Encoder, Status};
use fulmar_protocol::resp::{Token, next_token};
use serde_json::Value;

use super::news::send_to_members;
use super::pending::Pending;
use super::waiting::Work;
use super::{Attempt, Client, Context, Event};
use crate::admin::Node;
use crate::admin::info_view::InfoView;
use crate::forward::forwards::Reply;
use crate::shards::message::ReplyForm;
use crate::stats::overview::Overview;

/// The command between nodes, whose reply is an [`Overview`].
pub(crate) const NAME: &[u8] = b"SURVEY";

pub(super) struct Survey {
    user: Arc<User>,
    is_overview: bool,
    sum: Overview,
    /// The number of its requests, and how many are open.
    part: usize,
    asked_count: usize,
    /// Members whose answers it lacks.
    missing_count: usize,
}

impl Survey {
    pub(super) fn answered(&mut self, part: usize, reply: &Reply) {
        if part != self.part {
            return;
        }
        self.asked_count -= 1;
        if let Reply::Bytes(bytes) = reply
            && let Some(Token::Bulk(text)) = next_token(&mut &bytes[..])
            && let Ok(overview) = serde_json::from_slice(text)
        {
            self.sum.add(overview);
            self.missing_count -= 1;
        }
    }
}

impl Client {
    /// It goes on with [`resume`](Self::resume).
    pub(crate) fn begin_survey(
        &mut self,
        (is_overview, is_local): (bool, bool),
        user: Arc<User>,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) {
        self.parts_count += 1;
        let view = context
            .dispatcher
            .nodes()
            .and_then(|nodes| nodes.view())
            .filter(|_| !is_local);
        let missing_count = view.map_or(0, |view| {
            view.topology()
                .members()
                .iter()
                .filter(|one| one.id != view.own())
                .count()
        });
        let (request, to) = ([Pending::of(&[NAME])], (context.id, self.parts_count));
        let survey = Survey {
            user,
            is_overview,
            sum: Overview::of(context.dispatcher.process()),
            part: self.parts_count,
            asked_count: send_to_members(&request, |_| !is_local, to, context.dispatcher),
            missing_count,
        };
        self.begin(Work::Survey(Box::new(survey)), form);
    }
}

pub(super) fn finish(survey: &Survey, form: ReplyForm, context: &mut Context<'_, '_>) -> Attempt {
    if survey.asked_count > 0 {
        return Err(Event::Reply.into());
    }
    let mut shown = match survey.is_overview {
        true => survey.sum.show_all(&survey.user),
        false => survey.sum.show_keys(&survey.user),
    };
    shown["missing_nodes"] = survey.missing_count.into();
    shown["sampling"] = context
        .dispatcher
        .process()
        .config
        .prefix_separators
        .is_some()
        .into();
    let mut node = InfoView::new(context.dispatcher, None);
    if let Some(view) = node
        .cluster()
        .filter(|_| survey.is_overview && survey.user.may(&[b"CLUSTER", b"STATUS"]))
    {
        let status = view.status_text(&node.progress(context.dispatcher.now()));
        shown["cluster"] = serde_json::from_str(&status).expect("it was written as JSON");
        shown["risks"] = crate::stats::risks::risks(&shown).into();
    }
    match (form, survey.is_overview) {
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

fn reply_json(value: &Value, reply: &mut dyn ReplySink) {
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
