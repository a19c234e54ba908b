//! A running script's part of the memory budget: for its own data, and for what it writes.

use fulmar_cluster::replication::{Room, WriteKind};
use fulmar_commands::table::{CommandSpec, Flags};
use fulmar_engine::{ShareSet, Shares};
use fulmar_protocol::CommandError;
use fulmar_script::{Digest, Script, names_storing_command};
use fulmar_shard::{Account, Charge, Claim, Purpose, ShardIndex, ShardSet, Writes};

use super::room::ScriptRoom;
use super::undo::Undo;
use crate::dispatch::held_shards::HeldShards;
use crate::dispatch::replica_room::{kind_of, room_at_replicas};
use crate::dispatch::room::{LARGE_BYTES, bytes_of};

/// A script needs up to this many times the length of its commands' replies to return them.
const REPLY_FACTOR: usize = 6;

pub(super) struct ScriptMemory {
    digest: Digest,
    charge: Option<Charge>,
    /// It has asked for memory, with or without success.
    is_large: bool,
    pub(super) undo: Undo,
    pub(super) room: ScriptRoom,
    /// What its keys and arguments need if they are stored.
    input_bytes: usize,
    /// Those of its declared keys, and of the others that it has written.
    shares: ShareSet,
    /// Set by its first write.
    claim: Option<Claim>,
    /// The least room that replicas have for its keys with `CONFIRM replicas`, and the least with which a write was admitted.
    replica_room: Room,
    admitted_room: Room,
}

impl ScriptMemory {
    pub(super) fn new(script: &Script<'_>, shards: &mut HeldShards<'_, '_>) -> Self {
        let process = shards.publisher.process;
        let budget = &process.budget;
        let lengths = script.keys.iter().chain(script.args).map(|word| word.len());
        // Other clients would take the room that was collected for Lua's copy, while that is being made.
        let charge = process.flash.as_ref().map(|_| {
            let mut charge = Charge::new(Account::Scripts, budget);
            let bytes: usize = lengths.clone().sum();
            if bytes > LARGE_BYTES {
                charge.set(bytes.min(budget.available().max(0).unsigned_abs()));
            }
            charge
        });
        let mut memory = Self {
            input_bytes: if budget.needs_claims() {
                budget.bytes_to_store(lengths)
            } else {
                0
            },
            shares: shards.shares_of(&mut script.keys.iter().copied()),
            digest: script.digest,
            charge,
            is_large: false,
            undo: Undo::default(),
            room: ScriptRoom::default(),
            claim: None,
            replica_room: Room::AMPLE,
            admitted_room: Room::AMPLE,
        };
        if let Some(shares) = process.confirmed_shares() {
            memory.ask_replicas(script.keys.iter().copied(), &shares, shards);
            // Its transaction was admitted as a whole.
            if budget.is_claimed(shards) {
                memory.admitted_room = memory.replica_room;
            }
        }
        memory
    }

    /// Lets the room that replicas have for these keys decide on its next write too.
    #[inline(never)]
    pub(super) fn ask_replicas<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        shares: &Shares,
        shards: &mut HeldShards<'_, '_>,
    ) {
        let (place, process) = ((shards.database, shares), shards.publisher.process);
        if let Some((room, _)) = room_at_replicas(keys, place, shards.tokens, process) {
            self.replica_room = self.replica_room.min(room);
        }
    }

    pub(super) fn is_large(&self) -> bool {
        self.is_large
    }

    /// Gives back the memory of a script that has ended.
    pub(super) fn release(&mut self) {
        self.charge = None;
    }

    /// It has taken another shard.
    pub(super) fn include(&mut self, shard: ShardIndex) {
        (self.claim.iter_mut()).for_each(|claim| claim.include(shard.index()));
    }

    /// Raises its memory to `bytes`; false if there is no room.
    pub(super) fn reserve(
        &mut self,
        bytes: usize,
        received_bytes: usize,
        shards: &mut HeldShards<'_, '_>,
    ) -> bool {
        self.is_large = true;
        let budget = &shards.publisher.process.budget;
        let charge = self
            .charge
            .get_or_insert_with(|| Charge::new(Account::Scripts, budget));
        // What was set aside at its start needs no room again, whatever other clients have taken since.
        let lacking @ 1.. = bytes.saturating_sub(charge.bytes()) else {
            charge.set_in_transit(charge.bytes());
            return true;
        };
        let purposes: &[_] = match bytes <= REPLY_FACTOR * received_bytes {
            true if self.undo.is_incomplete => &[Purpose::OnlyCopy],
            true => &[Purpose::ReplyPart, Purpose::Work],
            false => &[Purpose::Work],
        };
        let is_reserved = purposes
            .iter()
            .any(|&purpose| charge.reserve(lacking, purpose, shards).is_ok());
        charge.set_in_transit(charge.bytes());
        is_reserved
    }

    /// To be called before each write. As in Redis, only the first is refused when memory is full, and the first to a share
    /// of which it has declared no key.
    ///
    /// # Errors
    /// Memory might run out before its last write.
    #[inline]
    pub(super) fn begin_write(
        &mut self,
        spec: &'static CommandSpec,
        args: &[&[u8]],
        shards: &mut HeldShards<'_, '_>,
    ) -> Result<(), CommandError> {
        let budget = &shards.publisher.process.budget;
        if !budget.needs_claims() {
            return Ok(());
        }
        if self.replica_room < self.admitted_room {
            self.admit_at_replicas(spec, shards)?;
        }
        let shares = ShareSet(self.shares.0 | shards.shares_of(&mut spec.keys_in(args)).0);
        if self.claim.is_some() && shares == self.shares || !budget.may_refuse(shares) {
            return Ok(());
        }
        let stores = spec.flags.contains(Flags::DENY_OOM);
        let bytes = self.input_bytes.max(bytes_of(&(spec, args)));
        let claim = |writes, shards: &mut HeldShards<'_, '_>| match self.claim {
            Some(_) => budget
                .admits(writes, ShareSet(shares.0 & !self.shares.0), shards)
                .then(Claim::default),
            None => budget.claim_in(shares, writes, shards),
        };
        let granted = stores
            .then(|| claim(Writes::Storing(bytes), shards))
            .flatten()
            .or_else(|| {
                let may_go_on = !stores
                    || spec.moves_element() && !budget.is_node_full()
                    || self.allows_oom(shards);
                may_go_on
                    .then(|| claim(Writes::Freeing(self.input_bytes), shards))?
                    .or_else(|| {
                        // Draining must always work, since it is the way out.
                        (self.has_text(shards, only_drains))
                            .then(|| claim(Writes::Draining, shards))?
                    })
            });
        self.claim
            .get_or_insert(granted.ok_or(CommandError::OutOfMemory)?);
        self.shares = shares;
        Ok(())
    }

    /// Applies the rules of the node's own memory to the replicas' room.
    #[inline(never)]
    fn admit_at_replicas(
        &mut self,
        spec: &CommandSpec,
        shards: &HeldShards<'_, '_>,
    ) -> Result<(), CommandError> {
        let room = self.replica_room;
        let fits = room.fits(
            kind_of(spec, false).max(WriteKind::Moving),
            self.input_bytes,
        ) || room.kind >= WriteKind::Moving && self.allows_oom(shards)
            || self.has_text(shards, only_drains);
        fits.then(|| self.admitted_room = room)
            .ok_or(CommandError::OutOfMemory)
    }

    /// Whether the script, or some function of its library, has the flag `allow-oom`.
    fn allows_oom(&self, shards: &HeldShards<'_, '_>) -> bool {
        let of_library =
            (shards.scripts.libraries().library_of(self.digest)).map(|one| one.allows_oom());
        of_library.unwrap_or_else(|| self.has_text(shards, has_allow_oom_flag))
    }

    /// Whether the text of the script, or of its library, is of some kind.
    fn has_text(&self, shards: &HeldShards<'_, '_>, is_so: fn(&[u8]) -> bool) -> bool {
        let text = shards
            .publisher
            .process
            .scripts
            .text(self.digest.to_string().as_bytes());
        let libraries = shards.scripts.libraries();
        let text = text
            .as_deref()
            .or_else(|| Some(&libraries.library_of(self.digest)?.text));
        text.is_some_and(is_so)
    }
}

fn only_drains(text: &[u8]) -> bool {
    !names_storing_command(text)
}

/// Whether a script's first line, which has been checked, has the flag `allow-oom`.
fn has_allow_oom_flag(text: &[u8]) -> bool {
    const FLAG: &[u8] = b"allow-oom";
    let first_line = text.split(|&byte| byte == b'\n').next().unwrap_or_default();
    text.starts_with(b"#!") && first_line.windows(FLAG.len()).any(|word| word == FLAG)
}
