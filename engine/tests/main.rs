//! The engine through its public interface.

mod collections;
mod compression;
mod flash;
mod memory_limit;
mod operations;
mod recency;
mod shares;
