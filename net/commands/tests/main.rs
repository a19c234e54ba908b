//! Commands by themselves. `net/node/src/tests` has them with several shards and clients.

mod acl;
mod describe;
mod errors;
#[path = "../../protocol/tests/replies/parser.rs"]
mod parser;
mod parsing;
mod persistence;
mod store;
mod streams;
mod support;
