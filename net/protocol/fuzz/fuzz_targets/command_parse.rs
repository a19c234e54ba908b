//! Inline commands on an empty shard: no panic, and exactly one reply.
//!
//! Run with `-dict=resp.dict`.
#![no_main]

#[expect(dead_code, reason = "it serves several tests")]
#[path = "../../../commands/tests/store.rs"]
mod store;
#[path = "../../../commands/tests/support.rs"]
mod support;

use fulmar_commands::table::long_argument;
use fulmar_protocol::resp::{Decoded, Decoder, Slices, next_value};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let input = [data, b"\n"].concat();
    let (mut decoder, mut slices) = (Decoder::new(1024, long_argument), Slices::new());
    if let Decoded::Command { frame, .. } = decoder.decode(&input, &mut slices) {
        let reply = support::answer(frame.argv().args);
        assert_eq!(next_value(&mut &reply[..]), Some(&reply[..]));
    }
});
