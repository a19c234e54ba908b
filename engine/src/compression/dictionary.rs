//! The pieces that many values have in common, as zstd's trainer finds them.

use zstd_sys::{ZDICT_fastCover_params_t, ZDICT_params_t, ZDICT_trainFromBuffer_fastCover};

use super::lz4;
use crate::limits::{COMPRESSED_BYTES, DICTIONARY_BYTES_MAX};

/// A dictionary has at most this fraction of its samples' bytes.
const SAMPLES_DIVISOR: usize = 3;

/// The trainer's own search for these takes six times as long, and gains nothing for LZ4.
const PARAMETERS: ZDICT_fastCover_params_t = ZDICT_fastCover_params_t {
    k: 1_024,
    d: 8,
    f: 17,
    steps: 0,
    nbThreads: 0,
    splitPoint: 1.0,
    accel: 1,
    shrinkDict: 0,
    shrinkDictMaxRegression: 0,
    zParams: ZDICT_params_t {
        compressionLevel: 1,
        notificationLevel: 0,
        dictID: 0,
    },
};

/// Bytes that LZ4 blocks refer to, as if they came before each string.
#[derive(PartialEq, Eq)]
pub struct Dictionary(Box<[u8]>);

impl Dictionary {
    /// `None` if they are too many.
    pub fn new(bytes: &[u8]) -> Option<Self> {
        (bytes.len() <= DICTIONARY_BYTES_MAX).then(|| Self(bytes.into()))
    }

    /// Learns from samples of these lengths, which lie one behind the other. This takes about 50 ms for each MiB.
    ///
    /// # Panics
    /// If the lengths don't add up to the samples.
    pub fn train(samples: &[u8], lengths: &[usize]) -> Self {
        assert_eq!(
            lengths
                .iter()
                .try_fold(samples.len(), |left, &len| left.checked_sub(len)),
            Some(0)
        );
        let mut bytes = vec![0u8; (samples.len() / SAMPLES_DIVISOR).min(DICTIONARY_BYTES_MAX)];
        let count = lengths.len().try_into().unwrap_or(0);
        // SAFETY: each buffer is passed with its length, and the samples have as many bytes as their lengths say.
        let len = unsafe {
            ZDICT_trainFromBuffer_fastCover(
                bytes.as_mut_ptr().cast(),
                bytes.len(),
                samples.as_ptr().cast(),
                lengths.as_ptr(),
                count,
                PARAMETERS,
            )
        };
        // An error, as for too few samples, is a huge number.
        Self(
            bytes
                .get(..len)
                .unwrap_or_else(|| &samples[..bytes.len()])
                .into(),
        )
    }

    /// Its bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// `None` unless the block is valid and gives a string of this length, which may be compressed.
    pub fn decompress(&self, block: &[u8], len: usize) -> Option<Vec<u8>> {
        let mut plain = COMPRESSED_BYTES.contains(&len).then(|| vec![0; len])?;
        (lz4::decompress(&self.0, block, &mut plain) == Some(len)).then_some(plain)
    }
}

impl std::fmt::Debug for Dictionary {
    /// Hides the pieces of values.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Dictionary({} bytes)", self.0.len())
    }
}
