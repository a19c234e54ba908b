//! A message for channels, as it is sent to other nodes.

use super::varint::{self, Reader};
use crate::command::Publication;

/// The first byte of a keyspace event. That of other messages says whether they are sharded.
const EVENT: u8 = 2;

impl<'a> Publication<'a> {
    /// Appends the message. [`Encoder::published`](super::Encoder::published) puts it into frames.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.is_sharded.into());
        varint::encode(self.channel.len() as u64, out);
        out.extend_from_slice(self.channel);
        out.extend_from_slice(self.message);
    }

    /// The same for a keyspace event, which is only for plain clients, and only sent to a node that has asked for it.
    pub fn encode_event(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.encode(out);
        out[start] = EVENT;
    }

    /// Whether a message is a keyspace event.
    pub fn is_event(bytes: &[u8]) -> bool {
        bytes.first() == Some(&EVENT)
    }

    /// Reads a message that [`encode`](Self::encode) wrote.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let is_sharded = match reader.byte().ok()? {
            0 | EVENT => false,
            1 => true,
            _ => return None,
        };
        let channel_bytes = reader.bounded(bytes.len()).ok()?;
        Some(Self {
            is_sharded,
            channel: reader.bytes(channel_bytes).ok()?,
            message: reader.rest(),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::command::Publication;

    #[test]
    fn it_is_read_as_it_was_written() {
        for (is_sharded, channel, message) in [(false, &b"c"[..], &b"m"[..]), (true, b"", b"")] {
            let publication = Publication {
                is_sharded,
                channel,
                message,
            };
            let mut out = Vec::new();
            publication.encode(&mut out);
            assert_eq!(Publication::decode(&out), Some(publication));
        }
        for wrong in [&b""[..], b"\0", b"\x03\x01c", b"\0\x02c"] {
            assert_eq!(Publication::decode(wrong), None, "{wrong:?}");
        }
    }
}
