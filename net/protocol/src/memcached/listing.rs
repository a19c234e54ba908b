//! The lines of `stats cachedump` and `lru_crawler metadump`.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// One item of such a list.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the names say it")]
pub struct Listed<'a> {
    pub key: &'a [u8],
    pub bytes_count: usize,
    pub expiry_unix_seconds: Option<i64>,
    pub version: u64,
    pub client_flags: u32,
}

impl Listed<'_> {
    /// Appends the line of `metadump`. The time of the last access is not known, so `unix_seconds` stands for it.
    pub fn write_meta(&self, unix_seconds: i64, out: &mut Vec<u8>) {
        let Self {
            bytes_count,
            version,
            client_flags,
            ..
        } = self;
        let (key, expiry) = (
            percent_encode(self.key, ESCAPED),
            self.expiry_unix_seconds.unwrap_or(-1),
        );
        let line = format!(
            "key={key} exp={expiry} la={unix_seconds} cas={version} fetch=no cls=1 size={bytes_count} flags={client_flags}\n"
        );
        out.extend_from_slice(line.as_bytes());
    }

    /// Appends the line of `cachedump`, unless the key would break it.
    pub fn write_item(&self, out: &mut Vec<u8>) {
        if !self.key.is_empty() && self.key.iter().all(|&byte| byte > b' ') {
            let rest = format!(
                " [{} b; {} s]\r\n",
                self.bytes_count,
                self.expiry_unix_seconds.unwrap_or(0)
            );
            out.extend([b"ITEM ", self.key, rest.as_bytes()].concat());
        }
    }
}
