//! A large command or transaction can't wait once it has begun. So it first collects its memory, at the pace of many small writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use fulmar_commands::table::Scope;
use fulmar_engine::{Key, Lag, ShareSet, Time};
use fulmar_shard::{Account, Budget, Charge, Now, ShardMask, Stubs};

use super::Dispatcher;
use super::halt::{Attempt, Event};
use super::prepare::Command;
use super::room::{WAIT_MS_MAX, bytes_of, prepare_writes, stores};
use crate::shards::token::Tokens;

const STEP_BYTES: usize = 128 << 10;
/// If nothing lags, it takes about so many turns at most.
const TURNS_COUNT: usize = 8;
/// One write collects at most this fraction of the memory limit.
const LIMIT_DIVISOR: usize = 4;
/// It goes on without its room after collecting nothing for this long. Other long commands may have the disk for seconds.
const STALLED_MS_MAX: u64 = 5_000;

/// The large commands of one core, by the hash of their first key and their length or number of keys.
#[derive(Default)]
pub(super) struct CollectedRooms(BTreeMap<(u64, usize), Room>);

struct Room {
    charge: Charge,
    /// 0 once it has had its room, so that it does not begin again after a wait for something else.
    wanted_bytes: usize,
    grown_at: Time,
    asked_at: Time,
}

impl Room {
    fn new(wanted_bytes: usize, budget: &Arc<Budget>, now: Time) -> Self {
        Self {
            charge: Charge::new(Account::Commands, budget),
            wanted_bytes,
            grown_at: now,
            asked_at: now,
        }
    }

    /// Takes one turn's steps. True if it has collected memory, which others would take if the write waited any longer.
    fn grow(
        &mut self,
        budget: &Budget,
        (key, shards): (&Key<'_>, &ShardMask),
        tokens: &mut Tokens<'_>,
        now: Now,
    ) -> Attempt<bool> {
        for _ in 0..=self.wanted_bytes.div_ceil(STEP_BYTES * TURNS_COUNT) {
            if self
                .charge
                .bytes()
                .saturating_add_signed(budget.available())
                >= self.wanted_bytes
            {
                return Ok(self.charge.bytes() > 0);
            }
            if now.time.0 >= self.grown_at.0 + STALLED_MS_MAX {
                return Ok(self.wanted_bytes > 0);
            }
            if prepare_writes((Some(key), STEP_BYTES), shards, tokens, now) >= Lag::Much
                || budget.awaits_flash(tokens)
            {
                break;
            }
            let wanted = budget.available() + STEP_BYTES.cast_signed();
            if budget.make_room(wanted, usize::MAX, tokens).is_err() {
                return Ok(false);
            }
            if let free @ 1.. = budget.available() {
                self.charge.set(self.charge.bytes() + free.unsigned_abs());
                self.grown_at = now.time;
            }
        }
        Err(Event::Disk.into())
    }
}

impl CollectedRooms {
    pub(super) fn tick(&mut self, now: Time) {
        self.0
            .retain(|_, room| now.0 <= room.asked_at.0 + WAIT_MS_MAX);
    }
}

impl Dispatcher<'_> {
    /// True once the memory for these commands is free. False if they are to wait like small ones. `key` is their first.
    #[cold]
    pub(super) fn collect_room(
        &mut self,
        (commands, edited_bytes): (&[Command<'_>], usize),
        (key, shards): (&Key<'_>, &ShardMask),
        tokens: &mut Tokens<'_>,
    ) -> Attempt<bool> {
        let (budget, now) = (&self.process.budget, self.now());
        let name = (key.hash(), commands.iter().map(bytes_of).sum());
        let mut room = self.collected_rooms.0.remove(&name).unwrap_or_else(|| {
            let bytes = self.growth_by(commands, edited_bytes, key, tokens);
            Room::new(bytes, budget, now.time)
        });
        let result = room.grow(budget, (key, shards), tokens, now);
        if result.is_ok() {
            room.wanted_bytes = 0;
            room.charge.set(0);
        }
        room.asked_at = now.time;
        self.collected_rooms.0.insert(name, room);
        result
    }

    /// Waits until so much memory can be had for these strings from flash.
    pub(super) fn collect_room_for_reads(
        &mut self,
        (commands, bytes): (&[Command<'_>], usize),
        stubs: &Stubs<'_>,
        tokens: &mut Tokens<'_>,
    ) -> Attempt {
        let (budget, now) = (&self.process.budget, self.now());
        // No room is made for what replies may borrow.
        let bytes =
            (bytes.min(budget.limit() / LIMIT_DIVISOR)).saturating_sub(budget.loan_bytes_max());
        let Some((shard, key)) = stubs.first().filter(|_| bytes > 0) else {
            return Ok(());
        };
        // The room is named by the keys, since the stubs change while it grows.
        let keys = || commands.iter().flat_map(|(spec, args)| spec.keys_in(args));
        let first = keys().next().map(|name| self.placement.place(name).1);
        let name = (first.map_or(0, |key| key.hash()), keys().count());
        let room = self.collected_rooms.0.remove(&name);
        // The rooms of all cores together get at most half of the memory.
        if budget.bytes_of(Account::Commands) > budget.limit() / 2 {
            return Ok(());
        }
        let mut room = room.unwrap_or_else(|| Room::new(bytes, budget, now.time));
        (room.wanted_bytes, room.asked_at) = (bytes, now.time);
        let result = room.grow(budget, (key, &(*shard).into()), tokens, now);
        if result.is_err() {
            self.collected_rooms.0.insert(name, room);
        }
        result.map(drop)
    }

    /// About how much more memory the node will use. A script asks for the room of its writes by itself.
    fn growth_by(
        &self,
        commands: &[Command<'_>],
        edited_bytes: usize,
        first: &Key<'_>,
        tokens: &mut Tokens<'_>,
    ) -> usize {
        let (budget, now) = (&self.process.budget, self.now().time);
        let mut old_bytes_of = |name: &[u8]| {
            let (shard, key) = self.placement.place(name);
            tokens.holds(shard).then_some(())?;
            let cache = tokens.shard(shard).cache();
            let old = cache.peek(&key.in_database(first.database()), now)?;
            old.is_string().then(|| cache.bytes_of(&old))
        };
        let growth_of = |command @ (spec, args): &Command<'_>| {
            bytes_of(command).saturating_sub(spec.keys_in(args).filter_map(&mut old_bytes_of).sum())
        };
        let storing = commands
            .iter()
            .filter(|command| stores(command) && command.0.scope != Scope::Script);
        let bytes = edited_bytes + storing.map(growth_of).sum::<usize>();
        let shares = budget.shares();
        let share = shares.of_key(first.database(), first.bytes());
        let bytes_max = match self.process.flash {
            Some(_) if !budget.may_refuse(ShareSet::EMPTY.with(share)) => {
                shares[share].overdrawn_bytes_max()
            }
            _ => shares[share].bytes_max,
        };
        // Items are longer than their arguments.
        let stored_bytes =
            (bytes + bytes / 8).min(bytes_max.saturating_sub(shares.usage().bytes_of(share)));
        // Lua copies a script's arguments all at once, which would outrun the disk.
        let is_copied =
            |(spec, _): &&Command<'_>| spec.scope == Scope::Script && self.process.flash.is_some();
        let copied_bytes: usize = commands.iter().filter(is_copied).map(bytes_of).sum();
        (stored_bytes + copied_bytes).min(budget.limit() / LIMIT_DIVISOR)
    }
}
