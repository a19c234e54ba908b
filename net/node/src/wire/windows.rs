//! Sends long replies that can't go out as they lie, because they are compressed, escaped, framed or encrypted. Only one window of
//! them is copied at a time.

use fulmar_protocol::node::{Encoder, PART_BYTES_MAX};

use super::replies::Replies;
use super::segment::Coding;

/// A window ends with the piece that makes it this long.
pub(super) const WINDOW_BYTES: usize = 2 * PIECE_BYTES;
/// The most bytes of a value that are coded at a time. Base64 needs a multiple of 3.
const PIECE_BYTES: usize = PART_BYTES_MAX / 3 * 3;

/// Replies, and how far they have been copied.
pub(super) struct Windows {
    pub(super) replies: Replies,
    /// The position in their bytes, and the next segment.
    at: usize,
    segment: usize,
    /// In that segment: the piece of its body, the position in that, and the position in the whole.
    part: usize,
    in_part: usize,
    in_segment: usize,
    pub(super) bytes_left: usize,
}

impl Windows {
    pub(super) fn new(replies: Replies) -> Self {
        Self {
            bytes_left: replies.len(),
            replies,
            at: 0,
            segment: 0,
            part: 0,
            in_part: 0,
            in_segment: 0,
        }
    }

    /// Appends the next window.
    pub(super) fn next(&mut self, out: &mut Vec<u8>) {
        let mut piece = Vec::new();
        while self.bytes_left > 0 && out.len() < WINDOW_BYTES {
            let next = self.replies.segments.get(self.segment);
            let end = next.map_or(self.replies.bytes.len(), |segment| segment.at);
            let Some(segment) = next.filter(|_| self.at == end) else {
                let bytes = &self.replies.bytes[self.at..end.min(self.at + WINDOW_BYTES)];
                out.extend_from_slice(bytes);
                self.at += bytes.len();
                self.bytes_left -= bytes.len();
                continue;
            };
            piece.clear();
            for part in segment.body.parts_from(self.part) {
                let rest = &part[self.in_part..];
                let count = rest.len().min(PIECE_BYTES - piece.len());
                piece.extend_from_slice(&rest[..count]);
                if count < rest.len() {
                    self.in_part += count;
                    break;
                }
                (self.part, self.in_part) = (self.part + 1, 0);
            }
            let mut count = piece.len();
            match segment.coding {
                Coding::None => out.extend_from_slice(&piece),
                Coding::Escaped(escaping) => escaping.write(&piece, out),
                Coding::Framed { request, offset } => {
                    Encoder::new(out).part(request, offset + self.in_segment as u64, &piece, false);
                }
                Coding::Omitted => count = segment.body.len(),
            }
            self.in_segment += count;
            self.bytes_left -= count;
            if self.in_segment == segment.body.len() {
                self.replies.segments[self.segment].body.end_reading();
                (self.segment, self.part, self.in_part, self.in_segment) =
                    (self.segment + 1, 0, 0, 0);
            }
        }
    }
}
