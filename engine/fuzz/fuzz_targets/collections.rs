//! Sequences of calls on collections against a model. `cargo test` runs the same code on seeded inputs.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/collections.rs"]
mod collections;

fuzz_target!(|data: &[u8]| {
    let _ = collections::run(data);
});
