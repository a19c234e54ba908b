//! The databases that clients name by numbers.

use fulmar_engine::Database;
use fulmar_protocol::CommandError;

/// The configuration of databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Databases {
    /// Their number.
    pub count: u8,
    /// The keys are spread over a cluster: clients can only name database 0, and commands on several databases are refused.
    pub is_spread: bool,
}

impl Default for Databases {
    fn default() -> Self {
        Self {
            count: 1,
            is_spread: false,
        }
    }
}

impl Databases {
    /// The database with this index. `purpose` names its use in an error.
    ///
    /// # Errors
    /// The reply if there is no such database.
    pub fn find(self, index: i32, purpose: &'static str) -> Result<Database, CommandError> {
        if self.is_spread && index != 0 {
            return Err(CommandError::OneDatabase(purpose));
        }
        let found = u8::try_from(index).ok().filter(|&index| index < self.count);
        found.map(Database).ok_or(CommandError::DbIndexOutOfRange)
    }

    /// The same for a command that makes no sense with one database.
    ///
    /// # Errors
    /// The reply if there is no such database, or if the keys are spread.
    pub fn find_other(self, index: i32, purpose: &'static str) -> Result<Database, CommandError> {
        self.find(if self.is_spread { 1 } else { index }, purpose)
    }
}
