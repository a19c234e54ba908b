//! All users of a server.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::selector::has_spaces;
use super::user::{CONFIGURED, Password, RuleError, User};
use fulmar_protocol::command::CommandError;

/// The user that every connection begins as. It is always there.
pub(super) const DEFAULT: &[u8] = b"default";

/// The users of a server, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    by_name: BTreeMap<Box<[u8]>, Arc<User>>,
    /// The number of the next new user.
    next_number: u64,
}

/// The password in a node's configuration. CONFIG SET does not change it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Configured {
    /// Lines for other nodes have a mark in its place.
    pub at_start: Option<Password>,
    /// When the configuration was last read.
    pub latest: Option<Password>,
}

/// What is wrong with a line of a user file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError {
    /// The line, the first one being 1.
    pub line: usize,
    /// What is wrong, in Redis's words.
    pub text: String,
}

impl Default for Users {
    /// The default user alone, which may do everything without a password.
    fn default() -> Self {
        let user = Arc::new(User::default_user(0));
        Self {
            by_name: BTreeMap::from([(DEFAULT.into(), user)]),
            next_number: 1,
        }
    }
}

impl Users {
    /// The user with this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// The user that every connection begins as.
    ///
    /// # Panics
    /// Never: it can't be deleted.
    pub fn default_user(&self) -> &Arc<User> {
        self.get(DEFAULT).expect("it can't be deleted")
    }

    /// The user with this name and password.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        self.get(name).filter(|user| user.accepts(password))
    }

    /// All users, by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// ACL SETUSER: makes or changes a user by rules.
    ///
    /// # Errors
    /// The reply. Nothing has changed then.
    pub fn set(&mut self, name: &[u8], rules: &[&[u8]]) -> Result<(), CommandError> {
        if has_spaces(name) {
            return Err(CommandError::AclUserName);
        }
        let mut user = match self.get(name) {
            Some(user) => User::clone(user),
            None => User::new(name, self.next_number),
        };
        for rule in merge_selectors(rules).map_err(CommandError::acl_parenthesis)? {
            let taken = user.set(&rule);
            taken.map_err(|error| CommandError::acl_rule(&rule, &error.to_string()))?;
        }
        self.insert(user);
        Ok(())
    }

    /// Gives the default user this password and no other; with `None` it needs none.
    pub fn set_default_password(&mut self, password: Option<Password>) {
        let mut user = User::clone(self.default_user());
        user.set_only_password(password);
        self.insert(user);
    }

    /// Adds a password to the default user.
    pub fn add_default_password(&mut self, password: Password) {
        let mut user = User::clone(self.default_user());
        user.add_password(password);
        self.insert(user);
    }

    /// Takes a password from the default user, if it has that one.
    pub fn remove_default_password(&mut self, password: Password) {
        let mut user = User::clone(self.default_user());
        let _ = user.remove_password(password);
        self.insert(user);
    }

    /// Makes the user with this name the same as in `other`, also if it is missing there.
    pub fn take_from(&mut self, other: &Self, name: &[u8]) {
        match other.get(name) {
            Some(user) => self.insert(User::clone(user)),
            None => _ = self.delete(name),
        }
    }

    /// Removes a user; false if there is none.
    pub fn delete(&mut self, name: &[u8]) -> bool {
        name != DEFAULT && self.by_name.remove(name).is_some()
    }

    /// A user as a line for other nodes; `configured` is the password of this node's configuration.
    /// It `is_replaced` if it is valid only because this node has restarted with it.
    pub fn shared_line(
        &self,
        name: &[u8],
        configured: Option<Password>,
        is_replaced: bool,
    ) -> Option<Vec<u8>> {
        let user = self.get(name)?;
        Some(match name {
            DEFAULT => user.shared_line(configured, is_replaced),
            _ => user.line(),
        })
    }

    /// Whether a [line](Self::shared_line) makes this configured password valid.
    pub fn line_grants(line: &[u8], configured: Password) -> bool {
        line.split(|&byte| byte == b' ').any(|rule| {
            rule.strip_prefix(b"#") == Some(configured.hash().as_bytes())
                || (rule.strip_prefix(CONFIGURED)).is_some_and(|other| !other.is_empty())
        })
    }

    /// The rules of a [line](Self::shared_line), each with its plain form if it lets somebody log in: `on`, `nopass` or `#HASH`.
    pub fn line_logins(line: &[u8]) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let words = line.split(|&byte| byte == b' ').enumerate();
        words.map(|(position, word)| {
            let rule = word.strip_prefix(CONFIGURED).unwrap_or(word);
            let is_login = position > 1 && matches!(rule, b"on" | b"nopass" | [b'#', ..]);
            (word, is_login.then_some(rule))
        })
    }

    /// Applies a [line](Self::shared_line) of another node. Commands that only that node knows are ignored.
    pub fn adopt(&mut self, line: &[u8], configured: Configured) {
        let mut words = line.split(|&byte| byte == b' ').skip(1);
        let Some(name) = words.next() else {
            return;
        };
        let known = self.get(name).cloned();
        let number = known
            .as_ref()
            .map_or(self.next_number, |user| user.number());
        let mut user = User::new(name, number);
        let rules: Vec<&[u8]> = words.collect();
        let is_valid = |own: &Password| self.default_user().passwords().contains(own);
        for rule in merge_selectors(&rules).unwrap_or_default() {
            let (rule, own) = match rule.strip_prefix(CONFIGURED) {
                // A node without a password does not open the others.
                Some(other @ b"nopass") => (other, configured.latest),
                // If another password has replaced this node's, that must not come back.
                Some(other) => (other, configured.at_start.filter(is_valid)),
                None => (&rule[..], None),
            };
            match own {
                Some(password) => user.add_password(password),
                None => _ = user.set(rule),
            }
        }
        // Without a common password it may have been deleted and made again. Then connections of the old user
        // must not count as the new one's.
        if known.is_some_and(|known| name != DEFAULT && !known.shares_password(&user)) {
            user.renumber(self.next_number);
        }
        self.insert(user);
    }

    fn insert(&mut self, user: User) {
        self.next_number = self.next_number.max(user.number() + 1);
        self.by_name.insert(user.name().into(), Arc::new(user));
    }

    /// Replaces these users by those of a file. A user whose name is in both stays the same one.
    ///
    /// # Errors
    /// All that is wrong with the file. Nothing has changed then.
    pub fn load(&mut self, file: &[u8]) -> Result<(), Vec<FileError>> {
        let text = file.strip_prefix(b"\xef\xbb\xbf").unwrap_or(file);
        let mut loaded = Self {
            next_number: self.next_number,
            ..Self::default()
        };
        let mut names = Vec::new();
        let mut errors = Vec::new();
        for (line, text) in (1..).zip(text.split(|&byte| byte == b'\n')) {
            let mut words = text.trim_ascii().split(|&byte| byte == b' ');
            let keyword = words.next().unwrap_or_default();
            if keyword.is_empty() || keyword.starts_with(b"#") {
                continue;
            }
            let mut refuse = |text| errors.push(FileError { line, text });
            let Some(name) = words.next().filter(|_| keyword == b"user") else {
                refuse(
                    match text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
                        true => "is UTF-16; save the file as UTF-8".to_owned(),
                        false => {
                            "should start with user keyword followed by the username".to_owned()
                        }
                    },
                );
                continue;
            };
            let shown = String::from_utf8_lossy(name);
            if has_spaces(name) {
                refuse(format!("username '{shown}' contains invalid characters"));
                continue;
            }
            if names.contains(&name) {
                refuse(format!("Duplicate user '{shown}' found"));
                continue;
            }
            names.push(name);
            let number = match self.get(name) {
                Some(user) => user.number(),
                None => loaded.next_number,
            };
            let mut user = User::new(name, number);
            let rules: Vec<&[u8]> = words.collect();
            let Ok(rules) = merge_selectors(&rules) else {
                refuse("Unmatched parenthesis in selector definition".to_owned());
                continue;
            };
            let mut is_first = true;
            for rule in rules {
                match user.set(rule.trim_ascii()) {
                    Ok(()) => {}
                    // Other rules are not quoted: they may be passwords.
                    Err(error @ RuleError::Unknown) => {
                        let rule = String::from_utf8_lossy(&rule);
                        refuse(format!("Error in applying operation '{rule}': {error}"));
                    }
                    // Errors after the first one may follow from it.
                    Err(error) if std::mem::take(&mut is_first) => refuse(error.to_string()),
                    Err(_) => {}
                }
            }
            loaded.insert(user);
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        *self = loaded;
        Ok(())
    }

    /// All users, as the text of a file.
    pub fn to_file(&self) -> Vec<u8> {
        let lines = self.iter().map(|user| [&*user.line(), b"\n"].concat());
        lines.collect::<Vec<_>>().concat()
    }
}

/// Joins the arguments of each selector in parentheses into one rule: `(+get`, `~a)`.
///
/// # Errors
/// The beginning of a selector that is not closed.
fn merge_selectors<'r>(rules: &[&'r [u8]]) -> Result<Vec<Vec<u8>>, &'r [u8]> {
    let mut merged: Vec<Vec<u8>> = Vec::new();
    let mut begun: Option<&[u8]> = None;
    for rule in rules {
        let begins = rule.first() == Some(&b'(') && rule.last() != Some(&b')');
        match (begun, merged.last_mut()) {
            // Redis forgets the selector that was not closed.
            (Some(_), Some(selector)) if begins => *selector = rule.to_vec(),
            (Some(_), Some(selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(rule);
            }
            _ => merged.push(rule.to_vec()),
        }
        if begins {
            begun = Some(rule);
        } else if rule.last() == Some(&b')') {
            begun = None;
        }
    }
    match begun {
        Some(begun) => Err(begun),
        None => Ok(merged),
    }
}
