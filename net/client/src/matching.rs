//! Deletes keys by a pattern.

use crate::client::Client;
use crate::command::{Command, Kind};
use crate::commands::integer;
use crate::error::Result;

/// The keys that one command looks at. Other calls wait behind it on their shared connection.
const PART_KEYS: i64 = 50_000;
/// A part is at least one range.
const PARTS_MAX: i64 = 2_048;

impl Client {
    /// Deletes the keys of all nodes that match a pattern, such as `user:*:cart`, and returns their number.
    /// Afterwards none is left that matched before. Keys that the user may not delete stay.
    ///
    /// It takes many commands, each within the [time-out](crate::Options::timeout).
    ///
    /// # Errors
    /// A command has failed, so some keys may be left. It is safe to call this again.
    pub async fn delete_matching(&self, pattern: impl AsRef<[u8]>) -> Result<u64> {
        let keys_count = integer(self.command(Command::read("DBSIZE")).await?, Kind::Read)?;
        let (parts_count, mut count) = ((keys_count / PART_KEYS).clamp(1, PARTS_MAX), 0);
        for part in 0..parts_count {
            let command = Command::idempotent_write("DELMATCH").arg(&pattern);
            let reply = self
                .command(command.arg("PART").integer(part).integer(parts_count))
                .await?;
            count += integer(reply, Kind::IdempotentWrite)?.unsigned_abs();
        }
        Ok(count)
    }
}
