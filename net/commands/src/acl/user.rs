//! One user: how it authenticates, and what it may do.

use std::fmt;

use fulmar_engine::Time;
use fulmar_protocol::command::number::{parse_hex, parse_size};
use fulmar_protocol::resp::words;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::Denied;
use super::rate::Rate;
use super::selector::Selector;
use crate::table::CommandSpec;

/// A password: only its SHA-256 is kept, and compared in constant time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Password([u8; 32]);

impl Password {
    /// The password with this text.
    pub fn new(text: &[u8]) -> Self {
        Self(Sha256::digest(text).into())
    }

    /// Whether `text` is this password.
    pub fn is(&self, text: &[u8]) -> bool {
        self.0.ct_eq(&Self::new(text).0).into()
    }

    /// Reads what [`hash`](Self::hash) writes.
    pub fn from_hash(text: &[u8]) -> Option<Self> {
        let is_small = !text.iter().any(u8::is_ascii_uppercase);
        parse_hex(text).filter(|_| is_small).map(Self)
    }

    /// Its hash in hexadecimal digits.
    pub fn hash(&self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

/// Marks the password from a node's configuration in a line for other nodes.
pub(super) const CONFIGURED: &[u8] = b"configured:";

/// The names of a user's rates in its rules.
const RATES: [&str; 2] = ["commands-per-second", "bytes-per-second"];

/// What is wrong with a rule, in Redis's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum RuleError {
    #[error("Unknown command or category name in ACL")]
    Unknown,
    #[error("Syntax error")]
    Syntax,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
         effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    KeysAreAll,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any \
         effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    ChannelsAreAll,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    PasswordHash,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    #[error("A rate is a whole number, such as 5000 or 10mb, or 0 for no limit")]
    Rate,
}

/// How thoroughly Redis checks the payload of RESTORE. It changes nothing here, but is written back with the
/// other rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sanitize {
    Skip,
    Always,
}

/// A user with its passwords and rights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: Box<[u8]>,
    /// Distinguishes it from a later user with the same name.
    number: u64,
    is_on: bool,
    /// `nopass`: any password is accepted.
    takes_any: bool,
    sanitize: Option<Sanitize>,
    passwords: Vec<Password>,
    /// In the order of [`RATES`].
    rates: [Option<Rate>; 2],
    root: Selector,
    selectors: Vec<Selector>,
}

impl User {
    /// The default user before any rule: it may do everything.
    pub(super) fn default_user(number: u64) -> Self {
        Self {
            is_on: true,
            takes_any: true,
            root: Selector::EVERYTHING,
            ..Self::new(super::users::DEFAULT, number)
        }
    }

    /// A new user, which may do nothing yet.
    pub(super) fn new(name: &[u8], number: u64) -> Self {
        Self {
            name: name.into(),
            number,
            is_on: false,
            takes_any: false,
            sanitize: None,
            passwords: Vec::new(),
            rates: [None, None],
            root: Selector::NOTHING,
            selectors: Vec::new(),
        }
    }

    /// About its memory, with its entry in a list of users.
    pub fn heap_bytes(&self) -> usize {
        let selectors = self.selectors.iter().chain([&self.root]);
        size_of::<Self>()
            + 2 * self.name.len()
            + size_of_val(&self.passwords[..])
            + size_of_val(&self.selectors[..])
            + selectors.map(Selector::heap_bytes).sum::<usize>()
    }

    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether it is the same user, though its rules may have changed.
    pub fn is_same(&self, other: &Self) -> bool {
        self.number == other.number
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Makes it another user with the same name.
    pub(super) fn renumber(&mut self, number: u64) {
        self.number = number;
    }

    /// Whether clients can authenticate as this user without a password.
    pub fn is_open(&self) -> bool {
        self.is_on && self.takes_any
    }

    /// Whether the user is enabled.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether it needs no password; it may be disabled all the same.
    pub fn takes_any_password(&self) -> bool {
        self.takes_any
    }

    /// Whether this password authenticates clients as this user.
    pub fn accepts(&self, password: &[u8]) -> bool {
        let is_right = |one: &Password| one.is(password);
        self.is_on && (self.takes_any || self.passwords.iter().any(is_right))
    }

    /// Whether it may do everything.
    pub fn may_do_everything(&self) -> bool {
        self.root.allows_everything()
    }

    /// Whether it has the same rules for commands, keys and channels as `other`.
    pub fn has_rights_of(&self, other: &Self) -> bool {
        self.root == other.root && self.selectors == other.selectors
    }

    /// Whether it may execute a command with these arguments, whose number must have been checked.
    ///
    /// # Errors
    /// What is not allowed: the greatest of its selectors' reasons.
    pub fn check(&self, spec: &CommandSpec, args: &[&[u8]]) -> Result<(), Denied> {
        let mut furthest = Denied::Command;
        for selector in std::iter::once(&self.root).chain(&self.selectors) {
            match selector.check(spec, args) {
                Ok(()) => return Ok(()),
                Err(denied) => furthest = furthest.max(denied),
            }
        }
        Err(furthest)
    }

    /// Whether it may execute this command.
    pub fn may(&self, args: &[&[u8]]) -> bool {
        self.may_do_everything()
            || crate::table::lookup(args).is_ok_and(|spec| self.check(spec, args).is_ok())
    }

    /// Whether it may read a key, with whichever command.
    pub fn may_read(&self, key: &[u8]) -> bool {
        std::iter::once(&self.root)
            .chain(&self.selectors)
            .any(|selector| selector.allows_reading(key))
    }

    /// Whether it may store a long value under a key, with whichever command.
    pub fn may_store(&self, key: &[u8]) -> bool {
        let mut selectors = std::iter::once(&self.root).chain(&self.selectors);
        self.may_do_everything() || selectors.any(|selector| selector.allows_storing(key))
    }

    /// The patterns of the keys that it may delete.
    pub fn deletable(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.root)
            .chain(&self.selectors)
            .flat_map(Selector::deletable)
    }

    /// Whether it may subscribe to a channel, or to a pattern of channels.
    pub fn may_hear(&self, name: &[u8], is_pattern: bool) -> bool {
        let mut selectors = std::iter::once(&self.root).chain(&self.selectors);
        selectors.any(|selector| selector.allows_channel(name, is_pattern))
    }

    /// Each key that it may use begins with one of these.
    pub fn key_prefixes(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.root)
            .chain(&self.selectors)
            .flat_map(Selector::key_prefixes)
    }

    /// Its limits for each second, by their names.
    pub fn rates(&self) -> impl Iterator<Item = (&'static str, u64)> {
        RATES
            .into_iter()
            .zip(&self.rates)
            .filter_map(|(name, rate)| Some((name, rate.as_ref()?.per_second.get())))
    }

    /// Whether it has any.
    pub fn has_rates(&self) -> bool {
        self.rates().next().is_some()
    }

    /// Counts commands and bytes towards its rates, and returns when it is their turn.
    pub fn charge(&self, commands_count: usize, bytes: usize, now: Time) -> Time {
        let turns = self
            .rates
            .iter()
            .zip([commands_count, bytes])
            .filter_map(|(rate, amount)| Some(rate.as_ref()?.charge(amount, now)));
        turns.fold(now, Time::max)
    }

    /// Applies a rule. After an error nothing has changed.
    pub(super) fn set(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        let mut halves = rule.splitn(2, |&byte| byte == b'=');
        let place = halves.next().and_then(|name| {
            RATES
                .iter()
                .position(|one| name.eq_ignore_ascii_case(one.as_bytes()))
        });
        if let Some(place) = place {
            self.rates[place] =
                Rate::new(halves.next().and_then(parse_size).ok_or(RuleError::Rate)?);
            return Ok(());
        }
        match rule {
            [] => {}
            _ if is("on") => self.is_on = true,
            _ if is("off") => self.is_on = false,
            _ if is("nopass") => {
                self.takes_any = true;
                self.passwords.clear();
            }
            _ if is("resetpass") => {
                self.takes_any = false;
                self.passwords.clear();
            }
            _ if is("skip-sanitize-payload") => self.sanitize = Some(Sanitize::Skip),
            _ if is("sanitize-payload") => self.sanitize = Some(Sanitize::Always),
            _ if is("clearselectors") => self.selectors.clear(),
            _ if is("reset") => {
                *self = Self {
                    sanitize: Some(Sanitize::Always),
                    ..Self::new(&self.name, self.number)
                };
            }
            [b'>', text @ ..] => self.add_password(Password::new(text)),
            [b'#', hash @ ..] => {
                self.add_password(Password::from_hash(hash).ok_or(RuleError::PasswordHash)?);
            }
            [b'<', text @ ..] => self.remove_password(Password::new(text))?,
            [b'!', hash @ ..] => {
                self.remove_password(Password::from_hash(hash).ok_or(RuleError::PasswordHash)?)?;
            }
            [b'(', rules @ .., b')'] => {
                let mut selector = Selector::NOTHING;
                // Like Redis, this ignores all rules if a quote is not closed.
                for rule in words(rules).unwrap_or_default() {
                    selector.set(&rule)?;
                }
                self.selectors.push(selector);
            }
            _ => self.root.set(rule)?,
        }
        Ok(())
    }

    /// Applies `requirepass`: this password alone, or no password needed.
    pub(super) fn set_only_password(&mut self, password: Option<Password>) {
        self.takes_any = password.is_none();
        self.passwords = password.into_iter().collect();
    }

    /// The default user's [line](Self::line) for other nodes. Each of these may have a password of its own in
    /// its configuration, so that of this node is marked, and the others put theirs in its place.
    ///
    /// If that password `is_replaced` by the user's other ones, the mark stays empty, so that no node gains it.
    pub(super) fn shared_line(&self, configured: Option<Password>, is_replaced: bool) -> Vec<u8> {
        let mut shown = self.clone();
        let marked = match configured {
            Some(own) => shown.remove_password(own).is_ok().then(|| {
                match is_replaced && !shown.passwords.is_empty() {
                    true => String::new(),
                    false => format!("#{}", own.hash()),
                }
            }),
            None => std::mem::take(&mut shown.takes_any).then(|| "nopass".to_owned()),
        };
        let mut line = shown.line();
        if let Some(rule) = marked {
            line.extend_from_slice(&[b" ", CONFIGURED, rule.as_bytes()].concat());
        }
        line
    }

    /// Whether the two have a password in common.
    pub(super) fn shares_password(&self, other: &Self) -> bool {
        let shared = |one| other.passwords.contains(one);
        self.takes_any || other.takes_any || self.passwords.iter().any(shared)
    }

    /// Whether the old user had some way to log in, and all of them still work.
    pub fn keeps_passwords_of(&self, old: &Self) -> bool {
        let is_kept = |one| self.passwords.contains(one);
        self.is_on()
            && match old.takes_any {
                true => self.takes_any,
                false => !old.passwords.is_empty() && old.passwords.iter().all(is_kept),
            }
    }

    pub(super) fn add_password(&mut self, password: Password) {
        self.takes_any = false;
        if !self.passwords.contains(&password) {
            self.passwords.push(password);
        }
    }

    pub(super) fn remove_password(&mut self, password: Password) -> Result<(), RuleError> {
        let place = self.passwords.iter().position(|one| *one == password);
        self.passwords
            .remove(place.ok_or(RuleError::NoSuchPassword)?);
        Ok(())
    }

    // --- as text ---

    /// Its flags, by Redis's names.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_on { "on" } else { "off" }];
        flags.extend(self.takes_any.then_some("nopass"));
        flags.extend(self.sanitize.map(|sanitize| match sanitize {
            Sanitize::Skip => "skip-sanitize-payload",
            Sanitize::Always => "sanitize-payload",
        }));
        flags
    }

    /// Its passwords.
    pub fn passwords(&self) -> &[Password] {
        &self.passwords
    }

    /// The rules on commands, keys and channels: first those of the user itself, then of each further
    /// selector.
    pub fn selectors(&self) -> impl ExactSizeIterator<Item = [Vec<u8>; 3]> {
        let all: Vec<&Selector> = std::iter::once(&self.root).chain(&self.selectors).collect();
        all.into_iter().map(|selector| {
            [
                selector.describe_commands(),
                selector.describe_keys(),
                selector.describe_channels(),
            ]
        })
    }

    /// The user as a line of a user file, without the line break.
    pub fn line(&self) -> Vec<u8> {
        let mut words = vec![b"user".to_vec(), self.name.to_vec()];
        words.extend(self.flags().into_iter().map(Into::into));
        let hashes = self.passwords.iter().map(|one| format!("#{}", one.hash()));
        words.extend(hashes.map(String::into_bytes));
        words.extend(
            self.rates()
                .map(|(name, rate)| format!("{name}={rate}").into_bytes()),
        );
        words.push(self.root.describe());
        words.extend(self.selectors.iter().map(|selector| {
            let rules = selector.describe();
            let rules = Vec::from_iter(rules.split(|&byte| byte == b' ').map(quoted_if_needed));
            [b"(", &*rules.join(&b' '), b")"].concat()
        }));
        words.join(&b' ')
    }
}

/// A selector's rule as it reads back: a `)` at its end would close the selector, and a quote in it would begin a string.
fn quoted_if_needed(rule: &[u8]) -> Vec<u8> {
    match rule.ends_with(b")") || rule.iter().any(|byte| b"'\"".contains(byte)) {
        true => format!("\"{}\"", rule.escape_ascii()).into_bytes(),
        false => rule.to_vec(),
    }
}
