//! The client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, timeout};

use crate::command::{Command, Kind};
use crate::commands::{self, SetOptions, Ttl};
use crate::connection::Role;
use crate::discovery::Discovery;
use crate::error::Result;
use crate::hot::{self, HotKeys};
use crate::nodes::Nodes;
use crate::options::Options;
use crate::pipeline::Pipeline;
use crate::router::Router;
use crate::seeds;
use crate::single_flight::SingleFlight;
use crate::value::Value;

/// A client of a cluster, or of a single server. Clones are cheap, and all of them share its connections.
///
/// Each method takes at most [`Options::timeout`], unless it says otherwise. A call may be dropped at any
/// time: a request that was not sent by then is never sent. The connections close when the last clone is
/// dropped.
///
/// ```no_run
/// # async fn example() -> fulmar_client::Result<()> {
/// let client = fulmar_client::Client::connect(["127.0.0.1:6379"]).await?;
/// client.set("greeting", "hello").await?;
/// assert_eq!(client.get("greeting").await?.as_deref(), Some(&b"hello"[..]));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) router: Arc<Router>,
    pub(crate) single_flight: SingleFlight,
    /// Ends with the last clone.
    _tasks: JoinSet<()>,
}

impl Client {
    /// Connects with the default [`Options`]. Seeds are some of the nodes, as `host:port` or as
    /// `redis://user:password@host:port`, which replaces [`Options::user`]. Their names are resolved again
    /// whenever the client has to find the cluster again.
    ///
    /// # Errors
    /// No seed answered within [`Options::timeout`].
    pub async fn connect<S: Into<String>>(seeds: impl IntoIterator<Item = S>) -> Result<Self> {
        Self::connect_with(seeds, Options::default()).await
    }

    /// Connects.
    ///
    /// # Errors
    /// No seed answered within [`Options::timeout`], or there is none.
    pub async fn connect_with<S: Into<String>>(
        seeds: impl IntoIterator<Item = S>,
        mut options: Options,
    ) -> Result<Self> {
        let seeds = seeds::read(seeds.into_iter().map(Into::into).collect(), &mut options)?;
        let local_cache = options.local_cache.as_ref();
        options.local_cache = local_cache.map(|cache| Arc::new(cache.renewed()));
        let options = Arc::new(options);
        let nodes = Arc::new(Nodes::new(Arc::clone(&options)));
        let discovery = Discovery::start(seeds, Arc::clone(&nodes), Arc::clone(&options)).await?;
        let router = Arc::new(Router {
            discovery,
            nodes,
            hot: HotKeys::new(),
            slots: crate::write_id::Slots::default(),
            options,
        });
        let mut tasks = JoinSet::new();
        let refreshed = Arc::clone(&router);
        tasks.spawn(async move { refreshed.discovery.run().await });
        if let Some(interval) = router.options.hot_keys_interval {
            tasks.spawn(learn_hot_keys(Arc::clone(&router), interval));
        }
        Ok(Self {
            shared: Arc::new(Shared {
                router,
                single_flight: SingleFlight::default(),
                _tasks: tasks,
            }),
        })
    }

    /// The value of a key, if there is one.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        commands::optional_bytes(self.command(commands::get(key)).await?)
    }

    /// The values of several keys, in their order. This takes one round trip to each node that has any of the
    /// keys.
    ///
    /// # Errors
    /// See [`Error`](crate::Error); the first error of any key. A [`pipeline`](Self::pipeline) also returns
    /// the other values.
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>> {
        let pipeline = keys.into_iter().fold(self.pipeline(), Pipeline::get);
        let replies = pipeline.execute().await.into_iter();
        replies
            .map(|reply| commands::optional_bytes(reply?))
            .collect()
    }

    /// Stores a value without a TTL. Retried if necessary.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.set_with(key, value, SetOptions::default())
            .await
            .map(|_| ())
    }

    /// Stores a value with a TTL, or on a condition. Returns whether it was stored.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn set_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: SetOptions,
    ) -> Result<bool> {
        commands::was_set(self.command(commands::set(key, value, options)).await?)
    }

    /// Deletes a key. Returns whether it existed. After a retry, `false` may mean that the first attempt
    /// deleted it.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        commands::boolean(self.command(commands::delete(key)).await?, Kind::Write)
    }

    /// Deletes several keys. Returns how many existed, with the same uncertainty as [`delete`](Self::delete).
    ///
    /// # Errors
    /// See [`Error`](crate::Error); the first error of any key. The other keys may be deleted.
    pub async fn delete_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<usize> {
        let pipeline = keys.into_iter().fold(self.pipeline(), Pipeline::delete);
        let mut count = 0;
        for reply in pipeline.execute().await {
            count += usize::from(commands::boolean(reply?, Kind::Write)?);
        }
        Ok(count)
    }

    /// Whether a key exists.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn exists(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        commands::boolean(self.command(commands::exists(key)).await?, Kind::Read)
    }

    /// Sets the time to live of a key, in whole milliseconds, at least one. Returns whether the key exists.
    /// Retried if necessary, in which case the key lives that much longer.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool> {
        commands::boolean(self.command(commands::expire(key, ttl)).await?, Kind::Write)
    }

    /// The time to live of a key.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl> {
        commands::remaining(self.command(commands::ttl(key)).await?)
    }

    /// Adds to the number stored at a key, which is 0 if there is none. Returns the new number. Never
    /// executed twice.
    ///
    /// # Errors
    /// See [`Error`](crate::Error). After an error, check whether the call [may have been
    /// applied](crate::Error::may_have_been_applied).
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64> {
        commands::integer(
            self.command(commands::increment(key, by)).await?,
            Kind::Write,
        )
    }

    /// Appends to the value of a key. Returns its new length in bytes. Never executed twice.
    ///
    /// # Errors
    /// See [`Error`](crate::Error). After an error, check whether the call [may have been
    /// applied](crate::Error::may_have_been_applied).
    pub async fn append(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<usize> {
        let length = self.command(commands::append(key, value)).await?;
        let length = commands::integer(length, Kind::Write)?;
        Ok(usize::try_from(length).unwrap_or(0))
    }

    /// Executes any command.
    ///
    /// # Errors
    /// See [`Error`](crate::Error), which includes errors that the server returns.
    pub async fn command(&self, command: Command) -> Result<Value> {
        self.shared.router.call(&command.encode()?).await
    }

    /// An empty pipeline.
    pub fn pipeline(&self) -> Pipeline {
        Pipeline::new(Arc::clone(&self.shared.router))
    }

    /// The addresses of the primaries, as `host:port`, according to the latest map.
    #[must_use]
    pub fn nodes(&self) -> Vec<String> {
        let map = self.shared.router.discovery.map();
        map.nodes().iter().map(|node| (**node).to_owned()).collect()
    }

    /// The number of keys that the nodes have recently reported as hot.
    #[must_use]
    pub fn hot_keys_count(&self) -> usize {
        self.shared.router.hot.count()
    }
}

/// Asks all nodes for their hot keys, once per interval, for ever. Does nothing if one node has all keys.
async fn learn_hot_keys(router: Arc<Router>, interval: Duration) {
    // A random start, so that clients that were started together don't ask at the same time.
    let first = Instant::now() + interval.mul_f64(fastrand::f64());
    let mut ticks = interval_at(first, interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let mut asked = JoinSet::new();
        let map = router.discovery.map();
        let nodes = map.nodes();
        for node in nodes.iter().filter(|_| nodes.len() > 1) {
            let pool = router.nodes.pool(node, Role::Routed);
            let request = Command::read("HOTKEYS").arg("GET").into_request();
            let longest = router.options.reply_timeout;
            asked.spawn(timeout(longest, async move {
                let connection = pool.connection().await.ok()?;
                connection.send(request.frame).await.ok()?.wait().await.ok()
            }));
        }
        let mut listed = Vec::new();
        while let Some(reply) = asked.join_next().await {
            if let Ok(Ok(Some(reply))) = reply {
                listed.extend(hot::listed(reply));
            }
        }
        router.hot.learn(listed, interval);
    }
}

#[cfg(test)]
mod tests;
