//! Batches of commands from one core to another, and of the replies.
//!
//! A [`Batch`] makes the whole round trip: the home core of the shard adds the replies and sends it back, so
//! its memory can be reused. A core has at most [`BATCHES_IN_FLIGHT_MAX`] batches at each other core, and
//! every inbox has room for all of them, as requests and as replies. So sending never blocks and never fails.

mod runs;

use std::collections::VecDeque;

use fulmar_cluster::ShardIndex;
use fulmar_cluster::replication::LogOffset;
use fulmar_cluster::replication::WriteId;
use fulmar_commands::table::CommandId;
use fulmar_engine::Intent;
use fulmar_engine::Key;
use fulmar_shard::Access;

use crate::host::ConnectionId;
use crate::wire::form::ReplyForm;
use crate::wire::output::ReplyId;
use crate::wire::pending::Pending;
use crate::wire::replies::Replies;
use crate::wire::segment::Segment;

/// The most batches that one core may have at another.
pub(crate) const BATCHES_IN_FLIGHT_MAX: usize = 8;
/// A batch with this many bytes of commands takes no more.
pub(crate) const BATCH_BYTES_MAX: usize = 256 * 1_024;
/// With this many bytes of replies it is returned, since they count as memory only at their connections.
pub(crate) const REPLY_BYTES_MAX: usize = 1 << 20;

const NOT_EXECUTED: usize = usize::MAX;

/// A message in an inbox.
pub(crate) enum Message {
    /// Commands to execute. The batch must be sent back.
    Requests(Box<Batch>),
    Replies(Box<Batch>),
}

/// A command in a batch, and the destination of its reply.
#[derive(Clone, Copy)]
pub(crate) struct Request {
    pub(crate) id: CommandId,
    pub(crate) connection: ConnectionId,
    pub(crate) reply_id: ReplyId,
    pub(crate) form: ReplyForm,
    pub(crate) access: Access,
    pub(crate) write_id: Option<WriteId>,
    /// Of the first key.
    pub(crate) range: u16,
    pub(crate) hash: u64,
    pub(crate) args_count: u32,
}

impl Request {
    /// The first key, whose bytes are passed again. To prefetch its item they are not needed.
    #[inline]
    pub(crate) fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key::new(bytes, self.range, self.hash)
    }
}

/// Commands of one core for another core's shard.
pub(crate) struct Batch {
    /// The index of the core that sent the commands.
    pub(crate) sender: usize,
    /// The index of the shard's core.
    pub(crate) home: usize,
    /// Its commands have used up a time slice.
    pub(crate) is_slow: bool,
    /// Its next command waits for a blocked client or a hand-over.
    pub(crate) waits_for_key: bool,
    /// Its next command is long, waits for a long one or a pause, or has no room for its reply. So its sender has to execute the rest.
    pub(crate) is_returned: bool,
    /// The batches of one sender with the same number are returned from the first that is.
    pub(crate) series: u64,
    /// The replies that must be held until the replicas have their writes.
    pub(crate) large_writes: Vec<((ConnectionId, ReplyId), LargeWrites)>,
    requests: Vec<Request>,
    runs: VecDeque<runs::Run>,
    /// The arguments, each after its length.
    bytes: Vec<u8>,
    /// The bytes of commands that have been executed.
    bytes_read: usize,
    replies: Replies,
    /// The end of each reply in the bytes of `replies`, or [`NOT_EXECUTED`].
    reply_ends: Vec<usize>,
}

/// The result of trying to execute a command on its shard's core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// It was executed, and the reply was appended.
    Done,
    /// It was not executed: its keys are on another node.
    NotOwned,
    /// It was not executed: the writes of its keys are paused for a moment, or the turn is over.
    Paused,
    /// It was not executed: a blocked client comes first.
    WaitsForKey,
    /// It waits for the disk or for the holders of copies,
    WaitsForDisk,
    /// for another node to read the replies before it,
    WaitsForReader,
    /// or for a long command. Other clients' commands may pass it.
    WaitsForLock,
    /// It was not executed: it is a long command.
    TakesLong,
}

/// The result of a command in a batch.
pub(crate) enum Answer<'b> {
    /// Its reply, and the long values in it.
    Reply(&'b [u8], Vec<Segment>),
    /// It was not executed because its keys were moving. These are its arguments.
    NotExecuted(&'b [&'b [u8]]),
}

impl Batch {
    pub(crate) fn new(sender: usize) -> Self {
        Self {
            sender,
            home: sender,
            is_slow: false,
            waits_for_key: false,
            is_returned: false,
            series: 0,
            large_writes: Vec::new(),
            requests: Vec::new(),
            runs: VecDeque::new(),
            bytes: Vec::new(),
            bytes_read: 0,
            replies: Replies::default(),
            reply_ends: Vec::new(),
        }
    }

    /// Adds a command with its arguments.
    #[inline]
    pub(crate) fn push(&mut self, request: Request, args: &[&[u8]]) {
        debug_assert_eq!(request.args_count as usize, args.len());
        Intent::Write.follow(self.requests.as_ptr_range().end);
        Intent::Write.follow(self.bytes.as_ptr_range().end);
        for arg in args {
            self.bytes.extend_from_slice(
                &u32::try_from(arg.len())
                    .expect("at most 512 MiB")
                    .to_le_bytes(),
            );
            self.bytes.extend_from_slice(arg);
        }
        let is_repeated = self
            .requests
            .last()
            .is_some_and(|last| (last.hash, last.range) == (request.hash, request.range));
        self.requests.push(request);
        if is_repeated {
            self.extend_run(args);
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= BATCH_BYTES_MAX
    }

    pub(crate) fn has_room_for_replies(&self) -> bool {
        self.replies.bytes.len() < REPLY_BYTES_MAX
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Self>()
            + self.bytes.capacity()
            + self.replies.bytes.capacity()
            + self.requests.capacity() * size_of::<(Request, usize)>()
    }

    /// Number of commands.
    pub(crate) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Commands that have not been executed yet, in order.
    pub(crate) fn remaining(&self) -> &[Request] {
        &self.requests[self.reply_ends.len()..]
    }

    /// To be called by a core that has received it. Each of its lines is in the other core's cache.
    pub(crate) fn prefetch(&self) {
        let intent = if self.reply_ends.is_empty() {
            Intent::Write
        } else {
            Intent::Read
        };
        Intent::Read.begin(self.requests.as_ptr());
        Intent::Read.begin(self.bytes.as_ptr());
        intent.begin(self.reply_ends.as_ptr());
        intent.begin(self.replies.bytes.as_ptr());
    }

    /// Executes the next `count` commands: `execute` is called with each command and its arguments, and
    /// appends the reply. Returns false if a command has to wait; those after it then wait, too.
    pub(crate) fn execute(
        &mut self,
        count: usize,
        mut execute: impl FnMut(&Request, &[&[u8]], &mut Replies) -> Attempt,
    ) -> bool {
        self.waits_for_key = false;
        let mut rest = &self.bytes[self.bytes_read..];
        let mut args = Vec::new();
        for request in self.requests[self.reply_ends.len()..].iter().take(count) {
            split_args(&mut rest, request.args_count as usize, &mut args);
            Intent::Read.follow(std::ptr::from_ref(request).wrapping_add(count));
            Intent::Read.follow(rest.as_ptr());
            Intent::Write.follow(self.reply_ends.as_ptr_range().end);
            Intent::Write.follow(self.replies.bytes.as_ptr_range().end);
            let end = match execute(request, &args, &mut self.replies) {
                Attempt::Done => self.replies.bytes.len(),
                Attempt::NotOwned => NOT_EXECUTED,
                Attempt::Paused => return false,
                Attempt::WaitsForDisk
                | Attempt::WaitsForReader
                | Attempt::WaitsForLock
                | Attempt::TakesLong => {
                    self.is_returned = true;
                    return false;
                }
                Attempt::WaitsForKey => {
                    self.waits_for_key = true;
                    return false;
                }
            };
            self.reply_ends.push(end);
            self.bytes_read = self.bytes.len() - rest.len();
        }
        true
    }

    /// Copies the commands that have not been executed.
    pub(crate) fn copy_remaining(&self) -> impl Iterator<Item = (Request, Pending)> {
        let (mut rest, mut args) = (&self.bytes[self.bytes_read..], Vec::new());
        self.remaining().iter().map(move |request| {
            split_args(&mut rest, request.args_count as usize, &mut args);
            (*request, Pending::of(&args))
        })
    }

    /// Calls `take` with the result of each command, then empties the batch for its next use.
    pub(crate) fn drain_replies(&mut self, mut take: impl FnMut(&Request, Answer<'_>)) {
        let mut start = 0;
        let mut rest = self.bytes.as_slice();
        let mut args = Vec::new();
        // The arguments in front of `rest` that were not needed.
        let mut passed = 0;
        for (request, &end) in self.requests.iter().zip(&self.reply_ends) {
            if end == NOT_EXECUTED {
                split_args(&mut rest, std::mem::take(&mut passed), &mut args);
                split_args(&mut rest, request.args_count as usize, &mut args);
                take(request, Answer::NotExecuted(&args));
                continue;
            }
            Intent::Read.follow(self.replies.bytes[start..].as_ptr());
            Intent::Read.follow(request);
            let values = self.replies.take_values(&(start..end));
            take(
                request,
                Answer::Reply(&self.replies.bytes[start..end], values),
            );
            start = end;
            passed += request.args_count as usize;
        }
        (self.is_slow, self.is_returned) = (false, false);

        self.requests.clear();
        self.runs = VecDeque::new();
        self.bytes.clear();
        Intent::Write.begin(self.requests.as_ptr());
        Intent::Write.begin(self.bytes.as_ptr());
        self.bytes_read = 0;
        self.replies.bytes.clear();
        self.reply_ends.clear();
        // After a large value or reply, the memory is freed.
        self.bytes.shrink_to(BATCH_BYTES_MAX);
        self.replies.bytes.shrink_to(BATCH_BYTES_MAX);
    }
}

/// Takes the arguments of the next command off the front.
#[inline(always)]
fn split_args<'b>(rest: &mut &'b [u8], count: usize, args: &mut Vec<&'b [u8]>) {
    args.clear();
    args.extend((0..count).map(|_| {
        let (length, behind) = rest
            .split_first_chunk()
            .expect("each argument was pushed behind its length");
        let (arg, behind) = behind.split_at(u32::from_le_bytes(*length) as usize);
        *rest = behind;
        arg
    }));
}

/// The shards to which a command has written much, and where that ends in their logs.
pub(crate) type LargeWrites = Vec<(ShardIndex, LogOffset)>;

#[cfg(test)]
mod tests {
    use fulmar_commands::table::CommandId;
    use fulmar_protocol::resp::RespVersion;
    use fulmar_shard::Access;

    use super::{Answer, Attempt, Batch, ReplyForm, Request};
    use crate::host::ConnectionId;
    use crate::wire::output::Output;

    #[test]
    fn what_was_not_executed_comes_back_with_its_arguments() {
        let mut output = Output::default();
        let mut batch = Batch::new(0);
        let commands: [&[&[u8]]; 4] = [
            &[b"GET", b"a"],
            &[b"SET", b"b", b""],
            &[b"SET", b"c", b"value"],
            &[b"GET", b"d"],
        ];
        // Twice, as a batch is used again.
        for _ in 0..2 {
            for args in commands {
                let request = Request {
                    write_id: None,
                    id: CommandId::named("get"),
                    connection: ConnectionId::new(0, 0),
                    reply_id: output.reserve(),
                    form: ReplyForm::Resp(RespVersion::Resp2),
                    access: Access::Write,
                    range: 0,
                    hash: 0,
                    args_count: u32::try_from(args.len()).expect("a few"),
                };
                batch.push(request, args);
            }
            // The third has to wait, and the fourth with it.
            for (count, is_paused, is_over) in [
                (1, true, true),
                (8, true, false),
                (8, true, false),
                (8, false, true),
            ] {
                let went = batch.execute(count, |_, args, replies| match args {
                    [b"GET", key] => {
                        replies.bytes.extend_from_slice(key);
                        Attempt::Done
                    }
                    [_, b"c", _] if is_paused => Attempt::Paused,
                    _ => Attempt::NotOwned,
                });
                assert_eq!(went, is_over);
            }
            let mut came = Vec::new();
            batch.drain_replies(|_, answer| {
                came.push(match answer {
                    Answer::Reply(reply, _) => vec![reply.to_vec()],
                    Answer::NotExecuted(args) => args.iter().map(|arg| arg.to_vec()).collect(),
                });
            });
            let expected: [&[&[u8]]; 4] = [&[b"a"], commands[1], commands[2], &[b"d"]];
            assert_eq!(came, expected);
            assert_eq!(batch.len(), 0);
        }
    }
}
