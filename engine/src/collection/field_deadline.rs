//! The deadline of a hash's field.

/// The bytes that a field with a deadline takes for it.
pub(crate) const DEADLINE_BYTES: usize = 6;

/// When a field expires, in Unix milliseconds, so that all copies of a hash have the same bytes.
///
/// The engine only stores and orders them. Readers leave expired fields out, and the owner removes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldDeadline(u64);

impl FieldDeadline {
    /// It is later than all others.
    pub const NEVER: Self = Self((1 << (8 * DEADLINE_BYTES)) - 1);

    /// A time that is out of range becomes the nearest one within.
    #[inline]
    pub fn at(unix_ms: i64) -> Self {
        Self(unix_ms.max(0).cast_unsigned().min(Self::NEVER.0 - 1))
    }

    /// `None` if it is never.
    #[inline]
    pub fn unix_ms(self) -> Option<i64> {
        self.is_set().then_some(self.0.cast_signed())
    }

    /// Whether it is not never.
    #[inline]
    pub fn is_set(self) -> bool {
        self != Self::NEVER
    }

    /// Little-endian.
    #[inline]
    pub fn to_bytes(self) -> [u8; DEADLINE_BYTES] {
        let [bytes @ .., _, _] = self.0.to_le_bytes();
        bytes
    }

    /// The reverse.
    #[inline]
    pub fn from_bytes([a, b, c, d, e, f]: [u8; DEADLINE_BYTES]) -> Self {
        Self(u64::from_le_bytes([a, b, c, d, e, f, 0, 0]))
    }

    /// The one at the start of `bytes`.
    #[inline]
    pub(crate) fn read(bytes: &[u8]) -> Self {
        Self::from_bytes(*bytes.first_chunk().expect("the field has it"))
    }

    /// What a field takes for it.
    #[inline]
    pub(crate) fn stored_bytes(self) -> usize {
        DEADLINE_BYTES * usize::from(self.is_set())
    }
}
