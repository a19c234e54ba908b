//! Any bytes as a record or a header, and calls on a cache whose disk damages them. `cargo test` runs the same code on random input.
#![no_main]

#[path = "../../tests/flash/model.rs"]
mod model;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    model::run(data);
});
