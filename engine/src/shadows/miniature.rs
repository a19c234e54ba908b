//! A cache of hashes without values, under LRU or S3-FIFO. It has one size class.

use std::collections::VecDeque;

use hashbrown::HashTable;

use crate::cache::FIRST_DIVISOR;
use crate::eviction::Eviction;
use crate::ghost::MEMORY_BYTES_PER_KEY;
use crate::time::Time;

/// What matters of an item.
#[derive(Clone, Copy)]
pub(super) struct Traits {
    pub(super) bytes: usize,
    pub(super) deadline: Time,
}

pub(super) struct Miniature {
    policy: Eviction,
    entries: HashTable<Entry>,
    /// By [`Place`].
    queues: [Queue; 3],
    next_ticket: u32,
}

/// LRU has only the main queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Small,
    Main,
    Ghost,
}

#[derive(Clone, Copy)]
struct Entry {
    id: u64,
    item: Traits,
    place: Place,
    ticket: u32,
    is_used: bool,
}

#[derive(Default)]
struct Queue {
    /// Ids and tickets, the oldest first. An entry that leaves stays here, but its ticket no longer matches.
    order: VecDeque<(u64, u32)>,
    count: usize,
    bytes: usize,
}

impl Miniature {
    pub(super) fn new(policy: Eviction) -> Self {
        Self {
            policy,
            entries: HashTable::new(),
            queues: Default::default(),
            next_ticket: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.queue(Place::Small).count + self.queue(Place::Main).count
    }

    pub(super) fn bytes(&self) -> usize {
        self.queue(Place::Small).bytes + self.queue(Place::Main).bytes
    }

    /// Uses an item; false if it is missing.
    pub(super) fn touch(&mut self, id: u64, now: Time) -> bool {
        let Some(entry) = self
            .entries
            .find_mut(spread(id), |one| one.id == id && one.place != Place::Ghost)
        else {
            return false;
        };
        entry.is_used = self.policy == Eviction::S3Fifo;
        let (item, stays) = (
            entry.item,
            entry.is_used || entry.ticket == self.next_ticket.wrapping_sub(1),
        );
        if item.deadline <= now {
            self.remove(id);
        } else if !stays {
            self.put(id, item, Place::Main);
        }
        now < item.deadline
    }

    /// Adds or changes an item, and evicts what exceeds `capacity`.
    pub(super) fn store(&mut self, id: u64, item: Traits, capacity: usize) {
        match self.entries.find_mut(spread(id), |one| one.id == id) {
            Some(entry) if entry.place != Place::Ghost => {
                entry.item.deadline = item.deadline;
                self.resize(id, item.bytes);
            }
            None if self.policy == Eviction::S3Fifo => self.put(id, item, Place::Small),
            _ => self.put(id, item, Place::Main),
        }
        while self.bytes() > capacity {
            let is_long = self.queue(Place::Small).bytes * FIRST_DIVISOR > self.bytes();
            match self.oldest(if is_long { Place::Small } else { Place::Main }) {
                Entry {
                    id,
                    item,
                    is_used: true,
                    ..
                } => self.put(id, item, Place::Main),
                Entry { id, item, .. } if is_long => self.put(id, item, Place::Ghost),
                Entry { id, .. } => self.remove(id),
            }
        }
        while self.queue(Place::Ghost).count > self.len().min(capacity / MEMORY_BYTES_PER_KEY) {
            let id = self.oldest(Place::Ghost).id;
            self.remove(id);
        }
    }

    pub(super) fn resize(&mut self, id: u64, bytes: usize) {
        if let Some(entry) = self.entries.find_mut(spread(id), |one| one.id == id) {
            let queue = &mut self.queues[entry.place as usize];
            queue.bytes = queue.bytes + bytes - std::mem::replace(&mut entry.item.bytes, bytes);
        }
    }

    pub(super) fn remove(&mut self, id: u64) {
        if let Ok(found) = self.entries.find_entry(spread(id), |one| one.id == id) {
            let (entry, _) = found.remove();
            self.queues[entry.place as usize].forget(&entry);
        }
    }

    pub(super) fn retain(&mut self, stays: impl Fn(u64, Traits) -> bool) {
        for entry in self.entries.extract_if(|one| !stays(one.id, one.item)) {
            self.queues[entry.place as usize].forget(&entry);
        }
    }

    /// Makes an item the newest of a queue.
    fn put(&mut self, id: u64, item: Traits, place: Place) {
        self.remove(id);
        let (queue, ticket) = (&mut self.queues[place as usize], self.next_ticket);
        if queue.order.len() > 2 * queue.count {
            queue
                .order
                .retain(|&one| holder(&self.entries, one).is_some());
        }
        queue.order.push_back((id, ticket));
        (queue.count, queue.bytes, self.next_ticket) = (
            queue.count + 1,
            queue.bytes + item.bytes,
            ticket.wrapping_add(1),
        );
        self.entries.insert_unique(
            spread(id),
            Entry {
                id,
                item,
                place,
                ticket,
                is_used: false,
            },
            |one| spread(one.id),
        );
    }

    /// The caller moves or removes it.
    fn oldest(&mut self, place: Place) -> Entry {
        std::iter::from_fn(|| self.queues[place as usize].order.pop_front())
            .find_map(|one| holder(&self.entries, one))
            .expect("the queue is not empty")
    }

    fn queue(&self, place: Place) -> &Queue {
        &self.queues[place as usize]
    }
}

impl Queue {
    fn forget(&mut self, entry: &Entry) {
        (self.count, self.bytes) = (self.count - 1, self.bytes - entry.item.bytes);
    }
}

fn holder(entries: &HashTable<Entry>, (id, ticket): (u64, u32)) -> Option<Entry> {
    entries
        .find(spread(id), |one| (one.id, one.ticket) == (id, ticket))
        .copied()
}

/// The low half of a sampled hash is small.
fn spread(id: u64) -> u64 {
    id ^ id >> u32::BITS
}
