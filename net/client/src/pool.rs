//! The connections to one endpoint. They are opened when needed, and replaced when they have ended.
//!
//! Each is opened by a separate task, for all callers that need it, which continues even if all of these give
//! up. If another connection of the pool is open, no caller waits. After a failure there is a growing, random
//! pause before the next attempt.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::backoff::backoff;
use crate::connection::{Connection, Role};
use crate::error::{ConnectError, Error, ErrorKind};
use crate::lock::lock;
use crate::name::Name;
use crate::options::Options;
use crate::slot::core_of;

/// A node with more cores gets no connection for each.
const CORES_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct Pool {
    name: Name,
    role: Role,
    /// Those for any command, and then one for each core.
    places: Box<[Mutex<Place>]>,
    next: AtomicUsize,
    /// The number of cores of the node, as it last told it.
    cores_count: AtomicUsize,
    options: Arc<Options>,
    connection_lost: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Place {
    open: Option<Connection>,
    /// The current attempt to open it.
    attempt: Option<Attempt>,
    failures: u32,
    not_before: Option<Instant>,
}

type Opened = Result<Connection, ConnectError>;

/// Contains the result once the attempt has ended.
type Attempt = watch::Receiver<Option<Opened>>;

impl Pool {
    /// `connection_lost` is notified when a connection ends unexpectedly.
    pub(crate) fn new(
        address: Arc<str>,
        role: Role,
        options: Arc<Options>,
        connection_lost: Arc<Notify>,
    ) -> Self {
        let is_per_core = role == Role::Routed && options.has_connection_per_core;
        let count = options.connections_per_node + if is_per_core { CORES_MAX } else { 0 };
        let places = (0..count).map(|_| Mutex::default());
        Self {
            name: Name::new(address),
            role,
            places: places.collect(),
            next: AtomicUsize::new(0),
            cores_count: AtomicUsize::new(0),
            options,
            connection_lost,
        }
    }

    /// An open connection for any command; they take turns.
    pub(crate) async fn connection(self: &Arc<Self>) -> Result<Connection, Error> {
        self.connection_for(&[]).await
    }

    /// The index of the connection for the core that has all these slots, if there is one.
    fn place_of(&self, slots: &[u16]) -> Option<usize> {
        let (first, count) = (
            self.options.connections_per_node,
            self.cores_count.load(Ordering::Relaxed),
        );
        let has_places = count > 1 && first + count <= self.places.len();
        let mut cores = slots.iter().map(|&slot| core_of(slot, count));
        let core = has_places.then(|| cores.next())??;
        cores.all(|other| other == core).then_some(first + core)
    }

    /// An open connection for commands on these slots. The node moves one that has only commands for one core there.
    /// Waits for at most one attempt to open one.
    pub(crate) async fn connection_for(
        self: &Arc<Self>,
        slots: &[u16],
    ) -> Result<Connection, Error> {
        let any = || self.next.fetch_add(1, Ordering::Relaxed) % self.options.connections_per_node;
        let index = self.place_of(slots).unwrap_or_else(any);
        if let Some(connection) = self.open_at(index) {
            return Ok(connection);
        }
        let attempt = self.begin(index);
        if let Some(connection) = (0..self.places.len()).find_map(|index| self.open_at(index)) {
            return Ok(connection);
        }
        let opened = match attempt {
            Ok(mut attempt) => match attempt.wait_for(Option::is_some).await {
                Ok(opened) => (*opened).clone(),
                Err(_) => None,
            },
            Err(reason) => Some(Err(reason)),
        };
        // The task ends without a result only if the runtime ends.
        let opened = opened.unwrap_or(Err(ConnectError::TimedOut));
        opened.map_err(|reason| {
            let address = (**self.name.text()).into();
            Error::new(ErrorKind::Unreachable { address, reason })
        })
    }

    fn open_at(&self, index: usize) -> Option<Connection> {
        lock(&self.places[index]).open()
    }

    /// Starts to open a connection, unless this has already begun. Fails if the last attempt failed a moment
    /// ago.
    fn begin(self: &Arc<Self>, index: usize) -> Result<Attempt, ConnectError> {
        let mut place = lock(&self.places[index]);
        if let Some(connection) = place.open() {
            // It was opened since the caller checked.
            return Ok(watch::channel(Some(Ok(connection))).1);
        }
        let under_way = place.attempt.clone();
        // The runtime of the caller that started it may have ended, and with it the task.
        if let Some(attempt) = under_way.filter(|attempt| attempt.has_changed().is_ok()) {
            return Ok(attempt);
        }
        if place.not_before.is_some_and(|at| Instant::now() < at) {
            return Err(ConnectError::Backoff);
        }
        let (result, attempt) = watch::channel(None);
        place.attempt = Some(attempt.clone());
        let pool = Arc::clone(self);
        tokio::spawn(async move {
            let connection_lost = Arc::clone(&pool.connection_lost);
            let opened =
                Connection::open(&pool.name, pool.role, &pool.options, connection_lost).await;
            if let Ok(connection) = &opened {
                pool.cores_count
                    .store(connection.cores_count, Ordering::Relaxed);
            }
            lock(&pool.places[index]).end(&opened, &pool.options);
            result.send_replace(Some(opened));
        });
        Ok(attempt)
    }
}

impl Place {
    fn open(&self) -> Option<Connection> {
        self.open.clone().filter(Connection::is_open)
    }

    /// The attempt has ended.
    fn end(&mut self, opened: &Opened, options: &Options) {
        self.attempt = None;
        match opened {
            Ok(connection) => {
                self.open = Some(connection.clone());
                (self.failures, self.not_before) = (0, None);
            }
            Err(_) => {
                self.failures = self.failures.saturating_add(1);
                self.not_before = Some(Instant::now() + backoff(self.failures, options));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::net::TcpListener;

    use super::Pool;
    use crate::command::Command;
    use crate::connection::Role;
    use crate::error::{ConnectError, ErrorKind};
    use crate::fake::{Action, FakeServer, until};
    use crate::options::Options;

    fn pool(address: &str, options: Options) -> Arc<Pool> {
        Arc::new(Pool::new(
            address.into(),
            Role::Plain,
            Arc::new(options),
            Arc::default(),
        ))
    }

    #[tokio::test]
    async fn all_share_few_connections() {
        let server = FakeServer::start(Action::bulk).await;
        let pool = pool(&server.address, Options::default().connections_per_node(3));
        let callers: Vec<_> = (0..100)
            .map(|_| {
                let pool = Arc::clone(&pool);
                tokio::spawn(async move { pool.connection().await.is_ok() })
            })
            .collect();
        for caller in callers {
            assert!(caller.await.expect("no panic"));
        }
        until(|| server.open() == 3).await;
        for _ in 0..30 {
            pool.connection().await.expect("open");
        }
        assert_eq!(server.accepted(), 3);
        drop(pool);
        until(|| server.open() == 0).await;
    }

    #[tokio::test]
    async fn each_core_gets_a_connection_unless_their_number_is_set() {
        let server = FakeServer::start(Action::bulk).await;
        server.set_cores_count(3);
        let routed = |options| {
            Arc::new(Pool::new(
                server.address.as_str().into(),
                Role::Routed,
                Arc::new(options),
                Arc::default(),
            ))
        };
        let (pool, fixed) = (
            routed(Options::default()),
            routed(Options::default().connections_per_node(2)),
        );
        for pool in [&pool, &fixed] {
            pool.connection().await.expect("it listens");
        }
        let places = [&[0, 24][..], &[8], &[23], &[0, 8], &[]].map(|slots| pool.place_of(slots));
        assert_eq!(places, [Some(2), Some(3), Some(4), None, None]);
        assert_eq!(fixed.place_of(&[8]), None);
        pool.connection_for(&[8])
            .await
            .expect("another one is open");
        until(|| pool.open_at(3).is_some()).await;
    }

    #[tokio::test]
    async fn a_connection_that_ends_is_opened_again() {
        let server = FakeServer::start(|_| Action::Close).await;
        let pool = pool(&server.address, Options::default().connections_per_node(1));
        for round in 1..=3 {
            let connection = pool.connection().await.expect("it listens");
            assert_eq!(server.accepted(), round);
            let frame = Command::read("ECHO").encode().expect("allowed").frame;
            let reply = connection.send(frame).await.expect("open").wait().await;
            assert!(reply.is_err());
            until(|| !connection.is_open()).await;
        }
    }

    #[tokio::test]
    async fn who_leaves_or_stands_still_keeps_no_connection_from_being_opened() {
        let server = FakeServer::start(Action::bulk).await;
        let pool = pool(&server.address, Options::default().connections_per_node(1));
        let mut stands_still = Box::pin(pool.connection());
        assert!((&mut stands_still).now_or_never().is_none());
        let leaves = pool.connection().now_or_never();
        assert!(leaves.is_none(), "it takes a moment");
        let opened = tokio::time::timeout(Duration::from_secs(10), pool.connection()).await;
        opened.expect("in time").expect("it listens");
        assert!(stands_still.await.is_ok());
        assert_eq!(server.accepted(), 1);
    }

    #[tokio::test]
    async fn an_attempt_that_ends_with_its_runtime_is_made_again() {
        let is_silent = Arc::new(AtomicBool::new(true));
        let ignores = Arc::clone(&is_silent);
        let server = FakeServer::start(move |command| match command {
            "PING" if ignores.load(Ordering::SeqCst) => Action::Ignore,
            _ => Action::bulk(command),
        });
        let server = server.await;
        let patient = Options::default().connect_timeout(Duration::from_secs(60));
        let pool = pool(&server.address, patient.connections_per_node(1));
        let other = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a thread");
        let theirs = Arc::clone(&pool);
        other.spawn(async move { theirs.connection().await });
        until(|| server.accepted() == 1).await;
        is_silent.store(false, Ordering::SeqCst);
        other.shutdown_background();
        let opened = async {
            while pool.connection().await.is_err() {
                tokio::task::yield_now().await;
            }
        };
        let in_time = tokio::time::timeout(Duration::from_secs(10), opened).await;
        in_time.expect("another attempt is made");
    }

    #[tokio::test]
    async fn a_node_that_refuses_is_left_alone_for_a_while() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        drop(listener);
        let pause = Duration::from_millis(200);
        let pool = pool(
            &address,
            Options::default()
                .connections_per_node(1)
                .backoff(pause, pause),
        );
        let why = |error: &crate::Error| match error.kind() {
            ErrorKind::Unreachable { reason, .. } => *reason,
            other => panic!("{other}"),
        };
        let first = pool.connection().await.expect_err("nobody listens");
        assert_eq!(
            why(&first),
            ConnectError::Io(std::io::ErrorKind::ConnectionRefused)
        );
        let listener = TcpListener::bind(&address).await.expect("still free");
        let _server = FakeServer::serve(listener, |_| Action::Ignore);
        let second = pool.connection().await.expect_err("too soon");
        assert_eq!(why(&second), ConnectError::Backoff);
        tokio::time::sleep(pause).await;
        // PING is not answered, so the connection does not count as established.
        let third = pool.connection().await.expect_err("it is silent");
        assert_eq!(why(&third), ConnectError::TimedOut);
    }
}
