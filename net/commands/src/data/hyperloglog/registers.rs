//! All registers of a HyperLogLog with a byte each, for work with vector instructions.

use fulmar_engine::vectorized;

use super::{REGISTERS_COUNT, Register};

/// In the dense form, a group of four registers takes three bytes.
const GROUPS_COUNT: usize = REGISTERS_COUNT / 4;

/// Up to this value, a sum of powers is exact in a float.
const SUMMED_VALUE_MAX: u8 = 39;

/// The first registers of all groups, then the second ones, and so on.
pub(super) struct Registers([[u8; GROUPS_COUNT]; 4]);

impl Registers {
    pub(super) const EMPTY: Self = Self([[0; GROUPS_COUNT]; 4]);

    pub(super) fn raise(&mut self, (index, value): Register) {
        let register = &mut self.0[index % 4][index / 4];
        *register = value.max(*register);
    }

    pub(super) fn raise_by_dense(&mut self, dense: &[u8]) {
        let groups = &dense.as_chunks().0[..GROUPS_COUNT];
        vectorized(
            #[inline(always)]
            move || {
                for (group, &[a, b, c]) in groups[..GROUPS_COUNT].iter().enumerate() {
                    for (all, value) in
                        self.0
                            .iter_mut()
                            .zip([a, a >> 6 | b << 2, b >> 4 | c << 4, c >> 2])
                    {
                        all[group] = all[group].max(value & 63);
                    }
                }
            },
        );
    }

    pub(super) fn write_dense(&self, dense: &mut [u8]) {
        vectorized(
            #[inline(always)]
            move || {
                let [a, b, c, d] = &self.0;
                for (at, group) in dense.as_chunks_mut().0[..GROUPS_COUNT]
                    .iter_mut()
                    .enumerate()
                {
                    *group = [
                        a[at] | b[at] << 6,
                        b[at] >> 2 | c[at] << 4,
                        c[at] >> 4 | d[at] << 2,
                    ];
                }
            },
        );
    }

    /// Visits those that are not 0, in their order.
    pub(super) fn for_each(&self, mut visit: impl FnMut(Register)) {
        for block in 0..GROUPS_COUNT / 8 {
            let mut used = self.0.iter().fold(0, |used, all| {
                used | u64::from_le_bytes(all.as_chunks().0[block])
            });
            while used != 0 {
                let byte = used.trailing_zeros() as usize / 8;
                used &= !(0xff << (8 * byte));
                let group = 8 * block + byte;
                (4 * group..)
                    .zip(self.0.iter().map(|all| all[group]))
                    .filter(|one| one.1 > 0)
                    .for_each(&mut visit);
            }
        }
    }

    /// The number of those that are not 0, and the sum of 2^-value of them; `None` if that would not be exact.
    #[expect(clippy::cast_precision_loss, reason = "it has at most 53 bits")]
    pub(super) fn sum(&self) -> Option<(u32, f64)> {
        const ONE: u64 = 1 << SUMMED_VALUE_MAX;
        vectorized(
            #[inline(always)]
            || {
                let (mut highest, mut used_count, mut sum) = (0, 0, 0);
                for block in self.0.as_flattened().as_chunks::<128>().0 {
                    let (mut block_highest, mut zeros_count) = (0, 0_u8);
                    for &value in block {
                        block_highest = value.max(block_highest);
                    }
                    if block_highest == 0 {
                        continue;
                    }
                    for &value in block {
                        zeros_count += u8::from(value == 0);
                    }
                    for &value in block {
                        sum += ONE.wrapping_shr(value.into());
                    }
                    sum -= u64::from(zeros_count) * ONE;
                    (highest, used_count) = (
                        block_highest.max(highest),
                        used_count + u32::from(128 - zeros_count),
                    );
                }
                (highest <= SUMMED_VALUE_MAX).then_some((used_count, sum as f64 / ONE as f64))
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::{DENSE_BYTES, HEADER_BYTES, Histogram, place_of};
    use super::{REGISTERS_COUNT, Registers};

    #[test]
    fn vector_loops_agree_with_single_registers() {
        let mut rng = fastrand::Rng::with_seed(1);
        for value_max in [1, 20, 39, 63] {
            let values = Vec::from_iter(
                (0..REGISTERS_COUNT)
                    .map(|index| (index, rng.u8(..=value_max)))
                    .filter(|one| one.1 > 0),
            );
            let (mut written, mut read, mut dense, mut histogram) = (
                Registers::EMPTY,
                Registers::EMPTY,
                vec![0; DENSE_BYTES],
                Histogram::EMPTY,
            );
            values.iter().for_each(|&one| written.raise(one));
            written.write_dense(&mut dense[HEADER_BYTES..]);
            for &(index, value) in &values {
                let (offset, shift) = place_of(index);
                assert_eq!(
                    u16::from_le_bytes([dense[offset], dense[offset + 1]]) >> shift & 63,
                    u16::from(value)
                );
                histogram.note((index, value));
            }
            read.raise_by_dense(&dense[HEADER_BYTES..]);
            let mut seen = Vec::new();
            read.for_each(|one| seen.push(one));
            assert_eq!(seen, values);
            assert_eq!(read.sum(), (value_max <= 39).then(|| histogram.sum()));
        }
    }
}
