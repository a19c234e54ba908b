//! Compares and copies bytes that are mostly few. For these, a call of the C library takes longer than the work.

use std::cmp::Ordering;

/// Whether two slices have the same bytes.
#[inline(always)]
#[must_use]
pub fn equal(one: &[u8], other: &[u8]) -> bool {
    #[inline(always)]
    fn by_ends<const N: usize>(one: &[u8], other: &[u8]) -> bool {
        one.first_chunk::<N>() == other.first_chunk() && one.last_chunk::<N>() == other.last_chunk()
    }
    one.len() == other.len()
        && match one.len() {
            8..=16 => by_ends::<8>(one, other),
            17..=32 => by_ends::<16>(one, other),
            4..8 => by_ends::<4>(one, other),
            len @ 1..4 => by_ends::<1>(one, other) && one[len / 2] == other[len / 2],
            0 => true,
            _ => one == other,
        }
}

/// Their lexicographic order.
#[inline(always)]
#[must_use]
pub fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let len = one.len().min(other.len());
    let order = match len {
        0..8 => number(&one[..len]).cmp(&number(&other[..len])),
        8..=32 => {
            let word = |bytes: &[u8], at: usize| {
                bytes[at.min(len - 8)..]
                    .first_chunk()
                    .copied()
                    .map(u64::from_be_bytes)
            };
            let mut at = 0;
            while at + 8 < len && word(one, at) == word(other, at) {
                at += 8;
            }
            word(one, at).cmp(&word(other, at))
        }
        _ => return one.cmp(other),
    };
    order.then(one.len().cmp(&other.len()))
}

/// For fewer than 8 bytes: a number that has their order among those of the same length.
#[inline(always)]
fn number(bytes: &[u8]) -> u64 {
    match (bytes.first_chunk(), bytes.last_chunk(), bytes.len()) {
        (Some(&first), Some(&last), _) => {
            u64::from(u32::from_be_bytes(first)) << 32 | u64::from(u32::from_be_bytes(last))
        }
        (.., 0) => 0,
        (.., len) => u32::from_be_bytes([0, bytes[0], bytes[len / 2], bytes[len - 1]]).into(),
    }
}

/// Copies to a slice of the same length.
#[inline(always)]
pub(crate) fn copy(to: &mut [u8], from: &[u8]) {
    #[inline(always)]
    fn by_ends<const N: usize>(to: &mut [u8], from: &[u8]) {
        let [first, last] =
            [from.first_chunk::<N>(), from.last_chunk()].map(|end| *end.expect("it is as long"));
        *to.first_chunk_mut().expect("so is this") = first;
        *to.last_chunk_mut().expect("so is this") = last;
    }
    assert!(to.len() == from.len());
    match from.len() {
        16..=32 => by_ends::<16>(to, from),
        8..16 => by_ends::<8>(to, from),
        4..8 => by_ends::<4>(to, from),
        len @ 1..4 => (to[0], to[len / 2], to[len - 1]) = (from[0], from[len / 2], from[len - 1]),
        _ => to.copy_from_slice(from),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_difference_counts_at_each_place() {
        let all: Vec<u8> = (1..40).collect();
        for len in 0..all.len() {
            let mut copied = vec![0; len];
            super::copy(&mut copied, &all[..len]);
            assert_eq!(copied, all[..len]);
            for (at, byte, end) in (0..all.len()).flat_map(|at| {
                [
                    (at, 0, len),
                    (at, 255, len),
                    (at, 0, len + 1),
                    (at, 255, len / 2),
                ]
            }) {
                let mut other = all.clone();
                other[at..].fill(!byte);
                other[at] = byte;
                assert_eq!(
                    super::compare(&copied, &other[..end]),
                    copied[..].cmp(&other[..end])
                );
                other[at + 1..].copy_from_slice(&all[at + 1..]);
                assert_eq!(super::equal(&copied, &other[..end]), copied == other[..end]);
            }
        }
    }
}
