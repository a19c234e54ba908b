//! Pseudo-random numbers from a seed.

/// A splitmix64 generator.
#[derive(Clone, Copy, Debug)]
pub struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// A number below `count`, all exactly as likely.
    ///
    /// # Panics
    /// If `count` is 0.
    pub fn below(&mut self, count: usize) -> usize {
        assert!(count > 0);
        let mask = count.next_power_of_two() as u64 - 1;
        loop {
            if let Some(number) = usize::try_from(self.next() & mask)
                .ok()
                .filter(|&one| one < count)
            {
                return number;
            }
        }
    }
}
