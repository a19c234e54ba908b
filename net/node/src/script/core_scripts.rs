//! What one core knows of scripts, and the commands on them.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fulmar_commands::Route;
use fulmar_commands::server::{ScriptCommand, parse_eval};
use fulmar_commands::table::CommandSpec;
use fulmar_protocol::command::{Eval, ScriptSource};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_script::{Digest, declares_all_keys};
use fulmar_shard::{Placement, ShardMask};

use super::cache::{Scripts, no_script};
use super::history::History;
use super::identity::{Identity, Recent};
use super::interpreters::{Interpreters, Pooled};
use super::libraries::Libraries;
use crate::host::Host;
use crate::shards::contenders::Contenders;
use crate::wire::pending::Pending;

/// The most CPU time for compiling a script, while its core serves nobody. That is enough for megabytes, but Lua's
/// parser takes quadratic time for some texts.
const COMPILE_TIME_MAX: Duration = Duration::from_millis(200);

/// A core's access to scripts.
pub(crate) struct CoreScripts<'n> {
    pub(crate) shared: &'n Scripts,
    pub(crate) host: &'n dyn Host,
    recent: Recent,
    /// Those of the node, after this number of changes.
    pub(super) libraries: RefCell<(u64, Arc<Libraries>)>,
    /// Those that took long, and those that needed much memory.
    pub(crate) long: History,
    pub(crate) large: History,
    pub(crate) interpreters: Interpreters,
    pub(crate) contenders: Rc<Contenders<'n>>,
}

impl<'n> CoreScripts<'n> {
    pub(crate) fn new(
        shared: &'n Scripts,
        host: &'n dyn Host,
        contenders: Rc<Contenders<'n>>,
    ) -> Self {
        Self {
            shared,
            host,
            recent: Recent::default(),
            libraries: RefCell::default(),
            long: History::default(),
            large: History::default(),
            interpreters: Interpreters::default(),
            contenders,
        }
    }

    /// The identity of a command's script; `None` if its digest or its function is unknown.
    #[inline]
    pub(crate) fn identify(&self, eval: &Eval<'_>) -> Option<Identity> {
        if eval.source == ScriptSource::Function {
            let digest = self.libraries().function(eval.script)?.1.digest;
            return Some(Identity {
                digest,
                declares_all_keys: false,
            });
        }
        self.recent.identity(eval, || {
            let is_text = eval.source == ScriptSource::Text;
            let digest = match is_text {
                true => Digest::of(eval.script),
                false => Digest::parse(eval.script)?,
            };
            let known = self.shared.declares_all_keys(digest);
            let examine = || is_text.then(|| declares_all_keys(eval.script));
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
        let Ok(eval) = parse_eval(spec, args) else {
            return false;
        };
        self.identify(&eval)
            .is_some_and(|one| one.declares_all_keys)
    }

    /// Whether a script needed much memory in its last run.
    #[inline]
    pub(crate) fn was_large(&self, eval: &Eval<'_>) -> bool {
        !self.large.is_empty()
            && self
                .identify(eval)
                .is_some_and(|one| self.large.has(one.digest))
    }

    /// Whether the script of this command may write, as far as is known here.
    pub(crate) fn may_write(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        if parse_eval(spec, args).is_ok_and(|eval| eval.source == ScriptSource::Function) {
            return spec.is_write()
                && (self.libraries().function(args[1])).is_none_or(|(_, one)| one.may_write());
        }
        let text = self.shared.text(args[1]);
        spec.is_write() && !fulmar_script::has_no_writes_flag(text.as_deref().unwrap_or(args[1]))
    }

    /// Copies a command that runs a script, for another node, which may not know it: EVALSHA gets the text. The text of
    /// EVAL is cached here, since the client's next EVALSHA may be for any node.
    pub(crate) fn portable(&self, spec: &CommandSpec, args: &[&[u8]]) -> Pending {
        let Ok(eval) = parse_eval(spec, args) else {
            return Pending::of(args);
        };
        if let Some(text) = (eval.source == ScriptSource::Digest)
            .then(|| self.shared.text(eval.script))
            .flatten()
        {
            let name: &[u8] = if eval.may_write { b"EVAL" } else { b"EVAL_RO" };
            return Pending::of(&[&[name, &text], &args[2..]].concat());
        }
        if let Some(Identity { digest, .. }) = self
            .identify(&eval)
            .filter(|_| eval.source == ScriptSource::Text)
            && self.shared.declares_all_keys(digest).is_none()
        {
            // The other node reports a text that does not compile.
            let _ = self.load(digest, eval.script, false);
        }
        Pending::of(args)
    }

    fn load(&self, digest: Digest, text: &[u8], is_kept: bool) -> Result<(), CommandError> {
        self.interpreters
            .give_back(self.compiled(digest, || Some(text))?);
        self.shared.note(digest, text, is_kept);
        Ok(())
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

    /// Answers SCRIPT and its subcommands.
    pub(crate) fn answer(&self, command: &ScriptCommand<'_>, reply: &mut dyn ReplySink) {
        match *command {
            ScriptCommand::Exists { digests } => {
                reply.array(digests.len());
                for digest in digests {
                    let digest = Digest::parse(digest);
                    let is_known = digest
                        .is_some_and(|digest| self.shared.declares_all_keys(digest).is_some());
                    reply.integer(is_known.into());
                }
            }
            ScriptCommand::Flush => {
                self.shared.flush();
                reply.ok();
            }
            ScriptCommand::Load { text } => {
                let digest = Digest::of(text);
                match self.load(digest, text, true) {
                    Ok(()) => reply.bulk(digest.to_string().as_bytes()),
                    Err(error) => reply.error(&error),
                }
            }
            ScriptCommand::Kill => match self.shared.watchdog.kill() {
                Ok(()) => reply.ok(),
                Err(error) => reply.error(&error),
            },
        }
    }

    pub(super) fn interpreter(&self) -> Result<Pooled, CommandError> {
        let flushes = self.shared.flushes.load(Ordering::Relaxed);
        (self.interpreters).take(flushes, self.shared.script_bytes_max, self.host)
    }

    /// Tells whether compiling that began at this CPU time may go on.
    pub(super) fn has_time(&self, since: Duration) -> impl FnMut() -> bool {
        move || self.host.cpu_time() - since < COMPILE_TIME_MAX
    }

    /// The script of a command, and an interpreter that has compiled it.
    pub(crate) fn prepare(&self, eval: &Eval<'_>) -> Result<(Digest, Pooled), CommandError> {
        if eval.source == ScriptSource::Function {
            return self.prepare_function(eval.script);
        }
        let text = || match eval.source {
            ScriptSource::Digest => self.shared.text(eval.script),
            _ => Some(eval.script.into()),
        };
        // The interpreter may still know a script whose text was dropped.
        let digest = self.identify(eval).map(|one| one.digest);
        let digest = (digest.or_else(|| Digest::parse(eval.script))).ok_or_else(no_script)?;
        Ok((digest, self.compiled(digest, text)?))
    }

    fn prepare_function(&self, name: &[u8]) -> Result<(Digest, Pooled), CommandError> {
        let libraries = self.libraries();
        let (library, function) =
            (libraries.function(name)).ok_or(CommandError::Other("Function not found"))?;
        let mut interpreter = self.interpreter()?;
        if !interpreter.knows(function.digest)
            && let Err(error) =
                interpreter.load_library(&library.text, &mut self.has_time(self.host.cpu_time()))
        {
            self.interpreters.give_back(interpreter);
            return Err(error);
        }
        Ok((function.digest, interpreter))
    }

    /// An interpreter that has compiled a script.
    fn compiled<T: AsRef<[u8]>>(
        &self,
        digest: Digest,
        text: impl FnOnce() -> Option<T>,
    ) -> Result<Pooled, CommandError> {
        let mut interpreter = self.interpreter()?;
        if interpreter.knows(digest) {
            return Ok(interpreter);
        }
        let result = text().ok_or_else(no_script).and_then(|text| {
            interpreter.compile(
                text.as_ref(),
                digest,
                &mut self.has_time(self.host.cpu_time()),
            )?;
            self.shared.note(digest, text.as_ref(), false);
            Ok(())
        });
        if let Err(error) = result {
            self.interpreters.give_back(interpreter);
            return Err(error);
        }
        Ok(interpreter)
    }
}
