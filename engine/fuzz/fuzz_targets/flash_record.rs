//! Any bytes as a record or a header of the flash file. `cargo test` runs the same code on random input.
#![no_main]

#[path = "../../tests/flash/records.rs"]
mod records;

libfuzzer_sys::fuzz_target!(|data: &[u8]| records::decode(data));
