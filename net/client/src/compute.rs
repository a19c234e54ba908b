//! Returns a value from the cache, or computes it once for all callers that need it.

use std::error::Error as StdError;
use std::time::Duration;

use bytes::Bytes;

use crate::client::Client;
use crate::command::Command;
use crate::commands::{self, SetOptions, milliseconds};
use crate::error::{ComputeError, Error, ErrorKind};
use crate::guard::Turn;
use crate::single_flight::Computed;

/// The TTL is random within this fraction below and above the given one, so that values that were stored
/// together do not expire together.
const TTL_JITTER: f64 = 0.1;

impl Client {
    /// Returns the value of a key. If there is none, computes it, stores it for `ttl`, give or take a tenth,
    /// and returns it to all callers that have requested the key meanwhile.
    ///
    /// Only one caller of all processes computes a key at a time. The others wait for its value, or get the
    /// old one within the [grace time](crate::Options::compute_grace). If it fails, is cancelled or dies,
    /// another one continues. If the cache can't be reached, this counts as a miss, and if the value can't be
    /// stored, it is returned all the same. So a failure of the cache leads to one computation at a time for
    /// each key and client, and so does a server without `GUARD`. A key with something else than a string,
    /// such as a list, is not overwritten.
    ///
    /// `compute` may take as long as it needs, so limit its time yourself. Beside that, this waits for
    /// [another process](crate::Options::compute_wait), and up to the [time-out](crate::Options::timeout) for
    /// a read and for the write. Callers that get the value of another one of this client do not wait until
    /// it is stored. If a future of this call is neither polled nor dropped, it can block all others for the
    /// same key. A `compute` that requests the same key in this way blocks itself.
    ///
    /// # Errors
    /// The error of `compute`, for all callers of this client that have waited for it. Later callers try again.
    ///
    /// ```no_run
    /// # async fn read_user(_: u64) -> std::io::Result<Vec<u8>> { Ok(Vec::new()) }
    /// # async fn example(client: fulmar_client::Client) -> Result<(), fulmar_client::ComputeError> {
    /// use std::time::Duration;
    ///
    /// let user = client
    ///     .get_or_compute("user:7", Duration::from_secs(60), || read_user(7))
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_or_compute<V, E, F>(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
        compute: impl FnOnce() -> F,
    ) -> Result<Bytes, ComputeError>
    where
        F: Future<Output = Result<V, E>>,
        V: Into<Bytes>,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        let key = Bytes::copy_from_slice(key.as_ref());
        let found = self.get(&key).await;
        if let Ok(Some(value)) = found {
            return Ok(value);
        }
        let work = async { computed(compute().await) };
        // With a stale value nobody is to wait, not even for a caller of this client.
        if found.is_ok() && !self.shared.router.options.compute_grace.is_zero() {
            match self.ask_guard(&key).await {
                Ok(Turn::Value(value)) => return Ok(value),
                Ok(Turn::Chosen(lock)) => {
                    let value = lock.hold(work).await?;
                    self.store(&key, &value, ttl, true).await;
                    return Ok(value);
                }
                _ => {}
            }
        }
        let participant = self.shared.single_flight.join(key.clone());
        let mut result = participant.flight.lock().await;
        if let Some(result) = &*result {
            return result.clone();
        }
        let turn = match found {
            Ok(_) => self.turn_for(&key).await,
            Err(error) => Err(error),
        };
        let is_guarded = matches!(turn, Ok(Turn::Chosen(_)));
        let (computed, is_new) = match turn {
            Ok(Turn::Value(value)) => (Ok(value), false),
            Ok(Turn::Chosen(lock)) => (lock.hold(work).await, true),
            Ok(Turn::Wait) => (work.await, true),
            Err(error) => (work.await, !is_of_other_type(&error)),
        };
        *result = Some(computed.clone());
        drop(result);
        if let (Ok(value), true) = (&computed, is_new) {
            self.store(&key, value, ttl, is_guarded).await;
        }
        participant.close();
        computed
    }

    /// If the guard is unknown or forbidden, it reads again: another caller may have stored the value meanwhile.
    async fn turn_for(&self, key: &Bytes) -> Result<Turn, Error> {
        match self.wait_for_turn(key).await {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::Server(_) | ErrorKind::UnexpectedReply(_)
                ) =>
            {
                let reply = self.command(commands::get(key).at_primary()).await?;
                Ok(commands::optional_bytes(reply)?.map_or(Turn::Wait, Turn::Value))
            }
            turn => turn,
        }
    }

    /// The caller gets its value whether it could be stored or not.
    async fn store(&self, key: &[u8], value: &[u8], ttl: Duration, is_guarded: bool) {
        let (ttl, grace) = (jittered(ttl), self.shared.router.options.compute_grace);
        let command = match is_guarded && !grace.is_zero() {
            true => (Command::idempotent_write("SETITEM").key(key).arg(value))
                .arg("PX")
                .integer(milliseconds(ttl))
                .arg("GRACE")
                .integer(milliseconds(grace)),
            false => commands::set(key, value, SetOptions::default().ttl(ttl)),
        };
        let _ = self.command(command).await;
    }
}

fn computed<V, E>(result: Result<V, E>) -> Computed
where
    V: Into<Bytes>,
    E: Into<Box<dyn StdError + Send + Sync>>,
{
    let computed = result.map(Into::into);
    computed.map_err(|error| ComputeError(error.into().into()))
}

/// Whether the key has a value that GET can't read.
fn is_of_other_type(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::Server(error) => error.code() == "WRONGTYPE",
        ErrorKind::UnexpectedReply(_) => true,
        _ => false,
    }
}

fn jittered(ttl: Duration) -> Duration {
    let factor = 1.0 - TTL_JITTER + 2.0 * TTL_JITTER * fastrand::f64();
    Duration::try_from_secs_f64(ttl.as_secs_f64() * factor).unwrap_or(ttl)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::sync::Notify;

    use super::jittered;
    use crate::client::Client;
    use crate::fake::{Action, FakeServer, until};
    use crate::lock::lock;
    use crate::options::Options;

    const SECOND: Duration = Duration::from_secs(1);

    /// A fake server that stores one value.
    async fn cache() -> (FakeServer, Client) {
        let stored: Mutex<Option<String>> = Mutex::default();
        let server = FakeServer::start(move |command| {
            let words: Vec<&str> = command.split(' ').collect();
            match words[..] {
                ["CLUSTER", ..] => {
                    Action::reply("-ERR This instance has cluster support disabled\r\n")
                }
                ["GET", ..] => match &*lock(&stored) {
                    Some(value) => Action::bulk(value),
                    None => Action::reply("$-1\r\n"),
                },
                ["SET", _, value, ..] => {
                    *lock(&stored) = Some(value.to_owned());
                    Action::reply("+OK\r\n")
                }
                _ => Action::reply("*0\r\n"),
            }
        });
        let server = server.await;
        let client = Client::connect([server.address.clone()])
            .await
            .expect("it answers");
        (server, client)
    }

    #[tokio::test]
    async fn a_thousand_who_miss_compute_once() {
        let (server, client) = cache().await;
        let computed = Arc::new(AtomicUsize::new(0));
        let callers: Vec<_> = (0..1_000)
            .map(|_| {
                let (client, computed) = (client.clone(), Arc::clone(&computed));
                tokio::spawn(async move {
                    let compute = || async {
                        computed.fetch_add(1, Ordering::SeqCst);
                        tokio::time::sleep(Duration::from_millis(20)).await;
                        Ok::<_, std::io::Error>("value")
                    };
                    client.get_or_compute("k", SECOND, compute).await
                })
            })
            .collect();
        for caller in callers {
            assert_eq!(caller.await.expect("no panic").expect("computed"), "value");
        }
        assert_eq!(computed.load(Ordering::SeqCst), 1);
        let sets = server
            .commands()
            .into_iter()
            .filter(|command| command.starts_with("SET"));
        assert_eq!(sets.count(), 1);
        assert_eq!(client.shared.single_flight.count(), 0);
    }

    #[tokio::test]
    async fn an_error_reaches_all_who_wait_and_nobody_later() {
        let (_server, client) = cache().await;
        let computed = AtomicUsize::new(0);
        let all_wait = Notify::new();
        let fail = || async {
            computed.fetch_add(1, Ordering::SeqCst);
            all_wait.notified().await;
            Err::<&str, _>("no database")
        };
        let one = || client.get_or_compute("k", SECOND, fail);
        let gate = async {
            until(|| client.shared.single_flight.participants_count(b"k") == 3).await;
            all_wait.notify_one();
        };
        let (first, second, third, ()) = tokio::join!(one(), one(), one(), gate);
        for result in [first, second, third] {
            let error = result.expect_err("it fails").to_string();
            assert_eq!(error, "the value could not be computed: no database");
        }
        assert_eq!(computed.load(Ordering::SeqCst), 1);
        let compute = || async { Ok::<_, std::io::Error>("value") };
        assert_eq!(
            client
                .get_or_compute("k", SECOND, compute)
                .await
                .expect("computed"),
            "value"
        );
    }

    #[tokio::test]
    async fn when_who_computes_is_cancelled_another_takes_over() {
        let (_server, client) = cache().await;
        let has_begun = Notify::new();
        let never = client.get_or_compute("k", SECOND, || async {
            has_begun.notify_one();
            std::future::pending::<()>().await;
            Ok::<_, std::io::Error>("never")
        });
        let mut never = Box::pin(never);
        tokio::select! {
            _ = &mut never => panic!("it computes for ever"),
            () = has_begun.notified() => {}
        }
        let other = client.clone();
        let waits = tokio::spawn(async move {
            let compute = || async { Ok::<_, std::io::Error>("value") };
            other.get_or_compute("k", SECOND, compute).await
        });
        until(|| client.shared.single_flight.participants_count(b"k") == 2).await;
        assert!(!waits.is_finished());
        drop(never);
        assert_eq!(waits.await.expect("no panic").expect("computed"), "value");
        assert_eq!(client.shared.single_flight.count(), 0);
    }

    #[tokio::test]
    async fn who_waits_for_a_value_does_not_wait_until_it_is_stored() {
        let server = FakeServer::start(|command| match &command[..3] {
            "CLU" => Action::reply("-ERR This instance has cluster support disabled\r\n"),
            "GET" => Action::reply("$-1\r\n"),
            "GUA" => Action::reply("-ERR unknown command\r\n"),
            _ => Action::Ignore,
        });
        let server = server.await;
        let options = Options::default()
            .hot_keys_interval(None)
            .timeout(60 * SECOND)
            .reply_timeout(60 * SECOND);
        let client = Client::connect_with([server.address.clone()], options)
            .await
            .expect("it answers");
        let (has_begun, all_wait) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let (first, begins, waits) = (client.clone(), has_begun.clone(), all_wait.clone());
        let first = tokio::spawn(async move {
            let compute = || async {
                begins.notify_one();
                waits.notified().await;
                Ok::<_, std::io::Error>("value")
            };
            first.get_or_compute("k", SECOND, compute).await
        });
        has_begun.notified().await;
        let other = client.clone();
        let second = tokio::spawn(async move {
            let compute = || async { Err::<&str, _>("another computes it") };
            other.get_or_compute("k", SECOND, compute).await
        });
        until(|| client.shared.single_flight.participants_count(b"k") == 2).await;
        all_wait.notify_one();
        let second = tokio::time::timeout(10 * SECOND, second).await;
        let second = second.expect("in time").expect("no panic");
        assert_eq!(second.expect("computed"), "value");
        assert!(!first.is_finished());
        first.abort();
    }

    #[tokio::test]
    async fn what_is_no_value_is_not_overwritten() {
        let server = FakeServer::start(|command| match &command[..3] {
            "CLU" => Action::reply("-ERR This instance has cluster support disabled\r\n"),
            _ => Action::reply("-WRONGTYPE x\r\n"),
        });
        let server = server.await;
        let options = Options::default().hot_keys_interval(None);
        let client = Client::connect_with([server.address.clone()], options)
            .await
            .expect("it answers");
        let compute = || async { Ok::<_, std::io::Error>("value") };
        let computed = client.get_or_compute("list", SECOND, compute).await;
        assert_eq!(computed.expect("computed"), "value");
        let mut commands = server.commands();
        commands.retain(|command| !command.starts_with("CLUSTER"));
        assert_eq!(commands, ["GET list"]);
    }

    #[test]
    fn ttls_differ_by_a_tenth_at_most() {
        let ttls: Vec<Duration> = (0..1_000).map(|_| jittered(100 * SECOND)).collect();
        assert!(
            ttls.iter()
                .all(|ttl| (90 * SECOND..=110 * SECOND).contains(ttl))
        );
        assert!(
            ttls.iter().any(|ttl| *ttl < 95 * SECOND) && ttls.iter().any(|ttl| *ttl > 105 * SECOND)
        );
        assert_eq!(jittered(Duration::ZERO), Duration::ZERO);
        assert!(jittered(Duration::MAX) > Duration::ZERO);
    }
}
