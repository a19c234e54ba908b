//! The subscribers to one name.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use fulmar_engine::KeyHasher;

use crate::client::registry::Registration;

pub(super) type ByName = HashMap<Arc<[u8]>, Subscribers, KeyHasher>;

/// Sorted by the clients' ids, so that one is found quickly among thousands, and new clients are added at the
/// end.
#[derive(Default)]
pub(super) struct Subscribers(Vec<Registration>);

impl Subscribers {
    fn place(&self, client: &Registration) -> Result<usize, usize> {
        self.0.binary_search_by_key(&client.id, |one| one.id)
    }

    /// Those that have not been killed.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Registration> {
        self.0.iter().filter(|client| !client.is_killed())
    }
}

/// Adds a client to the subscribers of a name. Returns the stored name, and whether it had no subscribers
/// before.
pub(super) fn add(all: &mut ByName, name: &[u8], client: &Registration) -> (Arc<[u8]>, bool) {
    let known = all.get_key_value(name).map(|(name, _)| Arc::clone(name));
    let is_first = known.is_none();
    let name = known.unwrap_or_else(|| name.into());
    let subscribers = all.entry(Arc::clone(&name)).or_default();
    if let Err(place) = subscribers.place(client) {
        subscribers.0.insert(place, Arc::clone(client));
    }
    (name, is_first)
}

/// Removes a client; true if it was the last one of the name.
pub(super) fn remove(all: &mut ByName, name: &[u8], client: &Registration) -> bool {
    let Some(subscribers) = all.get_mut(name) else {
        return false;
    };
    if let Ok(place) = subscribers.place(client) {
        subscribers.0.remove(place);
    }
    let is_empty = subscribers.0.is_empty();
    if is_empty {
        all.remove(name);
        shrink(all);
    }
    is_empty
}

/// Frees memory if most of it is unused, since a client may have added very many names.
pub(crate) fn shrink<K: Eq + Hash + Borrow<[u8]>, V>(all: &mut HashMap<K, V, KeyHasher>) {
    if all.capacity() > 64 && all.len() < all.capacity() / 8 {
        all.shrink_to(2 * all.len());
    }
}
