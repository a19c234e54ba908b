//! Replays Redis's append-only files in this process, and stores the keys that result.
//!
//! The commands can't simply be sent to the target: they may use keys of different nodes, or flush it, and a key would
//! expire there before the command that has prolonged its life.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

use fulmar_commands::Scratch;
use fulmar_commands::rdb::{self, Entry, Record};

use super::files::Input;
use super::loader::{Loader, restore};
use super::progress::Progress;
use super::replica::read_command;
use super::{Done, Failure, number, replayed, unix_ms};

type Command = Vec<Vec<u8>>;

pub(super) struct Replay<'p> {
    keys: Scratch,
    /// Their texts by their names.
    libraries: BTreeMap<Vec<u8>, Vec<u8>>,
    database: u64,
    progress: &'p Progress,
}

pub(super) fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "manifest")
}

pub(super) fn manifests_in(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let finished =
        entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"temp-"));
    finished
        .map(|entry| entry.path())
        .filter(|path| is_manifest(path))
        .collect()
}

/// The manifest beside a file, if that names it.
pub(super) fn manifest_naming(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let mut all = manifests_in(path.parent()?).into_iter();
    all.find(|manifest| files_of(manifest).is_ok_and(|files| files.contains(&path)))
}

/// The base and the increments, in their order. A line is like `file appendonly.aof.1.base.rdb seq 1 type b`.
fn files_of(manifest: &Path) -> io::Result<Vec<PathBuf>> {
    let (text, mut files) = (fs::read_to_string(manifest)?, Vec::new());
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let parts = line
            .strip_prefix("file ")
            .and_then(|rest| rest.rsplit_once(" seq "));
        let parts = parts.and_then(|(name, rest)| {
            let kind = rest.split_once(" type ")?.1.chars().next()?;
            Some((
                manifest.with_file_name(Path::new(name.trim_matches('"')).file_name()?),
                kind,
            ))
        });
        match parts {
            Some((file, 'b')) => files.insert(0, file),
            Some((file, 'i')) => files.push(file),
            Some((_, 'h')) => {}
            _ => return Err(io::Error::other(format!("the line {line:?} names no file"))),
        }
    }
    (!files.is_empty())
        .then_some(files)
        .ok_or_else(|| io::Error::other("the AOF manifest lists no file"))
}

impl<'p> Replay<'p> {
    pub(super) fn new(progress: &'p Progress) -> Done<Self> {
        Ok(Self {
            // At this time nothing has expired.
            keys: Scratch::new(0, [unix_ms().unsigned_abs(); 4]).map_err(io::Error::other)?,
            libraries: BTreeMap::new(),
            database: 0,
            progress,
        })
    }

    pub(super) fn of_manifest(manifest: &Path, progress: &'p Progress) -> Done<Self> {
        let mut replay = Self::new(progress)?;
        for file in files_of(manifest)? {
            let input = Input::open(&file).map_err(Failure::from);
            (input.and_then(|input| replay.read(&file, input)))
                .map_err(|failure| failure.about(file.display()))?;
        }
        Ok(replay)
    }

    /// Replays RDB data, commands, or the one and then the other.
    pub(super) fn read(&mut self, path: &Path, mut input: Input) -> Done {
        if !input.has_only_commands() && !input.is_empty() {
            self.read_base(&mut input)?;
        }
        self.database = 0;
        loop {
            match next_unit(&mut input.reader) {
                _ if self.progress.is_ending.load(Relaxed) => return Err(Failure::Interrupted),
                Ok(Some(commands)) => commands
                    .iter()
                    .try_for_each(|command| self.apply(command))?,
                Ok(None) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    let name = path.as_os_str().as_encoded_bytes();
                    self.progress.leave_out(
                        name,
                        "the command or transaction in which the file breaks off",
                    );
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn read_base(&mut self, input: &mut Input) -> Done {
        let (mut entry, mut is_first) = (Entry::default(), true);
        rdb::read(&mut input.reader, input.bytes_count, &mut |record| {
            self.database = entry.database;
            match record {
                Record::Key(next) => (entry, is_first) = (next.clone(), true),
                Record::Part(payload) if std::mem::take(&mut is_first) => {
                    restore(&entry, payload, |args| self.execute(args));
                }
                Record::Part(payload) => {
                    self.execute(&[b"RESTORE", &entry.key, b"0", payload, b"APPEND"]);
                }
                Record::Lacking(kind) => self.progress.leave_out(
                    &entry.key,
                    &format!("Fulmar does not support the type {kind}"),
                ),
                Record::Library(text) => self.add_library(text),
                Record::StreamDatabase(_) => {}
            }
            Ok(())
        })
    }

    fn apply(&mut self, command: &Command) -> Done {
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let has = |word: &str, words: &[&[u8]]| {
            words
                .iter()
                .any(|one| one.eq_ignore_ascii_case(word.as_bytes()))
        };
        match (&name_of(command)[..], &args[..]) {
            (b"SELECT", [_, database]) => self.database = number(database).unwrap_or(u64::MAX),
            (b"FUNCTION", [_, verb, .., text]) if has("LOAD", &[verb]) => self.add_library(text),
            (b"FUNCTION", [_, verb, name]) if has("DELETE", &[verb]) => {
                _ = self.libraries.remove(*name);
            }
            (b"FUNCTION", [_, verb, rest @ ..]) => {
                if has("FLUSH", &args) {
                    self.libraries.clear();
                }
                if let Some(payload) = rest.first().filter(|_| has("RESTORE", &[verb])) {
                    rdb::read_libraries(payload, &mut |record| -> Done {
                        if let Record::Library(text) = record {
                            self.add_library(text);
                        }
                        Ok(())
                    })?;
                }
            }
            // Before 7.0, Redis logs this one TTL as it was given.
            (b"RESTORE" | b"RESTORE-ASKING", [_, key, ttl, payload, options @ ..])
                if !has("ABSTTL", options) =>
            {
                let deadline = number(ttl)
                    .filter(|&ms| ms > 0)
                    .map(|ms| unix_ms().saturating_add(ms));
                let entry = Entry {
                    key: key.to_vec(),
                    deadline,
                    ..Entry::default()
                };
                restore(&entry, payload, |args| self.execute(args));
            }
            (b"SCRIPT" | b"PUBLISH" | b"PING", _) => {}
            _ => replayed::adapt(&args)
                .into_iter()
                .for_each(|args| self.execute(&args)),
        }
        Ok(())
    }

    fn execute(&mut self, args: &[&[u8]]) {
        let result = match args.first().and_then(|name| name.first()) {
            // Streams keep the times of their deliveries and consumers.
            Some(b'X' | b'x') => self.keys.execute_at(unix_ms(), self.database, args),
            _ => self.keys.execute(self.database, args),
        };
        if let Err(error) = result {
            self.progress
                .leave_out(args.get(1).copied().unwrap_or_default(), &error);
        }
    }

    fn add_library(&mut self, text: &[u8]) {
        let mut options = text
            .split(u8::is_ascii_whitespace)
            .filter_map(|word| word.split_at_checked(5));
        let name = options.find(|(option, _)| option.eq_ignore_ascii_case(b"name="));
        let mut name = name.map_or(text, |(_, name)| name).to_vec();
        name.retain(|byte| !b"\"'".contains(byte));
        self.libraries.insert(name, text.to_vec());
    }

    pub(super) fn store(self, loader: &mut Loader<'_>) -> Done {
        loader.load(|take| {
            self.libraries
                .values()
                .try_for_each(|text| take(Record::Library(text)))
        })?;
        loader.load_scratch(&self.keys)
    }
}

fn name_of(command: &Command) -> Vec<u8> {
    command
        .first()
        .map_or_else(Vec::new, |name| name.to_ascii_uppercase())
}

/// The next command, or all of a transaction; `None` at the end of the file.
fn next_unit(input: &mut dyn BufRead) -> io::Result<Option<Vec<Command>>> {
    let (mut commands, mut is_in_transaction) = (Vec::new(), false);
    loop {
        match input.fill_buf()?.first() {
            None if !is_in_transaction => return Ok(None),
            Some(b'#') => _ = input.skip_until(b'\n')?,
            _ => {
                let (command, _) = read_command(input)?;
                match &name_of(&command)[..] {
                    name @ (b"MULTI" | b"EXEC") => is_in_transaction = name == b"MULTI",
                    _ => commands.push(command),
                }
                if !is_in_transaction {
                    return Ok(Some(commands));
                }
            }
        }
    }
}
