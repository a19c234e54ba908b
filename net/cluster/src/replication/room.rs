//! What a follower has room for in the shares with `CONFIRM replicas`.

use bytes::Buf;

use crate::message::{Field, MessageError};

/// One for each such share, in the order of their names, since a share's id differs from node to node.
pub type ShareRooms = [Room; 16];

/// Kinds of writes, from the last that a filling node refuses to the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteKind {
    /// Redis allows it on a full server.
    Draining,
    /// It removes data before it stores that elsewhere.
    Moving,
    /// A transaction or script that stores data, perhaps to take a job.
    Compound,
    /// A single command that stores data.
    Storing,
}

/// What a follower takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Room {
    /// Writes up to this kind.
    pub kind: WriteKind,
    /// How much they may store.
    pub bytes: u32,
}

impl Room {
    /// For any write.
    pub const AMPLE: Self = Self {
        kind: WriteKind::Storing,
        bytes: u32::MAX,
    };

    /// The bytes are rounded down by up to 3 %, so that they change less often.
    pub fn new(kind: WriteKind, bytes: usize) -> Self {
        let shift = bytes.max(32).ilog2() - 5;
        let bytes = u32::try_from(bytes >> shift << shift).unwrap_or(u32::MAX);
        Self { kind, bytes }
    }

    /// Whether it takes a write of this kind and length.
    pub fn fits(self, kind: WriteKind, bytes: usize) -> bool {
        kind <= self.kind && (kind <= WriteKind::Moving || bytes <= self.bytes as usize)
    }
}

impl Default for Room {
    fn default() -> Self {
        Self::AMPLE
    }
}

impl Field for ShareRooms {
    fn write(&self, out: &mut Vec<u8>) {
        for room in self {
            out.push(room.kind as u8);
            room.bytes.write(out);
        }
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        use WriteKind::{Compound, Draining, Moving, Storing};
        let mut rooms = Self::default();
        for room in &mut rooms {
            let kind = [Draining, Moving, Compound, Storing].get(usize::from(input.try_get_u8()?));
            room.kind = *kind.ok_or(MessageError::OutOfRange)?;
            room.bytes = Field::read(input)?;
        }
        Ok(rooms)
    }
}
