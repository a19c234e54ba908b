//! A prefix that rejects most keys by comparing one word.

const WORD_BYTES: usize = size_of::<u64>();

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Prefix {
    pub(super) bytes: Box<[u8]>,
    word: u64,
    mask: u64,
}

impl Prefix {
    pub(super) fn new(bytes: &[u8]) -> Self {
        Self {
            bytes: bytes.into(),
            word: first_word(bytes),
            mask: first_word(&vec![u8::MAX; bytes.len()]),
        }
    }

    /// `word` is the key's [first](first_word).
    #[inline(always)]
    pub(super) fn matches(&self, key: &[u8], word: u64) -> bool {
        let len = self.bytes.len();
        word & self.mask == self.word
            && len <= key.len()
            && (len <= WORD_BYTES || key.starts_with(&self.bytes))
    }
}

/// The first bytes, filled up with zeros.
#[inline(always)]
pub(super) fn first_word(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(&word) => u64::from_le_bytes(word),
        None => bytes
            .iter()
            .rfold(0, |word, &byte| word << 8 | u64::from(byte)),
    }
}
