//! The binaries as real processes. The black-box checks in `clients/` have their own runner.

mod client_library;
mod cluster;
mod command_line;
mod loadgen;
mod nodes;
