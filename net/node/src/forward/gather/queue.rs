//! Splits the queue of a transaction whose keys are on several nodes. Each node executes its commands as a
//! transaction. Commands like MSET are divided by key.

use std::borrow::Cow;
use std::collections::BTreeMap;

use fulmar_cluster::{Range, Time};
use fulmar_commands::table::lookup;
use fulmar_protocol::ReplySink;
use fulmar_protocol::resp::{Encoder, RespVersion, Token, next_token, next_value};

use super::{Gather, MergedReply, Part, PartReply, Places, shares_by_owner};
use crate::forward::forwards::Failure;
use crate::forward::transaction_codec::{decode_transaction, encode_transaction, take_command};
use crate::process::view::{Owner, View};
use crate::request::pending::Pending;
use crate::request::route::can_be_shared;

/// The index in the queue of a command or of one node's share of it, and its arguments.
type IndexedCommand<'a> = (usize, Vec<&'a [u8]>);

/// The commands for one node.
pub(crate) struct QueuePart {
    /// The part's number.
    pub(crate) part: usize,
    /// The node that executes them.
    pub(crate) owner: Owner,
    pub(crate) encoded: Pending,
}

impl QueuePart {
    pub(crate) fn is_own(&self) -> bool {
        self.owner == Owner::Own
    }
}

impl Gather {
    pub(crate) fn is_queue_split(&self) -> bool {
        self.id == super::CommandId::EXEC && self.keys_count > 0
    }

    /// Splits the commands of a queue by node. Returns the parts, or `None` if one has too many arguments.
    pub(crate) fn split_queue(
        &mut self,
        queue: &[Vec<&[u8]>],
        view: &View,
        now: Time,
    ) -> Option<Vec<QueuePart>> {
        self.note_assigned(view, now);
        self.keys_count = queue.len();
        let places: Places = (0..queue.len()).collect();
        self.split_commands(queue, &places, view)
    }

    /// Splits the commands again that were not executed. Returns the new parts.
    pub(crate) fn split_queue_again(&mut self, view: &View, now: Time) -> Vec<QueuePart> {
        self.note_assigned(view, now);
        let is_unexecuted = |part: &mut Part| matches!(part.reply, PartReply::NotExecuted(_));
        let unexecuted: Vec<Part> = self.parts.extract_if(.., is_unexecuted).collect();
        let mut assigned = Vec::new();
        for part in unexecuted {
            let PartReply::NotExecuted(args) = part.reply else {
                unreachable!("they were chosen so");
            };
            args.with_argv(|argv| {
                let mut rest = decode_transaction(argv.args).expect("a queue was split");
                let commands = std::iter::from_fn(|| take_command(&mut rest));
                let queue: Vec<Vec<&[u8]>> = commands.map(<[_]>::to_vec).collect();
                let parts = self.split_commands(&queue, &part.places, view);
                assigned.extend(parts.expect("no longer than before"));
            });
        }
        assigned
    }

    /// `places` are the indexes of the commands in the whole queue.
    fn split_commands(
        &mut self,
        queue: &[Vec<&[u8]>],
        places: &[usize],
        view: &View,
    ) -> Option<Vec<QueuePart>> {
        let mut by_owner: Vec<(Owner, Vec<IndexedCommand<'_>>)> = Vec::new();
        for (args, &place) in queue.iter().zip(places) {
            let spec = lookup(args).expect("looked up before it was queued");
            let mut add = |owner, args| match by_owner.iter_mut().find(|part| part.0 == owner) {
                Some((_, commands)) => commands.push((place, args)),
                None => by_owner.push((owner, vec![(place, args)])),
            };
            if !can_be_shared(spec.id) {
                let first = spec.keys_in(args).next();
                let owner = first.map_or(Owner::Own, |key| view.owner(Range::of(key)));
                add(owner, args.clone());
                continue;
            }
            let shares = shares_by_owner(spec, args, view);
            if shares.len() > 1 {
                self.shared.insert(place, spec.id);
            }
            for share in shares {
                add(share.owner, share.args);
            }
        }
        let parts = by_owner.into_iter().map(|(owner, commands)| {
            let (places, commands): (_, Vec<_>) = commands.into_iter().unzip();
            let encoded = encode_transaction(&commands)?;
            let part = self.add();
            self.parts[part].places = places;
            Some(QueuePart {
                part,
                owner,
                encoded,
            })
        });
        parts.collect()
    }

    /// The reply to EXEC. It has an error in the place of each command that was not executed, or may not have
    /// been.
    pub(super) fn merge_queue(&self) -> MergedReply {
        let errors = [
            Failure::NotExecuted,
            Failure::Down,
            Failure::TooLong,
            Failure::Unknown,
        ]
        .map(|failure| (failure, error(failure)));
        let error_of = |failure| {
            let found = errors.iter().find(|(other, _)| *other == failure);
            found.map_or(&b""[..], |(_, error)| error)
        };
        let mut values: Vec<Cow<'_, [u8]>> = vec![Cow::default(); self.keys_count];
        let shared = self.shared.iter();
        let mut shared: BTreeMap<usize, Self> = shared
            .map(|(&place, &id)| (place, Self::new(id, Time(0))))
            .collect();
        let mut put = |place, reply: Result<_, Failure>| match shared.get_mut(&place) {
            Some(command) => command.parts.push(Part {
                places: Places::new(),
                reply: match reply {
                    Ok(value) => PartReply::Bytes(<[u8]>::to_vec(value)),
                    Err(failure) => PartReply::Failed(failure),
                },
            }),
            None => values[place] = Cow::Borrowed(reply.unwrap_or_else(error_of)),
        };
        for part in &self.parts {
            let all = match &part.reply {
                PartReply::Bytes(reply) => {
                    let mut rest = reply.as_slice();
                    if let Some(Token::Array(count)) = next_token(&mut rest)
                        && count == part.places.len()
                    {
                        for &place in &part.places {
                            match next_value(&mut rest) {
                                Some(value) => put(place, Ok(value)),
                                None => return MergedReply::Failed(Failure::Unknown),
                            }
                        }
                        continue;
                    }
                    // One error stands for all replies.
                    Ok(reply.as_slice())
                }
                PartReply::Failed(failure) => Err(*failure),
                PartReply::NotExecuted(_) if !self.is_doubtful => Err(Failure::NotExecuted),
                PartReply::NotExecuted(_) | PartReply::Missing => Err(Failure::Unknown),
            };
            part.places.iter().for_each(|&place| put(place, all));
        }
        for (place, command) in shared {
            let mut reply = Vec::new();
            let merged = command.reply(0, &mut Encoder::new(&mut reply, RespVersion::Resp2));
            values[place] = Cow::Owned(match merged {
                MergedReply::Replied => reply,
                MergedReply::Bytes(reply) => reply,
                MergedReply::Error(text) => [b"-", &text[..], b"\r\n"].concat(),
                MergedReply::Failed(failure) => error(failure),
            });
        }
        let mut whole = format!("*{}\r\n", values.len()).into_bytes();
        values
            .iter()
            .for_each(|value| whole.extend_from_slice(value));
        MergedReply::Bytes(whole)
    }
}

fn error(failure: Failure) -> Vec<u8> {
    let mut error = Vec::new();
    Encoder::new(&mut error, RespVersion::Resp2).error(&failure.into());
    error
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::{NodeId, Time};
    use fulmar_commands::table::CommandId;

    use crate::forward::forwards::{Failure, Reply};
    use crate::forward::gather::{Gather, MergedReply, QueuePart};
    use crate::forward::transaction_codec::{decode_transaction, take_command};
    use crate::process::view::Owner;
    use crate::request::route::tests::view;

    const NODE: Owner = Owner::Node(NodeId(2));

    fn assigned(queue: &[&str]) -> (Gather, Vec<QueuePart>) {
        let queue: Vec<Vec<&[u8]>> = queue
            .iter()
            .map(|line| line.split(' ').map(str::as_bytes).collect())
            .collect();
        let mut gather = Gather::new(CommandId::named("exec"), Time(0));
        let parts = gather.split_queue(&queue, &view(), Time(0));
        (gather, parts.expect("short"))
    }

    fn commands(part: &QueuePart) -> Vec<String> {
        part.encoded.with_argv(|argv| {
            let mut rest = decode_transaction(argv.args).expect("a queue");
            let commands = std::iter::from_fn(|| take_command(&mut rest));
            let text = |args: &[&[u8]]| String::from_utf8(args.join(&b' ')).expect("text");
            commands.map(text).collect()
        })
    }

    fn reply(gather: &Gather) -> String {
        let mut unused = Vec::new();
        let mut sink = super::Encoder::new(&mut unused, super::RespVersion::Resp2);
        match gather.reply(0, &mut sink) {
            MergedReply::Bytes(bytes) => String::from_utf8(bytes).expect("text"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn replies_stand_where_their_commands_did() {
        let (mut gather, parts) = assigned(&[
            "SET foo 1",
            "GET bar",
            "PING",
            "MGET {bar}1 {bar}2",
            "INCR foo",
        ]);
        assert_eq!(
            parts.iter().map(|part| part.owner).collect::<Vec<_>>(),
            [Owner::Own, NODE]
        );
        let own = b"*3\r\n+OK\r\n+PONG\r\n:2\r\n".to_vec();
        let other = b"*2\r\n$1\r\nb\r\n*2\r\n$-1\r\n$0\r\n\r\n".to_vec();
        assert!(!gather.fill(parts[1].part, Reply::Bytes(other)));
        assert!(gather.fill(parts[0].part, Reply::Bytes(own)));
        assert_eq!(
            reply(&gather),
            "*5\r\n+OK\r\n$1\r\nb\r\n+PONG\r\n*2\r\n$-1\r\n$0\r\n\r\n:2\r\n"
        );
    }

    #[test]
    fn a_command_on_keys_of_several_nodes_has_one_reply() {
        let queue = ["MSET foo 1 bar 2 hello 3", "DEL bar foo", "INCR foo"];
        let (mut gather, parts) = assigned(&queue);
        assert_eq!(commands(&parts[0]), ["MSET foo 1", "DEL foo", "INCR foo"]);
        assert_eq!(commands(&parts[1]), ["MSET bar 2 hello 3", "DEL bar"]);
        let own = || Reply::Bytes(b"*3\r\n+OK\r\n:1\r\n:1\r\n".to_vec());
        gather.fill(parts[0].part, own());
        gather.fill(parts[1].part, Reply::Bytes(b"*2\r\n+OK\r\n:1\r\n".to_vec()));
        assert_eq!(reply(&gather), "*3\r\n+OK\r\n:2\r\n:1\r\n");
        // A partly executed command is not reported as not executed.
        let (mut gather, parts) = assigned(&queue);
        gather.fill(parts[0].part, own());
        gather.fill(parts[1].part, Reply::Failed(Failure::NotExecuted));
        let reply = reply(&gather);
        let lines: Vec<&str> = reply.lines().collect();
        assert!(lines[1].starts_with("-ERR outcome is unknown"), "{reply}");
        assert_eq!(lines[1..], [lines[1], lines[1], ":1"]);
    }

    #[test]
    fn a_part_that_fails_fails_alone() {
        for (failure, text) in [
            (Failure::Unknown, "-ERR"),
            (Failure::NotExecuted, "-TRYAGAIN"),
            (Failure::Down, "-CLUSTERDOWN"),
        ] {
            let (mut gather, parts) = assigned(&["SET bar 1", "SET foo 2", "SET bar 3"]);
            gather.fill(parts[0].part, Reply::Failed(failure));
            gather.fill(parts[1].part, Reply::Bytes(b"*1\r\n+OK\r\n".to_vec()));
            let reply = reply(&gather);
            let lines: Vec<&str> = reply.lines().collect();
            assert!(
                lines[1].starts_with(text) && lines[3] == lines[1],
                "{reply}"
            );
            assert_eq!((lines.len(), lines[2]), (4, "+OK"), "{reply}");
        }
    }

    #[test]
    fn what_was_not_executed_is_split_again_in_its_place() {
        let (mut gather, mut parts) = assigned(&["SET foo 1", "SET bar 2", "SET bar 3"]);
        let unexecuted = parts.pop().expect("two parts");
        gather.fill(parts[0].part, Reply::Bytes(b"*1\r\n:1\r\n".to_vec()));
        gather.put_unexecuted(unexecuted.part, unexecuted.encoded);
        assert!(reply(&gather).contains("-TRYAGAIN"));
        let again = gather.split_queue_again(&view(), Time(20));
        assert_eq!(
            (again.len(), again[0].owner, gather.is_complete()),
            (1, NODE, false)
        );
        gather.fill(again[0].part, Reply::Bytes(b"*2\r\n:2\r\n:3\r\n".to_vec()));
        assert_eq!(reply(&gather), "*3\r\n:1\r\n:2\r\n:3\r\n");
    }
}
