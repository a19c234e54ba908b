//! A temporary table with the age of each item, for callers that go through the items by key.
//!
//! An item's own way to its next mark can be millions of links long. So one pass over the lists gives each chunk a byte, the
//! *code* of its mark's time, and each later use updates that byte.

use super::pass::mark;
use super::{ListId, Lists, Moment};
use crate::item::Meta;
use crate::limits::PAGE_BYTES;
use crate::slab::{Handle, Slab};

/// The code of an item that the table knows nothing of.
const UNKNOWN: u8 = 0;
/// Codes for the times of marks. The others are for uses.
const MARK_CODES_MAX: usize = 128;
/// Uses share a code for this fraction of the table's life.
const PERIOD_DIVISOR: u64 = 16;
/// What the allocator adds to a page's codes.
const ALLOCATION_BYTES: usize = 16;

pub(super) struct AgeTable {
    /// By page and chunk. Only old items get room here, so that a use never allocates.
    pages: Vec<Box<[u8]>>,
    codes_bytes: usize,
    /// By code, since when its items were not used.
    times: Vec<Moment>,
    /// The code for uses, and since when.
    current: (u8, Moment),
    began: Moment,
    /// The lists that the pass has yet to finish. The last is being passed, from its head.
    lists: Vec<ListId>,
    /// The pass's next item, and the code of the one before. `None` between two lists.
    pub(super) cursor: Option<(Handle, u8)>,
}

/// A chunk's page, its place there, and the number of these places.
fn place_of(slab: &Slab, handle: Handle) -> (usize, usize, usize) {
    let (offset, class) = (handle.offset(), slab.class_of(handle));
    (
        offset / PAGE_BYTES,
        offset % PAGE_BYTES / class.chunk_bytes(),
        class.chunks_per_page(),
    )
}

impl AgeTable {
    fn get(&self, slab: &Slab, handle: Handle) -> u8 {
        let (page, place, count) = place_of(slab, handle);
        self.pages
            .get(page)
            .filter(|codes| codes.len() == count)
            .map_or(UNKNOWN, |codes| codes[place])
    }

    fn set(&mut self, slab: &Slab, handle: Handle, code: u8, may_allocate: bool) {
        let (page, place, count) = place_of(slab, handle);
        if self
            .pages
            .get(page)
            .is_none_or(|codes| codes.len() != count)
        {
            if !may_allocate {
                return;
            }
            self.pages
                .resize(self.pages.len().max(slab.touched_count()), Box::default());
            self.codes_bytes = self.codes_bytes + count - self.pages[page].len();
            self.pages[page] = vec![UNKNOWN; count].into();
        }
        self.pages[page][place] = code;
    }

    pub(super) fn note_use(&mut self, slab: &Slab, handle: Handle) {
        self.set(slab, handle, self.current.0, false);
    }

    pub(super) fn note_insertion(&mut self, slab: &Slab, handle: Handle, since: Moment) {
        let code = self.code_for(since);
        self.set(slab, handle, code, true);
    }

    pub(super) fn note_move(&mut self, slab: &Slab, from: Handle, to: Handle) {
        let code = self.get(slab, from);
        self.set(slab, to, code, code != UNKNOWN);
    }

    fn code_for(&mut self, since: Moment) -> u8 {
        let codes = (0..=u8::MAX).zip(&self.times).skip(1);
        let nearest = codes.map(|(code, time)| (time.distance(since), code)).min();
        match nearest.expect("uses have a code") {
            (1.., _) if self.times.len() < MARK_CODES_MAX => {
                self.add_code(since).expect("there is room")
            }
            (_, code) => code,
        }
    }

    fn add_code(&mut self, since: Moment) -> Option<u8> {
        u8::try_from(self.times.len())
            .ok()
            .inspect(|_| self.times.push(since))
    }

    /// `None` if it has run out of codes, which takes over 20 minutes.
    pub(super) fn set_time(&mut self, now: Moment) -> Option<()> {
        self.times[usize::from(self.current.0)] = now;
        if now.ms_since(self.current.1) > now.ms_since(self.began) / PERIOD_DIVISOR {
            self.current = (self.add_code(now)?, now);
        }
        Some(())
    }
}

impl Lists {
    pub(crate) fn begin_table(&mut self) {
        let now = self.ages.now();
        self.table = Some(Box::new(AgeTable {
            pages: Vec::new(),
            codes_bytes: 0,
            times: vec![now; 2],
            current: (1, now),
            began: now,
            lists: self.all().filter(|&list| self.count(list) > 0).collect(),
            cursor: None,
        }));
        self.ages.note_all_uses(true);
    }

    pub(crate) fn end_table(&mut self) {
        self.table = None;
        self.ages.note_all_uses(false);
    }

    pub(crate) fn has_table(&self) -> bool {
        self.table.is_some()
    }

    pub(crate) fn is_table_complete(&self) -> bool {
        self.table
            .as_ref()
            .is_some_and(|table| table.lists.is_empty())
    }

    pub(crate) fn table_bytes(&self) -> usize {
        self.table.as_ref().map_or(0, |table| {
            table.codes_bytes + table.pages.capacity() * (size_of::<Box<[u8]>>() + ALLOCATION_BYTES)
        })
    }

    /// For how long an item has not been used, at least; `None` if the table does not know that.
    pub(crate) fn tabled_idle_ms(&self, slab: &Slab, handle: Handle, now: Moment) -> Option<u64> {
        let table = self.table.as_ref()?;
        match table.get(slab, handle) {
            UNKNOWN => table.lists.is_empty().then_some(0),
            code if code == table.current.0 => Some(0),
            code => Some(now.ms_since(table.times[usize::from(code)])),
        }
    }

    /// Passes up to `count_max` items, and allocates up to about a page.
    pub(crate) fn fill_table(&mut self, slab: &mut Slab, count_max: usize) {
        let Some(table) = &mut self.table else { return };
        let bytes_max = table.codes_bytes + PAGE_BYTES;
        for _ in 0..count_max {
            let Some(&list) = table.lists.last().filter(|_| table.codes_bytes < bytes_max) else {
                break;
            };
            let (handle, mut code) = table
                .cursor
                .take()
                .unwrap_or_else(|| (self.lists[list.index()].head(), table.current.0));
            if handle.is_none() {
                table.lists.pop();
                continue;
            }
            if slab.meta(handle).has(Meta::MARKED)
                && let Some(since) = self.ages.unused_since(list, handle)
            {
                code = table.code_for(since);
            }
            table.set(slab, handle, code, true);
            table.cursor = Some((slab.next(handle), code));
        }
        if let Some((next, _)) = table.cursor {
            mark(slab, next);
        }
    }
}
