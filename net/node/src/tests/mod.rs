//! Commands on a whole node, from bytes to bytes. The simulator tests many nodes together.

mod cluster;
mod host;
mod http;
mod model;
mod redis;
mod rig;
mod session;
mod staged;
