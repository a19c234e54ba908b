//! A node's part in its cluster.
//!
//! ```text
//! shared.rs    the state that all cores share
//! admin.rs     requests of operators
//! view.rs      topology, addresses, owners of ranges: a snapshot that all cores read
//! remote_nodes.rs  one core's connections to the other nodes
//!   links.rs     its links; greeting.rs: how they authenticate
//!   forwards.rs  forwarded commands and their replies; command.rs: their frames
//!   replicate.rs writes of a shard for its copies on other nodes
//! route.rs     which node executes a command
//! scan.rs      SCAN over all members
//! gather.rs    commands that several nodes execute in parts
//! writes.rs    the writes of a connection, for WAIT
//! acknowledgements.rs  which followers have them
//! control.rs   coordinator and membership, on the first core
//!   discovery.rs finding other nodes; names.rs, seeds.rs, remembered.rs: their addresses
//!   founding.rs  who founds a cluster; waiting.rs: why a node is not ready
//! drain_report.rs  what a stopped node could not hand over
//! prepare.rs   preparations before the cores start
//! user_records.rs  changes of users; users_exchange.rs: how nodes send them to each other
//! disk.rs      a thread that persists the node's state; directory.rs: the files
//! ```

mod acknowledgements;
mod admin;
mod command;
mod config;
mod connection_generations;
mod control;
pub(crate) mod delivery;
mod detours;
pub(crate) mod directory;
mod discovery;
mod disk;
mod drain_report;
mod forwards;
mod founding;
mod gather;
mod greeting;
mod hot_copies;
mod lateness;
pub(crate) mod links;
mod names;
mod prepare;
mod relays;
mod remembered;
mod remote_nodes;
mod replicate;
pub(crate) mod resend;
mod route;
mod scan;
mod seeds;
mod shared;
pub(crate) mod state;
mod transaction_codec;
mod user_records;
mod users_exchange;
mod view;
mod waiting;
mod writes;

pub(crate) use acknowledgements::Acknowledgements;
pub(crate) use admin::AdminRequest;
pub(crate) use command::{Assembly, command_bytes_max};
pub use config::{ClusterConfig, Minority};
pub(crate) use connection_generations::ConnectionGeneration;
pub(crate) use control::{Control, Parts as ControlParts};
pub(crate) use discovery::Discovery;
pub(crate) use disk::DiskWriter;
pub(crate) use drain_report::report_drain;
pub(crate) use forwards::{
    DEFERRED_MS_MAX, Destination, FORWARD_MS_MAX, Failure, Forward, Redirection, Reply, Target,
};
pub(crate) use gather::{Gather, LAST_TRY_MS, MergedReply, QueuePart, SubCommand};
pub(crate) use greeting::{AuthenticatedNode, Greeter, Refusal, Welcome};
pub(crate) use lateness::Lateness;
pub(crate) use links::{LinkAction, LinkName, PUBLISHED_BYTES_MAX, Remote};
pub use names::{Endpoint, NoEndpoint};
pub use prepare::ClusterStartError;
pub(crate) use prepare::Prepared;
pub(crate) use relays::Passed;
pub(crate) use remembered::Remembered;
pub(crate) use remote_nodes::RemoteNodes;
pub(crate) use route::{
    ClientMode, ClusterRoute, can_be_shared, route_in_cluster, route_keys_in_cluster,
};
pub(crate) use scan::{member_at, part_of};
pub(crate) use shared::{ControlMessage, Serving, Shared};
pub(crate) use transaction_codec::{decode_transaction, encode_transaction, take_command};
pub(crate) use user_records::UserRecords;
pub(crate) use view::{Owner, View, Views};
pub(crate) use writes::Writes;
