//! Several shards together: their memory, and replication between them.

mod memory;
mod replication;
