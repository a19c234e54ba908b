//! memcached's `lru_crawler metadump` and `stats cachedump`: the strings of all members, which are sent while they are listed.
//!
//! If ranges move meanwhile, the list begins again, so it may repeat keys but misses none.

use fulmar_cluster::Epoch;
use fulmar_commands::table::CommandId;
use fulmar_protocol::command::number::parse_i64;
use fulmar_protocol::memcached::Listed;
use fulmar_protocol::resp::{Encoder, RespVersion, Token, next_token};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::{KeyList, Keyspace, ShardIndex};

use crate::dispatch::halt::{Attempt, Event};
use crate::forward::forwards::Reply;
use crate::forward::node_request::{DumpRequest, NodeRequest};
use crate::request::{Client, Context, Job};
use crate::wire::form::ReplyForm;

pub(super) const ID: CommandId = CommandId::named("mcdump");

/// After so many new beginnings it ends with an error.
const RESTARTS_MAX: u8 = 15;

struct KeyDump {
    next: DumpRequest,
    /// The place of the member that is being listed, in the topology of this epoch.
    member: usize,
    epoch: Epoch,
    restarts_count: u8,
    lines_left: usize,
    part: Option<usize>,
    answer: Option<Reply>,
}

pub(super) fn begin(
    args: &[&[u8]],
    _: &Client,
    context: &mut Context<'_, '_>,
) -> Attempt<Box<dyn Job>> {
    let count = args
        .get(1)
        .and_then(|text| usize::try_from(parse_i64(text)?).ok());
    Ok(Box::new(KeyDump {
        next: DumpRequest {
            is_meta: args.len() == 1,
            shard: 0,
            cursor: 0,
        },
        member: 0,
        epoch: context.dispatcher.epoch(),
        restarts_count: 0,
        lines_left: count.filter(|&count| count > 0).unwrap_or(usize::MAX),
        part: None,
        answer: None,
    }))
}

impl Job for KeyDump {
    fn step(&mut self, _: &mut Client, form: ReplyForm, context: &mut Context<'_, '_>) -> Attempt {
        if !matches!(form, ReplyForm::Memcached(_)) {
            return Err(CommandError::Other("MCDUMP is for memcached clients; use SCAN").into());
        }
        if self.part.is_some() || context.output.is_full() {
            return Err(Event::Reply.into());
        }
        if std::mem::replace(&mut self.epoch, context.dispatcher.epoch()) != self.epoch {
            (self.member, self.next.shard, self.next.cursor, self.answer) = (0, 0, 0, None);
            self.restarts_count += 1;
        }
        let view = context.dispatcher.view();
        if self.lines_left == 0 || self.member >= view.map_or(1, |view| view.key_holders.len()) {
            context.reply(ID, form, |sink| sink.bulk(b"END\r\n"));
            return Ok(());
        }
        let other = view.and_then(|view| {
            Some(view.key_holders[self.member]).filter(|&node| node != view.own())
        });
        let answer = match (self.answer.take(), other) {
            _ if self.restarts_count > RESTARTS_MAX => Vec::new(),
            (Some(Reply::Bytes(answer)), _) => answer,
            (Some(_), _) => Vec::new(),
            (None, None) => execute(self.next, context)?,
            (None, Some(node)) => {
                self.part = Some(
                    context
                        .dispatcher
                        .ask(context.id, node, NodeRequest::Dump(self.next))
                        .ok_or(Event::Tick)?,
                );
                return Err(Event::Reply.into());
            }
        };
        self.pass_on(&answer, context.output.writer())
            .ok_or(CommandError::TryAgain)?;
        Err(Event::Step.into())
    }

    fn handle_reply(&mut self, part: usize, reply: Reply) {
        if self.part.take_if(|own| *own == part).is_some() {
            self.answer = Some(reply);
        }
    }
}

impl KeyDump {
    /// `None` if the answer is an error.
    fn pass_on(&mut self, mut answer: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let [
            _,
            Some(Token::Integer(shard)),
            Some(Token::Integer(cursor)),
            Some(Token::Bulk(lines)),
        ] = [(); 4].map(|()| next_token(&mut answer))
        else {
            return None;
        };
        for line in lines
            .split_inclusive(|&byte| byte == b'\n')
            .take(self.lines_left)
        {
            out.extend_from_slice(line);
            self.lines_left -= 1;
        }
        (self.next.shard, self.next.cursor) = (shard.try_into().ok()?, cursor.cast_unsigned());
        self.member += usize::from((shard, cursor) == (0, 0));
        Some(())
    }
}

/// The next shard and cursor, which are 0 at the end, and the lines of this node's next keys.
pub(crate) fn execute(request: DumpRequest, context: &mut Context<'_, '_>) -> Attempt<Vec<u8>> {
    let shard = Some(ShardIndex(request.shard))
        .filter(|shard| shard.index() < context.tokens.shards_count())
        .ok_or(CommandError::InvalidCursor)?;
    context.take_for_listing(&shard.into())?;
    let (now, mut names, mut lines) = (context.dispatcher.now(), KeyList::default(), Vec::new());
    let mut shards = context.dispatcher.shards(context.tokens, None);
    let mut keys = Keyspace::new(&mut shards, now);
    let (shard, cursor) = keys
        .walk((shard, request.cursor), &mut |key| names.push(key))
        .unwrap_or((ShardIndex(0), 0));
    for key in names.iter() {
        let mut entry = keys.entry(key);
        let Ok(Some(head)) = entry.head() else {
            continue;
        };
        let listed = Listed {
            key,
            bytes_count: head.bytes_count,
            expiry_unix_seconds: entry
                .ms_left()
                .flatten()
                .map(|ms| now.unix_ms.saturating_add(ms) / 1_000),
            version: head.attributes.version.map_or(0, |version| version.0),
            client_flags: head.attributes.client_flags,
        };
        match request.is_meta {
            true => listed.write_meta(now.unix_ms / 1_000, &mut lines),
            false => listed.write_item(&mut lines),
        }
    }
    let mut answer = Vec::new();
    let mut encoder = Encoder::new(&mut answer, RespVersion::Resp2);
    encoder.array(3);
    encoder.integer(shard.0.into());
    encoder.integer(cursor.cast_signed());
    encoder.bulk(&lines);
    Ok(answer)
}
