//! What a follower has room for in the shares with `CONFIRM replicas`.

use crate::message::{Field, MessageError};

/// One for each such share, in the order of their names, since a share's id differs from node to node.
pub type Rooms = [Room; 16];

/// The longest write that a follower takes, in bytes, or one of the constants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Room(u32);

impl Room {
    /// Only for the writes that Redis allows on a full server.
    pub const FOR_DRAINING: Self = Self(0);
    /// Also for those that remove data before they store it elsewhere.
    pub const FOR_MOVING: Self = Self(1);
    /// Also for short ones that store new data.
    pub const FOR_STORING: Self = Self(2);
    /// For any write.
    pub const AMPLE: Self = Self(u32::MAX);

    /// What a write of this length needs.
    pub fn for_bytes(bytes: usize) -> Self {
        u32::try_from(bytes).map_or(Self::AMPLE, |bytes| Self(bytes).max(Self::FOR_STORING))
    }

    /// With so much free memory. It is rounded down by up to a fifth, so that it changes seldom.
    pub fn of_free(bytes: usize) -> Self {
        let shift = bytes.max(4).ilog2() - 2;
        Self::for_bytes(bytes >> shift << shift)
    }
}

impl Default for Room {
    fn default() -> Self {
        Self::AMPLE
    }
}

impl Field for Rooms {
    fn write(&self, out: &mut Vec<u8>) {
        self.iter().for_each(|room| room.0.write(out));
    }

    fn read(input: &mut &[u8]) -> Result<Self, MessageError> {
        let mut rooms = Self::default();
        for room in &mut rooms {
            room.0 = Field::read(input)?;
        }
        Ok(rooms)
    }
}
