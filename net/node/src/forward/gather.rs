//! A command or a queue that several nodes execute in parts. Pure.
//!
//! Each part is atomic, the whole is not. A *piece* is a command, or one node's share of its keys. A *part* is what a
//! node gets at once: one piece, or all its pieces of a queue as a transaction. A part that was not executed, because
//! its keys were moving, comes back and is divided again, until a deadline.

mod merge;
mod placing;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use fulmar_cluster::{Epoch, NodeId, Range, Time};
use fulmar_commands::acl::User;
use fulmar_commands::table::{CommandId, CommandSpec, Keys, Scope, lookup};
use fulmar_protocol::resp::{Encoder, RespVersion, Token, next_token, next_value};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::Bug;

use self::merge::{Whole, encode, says_not_executed};
use super::forwards::{FORWARD_MS_MAX, Failure, Reply};
use super::transaction_codec::{decode_transaction, encode_transaction};
use crate::cluster::view::{Owner, View};
use crate::users::queued_user::ChangedRights;
use crate::wire::pending::Pending;

/// Parts that came back are sent again after this time, or earlier if the topology changes.
const RETRY_MS: u64 = 20;
/// With less time left than this, nothing is sent.
const LAST_TRY_MS: u64 = 200;

/// A part that was held back has at least this much time.
const HELD_BACK_MS: u64 = LAST_TRY_MS + 100;

pub(crate) const RIGHTS_CHANGED: CommandError = CommandError::Other(
    "not executed: this change of permissions can't apply to a transaction that uses other nodes; make it before MULTI",
);

const LIBRARIES_CHANGED: CommandError = CommandError::Other(
    "not executed: this transaction changes the functions only after this call would run; change them before MULTI",
);

/// Which share of which command a piece is.
#[derive(Debug)]
struct Label {
    /// The command's index.
    command: usize,
    /// The indexes of its keys in the command; empty if it is the whole.
    places: Vec<usize>,
    /// Its node, by the topology that was seen last.
    owner: Owner,
    /// It is about all keys of that node, so no other can execute it.
    is_bound: bool,
}

#[derive(Debug)]
pub(crate) struct Piece {
    label: Label,
    pub(crate) args: Pending,
}

/// A part for another node.
pub(crate) struct Part {
    pub(crate) node: NodeId,
    pub(crate) id: CommandId,
    pub(crate) args: Pending,
    pub(crate) may_repeat: bool,
    pub(crate) has_script: bool,
    pub(crate) is_one_of_several: bool,
    /// The user of its scripts, if the queue has changed their rights.
    pub(crate) changed_user: Option<Arc<User>>,
}

/// What to do when no part is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Send the parts of other nodes.
    Others,
    /// Execute the unsent pieces here.
    Own,
    /// Wait for a change.
    Later,
    Nothing,
}

pub(crate) struct Gather {
    is_queue: bool,
    commands: Vec<Whole>,
    /// By the indexes of scripts.
    changed_rights: BTreeMap<usize, ChangedRights>,
    /// The indexes of the FCALLs that follow a change of the libraries.
    changed_calls: Vec<usize>,
    /// What the queue's CLIENT NO-TOUCH commands set, by their indexes.
    no_touch: BTreeMap<usize, bool>,
    /// So many of the first are not the client's, and their replies are left out.
    hidden_count: usize,
    /// So many of the first check watched keys. Their part goes first, so that nothing is executed if that fails.
    pub(crate) deciding_count: usize,
    /// It checks watched keys without reservations, which is right only while one node has all its keys.
    pub(crate) is_for_one_node: bool,
    /// Each node executes its part, even if all others have refused theirs.
    pub(crate) ignores_failures: bool,
    /// In the order of their commands.
    unsent: Vec<Piece>,
    /// They wait for other parts.
    held_back: Vec<Piece>,
    /// The commands of each part. Those without a label only pass a setting on.
    in_flight: BTreeMap<usize, Vec<Option<Label>>>,
    /// A part has been executed; and one by this node.
    has_run: bool,
    has_run_here: bool,
    /// The error of a part that was refused or lost. It is the whole reply if no other has been executed.
    failure: Option<Vec<u8>>,
    deadline: Time,
    /// The next commands of a combination were just added, and get the time of a new command.
    has_new_batch: bool,
    /// The epoch in which parts were sent last, and when they can be sent again in the same.
    sent: Option<(Epoch, Time)>,
    /// The epoch by which the pieces were last placed, and the time then.
    placed: (Epoch, Time),
}

impl Gather {
    /// One without commands, whose deadline counts from `since`.
    pub(crate) fn new(is_queue: bool, since: Time) -> Self {
        Self {
            is_queue,
            commands: Vec::new(),
            changed_rights: BTreeMap::new(),
            changed_calls: Vec::new(),
            no_touch: BTreeMap::new(),
            hidden_count: 0,
            deciding_count: 0,
            is_for_one_node: false,
            ignores_failures: false,
            unsent: Vec::new(),
            held_back: Vec::new(),
            in_flight: BTreeMap::new(),
            has_run: false,
            has_run_here: false,
            failure: None,
            deadline: since.plus_ms(FORWARD_MS_MAX),
            has_new_batch: false,
            sent: None,
            placed: (Epoch(0), since),
        }
    }

    pub(crate) fn add(&mut self, spec: &'static CommandSpec, args: Pending) {
        if matches!(spec.keys, Keys::Apart(keys, _) if !(args.count() - 1).is_multiple_of(keys.step()))
        {
            return self.add_refused(spec, &CommandError::WrongArity(spec.name));
        }
        let label = Label {
            command: self.commands.len(),
            places: Vec::new(),
            owner: Owner::Own,
            is_bound: false,
        };
        let mut whole = Whole::new(spec);
        if spec.name.ends_with("subscribe") {
            whole.replies_counts = match args.count() - 1 {
                0 => 1..=usize::MAX,
                count => count..=count,
            };
        }
        self.commands.push(whole);
        self.unsent.push(Piece { label, args });
    }

    /// Adds a command on all keys that is for this node alone.
    pub(crate) fn add_own(&mut self, spec: &'static CommandSpec, args: Pending) {
        self.add(spec, args);
        self.unsent.last_mut().expect("it was added").label.is_bound = true;
    }

    /// Adds a command that no node is to execute.
    pub(crate) fn add_refused(&mut self, spec: &'static CommandSpec, error: &CommandError) {
        let mut whole = Whole::new(spec);
        whole.add(Vec::new(), encode(error));
        self.commands.push(whole);
    }

    /// The next command is a script with these rights.
    pub(crate) fn set_next_rights(&mut self, rights: ChangedRights) {
        self.changed_rights.insert(self.commands.len(), rights);
    }

    /// The next command calls a function, and an earlier one changes the libraries.
    pub(crate) fn note_changed_call(&mut self) {
        self.changed_calls.push(self.commands.len());
    }

    /// The commands from here on have this setting of CLIENT NO-TOUCH.
    pub(crate) fn set_no_touch(&mut self, is_on: bool) {
        self.no_touch.insert(self.commands.len(), is_on);
    }

    /// The commands so far are not the client's.
    pub(crate) fn hide_replies(&mut self) {
        self.hidden_count = self.commands.len();
    }

    pub(crate) fn id(&self) -> CommandId {
        match self.is_queue {
            true => CommandId::EXEC,
            false => self.commands[0].spec.id,
        }
    }

    /// Whether a piece that is left may write.
    pub(crate) fn writes(&self) -> bool {
        self.unsent
            .iter()
            .chain(&self.held_back)
            .any(|piece| self.commands[piece.label.command].spec.is_write())
    }

    pub(crate) fn deadline(&self) -> Time {
        self.deadline
    }

    pub(crate) fn set_deadline(&mut self, deadline: Time) {
        self.deadline = deadline;
    }

    pub(crate) fn is_late(&self, now: Time) -> bool {
        now.plus_ms(LAST_TRY_MS) >= self.deadline
    }

    pub(crate) fn has_parts_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.unsent.is_empty() && self.in_flight.is_empty() && self.held_back.is_empty()
    }

    pub(crate) fn has_run_here(&self) -> bool {
        self.has_run_here
    }

    pub(crate) fn unsent(&self) -> &[Piece] {
        &self.unsent
    }

    /// The memory that it takes, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let unsent = self
            .unsent
            .iter()
            .chain(&self.held_back)
            .map(|piece| size_of::<Piece>() + piece.args.heap_bytes());
        unsent
            .chain(self.commands.iter().map(Whole::heap_bytes))
            .sum()
    }

    /// About how much more its [reply](Self::reply) needs.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.commands.iter().map(Whole::merged_bytes).sum()
    }

    /// Whether an error can replace all its replies, since it has no effect.
    pub(crate) fn only_reads(&self) -> bool {
        (self.commands.iter()).all(|one| {
            one.spec.is_on_data() && !one.spec.is_write() && one.spec.scope != Scope::Script
        })
    }

    /// Takes the next part for another node, and gives it this number.
    pub(crate) fn take_part(&mut self, number: usize) -> Option<Part> {
        let node = self
            .unsent
            .iter()
            .find_map(|piece| match piece.label.owner {
                Owner::Node(node) => Some(node),
                Owner::Own => None,
            })?;
        let mut is_first = true;
        let is_taken = |piece: &mut Piece| {
            piece.label.owner == Owner::Node(node)
                && (self.is_queue || std::mem::take(&mut is_first))
        };
        let (mut labels, mut commands, mut last_setting) = (Vec::new(), Vec::new(), None);
        let (mut has_script, mut changed_user) = (false, None);
        for Piece { label, args } in self.unsent.extract_if(.., is_taken) {
            if let Some((_, &is_on)) = self.no_touch.range(..label.command).next_back()
                && last_setting.replace(is_on) != Some(is_on)
            {
                let word: &[u8] = if is_on { b"ON" } else { b"OFF" };
                labels.push(None);
                commands.push(Pending::of(&[b"CLIENT", b"NO-TOUCH", word]));
            }
            has_script |= self.commands[label.command].spec.scope == Scope::Script;
            if let Some(ChangedRights::Of(user)) = self.changed_rights.get(&label.command) {
                changed_user = Some(Arc::clone(user));
            }
            labels.push(Some(label));
            commands.push(args);
        }
        self.in_flight.insert(number, labels);
        self.sent = Some((self.placed.0, self.placed.1.plus_ms(RETRY_MS)));
        let args = match self.is_queue {
            true => encode_transaction(&commands.iter().map(Pending::args).collect::<Vec<_>>()),
            false => commands.pop(),
        };
        let Some(args) = args else {
            self.fail(number, encode(&CommandError::TransactionTooLarge));
            return self.take_part(number);
        };
        Some(Part {
            node,
            id: match self.is_queue {
                true => CommandId::EXEC,
                false => lookup(&args.args()).map_or_else(|_| self.id(), |spec| spec.id),
            },
            may_repeat: !self.is_queue && self.id().spec().may_repeat(&args.args()),
            args,
            has_script,
            // This node's own part follows only if another has succeeded.
            is_one_of_several: self.has_run
                || self.ignores_failures
                || self.in_flight.len() > 1
                || (self.unsent.iter()).any(|piece| piece.label.owner != Owner::Own),
            changed_user,
        })
    }

    /// The pieces for this node have been executed as the part with this number.
    pub(crate) fn note_executed_here(&mut self, part: usize) {
        let count = if self.is_queue { self.unsent.len() } else { 1 };
        self.in_flight.insert(
            part,
            self.unsent
                .drain(..count)
                .map(|piece| Some(piece.label))
                .collect(),
        );
        self.has_run_here = true;
    }

    /// Handles the answer to a part. One to an earlier command's is ignored.
    pub(crate) fn fill(&mut self, part: usize, reply: Reply) {
        let Some(labels) = self.in_flight.get(&part) else {
            return;
        };
        let reply = match reply {
            Reply::Failed(failure) => return self.fail(part, encode(&failure.into())),
            Reply::Bytes(reply)
                if says_not_executed(&reply) || self.is_queue && reply.starts_with(b"-") =>
            {
                return self.fail(part, reply);
            }
            Reply::Bytes(null) if self.is_queue && matches!(&null[..], b"*-1\r\n" | b"_\r\n") => {
                return self.fail(part, encode(&CommandError::WatchedKeyChanged));
            }
            Reply::Bytes(reply) => reply,
            Reply::Returned(forward) => {
                // The time that its node has worked on it does not count.
                self.deadline = self.deadline.max(forward.deadline());
                return self.take_back(part, forward.may_be_executed(), forward.args);
            }
        };
        let replies = if self.is_queue {
            let counts_of = |label: &Option<Label>| match label {
                Some(label) => self.commands[label.command].replies_counts.clone(),
                None => 1..=1,
            };
            let counts = Vec::from_iter(labels.iter().map(counts_of));
            let Some(replies) = split_replies(reply, &counts) else {
                return self.fail(part, encode(&Failure::Unknown.into()));
            };
            replies
        } else {
            vec![reply.into()]
        };
        self.has_run = true;
        for (label, reply) in self.take_labels(part, replies) {
            self.commands[label.command].add(label.places, reply);
        }
        if self.is_complete()
            && !self.is_queue
            && let Some(combination) = &mut self.commands[0].combined
        {
            // They get their owners when they are placed.
            combination.next_commands(|index, _, args| {
                self.unsent
                    .push(Piece::new(0, Owner::Own, vec![index], args));
            });
            (self.sent, self.has_new_batch) = (None, true);
        }
    }

    /// Ends a part's flight. `items` has one for each of its commands, and those of its pieces are returned with their labels.
    fn take_labels<I: IntoIterator>(
        &mut self,
        part: usize,
        items: I,
    ) -> impl Iterator<Item = (Label, I::Item)> + use<I> {
        let labels = self.in_flight.remove(&part).unwrap_or_default();
        (labels.into_iter().zip(items)).filter_map(|(label, item)| Some((label?, item)))
    }

    fn take_back(&mut self, part: usize, may_be_executed: bool, args: Pending) {
        let commands = match decode_transaction(&args.args()).filter(|_| self.is_queue) {
            Some(queue) => queue.into_iter().map(Pending::of).collect(),
            None => vec![args],
        };
        for (label, args) in self.take_labels(part, commands) {
            self.commands[label.command].may_be_begun |= may_be_executed;
            self.unsent.push(Piece { label, args });
        }
    }

    fn fail(&mut self, part: usize, error: Vec<u8>) {
        for (label, error) in self.take_labels(part, std::iter::repeat(&error)) {
            self.commands[label.command].add(label.places, error.clone());
        }
        if self.failure.as_deref().is_none_or(says_not_executed) {
            self.failure = Some(error);
        }
    }

    /// Ends all pieces that are left with an error.
    pub(crate) fn give_up(&mut self, error: &CommandError) {
        self.unsent.append(&mut self.held_back);
        let error = encode(error);
        self.end_unsent(|_| true, &error);
        self.failure.get_or_insert(error);
    }

    /// Replaces the replies of all commands with an error.
    pub(crate) fn fail_whole(&mut self, error: &CommandError) {
        for whole in &mut self.commands[self.hidden_count..] {
            *whole = Whole::new(whole.spec);
            whole.add(Vec::new(), encode(error));
        }
    }

    fn end_unsent(&mut self, is_meant: impl Fn(&Piece) -> bool, error: &[u8]) {
        for piece in self.unsent.extract_if(.., |piece| is_meant(piece)) {
            self.commands[piece.label.command].add(piece.label.places, error.to_vec());
        }
    }

    /// Once it is complete: each node has flushed or listed its keys in the epoch in which it was asked. Unless that was the same for
    /// all, keys may have been missed or repeated, and a queue can't begin again.
    pub(crate) fn refuse_outdated(&mut self, present: Epoch) {
        let is_outdated = |whole: &&mut Whole| self.is_queue && whole.is_outdated(present);
        for whole in self.commands.iter_mut().filter(is_outdated) {
            let error = match whole.spec.id {
                CommandId::KEYS => CommandError::script(
                    "TRYAGAIN keys may have moved between nodes while they were listed",
                ),
                _ if whole.spec.is_write() => CommandError::OutcomeUnknown,
                _ => continue,
            };
            whole.add(Vec::new(), encode(&error));
        }
    }

    /// The merged reply, once it is complete. `random` chooses one if any will do; `note_error` gets each error in it.
    pub(crate) fn reply(
        &mut self,
        (version, random): (RespVersion, u64),
        note_error: &mut dyn FnMut(&[u8]),
    ) -> Vec<u8> {
        let hides = Bug::HidesPartialWrites.is_on();
        let mut reply = Vec::new();
        let count = self.commands.len() - self.hidden_count;
        match self.failure.take() {
            Some(error) if !self.has_run && error == encode(&CommandError::WatchedKeyChanged) => {
                Encoder::new(&mut reply, version).null_array();
                return reply;
            }
            Some(mut error) if self.is_queue && !self.has_run || hides && !self.is_queue => {
                // Only a repetition was refused.
                let may_have_written = |one: &Whole| one.may_be_begun && one.spec.is_write();
                if self.commands.iter().any(may_have_written) {
                    error = encode(&CommandError::OutcomeUnknown);
                }
                note_error(&error);
                return if hides {
                    encode(&CommandError::TryAgain)
                } else {
                    error
                };
            }
            _ if self.is_queue => reply.extend(format!("*{count}\r\n").bytes()),
            _ => {}
        }
        for whole in &mut self.commands[self.hidden_count..] {
            let start = reply.len();
            whole.merge(version, random, &mut reply);
            if reply.get(start) == Some(&b'-') {
                note_error(&reply[start..]);
            }
        }
        reply
    }
}

/// Messages, and commands on the connection, follow all others of their queue. Settings for the commands on data stay with these.
pub(crate) fn stays_last(spec: &CommandSpec) -> bool {
    !spec.is_on_data()
        && !matches!(
            spec.id,
            CommandId::CLIENT_CACHING | CommandId::CLIENT_NO_TOUCH
        )
}

/// The first word of a subscription's reply, which is its command's name.
fn name_of(reply: &[u8]) -> Option<&[u8]> {
    reply.split(|&byte| byte == b'\n').nth(2)
}

/// Where the replies of each command begin in the reply to EXEC. `counts` has how many each can have, unless it has failed.
fn reply_starts(all: &[u8], counts: &[RangeInclusive<usize>]) -> Option<Vec<usize>> {
    let mut rest = all;
    next_token(&mut rest).filter(|head| *head == Token::Array(counts.len()))?;
    let mut start = all.len() - rest.len();
    let values = Vec::from_iter(std::iter::from_fn(|| next_value(&mut rest)));
    let (mut values, mut starts) = (&values[..], Vec::new());
    let mut later_count: usize = counts.iter().map(RangeInclusive::start).sum();
    for count in counts {
        later_count -= count.start();
        let count_max =
            (values.len().saturating_sub(later_count)).clamp(*count.start(), *count.end());
        let (first, others) = values.split_first()?;
        let name = name_of(first);
        let own_count = 1 + others
            .iter()
            .take(count_max - 1)
            .take_while(|other| name.is_some() && name_of(other) == name)
            .count();
        starts.push(start);
        start += values
            .split_off(..own_count)?
            .iter()
            .map(|one| one.len())
            .sum::<usize>();
    }
    Some(starts)
}

/// Cuts the reply to EXEC into those of its commands. They share its buffer, since many copies would stay resident once freed.
/// But a reply that is most of it gets the buffer for itself, so that it can be merged without a copy.
fn split_replies(all: Vec<u8>, counts: &[RangeInclusive<usize>]) -> Option<Vec<Bytes>> {
    let (starts, all) = (reply_starts(&all, counts)?, Bytes::from(all));
    let ends = starts.iter().skip(1).copied().chain([all.len()]);
    let mut replies =
        Vec::from_iter((starts.iter().zip(ends)).map(|(&start, end)| all.slice(start..end)));
    let is_most = |reply: &Bytes| reply.len() > all.len() / 8 * 7;
    if replies.iter().any(is_most) {
        for reply in replies.iter_mut().filter(|reply| !is_most(reply)) {
            *reply = Bytes::copy_from_slice(reply);
        }
    }
    Some(replies)
}

impl Piece {
    fn new(command: usize, owner: Owner, places: Vec<usize>, args: &[&[u8]]) -> Self {
        let label = Label {
            command,
            is_bound: places.is_empty(),
            places,
            owner,
        };
        let args = Pending::of(args);
        Self { label, args }
    }

    /// A node that is no member has no keys, but its own piece still comes last.
    fn for_each_member(&self, view: &View) -> Vec<Self> {
        let owners = (view.key_holders.iter().copied())
            .filter(|&node| node != view.own())
            .map(Owner::Node)
            .chain([Owner::Own]);
        owners
            .map(|owner| Self::new(self.label.command, owner, Vec::new(), &self.args.args()))
            .collect()
    }

    /// One piece for each node that has some of its keys. Each key begins `step` arguments.
    fn shares(&self, step: usize, view: &View) -> Vec<Self> {
        let args = self.args.args();
        let mut shares: Vec<(Owner, Vec<usize>, Vec<_>)> = Vec::new();
        for (index, words) in args[1..].chunks(step).enumerate() {
            let owner = view.owner(Range::of(words[0]));
            let found = shares
                .iter()
                .position(|share| share.0 == owner)
                .unwrap_or_else(|| {
                    shares.push((owner, Vec::new(), vec![args[0]]));
                    shares.len() - 1
                });
            shares[found]
                .1
                .push(self.label.places.get(index).copied().unwrap_or(index));
            shares[found].2.extend(words);
        }
        (shares
            .into_iter()
            .map(|(owner, places, args)| Self::new(self.label.command, owner, places, &args)))
        .collect()
    }
}

#[cfg(test)]
mod tests;
