//! A fake node that knows the secret and sends arbitrary frames.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use fulmar_cluster::replication::{Address, Header, RemoteCore};
use fulmar_cluster::{ClusterSecret, Epoch, Incarnation, NodeId, Role, ShardIndex};
use fulmar_protocol::node::{
    Blob, Decoded, Decoder, Encoder, FORMAT_LEVEL_2, FORMAT_LEVEL_3, FORMAT_LEVEL_4, Fence,
    ForwardHead, ForwardOptions, ForwardStatus, Frame, Goodbye, Hello, Identity, PART_BYTES_MAX,
    Proof, Purpose, ReplyForm, Versions,
};

use super::node::{Node, connect, ends, read_some, wait};

const OWN: Identity = Identity {
    cluster: 0,
    node: 77,
    incarnation: 1,
    cores: 1,
    core: 0,
};

/// A received frame, reduced to the parts that the tests check.
#[derive(Debug, PartialEq)]
enum Said {
    Pong(u64),
    Reply(Vec<u8>),
    Status(ForwardStatus),
    Goodbye(Goodbye),
}

/// The fake node's connection to a real one.
struct FakeNode {
    stream: TcpStream,
    input: Vec<u8>,
    decoder: Decoder,
    /// Those of the real node.
    node: u64,
    incarnation: u64,
}

impl FakeNode {
    /// Connects and authenticates with `secret`.
    fn greet(node: &Node, secret: &[u8], purpose: Purpose, own: Identity) -> Self {
        let mut fake = Self {
            stream: connect(node.cluster()),
            input: Vec::new(),
            decoder: Decoder::new(),
            node: 0,
            incarnation: 0,
        };
        fake.say(|encoder| {
            encoder.hello(&Hello {
                versions: Versions::own(FORMAT_LEVEL_2 | FORMAT_LEVEL_3 | FORMAT_LEVEL_4),
                identity: own,
                purpose,
                challenge: [5; 32],
            });
        });
        let secret = ClusterSecret::new(secret);
        let reply = fake.hear(|frame| match frame {
            Frame::HelloReply(reply) => reply,
            other => panic!("not an answer: {other:?}"),
        });
        assert!(secret.is_answer(&[5; 32], Role::Server, &reply.proof));
        (fake.node, fake.incarnation) = (reply.identity.node, reply.identity.incarnation);
        let proof = secret.answer(&reply.challenge, Role::Client);
        fake.say(|encoder| encoder.proof(&Proof(proof)));
        fake.decoder.open();
        fake
    }

    fn say(&mut self, say: impl FnOnce(&mut Encoder<'_>)) {
        let mut out = Vec::new();
        say(&mut Encoder::new(&mut out));
        self.stream.write_all(&out).expect("the node listens");
    }

    fn hear<T>(&mut self, hear: impl FnOnce(Frame<'_>) -> T) -> T {
        loop {
            let decoder = self.decoder;
            if let Decoded::Frame { frame, consumed } = decoder.decode(&self.input) {
                let heard = hear(frame);
                self.input.drain(..consumed);
                return heard;
            }
            let mut bytes = [0; 4_096];
            let count = read_some(&mut self.stream, &mut bytes);
            assert!(count > 0, "it ended");
            self.input.extend_from_slice(&bytes[..count]);
        }
    }

    fn said(&mut self) -> Said {
        self.hear(|frame| match frame {
            Frame::Pong { nonce } => Said::Pong(nonce),
            Frame::Reply(reply) => Said::Reply(reply.bytes.to_vec()),
            Frame::Status(status) => Said::Status(status.status),
            Frame::Goodbye(reason) => Said::Goodbye(reason),
            other => panic!("not expected: {other:?}"),
        })
    }

    fn head(&self, epoch: u64) -> ForwardHead {
        ForwardHead {
            fence: Fence {
                epoch,
                sender_incarnation: 1,
                target_incarnation: self.incarnation,
            },
            options: ForwardOptions {
                form: ReplyForm::Resp2,
                hops: 1,
                may_read_replica: false,
                is_untouched: false,
                is_local: false,
            },
            copy_reads: None,
            write_id: None,
            database: 0,
        }
    }

    fn forward(&mut self, head: &ForwardHead, args: &[&[u8]]) -> Said {
        let mut blobs = args.iter().map(|arg| Blob::Whole(arg));
        self.say(|encoder| encoder.forward(1, head, &mut blobs));
        self.said()
    }
}

/// Starts a single-node cluster and waits until it serves.
fn alone() -> Node {
    let node = Node::start(b"secret", &[]);
    let mut client = node.client();
    wait("it serves", || client.info("cluster_state") == "ok");
    node
}

#[test]
fn a_node_that_proved_itself_is_answered() {
    let node = alone();
    let mut fake = FakeNode::greet(&node, b"secret", Purpose::Forward, OWN);
    fake.say(|encoder| encoder.ping(42));
    assert_eq!(fake.said(), Said::Pong(42));
    let head = fake.head(1);
    let set = fake.forward(&head, &[b"SET", b"key", b"value"]);
    assert_eq!(set, Said::Reply(b"+OK\r\n".to_vec()));
    let get = fake.forward(&head, &[b"GET", b"key"]);
    assert_eq!(get, Said::Reply(b"$5\r\nvalue\r\n".to_vec()));
    // A command's error comes back as an ordinary reply for its client.
    let wrong = fake.forward(&head, &[b"INCR", b"key"]);
    assert!(matches!(wrong, Said::Reply(text) if text.starts_with(b"-ERR")));
    let unknown = fake.forward(&head, &[b"NEVERMADE", b"key"]);
    assert!(matches!(unknown, Said::Reply(text) if text.starts_with(b"-ERR")));
}

#[test]
fn commands_for_another_start_or_for_all_nodes_are_not_executed() {
    let node = alone();
    let mut fake = FakeNode::greet(&node, b"secret", Purpose::Forward, OWN);
    let mut head = fake.head(1);
    head.fence.target_incarnation += 1;
    let other = fake.forward(&head, &[b"SET", b"key", b"value"]);
    assert_eq!(other, Said::Status(ForwardStatus::OtherIncarnation));
    head.fence.sender_incarnation = Fence::AS_GREETED;
    head.fence.target_incarnation = Fence::AS_GREETED;
    let short = fake.forward(&head, &[b"GET", b"key"]);
    assert_eq!(short, Said::Reply(b"$-1\r\n".to_vec()));
    let mut head = fake.head(1);
    let everywhere = fake.forward(&head, &[b"FLUSHALL"]);
    assert_eq!(everywhere, Said::Status(ForwardStatus::Refused));
    assert_eq!(node.client().ask(&[b"GET", b"key"]), b"$-1");
    head.options.is_local = true;
    let local = fake.forward(&head, &[b"DBSIZE"]);
    assert_eq!(local, Said::Reply(b":0\r\n".to_vec()));
}

/// The sending core has since retried the write on a newer connection, or on the keys' interim owner.
#[test]
fn a_write_that_comes_late_is_not_executed() {
    let node = alone();
    let mut first = FakeNode::greet(&node, b"secret", Purpose::Forward, OWN);
    let head = first.head(1);
    let set = |fake: &mut FakeNode, value: &[u8]| fake.forward(&head, &[b"SET", b"key", value]);
    assert_eq!(set(&mut first, b"old"), Said::Reply(b"+OK\r\n".to_vec()));
    let mut second = FakeNode::greet(&node, b"secret", Purpose::Forward, OWN);
    let new = set(&mut second, b"new");
    assert_eq!(new, Said::Reply(b"+OK\r\n".to_vec()));
    let mut late = [b"SET".as_slice(), b"key", b"late"]
        .map(Blob::Whole)
        .into_iter();
    first.say(|encoder| encoder.forward(2, &head, &mut late));
    assert!(ends(&mut first.stream));

    let earlier = second.head(0);
    let late = second.forward(&earlier, &[b"SET", b"key", b"late"]);
    assert_eq!(late, Said::Status(ForwardStatus::Moved));
    let read = second.forward(&earlier, &[b"GET", b"key"]);
    assert_eq!(read, Said::Reply(b"$3\r\nnew\r\n".to_vec()));
}

#[test]
fn a_write_from_before_its_senders_removal_is_not_executed() {
    let first = Node::start(b"secret", &[]);
    let mut second = Node::start(b"secret", &[&first]);
    super::node::wait_until_shared(&[&first, &second]);
    let node = FakeNode::greet(&second, b"secret", Purpose::Forward, OWN).node;
    let epoch = || {
        first
            .client()
            .info("cluster_current_epoch")
            .parse()
            .expect("a number")
    };
    let sent_in = epoch();
    second.stop();
    wait("it has left", || first.client().members() == 1);
    let mut fake = FakeNode::greet(
        &first,
        b"secret",
        Purpose::Forward,
        Identity { node, ..OWN },
    );
    let (late, fresh) = (fake.head(sent_in), fake.head(epoch()));
    for key in super::node::keys().take(16) {
        let set: &[&[u8]] = &[b"SET", &key, b"value"];
        assert_eq!(fake.forward(&late, set), Said::Status(ForwardStatus::Moved));
        assert_eq!(fake.forward(&fresh, set), Said::Reply(b"+OK\r\n".to_vec()));
    }
}

#[test]
fn keys_of_another_node_are_not_answered_and_newer_topologies_waited_for() {
    let first = Node::start(b"secret", &[]);
    let second = Node::start(b"secret", &[&first]);
    super::node::wait_until_shared(&[&first, &second]);
    let mut fake = FakeNode::greet(&first, b"secret", Purpose::Forward, OWN);
    let (older, newer) = (fake.head(1), fake.head(1 << 40));
    let (theirs, own): (Vec<_>, Vec<_>) = super::node::keys().take(16).partition(|key| {
        fake.forward(&older, &[b"GET", key]) == Said::Status(ForwardStatus::Moved)
    });
    assert!((1..16).contains(&theirs.len()), "{}", theirs.len());
    let mut blobs = [Blob::Whole(b"GET"), Blob::Whole(&theirs[0])].into_iter();
    fake.say(|encoder| encoder.forward(1_000, &newer, &mut blobs));
    // The command waits for a topology that never arrives, without blocking other keys.
    for key in own {
        assert_eq!(
            fake.forward(&newer, &[b"GET", &key]),
            Said::Reply(b"$-1\r\n".to_vec())
        );
    }
    assert_eq!(fake.said(), Said::Status(ForwardStatus::TryAgain));
}

#[test]
fn a_command_in_parts_may_be_given_up_and_begun_again() {
    let node = alone();
    let mut fake = FakeNode::greet(&node, b"secret", Purpose::Forward, OWN);
    let head = fake.head(1);
    let value = vec![b'v'; PART_BYTES_MAX + 1];
    // Two commands with interleaved frames; one is aborted.
    for request in [1, 2] {
        let mut blobs = [
            Blob::Whole(b"SET"),
            Blob::Whole(if request == 1 { b"one" } else { b"two" }),
            Blob::InParts(value.len()),
        ]
        .into_iter();
        fake.say(|encoder| encoder.forward(request, &head, &mut blobs));
    }
    for request in [1, 2] {
        fake.say(|encoder| encoder.part(request, 0, &value[..PART_BYTES_MAX], false));
    }
    fake.say(|encoder| encoder.abort(2, PART_BYTES_MAX as u64));
    fake.say(|encoder| encoder.part(1, PART_BYTES_MAX as u64, &value[PART_BYTES_MAX..], true));
    assert_eq!(fake.said(), Said::Reply(b"+OK\r\n".to_vec()));
    let mut client = node.client();
    assert!(client.ask(&[b"GET", b"one"]) == value);
    assert_eq!(client.ask(&[b"GET", b"two"]), b"$-1");
    // An aborted command cannot be continued.
    fake.say(|encoder| encoder.part(2, PART_BYTES_MAX as u64, b"v", true));
    assert_eq!(fake.said(), Said::Goodbye(Goodbye::Protocol));
    assert!(ends(&mut fake.stream));
}

#[test]
fn half_commands_take_their_share_of_memory_and_no_more() {
    let node = alone();
    // Sixteen of these are all of its memory.
    let (parts_count, part) = ((4 << 20) / PART_BYTES_MAX, vec![b'v'; PART_BYTES_MAX]);
    let send_part = |fake: &mut FakeNode, request: u32, number: usize| {
        let offset = (number * PART_BYTES_MAX) as u64;
        fake.say(|encoder| encoder.part(request, offset, &part, number + 1 == parts_count));
    };
    let mut fake = FakeNode::greet(&node, b"secret", Purpose::Forward, OWN);
    let head = fake.head(1);
    for request in 0..16 {
        let arguments = [
            Blob::Whole(b"SET".as_slice()),
            Blob::Whole(b"key"),
            Blob::InParts(4 << 20),
        ];
        fake.say(|encoder| encoder.forward(request, &head, &mut arguments.into_iter()));
        (0..parts_count - 1).for_each(|number| send_part(&mut fake, request, number));
        fake.say(|encoder| encoder.ping(7));
        assert_eq!(fake.said(), Said::Pong(7));
    }
    let is_refused = |&request: &u32| {
        send_part(&mut fake, request, parts_count - 1);
        matches!(fake.said(), Said::Reply(text) if text.starts_with(b"-OOM"))
    };
    let refused_count = (0..16).filter(is_refused).count();
    assert!(
        (4..=7).contains(&refused_count),
        "{refused_count} are refused"
    );
}

#[test]
fn a_connection_that_was_replaced_ends_at_its_next_ping() {
    let node = alone();
    let [mut older, mut newer] = [(); 2].map(|()| {
        let mut fake = FakeNode::greet(&node, b"secret", Purpose::Forward, OWN);
        fake.say(|encoder| encoder.ping(1));
        assert_eq!(fake.said(), Said::Pong(1));
        fake
    });
    older.say(|encoder| encoder.ping(2));
    assert!(ends(&mut older.stream));
    newer.say(|encoder| encoder.ping(2));
    assert_eq!(newer.said(), Said::Pong(2));
}

#[test]
fn a_connection_is_for_its_purpose() {
    let node = alone();
    let mut head = None;
    for purpose in [
        Purpose::Forward,
        Purpose::Replicate,
        Purpose::Control,
        Purpose::Relay,
    ] {
        let mut fake = FakeNode::greet(&node, b"secret", purpose, OWN);
        let head = *head.get_or_insert_with(|| fake.head(1));
        fake.say(|encoder| encoder.ping(1));
        assert_eq!(fake.said(), Said::Pong(1));
        match purpose {
            Purpose::Forward => fake.say(|encoder| encoder.batch().finish()),
            Purpose::Replicate | Purpose::Relay => fake.say(|encoder| encoder.control().finish()),
            Purpose::Control => {
                let mut arguments = [Blob::Whole(b"PING".as_slice())].into_iter();
                fake.say(|encoder| encoder.forward(1, &head, &mut arguments));
            }
        }
        assert_eq!(fake.said(), Said::Goodbye(Goodbye::Protocol));
        assert!(ends(&mut fake.stream));
    }
}

#[test]
fn a_node_speaks_for_itself_alone() {
    let node = alone();
    let mut fake = FakeNode::greet(&node, b"secret", Purpose::Forward, OWN);
    let mut head = fake.head(1);
    head.fence.sender_incarnation += 1;
    let refused = fake.forward(&head, &[b"GET", b"key"]);
    assert_eq!(refused, Said::Goodbye(Goodbye::Protocol));
    assert!(ends(&mut fake.stream));
    let address = |node, incarnation| Address {
        core: RemoteCore {
            node: NodeId(node),
            core: ShardIndex(0),
        },
        incarnation: Incarnation(incarnation),
    };
    for (from, is_right) in [
        (address(OWN.node, OWN.incarnation), true),
        (address(OWN.node + 1, OWN.incarnation), false),
        (address(OWN.node, OWN.incarnation + 1), false),
    ] {
        for is_batch in [true, false] {
            let mut fake = FakeNode::greet(&node, b"secret", Purpose::Replicate, OWN);
            let header = Header {
                epoch: Epoch(0),
                from,
                to: address(1, fake.incarnation),
                session: 1,
                number: 1,
                group: 0,
            };
            fake.say(|encoder| {
                let mut frame = if is_batch {
                    encoder.batch()
                } else {
                    encoder.follower_messages()
                };
                header.encode(frame.payload());
                frame.finish();
            });
            fake.say(|encoder| encoder.ping(3));
            let expected = if is_right {
                Said::Pong(3)
            } else {
                Said::Goodbye(Goodbye::Protocol)
            };
            assert_eq!(fake.said(), expected);
        }
    }
}

#[test]
fn an_answer_with_another_secret_is_wrong() {
    let node = alone();
    let mut stream = connect(node.cluster());
    let mut out = Vec::new();
    let mut encoder = Encoder::new(&mut out);
    encoder.hello(&Hello {
        versions: Versions::own(FORMAT_LEVEL_2 | FORMAT_LEVEL_3 | FORMAT_LEVEL_4),
        identity: OWN,
        purpose: Purpose::Control,
        challenge: [5; 32],
    });
    encoder.proof(&Proof([9; 16]));
    stream.write_all(&out).expect("the node listens");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("an orderly end");
    let Decoded::Frame { consumed, .. } = Decoder::new().decode(&answer) else {
        panic!("it answered first");
    };
    assert!(matches!(
        Decoder::new().decode(&answer[consumed..]),
        Decoded::Frame {
            frame: Frame::Goodbye(Goodbye::Proof),
            ..
        }
    ));
}

#[test]
fn a_silent_node_is_given_up() {
    let node = alone();
    let mut fake = FakeNode::greet(&node, b"secret", Purpose::Replicate, OWN);
    fake.say(|encoder| encoder.ping(1));
    assert_eq!(fake.said(), Said::Pong(1));
    let started = Instant::now();
    assert!(ends(&mut fake.stream));
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_secs(4), "{elapsed:?}");
    assert!(elapsed < Duration::from_secs(10), "{elapsed:?}");
}
