//! Makes LZ4 blocks in one pass.
//!
//! The library's fast mode knows 4,096 places of a dictionary, and takes the first match. This one takes the longest of three,
//! and lets it grow backwards over the match before it. Its blocks are a fifth shorter.

const INDEX_BITS: u32 = 15;
const RECENT_BITS: u32 = 12;
/// The bytes that the two hashes cover.
const SHORT_BYTES: usize = 5;
const LONG_BYTES: usize = 12;
const MULTIPLIER: u64 = 0x9E37_79B1_85EB_CA87;
/// After each so many bytes without a match, the steps get longer.
const SKIP_BYTES: usize = 32;

/// The format's shortest match, and the literals that it wants at the end. No match begins in the last `LONG_BYTES`.
const MATCH_BYTES_MIN: usize = 4;
const LAST_LITERALS: usize = 5;

type Window = [u8; LONG_BYTES];

/// The last place of each short and each long hash in a dictionary.
pub(super) struct Index(Box<[[u16; 1 << INDEX_BITS]; 2]>);

/// The same for the short hashes in the string itself. Those of earlier strings do no harm, since each match is compared.
pub(super) struct Encoder(Box<[u16; 1 << RECENT_BITS]>);

/// The literals before `start`, and a match up to `end`.
#[derive(Clone, Copy, Default)]
struct Sequence {
    literals: usize,
    start: usize,
    end: usize,
    distance: usize,
}

impl Index {
    pub(super) const BYTES: usize = 4 << INDEX_BITS;

    pub(super) fn new(dictionary: &[u8]) -> Self {
        let mut tables: Box<[_; 2]> = vec![[0; 1 << INDEX_BITS]; 2]
            .try_into()
            .expect("they are two");
        for (at, window) in (0..=u16::MAX).zip(
            dictionary
                .windows(LONG_BYTES)
                .filter_map(<[u8]>::first_chunk),
        ) {
            (tables[0][short_hash(window)], tables[1][long_hash(window)]) = (at, at);
        }
        Self(tables)
    }
}

impl Default for Encoder {
    fn default() -> Self {
        Self(Box::new([0; 1 << RECENT_BITS]))
    }
}

impl Encoder {
    pub(super) const BYTES: usize = 2 << RECENT_BITS;

    /// Writes the block of a string of at most 64 KiB, and returns its length. `out` must have room for the longest.
    pub(super) fn encode(
        &mut self,
        plain: &[u8],
        (dictionary, index): (&[u8], &Index),
        out: &mut [u8],
    ) -> usize {
        let (mut at, mut last, mut block) = (1, Sequence::default(), Block { out, len: 0 });
        while let Some(rest) = plain.get(at..)
            && let Some(window) = rest.first_chunk()
        {
            let hash = short_hash(window);
            let recent = std::mem::replace(
                &mut self.0[hash >> (INDEX_BITS - RECENT_BITS)],
                at.try_into().unwrap_or(0),
            );
            // A distance has 16 bits.
            let in_reach = |place: u16| {
                usize::from(place).max((dictionary.len() + at).saturating_sub(u16::MAX.into()))
            };
            let (recent, short) = (usize::from(recent).min(at - 1), in_reach(index.0[0][hash]));
            let begins =
                |source: &[u8]| source.first_chunk::<MATCH_BYTES_MIN>() == window.first_chunk();
            if [&plain[recent..], &dictionary[short..]].map(begins) == [false; 2] {
                at += 1 + (at - last.end) / SKIP_BYTES;
                continue;
            }
            let long = in_reach(index.0[1][long_hash(window)]);
            // A length above its distance, so that the choice takes no branch.
            let in_dictionary = |place: usize| {
                common_start(&dictionary[place..], rest) << 16 | (dictionary.len() + at - place)
            };
            let best = (common_start(&plain[recent..], rest) << 16 | (at - recent))
                .max(in_dictionary(short))
                .max(in_dictionary(long));
            let (end, distance) = (
                (at + (best >> 16)).min(plain.len() - LAST_LITERALS),
                best & 0xFFFF,
            );
            let (source, place) = if distance <= at {
                (plain, at)
            } else {
                (dictionary, dictionary.len() + at)
            };
            let start = (at
                - common_end(&source[..place - distance], &plain[..at], at - last.start))
            .max(last.start);
            // Two more literals are shorter than a sequence.
            last = if last.end == 0 || start <= last.start + 2 {
                Sequence {
                    literals: last.literals,
                    start,
                    end,
                    distance,
                }
            } else {
                block.push_sequence(last, plain);
                Sequence {
                    literals: last.end,
                    start: start.max(last.end),
                    end,
                    distance,
                }
            };
            at = end;
        }
        if last.end > 0 {
            block.push_sequence(last, plain);
        }
        block.push_literals(&plain[last.end..], plain.len() - last.end, 0);
        block.len
    }
}

struct Block<'a> {
    out: &'a mut [u8],
    len: usize,
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "each number is bounded by its field"
)]
impl Block<'_> {
    #[inline(always)]
    fn push_sequence(
        &mut self,
        Sequence {
            literals,
            start,
            end,
            distance,
        }: Sequence,
        plain: &[u8],
    ) {
        let match_code = end - start - MATCH_BYTES_MIN;
        self.push_literals(&plain[literals..], start - literals, match_code);
        self.out[self.len..][..2].copy_from_slice(&(distance as u16).to_le_bytes());
        self.len += 2;
        self.push_length(match_code);
    }

    /// The token, and the first `count` of these bytes.
    #[inline(always)]
    fn push_literals(&mut self, bytes: &[u8], count: usize, match_code: usize) {
        self.out[self.len] = (count.min(15) << 4 | match_code.min(15)) as u8;
        self.len += 1;
        self.push_length(count);
        // A copy of a fixed length is faster.
        match self.out[self.len..]
            .first_chunk_mut::<32>()
            .zip(bytes.first_chunk())
        {
            Some((to, from)) if count <= 32 => *to = *from,
            _ => self.out[self.len..][..count].copy_from_slice(&bytes[..count]),
        }
        self.len += count;
    }

    /// What did not fit the token.
    #[inline(always)]
    fn push_length(&mut self, mut length: usize) {
        while length >= 15 + 255 {
            self.out[self.len] = u8::MAX;
            (self.len, length) = (self.len + 1, length - 255);
        }
        self.out[self.len] = length.wrapping_sub(15) as u8;
        self.len += usize::from(length >= 15);
    }
}

#[inline(always)]
fn short_hash(&[first @ .., _, _, _, _]: &Window) -> usize {
    hash(u64::from_le_bytes(first) << (64 - 8 * SHORT_BYTES))
}

#[inline(always)]
fn long_hash(&[first @ .., a, b, c, d]: &Window) -> usize {
    hash(
        u64::from_le_bytes(first)
            .wrapping_mul(MULTIPLIER)
            .rotate_left(31)
            ^ u64::from(u32::from_le_bytes([a, b, c, d])),
    )
}

#[inline(always)]
fn hash(word: u64) -> usize {
    (word.wrapping_mul(MULTIPLIER) >> (64 - INDEX_BITS)) as usize
}

/// How many bytes are the same at the starts.
#[inline(always)]
fn common_start(one: &[u8], other: &[u8]) -> usize {
    let mut count = 0;
    while let Some((a, b)) = one[count..].first_chunk().zip(other[count..].first_chunk()) {
        match common_of_32(a, b) {
            32 => count += 32,
            same => return count + same,
        }
    }
    count
        + one[count..]
            .iter()
            .zip(&other[count..])
            .take_while(|(a, b)| a == b)
            .count()
}

#[inline(always)]
fn common_of_32(one: &[u8; 32], other: &[u8; 32]) -> usize {
    let half = |at: usize| {
        (u128::from_le_bytes(one.as_chunks().0[at]) ^ u128::from_le_bytes(other.as_chunks().0[at]))
            .trailing_zeros() as usize
            / 8
    };
    half(0) + half(0) / 16 * half(1)
}

/// The same at the ends, in whole steps of 8 until there are `enough`.
#[inline(always)]
fn common_end(one: &[u8], other: &[u8], enough: usize) -> usize {
    let mut count = 0;
    for (&a, &b) in one
        .as_rchunks()
        .1
        .iter()
        .rev()
        .zip(other.as_rchunks().1.iter().rev())
    {
        let same = (u64::from_le_bytes(a) ^ u64::from_le_bytes(b)).leading_zeros() as usize / 8;
        count += same;
        if same < 8 || count >= enough {
            break;
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::super::lz4::decompress;
    use super::{Encoder, Index};

    /// Runs, noise, and pieces of `source` or of itself.
    fn text(len: usize, source: &[u8], rng: &mut fastrand::Rng) -> Vec<u8> {
        let mut text = Vec::new();
        while text.len() < len {
            let count = rng.usize(..1_200) >> rng.u8(..8);
            let piece = |all: &[u8], rng: &mut fastrand::Rng| {
                Vec::from_iter(
                    all.iter()
                        .skip(rng.usize(..=all.len()))
                        .take(count)
                        .copied(),
                )
            };
            text.extend(match rng.u8(..4) {
                0 => vec![rng.u8(..2); count],
                1 => (0..count).map(|_| rng.u8(..)).collect(),
                2 => piece(source, rng),
                _ => piece(&text, rng),
            });
        }
        text[..len].to_vec()
    }

    #[test]
    #[cfg_attr(miri, ignore = "it calls the library")]
    fn the_library_reads_its_blocks() {
        let (mut rng, mut encoder, mut lengths) =
            (fastrand::Rng::with_seed(1), Encoder::default(), [0, 0]);
        for dictionary_len in [0, 5, 12, 3_000, 60_000, 65_536] {
            let dictionary = text(dictionary_len, &[], &mut rng);
            let index = Index::new(&dictionary);
            for len in (0..200).chain((200..=16_384).step_by(68)) {
                let plain = text(len, &dictionary, &mut rng);
                let (mut block, mut back) = (vec![0; len + len / 255 + 16], vec![0; len]);
                let block_len = encoder.encode(&plain, (&dictionary, &index), &mut block);
                assert_eq!(
                    decompress(&dictionary, &block[..block_len], &mut back),
                    Some(len)
                );
                assert!(back == plain);
                lengths = [lengths[0] + len, lengths[1] + block_len];
            }
        }
        assert!(lengths[1] < lengths[0] * 2 / 5, "{lengths:?}");
    }
}
