//! The kind of an operation and its connection, packed into the 64 bits that the kernel returns with an
//! event.
//!
//! ```text
//! 63    59 58            32 31                 0
//! operation    generation       connection index
//! ```

/// Bits of a connection's generation.
const GENERATION_BITS: u32 = 27;
const GENERATION_MASK: u32 = (1 << GENERATION_BITS) - 1;

/// The index of a connection and its generation, so that a late completion for a closed connection is not
/// taken for one of the next connection with this index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId {
    index: u32,
    generation: u32,
}

impl ConnectionId {
    /// That of no connection.
    pub(crate) const NOBODY: Self = Self::new(u32::MAX, 0);
    /// Stands for a core when it asks other nodes about hot keys.
    pub(crate) const HOT_KEYS: Self = Self::new(u32::MAX, 1);

    /// The id with this index and generation.
    pub const fn new(index: u32, generation: u32) -> Self {
        Self {
            index,
            generation: generation & GENERATION_MASK,
        }
    }

    /// Its place among the connections of its core.
    pub const fn index(self) -> usize {
        self.index as usize
    }

    /// The id of the next connection with this index.
    pub const fn next_generation(self) -> Self {
        Self::new(self.index, self.generation.wrapping_add(1))
    }
}

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Operation {
    /// A listener's multishot accept; the index is that of the listener.
    Accept,
    /// A connection's multishot receive.
    Receive,
    /// A connection's send.
    Send,
    /// The cancellation of a receive.
    Cancel,
    /// The timer for regular work.
    Tick,
    /// Another core has rung this core's doorbell.
    Doorbell,
    /// This core has rung another core's doorbell, or failed to; the index is that of the other core.
    DoorbellRung,
    /// The cancellation of an accept; the index is that of the listener.
    CancelAccept,
    /// A connection's send that does not wait for room in the socket's buffer.
    SendNow,
    /// The timer for reclaiming expired items.
    Expire,
    /// A connection to another node.
    Connect,
    /// The multishot receive of datagrams.
    Datagram,
    /// The timer of the node's coordinator.
    Control,
    /// Another thread has finished something for this core.
    Wake,
    /// The timer of the core's wait table.
    Retry,
    /// A read or a write of the flash file; the index is its number.
    Disk,
}

impl Operation {
    const fn from_bits(bits: u64) -> Self {
        // With the bound, this compiles to no branch.
        match if bits < 15 { bits } else { 15 } {
            0 => Self::Accept,
            1 => Self::Receive,
            2 => Self::Send,
            3 => Self::Cancel,
            4 => Self::Tick,
            5 => Self::Doorbell,
            6 => Self::DoorbellRung,
            7 => Self::CancelAccept,
            8 => Self::SendNow,
            9 => Self::Expire,
            10 => Self::Connect,
            11 => Self::Datagram,
            12 => Self::Control,
            13 => Self::Wake,
            14 => Self::Retry,
            _ => Self::Disk,
        }
    }
}

/// The packed form, as user data of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserData(u64);

impl UserData {
    /// Packs both.
    pub const fn new(operation: Operation, id: ConnectionId) -> Self {
        Self(
            (operation as u64) << (32 + GENERATION_BITS)
                | (id.generation as u64) << 32
                | id.index as u64,
        )
    }

    /// As a number.
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// From such a number.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The kind of the operation.
    pub const fn operation(self) -> Operation {
        Operation::from_bits(self.0 >> (32 + GENERATION_BITS))
    }

    /// Its connection.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the fields are cut out on purpose"
    )]
    pub const fn id(self) -> ConnectionId {
        ConnectionId::new(self.0 as u32, (self.0 >> 32) as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::{ConnectionId, GENERATION_MASK, Operation, UserData};

    #[test]
    fn fields_survive_packing() {
        let operations = [
            Operation::Accept,
            Operation::Receive,
            Operation::Send,
            Operation::Cancel,
            Operation::Tick,
            Operation::Doorbell,
            Operation::DoorbellRung,
            Operation::CancelAccept,
            Operation::SendNow,
            Operation::Expire,
            Operation::Connect,
            Operation::Datagram,
            Operation::Control,
            Operation::Wake,
            Operation::Retry,
            Operation::Disk,
        ];
        for operation in operations {
            for (index, generation) in [(0, 0), (u32::MAX, GENERATION_MASK), (7, 1 << 26)] {
                let id = ConnectionId::new(index, generation);
                let user_data = UserData::from_bits(UserData::new(operation, id).bits());
                assert_eq!(user_data.operation(), operation);
                assert_eq!(user_data.id(), id);
            }
        }
    }

    #[test]
    fn generations_wrap_inside_their_bits() {
        let last = ConnectionId::new(3, GENERATION_MASK);
        assert_eq!(last.next_generation(), ConnectionId::new(3, 0));
    }
}
