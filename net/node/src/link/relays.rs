//! Connections between two other nodes that can't reach each other, which go through this node.
//!
//! ```text
//! a node --(asks for it)--> [end 0 | end 1] --(made by this node)--> the target node
//! ```
//! Bytes that arrive at one end wait here until the end of the turn, and are sent at the other. When one end
//! closes, so does the other.

use fulmar_cluster::NodeId;

use crate::host::ConnectionId;

/// The most relays of a node; others are refused.
const RELAYS_MAX: usize = 1_024;
/// The most bytes that wait for one end. At this limit nothing is read at the other.
const WAITING_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
struct End {
    /// `None`: it is being connected.
    connection: Option<ConnectionId>,
    out: Vec<u8>,
    /// Bytes that were being sent at the last check.
    sending: usize,
}

#[derive(Debug)]
struct Relay {
    number: u32,
    target: NodeId,
    is_dialled: bool,
    ends: [End; 2],
}

/// The result of passing on bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Passed {
    Taken,
    /// Too many bytes are waiting for the other end.
    NotNow,
    /// The other end is closed.
    Over,
}

/// The relays of one core.
#[derive(Debug, Default)]
pub(crate) struct Relays {
    relays: Vec<Relay>,
    next_number: u32,
    /// Ends whose other end has closed.
    closed: Vec<ConnectionId>,
}

impl Relays {
    /// Starts to relay this connection to `target`; false if there are too many relays.
    pub(crate) fn begin(&mut self, id: ConnectionId, target: NodeId) -> bool {
        if self.relays.len() == RELAYS_MAX {
            return false;
        }
        self.next_number = self.next_number.wrapping_add(1);
        let mut ends = <[End; 2]>::default();
        ends[0].connection = Some(id);
        self.relays.push(Relay {
            number: self.next_number,
            target,
            is_dialled: false,
            ends,
        });
        true
    }

    /// The nodes to connect to now, each with the number of its relay.
    pub(crate) fn take_wanted(&mut self) -> Vec<(u32, NodeId)> {
        let wanted = self.relays.iter_mut().filter(|relay| !relay.is_dialled);
        wanted
            .map(|relay| {
                relay.is_dialled = true;
                (relay.number, relay.target)
            })
            .collect()
    }

    /// The node is connected; false if the relay has ended meanwhile.
    pub(crate) fn connected(&mut self, number: u32, id: ConnectionId) -> bool {
        let relay = self.relays.iter_mut().find(|relay| relay.number == number);
        relay.is_some_and(|relay| {
            relay.ends[1].connection = Some(id);
            true
        })
    }

    /// The node can't be reached.
    pub(crate) fn failed(&mut self, number: u32) {
        if let Some(place) = self.relays.iter().position(|relay| relay.number == number) {
            self.end(place);
        }
    }

    /// Takes bytes that arrived at one end.
    pub(crate) fn pass(&mut self, from: ConnectionId, bytes: &[u8]) -> Passed {
        let Some((place, end)) = self.find(from) else {
            return Passed::Over;
        };
        let other = &mut self.relays[place].ends[1 - end];
        if other.out.len() + other.sending >= WAITING_BYTES_MAX {
            return Passed::NotNow;
        }
        other.out.extend_from_slice(bytes);
        Passed::Taken
    }

    /// Passes the waiting bytes to `send`, which returns how many are being sent after that.
    pub(crate) fn flush(&mut self, mut send: impl FnMut(ConnectionId, &mut Vec<u8>) -> usize) {
        for end in self.relays.iter_mut().flat_map(|relay| &mut relay.ends) {
            if let Some(id) = end.connection
                && (!end.out.is_empty() || end.sending > 0)
            {
                end.sending = send(id, &mut end.out);
            }
        }
    }

    /// A connection has closed.
    pub(crate) fn ended(&mut self, id: ConnectionId) {
        if let Some((place, end)) = self.find(id) {
            self.relays[place].ends[end].connection = None;
            self.end(place);
        }
    }

    /// The connections that must be closed since the last call.
    pub(crate) fn take_closed(&mut self) -> Vec<ConnectionId> {
        std::mem::take(&mut self.closed)
    }

    /// The memory of the waiting bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let ends = self.relays.iter().flat_map(|relay| &relay.ends);
        ends.map(|end| end.out.capacity()).sum()
    }

    fn end(&mut self, place: usize) {
        let relay = self.relays.swap_remove(place);
        let left = relay.ends.iter().filter_map(|end| end.connection);
        self.closed.extend(left);
    }

    fn find(&self, id: ConnectionId) -> Option<(usize, usize)> {
        self.relays.iter().enumerate().find_map(|(place, relay)| {
            let mut ends = relay.ends.iter();
            let end = ends.position(|end| end.connection == Some(id))?;
            Some((place, end))
        })
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::NodeId;

    use super::{Passed, RELAYS_MAX, Relays, WAITING_BYTES_MAX};
    use crate::host::ConnectionId;

    const NEAR: ConnectionId = ConnectionId::new(1, 0);
    const FAR: ConnectionId = ConnectionId::new(2, 0);

    fn sent(relays: &mut Relays) -> Vec<(ConnectionId, Vec<u8>)> {
        let mut sent = Vec::new();
        relays.flush(|id, out| {
            sent.push((id, std::mem::take(out)));
            0
        });
        sent
    }

    #[test]
    fn what_comes_at_one_end_goes_to_the_other() {
        let mut relays = Relays::default();
        assert!(relays.begin(NEAR, NodeId(3)));
        assert_eq!(relays.pass(NEAR, b"hello"), Passed::Taken);
        let [(number, NodeId(3))] = relays.take_wanted()[..] else {
            panic!("it is to be connected to")
        };
        assert!(relays.take_wanted().is_empty(), "once");
        assert!(sent(&mut relays).is_empty());
        assert!(relays.connected(number, FAR));
        assert_eq!(relays.pass(FAR, b"who?"), Passed::Taken);
        let expected = [(NEAR, b"who?".to_vec()), (FAR, b"hello".to_vec())];
        assert_eq!(sent(&mut relays), expected);
        assert!(sent(&mut relays).is_empty());
        relays.ended(NEAR);
        assert_eq!(relays.take_closed(), [FAR]);
        assert_eq!(relays.pass(FAR, b"x"), Passed::Over);
    }

    #[test]
    fn whoever_sends_faster_than_the_other_reads_waits() {
        let mut relays = Relays::default();
        relays.begin(NEAR, NodeId(3));
        assert_eq!(
            relays.pass(NEAR, &vec![0; WAITING_BYTES_MAX]),
            Passed::Taken
        );
        assert_eq!(relays.pass(NEAR, b"x"), Passed::NotNow);
        let (number, _) = relays.take_wanted()[0];
        relays.connected(number, FAR);
        relays.flush(|_, out| std::mem::take(out).len());
        assert_eq!(relays.pass(NEAR, b"x"), Passed::NotNow, "it is being sent");
        relays.flush(|_, _| 0);
        assert_eq!(relays.pass(NEAR, b"x"), Passed::Taken);
    }

    #[test]
    fn a_node_that_cannot_be_reached_ends_it_and_there_are_only_so_many() {
        let mut relays = Relays::default();
        for _ in 0..RELAYS_MAX {
            assert!(relays.begin(NEAR, NodeId(3)));
        }
        assert!(!relays.begin(NEAR, NodeId(3)));
        let wanted = relays.take_wanted();
        relays.failed(wanted[0].0);
        assert_eq!(relays.take_closed(), [NEAR]);
        assert!(!relays.connected(wanted[0].0, FAR), "nobody wants it");
        assert!(relays.begin(NEAR, NodeId(3)));
    }
}
