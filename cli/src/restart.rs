//! Starts the server again in the same process, so that a service manager notices nothing.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, io};

use crate::settings::is_pipe;

/// False if a flag or variable names a pipe, such as `<(command)`. It would be empty at the next start.
pub(crate) fn is_possible(words: &[OsString]) -> bool {
    let variables = env::vars_os().filter(|(name, _)| name.as_bytes().starts_with(b"FULMAR_"));
    let mut words = (words.iter().cloned()).chain(variables.map(|(_, value)| value));
    !words.any(|word| {
        let mut parts = word.as_bytes().splitn(2, |&byte| byte == b'=');
        parts.any(|part| is_pipe(Path::new(OsStr::from_bytes(part))))
    })
}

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
