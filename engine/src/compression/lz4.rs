//! Safe calls into the LZ4 library. `lz4-sys` builds it, but does not declare its functions for dictionaries.
//!
//! # Invariants
//! 1. A `Streams` owns two valid streams of the library.
//! 2. Those of a `Codebook` point into its dictionary, and are only read once it is made.
//! 3. Those of a `Compressor` are reset before each use, so their old pointers are never followed.

use std::ffi::{c_int, c_void};
use std::ptr::NonNull;
use std::sync::Arc;

use lz4_sys::{LZ4_compress_default, LZ4_compressBound};

use super::Dictionary;

/// Level 6 gains 2 % for a third more time.
const THOROUGH_LEVEL: c_int = 4;
/// The two streams of the library together.
const STREAMS_BYTES: usize = 273 << 10;

type Stream = NonNull<c_void>;

unsafe extern "C" {
    safe fn LZ4_createStream() -> Option<Stream>;
    safe fn LZ4_createStreamHC() -> Option<Stream>;
    fn LZ4_freeStream(stream: Stream) -> c_int;
    fn LZ4_freeStreamHC(stream: Stream) -> c_int;
    fn LZ4_resetStream_fast(stream: Stream);
    fn LZ4_resetStreamHC_fast(stream: Stream, level: c_int);
    fn LZ4_loadDictSlow(stream: Stream, dictionary: *const u8, len: c_int) -> c_int;
    fn LZ4_loadDictHC(stream: Stream, dictionary: *const u8, len: c_int) -> c_int;
    fn LZ4_attach_dictionary(stream: Stream, dictionary: Stream);
    fn LZ4_attach_HC_dictionary(stream: Stream, dictionary: Stream);
    fn LZ4_compress_fast_continue(
        stream: Stream,
        from: *const u8,
        to: *mut u8,
        len: c_int,
        room: c_int,
        acceleration: c_int,
    ) -> c_int;
    fn LZ4_compress_HC_continue(
        stream: Stream,
        from: *const u8,
        to: *mut u8,
        len: c_int,
        room: c_int,
    ) -> c_int;
    fn LZ4_decompress_safe_usingDict(
        from: *const u8,
        to: *mut u8,
        len: c_int,
        room: c_int,
        dictionary: *const u8,
        dictionary_len: c_int,
    ) -> c_int;
}

/// How hard a string is compressed. Reading costs the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effort {
    /// Plain LZ4.
    Fast,
    /// LZ4-HC: about a quarter shorter, in six times the time.
    Thorough,
}

impl Effort {
    /// About the length of a fast block, from that of one with this effort.
    pub(crate) fn as_if_fast(self, len: usize) -> usize {
        len + len * self as usize * 2 / 5
    }
}

/// A dictionary with the tables for finding matches in it.
pub struct Codebook {
    streams: Streams,
    dictionary: Arc<Dictionary>,
}

/// The working memory for compressing.
#[derive(Default)]
pub struct Compressor(Streams);

struct Streams {
    fast: Stream,
    thorough: Stream,
}

// SAFETY: a stream is heap memory that belongs to no thread.
unsafe impl Send for Streams {}
// SAFETY: invariant 2.
unsafe impl Sync for Codebook {}

impl Codebook {
    /// Its memory beside the dictionary.
    pub const BYTES: usize = STREAMS_BYTES;

    /// Builds the tables, in about a millisecond.
    pub fn new(dictionary: Arc<Dictionary>) -> Self {
        let (streams, bytes) = (Streams::default(), dictionary.bytes());
        // SAFETY: invariant 1, and the dictionary outlives the streams.
        unsafe { LZ4_loadDictSlow(streams.fast, bytes.as_ptr(), length(bytes)) };
        // SAFETY: the same.
        unsafe { LZ4_loadDictHC(streams.thorough, bytes.as_ptr(), length(bytes)) };
        Self {
            streams,
            dictionary,
        }
    }

    /// Its dictionary.
    pub fn dictionary(&self) -> &Arc<Dictionary> {
        &self.dictionary
    }
}

impl Compressor {
    /// Its memory.
    pub const BYTES: usize = STREAMS_BYTES;

    /// Appends the block of a string.
    #[expect(
        clippy::multiple_unsafe_ops_per_block,
        reason = "the library wants these calls together"
    )]
    pub fn compress(
        &mut self,
        plain: &[u8],
        codebook: &Codebook,
        effort: Effort,
        out: &mut Vec<u8>,
    ) {
        let (from, len, start) = (plain.as_ptr(), length(plain), out.len());
        // SAFETY: it only computes.
        let room = unsafe { LZ4_compressBound(len) };
        out.resize(start + room.unsigned_abs() as usize, 0);
        let (to, Streams { fast, thorough }) = (out[start..].as_mut_ptr(), &self.0);
        // SAFETY: invariants 1 to 3, and each buffer is passed with its length.
        let written = unsafe {
            match effort {
                Effort::Fast => {
                    LZ4_resetStream_fast(*fast);
                    LZ4_attach_dictionary(*fast, codebook.streams.fast);
                    LZ4_compress_fast_continue(*fast, from, to, len, room, 1)
                }
                Effort::Thorough => {
                    LZ4_resetStreamHC_fast(*thorough, THOROUGH_LEVEL);
                    LZ4_attach_HC_dictionary(*thorough, codebook.streams.thorough);
                    LZ4_compress_HC_continue(*thorough, from, to, len, room)
                }
            }
        };
        assert!(written > 0, "there is room for the longest block");
        out.truncate(start + written.unsigned_abs() as usize);
    }
}

impl Default for Streams {
    fn default() -> Self {
        let [fast, thorough] =
            [LZ4_createStream(), LZ4_createStreamHC()].map(|one| one.expect("out of memory"));
        Self { fast, thorough }
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        // SAFETY: invariant 1.
        unsafe { LZ4_freeStream(self.fast) };
        // SAFETY: the same.
        unsafe { LZ4_freeStreamHC(self.thorough) };
    }
}

/// Whether these bytes can be compressed into `room` without a dictionary.
pub fn shrinks_to(plain: &[u8], room: usize) -> bool {
    compress_within(plain, room).is_some()
}

/// Their block, if so.
pub(crate) fn compress_within(plain: &[u8], room: usize) -> Option<Vec<u8>> {
    let mut out = vec![0; room];
    let room = length(&out);
    // SAFETY: each buffer is passed with its length.
    let len = unsafe {
        LZ4_compress_default(
            plain.as_ptr().cast(),
            out.as_mut_ptr().cast(),
            length(plain),
            room,
        )
    };
    out.truncate(len.try_into().ok()?);
    (len > 0).then_some(out)
}

/// Writes a block's string to the start of `out`, and returns its length; `None` if it is invalid or too long.
pub(crate) fn decompress(dictionary: &[u8], block: &[u8], out: &mut [u8]) -> Option<usize> {
    let room = length(out);
    // SAFETY: each buffer is passed with its length, and the library checks the block against these.
    unsafe {
        LZ4_decompress_safe_usingDict(
            block.as_ptr(),
            out.as_mut_ptr(),
            length(block),
            room,
            dictionary.as_ptr(),
            length(dictionary),
        )
    }
    .try_into()
    .ok()
}

/// The same within a window that has the dictionary up to `at`. This takes a third less time.
#[inline]
pub(super) fn decompress_behind(window: &mut [u8], at: usize, block: &[u8]) -> Option<usize> {
    let (dictionary_len, room, start) = (
        length(&window[..at]),
        length(&window[at..]),
        window.as_mut_ptr(),
    );
    // SAFETY: as in `decompress`.
    unsafe {
        LZ4_decompress_safe_usingDict(
            block.as_ptr(),
            start.wrapping_add(at),
            length(block),
            room,
            start,
            dictionary_len,
        )
    }
    .try_into()
    .ok()
}

fn length(bytes: &[u8]) -> c_int {
    bytes.len().try_into().unwrap_or(c_int::MAX)
}
