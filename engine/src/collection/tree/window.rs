//! Reads 64 bytes of a leaf's slots at once. A loop over single slots ends at a place that the processor can't predict.

#[cfg(not(target_arch = "x86_64"))]
pub(super) use portable::{equal, sum_lengths};
#[cfg(target_arch = "x86_64")]
pub(super) use sse2::{equal, sum_lengths};

pub(super) const WINDOW_BYTES: usize = 64;

pub(super) type Window = [u8; WINDOW_BYTES];

/// Selects the lengths in the first `bytes_count` bytes, where a slot has one byte or two.
#[inline(always)]
pub(super) fn mask(bytes_count: usize, has_tags: bool) -> &'static Window {
    static MASKS: [[[[u8; 2]; WINDOW_BYTES / 2]; 2]; 2] = [
        [[[0xff, 0xff]; 32], [[0; 2]; 32]],
        [[[0xff, 0]; 32], [[0; 2]; 32]],
    ];
    let all = MASKS[usize::from(has_tags)].as_flattened().as_flattened();
    all[WINDOW_BYTES - bytes_count.min(WINDOW_BYTES)..]
        .first_chunk()
        .expect("it has two windows")
}

#[cfg(any(test, not(target_arch = "x86_64")))]
mod portable {
    use super::super::leaf::length_in;
    use super::Window;

    /// The bytes of the entries whose lengths the mask selects.
    #[inline]
    #[expect(
        clippy::cast_possible_truncation,
        reason = "with 16 bits, one instruction adds many"
    )]
    pub(crate) fn sum_lengths(window: &Window, mask: &Window) -> usize {
        window
            .iter()
            .zip(mask)
            .map(|(slot, mask)| length_in(slot & mask) as u16)
            .sum::<u16>()
            .into()
    }

    /// A bit for each byte that is `wanted`.
    #[inline]
    pub(crate) fn equal(window: &Window, wanted: u8) -> u64 {
        let flags = window.map(|byte| u8::from(byte == wanted));
        // The product has the lowest bit of each byte in its highest byte.
        flags.as_chunks().0.iter().rfold(0, |bits, &word| {
            bits << 8 | u64::from_le_bytes(word).wrapping_mul(0x0102_0408_1020_4080) >> 56
        })
    }
}

#[cfg(target_arch = "x86_64")]
#[expect(clippy::multiple_unsafe_ops_per_block, reason = "all need only SSE2")]
mod sse2 {
    use std::arch::x86_64::{
        __m128i, _mm_add_epi64, _mm_and_si128, _mm_cmpeq_epi8, _mm_cvtsi128_si32,
        _mm_movemask_epi8, _mm_sad_epu8, _mm_set1_epi8, _mm_setzero_si128, _mm_unpackhi_epi64,
    };

    use super::super::entry::STUB_BYTES;
    use super::super::leaf::STUB;
    use super::Window;

    #[inline(always)]
    fn load(window: &Window) -> [__m128i; 4] {
        // SAFETY: the sizes are equal, and any bytes are valid vectors.
        unsafe { std::mem::transmute(*window) }
    }

    #[inline(always)]
    pub(crate) fn sum_lengths(window: &Window, mask: &Window) -> usize {
        const EXCESS: u8 = STUB - STUB_BYTES.to_le_bytes()[0];
        let (window, mask) = (load(window), load(mask));
        // SAFETY: every x86-64 processor has SSE2.
        unsafe {
            let mut sums = _mm_setzero_si128();
            for (&slots, &mask) in window.iter().zip(&mask) {
                let lengths = _mm_and_si128(slots, mask);
                let stubs = _mm_cmpeq_epi8(lengths, _mm_set1_epi8(STUB.cast_signed()));
                sums = _mm_add_epi64(
                    sums,
                    _mm_sad_epu8(
                        lengths,
                        _mm_and_si128(stubs, _mm_set1_epi8(EXCESS.cast_signed())),
                    ),
                );
            }
            _mm_cvtsi128_si32(_mm_add_epi64(sums, _mm_unpackhi_epi64(sums, sums))).cast_unsigned()
                as usize
        }
    }

    #[inline(always)]
    pub(crate) fn equal(window: &Window, wanted: u8) -> u64 {
        load(window).iter().rfold(0, |bits, &bytes| {
            // SAFETY: every x86-64 processor has SSE2.
            let found = unsafe {
                _mm_movemask_epi8(_mm_cmpeq_epi8(bytes, _mm_set1_epi8(wanted.cast_signed())))
            };
            bits << 16 | u64::from(found.cast_unsigned())
        })
    }
}

#[cfg(test)]
#[cfg_attr(
    not(target_arch = "x86_64"),
    allow(unused_qualifications, reason = "both paths are the portable one")
)]
mod tests {
    use proptest::prelude::*;

    use super::super::leaf::length_in;
    use super::{Window, equal, mask, portable, sum_lengths};

    proptest! {
        #[test]
        fn both_paths_agree_with_a_loop(window: Window, count in 0..70_usize, has_tags: bool) {
            let step = 1 + usize::from(has_tags);
            let (mask, sum) = (mask(count * step, has_tags), window.into_iter().step_by(step).take(count).map(length_in).sum::<usize>());
            prop_assert_eq!([sum_lengths(&window, mask), portable::sum_lengths(&window, mask)], [sum; 2]);
            let bits = window.iter().rfold(0, |bits, &byte| bits << 1 | u64::from(byte == window[9]));
            prop_assert_eq!([equal(&window, window[9]), portable::equal(&window, window[9])], [bits; 2]);
        }
    }
}
