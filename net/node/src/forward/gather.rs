//! A command that several nodes execute in parts, and the merging of their replies.
//!
//! Each part is atomic, the whole command is not. The parts' replies are in RESP2, and the merged one is
//! encoded for the client. The reply to a transaction is in the client's version; it is a single part, or
//! each node's commands are one (`queue.rs`).
//!
//! If a part was not executed, because its keys were moving to another node, it is returned with its
//! arguments and split again, until a deadline.

mod queue;

use std::collections::BTreeMap;

use fulmar_cluster::{Epoch, NodeId, Range, Time};
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_protocol::resp::{Token, next_token};
use fulmar_protocol::{CommandError, ReplySink};

use super::forwards::{FORWARD_MS_MAX, Failure, Reply};
use crate::process::view::{Owner, View};
use crate::request::pending::Pending;

pub(crate) use queue::QueuePart;

/// Parts that were not executed are split again after this time, or earlier if the topology changes.
const RETRY_MS: u64 = 20;
/// With less time left than this, nothing is split again.
pub(crate) const LAST_TRY_MS: u64 = 200;

/// Indexes of keys of the whole command, or of commands of a queue; empty if a command has no keys.
type Places = Vec<usize>;

/// One node's part of a command.
pub(crate) struct SubCommand<'a> {
    /// The part's number.
    pub(crate) part: usize,
    /// The node that executes it.
    pub(crate) owner: Owner,
    pub(crate) args: Vec<&'a [u8]>,
}

/// The state of one part.
#[derive(Debug)]
struct Part {
    places: Places,
    reply: PartReply,
}

#[derive(Debug)]
enum PartReply {
    Missing,
    Bytes(Vec<u8>),
    Failed(Failure),
    /// It was not executed, and can be split again.
    NotExecuted(Pending),
}

/// The state of a command that was split.
#[derive(Debug)]
pub(crate) struct Gather {
    id: CommandId,
    /// The number of keys, or of commands in a queue.
    keys_count: usize,
    parts: Vec<Part>,
    /// Commands of a queue of which several nodes have a share, by their indexes.
    shared: BTreeMap<usize, CommandId>,
    missing: usize,
    /// A part that was returned may have been executed before.
    is_doubtful: bool,
    /// Until when parts that were not executed are split again.
    deadline: Time,
    /// The epoch in which they were last split, and when they can be split again in the same epoch.
    epoch: Epoch,
    retry_at: Time,
}

/// The result of merging the replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MergedReply {
    /// It was written to the sink.
    Replied,
    /// The complete reply.
    Bytes(Vec<u8>),
    /// A node's error, in RESP without the `-` and the line end.
    Error(Vec<u8>),
    /// A node did not answer.
    Failed(Failure),
}

impl Gather {
    /// A command that has no parts yet.
    pub(crate) fn new(id: CommandId, now: Time) -> Self {
        Self {
            id,
            keys_count: 0,
            parts: Vec::new(),
            shared: BTreeMap::new(),
            missing: 0,
            is_doubtful: false,
            deadline: now.plus_ms(FORWARD_MS_MAX),
            epoch: Epoch(0),
            retry_at: Time(0),
        }
    }

    /// Splits a command by the nodes that have its keys. One without keys goes to all members. Returns the
    /// parts.
    pub(crate) fn split<'a>(
        &mut self,
        spec: &CommandSpec,
        args: &[&'a [u8]],
        view: &View,
        now: Time,
    ) -> Vec<SubCommand<'a>> {
        self.note_assigned(view, now);
        self.keys_count = spec.key_positions(args).count();
        if self.keys_count == 0 {
            return self.split_by_member(args, view);
        }
        let places: Vec<usize> = (0..self.keys_count).collect();
        self.split_by_keys(spec, args, &places, view)
    }

    /// Assigns the whole command to one node. Returns the number of the part.
    pub(crate) fn assign_to_one(&mut self, view: &View, now: Time) -> usize {
        self.note_assigned(view, now);
        self.add()
    }

    fn note_assigned(&mut self, view: &View, now: Time) {
        self.epoch = view.topology().epoch();
        self.retry_at = now.plus_ms(RETRY_MS);
    }

    /// `places` are the indexes of the arguments' keys in the whole command.
    fn split_by_keys<'a>(
        &mut self,
        spec: &CommandSpec,
        args: &[&'a [u8]],
        places: &[usize],
        view: &View,
    ) -> Vec<SubCommand<'a>> {
        let shares = shares_by_owner(spec, args, view).into_iter();
        let commands = shares.map(|share| {
            let part = self.add();
            self.parts[part].places = share.keys.iter().map(|&key| places[key]).collect();
            SubCommand {
                part,
                owner: share.owner,
                args: share.args,
            }
        });
        commands.collect()
    }

    fn split_by_member<'a>(&mut self, args: &[&'a [u8]], view: &View) -> Vec<SubCommand<'a>> {
        let owner = |node: NodeId| match node {
            node if node == view.own() => Owner::Own,
            node => Owner::Node(node),
        };
        let members = view.topology().members().iter();
        let mut command = |owner| SubCommand {
            part: self.add(),
            owner,
            args: args.to_vec(),
        };
        members.map(|member| command(owner(member.id))).collect()
    }

    fn add(&mut self) -> usize {
        self.parts.push(Part {
            places: Places::new(),
            reply: PartReply::Missing,
        });
        self.missing += 1;
        self.parts.len() - 1
    }

    pub(crate) fn id(&self) -> CommandId {
        self.id
    }

    /// The deadline for splitting parts again.
    pub(crate) fn deadline(&self) -> Time {
        self.deadline
    }

    /// Stores the reply to a part; true if all parts now have one.
    pub(crate) fn fill(&mut self, part: usize, reply: Reply) -> bool {
        let reply = match reply {
            Reply::Bytes(bytes) => PartReply::Bytes(bytes),
            Reply::Failed(failure) => PartReply::Failed(failure),
            Reply::Returned(forward) => {
                self.is_doubtful |= forward.may_be_executed();
                PartReply::NotExecuted(forward.args)
            }
        };
        self.put(part, reply);
        self.is_complete()
    }

    /// Notes that a part can't be executed now.
    pub(crate) fn put_unexecuted(&mut self, part: usize, args: Pending) {
        self.put(part, PartReply::NotExecuted(args));
    }

    fn put(&mut self, part: usize, reply: PartReply) {
        if let Some(part) = self.parts.get_mut(part)
            && matches!(part.reply, PartReply::Missing)
        {
            part.reply = reply;
            self.missing -= 1;
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Whether some parts of a complete command must be split again, and if so, whether now. They are not if
    /// too little time is left, or if another part has failed.
    pub(crate) fn wants_again(&self, epoch: Epoch, now: Time) -> Option<bool> {
        let has_failed = |part: &Part| matches!(part.reply, PartReply::Failed(_));
        let is_open = now.plus_ms(LAST_TRY_MS) < self.deadline
            && self.unexecuted_count() > 0
            && !self.parts.iter().any(has_failed);
        is_open.then_some(epoch != self.epoch || now >= self.retry_at)
    }

    /// The number of parts that were not executed.
    pub(crate) fn unexecuted_count(&self) -> usize {
        let unexecuted = self.parts.iter();
        unexecuted
            .filter(|part| matches!(part.reply, PartReply::NotExecuted(_)))
            .count()
    }

    /// Splits the parts again that were not executed, and passes the new ones to `send`. If all members
    /// execute a command, all its parts are repeated: keys may have moved to a member that had executed its
    /// part already.
    pub(crate) fn split_again(
        &mut self,
        spec: &CommandSpec,
        view: &View,
        now: Time,
        mut send: impl FnMut(&mut Self, Vec<SubCommand<'_>>),
    ) {
        self.note_assigned(view, now);
        let is_unexecuted = |part: &mut Part| matches!(part.reply, PartReply::NotExecuted(_));
        let unexecuted: Vec<Part> = self.parts.extract_if(.., is_unexecuted).collect();
        for part in unexecuted {
            let PartReply::NotExecuted(args) = part.reply else {
                unreachable!("they were chosen so");
            };
            let is_everywhere = self.keys_count == 0;
            if is_everywhere {
                self.parts.clear();
            }
            args.with_argv(|argv| {
                let commands = if is_everywhere {
                    self.split_by_member(argv.args, view)
                } else {
                    self.split_by_keys(spec, argv.args, &part.places, view)
                };
                send(self, commands);
            });
            if is_everywhere {
                return;
            }
        }
    }

    /// The memory that it takes, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let held = |part: &Part| match &part.reply {
            PartReply::Bytes(reply) => reply.capacity(),
            PartReply::NotExecuted(args) => args.heap_bytes(),
            PartReply::Missing | PartReply::Failed(_) => 0,
        };
        let places: usize = self.parts.iter().map(|part| part.places.capacity()).sum();
        let shared = self.shared.len() * size_of::<(usize, CommandId)>();
        self.parts.iter().map(held).sum::<usize>() + places * size_of::<usize>() + shared
    }

    /// Merges the replies of all parts, which must be complete. `random` chooses one if any single reply will
    /// do. The outcome of a write is unknown if only some of its parts were executed, or may have been.
    pub(crate) fn reply(&self, random: u64, sink: &mut dyn ReplySink) -> MergedReply {
        if self.is_queue_split() {
            return self.merge_queue();
        }
        let mut replies = Vec::with_capacity(self.parts.len());
        let mut failures = Vec::new();
        for part in &self.parts {
            match &part.reply {
                PartReply::Bytes(reply) => replies.push(reply.as_slice()),
                PartReply::Failed(failure) => failures.push(*failure),
                PartReply::NotExecuted(_) => failures.push(Failure::NotExecuted),
                PartReply::Missing => failures.push(Failure::Unknown),
            }
        }
        if let Some(&first) = failures.first() {
            let is_begun = self.id.spec().is_write() && !replies.is_empty();
            let is_unknown = is_begun || self.is_doubtful || failures.contains(&Failure::Unknown);
            return MergedReply::Failed(if is_unknown { Failure::Unknown } else { first });
        }
        if self.id == CommandId::EXEC {
            return match replies[..] {
                [reply] => MergedReply::Bytes(reply.to_vec()),
                _ => MergedReply::Failed(Failure::Unknown),
            };
        }
        let error = |reply: &&[u8]| match next_token(&mut &**reply) {
            Some(Token::Error(text)) => Some(text.to_vec()),
            _ => None,
        };
        if let Some(text) = replies.iter().find_map(error) {
            let is_begun =
                self.id.spec().is_write() && replies.iter().any(|one| error(one).is_none());
            return match is_begun && says_not_executed(&text) {
                true => MergedReply::Failed(Failure::Unknown),
                false => MergedReply::Error(text),
            };
        }
        let whole = match self.id {
            CommandId::MGET => self.merge_by_place(&replies, sink),
            CommandId::KEYS => merge_arrays(&replies, sink),
            CommandId::MSET | CommandId::FLUSHALL | CommandId::FLUSHDB => {
                sink.ok();
                Some(())
            }
            CommandId::RANDOMKEY => one_key(&replies, random, sink),
            _ => sum(&replies, sink),
        };
        match whole {
            Some(()) => MergedReply::Replied,
            // Other nodes never send this.
            None => MergedReply::Failed(Failure::Unknown),
        }
    }

    fn merge_by_place(&self, replies: &[&[u8]], sink: &mut dyn ReplySink) -> Option<()> {
        let mut values: Vec<Token<'_>> = vec![Token::Null; self.keys_count];
        for (part, mut reply) in self.parts.iter().zip(replies.iter().copied()) {
            let Token::Array(count) = next_token(&mut reply)? else {
                return None;
            };
            if count != part.places.len() {
                return None;
            }
            for &place in &part.places {
                values[place] = next_token(&mut reply)?;
            }
        }
        sink.array(values.len());
        values.into_iter().try_for_each(|value| put(value, sink))
    }
}

/// One node's share of a command.
struct Share<'a> {
    owner: Owner,
    /// The indexes of its keys in the command.
    keys: Places,
    args: Vec<&'a [u8]>,
}

fn shares_by_owner<'a>(spec: &CommandSpec, args: &[&'a [u8]], view: &View) -> Vec<Share<'a>> {
    let step = match spec.keys {
        fulmar_commands::table::Keys::Apart(keys, _) => keys.step(),
        _ => 1,
    };
    let mut shares: Vec<Share<'_>> = Vec::new();
    for (key, at) in spec.key_positions(args).enumerate() {
        let owner = view.owner(Range::of(args[at]));
        let found = shares.iter().position(|share| share.owner == owner);
        let index = found.unwrap_or_else(|| {
            let (keys, args) = (Places::new(), vec![args[0]]);
            shares.push(Share { owner, keys, args });
            shares.len() - 1
        });
        shares[index].keys.push(key);
        let end = (at + step).min(args.len());
        shares[index].args.extend_from_slice(&args[at..end]);
    }
    shares
}

/// Writes a bulk string, null, or the error for a value beyond the limit of a reply.
fn put(token: Token<'_>, sink: &mut dyn ReplySink) -> Option<()> {
    match token {
        Token::Bulk(bytes) => sink.bulk(bytes),
        Token::Null => sink.null(),
        Token::Error(text) => sink.error(&CommandError::script(text)),
        _ => return None,
    }
    Some(())
}

fn merge_arrays(replies: &[&[u8]], sink: &mut dyn ReplySink) -> Option<()> {
    let mut tokens = Vec::new();
    for mut reply in replies.iter().copied() {
        let Token::Array(count) = next_token(&mut reply)? else {
            return None;
        };
        for _ in 0..count {
            tokens.push(next_token(&mut reply)?);
        }
    }
    sink.array(tokens.len());
    tokens.into_iter().try_for_each(|token| put(token, sink))
}

/// A random key of those that the nodes have chosen; all nodes have about as many keys. Null if none has any.
fn one_key(replies: &[&[u8]], random: u64, sink: &mut dyn ReplySink) -> Option<()> {
    let mut found = Vec::new();
    for mut reply in replies.iter().copied() {
        if let token @ Token::Bulk(_) = next_token(&mut reply)? {
            found.push(token);
        }
    }
    let place = random.checked_rem(found.len() as u64).unwrap_or(0);
    let place = usize::try_from(place).expect("below a length");
    put(found.get(place).copied().unwrap_or(Token::Null), sink)
}

fn sum(replies: &[&[u8]], sink: &mut dyn ReplySink) -> Option<()> {
    let mut sum = 0;
    for mut reply in replies.iter().copied() {
        let Token::Integer(count) = next_token(&mut reply)? else {
            return None;
        };
        sum += count;
    }
    sink.integer(sum);
    Some(())
}

/// Whether clients take an error to mean that nothing was executed.
fn says_not_executed(error: &[u8]) -> bool {
    let code = error.split(|&byte| byte == b' ').next();
    matches!(code, Some(b"BUSY" | b"TRYAGAIN" | b"CLUSTERDOWN"))
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::{Epoch, NodeId, Time};
    use fulmar_commands::table::{CommandId, lookup};
    use fulmar_protocol::command::Argv;
    use fulmar_protocol::resp::{Encoder, RespVersion};

    use super::{FORWARD_MS_MAX, Gather, LAST_TRY_MS, MergedReply};
    use crate::forward::forwards::{Destination, Failure, Forward, Reply, Target};
    use crate::host::ConnectionId;
    use crate::process::view::Owner;
    use crate::request::pending::Pending;
    use crate::request::route::tests::view;
    use crate::shards::message::ReplyForm;

    fn split_parts(command: &str) -> (Gather, Vec<(Owner, String)>) {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let spec = lookup(&args).expect("a command");
        let mut gather = Gather::new(spec.id, Time(0));
        let commands = gather.split(spec, &args, &view(), Time(0));
        let texts = commands.iter().map(|one| (one.owner, text(&one.args)));
        (gather, texts.collect())
    }

    fn text(args: &[&[u8]]) -> String {
        String::from_utf8(args.join(&b' ')).expect("text")
    }

    /// A part that was not executed.
    fn unexecuted(text: &str) -> Reply {
        let args: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        let argv = Argv {
            args: &args,
            staged: &[],
        };
        let destination = Destination {
            connection: ConnectionId::new(0, 0),
            target: Target::Part(0),
            form: ReplyForm::Resp(RespVersion::Resp2),
        };
        let args = Pending::new(&argv, Vec::new());
        let node = NodeId(2);
        Reply::Returned(Box::new(Forward::new(
            destination,
            CommandId::named("mget"),
            args,
            false,
            node,
            None,
            Time(0),
        )))
    }

    #[test]
    fn a_part_that_comes_back_is_remembered_to_have_been_sent() {
        for (was_sent, expected) in [(false, Failure::NotExecuted), (true, Failure::Unknown)] {
            let (mut gather, _) = split_parts("MSET foo 1 bar 2");
            let Reply::Returned(mut forward) = unexecuted("MSET foo 1") else {
                unreachable!("it is one that came back");
            };
            forward.id = CommandId::named("mset");
            if was_sent {
                forward.note_lost();
            }
            gather.fill(0, Reply::Returned(forward));
            gather.fill(1, unexecuted("MSET bar 2"));
            assert_eq!(whole(&gather), Err(MergedReply::Failed(expected)));
        }
    }

    /// Splits the returned parts again, and returns the new parts.
    fn again(gather: &mut Gather, id: CommandId) -> Vec<(usize, Owner, String)> {
        let mut parts = Vec::new();
        gather.split_again(id.spec(), &view(), Time(20), |_, commands| {
            let commands = commands.iter();
            parts.extend(commands.map(|one| (one.part, one.owner, text(&one.args))));
        });
        parts
    }

    fn whole(gather: &Gather) -> Result<String, MergedReply> {
        let mut bytes = Vec::new();
        match gather.reply(5, &mut Encoder::new(&mut bytes, RespVersion::Resp3)) {
            MergedReply::Replied => Ok(String::from_utf8(bytes).expect("text")),
            other => Err(other),
        }
    }

    #[test]
    fn values_come_back_in_the_order_of_their_keys() {
        let (mut gather, commands) = split_parts("MGET bar foo hello foo");
        let texts: Vec<&str> = commands.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(texts, ["MGET bar hello", "MGET foo foo"]);
        assert_eq!(commands[1].0, Owner::Own);
        assert!(!gather.fill(1, Reply::Bytes(b"*2\r\n$1\r\nF\r\n$1\r\nF\r\n".to_vec())));
        assert!(!gather.fill(1, Reply::Bytes(b"twice".to_vec())));
        assert!(gather.fill(0, Reply::Bytes(b"*2\r\n$1\r\nB\r\n$-1\r\n".to_vec())));
        let reply = "*4\r\n$1\r\nB\r\n$1\r\nF\r\n_\r\n$1\r\nF\r\n";
        assert_eq!(whole(&gather), Ok(reply.into()));
    }

    #[test]
    fn pairs_stay_together_and_counts_are_summed() {
        let (mut gather, commands) = split_parts("MSET foo 1 bar 2");
        let texts: Vec<&str> = commands.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(texts, ["MSET foo 1", "MSET bar 2"]);
        gather.fill(0, Reply::Bytes(b"+OK\r\n".to_vec()));
        gather.fill(1, Reply::Bytes(b"+OK\r\n".to_vec()));
        assert_eq!(whole(&gather), Ok("+OK\r\n".into()));
        let (mut gather, _) = split_parts("DEL foo bar hello");
        gather.fill(0, Reply::Bytes(b":1\r\n".to_vec()));
        gather.fill(1, Reply::Bytes(b":2\r\n".to_vec()));
        assert_eq!(whole(&gather), Ok(":3\r\n".into()));
    }

    #[test]
    fn what_was_not_executed_is_split_again() {
        let epoch = view().topology().epoch();
        let (mut gather, _) = split_parts("MGET bar foo hello");
        assert!(!gather.fill(1, Reply::Bytes(b"*1\r\n$1\r\nF\r\n".to_vec())));
        // Since it was sent, one of its keys has come to this node.
        assert!(gather.fill(0, unexecuted("MGET foo hello")));
        assert_eq!(gather.wants_again(epoch, Time(19)), Some(false), "a pause");
        assert_eq!(gather.wants_again(epoch.next(), Time(19)), Some(true));
        assert_eq!(gather.wants_again(epoch, Time(20)), Some(true));
        let parts = again(&mut gather, CommandId::named("mget"));
        let own = (1, Owner::Own, "MGET foo".to_owned());
        assert_eq!(
            parts,
            [own, (2, Owner::Node(NodeId(2)), "MGET hello".into())]
        );
        assert_eq!(
            gather.wants_again(epoch, Time(30)),
            None,
            "they are missing"
        );
        gather.fill(1, Reply::Bytes(b"*1\r\n$1\r\nB\r\n".to_vec()));
        assert!(gather.fill(2, Reply::Bytes(b"*1\r\n$1\r\nH\r\n".to_vec())));
        let reply = "*3\r\n$1\r\nB\r\n$1\r\nF\r\n$1\r\nH\r\n";
        assert_eq!(whole(&gather), Ok(reply.into()));
    }

    #[test]
    fn counts_of_what_was_executed_stay_and_time_ends_it() {
        let (mut gather, _) = split_parts("DEL foo bar");
        gather.fill(0, Reply::Bytes(b":1\r\n".to_vec()));
        gather.fill(1, unexecuted("DEL bar"));
        assert_eq!(again(&mut gather, CommandId::named("del")).len(), 1);
        gather.fill(1, Reply::Bytes(b":1\r\n".to_vec()));
        assert_eq!(whole(&gather), Ok(":2\r\n".into()));
        let (mut gather, _) = split_parts("DEL foo bar");
        gather.fill(0, Reply::Bytes(b":1\r\n".to_vec()));
        gather.fill(1, unexecuted("DEL bar"));
        let last = Time(FORWARD_MS_MAX - LAST_TRY_MS);
        assert_eq!(gather.wants_again(Epoch(9), Time(last.0 - 1)), Some(true));
        assert_eq!(gather.wants_again(Epoch(9), last), None);
        assert_eq!(whole(&gather), Err(MergedReply::Failed(Failure::Unknown)));
    }

    #[test]
    fn a_write_was_not_executed_only_if_no_part_of_it_may_have_been() {
        let unknown = || Reply::Failed(Failure::Unknown);
        for (command, first, second, expected) in [
            (
                "MSET foo 1 bar 2",
                unexecuted("MSET foo 1"),
                unexecuted("MSET bar 2"),
                Failure::NotExecuted,
            ),
            (
                "MSET foo 1 bar 2",
                unexecuted("MSET foo 1"),
                unknown(),
                Failure::Unknown,
            ),
            (
                "MSET foo 1 bar 2",
                Reply::Failed(Failure::Down),
                unexecuted("MSET bar 2"),
                Failure::Down,
            ),
            (
                "MSET foo 1 bar 2",
                Reply::Bytes(b"+OK\r\n".to_vec()),
                unexecuted("MSET bar 2"),
                Failure::Unknown,
            ),
            (
                "MGET foo bar",
                Reply::Bytes(b"*1\r\n$-1\r\n".to_vec()),
                unexecuted("MGET bar"),
                Failure::NotExecuted,
            ),
        ] {
            let (mut gather, _) = split_parts(command);
            gather.fill(0, first);
            gather.fill(1, second);
            assert_eq!(
                whole(&gather),
                Err(MergedReply::Failed(expected)),
                "{command}"
            );
        }
    }

    #[test]
    fn a_command_for_all_members_begins_anew_with_one_that_left() {
        let (mut gather, _) = split_parts("DBSIZE");
        gather.fill(0, Reply::Bytes(b":5\r\n".to_vec()));
        gather.fill(1, unexecuted("DBSIZE"));
        let parts = again(&mut gather, CommandId::named("dbsize"));
        let numbers: Vec<usize> = parts.iter().map(|part| part.0).collect();
        assert_eq!(numbers, [0, 1]);
        gather.fill(0, Reply::Bytes(b":5\r\n".to_vec()));
        gather.fill(1, Reply::Bytes(b":3\r\n".to_vec()));
        assert_eq!(whole(&gather), Ok(":8\r\n".into()));
    }

    #[test]
    fn a_part_that_failed_fails_the_command() {
        let (mut gather, _) = split_parts("DEL foo bar");
        gather.fill(0, Reply::Bytes(b":1\r\n".to_vec()));
        gather.fill(1, Reply::Failed(Failure::Unknown));
        assert_eq!(whole(&gather), Err(MergedReply::Failed(Failure::Unknown)));
        let (mut gather, _) = split_parts("MSET foo 1 bar 2");
        gather.fill(0, Reply::Bytes(b"-OOM no room\r\n".to_vec()));
        gather.fill(1, Reply::Bytes(b"+OK\r\n".to_vec()));
        assert_eq!(
            whole(&gather),
            Err(MergedReply::Error(b"OOM no room".to_vec()))
        );
        let (mut gather, _) = split_parts("MSET foo 1 bar 2");
        gather.fill(0, Reply::Bytes(b"+OK\r\n".to_vec()));
        gather.fill(1, Reply::Bytes(b"-BUSY a script runs\r\n".to_vec()));
        assert_eq!(whole(&gather), Err(MergedReply::Failed(Failure::Unknown)));
        let (mut gather, _) = split_parts("MGET foo bar");
        gather.fill(0, Reply::Bytes(b"*1\r\n$1\r\nx\r\n".to_vec()));
        gather.fill(1, Reply::Bytes(b"*9\r\n".to_vec()));
        assert_eq!(whole(&gather), Err(MergedReply::Failed(Failure::Unknown)));
    }

    #[test]
    fn a_random_key_is_that_of_any_node_that_has_one() {
        let (mut gather, _) = split_parts("RANDOMKEY");
        gather.fill(0, Reply::Bytes(b"$-1\r\n".to_vec()));
        gather.fill(1, Reply::Bytes(b"$1\r\nb\r\n".to_vec()));
        assert_eq!(whole(&gather), Ok("$1\r\nb\r\n".into()));
        let (mut gather, _) = split_parts("RANDOMKEY");
        gather.fill(0, Reply::Bytes(b"$1\r\na\r\n".to_vec()));
        gather.fill(1, Reply::Bytes(b"$1\r\nb\r\n".to_vec()));
        assert_eq!(whole(&gather), Ok("$1\r\nb\r\n".into()), "by an odd number");
        let (mut gather, _) = split_parts("RANDOMKEY");
        gather.fill(0, Reply::Bytes(b"$-1\r\n".to_vec()));
        gather.fill(1, Reply::Bytes(b"$-1\r\n".to_vec()));
        assert_eq!(whole(&gather), Ok("_\r\n".into()));
    }

    #[test]
    fn keys_of_all_nodes_are_one_list() {
        let (mut gather, owners) = split_parts("KEYS *");
        assert_eq!(owners.len(), 2);
        gather.fill(0, Reply::Bytes(b"*1\r\n$1\r\na\r\n".to_vec()));
        gather.fill(1, Reply::Bytes(b"*2\r\n$1\r\nb\r\n$1\r\nc\r\n".to_vec()));
        assert_eq!(
            whole(&gather),
            Ok("*3\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n".into())
        );
    }
}
