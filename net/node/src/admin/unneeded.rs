//! Redis's parameters for encodings, lazy freeing and rehashing. Deployment scripts set them, so they are checked and kept,
//! but they change nothing.

use fulmar_protocol::command::number::{memory_bytes, parse_i64};

/// Their names, and Redis's defaults.
pub(super) const PARAMETERS: &[(&str, &str)] = &[
    ("activedefrag", "no"),
    ("activerehashing", "yes"),
    ("hash-max-listpack-entries", "512"),
    ("hash-max-listpack-value", "64"),
    ("hash-max-ziplist-entries", "512"),
    ("hash-max-ziplist-value", "64"),
    ("hll-sparse-max-bytes", "3000"),
    ("lazyfree-lazy-eviction", "no"),
    ("lazyfree-lazy-expire", "no"),
    ("lazyfree-lazy-server-del", "no"),
    ("lazyfree-lazy-user-del", "no"),
    ("lazyfree-lazy-user-flush", "no"),
    ("list-compress-depth", "0"),
    ("list-max-listpack-size", "-2"),
    ("list-max-ziplist-size", "-2"),
    ("replica-lazy-flush", "no"),
    ("set-max-intset-entries", "512"),
    ("set-max-listpack-entries", "128"),
    ("set-max-listpack-value", "64"),
    ("slave-lazy-flush", "no"),
    ("stream-node-max-bytes", "4096"),
    ("stream-node-max-entries", "100"),
    ("zset-max-listpack-entries", "128"),
    ("zset-max-listpack-value", "64"),
    ("zset-max-ziplist-entries", "128"),
    ("zset-max-ziplist-value", "64"),
];

/// The name under which a parameter is kept, since some have an older one as well.
pub(super) fn kept_name(index: usize) -> String {
    PARAMETERS[index]
        .0
        .replace("ziplist", "listpack")
        .replace("slave", "replica")
}

/// A value as CONFIG GET shows it, or why it is invalid.
pub(super) fn parse(index: usize, value: &[u8]) -> Result<String, &'static str> {
    let (name, default) = PARAMETERS[index];
    if matches!(default, "yes" | "no") {
        let word = ["yes", "no"]
            .into_iter()
            .find(|word| value.eq_ignore_ascii_case(word.as_bytes()));
        return word
            .map(str::to_owned)
            .ok_or("argument must be 'yes' or 'no'");
    }
    if name.ends_with("value") || name.ends_with("bytes") {
        return memory_bytes(value)
            .map(|bytes| bytes.to_string())
            .ok_or(super::config::NOT_MEMORY);
    }
    match parse_i64(value).ok_or(super::config::NOT_AN_INTEGER)? {
        ..0 if !default.starts_with('-') => {
            Err("argument must be between 0 and 9223372036854775807 inclusive")
        }
        number => Ok(number.to_string()),
    }
}
