//! Starts the server again in the same process, so that a service manager notices nothing.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, io};

/// Runs the command line `words` with another number of shards. Returns only if that fails.
pub(crate) fn with_shards(words: &[OsString], shards: u16) -> io::Error {
    let mut command = Command::new(env::current_exe().unwrap_or_else(|_| (&words[0]).into()));
    let mut words = words.iter().skip(1);
    while let Some(word) = words.next() {
        if word == "--shards" {
            words.next();
        } else if !word.as_encoded_bytes().starts_with(b"--shards=") {
            command.arg(word);
        }
    }
    command.env("FULMAR_SHARDS", shards.to_string()).exec()
}
