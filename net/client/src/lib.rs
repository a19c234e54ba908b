//! A client of Fulmar, a distributed in-memory cache.
//!
//! It finds the nodes of a cluster and follows their changes, sends each command to the node that has its
//! key, retries commands that can safely be repeated, and never lets a call exceed its time-out. It also has
//! batched writes, counters that are split over keys, reads of hot keys from all nodes, and values that are
//! computed once for all callers. It works with a server without a cluster, too, and with other servers that
//! speak RESP2 and Redis Cluster's MOVED.
//!
//! [`Client`] is for tokio, and [`blocking::Client`] for programs without async code. They have the same
//! methods.
//!
//! ```no_run
//! use std::time::Duration;
//! use fulmar_client::{BatchOptions, Client, SetOptions};
//!
//! # async fn read_user(_: u64) -> std::io::Result<Vec<u8>> { Ok(Vec::new()) }
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // Some of the nodes; the others are found.
//! let client = Client::connect(["cache-1:6379", "cache-2:6379"]).await?;
//!
//! client.set_with("session:7", "alice", SetOptions::default().ttl(Duration::from_mins(10))).await?;
//! let session = client.get("session:7").await?;
//! assert_eq!(session.as_deref(), Some(&b"alice"[..]));
//!
//! // Computed by one of all who miss it.
//! let user = client.get_or_compute("user:7", Duration::from_secs(60), || read_user(7)).await?;
//!
//! // Ten thousand increments, thirteen operations a second.
//! let batcher = client.batcher(BatchOptions::default());
//! let visits = batcher.counter("visits", 10)?;
//! visits.increment(1).await?;
//! batcher.flush().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # What it promises
//!
//! - **No call takes longer than [`Options::timeout`]**, whatever happens to the nodes. The methods that wait
//!   for several calls say so. A call may be dropped at any time: a request that was not sent by then is
//!   never sent.
//! - **Nothing is executed twice that must not be.** Reads are retried, and so are writes for which that
//!   makes no difference (`set`, `delete`, `expire`). `increment`, `append` and conditional sets are sent
//!   again only if they were certainly not executed, because the node was never reached, or refused them.
//! - **Errors say whether a write may have been executed**: [`Error::may_have_been_applied`].
//! - **Everything is bounded**: connections, queues, retries, replies, buffers. The limits are in [`Options`]
//!   and [`BatchOptions`]. At a limit callers wait within their time-out.
//!
//! # Limitations
//!
//! - A retried write can be overtaken. If a node is paused, and continues without having been replaced, it
//!   may execute an old copy of a `set` after a newer `set` of the same key. Values that must not be reverted
//!   need a version of their own.
//! - With servers up to 0.3, reads of hot keys may be up to a second old (by default at most a quarter of a second), but they always
//!   include the writes of this client: [`Options::hot_keys_interval`].
//! - TLS needs the feature `tls`. Without it passwords are sent unencrypted, so use a network that you trust.
//! - Connections are shared, so there are no transactions, subscriptions or blocking pops, and no commands that
//!   change a connection, such as `SELECT`. [`Command`] sends the other commands that have no method.
//!
//! # How it works
//!
//! A few connections per node carry all calls. Requests are sent immediately, and queued ones in a single
//! write. Replies come in the same order. If a server owes a reply and is silent for
//! [`Options::reply_timeout`], the connection is closed. An idle server is checked regularly.
//!
//! The client requests the map of the cluster at the start, when a node redirects a call, when a connection
//! fails or ends, and at regular intervals. It alternates between known nodes and the seeds, whose names it
//! resolves again each time. So it finds a cluster again even if all its addresses have changed, as long as a
//! seed's name leads to it.
//!
//! A client belongs to the runtime in which it was connected.
#![forbid(unsafe_code)]

mod backoff;
mod batch;
pub mod blocking;
mod client;
mod collections;
mod command;
mod commands;
mod compute;
mod connection;
mod counter;
mod decode;
mod discovery;
mod error;
#[cfg(test)]
mod fake;
mod guard;
mod hot;
mod local_cache;
mod lock;
mod matching;
mod name;
mod nodes;
mod options;
mod pipeline;
mod pool;
mod retry;
mod router;
mod seeds;
mod single_flight;
mod slot;
#[cfg(feature = "tls")]
mod tls;
mod topology;
mod value;
mod write_id;

pub use batch::{BatchOptions, Batcher, BufferedWrite, FlushError, WriteFailure};
pub use client::Client;
pub use collections::{Call, Hash, List, Page, Set, SortedSet};
pub use command::{Command, Kind};
pub use commands::{SetOptions, Ttl};
pub use counter::Counter;
pub use decode::DecodeError;
pub use error::{ComputeError, ConnectError, Disconnect, Error, ErrorKind, Result};
pub use options::{Options, ReadFrom};
pub use pipeline::Pipeline;
#[cfg(feature = "tls")]
pub use tls::Tls;
pub use value::{ServerError, Value};

/// The examples of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
