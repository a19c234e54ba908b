//! Commands for other nodes.
//!
//! ```text
//! remote_nodes.rs       a core's access to the other nodes
//! forwards.rs           forwarded commands, their retries and replies; frames.rs: their encoding
//! node_request.rs       what nodes ask of each other
//! patience.rs           how long a client may still wait
//! reply_need.rs         the memory for a pop's long reply
//! reply_window.rs       how many writes of a client may await long replies
//! gather.rs             commands that several nodes execute in parts
//! transaction_codec.rs  a transaction as one command
//! ```

pub(crate) mod forwards;
pub(crate) mod frames;
pub(crate) mod gather;
pub(crate) mod lateness;
pub(crate) mod node_request;
pub(crate) mod patience;
pub(crate) mod remote_nodes;
pub(crate) mod reply_need;
pub(crate) mod reply_window;
pub(crate) mod short_replies;
pub(crate) mod transaction_codec;
