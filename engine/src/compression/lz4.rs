//! Safe calls into the LZ4 library. `lz4-sys` builds it, but does not declare its functions for dictionaries.
//!
//! # Invariants
//! 1. An `OwnedStream` is a valid stream of the library.
//! 2. That of a `Codebook` points into its dictionary, and is only read once it is made.
//! 3. That of a `Compressor` is reset before each use, so its old pointers are never followed.

use std::ffi::{c_int, c_void};
use std::ptr::NonNull;
use std::sync::Arc;

use lz4_sys::{LZ4_compress_default, LZ4_compressBound};

use super::Dictionary;
use super::encoder::{Encoder, Index};

/// Level 6 gains 2 % for a third more time.
const THOROUGH_LEVEL: c_int = 4;
const STREAM_BYTES: usize = 257 << 10;

type Stream = NonNull<c_void>;

unsafe extern "C" {
    safe fn LZ4_createStreamHC() -> Option<Stream>;
    fn LZ4_freeStreamHC(stream: Stream) -> c_int;
    fn LZ4_resetStreamHC_fast(stream: Stream, level: c_int);
    fn LZ4_loadDictHC(stream: Stream, dictionary: *const u8, len: c_int) -> c_int;
    fn LZ4_attach_HC_dictionary(stream: Stream, dictionary: Stream);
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
    /// In one pass.
    Fast,
    /// LZ4-HC: about a tenth shorter, in four times the time.
    Thorough,
}

impl Effort {
    /// About the length of a fast block, from that of one with this effort.
    pub(crate) fn as_if_fast(self, len: usize) -> usize {
        len + len * self as usize / 9
    }
}

/// A dictionary with the tables for finding matches in it.
pub struct Codebook {
    stream: OwnedStream,
    index: Index,
    dictionary: Arc<Dictionary>,
}

/// The working memory for compressing.
#[derive(Default)]
pub struct Compressor(Encoder, OwnedStream);

struct OwnedStream(Stream);

// SAFETY: a stream is heap memory that belongs to no thread.
unsafe impl Send for OwnedStream {}
// SAFETY: invariant 2.
unsafe impl Sync for Codebook {}

impl Codebook {
    /// Its memory beside the dictionary.
    pub const BYTES: usize = STREAM_BYTES + Index::BYTES;

    /// Builds the tables, in about a millisecond.
    pub fn new(dictionary: Arc<Dictionary>) -> Self {
        let (stream, bytes) = (OwnedStream::default(), dictionary.bytes());
        // SAFETY: invariant 1, and the dictionary outlives the stream.
        unsafe { LZ4_loadDictHC(stream.0, bytes.as_ptr(), length(bytes)) };
        Self {
            stream,
            index: Index::new(bytes),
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
    pub const BYTES: usize = STREAM_BYTES + Encoder::BYTES;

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
        let Self(encoder, OwnedStream(stream)) = self;
        if effort == Effort::Fast {
            let written = encoder.encode(
                plain,
                (codebook.dictionary.bytes(), &codebook.index),
                &mut out[start..],
            );
            return out.truncate(start + written);
        }
        // SAFETY: invariants 1 to 3, and each buffer is passed with its length.
        let written = unsafe {
            LZ4_resetStreamHC_fast(*stream, THOROUGH_LEVEL);
            LZ4_attach_HC_dictionary(*stream, codebook.stream.0);
            LZ4_compress_HC_continue(*stream, from, out[start..].as_mut_ptr(), len, room)
        };
        assert!(written > 0, "there is room for the longest block");
        out.truncate(start + written.unsigned_abs() as usize);
    }
}

impl Default for OwnedStream {
    fn default() -> Self {
        Self(LZ4_createStreamHC().expect("out of memory"))
    }
}

impl Drop for OwnedStream {
    fn drop(&mut self) {
        // SAFETY: invariant 1.
        unsafe { LZ4_freeStreamHC(self.0) };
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
