//! Events of keys, for clients that subscribe to them (`notify-keyspace-events`).
//!
//! A shard does not know the subscribers: it calls a listener.

use std::fmt;

/// An event of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is named as Redis names it")]
pub enum KeyEvent {
    New,
    Set,
    Append,
    SetRange,
    IncrBy,
    IncrByFloat,
    Expire,
    Persist,
    Del,
    RenameFrom,
    RenameTo,
    CopyTo,
    MoveFrom,
    MoveTo,
    Restore,
    SetBit,
    HSet,
    HDel,
    HIncrBy,
    HIncrByFloat,
    HExpire,
    HPersist,
    HExpired,
    SAdd,
    SRem,
    SPop,
    SInterStore,
    SUnionStore,
    SDiffStore,
    LPush,
    RPush,
    LPop,
    RPop,
    LInsert,
    LSet,
    LRem,
    LTrim,
    ZAdd,
    ZIncr,
    ZRem,
    ZPopMin,
    ZPopMax,
    ZRemRangeByRank,
    ZRemRangeByScore,
    ZRemRangeByLex,
    ZRangeStore,
    ZInterStore,
    ZUnionStore,
    ZDiffStore,
    XAdd,
    XTrim,
    XDel,
    XSetId,
    XGroupCreate,
    XGroupSetId,
    XGroupDestroy,
    XGroupCreateConsumer,
    XGroupDelConsumer,
    PfAdd,
    GeoRadiusStore,
    GeoSearchStore,
    SortStore,
    Expired,
    Evicted,
    KeyMiss,
}

impl KeyEvent {
    /// Redis's name for it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Set => "set",
            Self::Append => "append",
            Self::SetRange => "setrange",
            Self::IncrBy => "incrby",
            Self::IncrByFloat => "incrbyfloat",
            Self::Expire => "expire",
            Self::Persist => "persist",
            Self::Del => "del",
            Self::RenameFrom => "rename_from",
            Self::RenameTo => "rename_to",
            Self::CopyTo => "copy_to",
            Self::MoveFrom => "move_from",
            Self::MoveTo => "move_to",
            Self::Restore => "restore",
            Self::SetBit => "setbit",
            Self::HSet => "hset",
            Self::HDel => "hdel",
            Self::HIncrBy => "hincrby",
            Self::HIncrByFloat => "hincrbyfloat",
            Self::HExpire => "hexpire",
            Self::HPersist => "hpersist",
            Self::HExpired => "hexpired",
            Self::SAdd => "sadd",
            Self::SRem => "srem",
            Self::SPop => "spop",
            Self::SInterStore => "sinterstore",
            Self::SUnionStore => "sunionstore",
            Self::SDiffStore => "sdiffstore",
            Self::LPush => "lpush",
            Self::RPush => "rpush",
            Self::LPop => "lpop",
            Self::RPop => "rpop",
            Self::LInsert => "linsert",
            Self::LSet => "lset",
            Self::LRem => "lrem",
            Self::LTrim => "ltrim",
            Self::ZAdd => "zadd",
            Self::ZIncr => "zincr",
            Self::ZRem => "zrem",
            Self::ZPopMin => "zpopmin",
            Self::ZPopMax => "zpopmax",
            Self::ZRemRangeByRank => "zremrangebyrank",
            Self::ZRemRangeByScore => "zremrangebyscore",
            Self::ZRemRangeByLex => "zremrangebylex",
            Self::ZRangeStore => "zrangestore",
            Self::ZInterStore => "zinterstore",
            Self::ZUnionStore => "zunionstore",
            Self::ZDiffStore => "zdiffstore",
            Self::XAdd => "xadd",
            Self::XTrim => "xtrim",
            Self::XDel => "xdel",
            Self::XSetId => "xsetid",
            Self::XGroupCreate => "xgroup-create",
            Self::XGroupSetId => "xgroup-setid",
            Self::XGroupDestroy => "xgroup-destroy",
            Self::XGroupCreateConsumer => "xgroup-createconsumer",
            Self::XGroupDelConsumer => "xgroup-delconsumer",
            Self::PfAdd => "pfadd",
            Self::GeoRadiusStore => "georadiusstore",
            Self::GeoSearchStore => "geosearchstore",
            Self::SortStore => "sortstore",
            Self::Expired => "expired",
            Self::Evicted => "evicted",
            Self::KeyMiss => "keymiss",
        }
    }

    /// The letter of its class in `notify-keyspace-events`.
    const fn class(self) -> u8 {
        match self {
            Self::New => b'n',
            Self::Set
            | Self::Append
            | Self::SetRange
            | Self::SetBit
            | Self::IncrBy
            | Self::IncrByFloat
            | Self::PfAdd => b'$',
            Self::Expire
            | Self::Persist
            | Self::Del
            | Self::RenameFrom
            | Self::RenameTo
            | Self::CopyTo
            | Self::MoveFrom
            | Self::MoveTo
            | Self::Restore => b'g',
            Self::HSet
            | Self::HDel
            | Self::HIncrBy
            | Self::HIncrByFloat
            | Self::HExpire
            | Self::HPersist
            | Self::HExpired => b'h',
            Self::SAdd
            | Self::SRem
            | Self::SPop
            | Self::SInterStore
            | Self::SUnionStore
            | Self::SDiffStore => b's',
            Self::LPush
            | Self::RPush
            | Self::LPop
            | Self::RPop
            | Self::LInsert
            | Self::LSet
            | Self::LRem
            | Self::LTrim
            | Self::SortStore => b'l',
            Self::ZAdd
            | Self::ZIncr
            | Self::ZRem
            | Self::ZPopMin
            | Self::ZPopMax
            | Self::ZRemRangeByRank
            | Self::ZRemRangeByScore
            | Self::ZRemRangeByLex
            | Self::ZRangeStore
            | Self::ZInterStore
            | Self::ZUnionStore
            | Self::ZDiffStore
            | Self::GeoRadiusStore
            | Self::GeoSearchStore => b'z',
            Self::XAdd
            | Self::XTrim
            | Self::XDel
            | Self::XSetId
            | Self::XGroupCreate
            | Self::XGroupSetId
            | Self::XGroupDestroy
            | Self::XGroupCreateConsumer
            | Self::XGroupDelConsumer => b't',
            Self::Expired => b'x',
            Self::Evicted => b'e',
            Self::KeyMiss => b'm',
        }
    }
}

/// The setting `notify-keyspace-events`: which classes of events are published, and on which channels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyEventClasses(u16);

/// All letters, in the order in which they are shown. The ones before `n` are also called `A`.
const LETTERS: &[u8; 14] = b"g$lshzxetdnKEm";
const ALL: u16 = (1 << 10) - 1;

impl KeyEventClasses {
    /// Reads the letters; `None` if one is unknown.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let bits = text.iter().map(|&letter| match letter {
            b'A' => Some(ALL),
            letter => bit(letter),
        });
        let mut all = 0;
        for bits in bits {
            all |= bits?;
        }
        Some(Self(all))
    }

    /// The setting as a number, for [`from_bits`](Self::from_bits).
    #[must_use]
    pub const fn to_bits(self) -> u16 {
        self.0
    }

    /// The inverse of [`to_bits`](Self::to_bits).
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits)
    }

    fn has(self, letter: u8) -> bool {
        bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    /// Whether any event is published: this takes a class and a kind of channel.
    #[must_use]
    pub fn are_enabled(self) -> bool {
        let classes = LETTERS.iter().filter(|letter| !b"KE".contains(letter));
        (self.has(b'K') || self.has(b'E')) && classes.copied().any(|letter| self.has(letter))
    }

    /// Whether an event is published on the channel of its key, and on that of its name.
    #[must_use]
    pub fn channels_of(self, event: KeyEvent) -> [bool; 2] {
        let is_told = self.has(event.class());
        b"KE".map(|form| is_told && self.has(form))
    }
}

fn bit(letter: u8) -> Option<u16> {
    let place = LETTERS.iter().position(|&one| one == letter)?;
    Some(1 << place)
}

impl fmt::Display for KeyEventClasses {
    /// As Redis shows them: with `A` it leaves out `n`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.0 & ALL == ALL;
        if has_all {
            f.write_str("A")?;
        }
        let hidden = if has_all { &b"g$lshzxetdn"[..] } else { b"" };
        let shown = LETTERS
            .iter()
            .filter(|letter| !hidden.contains(letter) && self.has(**letter));
        shown
            .copied()
            .try_for_each(|letter| write!(f, "{}", char::from(letter)))
    }
}

#[cfg(test)]
mod tests {
    use super::{KeyEvent, KeyEventClasses};

    fn classes(text: &str) -> KeyEventClasses {
        KeyEventClasses::parse(text.as_bytes()).expect(text)
    }

    /// As redis-server 7.0.15 answers.
    #[test]
    fn letters_are_shown_as_redis_does() {
        for (given, shown) in [
            ("KEA", "AKE"),
            ("Ex", "xE"),
            ("E", "E"),
            ("K$", "$K"),
            ("A", "A"),
            ("", ""),
            ("Kgx$", "g$xK"),
            ("KEg$xenm", "g$xenKEm"),
            ("KEAmn", "AKEm"),
            ("KElshzxeg$tdmn", "AKEm"),
            ("Kd", "dK"),
        ] {
            assert_eq!(classes(given).to_string(), shown, "{given}");
            let bits = classes(given).to_bits();
            assert_eq!(KeyEventClasses::from_bits(bits), classes(given));
        }
        assert_eq!(KeyEventClasses::parse(b"KEq"), None);
    }

    #[test]
    fn events_are_told_by_class_and_form() {
        assert_eq!(classes("Ex").channels_of(KeyEvent::Expired), [false, true]);
        assert_eq!(classes("Ex").channels_of(KeyEvent::Set), [false, false]);
        assert_eq!(classes("KEA").channels_of(KeyEvent::Del), [true, true]);
        assert_eq!(
            classes("KEA").channels_of(KeyEvent::KeyMiss),
            [false, false]
        );
        let told = ["KE", "A", "", "Kg"].map(|text| classes(text).are_enabled());
        assert_eq!(told, [false, false, false, true]);
    }
}
