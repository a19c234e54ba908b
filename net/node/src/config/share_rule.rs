//! One share as an administrator writes it: `shop PREFIX shop: MIN 30% MAX 60% POLICY noeviction`.

use std::fmt;
use std::str::FromStr;

use fulmar_engine::{DATABASES_COUNT_MAX, Database, Eviction, Share};
use fulmar_protocol::command::number::parse_size;
use fulmar_protocol::resp::words;

use super::policy_names::{eviction_named, maxmemory_policy};

const NAME_BYTES_MAX: usize = 64;
const PREFIX_BYTES_MAX: usize = 256;
const PREFIXES_MAX: usize = 16;
/// Hundredths of a percent.
const WHOLE: u64 = Share::WHOLE;

/// The arguments of SHARE SET.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareRule {
    pub(crate) name: String,
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(crate) databases: Vec<Database>,
    pub(crate) min: Option<Size>,
    pub(crate) max: Option<Size>,
    pub(crate) policy: Option<Eviction>,
    pub(crate) is_confirmed: bool,
    /// The epoch in which a command has turned that on. It does not hold for earlier losses.
    pub(crate) since: Option<u64>,
}

/// On each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    Bytes(u64),
    /// Of its limit, which is [`WHOLE`].
    Part(u64),
}

impl ShareRule {
    /// # Errors
    /// What is wrong, for the administrator.
    pub(crate) fn parse(words: &[&[u8]]) -> Result<Self, String> {
        let (name, options) = words
            .split_first()
            .ok_or("a rule must begin with the name of its share")?;
        let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.iter().all(is_letter) {
            return Err(format!(
                "the name of a share must have 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.'"
            ));
        }
        let mut rule = Self {
            name: shown(name),
            ..Self::default()
        };
        for pair in options.chunks(2) {
            rule.set(
                &shown(pair[0]).to_uppercase(),
                pair.get(1).copied().unwrap_or_default(),
            )?;
        }
        let has_keys = !(rule.prefixes.is_empty() && rule.databases.is_empty());
        match rule.name == Share::DEFAULT_NAME {
            true if has_keys || rule.policy.is_some() => Err("the share 'default' has all other keys and follows maxmemory-policy, so it takes only MIN, MAX and CONFIRM".into()),
            false if !has_keys => Err("a share needs a PREFIX or a DB".into()),
            _ => Ok(rule),
        }
    }

    /// Whether a server can keep it that has so many replicas; `None`: it is in no cluster.
    pub(crate) fn check_replicas(&self, replicas: Option<u8>) -> Result<(), String> {
        let reason = match replicas {
            None if self.is_confirmed => "this server is in no cluster; start it with --cluster",
            Some(0) if self.is_confirmed => "this cluster has --replicas 0",
            _ => return Ok(()),
        };
        Err(format!("CONFIRM needs a replica, but {reason}"))
    }

    fn set(&mut self, option: &str, value: &[u8]) -> Result<(), String> {
        let expected = |what: &str| format!("{option} takes {what}, not '{}'", shown(value));
        let size = || Size::parse(value).ok_or_else(|| expected("a size such as 30% or 512mb"));
        let is_repeated = match option {
            "PREFIX" if !(1..=PREFIX_BYTES_MAX).contains(&value.len()) => {
                return Err(expected(&format!("1 to {PREFIX_BYTES_MAX} bytes")));
            }
            "PREFIX" if value.ends_with(b"*") => {
                return Err(expected("a key prefix without a * at its end"));
            }
            "PREFIX" if self.prefixes.len() == PREFIXES_MAX => {
                return Err(format!("a share has at most {PREFIXES_MAX} prefixes"));
            }
            "PREFIX" => !add(&mut self.prefixes, value.to_vec()),
            "DB" => {
                let index = shown(value)
                    .parse()
                    .ok()
                    .filter(|&index| index < DATABASES_COUNT_MAX);
                !add(
                    &mut self.databases,
                    Database(index.ok_or_else(|| expected("the index of a database"))?),
                )
            }
            "MIN" => self.min.replace(size()?).is_some(),
            "MAX" => self.max.replace(size()?).is_some(),
            "CONFIRM" if !value.eq_ignore_ascii_case(b"replicas") => {
                return Err(expected("the word replicas"));
            }
            "CONFIRM" => std::mem::replace(&mut self.is_confirmed, true),
            "SINCE" if self.is_confirmed => self
                .since
                .replace(shown(value).parse().map_err(|_| expected("an epoch"))?)
                .is_some(),
            "POLICY" => {
                let own = Eviction::ALL
                    .into_iter()
                    .find(|one| value.eq_ignore_ascii_case(one.name().as_bytes()));
                let policy = own
                    .or_else(|| eviction_named(value))
                    .filter(|&one| one != Eviction::Auto);
                self.policy
                    .replace(policy.ok_or_else(|| {
                        expected(&format!(
                            "one of {}",
                            Eviction::ALL.map(maxmemory_policy).join(", ")
                        ))
                    })?)
                    .is_some()
            }
            _ => {
                return Err(format!(
                    "'{option}' is none of PREFIX, DB, MIN, MAX, POLICY and CONFIRM"
                ));
            }
        };
        if is_repeated {
            Err(format!("{option} is given twice"))
        } else {
            Ok(())
        }
    }
}

/// False if it is there already.
fn add<T: PartialEq>(all: &mut Vec<T>, new: T) -> bool {
    (!all.contains(&new)).then(|| all.push(new)).is_some()
}

/// For a message.
pub(crate) fn shown(word: &[u8]) -> String {
    word[..word.len().min(PREFIX_BYTES_MAX)]
        .escape_ascii()
        .to_string()
}

impl FromStr for ShareRule {
    type Err = String;

    /// Words may be quoted as in `redis-cli`.
    fn from_str(line: &str) -> Result<Self, String> {
        let words = words(line.as_bytes()).ok_or("a quote is not closed")?;
        Self::parse(&Vec::from_iter(words.iter().map(Vec::as_slice)))
    }
}

impl fmt::Display for ShareRule {
    /// In one line of ASCII.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        for prefix in &self.prefixes {
            let text = shown(prefix);
            let quote = if text.contains([' ', '\\']) { "\"" } else { "" };
            write!(f, " PREFIX {quote}{text}{quote}")?;
        }
        self.databases
            .iter()
            .try_for_each(|database| write!(f, " DB {}", database.0))?;
        self.min
            .iter()
            .try_for_each(|size| write!(f, " MIN {size}"))?;
        self.max
            .iter()
            .try_for_each(|size| write!(f, " MAX {size}"))?;
        self.policy
            .iter()
            .try_for_each(|&policy| write!(f, " POLICY {}", maxmemory_policy(policy)))?;
        f.write_str(if self.is_confirmed {
            " CONFIRM replicas"
        } else {
            ""
        })?;
        self.since
            .iter()
            .try_for_each(|epoch| write!(f, " SINCE {epoch}"))
    }
}

impl Size {
    fn parse(text: &[u8]) -> Option<Self> {
        let Some(percent) = str::from_utf8(text).ok()?.strip_suffix('%') else {
            return parse_size(text).map(Self::Bytes);
        };
        let (whole, hundredths) = percent.split_once('.').unwrap_or((percent, ""));
        let part = format!("{whole}{hundredths:0<2}").parse().ok()?;
        (!whole.is_empty() && hundredths.len() <= 2 && part <= WHOLE).then_some(Self::Part(part))
    }

    pub(crate) fn part(self) -> Option<u64> {
        match self {
            Self::Bytes(_) => None,
            Self::Part(part) => Some(part),
        }
    }

    /// At most the limit.
    pub(crate) fn bytes(self, limit: usize) -> usize {
        let bytes = match self {
            Self::Bytes(bytes) => bytes,
            Self::Part(part) => limit as u64 * part / WHOLE,
        };
        usize::try_from(bytes).unwrap_or(limit).min(limit)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Part(part) => write!(f, "{}%", part as f64 / 100.0),
            Self::Bytes(bytes) => {
                let (bits, unit) = [(30, "gb"), (20, "mb"), (10, "kb")]
                    .into_iter()
                    .find(|&(bits, _)| bytes > 0 && bytes.trailing_zeros() >= bits)
                    .unwrap_or((0, ""));
                write!(f, "{}{unit}", bytes >> bits)
            }
        }
    }
}
