//! Both back ends give the same guarantees.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc;
use std::thread;

use fulmar_cluster::ShardIndex;
use fulmar_engine::{Cache, Config, Expiry, Key, KeyHasher, Time};
use fulmar_node::Replies;
use fulmar_node::host::{Backend, Completion, ConnectionId, Operation};
use fulmar_protocol::ReplySink;
use fulmar_protocol::resp::RespVersion;
use fulmar_shard::{Leased, ValueSink};
use rustix::event::{EventfdFlags, eventfd};

use super::epoll::{Epoll, doorbells};
use super::notify;
use super::ring::Ring;
use crate::machine::clocks::boot_ms;

const ID: ConnectionId = ConnectionId::new(3, 1);
/// Longer than any back end sends without waiting for buffer space.
const LONG_BYTES: usize = 100_000;

/// Makes each function a test of both back ends. Its argument creates a core's back end.
macro_rules! on_both {
    ($($test:ident),+ $(,)?) => {
        mod ring {
            $(#[test]
            fn $test() {
                if let Err(error) = super::Ring::check() {
                    eprintln!("skipped: {error}");
                    return;
                }
                super::$test(|_| super::Ring::new().expect("it was looked for"));
            })+
        }
        mod epoll {
            $(#[test]
            fn $test() {
                let doorbells = super::doorbells(2).expect("descriptors");
                super::$test(|core| super::Epoll::new(doorbells.clone(), core).expect("descriptors"));
            })+
        }
    };
}

on_both!(
    a_short_send_does_not_end_a_sleep,
    a_long_send_ends_a_sleep,
    what_finds_no_room_is_told_and_sent_later,
    values_are_sent_from_where_they_lie_over_several_sends,
    a_send_to_nobody_fails,
    what_comes_is_received_to_its_end,
    what_one_receive_leaves_is_still_there,
    a_cancelled_receive_loses_nothing,
    many_sockets_share_the_buffers,
    those_who_always_send_starve_nobody,
    what_comes_behind_urgent_data_is_received,
    clients_are_accepted_until_that_is_cancelled,
    timers_come_at_their_time,
    a_connect_tells_how_it_went,
    each_datagram_comes_by_itself,
    others_wake_a_sleeper,
);

fn next(backend: &mut impl Backend) -> Vec<Completion> {
    let mut completions = Vec::new();
    while completions.is_empty() {
        backend.wait().expect("a live back end");
        backend.completions(&mut completions);
    }
    completions
}

fn sent_bytes(completion: &Completion) -> usize {
    usize::try_from(completion.result).expect("no error")
}

fn a_short_send_does_not_end_a_sleep<B: Backend>(make: impl Fn(usize) -> B) {
    let (near, mut far) = UnixStream::pair().expect("a pair");
    let mut backend = make(0);
    for round in 0..20u32 {
        let bytes = round.to_be_bytes();
        backend.send(near.as_raw_fd(), ID, bytes.to_vec().into());
        let at_ms = boot_ms() + 5;
        backend.timer(Operation::Tick, at_ms);
        let mut completions = next(&mut backend);
        assert!(boot_ms() >= at_ms, "it slept");
        // On a busy machine the two completions arrive separately.
        while completions.len() < 2 {
            completions.extend(next(&mut backend));
        }
        completions.sort_by_key(|completion| completion.result);
        let [tick, sent] = completions[..] else {
            panic!("{completions:?}");
        };
        assert_eq!(tick.user_data.operation(), Operation::Tick);
        assert_eq!(sent.user_data.operation(), Operation::SendNow);
        assert_eq!((sent.user_data.id(), sent.result), (ID, 4));
        assert_eq!(backend.take_sent(ID).bytes, bytes);
        let mut received = [0; 4];
        far.read_exact(&mut received).expect("it was sent");
        assert_eq!(received, bytes);
    }
    backend.close();
}

/// Commands may be waiting for the send to complete.
fn a_long_send_ends_a_sleep<B: Backend>(make: impl Fn(usize) -> B) {
    let (near, _far) = UnixStream::pair().expect("a pair");
    let mut backend = make(0);
    backend.timer(Operation::Tick, boot_ms() + 10_000);
    backend.send(near.as_raw_fd(), ID, vec![1; LONG_BYTES].into());
    let completions = next(&mut backend);
    assert_eq!(completions[0].user_data.id(), ID);
    assert_eq!(sent_bytes(&completions[0]), LONG_BYTES);
    drop(backend.take_sent(ID));
    backend.close();
}

fn what_finds_no_room_is_told_and_sent_later<B: Backend>(make: impl Fn(usize) -> B) {
    let (near, mut far) = UnixStream::pair().expect("a pair");
    let mut backend = make(0);
    let mut expected = Vec::new();
    let (replies, sent) = loop {
        let fill = u8::try_from(expected.len() / 7 % 251).expect("below 251");
        let length = 16_000 - expected.len() % 1_000;
        backend.send(near.as_raw_fd(), ID, vec![fill; length].into());
        backend.poll().expect("a live back end");
        let mut completions = Vec::new();
        backend.completions(&mut completions);
        assert_eq!(completions.len(), 1);
        expected.extend(vec![fill; length]);
        let replies = backend.take_sent(ID);
        let sent = usize::try_from(completions[0].result).unwrap_or(0);
        if sent < length {
            break (replies, sent);
        }
    };
    backend.send_rest(near.as_raw_fd(), ID, replies, sent);
    backend.poll().expect("a live back end");
    let mut completions = Vec::new();
    backend.completions(&mut completions);
    assert!(completions.is_empty(), "it waits for room");
    let mut received = vec![0; expected.len()];
    let reader = thread::spawn(move || {
        far.read_exact(&mut received).expect("all of it comes");
        received
    });
    let completions = next(&mut backend);
    assert_eq!(completions[0].user_data.operation(), Operation::Send);
    drop(backend.take_sent(ID));
    assert!(reader.join().expect("it read") == expected);
    backend.close();
}

fn values_are_sent_from_where_they_lie_over_several_sends<B: Backend>(make: impl Fn(usize) -> B) {
    let (near, mut far) = UnixStream::pair().expect("a pair");
    let hasher = KeyHasher::new([1, 2, 3, 4]);
    let mut cache = Cache::new(Config::new(8 << 20, hasher)).expect("address space");
    let mut replies = Replies::default();
    for (name, length) in [
        (b"a", 17_000),
        (b"b", 900_000),
        (b"c", 20_000),
        (b"d", 300_000),
    ] {
        let key = Key::new(name, 0, hasher.hash(name));
        let value: Vec<u8> = (0..251).cycle().skip(length % 251).take(length).collect();
        cache
            .set(&key, &value, Expiry::Never, Time(0))
            .expect("fits");
        let lease = cache.lease(&key, Time(0)).expect("it is there");
        let mut sink = replies.sink(RespVersion::Resp2);
        sink.bulk_leased(
            Leased {
                shard: ShardIndex(0),
                lease,
            },
            [&[], &[]],
        );
        sink.integer(5);
    }
    let expected = replies.to_bytes();
    let mut received = vec![0; expected.len()];
    // The reader starts only when the socket's buffer is full.
    let (begin, begun) = mpsc::channel();
    let reader = thread::spawn(move || {
        begun.recv().expect("something was sent");
        far.read_exact(&mut received).expect("all of it comes");
        received
    });
    let mut backend = make(0);
    let (mut sent, mut sends) = (0, 0);
    while sent < expected.len() {
        backend.send_rest(near.as_raw_fd(), ID, replies, sent);
        let completions = next(&mut backend);
        replies = backend.take_sent(ID);
        sent += sent_bytes(&completions[0]);
        sends += 1;
        if sends == 1 {
            begin.send(()).expect("it waits");
        }
    }
    assert!(sends > 1, "a socket's buffer does not hold it");
    assert!(reader.join().expect("it read") == expected);
    replies
        .take_leases()
        .for_each(|leased| cache.release(leased.lease));
    backend.close();
}

fn a_send_to_nobody_fails<B: Backend>(make: impl Fn(usize) -> B) {
    let (near, far) = UnixStream::pair().expect("a pair");
    drop(far);
    let mut backend = make(0);
    for length in [10, LONG_BYTES] {
        backend.send(near.as_raw_fd(), ID, vec![1; length].into());
        let completions = next(&mut backend);
        assert_eq!(completions.len(), 1);
        assert_eq!(completions[0].result, -libc::EPIPE);
        drop(backend.take_sent(ID));
    }
    backend.close();
}

/// Receives until a completion without `more`; returns the bytes and that completion's result.
fn receive_all(
    backend: &mut impl Backend,
    socket: &impl AsRawFd,
    id: ConnectionId,
) -> (Vec<u8>, i32) {
    let mut bytes = Vec::new();
    backend.receive(socket.as_raw_fd(), id);
    loop {
        for completion in next(backend) {
            assert_eq!(completion.user_data.id(), id);
            let Some(buffer) = completion.buffer else {
                // Multishot receives may end early; one that finds no buffer is submitted again.
                if completion.result == -libc::ENOBUFS {
                    backend.receive(socket.as_raw_fd(), id);
                    continue;
                }
                return (bytes, completion.result);
            };
            let count = sent_bytes(&completion);
            bytes.extend_from_slice(backend.received(buffer, count));
            backend.recycle(buffer);
            if !completion.more {
                backend.receive(socket.as_raw_fd(), id);
            }
        }
    }
}

fn what_comes_is_received_to_its_end<B: Backend>(make: impl Fn(usize) -> B) {
    let mut backend = make(0);
    let mut id = ID;
    // The last bytes and EOF arrive together, before the receive starts, or one after the other.
    for length in [0, 1, 8_192, LONG_BYTES] {
        let (near, mut far) = UnixStream::pair().expect("a pair");
        let expected: Vec<u8> = (0..length)
            .map(|at| u8::try_from(at % 251).expect("below 251"))
            .collect();
        let bytes = expected.clone();
        let writer = thread::spawn(move || far.write_all(&bytes).expect("all is taken"));
        if length < LONG_BYTES {
            writer.join().expect("it wrote");
        }
        id = id.next_generation();
        let (received, result) = receive_all(&mut backend, &near, id);
        assert!(received == expected, "{length} bytes");
        assert_eq!(result, 0);
    }
    backend.close();
}

fn what_one_receive_leaves_is_still_there<B: Backend>(make: impl Fn(usize) -> B) {
    let (near, mut far) = UnixStream::pair().expect("a pair");
    let mut backend = make(0);
    backend.receive_once(near.as_raw_fd(), ID, 3);
    far.write_all(b"onetwothree").expect("there is room");
    let completions = next(&mut backend);
    let [completion] = completions[..] else {
        panic!("{completions:?}")
    };
    assert!(!completion.more);
    let buffer = completion.buffer.expect("something came");
    assert_eq!(backend.received(buffer, sent_bytes(&completion)), b"one");
    backend.recycle(buffer);
    // Reads directly, bypassing the back end.
    let mut direct = [0; 3];
    (&near).read_exact(&mut direct).expect("it is there");
    assert_eq!(&direct, b"two");
    drop(far);
    assert_eq!(receive_all(&mut backend, &near, ID), (b"three".to_vec(), 0));
    backend.close();
}

fn a_cancelled_receive_loses_nothing<B: Backend>(make: impl Fn(usize) -> B) {
    let (near, mut far) = UnixStream::pair().expect("a pair");
    let mut backend = make(0);
    backend.receive(near.as_raw_fd(), ID);
    backend.cancel_receive(ID);
    let mut told = Vec::new();
    while told.len() < 2 {
        let completions = next(&mut backend);
        told.extend(completions.iter().map(|completion| {
            assert!(!completion.more);
            (completion.user_data.operation(), completion.result)
        }));
    }
    assert!(told.contains(&(Operation::Receive, -libc::ECANCELED)));
    assert!(
        told.iter()
            .any(|(operation, _)| *operation == Operation::Cancel)
    );
    far.write_all(b"late").expect("there is room");
    drop(far);
    assert_eq!(receive_all(&mut backend, &near, ID), (b"late".to_vec(), 0));
    backend.close();
}

fn many_sockets_share_the_buffers<B: Backend>(make: impl Fn(usize) -> B) {
    const SOCKETS: u32 = 700;
    const BYTES: usize = 9_000;
    let mut backend = make(0);
    let pairs = (0..SOCKETS).map(|_| UnixStream::pair().expect("a pair"));
    let (near, mut far): (Vec<_>, Vec<_>) = pairs.unzip();
    for (index, socket) in (0..).zip(&near) {
        backend.receive(socket.as_raw_fd(), ConnectionId::new(index, 0));
    }
    for socket in &mut far {
        socket.write_all(&[1; BYTES]).expect("there is room");
    }
    let mut missing = vec![BYTES; near.len()];
    while missing.iter().any(|&bytes| bytes > 0) {
        for completion in next(&mut backend) {
            let id = completion.user_data.id();
            if let Some(buffer) = completion.buffer {
                missing[id.index()] -= sent_bytes(&completion);
                backend.recycle(buffer);
            } else {
                assert_eq!(completion.result, -libc::ENOBUFS);
            }
            if !completion.more {
                backend.receive(near[id.index()].as_raw_fd(), id);
            }
        }
    }
    backend.close();
}

fn those_who_always_send_starve_nobody<B: Backend>(make: impl Fn(usize) -> B) {
    let mut backend = make(0);
    let pairs = (0..12).map(|_| UnixStream::pair().expect("a pair"));
    let (near, mut far): (Vec<_>, Vec<_>) = pairs.unzip();
    for (index, (near, far)) in (0..).zip(near.iter().zip(&far)) {
        far.set_nonblocking(true).expect("a socket");
        backend.receive(near.as_raw_fd(), ConnectionId::new(index, 0));
    }
    let mut received = vec![0; near.len()];
    for _ in 0..100 {
        for socket in &mut far {
            while socket.write(&[1; 65_536]).is_ok() {}
        }
        for completion in next(&mut backend) {
            let id = completion.user_data.id();
            if let Some(buffer) = completion.buffer {
                received[id.index()] += sent_bytes(&completion);
                backend.recycle(buffer);
            }
            if !completion.more {
                backend.receive(near[id.index()].as_raw_fd(), id);
            }
        }
    }
    let (least, most) = (received.iter().min(), received.iter().max());
    assert!(
        least.expect("some") * 2 > *most.expect("some"),
        "{received:?}"
    );
    backend.close();
}

fn what_comes_behind_urgent_data_is_received<B: Backend>(make: impl Fn(usize) -> B) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let address = listener.local_addr().expect("it is bound");
    let mut backend = make(0);
    let mut id = ID;
    for _ in 0..20 {
        id = id.next_generation();
        let far = socket2::Socket::from(TcpStream::connect(address).expect("it listens"));
        let (near, _) = listener.accept().expect("a client");
        far.send(b"before ").expect("there is room");
        far.send_out_of_band(b"!").expect("there is room");
        far.send(b"behind").expect("there is room");
        backend.receive(near.as_raw_fd(), id);
        let mut bytes = Vec::new();
        while bytes != b"before behind" {
            for completion in next(&mut backend) {
                let buffer = completion.buffer.expect("bytes");
                let received = backend.received(buffer, sent_bytes(&completion));
                bytes.extend_from_slice(received);
                backend.recycle(buffer);
            }
        }
        drop(far);
        assert_eq!(receive_all(&mut backend, &near, id), (Vec::new(), 0));
    }
    backend.close();
}

fn clients_are_accepted_until_that_is_cancelled<B: Backend>(make: impl Fn(usize) -> B) {
    const CLIENTS: usize = 150;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let address = listener.local_addr().expect("it is bound");
    let mut backend = make(0);
    backend.accept(listener.as_raw_fd(), 0);
    let mut accepted: Vec<OwnedFd> = Vec::new();
    let mut clients = Vec::new();
    while accepted.len() < CLIENTS {
        if clients.len() < CLIENTS {
            let some = (0..30).map(|_| TcpStream::connect(address).expect("it listens"));
            clients.extend(some);
        }
        for completion in next(&mut backend) {
            assert!(completion.more);
            accepted.push(super::accepted(&completion));
        }
    }
    backend.cancel_accept(0);
    backend.timer(Operation::Tick, boot_ms() + 5);
    let _late = TcpStream::connect(address).expect("it listens");
    loop {
        let completions = next(&mut backend);
        let operations = completions.iter().map(|one| one.user_data.operation());
        for operation in operations.clone() {
            assert!(
                [Operation::Tick, Operation::Accept, Operation::CancelAccept].contains(&operation)
            );
        }
        if operations.clone().any(|one| one == Operation::Tick) {
            break;
        }
    }
    backend.close();
}

fn timers_come_at_their_time<B: Backend>(make: impl Fn(usize) -> B) {
    let mut backend = make(0);
    let now_ms = boot_ms();
    let wanted = [
        (Operation::Retry, now_ms + 30),
        (Operation::Tick, now_ms + 10),
        (Operation::Expire, now_ms - 1),
    ];
    for (operation, at_ms) in wanted {
        backend.timer(operation, at_ms);
    }
    let mut come = Vec::new();
    while come.len() < wanted.len() {
        for completion in next(&mut backend) {
            let operation = completion.user_data.operation();
            let (_, at_ms) = wanted[wanted
                .iter()
                .position(|one| one.0 == operation)
                .expect("ours")];
            assert!(boot_ms() >= at_ms, "{operation:?} came early");
            come.push(operation);
        }
    }
    come.reverse();
    assert_eq!(come, wanted.map(|(operation, _)| operation));
    backend.close();
}

fn a_connect_tells_how_it_went<B: Backend>(make: impl Fn(usize) -> B) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let address = listener.local_addr().expect("it is bound");
    let mut backend = make(0);
    let mut id = ID;
    let mut connect = |address: SocketAddr, expected: i32| {
        let socket = crate::io::sockets::socket_for(address).expect("a socket");
        backend.connect(socket.as_raw_fd(), ID, address);
        let completions = next(&mut backend);
        assert_eq!(completions[0].user_data.operation(), Operation::Connect);
        assert_eq!(
            (completions[0].user_data.id(), completions[0].result),
            (ID, expected)
        );
        if expected == 0 {
            let (mut far, _) = listener.accept().expect("a client");
            far.write_all(b"welcome").expect("there is room");
            drop(far);
            id = id.next_generation();
            assert_eq!(
                receive_all(&mut backend, &socket, id),
                (b"welcome".to_vec(), 0)
            );
        }
    };
    connect(address, 0);
    connect(address, 0);
    // The port is bound, so no other socket gets it, but it has no listener.
    let silent =
        socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    silent.bind(&any.into()).expect("a port");
    let silent = silent.local_addr().expect("it is bound");
    connect(silent.as_socket().expect("an address"), -libc::ECONNREFUSED);
    backend.close();
}

fn each_datagram_comes_by_itself<B: Backend>(make: impl Fn(usize) -> B) {
    const DATAGRAMS: u8 = 200;
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    socket.set_nonblocking(true).expect("a socket");
    let address = socket.local_addr().expect("it is bound");
    let sender = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let mut backend = make(0);
    backend.receive_datagrams(socket.as_raw_fd());
    for number in 0..DATAGRAMS {
        let datagram = vec![number; usize::from(number) + 1];
        sender.send_to(&datagram, address).expect("it is sent");
    }
    let mut expected = 0;
    while expected < DATAGRAMS {
        for completion in next(&mut backend) {
            assert_eq!(completion.user_data.operation(), Operation::Datagram);
            if let Some(buffer) = completion.buffer {
                let received = backend.received(buffer, sent_bytes(&completion));
                assert_eq!(received, vec![expected; usize::from(expected) + 1]);
                expected += 1;
                backend.recycle(buffer);
            }
            if !completion.more {
                backend.receive_datagrams(socket.as_raw_fd());
            }
        }
    }
    backend.close();
}

fn others_wake_a_sleeper<B: Backend>(make: impl Fn(usize) -> B + Sync) {
    let event = eventfd(0, EventfdFlags::NONBLOCK).expect("a descriptor");
    let (tell, told) = mpsc::channel();
    let (answer, answered) = mpsc::channel();
    thread::scope(|scope| {
        let (make, event) = (&make, &event);
        scope.spawn(move || {
            let mut sleeper = make(1);
            sleeper.watch(event.as_raw_fd());
            tell.send(sleeper.doorbell_fd()).expect("it listens");
            for _ in 0..6 {
                for completion in next(&mut sleeper) {
                    answer
                        .send(completion.user_data.operation())
                        .expect("it listens");
                }
            }
            sleeper.close();
        });
        let mut waker = make(0);
        let doorbell = told.recv().expect("it starts");
        for _ in 0..3 {
            waker.ring_doorbell(doorbell, 1);
            waker.poll().expect("a live back end");
            assert_eq!(answered.recv(), Ok(Operation::Doorbell));
            notify(event);
            assert_eq!(answered.recv(), Ok(Operation::Wake));
        }
        waker.close();
    });
}
