//! From replies to bytes, exactly as Redis writes them.

use crate::{CommandError, ReplySink};

/// The version of RESP that a connection speaks; HELLO changes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RespVersion {
    /// RESP2, what a connection begins with.
    #[default]
    Resp2,
    /// RESP3: maps, sets, verbatim strings and one null.
    Resp3,
}

/// A string's length and both of its line ends have at most this many bytes.
const FRAMING_BYTES_MAX: usize = 16;

/// For each small count: room for a type byte and the rest of its line, and in the last byte the line's length.
#[expect(
    clippy::cast_possible_truncation,
    reason = "digits and lengths are small"
)]
static SHORT_HEADERS: [u64; 1_000] = {
    let (mut lines, mut count) = ([0; 1_000], 0);
    while count < lines.len() {
        let [a, b, c] = [
            b'0' + (count / 100) as u8,
            b'0' + (count / 10 % 10) as u8,
            b'0' + (count % 10) as u8,
        ];
        lines[count] = u64::from_le_bytes(match count {
            0..10 => [0, c, b'\r', b'\n', 0, 0, 0, 4],
            10..100 => [0, b, c, b'\r', b'\n', 0, 0, 5],
            _ => [0, a, b, c, b'\r', b'\n', 0, 6],
        });
        count += 1;
    }
    lines
};

/// Appends replies to a buffer.
#[derive(Debug)]
pub struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    version: RespVersion,
}

impl Encoder<'_> {
    /// For `N` to `2 * N` bytes. Copies of fixed lengths need no call.
    #[inline(always)]
    fn short_bulk<const N: usize>(&mut self, bytes: &[u8]) {
        const ROOM: usize = 48;
        let (start, len) = (self.out.len(), bytes.len());
        if self.out.capacity() - start < ROOM {
            return self.long_bulk(bytes);
        }
        self.out.extend_from_slice(&[0; ROOM]);
        let (room, at) = (&mut self.out[start..][..ROOM], 4 + usize::from(len >= 10));
        room[..8].copy_from_slice(&(SHORT_HEADERS[len] | u64::from(b'$')).to_le_bytes());
        room[at..][..N].copy_from_slice(&bytes[..N]);
        room[at + len - N..][..N].copy_from_slice(&bytes[len - N..]);
        room[at + len..][..2].copy_from_slice(b"\r\n");
        self.out.truncate(start + at + len + 2);
    }

    #[inline(never)]
    fn long_bulk(&mut self, bytes: &[u8]) {
        if bytes.len() >= SHORT_HEADERS.len() {
            // Otherwise the end of its line could double the buffer.
            self.out.reserve(bytes.len() + FRAMING_BYTES_MAX);
        }
        self.header(b'$', bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }
}

impl<'a> Encoder<'a> {
    /// Appends to `out`.
    #[inline]
    pub fn new(out: &'a mut Vec<u8>, version: RespVersion) -> Self {
        Self { out, version }
    }

    /// All that is in its buffer.
    pub fn buffer(&self) -> &[u8] {
        self.out
    }

    /// How many bytes are in the buffer.
    pub fn position(&self) -> usize {
        self.out.len()
    }

    /// Begins a bulk string of `bytes_count` bytes that the caller sends itself, from where they are in
    /// memory, followed by [`bulk_end`](Self::bulk_end).
    #[inline]
    pub fn bulk_begin(&mut self, bytes_count: usize) {
        self.header(b'$', bytes_count);
    }

    /// Adds bytes to that string.
    pub fn bulk_part(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Ends a bulk string that [`bulk_begin`](Self::bulk_begin) began.
    #[inline]
    pub fn bulk_end(&mut self) {
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline(always)]
    fn header(&mut self, kind: u8, count: usize) {
        let Some(line) = SHORT_HEADERS.get(count) else {
            return self.long_header(kind, count);
        };
        // A copy of a fixed length needs no call.
        let line = (line | u64::from(kind)).to_le_bytes();
        let end = self.out.len() + usize::from(line[7]);
        self.out.extend_from_slice(&line);
        self.out.truncate(end);
    }

    #[inline(never)]
    fn long_header(&mut self, kind: u8, count: usize) {
        self.line(kind, itoa::Buffer::new().format(count));
    }

    fn line(&mut self, kind: u8, text: &str) {
        self.out.push(kind);
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }
}

impl ReplySink for Encoder<'_> {
    #[inline]
    fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    fn status(&mut self, text: &str) {
        debug_assert!(!text.contains(['\r', '\n']), "a simple string is one line");
        self.out.push(b'+');
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    fn error(&mut self, error: &CommandError) {
        self.out.push(b'-');
        error.write_to(self.out);
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline]
    fn null(&mut self) {
        self.out.extend_from_slice(match self.version {
            RespVersion::Resp2 => b"$-1\r\n",
            RespVersion::Resp3 => b"_\r\n",
        });
    }

    fn null_array(&mut self) {
        self.out.extend_from_slice(match self.version {
            RespVersion::Resp2 => b"*-1\r\n",
            RespVersion::Resp3 => b"_\r\n",
        });
    }

    #[inline]
    fn integer(&mut self, value: i64) {
        match usize::try_from(value) {
            Ok(count) => self.header(b':', count),
            Err(_) => self.line(b':', itoa::Buffer::new().format(value)),
        }
    }

    #[inline(always)]
    fn bulk(&mut self, bytes: &[u8]) {
        match bytes.len() {
            1 => self.short_bulk::<1>(bytes),
            2..4 => self.short_bulk::<2>(bytes),
            4..8 => self.short_bulk::<4>(bytes),
            8..16 => self.short_bulk::<8>(bytes),
            16..=32 => self.short_bulk::<16>(bytes),
            _ => self.long_bulk(bytes),
        }
    }

    fn bulk_parts(&mut self, bytes_count: usize, parts: &mut dyn Iterator<Item = &[u8]>) {
        self.header(b'$', bytes_count);
        self.out.reserve(bytes_count + 2);
        let start = self.out.len();
        for part in parts {
            self.out.extend_from_slice(part);
        }
        debug_assert_eq!(
            self.out.len() - start,
            bytes_count,
            "the parts are what was announced"
        );
        self.out.extend_from_slice(b"\r\n");
    }

    fn array(&mut self, count: usize) {
        self.header(b'*', count);
    }

    fn set(&mut self, count: usize) {
        match self.version {
            RespVersion::Resp2 => self.header(b'*', count),
            RespVersion::Resp3 => self.header(b'~', count),
        }
    }

    fn push(&mut self, count: usize) {
        match self.version {
            RespVersion::Resp2 => self.header(b'*', count),
            RespVersion::Resp3 => self.header(b'>', count),
        }
    }

    fn map(&mut self, count: usize) {
        match self.version {
            RespVersion::Resp2 => self.header(b'*', 2 * count),
            RespVersion::Resp3 => self.header(b'%', count),
        }
    }

    fn nests_pairs(&self) -> bool {
        self.version == RespVersion::Resp3
    }

    fn boolean(&mut self, value: bool) {
        match self.version {
            RespVersion::Resp2 => self.integer(value.into()),
            RespVersion::Resp3 => self.line(b'#', if value { "t" } else { "f" }),
        }
    }

    fn double(&mut self, text: &str) {
        match self.version {
            RespVersion::Resp2 => self.bulk(text.as_bytes()),
            RespVersion::Resp3 => self.line(b',', text),
        }
    }

    fn big_number(&mut self, text: &str) {
        match self.version {
            RespVersion::Resp2 => self.bulk(text.as_bytes()),
            RespVersion::Resp3 => self.line(b'(', text),
        }
    }

    fn verbatim(&mut self, text: &str) {
        match self.version {
            RespVersion::Resp2 => self.bulk(text.as_bytes()),
            RespVersion::Resp3 => {
                self.header(b'=', text.len() + 4);
                self.out.extend_from_slice(b"txt:");
                self.out.extend_from_slice(text.as_bytes());
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }
}
