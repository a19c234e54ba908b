//! Real sockets against a server in this process.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use fulmar_server::{Config, Dispatch, Eviction, Io, Server, machine};

const PATIENCE: Duration = Duration::from_secs(20);

/// A server that is drained when the test is over.
struct Running(Option<Server>);

impl Running {
    fn start(shards: u16, dispatch: Dispatch, io: Option<Io>) -> Self {
        Self::with(|config| {
            config.shards = shards;
            config.dispatch = dispatch;
            config.io = io;
        })
    }

    fn with(change: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config {
            bind: Ipv4Addr::LOCALHOST.into(),
            unix_socket: None,
            memcached: Default::default(),
            port: 0,
            http_port: Some(0),
            http_hosts: Vec::new(),
            password: None,
            users_file: None,
            tls: None,
            are_metrics_open: false,
            is_protected: false,
            shards: 1,
            cpus: machine::cpus(),
            are_pinned: false,
            databases: 1,
            memory_bytes_max: 64 << 20,
            value_bytes_max: 4 << 20,
            client_buffer_bytes_max: 16 << 20,
            return_after_ms: None,
            eviction: Eviction::Lru,
            compression_exempt: Vec::new(),
            flash: None,
            shares: Vec::new(),
            prefix_separators: Some(":".to_owned()),
            hot_key_rps: 1_000,
            hot_copy_ms: 250,
            clients_max: 256,
            dispatch: Dispatch::Borrow,
            io: None,
            cluster: None,
            file: None,
            log: None,
            sentinel_port: None,
            is_sentinel_open: false,
            has_redis_roles: false,
            sentinel_names: Vec::new(),
            snapshots: None,
            parameters: Vec::new(),
            has_tcp: true,
        };
        change(&mut config);
        Self(Some(Server::start(config).expect("a server on free ports")))
    }

    fn resp(&self) -> SocketAddr {
        self.0.as_ref().expect("running").summary().resp
    }

    fn http(&self) -> SocketAddr {
        self.0
            .as_ref()
            .expect("running")
            .summary()
            .http
            .expect("HTTP is on")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(server) = self.0.take() {
            server.shutdown().begin();
            server.join().expect("the cores end without an error");
        }
    }
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("the server accepts");
    stream
        .set_read_timeout(Some(PATIENCE))
        .expect("a socket option");
    stream
        .set_write_timeout(Some(PATIENCE))
        .expect("a socket option");
    stream
}

/// Sends `request` and expects exactly `reply`.
fn exchange(stream: &mut TcpStream, request: &[u8], reply: &[u8]) {
    stream.write_all(request).expect("the server takes it");
    expect(stream, reply);
}

fn expect(stream: &mut TcpStream, reply: &[u8]) {
    let mut got = vec![0; reply.len()];
    stream.read_exact(&mut got).expect("a whole reply in time");
    let shown = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).into_owned();
    assert!(
        got == reply,
        "{:?} instead of {:?}",
        shown(&got),
        shown(reply)
    );
}

/// Expects a clean close with no more data. A signal may interrupt the wait.
fn expect_end(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).expect("an orderly end");
    assert!(rest.is_empty());
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    let mut frame = format!("${}\r\n", bytes.len()).into_bytes();
    frame.extend_from_slice(bytes);
    frame.extend_from_slice(b"\r\n");
    frame
}

fn frame(args: &[&[u8]]) -> Vec<u8> {
    let mut frame = format!("*{}\r\n", args.len()).into_bytes();
    args.iter()
        .for_each(|arg| frame.extend_from_slice(&bulk(arg)));
    frame
}

/// The automatically chosen I/O back end, and epoll, which is always available.
const IOS: [Option<Io>; 2] = [None, Some(Io::Epoll)];

fn in_all_modes(test: impl Fn(&Running)) {
    for io in IOS {
        for dispatch in [Dispatch::Borrow, Dispatch::Message] {
            for shards in [1, 2, 4] {
                test(&Running::start(shards, dispatch, io));
            }
        }
    }
}

#[test]
fn a_pipeline_over_all_shards_is_answered_in_order() {
    in_all_modes(|server| {
        let mut client = connect(server.resp());
        let (mut requests, mut replies) = (Vec::new(), Vec::new());
        for number in 0..2_000 {
            let key = format!("key:{number}");
            let value = format!("value {number}").repeat(number % 7);
            requests.extend_from_slice(&frame(&[b"SET", key.as_bytes(), value.as_bytes()]));
            replies.extend_from_slice(b"+OK\r\n");
            requests.extend_from_slice(&frame(&[b"GET", key.as_bytes()]));
            replies.extend_from_slice(&bulk(value.as_bytes()));
            if number % 100 == 0 {
                requests.extend_from_slice(&frame(&[b"DBSIZE"]));
                replies.extend_from_slice(format!(":{}\r\n", number + 1).as_bytes());
            }
        }
        let mut writer = client.try_clone().expect("a second handle");
        thread::scope(|scope| {
            scope.spawn(|| writer.write_all(&requests).expect("the server takes it"));
            expect(&mut client, &replies);
        });
    });
}

/// The eviction policy reaches the engine and is reported to clients.
#[test]
fn items_that_are_read_survive_a_scan_with_s3_fifo() {
    for (eviction, name, survives) in [
        (Eviction::Lru, "allkeys-lru", false),
        (Eviction::S3Fifo, "allkeys-s3-fifo", true),
    ] {
        let server = Running::with(|config| {
            config.eviction = eviction;
            config.memory_bytes_max = 8 << 20;
        });
        let mut client = connect(server.resp());
        exchange(
            &mut client,
            &frame(&[b"CONFIG", b"SET", b"compression", b"off"]),
            b"+OK\r\n",
        );
        let set_policy =
            |name: &str| frame(&[b"CONFIG", b"SET", b"maxmemory-policy", name.as_bytes()]);
        let mut requests = frame(&[b"CONFIG", b"GET", b"maxmemory-policy"]);
        let mut replies = frame(&[b"maxmemory-policy", name.as_bytes()]);
        requests.extend(set_policy(name));
        replies.extend_from_slice(b"+OK\r\n");
        let value = [b'v'; 1_000];
        let set = |key: &str| frame(&[b"SET", key.as_bytes(), &value]);
        requests.extend(set("read"));
        requests.extend(frame(&[b"GET", b"read"]));
        replies.extend_from_slice(b"+OK\r\n");
        replies.extend(bulk(&value));
        // All are of one size, since a size that is no longer written loses its last page with all that is in it.
        for number in 0..20_000 {
            requests.extend(set(&format!("{number:04x}")));
            replies.extend_from_slice(b"+OK\r\n");
        }
        requests.extend(frame(&[b"EXISTS", b"read"]));
        replies.extend_from_slice(format!(":{}\r\n", u8::from(survives)).as_bytes());
        let mut writer = client.try_clone().expect("a second handle");
        thread::scope(|scope| {
            scope.spawn(|| writer.write_all(&requests).expect("the server takes it"));
            expect(&mut client, &replies);
        });
        client.write_all(&set_policy("lfu")).expect("sent");
        let refused = b"-ERR CONFIG SET failed (possibly related to argument 'maxmemory-policy') - \
            argument(s) must be one of the following: volatile-lru, volatile-lfu, volatile-random, \
            volatile-ttl, allkeys-lru, allkeys-lfu, allkeys-random, noeviction, allkeys-s3-fifo, allkeys-auto\r\n";
        expect(&mut client, refused);
    }
}

/// Whether three consecutive runs ever finish within two ticks, which is impossible if each waits for a tick.
fn fits_between_ticks(mut run: impl FnMut()) -> bool {
    (0..100).any(|_| {
        let started = Instant::now();
        (0..3).for_each(|_| run());
        started.elapsed() < Duration::from_millis(190)
    })
}

#[test]
fn no_reply_and_no_end_waits_for_a_tick() {
    for io in IOS {
        let server = Running::start(1, Dispatch::Borrow, io);
        let mut client = connect(server.resp());
        for count in [1, 129, 140, 200, 300, 1_000, 3_000] {
            let requests = frame(&[b"ECHO", b"0123456789"]).repeat(count);
            let replies = bulk(b"0123456789").repeat(count);
            assert!(
                fits_between_ticks(|| exchange(&mut client, &requests, &replies)),
                "{count}"
            );
        }
        assert!(fits_between_ticks(|| {
            let mut client = connect(server.resp());
            exchange(&mut client, b"PING\r\nQUIT\r\n", b"+PONG\r\n+OK\r\n");
            expect_end(&mut client);
            get(&server, "/-/healthz");
        }));
    }
}

#[test]
fn long_values_stream_in_and_out_whole() {
    in_all_modes(|server| {
        let mut client = connect(server.resp());
        for bytes_count in [0, 1, 16_383, 16_384, 65_536, 1 << 20] {
            let value: Vec<u8> = (0..bytes_count)
                .map(|at: usize| u8::try_from(at % 251).expect("small"))
                .collect();
            exchange(&mut client, &frame(&[b"SET", b"long", &value]), b"+OK\r\n");
            exchange(&mut client, &frame(&[b"GET", b"long"]), &bulk(&value));
            let pairs: [&[u8]; 5] = [b"MSET", b"one", &value, b"two", &value];
            exchange(&mut client, &frame(&pairs), b"+OK\r\n");
            exchange(&mut client, &frame(&[b"GET", b"two"]), &bulk(&value));
        }
    });
}

#[test]
fn a_value_over_the_limit_is_refused_and_the_connection_stays() {
    for io in IOS {
        let server = Running::start(2, Dispatch::Borrow, io);
        let mut client = connect(server.resp());
        let value = vec![b'x'; (4 << 20) + 1];
        exchange(
            &mut client,
            &frame(&[b"SET", b"k", &value]),
            b"-ERR value is too long\r\n",
        );
        exchange(&mut client, &frame(&[b"EXISTS", b"k"]), b":0\r\n");
    }
}

#[test]
fn transactions_are_not_torn_and_vanished_clients_hold_nothing() {
    const KEYS: [&[u8]; 4] = [b"alpha", b"beta", b"gamma", b"delta"];
    in_all_modes(|server| {
        let until = Instant::now() + Duration::from_millis(300);
        thread::scope(|scope| {
            for writer in 0..2 {
                scope.spawn(move || {
                    let mut client = connect(server.resp());
                    for round in 0.. {
                        if Instant::now() > until {
                            break;
                        }
                        let value = format!("{writer}:{round}");
                        let mut requests = frame(&[b"MULTI"]);
                        let mut replies = b"+OK\r\n".to_vec();
                        for key in KEYS {
                            requests.extend_from_slice(&frame(&[b"SET", key, value.as_bytes()]));
                            replies.extend_from_slice(b"+QUEUED\r\n");
                        }
                        requests.extend_from_slice(&frame(&[b"EXEC"]));
                        replies.extend_from_slice(b"*4\r\n+OK\r\n+OK\r\n+OK\r\n+OK\r\n");
                        exchange(&mut client, &requests, &replies);
                        // A client that disconnects in the middle of a transaction.
                        let mut vanishing = connect(server.resp());
                        let begun = [frame(&[b"WATCH", b"alpha"]), frame(&[b"MULTI"])].concat();
                        exchange(&mut vanishing, &begun, b"+OK\r\n+OK\r\n");
                    }
                });
            }
            scope.spawn(move || {
                let mut client = connect(server.resp());
                let mut args: Vec<&[u8]> = vec![b"MGET"];
                args.extend(KEYS);
                while Instant::now() < until {
                    client
                        .write_all(&frame(&args))
                        .expect("the server takes it");
                    let values = read_array(&mut client, KEYS.len());
                    assert!(
                        values.iter().all(|value| *value == values[0]),
                        "torn: {values:?}"
                    );
                }
            });
        });
    });
}

/// Reads an array of bulk strings or nulls.
fn read_array(stream: &mut TcpStream, count: usize) -> Vec<Option<Vec<u8>>> {
    expect(stream, format!("*{count}\r\n").as_bytes());
    let read_one = |_| {
        let header = read_line(stream);
        let length: i64 = header[1..].parse().expect("a length");
        let length = usize::try_from(length).ok()?;
        let mut value = vec![0; length + 2];
        stream.read_exact(&mut value).expect("a whole value");
        value.truncate(length);
        Some(value)
    };
    (0..count).map(read_one).collect()
}

fn read_line(stream: &mut TcpStream) -> String {
    let mut line = Vec::new();
    let mut byte = [0];
    while !line.ends_with(b"\r\n") {
        stream.read_exact(&mut byte).expect("a whole line");
        line.push(byte[0]);
    }
    line.truncate(line.len() - 2);
    String::from_utf8(line).expect("text")
}

#[test]
fn a_half_closed_client_gets_its_replies() {
    in_all_modes(|server| {
        let mut client = connect(server.resp());
        let requests: Vec<u8> = (0..500)
            .flat_map(|n: u32| frame(&[b"INCR", format!("n{}", n % 5).as_bytes()]))
            .collect();
        client.write_all(&requests).expect("the server takes it");
        client
            .shutdown(std::net::Shutdown::Write)
            .expect("open until now");
        let mut replies = String::new();
        client
            .read_to_string(&mut replies)
            .expect("replies, then the end");
        assert_eq!(replies.lines().count(), 500);
        assert!(replies.ends_with(":100\r\n"));
    });
}

#[test]
fn a_client_that_never_reads_is_bounded_and_harms_nobody() {
    for io in IOS {
        let server = Running::start(1, Dispatch::Borrow, io);
        let mut greedy = connect(server.resp());
        let value = vec![b'v'; 1 << 20];
        exchange(&mut greedy, &frame(&[b"SET", b"big", &value]), b"+OK\r\n");
        greedy
            .write_all(&frame(&[b"GET", b"big"]).repeat(1_000))
            .expect("it is taken");
        let mut other = connect(server.resp());
        exchange(&mut other, &frame(&[b"PING"]), b"+PONG\r\n");
        let until = Instant::now() + PATIENCE;
        let mut held = 0;
        while held == 0 {
            held = memory_of_connections(&server);
            assert!(
                Instant::now() < until,
                "what the greedy one holds is not counted"
            );
        }
        assert!(
            held < 8 << 20,
            "{held} bytes are held for a client that does not read"
        );
    }
}

/// Outside cluster mode, keys with the same hash tag need not share a shard.
#[test]
fn keys_with_one_tag_have_the_memory_of_all_shards() {
    const KEYS: usize = 40_000;
    let server = Running::start(4, Dispatch::Borrow, None);
    let mut client = connect(server.resp());
    for number in 0..KEYS {
        let key = format!("{{app}}:{number}");
        let set = frame(&[b"SET", key.as_bytes(), &[b'v'; 1_000]]);
        client.write_all(&set).expect("it is taken");
    }
    expect(&mut client, &b"+OK\r\n".repeat(KEYS));
    let count = format!(":{KEYS}\r\n");
    exchange(&mut client, &frame(&[b"DBSIZE"]), count.as_bytes());
    // One command can still use them together, whichever shards hold them.
    let keys = frame(&[
        b"EXISTS",
        b"{app}:0",
        b"{app}:1",
        b"{app}:2",
        b"{app}:39999",
    ]);
    exchange(&mut client, &keys, b":4\r\n");
}

/// Like redis-py and many others, the client writes the whole pipeline before reading any reply.
#[test]
fn a_client_that_writes_first_is_served() {
    const COMMANDS: usize = 15_000;
    in_all_modes(|server| {
        let mut client = connect(server.resp());
        let value = [b'v'; 1_000];
        exchange(&mut client, &frame(&[b"SET", b"key", &value]), b"+OK\r\n");
        // Short commands with long replies, long ones with short replies, and long both ways.
        let get = (frame(&[b"GET", b"key"]), bulk(&value));
        let set = (frame(&[b"SET", b"key", &value]), b"+OK\r\n".to_vec());
        let echo = (frame(&[b"ECHO", &value[..100]]), bulk(&value[..100]));
        for (command, reply) in [get, set, echo] {
            client
                .write_all(&command.repeat(COMMANDS))
                .expect("all of it is taken");
            let mut replies = vec![0; reply.len() * COMMANDS];
            client.read_exact(&mut replies).expect("all are answered");
            assert!(replies == reply.repeat(COMMANDS));
        }
        exchange(&mut client, &frame(&[b"PING"]), b"+PONG\r\n");
    });
}

#[test]
fn a_client_that_writes_without_end_and_reads_nothing_is_disconnected() {
    for io in IOS {
        let server = Running::start(1, Dispatch::Borrow, io);
        let mut client = connect(server.resp());
        let value = [b'v'; 1_000];
        exchange(&mut client, &frame(&[b"SET", b"key", &value]), b"+OK\r\n");
        let gets = frame(&[b"GET", b"key"]).repeat(10_000);
        let written = (0..1_000).take_while(|_| client.write_all(&gets).is_ok());
        let written = written.count() * gets.len();
        // The server's buffers plus the socket buffers.
        assert!((8 << 20..64 << 20).contains(&written), "{written} bytes");
        exchange(
            &mut connect(server.resp()),
            &frame(&[b"PING"]),
            b"+PONG\r\n",
        );
        // If the shard was in use at that moment, the gauge is one tick old.
        if memory_of_connections(&server) > 0 {
            thread::sleep(Duration::from_millis(300));
        }
        assert_eq!(memory_of_connections(&server), 0, "it is given back");
    }
}

/// The memory that connections use, from a gauge that lags by up to one tick.
fn memory_of_connections(server: &Running) -> u64 {
    let text = get(server, "/-/metrics");
    let line = text
        .lines()
        .find(|line| line.starts_with("fulmar_connection_bytes{"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok())
        .expect("the gauge is there")
}

/// The whole response to one GET.
fn get(server: &Running, path: &str) -> String {
    let mut client = connect(server.http());
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    client
        .write_all(request.as_bytes())
        .expect("the server takes it");
    let mut response = String::new();
    client
        .read_to_string(&mut response)
        .expect("a response, then the end");
    response
}

#[test]
fn http_and_resp_see_the_same_keys() {
    in_all_modes(|server| {
        let mut resp = connect(server.resp());
        for number in 0..20 {
            let key = format!("shared:{number}");
            exchange(
                &mut resp,
                &frame(&[b"SET", key.as_bytes(), b"v\"1"]),
                b"+OK\r\n",
            );
            let response = get(server, &format!("/{key}"));
            assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
            assert!(response.ends_with(r#"{"value":"v\"1"}"#), "{response}");
        }
        assert!(get(server, "/missing").starts_with("HTTP/1.1 404 "));
        assert!(get(server, "/-/healthz").starts_with("HTTP/1.1 200 "));
        assert!(get(server, "/-/metrics").contains("fulmar_hits_total{core=\"0\"}"));
    });
}

#[test]
fn statistics_are_published_before_the_first_tick() {
    let server = Running::start(2, Dispatch::Borrow, None);
    let metrics = get(&server, "/-/metrics");
    let pages = { metrics.lines() }.filter(|line| line.starts_with("fulmar_pages{"));
    assert_eq!(pages.filter(|line| !line.ends_with(" 0")).count(), 2);
}

#[test]
fn one_client_too_many_gets_an_error_and_room_comes_back() {
    for io in IOS {
        let server = Running::with(|config| {
            config.clients_max = 2;
            config.io = io;
        });
        let mut first = connect(server.resp());
        exchange(&mut first, &frame(&[b"PING"]), b"+PONG\r\n");
        let mut second = connect(server.resp());
        exchange(&mut second, &frame(&[b"PING"]), b"+PONG\r\n");
        let mut third = connect(server.resp());
        expect(&mut third, b"-ERR max number of clients reached\r\n");
        drop(second);
        let until = Instant::now() + PATIENCE;
        loop {
            let mut next = connect(server.resp());
            next.write_all(&frame(&[b"PING"]))
                .expect("a fresh connection");
            let mut first_byte = [0];
            if next.read_exact(&mut first_byte).is_ok() && first_byte == *b"+" {
                break;
            }
            assert!(Instant::now() < until, "room never came back");
        }
    }
}

#[test]
fn draining_answers_what_came_and_refuses_new_connections() {
    for io in IOS {
        let mut server = Running::start(2, Dispatch::Borrow, io);
        let mut client = connect(server.resp());
        exchange(&mut client, &frame(&[b"SET", b"k", b"v"]), b"+OK\r\n");
        let address = server.resp();
        let running = server.0.take().expect("running");
        running.shutdown().begin();
        running.join().expect("the cores end without an error");
        expect_end(&mut client);
        TcpStream::connect(address).expect_err("nobody listens any more");
    }
}

#[test]
fn a_client_that_is_idle_too_long_is_closed() {
    for io in IOS {
        let server = Running::start(2, Dispatch::Borrow, io);
        let mut idle = connect(server.resp());
        exchange(
            &mut idle,
            &frame(&[b"CONFIG", b"SET", b"timeout", b"1"]),
            b"+OK\r\n",
        );
        let started = Instant::now();
        expect_end(&mut idle);
        assert!(
            started.elapsed() >= Duration::from_millis(900),
            "after {:?}",
            started.elapsed()
        );
    }
}

#[test]
fn a_client_that_comes_during_a_drain_harms_nobody() {
    for io in IOS {
        let mut server = Running::start(1, Dispatch::Borrow, io);
        let mut slow = connect(server.resp());
        let value = vec![b'v'; 1 << 20];
        exchange(&mut slow, &frame(&[b"SET", b"big", &value]), b"+OK\r\n");
        // More than the sockets hold: the drain must wait for this client to read.
        let count = 12;
        slow.write_all(&frame(&[b"GET", b"big"]).repeat(count))
            .expect("the server takes it");
        expect(&mut slow, &bulk(&value));
        let address = server.resp();
        let running = server.0.take().expect("running");
        running.shutdown().begin();
        // The drain begins within a tick; new connections are rejected from then on.
        let until = Instant::now() + Duration::from_millis(400);
        while Instant::now() < until {
            drop(TcpStream::connect(address));
        }
        expect(&mut slow, &bulk(&value).repeat(count - 1));
        expect_end(&mut slow);
        running.join().expect("the cores end without an error");
    }
}
