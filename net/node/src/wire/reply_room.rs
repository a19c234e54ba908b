//! How long the reply to another node's write may be.

use fulmar_cluster::Time;
use fulmar_shard::LEASED_BYTES_MIN;

/// It is small, since each command carries one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(Rust, packed)]
pub(crate) struct ReplyRoom {
    /// MiB, or quarters of that with [`OFFER`].
    units: u16,
    /// What is left after a revocation, or [`FIXED`].
    least_mib: u8,
    /// The low bits of the sender's clock.
    announced_ms: u32,
}

const OFFER: u16 = 1 << 15;
const UNLIMITED: u16 = !OFFER;
const FIXED: u8 = u8::MAX;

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
    pub(crate) fn offered(bytes: u64) -> Self {
        Self::fixed(OFFER | units(bytes, 1 << 18))
    }

    pub(crate) fn revocable(bytes: u64, least_bytes: u64, announced_at: Time) -> Self {
        let least_mib = u8::try_from(units(least_bytes, 1 << 20)).ok();
        Self {
            least_mib: least_mib.filter(|_| least_bytes < bytes).unwrap_or(FIXED),
            announced_ms: low_bits(announced_at),
            ..Self::of(bytes)
        }
    }

    #[inline]
    pub(crate) fn is_revocable(self) -> bool {
        self.least_mib != FIXED
    }

    /// Shrinks it if it was announced until the time that `revoked_at` returns; true if so.
    #[inline]
    pub(crate) fn follow(&mut self, revoked_at: impl FnOnce() -> Option<Time>) -> bool {
        let is_later = |at| low_bits(at).wrapping_sub(self.announced_ms).cast_signed() >= 0;
        let is_revoked = self.is_revocable() && revoked_at().is_some_and(is_later);
        if is_revoked {
            *self = Self::fixed(self.least_mib.into());
        }
        is_revoked
    }

    pub(super) fn is_offer(self) -> bool {
        self.units & OFFER != 0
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
    use super::{LEASED_BYTES_MIN, ReplyRoom, Time};

    #[test]
    fn a_revocation_shrinks_only_what_was_announced_before() {
        let at = u64::from(u32::MAX);
        let bytes_after = |mut room: ReplyRoom, revoked_ms| {
            room.follow(|| Some(Time(revoked_ms)));
            room.bytes()
        };
        let room = ReplyRoom::revocable(8 << 20, 0, Time(at));
        let bytes = [at - 1, at, at + 1].map(|ms| bytes_after(room, ms));
        assert_eq!(bytes, [8 << 20, LEASED_BYTES_MIN, LEASED_BYTES_MIN]);
        assert_eq!(bytes_after(ReplyRoom::of(8 << 20), at + 1), 8 << 20);
    }
}
