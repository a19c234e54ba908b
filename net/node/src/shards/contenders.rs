//! The commands and chores of one core that stand in the shards' queues.
//!
//! ```text
//! wait --> (its tokens are free) --> ready --> call: it tries again --> end_calls: it leaves, unless it has had to wait again
//! park --> (a lock ends, a tick) ----^
//! ```
//! A place ends with its call whatever the contender does then, so no shard stays reserved for a client that has gone.

use std::cell::{Cell, RefCell, RefMut};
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
    /// A command that has come back in a batch, with the ticket of that moment.
    Returned(u64),
    /// The long command that owns these locks.
    LongCommand(u64),
    RoamingScript,
    /// A step of a snapshot that needs all shards.
    Snapshot,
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
    /// How many locks its shards had ended when it was first parked.
    unlocks_count: Option<u64>,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting,
    Parked,
    Ready,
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
        let (ticket, mut place) = self.place_of(contender, shards);
        // It was not called. With its old ticket it would go ahead of what it waits for, again and again.
        if place.stage == Stage::Parked {
            return;
        }
        let hold = self.longest_hold(shards);
        let next = (
            Stage::Waiting,
            self.reservable(ticket, shards, may_hold_long),
            hold,
        );
        place.may_hold_long = may_hold_long;
        if (place.stage, place.reserved, place.known_hold) != next {
            (place.stage, place.reserved, place.known_hold) = next;
            self.enter(ticket, shards, &place.reserved);
            self.latches.signal(self.core);
        }
    }

    /// The same for one that has met a lock in these shards, which it must still hold. If it `has_many_keys`, other locks may follow
    /// without end. So once one has ended, younger long commands wait for it.
    #[cold]
    pub(crate) fn park(&self, contender: Contender, shards: &ShardMask, has_many_keys: bool) {
        self.note_unserved(contender, shards);
        let (ticket, mut place) = self.place_of(contender, shards);
        let count = shards
            .iter()
            .map(|shard| self.latches.unlocks_count(shard))
            .sum();
        let is_aside = has_many_keys && *place.unlocks_count.get_or_insert(count) != count;
        place.stage = Stage::Parked;
        self.stand(ticket, shards, Standing::Parked { is_aside });
    }

    /// One that was called after long commands must now wait for replicas. With a new ticket each time, it might never be the oldest.
    #[cold]
    pub(crate) fn keep_place(&self, contender: Contender) {
        let is_kept = |place: &&Place| {
            place.stage == Stage::Called && (place.may_hold_long || place.unlocks_count.is_some())
        };
        let shards = (self.places.borrow().range(ids_of(contender)))
            .map(|(_, place)| place)
            .find(is_kept)
            .map(|place| place.shards);
        if let Some(shards) = shards {
            self.park(contender, &shards, true);
        }
    }

    /// Whether one that may hold or lock its shards for long is the oldest in their queues. If not, it waits until it is.
    pub(crate) fn admit_long(&self, contender: Contender, shards: &ShardMask) -> bool {
        self.note_unserved(contender, shards);
        let is_behind = self.has_older(
            self.ticket_of(contender, shards).unwrap_or(u64::MAX),
            shards,
        );
        if is_behind {
            self.wait(contender, shards, true);
        }
        !is_behind
    }

    /// The contender has got these shards, so its next command needs a new ticket.
    #[inline]
    pub(crate) fn note_served(&self, contender: Contender, shards: &ShardMask) {
        if !self.places.borrow().is_empty()
            && let Some(ticket) = self.ticket_of(contender, shards)
            && let Some(place) = self.places.borrow_mut().get_mut(&(contender, ticket))
            // A parked one reserves nothing, and mostly parks again.
            && std::mem::replace(&mut place.stage, Stage::Served) != Stage::Parked
        {
            self.latches.signal(self.core);
        }
    }

    /// Its command could not use them after all.
    fn note_unserved(&self, contender: Contender, shards: &ShardMask) {
        let mut places = self.places.borrow_mut();
        let last = places
            .range_mut(ids_of(contender))
            .rfind(|(_, place)| place.shards == *shards);
        if let Some((_, place)) = last.filter(|(_, place)| place.stage == Stage::Served) {
            place.stage = Stage::Called;
        }
    }

    /// Ends the places of a contender that has gone.
    pub(crate) fn leave(&self, contender: Contender) {
        for (_, place) in self.places.borrow_mut().range_mut(ids_of(contender)) {
            place.stage = Stage::Served;
            self.latches.signal(self.core);
        }
    }

    /// For one of many commands that wait beside each other.
    pub(crate) fn draw_ticket(&self) -> u64 {
        self.latches.draw_ticket()
    }

    /// To be called after an attempt in vain. One that has had its turn and now waits for something else goes to the back.
    /// Otherwise its attempts could keep the shard from the very chore that it waits for.
    pub(crate) fn renew(&self, contender: &mut Contender) {
        if !self.is_waiting(*contender)
            && let Contender::Deferred(_, ticket) | Contender::Returned(ticket) = contender
        {
            *ticket = self.draw_ticket();
        }
    }

    /// Whether it will be called, so that its core need not try again before.
    pub(crate) fn is_waiting(&self, contender: Contender) -> bool {
        self.places
            .borrow()
            .range(ids_of(contender))
            .any(|(_, place)| matches!(place.stage, Stage::Waiting | Stage::Parked))
    }

    /// The ticket of its place for these shards.
    pub(crate) fn find(&self, contender: Contender, shards: &ShardMask) -> Option<u64> {
        let places = self.places.borrow();
        let mut own = places.range(ids_of(contender));
        own.find(|(_, place)| place.stage != Stage::Served && place.shards == *shards)
            .map(|(id, _)| id.1)
    }

    // --- for the core's turn ---

    /// Those who can have their shards now, or must learn of a long hold, the oldest first.
    pub(crate) fn ready(&self) -> Vec<PlaceId> {
        let mut ready = Vec::new();
        for (&id, place) in self.places.borrow_mut().iter_mut() {
            let is_ready = match place.stage {
                Stage::Waiting => self.update(id.1, place),
                Stage::Parked => place.shards.iter().any(|shard| {
                    self.latches.is_ready_for(shard, self.core)
                        && !self.latches.is_parked(shard, (id.1, self.core))
                }),
                stage => stage == Stage::Ready,
            };
            if is_ready {
                place.stage = Stage::Ready;
                ready.push(id);
            }
        }
        ready.sort_unstable_by_key(|&(_, ticket)| ticket);
        ready
    }

    /// Reserves what a waiting contender may reserve now. True if it is to be called.
    fn update(&self, ticket: u64, place: &mut Place) -> bool {
        let reserved = self.reservable(ticket, &place.shards, place.may_hold_long);
        if std::mem::replace(&mut place.reserved, reserved) != reserved {
            self.enter(ticket, &place.shards, &reserved);
        }
        let hold = self.longest_hold(&place.shards);
        place.known_hold = place.known_hold.min(hold);
        hold > place.known_hold
            || reserved == place.shards
                && reserved
                    .iter()
                    .all(|shard| self.latches.is_ready_for(shard, self.core))
            || Bug::ReservesNoShards.is_on()
    }

    /// To be called before a contender tries again. False if it has done so meanwhile.
    pub(crate) fn call(&self, id: PlaceId) -> bool {
        self.is_calling.set(true);
        let mut places = self.places.borrow_mut();
        let place = places
            .get_mut(&id)
            .filter(|place| place.stage == Stage::Ready);
        place.map(|place| place.stage = Stage::Called).is_some()
    }

    pub(crate) fn is_calling(&self) -> bool {
        self.is_calling.get()
    }

    /// Hands the shards on. Until then all who were ready could use them, which saves a wake-up for each.
    pub(crate) fn end_calls(&self) {
        self.is_calling.set(false);
        self.places.borrow_mut().retain(|&(_, ticket), place| {
            let is_over = matches!(place.stage, Stage::Called | Stage::Served);
            if is_over {
                self.stand(ticket, &place.shards, Standing::Gone);
            }
            !is_over
        });
    }

    /// Has those called who wait for a long hold or a lock: their keys may have moved, their time may be up, or the core may have room.
    pub(crate) fn retry(&self) {
        for place in self.places.borrow_mut().values_mut() {
            place.known_hold = Hold::Brief;
            if place.stage == Stage::Parked {
                place.stage = Stage::Ready;
            }
            self.latches.signal(self.core);
        }
    }

    // --- the queues ---

    fn place_of(&self, contender: Contender, shards: &ShardMask) -> (u64, RefMut<'_, Place>) {
        let ticket = self
            .ticket_of(contender, shards)
            .unwrap_or_else(|| self.draw_ticket());
        let mut place = RefMut::map(self.places.borrow_mut(), |all| {
            all.entry((contender, ticket)).or_insert(Place {
                shards: *shards,
                reserved: ShardMask::EMPTY,
                may_hold_long: false,
                known_hold: Hold::Brief,
                unlocks_count: None,
                stage: Stage::Called,
            })
        });
        if place.shards != *shards {
            self.stand(ticket, &place.shards, Standing::Gone);
            (place.shards, place.stage) = (*shards, Stage::Called);
        }
        (ticket, place)
    }

    fn ticket_of(&self, contender: Contender, shards: &ShardMask) -> Option<u64> {
        match contender {
            Contender::Deferred(_, ticket) | Contender::Returned(ticket) => Some(ticket),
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

    fn stand(&self, ticket: u64, shards: &ShardMask, standing: Standing) {
        for shard in shards.iter() {
            self.latches
                .set_standing(shard, (ticket, self.core), standing);
        }
    }
}

impl Drop for Contenders<'_> {
    fn drop(&mut self) {
        self.places
            .take()
            .iter()
            .for_each(|(id, place)| self.stand(id.1, &place.shards, Standing::Gone));
    }
}

fn ids_of(contender: Contender) -> std::ops::RangeInclusive<PlaceId> {
    (contender, 0)..=(contender, u64::MAX)
}
