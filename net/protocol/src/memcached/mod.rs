//! memcached's text, meta and binary protocols.
//!
//! ```text
//! bytes --Decoder--> ItemCommand: MCGET key verb rest --> the key's shard, on any node
//!                                                          Request::parse(verb, rest), execute, Request::encode
//! bytes <--Encoder-- one string: the reply in memcached's words <--+
//! ```
//! A reply repeats much of its request: the key, the meta flags in their order, an opaque token. So the command carries
//! the request's own words to the shard, and nothing has to be kept at the connection while another core or node executes
//! it. Only errors, and the replies of commands without a key, are put into words by the [`Encoder`].

mod binary;
mod command;
mod decoder;
mod encoder;
mod listing;
mod meta;
mod reply;
mod request;
mod stats;
mod text;

pub use command::{Access, ItemCommand, ServerCommand};
pub use decoder::{Decoded, Decoder, Limits};
pub use encoder::{Answer, Encoder, ReplyForm};
pub use listing::Listed;
pub use reply::{Facts, Outcome};
pub use request::{Action, Mode, Request, Ttl, counter_in};

/// Names the version of memcached with which clients find Fulmar compatible.
const VERSION_LINE: &str = "VERSION 1.6.27";
const VERSION: &str = VERSION_LINE.split_at("VERSION ".len()).1;
/// The longest key.
pub const KEY_BYTES_MAX: usize = 250;
