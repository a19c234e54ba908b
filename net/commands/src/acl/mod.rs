//! Access control: users and their rights, in the rule language of Redis 7.
//!
//! ```text
//! users.rs      all users: lookup by name, changes, user files
//! user.rs       one user: its passwords and its selectors, any of which can allow a command
//! selector.rs   a set of rights: commands, keys, channels
//! commands.rs   the commands of a selector, as bits
//! catalogue.rs  all commands that rules can name, also those that only Redis has
//! credentials.rs  the user of an HTTP request
//! ```

mod catalogue;
mod commands;
mod credentials;
mod rate;
mod selector;
mod user;
mod users;

pub use catalogue::{CATEGORIES, commands_in};
pub use credentials::Credentials;
pub use fulmar_protocol::command::Denied;
pub use user::{Password, RuleError, User};
pub use users::{Configured, FileError, Users};
