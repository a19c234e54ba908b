//! The buffer for received bytes, which are valid until the end of the turn.
//!
//! All bytes of a turn are stored one behind the other, so that many short requests share a few cache lines,
//! and an idle connection uses no memory.

use fulmar_node::host::BufferId;

/// Room for the bytes of one turn. Sockets for which it is not enough are served in the next one.
const ROOM_BYTES: usize = 256 * 1_024;
/// The most bytes of one receive, so that there is room for several long ones.
const RECEIVE_BYTES_MAX: usize = 64 * 1_024;
/// With less room than this nothing is received, since a datagram could be cut off.
const RECEIVE_BYTES_MIN: usize = 8 * 1_024;

const _: () = assert!(ROOM_BYTES / RECEIVE_BYTES_MIN <= u16::MAX as usize);

/// The received bytes of a turn.
pub(super) struct Received {
    memory: Box<[u8]>,
    /// The start of each buffer.
    starts: Vec<usize>,
    used_bytes: usize,
    lent_count: usize,
}

impl Received {
    pub(super) fn new() -> Self {
        Self {
            memory: vec![0; ROOM_BYTES].into(),
            starts: Vec::new(),
            used_bytes: 0,
            lent_count: 0,
        }
    }

    /// Starts a turn: the bytes of the last one are not valid any more.
    pub(super) fn start_turn(&mut self) {
        assert_eq!(self.lent_count, 0, "buffers go back in their turn");
        self.starts.clear();
        self.used_bytes = 0;
    }

    /// The room for the next receive, if there is enough.
    pub(super) fn room(&mut self) -> Option<&mut [u8]> {
        let room = &mut self.memory[self.used_bytes..];
        let is_some = room.len() >= RECEIVE_BYTES_MIN && self.starts.len() < usize::from(u16::MAX);
        is_some.then(|| {
            let length = room.len().min(RECEIVE_BYTES_MAX);
            &mut room[..length]
        })
    }

    /// Turns the first `bytes_count` bytes of the room into a buffer.
    pub(super) fn lend(&mut self, bytes_count: usize) -> BufferId {
        let id = u16::try_from(self.starts.len()).expect("`room` has looked");
        self.starts.push(self.used_bytes);
        self.used_bytes += bytes_count;
        self.lent_count += 1;
        BufferId(id)
    }

    pub(super) fn bytes(&self, id: BufferId, bytes_count: usize) -> &[u8] {
        &self.memory[self.starts[usize::from(id.0)]..][..bytes_count]
    }

    pub(super) fn recycle(&mut self) {
        self.lent_count -= 1;
    }
}
