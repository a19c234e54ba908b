//! The entries of one range, in tables that split one at a time.
//!
//! Linear hashing after Litwin: with `n` tables, `2^d <= n < 2^(d+1)`, an entry belongs to table
//! `bits mod 2^(d+1)` if there is such a table, else to `bits mod 2^d`. Growing by one splits
//! table `n - 2^d` and no other.
//!
//! # Invariants
//! 1. Every entry is in the table its hash asks for.
//! 2. The first tables are stored in the range itself, so that a small range needs no second load to find a
//!    table.

use super::Items;
use super::cursor::{Cursor, PIECES_COUNT};
use super::table::{PLACES_COUNT, Table, buckets_for};
use crate::limits::TABLE_ENTRIES_MEAN_MAX;
use crate::slab::{Handle, LineId, Slab};

/// The allocator's overhead per allocation.
const ALLOCATION_OVERHEAD_BYTES: usize = 16;
/// The processor overlaps the loads of so many items by itself.
const UNPREFETCHED_MAX: usize = 8;
/// Tables that stand in the range itself.
const INLINE_COUNT: usize = 4;
/// A cursor can distinguish this many tables of a range.
const TABLES_COUNT_MAX: usize = (PIECES_COUNT / 2) as usize;

/// One range; a cache line.
#[repr(align(64))]
#[derive(Default)]
pub(super) struct RangeIndex {
    first: [Table; INLINE_COUNT],
    others: Vec<Table>,
    /// One less than the tables it has.
    tables_added: u32,
    entries_count: u32,
}

const _: () = assert!(size_of::<RangeIndex>() == 64);

impl RangeIndex {
    pub(super) fn len(&self) -> usize {
        self.entries_count as usize
    }

    /// Whether it is as good as new.
    pub(super) fn is_blank(&self) -> bool {
        self.entries_count == 0 && self.tables_added == 0
    }

    /// Counts an entry that came.
    pub(super) fn count_added(&mut self) {
        self.entries_count += 1;
    }

    /// Counts an entry that went.
    pub(super) fn count_removed(&mut self) {
        self.entries_count -= 1;
    }

    /// Bytes of the directory, on the heap.
    pub(super) fn heap_bytes(&self) -> usize {
        match self.others.capacity() {
            0 => 0,
            capacity => capacity * size_of::<Table>() + ALLOCATION_OVERHEAD_BYTES,
        }
    }

    #[inline]
    fn tables_count(&self) -> usize {
        self.tables_added as usize + 1
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Table> {
        let first = &self.first[..self.tables_count().min(INLINE_COUNT)];
        first.iter().chain(&self.others)
    }

    #[inline]
    pub(super) fn table(&self, number: usize) -> &Table {
        match self.first.get(number) {
            Some(table) => table,
            None => &self.others[number - INLINE_COUNT],
        }
    }

    #[inline]
    pub(super) fn table_mut(&mut self, number: usize) -> &mut Table {
        match number {
            0..INLINE_COUNT => &mut self.first[number],
            _ => &mut self.others[number - INLINE_COUNT],
        }
    }

    /// The number of the table in which an entry with this hash belongs.
    #[inline]
    pub(super) fn number_of(&self, hash: u64) -> usize {
        number_of(hash, self.tables_count())
    }

    /// The table in which an entry with this hash belongs.
    #[inline]
    pub(super) fn table_of(&self, hash: u64) -> &Table {
        self.table(self.number_of(hash))
    }

    /// Gives an empty range the tables for so many entries. They get their buckets with their first entries.
    pub(super) fn divide_for(&mut self, entries_count: usize) {
        debug_assert_eq!(self.len(), 0);
        let count = (entries_count / TABLE_ENTRIES_MEAN_MAX + 1)
            .clamp(self.tables_count(), TABLES_COUNT_MAX);
        self.others = vec![Table::default(); count.saturating_sub(INLINE_COUNT)];
        self.tables_added = u32::try_from(count - 1).expect("few tables");
    }

    /// The buckets that a table needs once the range has so many entries.
    pub(super) fn buckets_of(&self, number: usize, entries_count: usize) -> usize {
        buckets_for(
            (entries_count >> depth_of(number, self.tables_count()))
                .min(2 * TABLE_ENTRIES_MEAN_MAX),
        )
    }

    /// Whether it should get one more table.
    pub(super) fn is_full(&self) -> bool {
        let count = self.tables_count();
        self.len() >= count * TABLE_ENTRIES_MEAN_MAX && count < TABLES_COUNT_MAX
    }

    /// The number of the table that is cut in two for it.
    pub(super) fn next_split(&self) -> usize {
        let count = self.tables_count();
        count - (1 << count.ilog2())
    }

    /// Whether an entry of the table `next_split` goes to the new one.
    pub(super) fn goes_to_new(&self, hash: u64) -> bool {
        number_of(hash, self.tables_count() + 1) == self.tables_count()
    }

    /// Buckets of the two halves of table `next_split`.
    pub(super) fn halves(&self, slab: &mut Slab, items: &impl Items) -> [usize; 2] {
        let table = *self.table(self.next_split());
        let mut upper = 0;
        table.for_each(slab, items, |_, hash, _| {
            upper += usize::from(self.goes_to_new(hash));
        });
        [table.len() - upper, upper].map(|count| match count {
            0 => 0,
            count => buckets_for(count),
        })
    }

    /// Adds one table and moves to it what belongs there. The lines for both `halves` begin at `start`; the
    /// caller frees those of the old table.
    pub(super) fn split(
        &mut self,
        slab: &mut Slab,
        items: &impl Items,
        start: LineId,
        halves: [usize; 2],
    ) {
        let number = self.next_split();
        let old = *self.table(number);
        let [mut lower, mut upper] = [
            Table::new(slab, start, halves[0]),
            Table::new(slab, start.plus(halves[0]), halves[1]),
        ];
        old.for_each(slab, items, |slab, hash, handle| {
            let half = if self.goes_to_new(hash) {
                &mut upper
            } else {
                &mut lower
            };
            half.put(slab, hash, handle);
        });
        *self.table_mut(number) = lower;
        let added = self.tables_count();
        self.tables_added += 1;
        if added < INLINE_COUNT {
            self.first[added] = upper;
            return;
        }
        if self.others.len() == self.others.capacity() {
            self.others
                .reserve_exact(self.others.len().div_ceil(4).max(1));
        }
        self.others.push(upper);
    }

    /// Visits the bucket under the cursor, and returns the cursor of the next one; `None` behind
    /// the range's last. From its start, a table of up to `whole_max` entries is visited whole, which needs no hashes.
    #[inline]
    pub(super) fn visit(
        &self,
        slab: &Slab,
        (cursor, whole_max): (Cursor, usize),
        items: &impl Items,
        mut visit: impl FnMut(Handle),
    ) -> Option<Cursor> {
        if self.entries_count == 0 {
            return None;
        }
        let count = self.tables_count();
        let number = number_of_bits(cursor.piece.reverse_bits() >> 12, count);
        let table = self.table(number);
        if cursor.is_at_table() && table.len() <= whole_max {
            if table.len() > UNPREFETCHED_MAX {
                table
                    .iter(slab)
                    .for_each(|handle| items.prefetch(slab, handle));
            }
            table.iter(slab).for_each(visit);
        } else if let Ok(place) =
            u16::try_from(table.visit(slab, usize::from(cursor.place), items, &mut visit))
        {
            return Some(Cursor { place, ..cursor });
        }
        let run = PIECES_COUNT >> depth_of(number, count);
        let piece = (cursor.piece & !(run - 1)) + run;
        (piece < PIECES_COUNT).then_some(Cursor {
            piece,
            place: 0,
            ..cursor
        })
    }

    /// An entry chosen by `random`, or none if it hit an empty slot.
    pub(super) fn random(&self, slab: &Slab, random: u64) -> Option<Handle> {
        self.table_of(random).random(slab, super::mix(random))
    }

    pub(super) fn check_integrity(&self, slab: &Slab, items: &impl Items) {
        let mut count = 0;
        for (number, table) in self.tables().enumerate() {
            table.check_integrity(slab, items);
            for handle in table.iter(slab) {
                let asked = number_of(items.hash(slab, handle), self.tables_count());
                assert_eq!(asked, number, "entry in a wrong table");
            }
            count += table.len();
        }
        assert_eq!(count, self.len(), "entries of a range");
    }
}

const _: () = assert!(PLACES_COUNT == u16::MAX as usize + 1);

/// The table of an entry among `count`: chosen by bits 24 to 55 of its hash, of which a cursor
/// names 20.
#[inline]
#[expect(
    clippy::cast_possible_truncation,
    reason = "32 bits are taken out of the middle"
)]
fn number_of(hash: u64, count: usize) -> usize {
    number_of_bits((hash >> 24) as u32, count)
}

#[inline]
fn number_of_bits(bits: u32, count: usize) -> usize {
    if count == 1 {
        return 0;
    }
    let low = 1usize << count.ilog2();
    let number = bits as usize & (2 * low - 1);
    if number < count {
        number
    } else {
        number & (low - 1)
    }
}

/// How many bits of the hash choose table `number` among `count`.
fn depth_of(number: usize, count: usize) -> u32 {
    let depth = count.ilog2();
    let low = 1usize << depth;
    let is_split = number >= low || number + low < count;
    if is_split { depth + 1 } else { depth }
}

#[cfg(test)]
mod tests {
    use super::{PIECES_COUNT, depth_of, number_of_bits};

    #[test]
    fn tables_cut_the_pieces_into_contiguous_runs() {
        for count in 1..70 {
            let mut piece = 0;
            let mut seen = vec![false; count];
            while piece < PIECES_COUNT {
                let number = number_of_bits(piece.reverse_bits() >> 12, count);
                assert!(!std::mem::replace(&mut seen[number], true), "visited twice");
                let run = PIECES_COUNT >> depth_of(number, count);
                assert_eq!(piece % run, 0);
                let last = piece + run - 1;
                assert_eq!(number_of_bits(last.reverse_bits() >> 12, count), number);
                piece += run;
            }
            assert!(seen.iter().all(|&seen| seen));
        }
    }
}
