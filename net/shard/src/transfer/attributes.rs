//! A string's attributes, encoded for snapshots and replicas.
//!
//! ```text
//! present u8 | [client flags] | [version] | [freshness | its ms | ms left of the lock]
//! ```
//! The numbers are LEB128. A snapshot's record has `present` in its first byte.
//!
//! `present` is also the version of an item's record. Format level 1 has none of its bits; level 2 and snapshot format 1 have
//! three. A reader refuses a bit that it does not know, since that may change what the value's bytes mean.

use fulmar_engine::{Attributes, Freshness, Time, Version};
use fulmar_protocol::CommandError;

use crate::Shard;
use crate::snapshot::{number, put_number};

const HAS_CLIENT_FLAGS: u8 = 0x20;
const HAS_VERSION: u8 = 0x40;
const HAS_STATE: u8 = 0x80;
/// All bits of `present`.
pub(crate) const PRESENT: u8 = HAS_CLIENT_FLAGS | HAS_VERSION | HAS_STATE;
pub(crate) const ENCODED_BYTES_MAX: usize = 32;

/// Encoded attributes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Encoded<'a> {
    pub(crate) present: u8,
    pub(crate) numbers: &'a [u8],
}

/// The time of the last read is left out.
pub(crate) fn encode(attributes: &Attributes, now: Time) -> Vec<u8> {
    let mut out = Vec::with_capacity(ENCODED_BYTES_MAX);
    out.push(0);
    let mut put = |bit, numbers: &[u64]| {
        out[0] |= bit;
        numbers.iter().for_each(|&one| put_number(one, &mut out));
    };
    if attributes.client_flags != 0 {
        put(HAS_CLIENT_FLAGS, &[attributes.client_flags.into()]);
    }
    if let Some(Version(version)) = attributes.version {
        put(HAS_VERSION, &[version]);
    }
    let lock_ms = attributes.locked_until.map_or(0, |end| match end {
        Time::NEVER => u64::MAX,
        _ => end.0.saturating_sub(now.0),
    });
    if attributes.freshness != Freshness::FRESH || lock_ms > 0 {
        let (code, ms) = attributes.freshness.to_numbers();
        put(HAS_STATE, &[code.into(), ms.into(), lock_ms]);
    }
    out
}

impl<'a> Encoded<'a> {
    #[inline]
    pub(crate) fn of(bytes: &'a [u8]) -> Self {
        let split = bytes.split_first();
        split.map_or_else(Self::default, |(&present, numbers)| Self {
            present,
            numbers,
        })
    }

    /// Takes them from the front of `input`.
    #[inline]
    pub(crate) fn take(present: u8, input: &mut &'a [u8]) -> Option<Self> {
        let all = *input;
        if present != 0 {
            decode(present, input, Time(0))?;
        }
        let numbers = &all[..all.len() - input.len()];
        Some(Self { present, numbers })
    }

    /// `None` if they are not valid.
    pub(crate) fn decode(mut self, now: Time) -> Option<Attributes> {
        decode(self.present, &mut self.numbers, now)
    }
}

fn decode(present: u8, input: &mut &[u8], now: Time) -> Option<Attributes> {
    if present & !PRESENT != 0 {
        return None;
    }
    let mut all = Attributes::NONE;
    if present & HAS_CLIENT_FLAGS != 0 {
        all.client_flags = number(input)?.try_into().ok()?;
    }
    if present & HAS_VERSION != 0 {
        all.version = Some(number(input)?).filter(|&one| one > 0).map(Version);
    }
    if present & HAS_STATE != 0 {
        let (code, ms, lock_ms) = (number(input)?, number(input)?, number(input)?);
        all.freshness = Freshness::from_numbers(code.try_into().ok()?, ms.try_into().ok()?)?;
        all.locked_until = (lock_ms > 0).then(|| Time(now.0.saturating_add(lock_ms)));
    }
    Some(all)
}

impl Shard {
    /// An error if not all members of its cluster know attributes.
    pub(crate) fn require_attributes(&self) -> Result<(), CommandError> {
        const TEXT: &str = "client flags, versions and GUARD need format level 2: upgrade all nodes, and remove --format-level";
        let level = self.collection_effect_bytes_max();
        level.map(drop).map_err(|_| CommandError::Other(TEXT))
    }
}

#[cfg(test)]
mod tests {
    use super::{Attributes, Encoded, Freshness, Time, Version, encode};

    #[test]
    fn attributes_of_a_later_version_are_refused() {
        assert!(Encoded::of(&[0x20, 7]).decode(Time(0)).is_some());
        assert!(Encoded::of(&[0x21, 7]).decode(Time(0)).is_none());
    }

    #[test]
    fn attributes_arrive_on_another_clock_and_torn_ones_are_refused() {
        let at = |locked_until| Attributes {
            client_flags: u32::MAX,
            version: Some(Version(u64::MAX)),
            freshness: Freshness::Expired {
                overhang_ms: u32::MAX,
            },
            locked_until,
            read_at: None,
        };
        for (sent, arrived) in [
            (Time(150), Some(Time(1_050))),
            (Time(99), None),
            (Time::NEVER, Some(Time::NEVER)),
        ] {
            let bytes = encode(&at(Some(sent)), Time(100));
            assert!(bytes.len() <= super::ENCODED_BYTES_MAX);
            assert_eq!(Encoded::of(&bytes).decode(Time(1_000)), Some(at(arrived)));
            assert!(
                (1..bytes.len()).all(|end| Encoded::of(&bytes[..end]).decode(Time(0)).is_none())
            );
        }
    }
}
