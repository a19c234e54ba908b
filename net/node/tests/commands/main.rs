//! Tests of the crate's public behaviour, over bytes: decoder, route, execution, encoder.

mod cluster;
#[path = "../../../shard/tests/replication/held.rs"]
mod held;
mod model;
mod redis;
mod session;
mod staged;
mod support;
