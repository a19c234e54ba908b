//! Commands on keys, one file a family.
#![allow(clippy::wildcard_imports, reason = "`declare` is made for it")]

pub(crate) mod bitmaps;
pub(crate) mod bounded;
pub(crate) mod collections;
pub(crate) mod combined;
pub(crate) mod databases;
pub(crate) mod dump;
pub(crate) mod expiry;
mod f80;
pub(crate) mod geo;
pub(crate) mod guard;
pub(crate) mod hyperloglog;
pub(crate) mod items;
pub(crate) mod keys;
pub(crate) mod lcs;
pub(crate) mod matching;
pub(crate) mod memcached;
pub(crate) mod numbers;
pub(crate) mod receipts;
pub(crate) mod set;
pub(crate) mod sort;
mod steps;
pub(crate) mod streams;
pub(crate) mod strings;

pub use bitmaps::fields::last_byte_of_bit_fields;
pub use collections::algebra::foreign::Combination;
pub use databases::{ScanOptions, listed_pattern, scan_cursor};
pub use dump::{decode_library_record, dump_libraries, rdb, restore_libraries};

use crate::Call;
use crate::table::declare::Replied;

/// Whether an option is among these arguments.
fn has_word(args: &[&[u8]], option: &str) -> bool {
    args.iter()
        .any(|word| word.eq_ignore_ascii_case(option.as_bytes()))
}

/// A command's buffer may be so long without reserving its memory.
const UNRESERVED_BYTES: usize = 1 << 20;

/// Reserves what a command keeps about each of its keys, if they are very many.
fn reserve_per_key(call: &mut Call<'_>, keys_count: usize, bytes_each: usize) -> Replied {
    match keys_count * bytes_each {
        ..=UNRESERVED_BYTES => Ok(()),
        bytes => call.keys.reserve(bytes),
    }
}
