//! FUNCTION and its subcommands, and the libraries that other nodes send.

use std::cell::Ref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_commands::server::{FunctionCommand, RestorePolicy};
use fulmar_commands::{decode_library_record, dump_libraries, restore_libraries};
use fulmar_protocol::command::glob;
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_script::read_library;

use super::core_scripts::CoreScripts;
use super::libraries::{Libraries, Library, Stamp, TEXTS_BYTES_MAX};
use crate::locks::lock;

const TOO_LONG: CommandError = CommandError::Other("all libraries together can have at most 1 MiB");

/// Who changes libraries, and when.
#[derive(Clone, Copy)]
pub(crate) struct Author {
    pub(crate) stamp: Stamp,
    /// The client sends its command to each node, which may have learned of it from the first.
    pub(crate) asks_each_node: bool,
}

impl Author {
    /// Whether its change, to a library with this text or to none, has come from another node already.
    fn is_echoed(self, name: &str, text: Option<&[u8]>, all: &Libraries) -> bool {
        self.asks_each_node
            && all.record(name).is_some_and(|(stamp, library)| {
                stamp.1 != self.stamp.1 && library.map(|one| &*one.text) == text
            })
    }
}

impl CoreScripts<'_> {
    /// The node's libraries. This takes no lock unless they have changed.
    pub(crate) fn libraries(&self) -> Ref<'_, Libraries> {
        let changes = self.shared.library_changes.load(Ordering::Acquire);
        if self.libraries.borrow().0 != changes {
            self.libraries
                .replace((changes, Arc::clone(&lock(&self.shared.libraries))));
        }
        Ref::map(self.libraries.borrow(), |(_, all)| &**all)
    }

    /// Loading a text again changes nothing, and applications do that at each start.
    pub(crate) fn may_change_libraries(&self, command: &FunctionCommand<'_>) -> bool {
        match *command {
            FunctionCommand::Load { text, .. } => {
                !self.libraries().iter().any(|one| *one.text == *text)
            }
            FunctionCommand::Restore { .. }
            | FunctionCommand::Delete { .. }
            | FunctionCommand::Flush => true,
            FunctionCommand::Dump | FunctionCommand::List { .. } | FunctionCommand::Stats => false,
        }
    }

    pub(crate) fn answer_function(
        &self,
        command: &FunctionCommand<'_>,
        author: Author,
        reply: &mut dyn ReplySink,
    ) -> Result<(), CommandError> {
        match *command {
            FunctionCommand::Load { text, replaces } => {
                let policy = if replaces {
                    RestorePolicy::Replace
                } else {
                    RestorePolicy::Append
                };
                let library = self.examine(text)?;
                if author.asks_each_node || !self.try_put(&library, replaces, author.stamp) {
                    self.add(&[Arc::clone(&library)], policy, author)?;
                }
                reply.bulk(library.name.as_bytes());
            }
            FunctionCommand::Restore { payload, policy } => {
                let (texts, since) = (
                    restore_libraries(payload, (TEXTS_BYTES_MAX, TOO_LONG))?,
                    self.host.cpu_time(),
                );
                let added: Result<Vec<_>, _> = texts
                    .iter()
                    .map(|text| self.examine_since(text, since))
                    .collect();
                self.add(&added?, policy, author)?;
                reply.ok();
            }
            FunctionCommand::Flush => {
                self.add(&[], RestorePolicy::Flush, author)?;
                reply.ok();
            }
            FunctionCommand::Delete { name } => {
                self.delete(&String::from_utf8_lossy(name), author)?;
                reply.ok();
            }
            FunctionCommand::Dump => reply.bulk(&self.dump()),
            FunctionCommand::List { pattern, with_code } => {
                let all = self.libraries();
                let is_meant = |one: &&Arc<Library>| {
                    pattern.is_none_or(|pattern| {
                        glob::is_match(
                            &pattern.to_ascii_lowercase(),
                            one.name.to_ascii_lowercase().as_bytes(),
                        )
                    })
                };
                reply.array(all.iter().filter(is_meant).count());
                (all.iter().filter(is_meant)).for_each(|one| describe(one, with_code, reply));
            }
            FunctionCommand::Stats => self.reply_stats(reply),
        }
        Ok(())
    }

    fn examine(&self, text: &[u8]) -> Result<Arc<Library>, CommandError> {
        self.examine_since(text, self.host.cpu_time())
    }

    /// Loads a library to learn its functions. The time for that counts from `since`.
    fn examine_since(
        &self,
        text: &[u8],
        since: std::time::Duration,
    ) -> Result<Arc<Library>, CommandError> {
        let (name, _) = read_library(text)?;
        if text.len() > TEXTS_BYTES_MAX {
            return Err(TOO_LONG);
        }
        let mut interpreter = self.interpreter()?;
        let functions = interpreter.load_library(text, &mut self.has_time(since));
        self.interpreters.give_back(interpreter);
        Ok(Arc::new(Library {
            name,
            text: text.into(),
            functions: functions?,
        }))
    }

    fn add(
        &self,
        added: &[Arc<Library>],
        policy: RestorePolicy,
        author: Author,
    ) -> Result<(), CommandError> {
        self.change_libraries(|all| {
            if policy == RestorePolicy::Flush {
                let old: Vec<_> = all.iter().cloned().collect();
                old.iter()
                    .for_each(|one| all.change(&one.name, None, author.stamp));
            }
            for library in added {
                let name = &library.name;
                if author.is_echoed(name, Some(&library.text), all) {
                    continue;
                }
                if policy == RestorePolicy::Append && matches!(all.record(name), Some((_, Some(_))))
                {
                    return Err(CommandError::script(format!(
                        "ERR Library '{name}' already exists"
                    )));
                }
                all.change(name, Some(Arc::clone(library)), author.stamp);
            }
            // Two other libraries may conflict, if two nodes have loaded them at once.
            let is_added = |name: &String| {
                let mut functions = added.iter().flat_map(|library| &library.functions);
                functions.any(|one| one.name.eq_ignore_ascii_case(name))
            };
            match all.settle().into_iter().find(is_added) {
                _ if added.is_empty() => Ok(()),
                Some(name) => Err(CommandError::script(format!(
                    "ERR Function {name} already exists"
                ))),
                None => (all.texts_bytes <= TEXTS_BYTES_MAX)
                    .then_some(())
                    .ok_or(TOO_LONG),
            }
        })
    }

    /// The libraries are copied only if a core has used them since their last change.
    fn try_put(&self, library: &Arc<Library>, replaces: bool, stamp: Stamp) -> bool {
        let mut shared = lock(&self.shared.libraries);
        self.shared.library_changes.fetch_add(1, Ordering::Release);
        Arc::make_mut(&mut shared).try_put(library, replaces, stamp)
    }

    fn delete(&self, name: &str, author: Author) -> Result<(), CommandError> {
        self.change_libraries(|all| {
            match all.record(name) {
                Some((_, Some(_))) => all.change(name, None, author.stamp),
                _ if author.is_echoed(name, None, all) => {}
                _ => return Err(CommandError::Other("Library not found")),
            }
            all.settle();
            Ok(())
        })
    }

    /// Lets `act` change a copy, which takes the place of the libraries unless that fails.
    fn change_libraries(
        &self,
        act: impl FnOnce(&mut Libraries) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let mut shared = lock(&self.shared.libraries);
        let mut all = Libraries::clone(&shared);
        act(&mut all)?;
        *shared = Arc::new(all);
        self.shared.library_changes.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// The records of all libraries, for other nodes.
    pub(crate) fn library_records(&self) -> Vec<u8> {
        self.libraries().encode()
    }

    /// The payload of FUNCTION DUMP.
    pub(crate) fn dump(&self) -> Vec<u8> {
        dump_libraries(self.libraries().iter().map(|one| &*one.text))
    }

    /// It is the same on nodes with the same records; `None` if there are none.
    pub(crate) fn library_summary(&self) -> Option<String> {
        self.libraries().summary()
    }

    /// Takes the newer ones of another node's records. A library for which there is no time now comes again.
    pub(crate) fn merge_libraries(&self, records: &[u8]) {
        let since = self.host.cpu_time();
        self.merge_records(records, || since);
    }

    /// Takes the records of a snapshot. Each library has the time that it had when it was loaded.
    pub(crate) fn restore_libraries(&self, records: &[u8]) {
        self.merge_records(records, || self.host.cpu_time());
    }

    fn merge_records(&self, mut records: &[u8], since: impl Fn() -> std::time::Duration) {
        let mut newer = Vec::new();
        while let Some((stamp, name, text)) = decode_library_record(&mut records) {
            if self.libraries().is_new(name, stamp)
                && let Ok(library) = (!text.is_empty())
                    .then(|| self.examine_since(text, since()))
                    .transpose()
            {
                newer.push((name, library, stamp));
            }
        }
        let _ = self.change_libraries(|all| {
            (newer.into_iter()).for_each(|(name, library, stamp)| all.merge(name, library, stamp));
            all.settle();
            Ok(())
        });
    }

    fn reply_stats(&self, reply: &mut dyn ReplySink) {
        let running = self.shared.watchdog.running();
        reply.map(2);
        reply.bulk(b"running_script");
        match running.iter().find_map(|switch| switch.function.as_ref()) {
            None => reply.null(),
            Some((name, since_us)) => {
                reply.map(3);
                [&b"name"[..], name, b"command"]
                    .iter()
                    .for_each(|word| reply.bulk(word));
                reply.array(2);
                [&b"fcall"[..], name, b"duration_ms"]
                    .iter()
                    .for_each(|word| reply.bulk(word));
                reply.integer(
                    (self.host.clock_us().saturating_sub(*since_us) / 1_000).cast_signed(),
                );
            }
        }
        let all = self.libraries();
        reply.bulk(b"engines");
        reply.map(1);
        reply.bulk(b"LUA");
        reply.map(2);
        let functions_count = all.iter().map(|one| one.functions.len()).sum();
        for (name, count) in [
            ("libraries_count", all.iter().count()),
            ("functions_count", functions_count),
        ] {
            reply.bulk(name.as_bytes());
            reply.integer((count as u64).cast_signed());
        }
    }
}

fn describe(library: &Library, with_code: bool, reply: &mut dyn ReplySink) {
    reply.map(3 + usize::from(with_code));
    for word in ["library_name", &library.name, "engine", "LUA", "functions"] {
        reply.bulk(word.as_bytes());
    }
    reply.array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        for word in ["name", &function.name, "description"] {
            reply.bulk(word.as_bytes());
        }
        match &function.description {
            Some(text) => reply.bulk(text),
            None => reply.null(),
        }
        reply.bulk(b"flags");
        reply.set(function.flags.len());
        function.flags.iter().for_each(|flag| reply.status(flag));
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(&library.text);
    }
}
