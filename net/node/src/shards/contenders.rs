//! The commands and chores of one core that stand in the shards' queues.
//!
//! ```text
//! wait --> (a signal) --> ready --> call: it tries again --> end_calls: it leaves, unless it has had to wait again
//! ```
//! A place ends with its call whatever the contender does then, so no shard stays reserved for a client that has gone.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use fulmar_shard::{Bug, ShardMask};

use super::latches::{Hold, Latches, Standing, Taker};
use crate::host::ConnectionId;

/// Who wants shards on a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contender {
    Connection(ConnectionId),
    /// A command of another node, with the ticket of its arrival. So each client behind a link has a place of its own.
    Deferred(ConnectionId, u64),
    /// The long command that owns these locks.
    LongCommand(u64),
    RoamingScript,
    /// Forwarded commands whose keys have come to this node.
    Forwards,
    /// Other cores' commands, expiry, replication, snapshots and all else that a turn does.
    Chores,
}

/// A contender and its ticket.
pub(crate) type PlaceId = (Contender, u64);

struct Place {
    shards: ShardMask,
    /// In the other queues it stands aside.
    reserved: ShardMask,
    /// It passes nobody, not even those who stand aside. Otherwise long scripts could take turns for ever.
    may_hold_long: bool,
    /// The longest hold of its shards that it knows of.
    known_hold: Hold,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting,
    Called,
    Served,
}

pub(crate) struct Contenders<'n> {
    latches: &'n Latches,
    core: Taker,
    places: RefCell<BTreeMap<PlaceId, Place>>,
    is_calling: Cell<bool>,
}

impl<'n> Contenders<'n> {
    pub(crate) fn new(latches: &'n Latches, core: Taker) -> Self {
        Self {
            latches,
            core,
            places: RefCell::default(),
            is_calling: Cell::new(false),
        }
    }

    /// Gives a contender a place after an attempt in vain, or lets it keep the one that it has for these shards.
    #[cold]
    pub(crate) fn wait(&self, contender: Contender, shards: &ShardMask, may_hold_long: bool) {
        let id = (
            contender,
            self.ticket_of(contender, shards)
                .unwrap_or_else(|| self.latches.draw_ticket()),
        );
        let known_hold = self.longest_hold(shards);
        let reserved = self.reservable(id.1, shards, may_hold_long);
        let place = Place {
            shards: *shards,
            reserved,
            may_hold_long,
            known_hold,
            stage: Stage::Waiting,
        };
        let earlier = self.places.borrow_mut().insert(id, place);
        if earlier.as_ref().is_some_and(|one| {
            one.stage == Stage::Waiting
                && (one.shards, one.reserved, one.known_hold) == (*shards, reserved, known_hold)
        }) {
            return;
        }
        earlier
            .filter(|one| one.shards != *shards)
            .inspect(|one| self.withdraw(id.1, one));
        self.enter(id.1, shards, &reserved);
        self.latches.signal(self.core);
    }

    /// The contender has got these shards, so its next command needs a new ticket.
    #[inline]
    pub(crate) fn note_served(&self, contender: Contender, shards: &ShardMask) {
        if !self.places.borrow().is_empty()
            && let Some(ticket) = self.ticket_of(contender, shards)
            && let Some(place) = self.places.borrow_mut().get_mut(&(contender, ticket))
        {
            place.stage = Stage::Served;
            self.latches.signal(self.core);
        }
    }

    /// Ends the places of a contender that has gone.
    pub(crate) fn leave(&self, contender: Contender) {
        for (_, place) in self.places.borrow_mut().range_mut(ids_of(contender)) {
            place.stage = Stage::Served;
            self.latches.signal(self.core);
        }
    }

    /// Separates the present command of a link from those that follow it.
    pub(crate) fn defer(&self, link: ConnectionId) -> Contender {
        Contender::Deferred(link, self.latches.draw_ticket())
    }

    /// Whether it will be called, so that its core need not try again before.
    pub(crate) fn is_waiting(&self, contender: Contender) -> bool {
        self.places
            .borrow()
            .range(ids_of(contender))
            .any(|(_, place)| place.stage == Stage::Waiting)
    }

    /// The ticket of its place for these shards.
    pub(crate) fn find(&self, contender: Contender, shards: &ShardMask) -> Option<u64> {
        let places = self.places.borrow();
        let mut own = places.range(ids_of(contender));
        own.find(|(_, place)| place.stage != Stage::Served && place.shards == *shards)
            .map(|(id, _)| id.1)
    }

    /// Whether another has waited longer for one of these shards.
    pub(crate) fn is_behind(&self, contender: Contender, shards: &ShardMask) -> bool {
        self.has_older(
            self.ticket_of(contender, shards).unwrap_or(u64::MAX),
            shards,
        )
    }

    // --- for the core's turn ---

    /// Those who can have their shards now, or must learn of a long hold, the oldest first.
    pub(crate) fn ready(&self) -> Vec<PlaceId> {
        let mut ready = Vec::new();
        for (&id, place) in self
            .places
            .borrow_mut()
            .iter_mut()
            .filter(|(_, place)| place.stage == Stage::Waiting)
        {
            let reserved = self.reservable(id.1, &place.shards, place.may_hold_long);
            if std::mem::replace(&mut place.reserved, reserved) != reserved {
                self.enter(id.1, &place.shards, &reserved);
            }
            let hold = self.longest_hold(&place.shards);
            place.known_hold = place.known_hold.min(hold);
            if hold > place.known_hold
                || reserved == place.shards
                    && reserved
                        .iter()
                        .all(|shard| self.latches.is_ready_for(shard, self.core))
                || Bug::ReservesNoShards.is_on()
            {
                ready.push(id);
            }
        }
        ready.sort_unstable_by_key(|&(_, ticket)| ticket);
        ready
    }

    /// To be called before a contender tries again. False if it has been served meanwhile.
    pub(crate) fn call(&self, id: PlaceId) -> bool {
        self.is_calling.set(true);
        let mut places = self.places.borrow_mut();
        let place = places
            .get_mut(&id)
            .filter(|place| place.stage == Stage::Waiting);
        place.map(|place| place.stage = Stage::Called).is_some()
    }

    pub(crate) fn is_calling(&self) -> bool {
        self.is_calling.get()
    }

    /// Hands the shards on. Until then all who were ready could use them, which saves a wake-up for each.
    pub(crate) fn end_calls(&self) {
        self.is_calling.set(false);
        self.places.borrow_mut().retain(|&(_, ticket), place| {
            if place.stage != Stage::Waiting {
                self.withdraw(ticket, place);
            }
            place.stage == Stage::Waiting
        });
    }

    /// Has those called who wait for a long hold, since their keys may have moved or their time may be up.
    pub(crate) fn tick(&self) {
        for place in self.places.borrow_mut().values_mut() {
            place.known_hold = Hold::Brief;
            self.latches.signal(self.core);
        }
    }

    // --- the queues ---

    fn ticket_of(&self, contender: Contender, shards: &ShardMask) -> Option<u64> {
        match contender {
            Contender::Deferred(_, ticket) => Some(ticket),
            _ => self.find(contender, shards),
        }
    }

    fn has_older(&self, ticket: u64, shards: &ShardMask) -> bool {
        shards
            .iter()
            .any(|shard| self.latches.has_older(shard, ticket))
    }

    fn longest_hold(&self, shards: &ShardMask) -> Hold {
        let may_be_long = self.latches.long_holds_count() > 0;
        shards
            .iter()
            .take_while(|_| may_be_long)
            .map(|shard| self.latches.hold(shard))
            .fold(Hold::Brief, Hold::max)
    }

    /// While one shard is held for long, the others must serve on.
    fn reservable(&self, ticket: u64, shards: &ShardMask, may_hold_long: bool) -> ShardMask {
        if may_hold_long && self.has_older(ticket, shards) || Bug::ReservesNoShards.is_on() {
            ShardMask::EMPTY
        } else if self.longest_hold(shards) == Hold::Brief {
            *shards
        } else {
            shards
                .iter()
                .filter(|&shard| self.latches.hold(shard) != Hold::Brief)
                .collect()
        }
    }

    fn enter(&self, ticket: u64, shards: &ShardMask, reserved: &ShardMask) {
        // That may last for ever, so no script on its other shards must wait behind it.
        let is_blocked = self.longest_hold(shards) == Hold::Blocked;
        for shard in shards.iter() {
            let standing = if reserved.contains(shard) {
                Standing::Reserving
            } else if is_blocked && self.latches.hold(shard) == Hold::Brief {
                Standing::Gone
            } else {
                Standing::Aside
            };
            self.latches
                .set_standing(shard, (ticket, self.core), standing);
        }
    }

    fn withdraw(&self, ticket: u64, place: &Place) {
        place.shards.iter().for_each(|shard| {
            self.latches
                .set_standing(shard, (ticket, self.core), Standing::Gone);
        });
    }
}

impl Drop for Contenders<'_> {
    fn drop(&mut self) {
        self.places
            .take()
            .iter()
            .for_each(|(id, place)| self.withdraw(id.1, place));
    }
}

fn ids_of(contender: Contender) -> std::ops::RangeInclusive<PlaceId> {
    (contender, 0)..=(contender, u64::MAX)
}
