//! Payloads of RESTORE with a right checksum: no panic, and no value beyond the limit.
#![no_main]

#[expect(dead_code, reason = "nothing is encoded")]
#[path = "../../../commands/src/data/dump/payload.rs"]
mod dump;

use crc::{CRC_64_REDIS, Crc};
use fulmar_protocol::CommandError;
use libfuzzer_sys::fuzz_target;

const BYTES_MAX: usize = 8_192;
static CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

fuzz_target!(|data: &[u8]| {
    let payload = [data, &CHECKSUM.checksum(data).to_le_bytes()].concat();
    let allow = |bytes, _| {
        (bytes <= BYTES_MAX)
            .then_some(())
            .ok_or(CommandError::ValueTooLong)
    };
    if let Ok(value) = dump::decode(&payload, allow) {
        assert!(value.len() <= BYTES_MAX.max(data.len()));
    }
});
