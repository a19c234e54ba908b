//! SYNC, as `redis-cli --rdb` sends it: an RDB file with the keys of all nodes, which is sent while they are read.
//!
//! Each key is whole, but they are not of one moment. A range begins again when its primary changes, without repeating a key.
//! A file can't have an error, so a backup that would be wrong ends early, and the log says why.

use std::sync::Arc;

use fulmar_cluster::{Epoch, FormatLevel, Range, Time};
use fulmar_commands::rdb::{Dialect, Entry, NO_PART, RANGE_IS_LATE, Writer, Written};
use fulmar_commands::server::{Backup, NO_REDIS_REPLICAS};
use fulmar_commands::table::CommandId;
use fulmar_protocol::CommandError;
use fulmar_protocol::resp::{Token, next_token};

use crate::cluster::map::view::ClusterView;
use crate::cluster::view::Owner;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::forward::forwards::Reply;
use crate::request::job::Stage;
use crate::request::{Client, Context, Job};
use crate::wire::form::ReplyForm;

pub(crate) const ID: CommandId = CommandId::named("sync");
const DUMP: CommandId = CommandId::named("dump");
const DUMP_PART: CommandId = CommandId::named("cluster|dumppart");

/// It gives up after so long without progress, and pauses for so long after a step has failed.
const PATIENCE_MS: u64 = 30_000;
const RETRY_MS: u64 = 100;
/// A key is dumped again if its deadline has moved by more than this meanwhile, but only so often.
const DEADLINE_SLACK_MS: u64 = 100;
const REPEATS_MAX: u8 = 3;
const SENT_BYTES_MAX: usize = 256 << 10;

struct Transfer {
    writer: Writer<Vec<u8>>,
    /// How much of the writer's output is sent.
    sent_bytes: usize,
    /// Stands before and behind a file of unknown length.
    mark: String,
    /// Those that are left. The last is under way, in this term.
    ranges: Vec<Range>,
    term: Epoch,
    /// The database and the cursor of the next step; `None` at the range's end.
    next: Option<(i32, u64)>,
    /// The keys of the last step that need commands of their own, and their database.
    large: Vec<LargeKey>,
    database: i32,
    /// The cluster at the start.
    first_view: Option<Arc<ClusterView>>,
    /// As the primary of this term has told it.
    swaps_count: Option<i64>,
    part: Option<usize>,
    answer: Option<Reply>,
    failure: String,
    not_before: Time,
    /// `None` after progress, so that waiting for the client does not count.
    deadline: Option<Time>,
    flagged_count: i64,
}

struct LargeKey {
    entry: Entry,
    /// The cursor of its next part; `None` for a DUMP, which takes more memory but can be repeated.
    next_part: Option<i64>,
    /// The result of its DUMP, while it is checked that the deadline belongs to that value. Empty if the key was missing.
    dumped: Option<Vec<u8>>,
    repeats_count: u8,
}

pub(super) fn begin(
    _: &[&[u8]],
    client: &Client,
    context: &mut Context<'_, '_>,
) -> Attempt<Box<dyn Job>> {
    let wanted = match client.state.backup {
        // `redis-cli --cluster backup` announces nothing.
        None if client.state.is_cluster_client => Backup::All,
        None | Some(Backup::Nothing) => return Err(NO_REDIS_REPLICAS.into()),
        Some(wanted) => wanted,
    };
    let (dispatcher, view) = (&*context.dispatcher, context.dispatcher.view());
    if dispatcher.nodes().is_some() && view.is_none_or(|view| view.cluster.status().is_provisional)
    {
        return Err(CommandError::ClusterDown.into());
    } else if view.is_some_and(|view| view.topology().format_level() < FormatLevel::BACKUPS) {
        return Err(CommandError::Other("SYNC needs format level 4; use `fulmar export`").into());
    }
    // To `redis-cli --rdb`, each node beside a sole primary is a replica of all keys.
    let is_for_all = !client.state.is_cluster_client
        || client.state.backup.is_some() && view.is_some_and(|view| view.sole_owner().is_some());
    let is_meant = |range| is_for_all || view.is_none_or(|view| view.owner(range) == Owner::Own);
    let mark = format!(
        "{:020}{:020}",
        dispatcher.host().random(),
        dispatcher.host().random()
    );
    let writer = Writer::new(
        format!("$EOF:{mark}\r\n").into_bytes(),
        Dialect::Oldest,
        &dispatcher.scripts.dump(),
    );
    Ok(Box::new(Transfer {
        writer: writer.expect("the libraries were just dumped"),
        sent_bytes: 0,
        mark,
        ranges: Range::all()
            .filter(|&range| wanted == Backup::All && is_meant(range))
            .collect(),
        term: Epoch(0),
        next: Some((0, 0)),
        large: Vec::new(),
        database: 0,
        first_view: view.map(|view| Arc::clone(&view.cluster)),
        swaps_count: None,
        part: None,
        answer: None,
        failure: String::new(),
        not_before: Time(0),
        deadline: None,
        flagged_count: 0,
    }))
}

impl Job for Transfer {
    fn step(
        &mut self,
        client: &mut Client,
        _: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let room = context.dispatcher.process().budget.lend_for_parts();
        if self.part.is_some() || context.output.is_full() {
            return Err(Event::Reply.into());
        } else if self.send(context.output.writer()) {
            self.deadline = None;
            return Err(Event::Step.into());
        }
        let now = context.now();
        let deadline = *self
            .deadline
            .get_or_insert_with(|| now.plus_ms(PATIENCE_MS));
        match self.ranges.last() {
            _ if now >= deadline || context.dispatcher.process().is_stopping() => {
                tracing::warn!(client = %client.state.address, cause = self.failure, "a backup by SYNC was aborted");
            }
            Some(_) if now < self.not_before => return Err(Event::Tick.into()),
            Some(&range) => {
                return Err(match self.advance(range, room, client, context) {
                    Ok(()) => Event::Step,
                    Err(Halt::Wait(event)) if event != Event::Cluster => event,
                    Err(_) => Event::Tick,
                }
                .into());
            }
            None => self.finish(context.output.writer()),
        }
        client.state.is_closing = true;
        Ok(())
    }

    fn handle_reply(&mut self, part: usize, reply: Reply) {
        if self.part.take_if(|own| *own == part).is_some() {
            self.answer = Some(reply);
        }
    }

    fn heap_bytes(&self) -> usize {
        let dumped = self.large.last().and_then(|key| key.dumped.as_ref());
        self.writer.heap_bytes() + dumped.map_or(0, Vec::capacity)
    }

    fn stage(&self) -> Stage {
        Stage::Replying
    }
}

impl Transfer {
    /// False if there is nothing to send.
    fn send(&mut self, out: &mut Vec<u8>) -> bool {
        let written = self.writer.output();
        let end = written.len().min(self.sent_bytes + SENT_BYTES_MAX);
        out.extend_from_slice(&written[self.sent_bytes..end]);
        self.sent_bytes = end;
        if end == written.len() {
            (*written, self.sent_bytes) = (Vec::new(), 0);
        }
        end > 0
    }

    fn finish(&mut self, out: &mut Vec<u8>) {
        self.writer.finish().expect("a Vec takes any bytes");
        self.send(out);
        out.extend_from_slice(self.mark.as_bytes());
        if let keys @ 1.. = self.flagged_count {
            tracing::warn!(
                keys,
                "a backup lacks memcached's flags, which an RDB file can't carry; a snapshot has them"
            );
        }
    }

    /// Takes an answer, or asks for the next. `room` is the size of the largest key that may be copied as a whole.
    fn advance(
        &mut self,
        range: Range,
        room: usize,
        client: &mut Client,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (owner, term) = match context.dispatcher.view() {
            // A minority may lack the range.
            Some(view) if view.cluster.status().is_provisional => return Err(Event::Cluster.into()),
            Some(view) => (view.owner(range), view.topology().copies(range).term),
            None => (Owner::Own, Epoch(0)),
        };
        let is_new_term = std::mem::replace(&mut self.term, term) != term;
        if self.is_lost(range, context) || is_new_term && self.is_within_key() {
            self.give_up("keys were lost with their node, or moved while they were read");
            return Ok(());
        } else if self.has_new_sole_primary(context) {
            self.give_up("the primary has changed, and may have swapped databases unnoticed");
            return Ok(());
        } else if is_new_term {
            (self.next, self.large, self.answer) = (Some((0, 0)), Vec::new(), None);
            self.swaps_count = None;
        }
        if let Some(answer) = self.answer.take() {
            let deadline = self.deadline.take();
            if self.take(&answer, room).is_none() {
                // A part can't be asked for again.
                self.deadline = if self.is_within_key() {
                    Some(Time(0))
                } else {
                    deadline
                };
                self.not_before = context.now().plus_ms(RETRY_MS);
            }
        } else if let Some(large) = self.large.last() {
            let key = large.entry.key.clone();
            let cursor = large
                .dumped
                .as_ref()
                .map_or(large.next_part, |_| Some(NO_PART));
            match cursor.map(|cursor| cursor.to_string()) {
                Some(cursor) => self.ask(
                    owner,
                    (
                        DUMP_PART,
                        &[b"CLUSTER", b"DUMPPART", &key, cursor.as_bytes()],
                    ),
                    client,
                    context,
                )?,
                None => self.ask(owner, (DUMP, &[b"DUMP", &key]), client, context)?,
            }
        } else if let Some((database, cursor)) = self.next {
            self.database = database;
            let cursor = cursor.to_string();
            let args = ["CLUSTER", "DUMPSTEP", range.any_key(), &cursor].map(str::as_bytes);
            self.ask(owner, (CommandId::CLUSTER_DUMPSTEP, &args), client, context)?;
        } else {
            self.ranges.pop();
            self.writer.forget_keys();
            self.next = Some((0, 0));
        }
        Ok(())
    }

    fn give_up(&mut self, cause: &str) {
        (self.failure, self.deadline) = (cause.into(), Some(Time(0)));
    }

    fn is_within_key(&self) -> bool {
        self.large
            .last()
            .and_then(|key| key.next_part)
            .is_some_and(|cursor| cursor != 0)
    }

    fn has_new_sole_primary(&self, context: &Context<'_, '_>) -> bool {
        let first = self
            .first_view
            .as_ref()
            .and_then(|view| view.topology().sole_primary());
        first
            != context
                .dispatcher
                .view()
                .and_then(|view| view.topology().sole_primary())
    }

    /// Whether a range has failed over to a node that had no copy at the start.
    fn is_lost(&self, range: Range, context: &Context<'_, '_>) -> bool {
        self.first_view
            .as_ref()
            .zip(context.dispatcher.view())
            .is_some_and(|(first, view)| {
                let (first, primary) = (first.topology(), view.topology().copies(range).primary);
                let had_copy = first.copies(range).replicas.contains(&primary)
                    && first
                        .member(primary)
                        .is_some_and(|one| view.topology().is_life_of(primary, one.incarnation));
                view.last_break(range) > first.epoch() && !had_copy
            })
    }

    fn ask(
        &mut self,
        owner: Owner,
        command: (CommandId, &[&[u8]]),
        client: &mut Client,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        client.state.database = context
            .dispatcher
            .process()
            .databases()
            .find(self.database, "SYNC")?;
        client.state.is_no_touch = true;
        let (part, reply) = client.execute_at(owner, command, context)?;
        self.part = reply.is_none().then_some(part);
        self.answer = reply;
        Ok(())
    }

    /// `None` if it has to be asked for again.
    fn take(&mut self, answer: &Reply, room: usize) -> Option<()> {
        let Reply::Bytes(bytes) = answer else {
            "a node does not answer".clone_into(&mut self.failure);
            return None;
        };
        let mut rest = &bytes[..];
        match next_token(&mut rest)? {
            Token::Array(_) if self.large.is_empty() => self.take_step(rest, room),
            Token::Array(_) => self.take_part(rest),
            Token::Error(text) if text.ends_with(RANGE_IS_LATE.as_bytes()) => {
                self.give_up(RANGE_IS_LATE);
                Some(())
            }
            Token::Error(text) => {
                self.failure = String::from_utf8_lossy(text).into();
                // The key has changed since its step, so the other way may work.
                let key = self.large.last_mut()?;
                match key.next_part {
                    None if key.dumped.is_none() && text.starts_with(b"OOM") => {
                        key.next_part = Some(0);
                    }
                    Some(0) if text.starts_with(b"ERR") => key.next_part = None,
                    _ => {}
                }
                None
            }
            dumped => {
                self.large.last_mut()?.dumped = Some(match dumped {
                    Token::Bulk(payload) => payload.to_vec(),
                    _ => Vec::new(),
                });
                Some(())
            }
        }
    }

    fn take_part(&mut self, mut rest: &[u8]) -> Option<()> {
        let [
            Some(Token::Integer(cursor)),
            Some(part),
            Some(Token::Integer(deadline)),
            Some(Token::Integer(swaps_count)),
        ] = tokens(&mut rest)
        else {
            return None;
        };
        let deadline = (deadline != 0).then_some(deadline);
        if self.notices_swap(swaps_count) {
            return Some(());
        }
        let Token::Bulk(bytes) = part else {
            // It was deleted meanwhile.
            return self.large.pop().map(drop);
        };
        if let Some(payload) = self.large.last_mut()?.dumped.take() {
            return self.take_dumped(&payload, deadline);
        }
        let is_wanted = if self.is_within_key() {
            self.writer.write(bytes).is_ok()
        } else {
            self.large.last_mut()?.entry.deadline = deadline;
            let (&form, content) = bytes.split_first()?;
            self.writer
                .add_content(&self.large.last()?.entry, form, content)
                .ok()?
                != Written::Before
        };
        self.large.last_mut()?.next_part = Some(cursor);
        self.large.pop_if(|_| !is_wanted || cursor == 0);
        Some(())
    }

    /// Writes a value if its key has the same deadline as before the DUMP. Otherwise the key may have been replaced.
    fn take_dumped(&mut self, payload: &[u8], deadline: Option<i64>) -> Option<()> {
        let key = self.large.last_mut()?;
        let before = std::mem::replace(&mut key.entry.deadline, deadline);
        let has_moved = before.unwrap_or(0).abs_diff(deadline.unwrap_or(0)) > DEADLINE_SLACK_MS;
        if (has_moved || payload.is_empty()) && key.repeats_count < REPEATS_MAX {
            key.repeats_count += 1;
            return Some(());
        } else if !payload.is_empty() {
            self.writer.add(&key.entry, payload).ok()?;
        }
        self.large.pop().map(drop)
    }

    fn notices_swap(&mut self, swaps_count: i64) -> bool {
        let has_swapped = *self.swaps_count.get_or_insert(swaps_count) != swaps_count;
        if has_swapped {
            self.give_up("databases were swapped meanwhile");
        }
        has_swapped
    }

    fn take_step(&mut self, mut rest: &[u8], room: usize) -> Option<()> {
        let [
            Some(Token::Integer(cursor)),
            Some(Token::Integer(database)),
            Some(Token::Integer(flagged_count)),
            Some(Token::Integer(swaps_count)),
        ] = tokens(&mut rest)
        else {
            return None;
        };
        if self.notices_swap(swaps_count) {
            return Some(());
        }
        while let [
            Some(Token::Bulk(key)),
            Some(Token::Integer(deadline)),
            Some(value),
        ] = tokens(&mut rest)
        {
            let entry = Entry {
                database: self.database.try_into().ok()?,
                key: key.to_vec(),
                deadline: (deadline != 0).then_some(deadline),
                idle_seconds: None,
            };
            match value {
                Token::Bulk(payload) => _ = self.writer.add(&entry, payload).ok()?,
                size => {
                    let fits = matches!(size, Token::Integer(bytes) if bytes.unsigned_abs() <= room as u64);
                    self.large.push(LargeKey {
                        entry,
                        next_part: (!fits).then_some(0),
                        dumped: None,
                        repeats_count: 0,
                    });
                }
            }
        }
        self.flagged_count = self.flagged_count.saturating_add(flagged_count);
        self.next = match (cursor, database) {
            (0, 0) => None,
            (0, next) => Some((next.try_into().ok()?, 0)),
            _ => Some((self.database, cursor.cast_unsigned())),
        };
        Some(())
    }
}

fn tokens<'b, const N: usize>(rest: &mut &'b [u8]) -> [Option<Token<'b>>; N] {
    [(); N].map(|()| next_token(rest))
}
