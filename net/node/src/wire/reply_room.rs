//! How long the reply to another node's write may be.

use fulmar_cluster::Time;
use fulmar_shard::LEASED_BYTES_MIN;

/// What a node takes back of the rooms that it has announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RevocationKind {
    /// Each shrinks to the least that was announced with it. Offers stay.
    Long,
    /// Nothing is left of any.
    All,
}

/// When a node has last made each kind of revocation, by its own clock; 0 if never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RevokedAt {
    /// This is never the earlier one, since the other kind includes it.
    pub(crate) long: Time,
    pub(crate) all: Time,
}

/// It is small, since each command carries one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(Rust, packed)]
pub(crate) struct ReplyRoom {
    /// MiB, or quarters of that with [`OFFER`].
    units: u16,
    /// What is left after [`RevocationKind::Long`], or [`KEPT`], or [`FIXED`].
    least_mib: u8,
    /// The low bits of the sender's clock.
    announced_ms: u32,
}

const OFFER: u16 = 1 << 15;
const UNLIMITED: u16 = !OFFER;
/// No revocation shrinks it.
const FIXED: u8 = u8::MAX;
/// Only [`RevocationKind::All`] does.
const KEPT: u8 = FIXED - 1;

impl ReplyRoom {
    pub(crate) const UNLIMITED: Self = Self::fixed(UNLIMITED);

    const fn fixed(units: u16) -> Self {
        Self {
            units,
            least_mib: FIXED,
            announced_ms: 0,
        }
    }

    pub(crate) fn of(bytes: u64) -> Self {
        Self::fixed(units(bytes, 1 << 20))
    }

    /// The node would send the command again with more.
    pub(crate) fn offered(bytes: u64, announced_at: Time) -> Self {
        Self {
            units: OFFER | units(bytes, 1 << 18),
            ..Self::revocable(bytes, bytes, announced_at)
        }
    }

    pub(crate) fn revocable(bytes: u64, least_bytes: u64, announced_at: Time) -> Self {
        let least_mib = match u8::try_from(units(least_bytes, 1 << 20)) {
            _ if bytes == 0 => FIXED,
            Ok(mib @ ..KEPT) if least_bytes < bytes => mib,
            _ => KEPT,
        };
        Self {
            least_mib,
            announced_ms: low_bits(announced_at),
            ..Self::of(bytes)
        }
    }

    #[inline]
    pub(crate) fn is_revocable(self) -> bool {
        self.least_mib != FIXED
    }

    /// Shrinks it if it was announced before one of its sender's revocations, and returns that.
    #[inline]
    pub(crate) fn follow(
        &mut self,
        revoked_at: impl FnOnce() -> Option<RevokedAt>,
    ) -> Option<RevocationKind> {
        let at = self.is_revocable().then(revoked_at)??;
        let announced_ms = self.announced_ms;
        let is_later =
            |at: Time| at.0 > 0 && low_bits(at).wrapping_sub(announced_ms).cast_signed() >= 0;
        if is_later(at.all) {
            *self = Self::fixed(self.units & OFFER);
            Some(RevocationKind::All)
        } else if self.least_mib != KEPT && is_later(at.long) {
            (self.units, self.least_mib) = (self.least_mib.into(), KEPT);
            Some(RevocationKind::Long)
        } else {
            None
        }
    }

    pub(super) fn is_offer(self) -> bool {
        self.units & OFFER != 0
    }

    /// Whether its client has yet to get earlier replies. Only then does the milder revocation leave nothing.
    pub(crate) fn is_behind_replies(self) -> bool {
        self.least_mib == 0 || self.is_empty()
    }

    /// Whether it holds only the replies that are never refused.
    pub(crate) fn is_empty(self) -> bool {
        self.units & !OFFER == 0
    }

    pub(super) fn bytes(self) -> usize {
        let bytes = usize::from(self.units & !OFFER) << if self.is_offer() { 18 } else { 20 };
        // A shorter reply is never refused.
        bytes.max(LEASED_BYTES_MIN)
    }
}

fn units(bytes: u64, unit_bytes: u64) -> u16 {
    let count = u16::try_from(bytes.div_ceil(unit_bytes)).unwrap_or(u16::MAX);
    count.min(UNLIMITED)
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "they are compared within 24 days"
)]
fn low_bits(time: Time) -> u32 {
    time.0 as u32
}

#[cfg(test)]
mod tests {
    use super::{LEASED_BYTES_MIN, ReplyRoom, RevocationKind, RevokedAt, Time};

    const AT: u64 = u32::MAX as u64;

    fn follow(room: &mut ReplyRoom, long_ms: u64, all_ms: u64) -> (Option<RevocationKind>, usize) {
        let (long, all) = (Time(long_ms), Time(all_ms));
        (room.follow(|| Some(RevokedAt { long, all })), room.bytes())
    }

    #[test]
    fn a_revocation_shrinks_only_what_was_announced_before() {
        let bytes_after = |mut room, ms| follow(&mut room, ms, 0).1;
        let room = ReplyRoom::revocable(8 << 20, 0, Time(AT));
        let bytes = [AT - 1, AT, AT + 1].map(|ms| bytes_after(room, ms));
        assert_eq!(bytes, [8 << 20, LEASED_BYTES_MIN, LEASED_BYTES_MIN]);
        assert_eq!(bytes_after(ReplyRoom::of(8 << 20), AT + 1), 8 << 20);
    }

    #[test]
    fn the_second_kind_takes_what_the_first_has_left() {
        let emptied = (Some(RevocationKind::All), LEASED_BYTES_MIN);
        let room = &mut ReplyRoom::revocable(8 << 20, 1 << 20, Time(AT));
        assert_eq!(
            follow(room, AT, AT - 1),
            (Some(RevocationKind::Long), 1 << 20)
        );
        assert_eq!(follow(room, AT, AT), emptied);
        let offer = &mut ReplyRoom::offered(1 << 18, Time(AT));
        assert_eq!(follow(offer, AT, 0), (None, 1 << 18));
        assert_eq!(follow(offer, AT, AT), emptied);
        assert!(offer.is_offer());
        let empty = &mut ReplyRoom::revocable(0, 0, Time(AT));
        assert_eq!(follow(empty, AT, AT), (None, LEASED_BYTES_MIN));
    }
}
