//! Whole nodes of Fulmar with their clients, in one thread and virtual time. A seed decides everything.
//!
//! ```text
//! plan/      seed -> the cluster, its clients and its faults; and how a failing plan shrinks
//! kernel/    what a node's host offers: time, TCP, datagrams, disks
//! world/     runs a plan: turns the cores, starts and kills nodes
//! clients/   what clients send
//! checkers/  what they must get, one promise a file
//! ```
//!
//! `docs/internals/simulator.md` tells how to run it and what it leaves out.

mod checkers;
mod clients;
mod kernel;
mod plan;
mod report;
mod world;

pub use checkers::{Excuse, Finding, Tally};
pub use fulmar_shard::Bug;
pub use plan::{BUGS, Plan, shrink};
pub use report::{Report, trace};
pub use world::run;
