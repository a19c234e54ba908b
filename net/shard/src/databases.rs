//! The databases that clients name by numbers.

use fulmar_engine::Database;
use fulmar_protocol::CommandError;
use fulmar_protocol::command::table::CommandId;

/// The configuration of databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Databases {
    /// Their number.
    pub count: u8,
    /// There is a cluster: clients can only name database 0, and commands on several databases are refused.
    pub is_clustered: bool,
}

impl Default for Databases {
    fn default() -> Self {
        Self {
            count: 1,
            is_clustered: false,
        }
    }
}

impl Databases {
    /// The database with this index, for a command that names it.
    ///
    /// # Errors
    /// The reply if there is no such database, or if the command is not for clusters.
    pub fn find(self, index: i32, id: CommandId) -> Result<Database, CommandError> {
        let is_of_several = matches!(id, CommandId::Move | CommandId::SwapDb);
        if self.is_clustered && (index != 0 || is_of_several) {
            return Err(CommandError::OneDatabase(id));
        }
        let found = u8::try_from(index).ok().filter(|&index| index < self.count);
        found.map(Database).ok_or(CommandError::DbIndexOutOfRange)
    }
}
