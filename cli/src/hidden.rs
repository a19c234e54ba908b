//! Hides secrets from the process list.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;

/// The index of the arguments' address in `/proc/PID/stat`, counted from the field after the process name.
const ARGUMENTS_FIELD: usize = 45;

/// Overwrites the values of these flags, and the users and passwords in URLs, where `ps` reads them.
///
/// # Errors
/// The kernel does not allow a process to write to its own memory through /proc.
pub fn hide_arguments(flags: &[&str]) -> io::Result<()> {
    let arguments = fs::read("/proc/self/cmdline")?;
    let mut secrets = Vec::new();
    let (mut at, mut is_value) = (0, false);
    for argument in arguments.split(|&byte| byte == 0) {
        let name = argument
            .split(|&byte| byte == b'=')
            .next()
            .unwrap_or_default();
        let is_flag = flags.iter().any(|flag| name == flag.as_bytes());
        if is_value {
            secrets.push((at, argument.len()));
        } else if is_flag && name.len() < argument.len() {
            secrets.push((at + name.len() + 1, argument.len() - name.len() - 1));
        } else if let Some(scheme) = argument.windows(3).position(|bytes| bytes == b"://")
            && let Some(length) = argument[scheme + 3..]
                .iter()
                .rposition(|&byte| byte == b'@')
        {
            secrets.push((at + scheme + 3, length));
        }
        is_value = is_flag && name.len() == argument.len();
        at += argument.len() + 1;
    }
    if secrets.is_empty() {
        return Ok(());
    }
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit(')').next().unwrap_or_default();
    let start = fields.split_whitespace().nth(ARGUMENTS_FIELD);
    let start: u64 = start
        .and_then(|start| start.parse().ok())
        .ok_or(io::ErrorKind::InvalidData)?;
    let memory = OpenOptions::new().write(true).open("/proc/self/mem")?;
    for (at, length) in secrets {
        memory.write_all_at(&vec![b'*'; length], start + at as u64)?;
    }
    Ok(())
}
