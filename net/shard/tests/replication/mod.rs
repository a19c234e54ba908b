//! Tests of replication with real engines: a seeded simulation and targeted cases.

mod cases;
mod check;
mod collections;
mod commands;
mod edits;
mod flash;
mod held;
mod long_values;
mod random;
mod simulation;
mod transactions;
mod wire;
mod world;
