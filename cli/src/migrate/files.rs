//! Finds out what the files of an import are, and copies RDB files.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

use flate2::read::MultiGzDecoder;
use fulmar_commands::rdb::{self, Record};

use super::append_only::{self, Replay};
use super::loader::Loader;
use super::progress::Progress;
use super::replica::END_MARK_BYTES;
use super::snapshots::{self, Snapshot};
use super::{Done, Failure};

/// The properties of an RDB file are within this many bytes.
const HEAD_BYTES: u64 = 512;

/// A file or the standard input, unpacked.
pub(super) struct Input {
    pub(super) reader: Box<dyn BufRead>,
    head: Vec<u8>,
    /// Known only of an ordinary file that is not compressed.
    pub(super) bytes_count: Option<u64>,
}

/// Whether a name stands for the standard input or output.
pub(super) fn is_standard(path: &Path) -> bool {
    path == Path::new("-")
}

impl Input {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let input = if is_standard(path) {
            Self::new(io::stdin(), None)?
        } else {
            let file = File::open(path)?;
            let metadata = file.metadata()?;
            Self::new(file, metadata.is_file().then_some(metadata.len()))?
        };
        match input.head.starts_with(b"\x1f\x8b") {
            true => Self::new(MultiGzDecoder::new(input.reader), None),
            false => Ok(input),
        }
    }

    fn new(mut source: impl Read + 'static, bytes_count: Option<u64>) -> io::Result<Self> {
        let mut head = Vec::new();
        source.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
        let reader = Box::new(BufReader::new(Cursor::new(head.clone()).chain(source)));
        Ok(Self {
            reader,
            head,
            bytes_count,
        })
    }

    /// Whether it begins with a command or an annotation.
    pub(super) fn has_only_commands(&self) -> bool {
        matches!(self.head.first(), Some(b'*' | b'#'))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.head.is_empty()
    }

    /// Whether it is an RDB file in which this property is 1.
    fn has_flag(&self, name: &str) -> bool {
        // A key of that name has another byte before its length.
        let length = u8::try_from(name.len()).expect("it is short");
        let property = [&[0xfa, length], name.as_bytes(), b"\xc0\x01"].concat();
        self.head
            .windows(property.len())
            .any(|some| some == property)
    }
}

/// Copies files in their order, and then all snapshots among them together.
pub(super) fn copy(paths: &[PathBuf], loader: &mut Loader<'_>, progress: &Progress) -> Done {
    let (mut files, mut all_snapshots) = (Vec::new(), Vec::new());
    for path in paths {
        let file = main_file_of(path).map_err(|failure| failure.about(path.display()))?;
        if !files.contains(&file) {
            files.push(file);
        }
    }
    for file in files {
        all_snapshots.extend(
            copy_one(&file, loader, progress).map_err(|failure| failure.about(file.display()))?,
        );
    }
    snapshots::copy(&mut all_snapshots, loader, progress)
}

/// A directory stands for the one data file of its server, and a part of an append-only directory for all of that.
fn main_file_of(path: &Path) -> Done<PathBuf> {
    if !path.is_dir() {
        return Ok(append_only::manifest_naming(path).unwrap_or_else(|| path.to_owned()));
    }
    let manifests = [path, &path.join("appendonlydir")].map(append_only::manifests_in);
    let others = ["cache.snapshot", "appendonly.aof", "dump.rdb"].map(|name| path.join(name));
    let others = others.into_iter().filter(|file| file.exists());
    let found: Vec<_> = manifests.into_iter().flatten().chain(others).collect();
    let what = match &found[..] {
        [only] => return Ok(only.clone()),
        [] => "no cache.snapshot, append-only file or dump.rdb".to_owned(),
        [one, other, ..] => format!("both {} and {}", one.display(), other.display()),
    };
    Err(Failure::Other(format!(
        "{} has {what}; name the files to import",
        path.display()
    )))
}

/// A snapshot is only opened, and returned.
fn copy_one(path: &Path, loader: &mut Loader<'_>, progress: &Progress) -> Done<Option<Snapshot>> {
    if append_only::is_manifest(path) {
        return Replay::of_manifest(path, progress)?
            .store(loader)
            .map(|()| None);
    }
    let input = Input::open(path)?;
    if input.head.starts_with(b"FULMARSN") {
        return Snapshot::open(path, input).map(Some);
    }
    let name = path.to_string_lossy();
    if input.has_flag("aof-base") || name.contains(".base.aof") || name.contains(".incr.aof") {
        progress.leave_out(
            name.as_bytes(),
            "the other files of its append-only directory; import that directory",
        );
    }
    if input.has_only_commands() || input.has_flag("aof-preamble") {
        let mut replay = Replay::new(progress)?;
        replay.read(path, input)?;
        replay.store(loader)?;
    } else {
        copy_rdb(path, input, loader, progress)?;
    }
    Ok(None)
}

/// An ordinary file is checked first, so that nothing of a damaged one is stored.
fn copy_rdb(path: &Path, mut input: Input, loader: &mut Loader<'_>, progress: &Progress) -> Done {
    if !is_standard(path) && path.is_file() {
        rdb::read(
            &mut input.reader,
            input.bytes_count,
            &mut |record| -> Done {
                (progress.total_count).fetch_add(matches!(record, Record::Key(_)).into(), Relaxed);
                Ok(())
            },
        )?;
        input = Input::open(path)?;
    }
    loader.load(|take| rdb::read(&mut input.reader, input.bytes_count, take))?;
    let mut rest = Vec::new();
    input.reader.take(HEAD_BYTES).read_to_end(&mut rest)?;
    // `redis-cli --rdb -` can't cut this off.
    let is_end_mark = rest.len() == END_MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit);
    if !rest.is_empty() && !is_end_mark {
        progress.leave_out(
            path.as_os_str().as_encoded_bytes(),
            "what follows the RDB data",
        );
    }
    Ok(())
}
