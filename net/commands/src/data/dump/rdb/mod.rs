//! Redis's RDB files, read as payloads of RESTORE and written from those of DUMP.
//!
//! ```text
//! file    "REDIS0012" or "VALKEY080" | marks and keys | END | CRC-64
//! key     form | key | value as in a payload
//! ```
//! A mark selects a database, gives the next key a deadline, or has a function library or something to pass over.

mod commands;
mod input;
mod reader;
mod values;
mod writer;

use std::io;

pub use self::commands::{as_commands, last_deadline, needs_commands};
pub use self::reader::{read, read_libraries, read_payload};
pub use self::values::{is_stream, is_string, is_timed_hash};
pub use self::writer::{Dialect, Writer, Written};
pub use super::payload::seal_joined;
pub use super::range_step::{NO_PART, RANGE_IS_LATE, READ_GIVEN_UP};

const IDLE_TIME: u8 = 248;
const DEADLINE_MS: u8 = 252;
const DATABASE: u8 = 254;
const END: u8 = 255;
/// Valkey's versions begin here.
const VALKEY_VERSION: u16 = 80;

/// A key, without its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The number of its database.
    pub database: u64,
    /// Its name.
    pub key: Vec<u8>,
    /// In Unix milliseconds.
    pub deadline: Option<i64>,
    /// For how long it has not been used, if that is known.
    pub idle_seconds: Option<u64>,
}

/// What a file has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A key. Its value follows.
    Key(&'a Entry),
    /// A payload for RESTORE. If the same key has more, they are for RESTORE's option APPEND.
    Part(&'a [u8]),
    /// In place of a value: the name of its type, which Fulmar does not have.
    Lacking(&'a str),
    /// The text of a function library.
    Library(&'a [u8]),
    /// The database that is selected in the writes that follow the file, until they select another.
    StreamDatabase(u64),
}

/// Why a file can't be read.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say what they mean")]
pub enum Damage {
    #[error("it is not an RDB file of Redis or Valkey")]
    Foreign,
    #[error("it is compressed, but not by gzip; unpack it first")]
    Compressed,
    #[error("it ends too early, or claims more bytes than it has, at byte {0}")]
    Truncated(u64),
    #[error("it is damaged at byte {0}")]
    At(u64),
    #[error(
        "it has type {form} at byte {offset}: it is damaged, or from a newer server than this release knows"
    )]
    Unknown { form: u8, offset: u64 },
    #[error("its checksum is wrong")]
    Checksum,
    #[error("it can't be read: {0}")]
    Unreadable(#[from] io::Error),
}
