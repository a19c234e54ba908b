//! How replication tells the keys of different databases apart.
//!
//! It knows a key by a *name*, and a database by a *label*. A label follows its keys through SWAPDB, so a swap outdates
//! nothing that is in the log or on its way. With label 0 the name is the key itself.

use std::borrow::Cow;

use fulmar_cluster::{FormatLevel, Range};
use fulmar_engine::{Database, Key};

/// The number of databases in the layout `whole`.
pub const WHOLE_DATABASES_COUNT: u8 = 16;

/// Begins a name that goes on with a label and the key. A key that begins so always gets such a name.
const MARK: [u8; 7] = *b"\xFF\0\xFEdb\0\xFD";
/// In a snapshot the labels follow the copies, behind what is no range.
const TRAILER_MARK: [u8; 8] = *b"\xFF\xFFlabels";

/// The label of each database, in four bits each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Labels(u64);

impl Default for Labels {
    fn default() -> Self {
        Self(0xFEDC_BA98_7654_3210)
    }
}

impl Labels {
    /// `None` unless each label is used once.
    pub fn from_bits(bits: u64) -> Option<Self> {
        let used = Self::databases().fold(0_u16, |used, one| used | 1 << Self(bits).of(one));
        (used == u16::MAX).then_some(Self(bits))
    }

    /// What [`from_bits`](Self::from_bits) takes.
    pub fn to_bits(self) -> u64 {
        self.0
    }

    pub(crate) fn databases() -> impl Iterator<Item = Database> {
        (0..WHOLE_DATABASES_COUNT).map(Database)
    }

    #[inline]
    pub(super) fn of(self, database: Database) -> u8 {
        (self.0 >> (4 * database.0)).to_le_bytes()[0] % WHOLE_DATABASES_COUNT
    }

    #[inline]
    pub(super) fn database(self, label: u8) -> Option<Database> {
        Self::databases().find(|&one| self.of(one) == label)
    }

    pub(super) fn swap(&mut self, [one, two]: [Database; 2]) {
        let difference = u64::from(self.of(one) ^ self.of(two));
        self.0 ^= difference << (4 * one.0) | difference << (4 * two.0);
    }

    pub(crate) fn append_to(self, copies: &mut Vec<u8>) {
        if self != Self::default() {
            copies.extend(TRAILER_MARK.into_iter().chain(self.0.to_le_bytes()));
        }
    }

    pub(crate) fn appended_to(copies: &[u8]) -> Self {
        let trailer = copies
            .split_last_chunk()
            .filter(|(before, _)| before.ends_with(&TRAILER_MARK));
        trailer
            .and_then(|(_, bits)| Self::from_bits(u64::from_le_bytes(*bits)))
            .unwrap_or_default()
    }
}

/// Translates between keys and names.
#[derive(Clone, Copy)]
pub(crate) struct Names {
    pub(super) labels: Labels,
    /// Earlier releases take each name for a key.
    pub(super) format_level: FormatLevel,
}

impl Names {
    #[inline]
    pub(super) fn of<'k>(self, key: &Key<'k>) -> Cow<'k, [u8]> {
        self.with_label(self.labels.of(key.database()), key.bytes())
    }

    #[inline]
    pub(super) fn with_label(self, label: u8, key: &[u8]) -> Cow<'_, [u8]> {
        match label != 0 || key.starts_with(&MARK) && self.format_level >= FormatLevel::LAYOUTS {
            true => [&MARK[..], &[label], key].concat().into(),
            false => key.into(),
        }
    }

    /// The database and the key that a name in `range` stands for.
    #[inline(always)]
    pub(super) fn resolve(self, range: Range, name: &[u8]) -> (Database, &[u8]) {
        if let Some([label, key @ ..]) = name.strip_prefix(&MARK)
            && self.format_level >= FormatLevel::LAYOUTS
            && Range::of(key) == range
            && let Some(database) = self.labels.database(*label)
        {
            return (database, key);
        }
        (self.labels.database(0).unwrap_or_default(), name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_follows_its_key_through_swaps_and_a_snapshot() {
        let marked = [&MARK[..], b"\x01{a}"].concat();
        for (bytes, before, after) in [
            (&b"a"[..], 0, 15),
            (b"", 3, 0),
            (b"a", 7, 7),
            (&marked, 0, 15),
        ] {
            let mut names = Names {
                labels: Labels::default(),
                format_level: FormatLevel::NEWEST,
            };
            let name = names.of(&Key::new(bytes, 0, 0).in_database(Database(before)));
            names.labels.swap([0, 3].map(Database));
            names.labels.swap([15, 3].map(Database));
            let mut copies = vec![1, 2, 3];
            names.labels.append_to(&mut copies);
            names.labels = Labels::appended_to(&copies);
            assert_eq!(
                names.resolve(Range::of(bytes), &name),
                (Database(after), bytes)
            );
        }
        assert_eq!(Labels::from_bits(0x0EDC_BA98_7654_3210), None);
    }
}
