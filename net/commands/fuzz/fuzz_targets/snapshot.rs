//! Snapshots as they are, and with their checksums made right: no panic.
#![no_main]

#[expect(dead_code, reason = "it serves several tests")]
#[path = "../../tests/store.rs"]
mod store;

const HEADER_BYTES: usize = 20;
const BLOCK_HEADER_BYTES: usize = 10;

/// As far as the lengths of the blocks are right.
fn correct_checksums(file: &mut [u8]) -> Option<()> {
    let (header, mut rest) = file.split_at_mut_checked(HEADER_BYTES)?;
    let mut numbers = std::collections::HashMap::<u16, u64>::new();
    loop {
        let (head, more) = rest.split_at_mut_checked(BLOCK_HEADER_BYTES)?;
        let stream = u16::from_le_bytes([head[0], head[1]]);
        let len = u32::from_le_bytes(head[2..6].try_into().ok()?);
        let (payload, more) = more.split_at_mut_checked(len as usize)?;
        let number = numbers.entry(stream).or_default();
        let id = [u64::from(stream), *number].map(u64::to_le_bytes);
        let checksum = crc32fast::hash(&[&header[12..], &id[0], &id[1], payload].concat());
        head[6..].copy_from_slice(&checksum.to_le_bytes());
        (*number, rest) = (*number + 1, more);
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut file = data.to_vec();
    correct_checksums(&mut file);
    let mut store = store::Store::new(8 << 20);
    if store.load(file).is_ok() {
        store.begin_saving();
        store.finish_saving();
    }
});
