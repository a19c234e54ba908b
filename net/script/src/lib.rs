//! Lua scripts, as Redis 7 runs them: EVAL's language, sandbox and libraries.
//!
//! ```text
//! text -> Interpreter (compiles it once) -> execution.rs -> redis.call -> Host: executes the command
//!                                             |                            reply.rs: its reply as a Lua value
//!                                             +-> answer.rs: what the script returned, as a reply
//! ```
//!
//! The crate has no clock and no sockets: its caller executes the commands, and decides when a script is suspended
//! or ended. `sandbox` builds the global variables of scripts, `libraries` has their functions, and `lua` is the way to
//! Lua itself. Unsafe code is only in `lua`, `blocks`, `heap`, `fiber` and `lent`.

mod answer;
mod blocks;
mod declared;
mod digest;
mod execution;
mod failure;
mod fiber;
mod heap;
mod host;
mod interpreter;
mod lent;
mod libraries;
mod library;
mod lua;
mod number;
mod recording;
mod reply;
mod sandbox;
mod shebang;
mod state;
mod tokens;

pub use declared::{declares_all_keys, names_storing_command};
pub use digest::{Digest, DigestMap};
pub use host::{Host, Script};
pub use interpreter::Interpreter;
pub use library::{Function, read_library};
pub use shebang::has_no_writes_flag;
