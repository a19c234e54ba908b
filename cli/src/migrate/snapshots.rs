//! Restores Fulmar's own snapshots. Of a cluster's, each range is taken from the file with its newest copy.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use fulmar_cluster::replication::SavedCopy;
use fulmar_cluster::{RANGES_COUNT, Range, SLOTS_PER_RANGE};
use fulmar_commands::rdb::Record;
use fulmar_commands::{Scratch, decode_library_record};
use fulmar_server::OpenedSnapshot;
use fulmar_shard::snapshot::Contents;

use super::files::Input;
use super::flash_file::FlashFile;
use super::loader::Loader;
use super::progress::Progress;
use super::{Done, Failure, unix_ms};

/// A stream is read once for each so many of its bytes, which bounds the memory.
const PASS_BYTES: u64 = 512 << 20;

/// The copies of each range that are restored, by the indices of their snapshots.
type Sources = BTreeMap<Range, BTreeMap<usize, SavedCopy>>;

pub(super) struct Snapshot {
    path: PathBuf,
    contents: Contents,
}

impl Snapshot {
    /// Checks it to its end.
    pub(super) fn open(path: &Path, mut input: Input) -> Done<Self> {
        let file = if input.bytes_count.is_some() {
            File::open(path)?
        } else {
            // Its summary is at its end.
            let mut file = tempfile::tempfile()?;
            io::copy(&mut input.reader, &mut file)?;
            file
        };
        let (contents, mut block) = (
            Contents::open(Box::new(OpenedSnapshot::new(file)?))?,
            Vec::new(),
        );
        for mut blocks in contents.streams() {
            while blocks.next(&contents, &mut block)? {}
        }
        Ok(Self {
            path: path.to_owned(),
            contents,
        })
    }

    fn copy_ranges(&self, ranges: &[Range], loader: &mut Loader<'_>, progress: &Progress) -> Done {
        let (contents, summary) = (&self.contents, &self.contents.summary);
        let (flash, mut lost_count) = (
            summary
                .flash
                .and_then(|(id, _)| FlashFile::beside(&self.path, id)),
            0,
        );
        let mut fetch = |location: &_| {
            let string = flash.as_ref().and_then(|flash| flash.read(location));
            lost_count += u64::from(string.is_none());
            string
        };
        let bytes_count = contents
            .bytes_count()
            .saturating_add(flash.as_ref().map_or(0, |flash| flash.header.file_bytes));
        let passes_count = (bytes_count / summary.streams.len() as u64).div_ceil(PASS_BYTES);
        let ranges_per_pass = ranges
            .len()
            .div_ceil(passes_count.try_into().unwrap_or(1))
            .max(1);
        for some in ranges.chunks(ranges_per_pass) {
            for blocks in contents.streams() {
                let mut keys = Scratch::new(unix_ms(), summary.seeds).map_err(io::Error::other)?;
                if keys.load(
                    contents,
                    blocks,
                    |range| some.binary_search(&range).is_ok(),
                    &mut fetch,
                )? > 0
                {
                    return Err(io::Error::other("some of its values can't be read").into());
                }
                loader.load_scratch(&keys)?;
            }
        }
        if (summary.delayed_flush_unix_ms()).is_some_and(|due| due.cast_signed() <= unix_ms()) {
            progress.leave_out_unnamed(format!(
                "database 0 of {}: a flush_all was pending when it was saved, and its time has passed",
                self.path.display()
            ));
        }
        if lost_count > 0 {
            let why = if flash.is_some() {
                "their records are overwritten or damaged"
            } else {
                "put its cache.flash, or a link to that file, in the snapshot's directory"
            };
            progress.leave_out_unnamed(format!(
                "{lost_count} values of {} that were on flash: {why}",
                self.path.display()
            ));
        }
        Ok(())
    }
}

pub(super) fn copy(all: &mut [Snapshot], loader: &mut Loader<'_>, progress: &Progress) -> Done {
    all.sort_by_key(|one| one.contents.summary.unix_ms);
    let sources = newest_copies(all);
    if let count @ 1.. = sources.values().filter(|copies| copies.len() > 1).count() {
        say!(
            "{count} ranges have unrelated copies, as after a loss; they are merged, and the newer value of a key wins"
        );
    }
    if all.iter().any(|one| one.contents.summary.node.is_some()) {
        report_missing(&sources, progress);
    }
    copy_libraries(all, loader)?;
    for (index, snapshot) in all.iter().enumerate() {
        let is_whole = snapshot.contents.summary.node.is_none();
        // Of a range without a complete copy, each file gives what it has.
        let ranges: Vec<Range> = Range::all()
            .filter(|range| {
                is_whole
                    || sources
                        .get(range)
                        .is_none_or(|copies| copies.contains_key(&index))
            })
            .collect();
        (snapshot.copy_ranges(&ranges, loader, progress))
            .map_err(|failure: Failure| failure.about(snapshot.path.display()))?;
    }
    Ok(())
}

/// A copy is left out if a newer one has continued its history. A primary's wins a tie, since replicas evict other keys.
fn newest_copies(all: &[Snapshot]) -> Sources {
    let mut copies = Vec::new();
    for (index, summary) in all.iter().map(|one| &one.contents.summary).enumerate() {
        copies.extend(summary.copies().map(|copy| {
            let last = copy.history.last();
            let term = last.map(|fork| (fork.primary_term.term, !fork.is_branch));
            let is_primary = last.map(|fork| fork.primary_term.primary) == summary.node;
            ((term, copy.seq, is_primary, summary.unix_ms), index, copy)
        }));
    }
    copies.sort_by_key(|&(rank, ..)| Reverse(rank));
    let mut sources = Sources::new();
    for (_, index, copy) in copies {
        let chosen = sources.entry(copy.range).or_default();
        if chosen.values().all(|newer| {
            newer
                .history
                .common(newer.seq, &copy.history, copy.seq)
                .is_none()
        }) {
            chosen.insert(index, copy);
        }
    }
    sources
}

fn report_missing(sources: &Sources, progress: &Progress) {
    let missing: Vec<u16> = Range::all()
        .filter(|range| !sources.contains_key(range))
        .map(Range::index)
        .collect();
    let runs = missing.chunk_by(|one, next| one + 1 == *next);
    let slots: Vec<String> = runs
        .map(|run| {
            format!(
                "{}-{}",
                run[0] * SLOTS_PER_RANGE,
                (run[run.len() - 1] + 1) * SLOTS_PER_RANGE - 1
            )
        })
        .collect();
    if !missing.is_empty() {
        progress.leave_out_unnamed(format!(
            "{} of {RANGES_COUNT} ranges, which are missing in these snapshots. Their slots: {}",
            missing.len(),
            slots.join(" ")
        ));
    }
}

fn copy_libraries(all: &[Snapshot], loader: &mut Loader<'_>) -> Done {
    let mut records = Vec::new();
    for mut input in all.iter().map(|one| &one.contents.summary.libraries[..]) {
        records.extend(std::iter::from_fn(|| decode_library_record(&mut input)));
    }
    records.sort_unstable();
    let newest: BTreeMap<_, _> = records
        .into_iter()
        .map(|(_, name, text)| (name, text))
        .collect();
    let mut texts = newest.into_values().filter(|text| !text.is_empty());
    loader.load(|take| texts.try_for_each(|text| take(Record::Library(text))))
}
