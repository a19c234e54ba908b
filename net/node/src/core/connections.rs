//! All connections of one core, by index.

use crate::connection::Connection;
use crate::host::ConnectionId;

/// A slab of connections. The id of a closed connection is invalid, even if its index is used again.
#[derive(Default)]
pub(crate) struct Connections {
    places: Vec<Place>,
    free: Vec<u32>,
}

struct Place {
    id: ConnectionId,
    connection: Option<Box<Connection>>,
}

impl Connections {
    /// Adds the connection that `make` returns for a new id.
    pub(crate) fn insert(
        &mut self,
        make: impl FnOnce(ConnectionId) -> Box<Connection>,
    ) -> ConnectionId {
        let index = self.free.pop().unwrap_or_else(|| {
            let index = u32::try_from(self.places.len()).expect("fewer connections than fds");
            self.places.push(Place {
                id: ConnectionId::new(index, 0),
                connection: None,
            });
            index
        });
        let place = &mut self.places[index as usize];
        place.connection = Some(make(place.id));
        place.id
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        let place = self.places.get_mut(id.index())?;
        if place.id == id {
            place.connection.as_deref_mut()
        } else {
            None
        }
    }

    /// Removes a connection; its id is invalid from now on.
    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<Box<Connection>> {
        let place = self.places.get_mut(id.index())?;
        if place.id != id {
            return None;
        }
        let connection = place.connection.take()?;
        place.id = id.next_generation();
        self.free
            .push(u32::try_from(id.index()).expect("it came from a u32"));
        Some(connection)
    }

    pub(crate) fn count(&self) -> usize {
        self.places.len() - self.free.len()
    }

    /// The ids of the connections at `count` indexes from `start` on, and where to continue.
    pub(crate) fn some_ids(&self, start: usize, count: usize) -> (Vec<ConnectionId>, usize) {
        let end = (start + count).min(self.places.len());
        let places = self.places.get(start..end).unwrap_or_default();
        let live = places.iter().filter(|place| place.connection.is_some());
        let next = if end < self.places.len() { end } else { 0 };
        (live.map(|place| place.id).collect(), next)
    }

    /// Removes all connections.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Box<Connection>> + use<> {
        let places = std::mem::take(self).places;
        places.into_iter().filter_map(|place| place.connection)
    }

    pub(crate) fn ids(&self) -> Vec<ConnectionId> {
        let live = self
            .places
            .iter()
            .filter(|place| place.connection.is_some());
        live.map(|place| place.id).collect()
    }
}
