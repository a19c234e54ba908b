//! Calls on a cache whose disk damages its records. `cargo test` runs the same code on random input.
#![no_main]

#[path = "../../tests/flash/model.rs"]
mod model;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    model::run(data);
});
