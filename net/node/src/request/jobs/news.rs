//! What a command changes for the whole cluster: users, shares, scripts, libraries, and keyspace events.
//!
//! It is executed here and then sent to the other members as `NEWS kind text`, which no client can send. Its reply is held
//! until those that are heard have answered, so the change holds everywhere once a client knows of it. A change of users
//! is on this node's disk by then. A member that misses it gets the users, the shares, the libraries, the events and the subscriptions later, and a script with the command that needs it. Nodes of earlier
//! releases answer with an error.

use fulmar_cluster::{FormatLevel, NodeId, Time};
use fulmar_commands::server::{
    ClusterCommand, ConnectionCommand, FunctionCommand, PubSubCommand, ScriptCommand,
};
use fulmar_protocol::CommandError;
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_script::Digest;
use fulmar_shard::{DelayedFlush, KeyEventClasses};

use crate::admin::NodeHandle;
use crate::client::registry::Registration;
use crate::dispatch::Dispatcher;
use crate::dispatch::fanout::Broadcast;
use crate::dispatch::halt::{Attempt, Event};
use crate::forward::forwards::Reply;
use crate::forward::node_request::NodeRequest;
use crate::host::ConnectionId;
use crate::locks::lock;
use crate::push::pubsub::names_key_events;
use crate::request::{Client, Context, Job};
use crate::shards::token::Tokens;
use crate::wire::form::ReplyForm;

/// One of the kinds below, and its text.
pub(crate) type News = (&'static [u8], Vec<u8>);

/// Records of users.
const USERS: &[u8] = b"users";
/// Records of shares.
pub(super) const SHARES: &[u8] = b"shares";
/// The rule of a SHARE SET. It changes nothing yet, but a node that could not keep it answers with an error.
pub(super) const SHARE_PROPOSED: &[u8] = b"share-proposed";
/// The text of SCRIPT LOAD.
const SCRIPT: &[u8] = b"script";
const NO_SCRIPTS: &[u8] = b"no-scripts";
/// Records of libraries. Now and then a node offers their summary, and one that has another asks for them.
const LIBRARIES: &[u8] = b"libraries";
const LIBRARIES_OFFERED: &[u8] = b"libraries-offered";
const LIBRARIES_WANTED: &[u8] = b"libraries-wanted";
/// `notify-keyspace-events`.
const EVENTS: &[u8] = b"events";
/// The same for a member that has joined or restarted since. It keeps a setting of its own.
const EVENTS_OFFERED: &[u8] = b"events-offered";
/// Replaces both from format level 4 on. It has the time of the change, so that the latest wins at all members.
const EVENTS_DATED: &[u8] = b"events-dated";
/// The sender has plain subscribers to keyspace events of these classes.
const LISTENING: &[u8] = b"listening";
/// The last `flush_all`, for members that have missed it.
const FLUSH: &[u8] = b"flush";
/// A kind among [`RECORDS`], and the digest of the sender's records. If the receiver has others, it replies with them.
const RECORDS_WANTED: &[u8] = b"records-wanted";

/// The kinds of news of which the latest change wins.
const RECORDS: [&[u8]; 3] = [USERS, SHARES, LIBRARIES];
/// The longest text with records.
const USERS_BYTES_MAX: usize = 1 << 20;
/// How long a reply waits until its change is on the disk.
pub(super) const SAVE_MS_MAX: u64 = 5_000;

/// Adds the news of a command that has succeeded. `users_changes` is the number of this node's changes before it.
pub(crate) fn news_of(
    command: &ConnectionCommand<'_>,
    client: &Registration,
    users_changes: u64,
    dispatcher: &Dispatcher<'_>,
    news: &mut Vec<News>,
) {
    let process = dispatcher.process();
    let mut add = |kind, text: &[u8]| news.push((kind, text.to_vec()));
    if process.access.own_changes() != users_changes {
        (process.access.texts(USERS_BYTES_MAX).iter()).for_each(|text| add(USERS, text));
    }
    if let ConnectionCommand::Function(
        FunctionCommand::Load { .. }
        | FunctionCommand::Restore { .. }
        | FunctionCommand::Delete { .. }
        | FunctionCommand::Flush,
    ) = command
    {
        add(LIBRARIES, &dispatcher.scripts.library_records());
    }
    let classes = || process.key_events.classes().to_bits().to_le_bytes();
    let wants_events = match *command {
        ConnectionCommand::PubSub(PubSubCommand::Subscribe { kind, names }) => {
            names.iter().any(|name| names_key_events(kind, name))
        }
        ConnectionCommand::Cluster(ClusterCommand::Plain) => {
            lock(&client.names).any(names_key_events)
        }
        _ => false,
    };
    if wants_events && client.gets_all_events(dispatcher.is_whole()) {
        process.key_events.add_plain_subscriber(client);
        add(LISTENING, &classes());
    }
    // A client that knows the map sends such commands to each node itself.
    if !client.is_plain() {
        return;
    }
    match *command {
        ConnectionCommand::Script(ScriptCommand::Load { text }) => add(SCRIPT, text),
        ConnectionCommand::Script(ScriptCommand::Flush) => add(NO_SCRIPTS, b""),
        ConnectionCommand::ConfigSet { pairs } if sets_key_events(pairs) => {
            let mut known = lock(&process.key_events.of_cluster);
            // Later than the setting that it replaces, even if the clocks disagree.
            let earliest = known.map_or(0, |(_, ms)| ms.saturating_add(1));
            let unix_ms = earliest.max(dispatcher.now().unix_ms.max(0).cast_unsigned());
            let setting = *known.insert((process.key_events.classes(), unix_ms));
            drop(known);
            let (kind, text) = events_news(EVENTS, setting, dispatcher);
            add(kind, &text);
            if process.key_events.has_plain_subscribers() {
                add(LISTENING, &classes());
            }
        }
        _ => {}
    }
}

/// The news of a setting: dated if all members understand that, and otherwise of the kind `undated`.
fn events_news(
    undated: &'static [u8],
    (classes, unix_ms): (KeyEventClasses, u64),
    dispatcher: &Dispatcher<'_>,
) -> News {
    let (bits, view) = (classes.to_bits().to_le_bytes(), dispatcher.view());
    match view.is_some_and(|view| view.topology().format_level() >= FormatLevel::DATED_NEWS) {
        true => (EVENTS_DATED, [&bits[..], &unix_ms.to_le_bytes()].concat()),
        false => (undated, bits.to_vec()),
    }
}

/// Whether these arguments of CONFIG SET select keyspace events.
pub(crate) fn sets_key_events(pairs: &[&[u8]]) -> bool {
    sets_parameter(pairs, b"notify-keyspace-events")
}

pub(super) fn sets_parameter(pairs: &[&[u8]], name: &[u8]) -> bool {
    (pairs.iter().step_by(2)).any(|one| one.eq_ignore_ascii_case(name))
}

/// This node's reply to the news of another, unless that is OK.
pub(crate) fn reply_to(
    kind: &[u8],
    text: &[u8],
    dispatcher: &Dispatcher<'_>,
) -> Option<Result<Vec<u8>, CommandError>> {
    match kind {
        SHARE_PROPOSED => {
            let rule = str::from_utf8(text).ok()?.parse().ok()?;
            let reason = dispatcher.process().check_share(&rule).err()?;
            let text = format!("ERR on another node, {reason}");
            Some(Err(CommandError::script(text)))
        }
        RECORDS_WANTED => {
            let (kind, _) = split_kind(text)?;
            let records = records(kind, dispatcher);
            (summary(kind, &records) != text).then(|| Ok([kind, b" ", &records].concat()))
        }
        _ => None,
    }
}

/// Asks the members that are heard for their records. A reply that is a string is for [`take_records`].
pub(super) fn ask_for_records(context: &mut Context<'_, '_>) -> Broadcast {
    let texts = RECORDS.map(|kind| summary(kind, &records(kind, context.dispatcher)));
    let requests = texts.each_ref().map(|text| NodeRequest::News {
        kind: RECORDS_WANTED,
        text,
    });
    (context.dispatcher).broadcast(context.id, &requests, |_| true)
}

pub(super) fn take_records(reply: &[u8], context: &mut Context<'_, '_>) {
    if let Some((kind, records)) = split_kind(reply) {
        merge(kind, records, context);
    }
}

fn records(kind: &[u8], dispatcher: &Dispatcher<'_>) -> Vec<u8> {
    match kind {
        USERS => dispatcher.process().access.texts(USERS_BYTES_MAX).concat(),
        SHARES => dispatcher.process().shares.text_for_nodes().into(),
        LIBRARIES => dispatcher.scripts.library_records(),
        _ => Vec::new(),
    }
}

/// Takes the newer ones among another node's records.
fn merge(kind: &[u8], records: &[u8], context: &mut Context<'_, '_>) {
    let process = context.dispatcher.process();
    match kind {
        USERS => {
            process.access.merge(records);
            process.clients.kill_revoked(&process.access.users());
        }
        SHARES => {
            process.merge_shares(records);
            process.budget.settle(context.tokens);
        }
        LIBRARIES => context.dispatcher.scripts.merge_libraries(records),
        _ => {}
    }
}

fn summary(kind: &[u8], records: &[u8]) -> Vec<u8> {
    [kind, b" ", Digest::of(records).to_string().as_bytes()].concat()
}

fn split_kind(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let space = text.iter().position(|&byte| byte == b' ')?;
    Some((&text[..space], &text[space + 1..]))
}

/// Applies the news of another node. Those of a later release are ignored.
pub(crate) fn apply(kind: &[u8], text: &[u8], from: NodeId, context: &mut Context<'_, '_>) {
    let (process, now) = (context.dispatcher.process(), context.now());
    let classes = |low, high| KeyEventClasses::from_bits(u16::from_le_bytes([low, high]));
    let script = |command| {
        let unused = &mut Vec::new();
        (context.dispatcher.scripts)
            .answer(&command, &mut Encoder::new(unused, RespVersion::Resp2));
    };
    match [kind, text] {
        [USERS | SHARES | LIBRARIES, records] => return merge(kind, records, context),
        [SCRIPT, text] => return script(ScriptCommand::Load { text }),
        [NO_SCRIPTS, _] => return script(ScriptCommand::Flush),
        [LIBRARIES_OFFERED, summary] => {
            if (context.dispatcher.scripts.library_summary())
                .is_none_or(|own| own.as_bytes() != summary)
            {
                tell(&[from], LIBRARIES_WANTED, b"", context.dispatcher);
            }
            return;
        }
        [LIBRARIES_WANTED, _] => {
            let records = context.dispatcher.scripts.library_records();
            return tell(&[from], LIBRARIES, &records, context.dispatcher);
        }
        [FLUSH, text] => {
            let now = context.dispatcher.now();
            if let Some(flush) = DelayedFlush::decode(text, now) {
                let is_of_primary = (context.dispatcher.view())
                    .is_some_and(|view| view.topology().sole_primary() == Some(from));
                NodeHandle::new(context.dispatcher, Some(context.tokens)).change_shards(|shard| {
                    match is_of_primary {
                        true => shard.delayed_flush.follow(flush),
                        false => shard.delayed_flush.merge(flush, now),
                    }
                });
            }
            return;
        }
        [EVENTS | EVENTS_OFFERED, &[low, high]] => {
            let (own, new) = (&process.key_events, classes(low, high));
            let mut known = lock(&own.of_cluster);
            if kind == EVENTS_OFFERED && (known.is_some() || own.classes().are_enabled()) {
                return;
            }
            *known = Some((new, 0));
            own.set_classes(new);
        }
        [EVENTS_DATED, &[low, high, ref time @ ..]] => {
            let (own, new) = (&process.key_events, classes(low, high));
            let mut known = lock(&own.of_cluster);
            let unix_ms = time.try_into().map_or(0, u64::from_le_bytes);
            let is_newer = match *known {
                Some((old, old_ms)) => (unix_ms, new.to_bits()) > (old_ms, old.to_bits()),
                None => {
                    // By the present clock, which may have been corrected since.
                    let started_ms = context.dispatcher.now().unix_ms_at(process.started.time);
                    !own.classes().are_enabled() || unix_ms.cast_signed() > started_ms
                }
            };
            if !is_newer {
                return;
            }
            *known = Some((new, unix_ms));
            own.set_classes(new);
        }
        [LISTENING, &[low, high]] => process
            .key_events
            .add_listener(from, classes(low, high), now),
        _ => return,
    }
    NodeHandle::new(context.dispatcher, Some(context.tokens))
        .change_shards(|shard| process.key_events.listen(shard));
}

/// Tells the other members again that this node has subscribers to their events.
pub(crate) fn repeat_listening(dispatcher: &mut Dispatcher<'_>) {
    let classes = dispatcher
        .process()
        .key_events
        .classes()
        .to_bits()
        .to_le_bytes();
    let news = NodeRequest::News {
        kind: LISTENING,
        text: &classes,
    };
    dispatcher.broadcast(ConnectionId::NOBODY, &[news], |_| true);
}

/// Tells these members what they may have missed: the shares, the summary of the libraries, the keyspace events, and the last `flush_all`.
pub(crate) fn offer_news(to: &[NodeId], dispatcher: &mut Dispatcher<'_>) {
    if to.is_empty() {
        return;
    }
    let shares = dispatcher.process().shares.text_for_nodes();
    if !shares.is_empty() {
        tell(to, SHARES, shares.as_bytes(), dispatcher);
    }
    if let Some(summary) = dispatcher.scripts.library_summary() {
        tell(to, LIBRARIES_OFFERED, summary.as_bytes(), dispatcher);
    }
    let events = *lock(&dispatcher.process().key_events.of_cluster);
    if let Some(setting) = events {
        let (kind, text) = events_news(EVENTS_OFFERED, setting, dispatcher);
        tell(to, kind, &text, dispatcher);
    }
    let (own, mut tokens) = (
        dispatcher.own_shard(),
        Tokens::of_guest(&dispatcher.process().shards),
    );
    let flush = (tokens.take_soon(own)).then(|| tokens.shard(own).delayed_flush);
    if let Some(flush) = flush.filter(|flush| flush.asked_unix_ms > 0) {
        tell(to, FLUSH, &flush.encode(dispatcher.now()), dispatcher);
    }
}

fn tell(to: &[NodeId], kind: &[u8], text: &[u8], dispatcher: &mut Dispatcher<'_>) {
    dispatcher.broadcast(
        ConnectionId::NOBODY,
        &[NodeRequest::News { kind, text }],
        |node| to.contains(&node),
    );
}

/// Holds a client's reply until the members have its news.
struct Announcement {
    told: Broadcast,
    /// Until when it waits for the disk, if users have changed.
    save_deadline: Option<Time>,
}

impl Client {
    /// Sends the news of the request that has just ended.
    pub(crate) fn send_news(&mut self, context: &mut Context<'_, '_>) {
        if !self.news.is_empty() {
            let news = std::mem::take(&mut self.news);
            let requests: Vec<_> = news
                .iter()
                .map(|(kind, text)| NodeRequest::News { kind, text })
                .collect();
            let told = context
                .dispatcher
                .broadcast(context.id, &requests, |_| true);
            context.output.is_held = true;
            let has_users = news.iter().any(|&(kind, _)| kind == USERS);
            let announcement = Announcement {
                told,
                save_deadline: has_users.then(|| context.now().plus_ms(SAVE_MS_MAX)),
            };
            self.begin(Box::new(announcement), ReplyForm::Silent);
        }
    }
}

impl Job for Announcement {
    fn step(&mut self, _: &mut Client, _: ReplyForm, context: &mut Context<'_, '_>) -> Attempt {
        if !self.told.is_complete() {
            return Err(Event::Reply.into());
        }
        if self.save_deadline.is_some_and(|at| context.now() < at)
            && context.dispatcher.process().access.is_saving()
        {
            return Err(Event::File.into());
        }
        debug_assert!(context.output.is_held, "the reply has waited");
        context.output.is_held = false;
        Ok(())
    }

    fn handle_reply(&mut self, part: usize, _: Reply) {
        self.told.accept(part);
    }
}
