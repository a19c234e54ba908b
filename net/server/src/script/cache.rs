//! The texts of scripts, shared by all cores, and the commands on them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fulmar_protocol::command::table::{CommandId, CommandSpec, lookup};
use fulmar_protocol::command::{Argv, Command, DataCommand, Eval, ScriptCommand};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_script::{Digest, DigestMap, declares_all_keys};
use fulmar_shard::{Placement, Route, ShardMask};

use super::identity::Identity;
use super::interpreters::Pooled;
use super::watchdog::Watchdog;
use crate::clock::thread_cpu_time;
use crate::config::Config;
use crate::locks::lock;

/// The most memory of a script. If the memory limit is less than sixteen times this, a sixteenth of the
/// limit.
const SCRIPT_BYTES_MAX: u64 = 32 << 20;
/// The most bytes of cached texts. Beyond this the oldest are dropped, and clients have to send them again.
const TEXTS_BYTES_MAX: usize = 16 << 20;
/// A shorter text counts as this long, for its entries in the tables.
const TEXT_BYTES_MIN: usize = 256;
/// The most CPU time for compiling a script, while its core serves nobody. That is enough for megabytes, but Lua's
/// parser takes quadratic time for some texts.
const COMPILE_TIME_MAX: Duration = Duration::from_millis(200);

/// The scripts that a process knows.
#[derive(Default)]
pub(crate) struct Scripts {
    known: Mutex<Known>,
    /// The number of SCRIPT FLUSH commands.
    flushes: AtomicU64,
    pub(crate) watchdog: Watchdog,
    script_bytes_max: usize,
    /// A script has been run.
    are_used: AtomicBool,
}

#[derive(Default)]
struct Known {
    texts: DigestMap<Text>,
    order: VecDeque<Digest>,
    bytes: usize,
}

/// A cached script.
#[derive(Clone)]
struct Text {
    bytes: Arc<[u8]>,
    /// It uses only the keys that it declares.
    declares_all_keys: bool,
}

impl Text {
    fn counted_bytes(&self) -> usize {
        self.bytes.len().max(TEXT_BYTES_MIN)
    }
}

impl Scripts {
    pub(crate) fn new(config: &Config) -> Self {
        let bytes_max = SCRIPT_BYTES_MAX.min(config.memory_bytes_max / 16);
        Self {
            script_bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            ..Self::default()
        }
    }

    /// The memory that is reserved for scripts: for each long one, at least for one, and for a copy of a
    /// result.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        if !self.are_used.load(Ordering::Relaxed) {
            return 0;
        }
        let count = self.watchdog.running().len().max(1) + 1;
        (count * self.script_bytes_max) as u64
    }

    /// The text of a cached script.
    pub(super) fn text(&self, digest: &[u8]) -> Option<Arc<[u8]>> {
        let digest = Digest::parse(digest)?;
        let known = lock(&self.known);
        known.texts.get(&digest).map(|text| Arc::clone(&text.bytes))
    }

    /// The identity of a command's script; `None` if its digest is unknown.
    #[inline]
    pub(super) fn identify(&self, eval: &Eval<'_>) -> Option<Identity> {
        Identity::of(eval, || {
            let digest = match eval.is_digest {
                true => Digest::parse(eval.script)?,
                false => Digest::of(eval.script),
            };
            let known = lock(&self.known)
                .texts
                .get(&digest)
                .map(|text| text.declares_all_keys);
            let examine = || (!eval.is_digest).then(|| declares_all_keys(eval.script));
            Some(Identity {
                digest,
                declares_all_keys: known.or_else(examine)?,
            })
        })
    }

    /// Whether the script of this command is known to use only the keys that it declares.
    pub(crate) fn uses_only_declared_keys(
        &self,
        spec: &'static CommandSpec,
        args: &[&[u8]],
    ) -> bool {
        let command = Command::parse(spec, Argv { args, staged: &[] });
        let Ok(Command::Data(DataCommand::Eval(eval))) = command else {
            return false;
        };
        self.identify(&eval)
            .is_some_and(|one| one.declares_all_keys)
    }

    /// The name and the first argument with which EVALSHA is sent to another node, which may not know the script.
    /// `None` for other commands and for unknown scripts.
    pub(crate) fn spelled_out(&self, args: &[&[u8]]) -> Option<(&'static [u8], Arc<[u8]>)> {
        let name = match lookup(args).ok()?.id {
            CommandId::EvalSha => &b"EVAL"[..],
            CommandId::EvalShaRo => b"EVAL_RO",
            _ => return None,
        };
        Some((name, self.text(args[1])?))
    }

    /// The shards that a script needs: those of its keys, if it is known to use only these.
    pub(crate) fn route(&self, eval: &Eval<'_>, placement: &Placement<'_>) -> Route<'static> {
        if placement.homes.shards_count() == 1 && !eval.keys.is_empty() {
            return Route::All;
        }
        if !self.identify(eval).is_some_and(|one| one.declares_all_keys) {
            return Route::All;
        }
        let mut mask = ShardMask::EMPTY;
        eval.keys
            .iter()
            .for_each(|key| mask.insert(placement.shard_of(key)));
        Route::Many(mask)
    }

    fn note(&self, digest: Digest, text: &[u8]) {
        // Other cores need not wait for this.
        let text = Text {
            bytes: text.into(),
            declares_all_keys: declares_all_keys(text),
        };
        let mut known = lock(&self.known);
        if known.texts.contains_key(&digest) {
            return;
        }
        known.bytes += text.counted_bytes();
        known.order.push_back(digest);
        known.texts.insert(digest, text);
        while known.bytes > TEXTS_BYTES_MAX {
            let oldest = known.order.pop_front();
            let Some(text) = oldest.and_then(|digest| known.texts.remove(&digest)) else {
                break;
            };
            known.bytes -= text.counted_bytes();
        }
    }

    /// Answers SCRIPT and its subcommands.
    pub(crate) fn answer(&self, command: &ScriptCommand<'_>, reply: &mut dyn ReplySink) {
        match *command {
            ScriptCommand::Exists { digests } => {
                let known = lock(&self.known);
                reply.array(digests.len());
                for digest in digests {
                    let digest = Digest::parse(digest);
                    let is_known = digest.is_some_and(|digest| known.texts.contains_key(&digest));
                    reply.integer(is_known.into());
                }
            }
            ScriptCommand::Flush => {
                *lock(&self.known) = Known::default();
                self.flushes.fetch_add(1, Ordering::Relaxed);
                reply.ok();
            }
            ScriptCommand::Load { text } => {
                let digest = Digest::of(text);
                match self.compiled(digest, || Some(text)) {
                    Ok(interpreter) => {
                        interpreter.give_back();
                        self.note(digest, text);
                        reply.bulk(digest.to_string().as_bytes());
                    }
                    Err(error) => reply.error(&error),
                }
            }
            ScriptCommand::Kill => match self.watchdog.kill() {
                Ok(()) => reply.ok(),
                Err(error) => reply.error(&error),
            },
        }
    }

    /// An interpreter that has compiled a script.
    pub(super) fn compiled<T: AsRef<[u8]>>(
        &self,
        digest: Digest,
        text: impl FnOnce() -> Option<T>,
    ) -> Result<Pooled, CommandError> {
        let flushes = self.flushes.load(Ordering::Relaxed);
        let mut interpreter = Pooled::take(flushes, self.script_bytes_max)?;
        if interpreter.knows(digest) {
            return Ok(interpreter);
        }
        self.are_used.store(true, Ordering::Relaxed);
        let result = text().ok_or_else(no_script).and_then(|text| {
            let since = thread_cpu_time();
            let mut continues = || thread_cpu_time() - since < COMPILE_TIME_MAX;
            interpreter.compile(text.as_ref(), digest, &mut continues)?;
            self.note(digest, text.as_ref());
            Ok(())
        });
        if let Err(error) = result {
            interpreter.give_back();
            return Err(error);
        }
        Ok(interpreter)
    }
}

pub(super) fn no_script() -> CommandError {
    CommandError::script("NOSCRIPT No matching script. Please use EVAL.")
}
