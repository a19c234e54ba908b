//! RDB files, and RESTORE with their payloads: no panic.
#![no_main]

#[expect(dead_code, reason = "it serves several tests")]
#[path = "../../tests/store.rs"]
mod store;

libfuzzer_sys::fuzz_target!(|file: &[u8]| {
    let mut store = store::Store::new(8 << 20);
    let _ = store.import(file);
    store.begin_saving();
    store.finish_saving();
});
