//! Calls on compressed strings, and any bytes as a block. `cargo test` runs the same code on random input.
#![no_main]

#[path = "../../tests/compression/model.rs"]
mod model;

libfuzzer_sys::fuzz_target!(|data: &[u8]| model::run(data));
