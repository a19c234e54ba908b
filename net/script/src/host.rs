//! What the caller gives to a script: its arguments, and a way to execute commands.

use std::time::Duration;

use fulmar_shard::ValueSink;

use crate::digest::Digest;

/// What the caller provides to a running script.
pub trait Host {
    /// Executes a command. False if that must wait: the script is suspended, and asks again.
    fn call(&mut self, args: &[&[u8]], may_write: bool, reply: &mut dyn ValueSink) -> bool;

    /// Whether the script's user may execute a command; `None` if there is no such command.
    fn may_call(&mut self, args: &[&[u8]]) -> Option<bool>;

    /// Writes to the server's log; 0 is for debugging, 3 a warning.
    fn log(&mut self, level: i64, text: &str);

    /// Reserves this much memory for the script in all, until it ends; false if there is not so much. Its commands
    /// have replied with `received_bytes`.
    fn reserve(&mut self, bytes: usize, received_bytes: usize) -> bool {
        let _ = (bytes, received_bytes);
        true
    }

    /// Notes that the script holds about this much stored data, which it may go on to remove, of `received_bytes` in all.
    /// Returns the memory that the host needs by now to undo the script's writes.
    fn hold(&mut self, bytes: usize, received_bytes: usize) -> usize {
        let _ = (bytes, received_bytes);
        0
    }

    /// Whether all that the script has removed can be put back.
    fn can_undo(&self) -> bool {
        false
    }

    /// The script has ended. If it has failed for lack of memory, what it has removed is to be put back.
    fn end(&mut self, is_out_of_memory: bool) {
        let _ = is_out_of_memory;
    }

    /// The CPU time of the thread, for `os.clock`.
    fn cpu_time(&mut self) -> Duration {
        Duration::ZERO
    }

    /// Whether to suspend the script. This is asked every few microseconds.
    fn is_time_up(&mut self) -> bool {
        false
    }
}

/// A script with its arguments, as a client asks for it.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a> {
    /// The digest of its text, which must be compiled already.
    pub digest: Digest,
    /// It is a library's function, which gets its keys and arguments as parameters.
    pub is_function: bool,
    /// Its keys.
    pub keys: &'a [&'a [u8]],
    /// Its other arguments.
    pub args: &'a [&'a [u8]],
    /// Whether the client's command allows it to write.
    pub may_write: bool,
}
