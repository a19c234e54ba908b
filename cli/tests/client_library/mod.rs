//! `fulmar-client` against real nodes: its whole API, and its behaviour under faults.
//!
//! The runs are short; `FULMAR_LONG=1` has more workers and longer faults, as in `.ci/long library`.
//! `--nocapture` shows the measurements.

mod between;
mod cluster;
mod collections;
mod counters;
mod faults;
mod interface;
mod local_cache;
mod proxy;
mod relay;
mod retries;
mod workers;
