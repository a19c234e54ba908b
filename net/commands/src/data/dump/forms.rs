//! The forms of values: the first byte of a payload, and of a key's record in an RDB file.

pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const SORTED_SET_OF_TEXTS: u8 = 3;
pub(super) const HASH: u8 = 4;
pub(super) const SORTED_SET: u8 = 5;
pub(super) const MODULE: u8 = 7;
pub(super) const HASH_ZIPMAP: u8 = 9;
pub(super) const LIST_ZIPLIST: u8 = 10;
pub(super) const SET_OF_INTEGERS: u8 = 11;
pub(super) const SORTED_SET_ZIPLIST: u8 = 12;
pub(super) const HASH_ZIPLIST: u8 = 13;
pub(super) const LIST_OF_ZIPLISTS: u8 = 14;
pub(super) const HASH_LISTPACK: u8 = 16;
pub(super) const SORTED_SET_LISTPACK: u8 = 17;
pub(super) const LIST_OF_LISTPACKS: u8 = 18;
pub(super) const SET_LISTPACK: u8 = 20;
/// Hashes whose fields have deadlines: Valkey's form, and the two of Redis.
pub(super) const VALKEY_TIMED_HASH: u8 = 22;
pub(super) const TIMED_HASH: u8 = 24;
pub(super) const TIMED_HASH_LISTPACK: u8 = 25;
/// The same two in the release candidates of Redis 7.4, without the earliest deadline in front.
pub(super) const EARLY_TIMED_HASH: u8 = 22;
pub(super) const EARLY_TIMED_HASH_LISTPACK: u8 = 23;
/// Streams as of Redis 5, 7.0, 7.2, 8.6 and 8.8. Each has more fields than the one before.
pub(super) const STREAMS: [u8; 5] = [15, 19, 21, 26, 27];
pub(super) const ARRAY: u8 = 28;
/// Hashes that share their names in a template. Two forms have that with them, and two refer to it by an id.
pub(super) const PACKED_WITH_TEMPLATE: u8 = 29;
pub(super) const PACKED_BY_TEMPLATE: u8 = 30;
pub(super) const HASH_WITH_TEMPLATE: u8 = 31;
pub(super) const HASH_BY_TEMPLATE: u8 = 32;
/// Marks a function library.
pub(super) const LIBRARY: u8 = 245;
