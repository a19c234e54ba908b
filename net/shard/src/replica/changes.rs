//! The changes in an effect: what one command did to one long value. Integers are little-endian.
//!
//! ```text
//! write:    1 u8 | offset u32 | length u32 | bytes       a gap behind the value's end is filled with zeros
//! deadline: 2 u8                                         the entry that carries the effect has the new one
//! ```

use bytes::{Buf, BufMut};

const WRITE: u8 = 1;
const DEADLINE: u8 = 2;

/// What a write takes beside its bytes.
pub(crate) const WRITE_HEADER_BYTES: usize = 9;

/// One change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueChange<'a> {
    Write { offset: usize, bytes: &'a [u8] },
    Deadline,
}

/// Appends changes to a buffer.
pub(crate) struct ChangesEncoder<'a>(pub(crate) &'a mut Vec<u8>);

impl ChangesEncoder<'_> {
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.0.put_u8(WRITE);
        for number in [offset, bytes.len()] {
            self.0
                .put_u32_le(u32::try_from(number).expect("values are at most 512 MiB"));
        }
        self.0.put_slice(bytes);
    }

    pub(crate) fn deadline(&mut self) {
        self.0.put_u8(DEADLINE);
    }
}

/// Passes each change to `apply`. False if that fails, or the bytes are not changes.
pub(super) fn apply_all(
    mut changes: &[u8],
    mut apply: impl FnMut(ValueChange<'_>) -> bool,
) -> bool {
    while !changes.is_empty() {
        if !decode(&mut changes).is_some_and(&mut apply) {
            return false;
        }
    }
    true
}

fn decode<'a>(input: &mut &'a [u8]) -> Option<ValueChange<'a>> {
    match input.try_get_u8().ok()? {
        WRITE => {
            let offset = input.try_get_u32_le().ok()? as usize;
            let length = input.try_get_u32_le().ok()? as usize;
            let bytes = input.split_off(..length)?;
            Some(ValueChange::Write { offset, bytes })
        }
        DEADLINE => Some(ValueChange::Deadline),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{ChangesEncoder, ValueChange, apply_all};

    #[test]
    fn changes_survive_and_torn_ones_are_refused() {
        let mut bytes = Vec::new();
        ChangesEncoder(&mut bytes).write(70_000, b"new");
        let write_bytes = bytes.len();
        ChangesEncoder(&mut bytes).deadline();
        let write = ValueChange::Write {
            offset: 70_000,
            bytes: b"new",
        };
        let mut expected = [write, ValueChange::Deadline].into_iter();
        assert!(apply_all(&bytes, |change| Some(change) == expected.next()));
        assert_eq!(expected.next(), None);
        assert!((1..write_bytes).all(|end| !apply_all(&bytes[..end], |_| true)));
        assert!(!apply_all(&[3], |_| true));
    }
}
