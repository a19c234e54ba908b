//! MONITOR: clients that get the commands of all others.
//!
//! Sessions notice such clients in the same way as changed rights of their users (`access.rs`), through the
//! one flag that they check for each command. So commands are not slower while there is no monitor.

use std::fmt::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use fulmar_commands::table::{CommandId, CommandSpec, Flags};
use fulmar_engine::Database;
use fulmar_protocol::command::Argv;

use crate::client::pushes::{PushKind, Pushes};
use crate::client::registry::Registration;
use crate::host::Clocks;
use crate::locks::lock;
use crate::users::secrets::hide_secrets;

/// The rest of a command is left out once its line has this length.
const LINE_BYTES_MAX: usize = 1 << 20;

/// The clients that use MONITOR.
#[derive(Default)]
pub(crate) struct Monitors {
    are_some: AtomicBool,
    clients: Mutex<Vec<Registration>>,
}

impl Monitors {
    pub(crate) fn are_some(&self) -> bool {
        self.are_some.load(Ordering::Relaxed)
    }

    /// Adds a client; false if it was there.
    pub(crate) fn add(&self, client: &Registration) -> bool {
        let mut clients = lock(&self.clients);
        let is_new = !clients.iter().any(|one| one.id == client.id);
        if is_new {
            clients.push(client.clone());
        }
        self.are_some.store(true, Ordering::Relaxed);
        is_new
    }

    /// Removes a client; false if it was not there.
    pub(crate) fn remove(&self, client: &Registration) -> bool {
        let mut clients = lock(&self.clients);
        let place = clients.iter().position(|one| one.id == client.id);
        place.map(|place| clients.swap_remove(place));
        self.are_some.store(!clients.is_empty(), Ordering::Relaxed);
        place.is_some()
    }

    /// Sends a command of the client `from`, and its database, to all monitors.
    pub(crate) fn show(
        &self,
        pushes: &Pushes,
        clocks: &dyn Clocks,
        (database, from): (Database, &dyn std::fmt::Display),
        spec: &CommandSpec,
        argv: &Argv<'_>,
    ) {
        // Such commands can contain passwords of users.
        if spec.flags.contains(Flags::ADMIN) || spec.id == CommandId::MONITOR {
            return;
        }
        let now = clocks.unix_time();
        let (seconds, us) = (now.as_secs(), now.subsec_micros());
        let mut line = format!("+{seconds}.{us:06} [{} {from}]", database.0);
        let mut args = argv.args.to_vec();
        hide_secrets(spec.id, &mut args);
        for (index, arg) in args.iter().enumerate() {
            if line.len() >= LINE_BYTES_MAX {
                let _ = write!(line, " \"... ({} more arguments)\"", args.len() - index);
                break;
            }
            line.push_str(" \"");
            let rest = quote(arg, &mut line);
            if !rest.is_empty() {
                let _ = write!(line, "... ({} more bytes)", rest.len());
            }
            line.push('"');
        }
        line.push_str("\r\n");
        let push = pushes.message(&const { PushKind::new([""; 2]) }, line.into_bytes());
        for client in lock(&self.clients).iter() {
            pushes.send(&client.mailbox, push.clone());
        }
    }
}

/// Quotes bytes as Redis does for people. Returns those for which the line has no room.
fn quote<'b>(mut bytes: &'b [u8], out: &mut String) -> &'b [u8] {
    while out.len() < LINE_BYTES_MAX
        && let Some(&byte) = bytes.split_off_first()
    {
        match byte {
            b'\\' | b'"' => out.extend(['\\', char::from(byte)]),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            7 => out.push_str("\\a"),
            8 => out.push_str("\\b"),
            b' '..=b'~' => out.push(char::from(byte)),
            _ => write!(out, "\\x{byte:02x}").expect("a String takes any text"),
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::{LINE_BYTES_MAX, quote};

    #[test]
    fn bytes_are_quoted_as_redis_does() {
        let mut out = String::new();
        quote(b"a b\\\"\n\r\t\x07\x08\0\x7f\xff", &mut out);
        assert_eq!(out, r#"a b\\\"\n\r\t\a\b\x00\x7f\xff"#);
    }

    #[test]
    fn the_bound_holds_for_the_quoted_bytes() {
        let (bytes, mut out) = (vec![1; LINE_BYTES_MAX], String::new());
        assert_eq!(quote(&bytes, &mut out).len(), LINE_BYTES_MAX / 4 * 3);
        assert_eq!(out.len(), LINE_BYTES_MAX);
    }
}
