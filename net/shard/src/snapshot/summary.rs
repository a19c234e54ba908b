//! What is known only at the end of a snapshot, and needed before its first record is loaded.

use std::collections::BTreeMap;
use std::sync::Arc;

use fulmar_cluster::replication::SavedCopy;
use fulmar_cluster::{NodeId, RANGES_COUNT, RangeSet};
use fulmar_engine::Dictionary;
use fulmar_engine::flash::SnapshotFigures;

use super::Format;
use super::outline::{OUTLINE_LABEL, Outline};
use super::record::{Label, number, place_among, put_number, put_text, text};
use crate::SHARDS_COUNT_MAX;

/// The times of a `flush_all` are stored as later deadlines with this label, which no database has.
pub(super) const FLUSH_LABEL: Label = Label::MAX;
/// Their keys.
pub(super) const FLUSH_KEYS: [&[u8]; 2] = [b"asked", b"due"];
const SAVING_KEY: &[u8] = b"saving";
const MEMORY_KEY: &[u8] = b"memory";
const RESIZES_KEY: &[u8] = b"resizes";
/// A set of ranges follows it.
const STALE_KEY: &[u8] = b"stale";

/// When a snapshot was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// While the node served, so writes may have followed.
    Running,
    /// After the node's last write.
    Stop,
    /// After the last write of its whole cluster.
    ClusterStop,
}

/// The last block of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// That of its file.
    pub format: Format,
    /// The moment whose state it has.
    pub unix_ms: u64,
    /// When that was.
    pub occasion: Occasion,
    /// The seeds of the node's hash function. With the same ones, a large collection is loaded in its own order.
    pub seeds: [u64; 4],
    /// The node, if it is one of a cluster.
    pub node: Option<NodeId>,
    /// The records of the function libraries.
    pub libraries: Vec<u8>,
    /// With [`Format::Flash`]: the id of the flash file, and the head of the ring that it was in its version 1.
    pub flash: Option<(u64, u64)>,
    /// One for each shard.
    pub streams: Vec<Stream>,
}

/// What a summary has of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stream {
    pub(super) blocks_count: u64,
    /// The label and the number of items of each database. Records with other labels were flushed.
    pub(super) databases: Vec<(Label, u64)>,
    /// Deadlines that changed after their keys' records, by label and key; 0 for none.
    pub(super) deadlines: BTreeMap<Label, BTreeMap<Vec<u8>, u64>>,
    /// How far its copies of ranges were.
    pub(super) copies: Vec<u8>,
    /// Its records name these by their places.
    pub(super) dictionaries: Vec<Arc<Dictionary>>,
    /// `None` if an earlier release wrote it.
    pub(super) outline: Option<Outline>,
}

impl Stream {
    /// Its part of [`Summary::items_count`].
    pub fn items_count(&self) -> u64 {
        (self.databases.iter()).fold(0, |sum, &(_, count)| sum.saturating_add(count))
    }
}

impl Summary {
    /// The number of items, including some that had expired.
    pub fn items_count(&self) -> u64 {
        (self.streams.iter().map(Stream::items_count)).fold(0, u64::saturating_add)
    }

    /// The number of databases up to the last one with items.
    pub fn databases_count(&self) -> usize {
        let last = |stream: &Stream| stream.databases.iter().rposition(|&(_, count)| count > 0);
        let highest = self.streams.iter().filter_map(last).max();
        highest.map_or(0, |number| number + 1)
    }

    /// Whether it may have items without a deadline.
    pub fn has_lasting_items(&self) -> bool {
        self.streams.iter().any(|stream| {
            stream
                .outline
                .as_ref()
                .is_none_or(|one| one.lasting_count > 0)
        })
    }

    /// When a `flush_all` was yet to take effect.
    pub fn delayed_flush_unix_ms(&self) -> Option<u64> {
        self.flush_unix_ms()[1]
    }

    /// How long it took to write; 0 if an earlier release wrote it.
    pub fn saving_ms(&self) -> u64 {
        self.figure(SAVING_KEY).unwrap_or(0)
    }

    /// The memory limit that it is known to fit; `None` if an earlier release wrote it.
    pub fn memory_bytes(&self) -> Option<u64> {
        self.figure(MEMORY_KEY)
    }

    /// The ranges in which its node had not caught up after an absence, and the Unix time in milliseconds at which their keys were last current.
    pub fn stale_ranges(&self) -> Option<(RangeSet, u64)> {
        let mut figures = self.streams.first()?.deadlines.get(&FLUSH_LABEL)?.iter();
        figures.find_map(|(key, &unix_ms)| {
            Some((RangeSet::decode(key.strip_prefix(STALE_KEY)?)?, unix_ms))
        })
    }

    /// Records [`stale_ranges`](Self::stale_ranges).
    pub fn set_stale_ranges(&mut self, ranges: &RangeSet, unix_ms: u64) {
        self.set_figure(&[STALE_KEY, &ranges.encode()].concat(), unix_ms);
    }

    /// The id of its flash file, and what it has kept of that.
    pub fn flash_file(&self) -> Option<(u64, SnapshotFigures)> {
        let (id, ring_head) = self.flash?;
        let resizes_count = self.figure(RESIZES_KEY).unwrap_or(0);
        Some((
            id,
            SnapshotFigures {
                ring_head,
                resizes_count,
            },
        ))
    }

    /// Records [`flash_file`](Self::flash_file).
    pub fn set_flash_file(&mut self, id: u64, figures: SnapshotFigures) {
        self.flash = Some((id, figures.ring_head));
        self.set_figure(RESIZES_KEY, figures.resizes_count);
    }

    /// Records [`saving_ms`](Self::saving_ms).
    pub fn set_saving_ms(&mut self, ms: u64) {
        self.set_figure(SAVING_KEY, ms);
    }

    /// Records [`memory_bytes`](Self::memory_bytes).
    pub fn set_memory_bytes(&mut self, bytes: u64) {
        self.set_figure(MEMORY_KEY, bytes);
    }

    fn figure(&self, key: &[u8]) -> Option<u64> {
        self.streams
            .first()?
            .deadlines
            .get(&FLUSH_LABEL)?
            .get(key)
            .copied()
    }

    /// Earlier releases ignore it there.
    fn set_figure(&mut self, key: &[u8], figure: u64) {
        if let Some(stream) = self.streams.first_mut() {
            stream
                .deadlines
                .entry(FLUSH_LABEL)
                .or_default()
                .insert(key.to_vec(), figure);
        }
    }

    /// Its whole copies of ranges, if it is of a cluster's node.
    pub fn copies(&self) -> impl Iterator<Item = SavedCopy> {
        self.streams
            .iter()
            .flat_map(|stream| SavedCopy::decode_all(&stream.copies))
    }

    /// The number of ranges that were on other nodes.
    pub fn missing_ranges_count(&self) -> usize {
        self.node.map_or(0, |_| {
            usize::from(RANGES_COUNT).saturating_sub(self.copies().count())
        })
    }

    /// When the last `flush_all` was asked for, and when it was to take effect.
    pub(super) fn flush_unix_ms(&self) -> [Option<u64>; 2] {
        let times = (self.streams.iter()).find_map(|stream| stream.deadlines.get(&FLUSH_LABEL));
        FLUSH_KEYS.map(|key| times?.get(key).copied())
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let node = [self.node.is_some().into(), self.node.map_or(0, |id| id.0)];
        for number in [[self.unix_ms, self.occasion as u64], node].concat() {
            put_number(number, out);
        }
        self.seeds.iter().for_each(|&seed| put_number(seed, out));
        put_text(&self.libraries, out);
        debug_assert_eq!(self.flash.is_some(), self.format == Format::Flash);
        self.flash
            .into_iter()
            .flat_map(<[u64; 2]>::from)
            .for_each(|number| put_number(number, out));
        let mut written = Vec::new();
        for stream in &self.streams {
            stream.encode(out);
            if self.format != Format::Plain {
                stream.encode_dictionaries(&mut written, out);
            }
        }
    }

    pub(super) fn decode(mut input: &[u8], format: Format) -> Option<Self> {
        let input = &mut input;
        let [unix_ms, occasion, has_node, node, a, b, c, d] = [(); 8].map(|()| number(input));
        let occasions = [Occasion::Running, Occasion::Stop, Occasion::ClusterStop];
        let mut summary = Self {
            format,
            unix_ms: unix_ms?,
            occasion: *occasions.get(usize::try_from(occasion?).ok()?)?,
            seeds: [a?, b?, c?, d?],
            node: (has_node? == 1).then_some(NodeId(node?)),
            libraries: text(input)?.to_vec(),
            flash: if format == Format::Flash {
                Some((number(input)?, number(input)?))
            } else {
                None
            },
            streams: Vec::new(),
        };
        let mut read = Vec::new();
        while !input.is_empty() && summary.streams.len() < SHARDS_COUNT_MAX {
            let mut stream = Stream::decode(input)?;
            if format != Format::Plain {
                stream.decode_dictionaries(&mut read, input)?;
            }
            summary.streams.push(stream);
        }
        (input.is_empty() && !summary.streams.is_empty()).then_some(summary)
    }
}

impl Stream {
    fn encode(&self, out: &mut Vec<u8>) {
        put_number(self.blocks_count, out);
        put_number(self.databases.len() as u64, out);
        for &(label, items_count) in &self.databases {
            put_number(label, out);
            put_number(items_count, out);
        }
        let deadlines_count: usize = self.deadlines.values().map(BTreeMap::len).sum();
        put_number(
            deadlines_count as u64 + u64::from(self.outline.is_some()),
            out,
        );
        if let Some(outline) = &self.outline {
            put_number(OUTLINE_LABEL, out);
            put_text(&outline.encode(), out);
            put_number(0, out);
        }
        for (&label, keys) in &self.deadlines {
            for (key, &unix_ms) in keys {
                put_number(label, out);
                put_text(key, out);
                put_number(unix_ms, out);
            }
        }
        put_text(&self.copies, out);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let mut stream = Self {
            blocks_count: number(input)?,
            ..Self::default()
        };
        for _ in 0..u8::try_from(number(input)?).ok()? {
            stream.databases.push((number(input)?, number(input)?));
        }
        for _ in 0..number(input)? {
            let keys = stream.deadlines.entry(number(input)?).or_default();
            keys.insert(text(input)?.to_vec(), number(input)?);
        }
        stream.outline = stream
            .deadlines
            .remove(&OUTLINE_LABEL)
            .and_then(|keys| Outline::decode(keys.keys().next()?));
        stream.copies = text(input)?.to_vec();
        Some(stream)
    }

    /// Each is its number in the file, followed by its bytes the first time.
    fn encode_dictionaries(&self, written: &mut Vec<Arc<Dictionary>>, out: &mut Vec<u8>) {
        put_number(self.dictionaries.len() as u64, out);
        for dictionary in &self.dictionaries {
            let count = written.len();
            put_number(place_among(written, dictionary), out);
            if written.len() > count {
                put_text(dictionary.bytes(), out);
            }
        }
    }

    fn decode_dictionaries(
        &mut self,
        read: &mut Vec<Arc<Dictionary>>,
        input: &mut &[u8],
    ) -> Option<()> {
        for _ in 0..number(input)? {
            let place = usize::try_from(number(input)?).ok()?;
            if place == read.len() {
                read.push(Arc::new(Dictionary::new(text(input)?)?));
            }
            self.dictionaries.push(Arc::clone(read.get(place)?));
        }
        Some(())
    }
}
