//! A set of rights: some commands, on some keys and channels.

use super::commands::Commands;
use super::user::RuleError;
use crate::table::{COMMANDS, CommandId, CommandSpec};
use fulmar_protocol::command::{Denied, glob};

/// How a command uses a key, and what a pattern allows, as bits.
const READ: u8 = 1;
const WRITE: u8 = 2;
/// What a pattern takes beside its text: its place in a list, and the allocator's part.
const WORD_BYTES: usize = 56;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selector {
    commands: Commands,
    keys: Patterns,
    channels: Patterns,
}

/// Patterns with the access that each allows, or everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Patterns {
    are_all: bool,
    list: Vec<(Box<[u8]>, u8)>,
}

impl Patterns {
    const ALL: Self = Self {
        are_all: true,
        list: Vec::new(),
    };

    fn add(&mut self, pattern: &[u8], allows: u8) -> Result<(), RuleError> {
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        match self.list.iter_mut().find(|(one, _)| **one == *pattern) {
            Some((_, allowed)) => *allowed |= allows,
            None => self.list.push((pattern.into(), allows)),
        }
        Ok(())
    }

    /// The patterns as rules: `all`, or each pattern behind the sign for its access.
    fn describe(&self, all: &str, sign: impl Fn(u8) -> &'static str) -> Vec<u8> {
        if self.are_all {
            return all.into();
        }
        let patterns = self.list.iter();
        let rules = patterns.map(|(pattern, allows)| [sign(*allows).as_bytes(), pattern].concat());
        rules.collect::<Vec<_>>().join(&b' ')
    }

    fn allow(&self, text: &[u8], needs: u8) -> bool {
        let is_enough = |&&(_, allows): &&(Box<[u8]>, u8)| allows & needs == needs;
        self.are_all || { self.list.iter().filter(is_enough) }
            .any(|(pattern, _)| glob::is_match(pattern, text))
    }
}

impl Selector {
    pub(super) const NOTHING: Self = Self {
        commands: Commands::NONE,
        keys: Patterns {
            are_all: false,
            list: Vec::new(),
        },
        channels: Patterns {
            are_all: false,
            list: Vec::new(),
        },
    };

    pub(super) const EVERYTHING: Self = Self {
        commands: Commands::ALL,
        keys: Patterns::ALL,
        channels: Patterns::ALL,
    };

    /// About its memory beside itself.
    pub(super) fn heap_bytes(&self) -> usize {
        let patterns = self.keys.list.iter().chain(&self.channels.list);
        let words = (patterns.map(|(pattern, _)| &**pattern)).chain(self.commands.first_args());
        words.map(|word| word.len() + WORD_BYTES).sum()
    }

    /// Whether it forbids nothing.
    pub(super) fn allows_everything(&self) -> bool {
        self.commands == Commands::ALL && self.keys.are_all && self.channels.are_all
    }

    /// Whether a command may be executed with these arguments.
    pub(super) fn check(&self, spec: &CommandSpec, args: &[&[u8]]) -> Result<(), Denied> {
        if !self.commands.allow(spec, args) {
            return Err(Denied::Command);
        }
        // Its sender chooses the patterns of the keys that it deletes.
        if spec.id == CommandId::CLUSTER_DELSTEP && !self.deletable().any(|one| one == b"*") {
            return Err(Denied::Key(2));
        }
        if !self.keys.are_all {
            let reads_all =
                |(pattern, rights): &(Box<[u8]>, u8)| **pattern == *b"*" && rights & READ != 0;
            if spec.has_other_keys(args) && !self.keys.list.iter().any(reads_all) {
                return Err(Denied::Key(1));
            }
            for (position, access) in spec.key_uses(args) {
                if !self.keys.allow(args[position], needs(access)) {
                    return Err(Denied::Key(position));
                }
            }
        }
        if let Some(is_pattern) = is_channel_pattern(spec.id) {
            for position in spec.channels.positions(args.len()) {
                if !self.allows_channel(args[position], is_pattern) {
                    return Err(Denied::Channel(position));
                }
            }
        }
        Ok(())
    }

    /// Whether some command may read this key.
    pub(super) fn allows_reading(&self, key: &[u8]) -> bool {
        let reads = |spec: &CommandSpec| {
            spec.has_keys() && !spec.is_write() && self.commands.allow(spec, &[])
        };
        self.keys.allow(key, READ) && COMMANDS.iter().filter(|spec| spec.is_on_data()).any(reads)
    }

    /// Whether some command may store a long value under this key.
    pub(super) fn allows_storing(&self, key: &[u8]) -> bool {
        let stores = |spec: &CommandSpec| {
            spec.values.positions(usize::MAX).next().is_some()
                && self.commands.allow(spec, &[b"", key])
        };
        self.keys.allow(key, WRITE) && COMMANDS.iter().any(stores)
    }

    /// Each key that may be used begins with one of these.
    pub(super) fn key_prefixes(&self) -> impl Iterator<Item = &[u8]> {
        let literal = self
            .keys
            .list
            .iter()
            .filter_map(|(pattern, _)| pattern.split(|byte| b"*?[\\".contains(byte)).next());
        literal.chain(self.keys.are_all.then_some(&[][..]))
    }

    /// The patterns of the keys that may be deleted.
    pub(super) fn deletable(&self) -> impl Iterator<Item = &[u8]> {
        let listed = self
            .keys
            .list
            .iter()
            .filter(|(_, allows)| allows & WRITE != 0);
        let all = self.keys.are_all.then_some(&b"*"[..]);
        let may_delete = self.commands.allow(CommandId::DEL.spec(), &[]);
        (listed.map(|(pattern, _)| &pattern[..]).chain(all)).filter(move |_| may_delete)
    }

    /// Whether a channel may be used. For a pattern this is so only if one of the rules is that pattern.
    pub(super) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let is_rule = || self.channels.list.iter().any(|(one, _)| **one == *name);
        match is_pattern {
            true => self.channels.are_all || is_rule(),
            false => self.channels.allow(name, 0),
        }
    }

    /// Applies a rule.
    pub(super) fn set(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        match rule {
            _ if is("allkeys") || is("~*") => self.keys = Patterns::ALL,
            _ if is("resetkeys") => self.keys = Patterns::default(),
            _ if is("allchannels") || is("&*") => self.channels = Patterns::ALL,
            _ if is("resetchannels") => self.channels = Patterns::default(),
            _ if is("allcommands") => self.commands = Commands::ALL,
            _ if is("nocommands") => self.commands = Commands::NONE,
            [b'~' | b'%', ..] if self.keys.are_all => return Err(RuleError::KeysAreAll),
            [b'~', pattern @ ..] => self.keys.add(pattern, READ | WRITE)?,
            [b'%', rest @ ..] => {
                let (allows, pattern) = split_access(rest).ok_or(RuleError::Syntax)?;
                self.keys.add(pattern, allows)?;
            }
            [b'&', ..] if self.channels.are_all => return Err(RuleError::ChannelsAreAll),
            [b'&', pattern @ ..] => self.channels.add(pattern, 0)?,
            _ => self.commands.set(rule)?,
        }
        Ok(())
    }

    pub(super) fn describe_commands(&self) -> Vec<u8> {
        self.commands.describe()
    }

    /// Its patterns of keys, as rules.
    pub(super) fn describe_keys(&self) -> Vec<u8> {
        self.keys.describe("~*", |allows| match allows {
            READ => "%R~",
            WRITE => "%W~",
            _ => "~",
        })
    }

    /// Its patterns of channels, as rules.
    pub(super) fn describe_channels(&self) -> Vec<u8> {
        self.channels.describe("&*", |_| "&")
    }

    /// All rules that make up this selector.
    pub(super) fn describe(&self) -> Vec<u8> {
        let reset = match self.channels.are_all {
            true => "",
            false => "resetchannels",
        };
        // No pattern may follow `~*` in a rule.
        let keys = match self.keys.list.contains(&(b"*"[..].into(), READ | WRITE)) {
            true => "~*".into(),
            false => self.describe_keys(),
        };
        let mut parts = vec![
            keys,
            reset.into(),
            self.describe_channels(),
            self.describe_commands(),
        ];
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }
}

/// Splits `RW~pattern`.
fn split_access(rule: &[u8]) -> Option<(u8, &[u8])> {
    // Without a tilde the pattern is empty.
    let tilde = rule.iter().position(|&byte| byte == b'~');
    let tilde = tilde.unwrap_or(rule.len());
    let mut allows = 0;
    for byte in &rule[..tilde] {
        let bit = match byte {
            b'r' | b'R' => READ,
            b'w' | b'W' => WRITE,
            _ => return None,
        };
        if allows & bit != 0 {
            return None;
        }
        allows |= bit;
    }
    (allows != 0).then_some((allows, rule.get(tilde + 1..).unwrap_or_default()))
}

/// Whether a command takes patterns of channels; `None` if its channels are not checked.
fn is_channel_pattern(id: CommandId) -> Option<bool> {
    match id {
        CommandId::SUBSCRIBE | CommandId::SSUBSCRIBE | CommandId::PUBLISH | CommandId::SPUBLISH => {
            Some(false)
        }
        CommandId::PSUBSCRIBE => Some(true),
        _ => None,
    }
}

/// The access that a command needs to a key that it uses in these ways.
fn needs(words: &[&str]) -> u8 {
    let words = words.iter().map(|word| match *word {
        "access" => READ,
        "insert" | "update" | "delete" => WRITE,
        _ => 0,
    });
    words.fold(0, |all, one| all | one)
}

pub(super) fn has_spaces(text: &[u8]) -> bool {
    text.iter()
        .any(|&byte| byte == 0 || byte == 0x0b || byte.is_ascii_whitespace())
}
