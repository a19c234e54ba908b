//! SHARE SET, DEL and LIST. The reply to a change waits until it is on the disk, and at all members that are heard.

use fulmar_cluster::{FormatLevel, Time};
use fulmar_commands::table::CommandId;
use fulmar_protocol::CommandError;

use super::news::{SAVE_MS_MAX, SHARE_PROPOSED, SHARES};
use super::overview::reply_json;
use crate::config::share_rule::ShareRule;
use crate::dispatch::fanout::Broadcast;
use crate::dispatch::halt::{Attempt, Event};
use crate::forward::forwards::Reply;
use crate::forward::node_request::NodeRequest;
use crate::request::{Client, Context, Job};
use crate::wire::form::ReplyForm;

pub(super) const SET: CommandId = CommandId::named("share|set");
pub(super) const DEL: CommandId = CommandId::named("share|del");
pub(super) const LIST: CommandId = CommandId::named("share|list");

/// Asks the other members first, since their memory and their configured rules may differ.
struct Proposal {
    rule: ShareRule,
    asked: Broadcast,
    objection: Option<CommandError>,
}

struct Change {
    /// `None` for SET.
    has_deleted: Option<bool>,
    told: Broadcast,
    deadline: Time,
}

struct List;

pub(super) fn begin_set(
    args: &[&[u8]],
    _: &Client,
    context: &mut Context<'_, '_>,
) -> Attempt<Box<dyn Job>> {
    let (process, mut rule) = (
        context.dispatcher.process(),
        ShareRule::parse(&args[2..]).map_err(|reason| refusal(&reason))?,
    );
    for database in &rule.databases {
        process
            .databases()
            .find(database.0.into(), "A share of a DB")?;
    }
    if context.dispatcher.nodes().is_some() && context.dispatcher.view().is_none() {
        return Err(CommandError::ClusterDown.into());
    }
    let level = if rule.is_confirmed {
        FormatLevel::CONFIRMATIONS
    } else {
        FormatLevel::SHARES
    };
    if context
        .dispatcher
        .nodes()
        .is_some_and(|nodes| nodes.format_level() < level)
    {
        let reason = match rule.is_confirmed {
            true => "CONFIRM needs a cluster of format level 4; finish its upgrade first",
            false => "shares need a cluster of format level 3; finish its upgrade first",
        };
        return Err(refusal(reason).into());
    }
    rule.check_replicas(
        context
            .dispatcher
            .view()
            .map(|view| view.topology().replicas_wanted()),
    )
    .map_err(|reason| refusal(&reason))?;
    if rule.is_confirmed && rule.since.is_none() {
        let old = process
            .shares
            .all()
            .into_iter()
            .find(|old| old.name == rule.name && old.is_confirmed);
        rule.since = old.map_or_else(|| Some(context.dispatcher.epoch().0), |old| old.since);
    }
    process
        .check_share(&rule)
        .map_err(|reason| refusal(&reason))?;
    let asked = tell(SHARE_PROPOSED, &rule.to_string(), context);
    Ok(Box::new(Proposal {
        rule,
        asked,
        objection: None,
    }))
}

#[expect(clippy::unnecessary_wraps, reason = "all jobs begin alike")]
pub(super) fn begin_del(
    args: &[&[u8]],
    _: &Client,
    context: &mut Context<'_, '_>,
) -> Attempt<Box<dyn Job>> {
    Ok(Change::announce(
        Some(context.dispatcher.process().delete_share(args[2])),
        context,
    ))
}

#[expect(clippy::unnecessary_wraps, reason = "all jobs begin alike")]
pub(super) fn begin_list(
    _: &[&[u8]],
    _: &Client,
    _: &mut Context<'_, '_>,
) -> Attempt<Box<dyn Job>> {
    Ok(Box::new(List))
}

fn refusal(reason: &str) -> CommandError {
    CommandError::script(format!("ERR {reason}"))
}

fn tell(kind: &[u8], text: &str, context: &mut Context<'_, '_>) -> Broadcast {
    let text = text.as_bytes();
    context
        .dispatcher
        .broadcast(context.id, &[NodeRequest::News { kind, text }], |_| true)
}

impl Job for Proposal {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if !self.asked.is_complete() {
            return Err(Event::Reply.into());
        }
        self.objection.take().map_or(Ok(()), Err)?;
        context
            .dispatcher
            .process()
            .set_share(&self.rule)
            .map_err(|reason| refusal(&reason))?;
        client.begin(Change::announce(None, context), form);
        Ok(())
    }

    fn handle_reply(&mut self, part: usize, reply: Reply) {
        if self.asked.accept(part)
            && let Reply::Bytes(bytes) = reply
            && let Some(reason) = bytes.strip_prefix(b"-ERR ")
        {
            self.objection = Some(refusal(String::from_utf8_lossy(reason).trim_end()));
        }
    }
}

impl Change {
    fn announce(has_deleted: Option<bool>, context: &mut Context<'_, '_>) -> Box<Self> {
        let text = context.dispatcher.process().shares.text_for_nodes();

        Box::new(Self {
            has_deleted,
            told: tell(SHARES, &text, context),
            deadline: context.now().plus_ms(SAVE_MS_MAX),
        })
    }
}

impl Job for Change {
    fn step(&mut self, _: &mut Client, form: ReplyForm, context: &mut Context<'_, '_>) -> Attempt {
        let process = context.dispatcher.process();
        process.budget.settle(context.tokens);
        match process.shares.saved() {
            _ if !self.told.is_complete() => return Err(Event::Reply.into()),
            None if context.now() < self.deadline => return Err(Event::File.into()),
            saved => saved
                .unwrap_or_else(|| Err("the disk is too slow".into()))
                .map_err(|error| {
                    refusal(&format!(
                        "the change is in effect, but this node has not saved it: {error}"
                    ))
                })?,
        }
        match self.has_deleted {
            Some(has_deleted) => context.reply(DEL, form, |sink| sink.integer(has_deleted.into())),
            None => context.reply(SET, form, |sink| sink.ok()),
        }
        Ok(())
    }

    fn handle_reply(&mut self, part: usize, _: Reply) {
        self.told.accept(part);
    }
}

impl Job for List {
    fn step(&mut self, _: &mut Client, form: ReplyForm, context: &mut Context<'_, '_>) -> Attempt {
        let all = crate::report::shares::list(context.dispatcher.process());
        context.reply(LIST, form, |sink| reply_json(&all, sink));
        Ok(())
    }
}
