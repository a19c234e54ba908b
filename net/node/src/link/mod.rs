//! Connections between nodes.
//!
//! ```text
//! links.rs      a core's connections to other nodes, direct or by a detour; detour_report.rs: for operators
//! greeting.rs   how the two ends authenticate each other
//! relays.rs     connections of two other nodes through this one
//! replicate.rs  a shard's writes, on their way to its replicas
//! ```

pub(crate) mod connection_generations;
pub(crate) mod detour_report;
pub(crate) mod greeting;
pub(crate) mod links;
pub(crate) mod relays;
pub(crate) mod replicate;
