//! Node discovery: gossip among nodes (SWIM, Das et al., 2002; the crate `foca` runs it).
//!
//! Pure: datagrams, timeouts and a seed in; datagrams and events out. It finds nodes, spreads their addresses
//! and reports which ones seem to be gone. That is only a hint: decisions depend on the coordinator's
//! heartbeats, and the topology says who belongs to the cluster.
//!
//! # Identities
//! A node is known by its [`NodeId`](crate::NodeId); its [`Identity`] says the rest. Of two identities of one
//! node the one with the higher incarnation counts, then the one with the later revision. So a restarted
//! node replaces its former self at once, and a node whose address changes takes a new revision.
//!
//! # Joining
//! A node that knows only an address announces itself there. It writes to node 0, which means any receiver,
//! and gives cluster 0, which means that it knows none. Members answer. Only a topology tells the node
//! its cluster, since another one may be looking for a former member at its address. From then on it ignores other clusters.
//!
//! ```text
//! datagram: | kind, cluster | to: node, incarnation, revision | from: identity | message | updates | code |
//! ```

mod codec;
mod config;
mod event;
mod gossip;
mod identity;
mod outbox;
mod random;
#[cfg(test)]
mod tests;

pub use config::Config;
pub use event::{Counters, Event, NodeState};
pub use gossip::Membership;
pub use identity::{CLIENT_PORT_OFFSET, HOST_BYTES_MAX, Host, HostTooLong, Identity};
