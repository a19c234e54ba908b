//! What makes a stream quick to load. It is stored as the key of a later deadline, under a label that earlier releases ignore.
//!
//! ```text
//! items without a deadline | count, ranges (the engine's number, items) | count, sections (block, offset, 1 or 0)
//! ```

use fulmar_cluster::RANGES_COUNT;
use fulmar_engine::{Cache, Database};

use super::record::{Label, number, put_number};

/// No database has it.
pub(super) const OUTLINE_LABEL: Label = Label::MAX - 1;
/// The index of a smaller range is built quickly anyway.
const RANGE_ITEMS_MIN: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Outline {
    /// Items without a deadline.
    pub(super) lasting_count: u64,
    /// The engine's numbers of ranges, and their items.
    pub(super) ranges: Vec<(u16, usize)>,
    pub(super) sections: Vec<Section>,
}

/// Blocks of a stream that can be read without the earlier ones, since no value's parts run into them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Section {
    /// The number of its first block, and where that is in the file.
    pub(super) block: u64,
    pub(super) offset: u64,
    /// It has deletions or effects.
    pub(super) has_changes: bool,
}

impl Outline {
    pub(super) fn new(cache: &Cache, sections: Vec<Section>) -> Self {
        let databases = (0..cache.databases_count())
            .map(Database)
            .filter(|&one| cache.database_len(one) >= RANGE_ITEMS_MIN);
        let ranges = databases.flat_map(|one| (0..RANGES_COUNT).map(move |range| one.range(range)));
        let stats = cache.stats();
        Self {
            lasting_count: stats.items - stats.items_with_ttl,
            ranges: ranges
                .map(|range| (range, cache.range_len(range)))
                .filter(|&(_, count)| count >= RANGE_ITEMS_MIN)
                .collect(),
            sections,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut numbers = vec![self.lasting_count, self.ranges.len() as u64];
        numbers.extend(
            self.ranges
                .iter()
                .flat_map(|&(range, count)| [range.into(), count as u64]),
        );
        numbers.push(self.sections.len() as u64);
        numbers.extend(
            self.sections
                .iter()
                .flat_map(|one| [one.block, one.offset, one.has_changes.into()]),
        );
        let mut out = Vec::new();
        numbers
            .into_iter()
            .for_each(|one| put_number(one, &mut out));
        out
    }

    pub(super) fn decode(mut input: &[u8]) -> Option<Self> {
        let mut next = || number(&mut input);
        let mut outline = Self {
            lasting_count: next()?,
            ..Self::default()
        };
        for _ in 0..next()? {
            outline
                .ranges
                .push((next()?.try_into().ok()?, next()?.try_into().ok()?));
        }
        for _ in 0..next()? {
            outline.sections.push(Section {
                block: next()?,
                offset: next()?,
                has_changes: next()? != 0,
            });
        }
        Some(outline)
    }
}
