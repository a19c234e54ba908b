//! A running script's part of the memory budget: for its own data, and for what it writes.

use fulmar_commands::table::{CommandSpec, Flags, find};
use fulmar_protocol::CommandError;
use fulmar_script::{Digest, Script};
use fulmar_shard::{Budget, Charge, Claim, ShardIndex};

use crate::shards::held_shards::HeldShards;

pub(super) struct ScriptMemory {
    digest: Digest,
    charge: Option<Charge>,
    /// It has asked for memory, with or without success.
    is_large: bool,
    /// What its keys and arguments need if they are stored.
    input_bytes: usize,
    /// Set by its first write.
    claim: Option<Claim>,
}

impl ScriptMemory {
    pub(super) fn new(script: &Script<'_>, budget: &Budget) -> Self {
        let lengths = script.keys.iter().chain(script.args).map(|word| word.len());
        Self {
            input_bytes: if budget.has_reserve() {
                budget.bytes_to_store(lengths)
            } else {
                0
            },
            digest: script.digest,
            charge: None,
            is_large: false,
            claim: None,
        }
    }

    pub(super) fn is_large(&self) -> bool {
        self.is_large
    }

    /// It has taken another shard.
    pub(super) fn include(&mut self, shard: ShardIndex) {
        (self.claim.iter_mut()).for_each(|claim| claim.include(shard.index()));
    }

    /// Raises its memory to `bytes`; false if there is no room.
    pub(super) fn reserve(&mut self, bytes: usize, shards: &mut HeldShards<'_, '_>) -> bool {
        self.is_large = true;
        let budget = &shards.publisher.process.budget;
        let charge = self.charge.get_or_insert_with(|| budget.charge(0));
        let more = budget.reserve(bytes.saturating_sub(charge.bytes()), shards);
        let is_reserved = more.map(|more| charge.merge(more)).is_ok();
        charge.set_in_transit(charge.bytes());
        is_reserved
    }

    /// To be called before each write. As in Redis, only the first is refused when memory is full.
    ///
    /// # Errors
    /// Memory might run out before its last write.
    #[inline]
    pub(super) fn begin_write(
        &mut self,
        spec: &CommandSpec,
        args: &[&[u8]],
        shards: &mut HeldShards<'_, '_>,
    ) -> Result<(), CommandError> {
        let process = shards.publisher.process;
        if self.claim.is_some() || !process.budget.has_reserve() {
            return Ok(());
        }
        self.claim = match spec.flags.contains(Flags::DENY_OOM) {
            true => process.budget.claim(
                self.input_bytes.max(args.iter().map(|arg| arg.len()).sum()),
                shards,
            ),
            // Deleting must always work, since it is the way out.
            false => process
                .budget
                .claim_rest(self.input_bytes, shards)
                .or_else(|| {
                    let text = process.scripts.text(self.digest.to_string().as_bytes());
                    let libraries = shards.scripts.libraries();
                    let text = text
                        .as_deref()
                        .or_else(|| Some(&libraries.library_of(self.digest)?.text));
                    text.is_some_and(|text| !names_storing_command(text))
                        .then(Claim::default)
                }),
        };
        self.claim
            .as_ref()
            .map(drop)
            .ok_or(CommandError::OutOfMemory)
    }
}

/// Whether a string in a script's text is the name of a command that may need memory.
fn names_storing_command(text: &[u8]) -> bool {
    let mut words = text.split(|&byte| byte == b'"' || byte == b'\'');
    words.any(|word| find(word).is_some_and(|spec| spec.flags.contains(Flags::DENY_OOM)))
}
