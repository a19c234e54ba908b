//! memcached's protocols: the same commands whole and in pieces, each of which the shard can read and answer.
//!
//! The first byte is the length of the pieces, and whether the client is authenticated. Run with `-dict=memcached.dict`.
#![no_main]

#[path = "../../tests/memcached/transcript.rs"]
mod transcript;

use libfuzzer_sys::fuzz_target;
use transcript::transcript;

fuzz_target!(|data: &[u8]| {
    if let Some((&first, input)) = data.split_first() {
        let pieces = input.chunks(usize::from(first).max(1));
        assert_eq!(transcript(pieces, first < 240), transcript([input].into_iter(), first < 240));
    }
});
