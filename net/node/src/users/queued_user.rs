//! Works out which user each command of a queue will have, before any is executed.
//!
//! In a transaction on several nodes, AUTH and ACL are executed last, but must hold for the commands behind them. This follows them
//! on a copy of the users.

use std::sync::Arc;

use fulmar_commands::acl::{User, Users};
use fulmar_commands::server::{AclCommand, ConnectionCommand};

use super::access::Access;

/// The rights of a script, if they are not those that its client had before the transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChangedRights {
    /// Those of a user that other nodes know by its name, or that may do everything.
    Of(Arc<User>),
    /// The transaction has edited them, so other nodes learn them only after it.
    Edited,
}

pub(crate) struct QueuedUser<'a> {
    access: &'a Access,
    first: &'a Arc<User>,
    /// `None` once it is deleted, or depends on what only the execution will show.
    user: Option<Arc<User>>,
    /// They are fetched when a command needs them, since that takes a lock.
    users: Option<Arc<Users>>,
    /// CONFIG SET may have changed the default user's password.
    may_have_new_password: bool,
    /// ACL SAVE may have changed the file.
    may_have_new_file: bool,
}

impl<'a> QueuedUser<'a> {
    pub(crate) fn new(first: &'a Arc<User>, access: &'a Access) -> Self {
        Self {
            access,
            first,
            user: Some(Arc::clone(first)),
            users: None,
            may_have_new_password: false,
            may_have_new_file: false,
        }
    }

    /// The user of the next command; `None` if there is none, or it can't be told.
    pub(crate) fn get(&self) -> Option<&Arc<User>> {
        self.user.as_ref()
    }

    pub(crate) fn changed_rights(&self) -> Option<ChangedRights> {
        let user = self.get().filter(|user| !user.has_rights_of(self.first))?;
        let users = self.access.users();
        let is_shared = (users.get(user.name())).is_some_and(|shared| shared.has_rights_of(user));
        Some(match is_shared || user.may_do_everything() {
            true => ChangedRights::Of(Arc::clone(user)),
            false => ChangedRights::Edited,
        })
    }

    /// Follows a command that the present user may execute.
    pub(crate) fn follow(&mut self, command: &ConnectionCommand<'_>) {
        match *command {
            ConnectionCommand::Auth { user, password } => self.log_in(user, password),
            ConnectionCommand::Hello {
                auth: Some((user, password)),
                ..
            } => self.log_in(Some(user), password),
            ConnectionCommand::Acl(AclCommand::SetUser { name, rules }) => {
                self.edit(|users| _ = users.set(name, rules));
            }
            ConnectionCommand::Acl(AclCommand::DelUser { names }) => self.edit(|users| {
                if !names.contains(&users.default_user().name()) {
                    names.iter().for_each(|name| _ = users.delete(name));
                }
            }),
            ConnectionCommand::Acl(AclCommand::Load) if self.may_have_new_file => self.user = None,
            ConnectionCommand::Acl(AclCommand::Load) => {
                if let Ok(loaded) = self.access.users_of_file() {
                    self.edit(|users| *users = loaded);
                }
            }
            ConnectionCommand::Acl(AclCommand::Save) => self.may_have_new_file = true,
            ConnectionCommand::ConfigSet { pairs } => {
                self.may_have_new_password |=
                    (pairs.iter().step_by(2)).any(|name| name.eq_ignore_ascii_case(b"requirepass"));
            }
            _ => {}
        }
    }

    fn log_in(&mut self, name: Option<&[u8]>, password: &[u8]) {
        let users = self.users.get_or_insert_with(|| self.access.users());
        let default = users.default_user();
        let wanted = name.unwrap_or_else(|| default.name());
        if self.may_have_new_password && wanted == default.name() {
            // Only the default user stays the same whether it succeeds or not.
            self.user.take_if(|user| user.name() != wanted);
        } else if (name.is_some() || !default.takes_any_password())
            && let (Some(user), Some(new)) = (&mut self.user, users.authenticate(wanted, password))
        {
            *user = Arc::clone(new);
        }
    }

    fn edit(&mut self, change: impl FnOnce(&mut Users)) {
        let users = Arc::make_mut(self.users.get_or_insert_with(|| self.access.users()));
        change(users);
        self.user = self.user.take().and_then(|before| {
            let after = users.get(before.name())?;
            after.is_same(&before).then(|| Arc::clone(after))
        });
    }
}
