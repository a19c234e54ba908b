//! LCS: the longest common subsequence of two values.
//!
//! In a row of the table of lengths each cell equals the one before it, or is greater by one. 64 such steps
//! are one word here, and a few operations compute the word below it (Hyyro, "Bit-parallel LCS-length
//! computation revisited"). Only some of the rows are kept, and the others are computed again on the way
//! back. So the longest allowed values take about 10 ms and some megabytes, although the table has a cell for
//! each pair of their bytes.

use fulmar_protocol::CommandError;

use crate::arguments::{integer, is};
use crate::call::length;
use crate::table::declare::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    read(("lcs", -3), Group::String, SLOW, Keys::One(KeySpec::range(1, 1, 1, &["RO", "access"])), lcs)
        .syntax("key key [LEN|IDX] [MINMATCHLEN length] [WITHMATCHLEN]")
        .docs("7.0.0", "O(product of their lengths)", "Compare two strings for their longest common subsequence"),
];

/// The most words of a table, and the most bytes of a value. Two values of the same length may be as long as
/// in Redis, some 11,500 bytes.
const WORK_MAX: usize = 2_200_000;

/// A part of the subsequence that is contiguous in both values: where it begins in each, and its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Match {
    at: [usize; 2],
    bytes_count: usize,
}

/// The form of LCS's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LcsForm {
    /// The subsequence itself.
    Bytes,
    /// LEN: its length.
    Length,
    /// IDX: where it is in both values.
    Matches {
        /// MINMATCHLEN: shorter matches are left out.
        bytes_min: i64,
        /// WITHMATCHLEN: each match with its length.
        with_lengths: bool,
    },
}

fn form_of(options: &[&[u8]]) -> Parsed<LcsForm> {
    let (mut wants_length, mut wants_matches) = (false, false);
    let (mut bytes_min, mut with_lengths) = (0, false);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if is(option, b"LEN") {
            wants_length = true;
        } else if is(option, b"IDX") {
            wants_matches = true;
        } else if is(option, b"WITHMATCHLEN") {
            with_lengths = true;
        } else if is(option, b"MINMATCHLEN") {
            bytes_min = integer(options.next().ok_or(CommandError::Syntax)?)?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok(match (wants_length, wants_matches) {
        (true, true) => return Err(CommandError::LcsForms),
        (true, false) => LcsForm::Length,
        (false, false) => LcsForm::Bytes,
        (false, true) => LcsForm::Matches {
            bytes_min,
            with_lengths,
        },
    })
}

fn lcs(call: &mut Call<'_>) -> Replied {
    if (call.args[1..3].iter()).any(|key| call.keys.entry(key).peek_string().is_err()) {
        return Err(CommandError::Other(
            "The specified keys must contain string values",
        ));
    }
    let form = form_of(&call.args[3..])?;
    let mut values = [Vec::new(), Vec::new()];
    for (copy, key) in values.iter_mut().zip(&call.args[1..3]) {
        let is_short = call.keys.entry(key).read_string(|value| {
            let is_short = value.len() <= WORK_MAX;
            if is_short {
                value.copy_to(copy);
            }
            is_short
        })?;
        if is_short == Some(false) {
            return Err(CommandError::LcsTooLong);
        }
    }
    let [one, other] = values;
    if one.len() * other.len().div_ceil(64) > WORK_MAX {
        return Err(CommandError::LcsTooLong);
    }
    let table = Table::new(&one, &other);
    let common = table.common;
    match form {
        LcsForm::Length => call.reply.integer(length(common)),
        LcsForm::Bytes => {
            let matches = table.matches();
            let mut parts = matches.iter().rev().map(|one_match| {
                let start = one_match.at[0];
                &one[start..start + one_match.bytes_count]
            });
            call.reply.bulk_parts(common, &mut parts);
        }
        LcsForm::Matches {
            bytes_min,
            with_lengths,
        } => {
            let mut matches = table.matches();
            matches.retain(|one| length(one.bytes_count) >= bytes_min);
            call.reply.map(2);
            call.reply.bulk(b"matches");
            call.reply.array(matches.len());
            for Match { at, bytes_count } in matches {
                call.reply.array(if with_lengths { 3 } else { 2 });
                for start in at {
                    call.reply.array(2);
                    call.reply.integer(length(start));
                    call.reply.integer(length(start + bytes_count - 1));
                }
                if with_lengths {
                    call.reply.integer(length(bytes_count));
                }
            }
            call.reply.bulk(b"len");
            call.reply.integer(length(common));
        }
    }
    Ok(())
}

/// The table of lengths. It has a row for each byte of `one`, with a bit for each byte of `other`, which is 0
/// where the length grows.
struct Table<'a> {
    one: &'a [u8],
    other: &'a [u8],
    /// The length of a row, which is at least 1.
    words_count: usize,
    /// For each byte that `one` has, a row with the positions in `other` that have it; and where that row starts.
    places: Vec<u64>,
    starts: [u32; 256],
    /// The row before each block of `block_rows` rows.
    kept: Vec<u64>,
    block_rows: usize,
    /// The length of the subsequence.
    common: usize,
}

impl<'a> Table<'a> {
    fn new(one: &'a [u8], other: &'a [u8]) -> Self {
        // The first row takes the bytes that `one` lacks.
        let words_count = other.len().div_ceil(64).max(1);
        let (mut starts, mut end) = ([0; 256], words_count);
        for &byte in one {
            if starts[usize::from(byte)] == 0 {
                starts[usize::from(byte)] = u32::try_from(end).expect("the values are short");
                end += words_count;
            }
        }
        let mut places = vec![0; end];
        for (at, &byte) in other.iter().enumerate() {
            places[starts[usize::from(byte)] as usize + at / 64] |= 1 << (at % 64);
        }
        let mut table = Self {
            one,
            other,
            words_count,
            places,
            starts,
            kept: Vec::new(),
            // Keeps as many rows as a block has.
            block_rows: one.len().isqrt().max(1),
            common: 0,
        };
        let mut row = vec![u64::MAX; words_count];
        for block in one.chunks(table.block_rows) {
            table.kept.extend_from_slice(&row);
            block.iter().for_each(|&byte| table.step(&mut row, byte));
        }
        table.common = row.iter().map(|word| word.count_zeros() as usize).sum();
        table
    }

    /// Turns a row into the one below it.
    fn step(&self, row: &mut [u64], byte: u8) {
        let mut carry = false;
        for (word, places) in row
            .iter_mut()
            .zip(&self.places[self.starts[usize::from(byte)] as usize..])
        {
            let (sum, is_over) = word.overflowing_add(*word & places);
            let (sum, is_carried_over) = sum.overflowing_add(carry.into());
            carry = is_over | is_carried_over;
            *word = sum | *word & !places;
        }
    }

    /// The contiguous parts, from the last to the first. If there are several subsequences, it is the one
    /// that Redis finds.
    fn matches(&self) -> Vec<Match> {
        let mut matches: Vec<Match> = Vec::new();
        let [mut i, mut j] = [self.one.len(), self.other.len()];
        let mut rows = Vec::with_capacity((self.block_rows + 1) * self.words_count);
        for (number, kept) in self.kept.chunks(self.words_count).enumerate().rev() {
            let start = number * self.block_rows;
            kept.clone_into(&mut rows);
            for &byte in &self.one[start..i] {
                let end = rows.len();
                rows.extend_from_within(end - self.words_count..);
                self.step(&mut rows[end..], byte);
            }
            while i > start && j > 0 {
                if self.one[i - 1] != self.other[j - 1] {
                    let grows = rows[(i - start) * self.words_count + (j - 1) / 64]
                        & 1 << ((j - 1) % 64)
                        == 0;
                    *(if grows { &mut i } else { &mut j }) -= 1;
                    continue;
                }
                let goes_on = matches.last_mut().filter(|next| next.at == [i, j]);
                [i, j] = [i - 1, j - 1];
                if let Some(next) = goes_on {
                    next.at = [i, j];
                    next.bytes_count += 1;
                } else {
                    matches.push(Match {
                        at: [i, j],
                        bytes_count: 1,
                    });
                }
            }
            if j == 0 {
                break;
            }
        }
        matches
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{prop_assert_eq, proptest};

    use super::Table;

    proptest! {
        /// By the definition, without bits.
        #[test]
        fn the_longest_is_found(one in vec(0u8..4, 0..200), other in vec(0u8..4, 0..200)) {
            let mut lengths = vec![vec![0; other.len() + 1]; one.len() + 1];
            for i in 0..one.len() {
                for j in 0..other.len() {
                    lengths[i + 1][j + 1] = match one[i] == other[j] {
                        true => lengths[i][j] + 1,
                        false => lengths[i][j + 1].max(lengths[i + 1][j]),
                    };
                }
            }
            let table = Table::new(&one, &other);
            prop_assert_eq!(table.common, lengths[one.len()][other.len()]);
            let matches = table.matches();
            for part in &matches {
                let [i, j] = part.at;
                prop_assert_eq!(&one[i..i + part.bytes_count], &other[j..j + part.bytes_count]);
            }
            prop_assert_eq!(matches.iter().map(|part| part.bytes_count).sum::<usize>(), table.common);
        }
    }
}
