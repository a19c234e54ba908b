//! Reads a large collection in steps, as it was when the reading began. Writers don't wait for that.
//!
//! A long read describes what is left to read as *runs* of ranks. An edit among them splits a run: it marks a new
//! element as one to skip, or saves a copy of the element that it removes.
//!
//! ```text
//! at first        | wanted 9                                    |
//! two edits later | wanted 2 | saved | wanted 3 | new 1 | wanted 3 |
//! ```
//!
//! A read follows its tree, not its key. If the key is deleted or replaced, the tree is *kept* until its last read ends.

use std::collections::VecDeque;
use std::ops::Range;

use crate::ShareId;
use crate::cache::Cache;
use crate::cache::editor::Content;
use crate::collection::{Collection, Direction, Element, FieldDeadline};
use crate::item::Kind;
use crate::key::{Database, Key};
use crate::slab::Handle;
use crate::time::Time;

/// The memory of all long reads of a cache. One that needs more is given up.
const BYTES_MAX: usize = 4 << 20;
/// So is one from which a single edit removes more elements than this.
const SAVED_AT_ONCE_MAX: usize = 1_024;
/// So is one that is not read for this long, since its reader is gone.
const IDLE_MS_MAX: u64 = 10_000;
/// The size of a kept tree is estimated from this many elements.
const SAMPLES_MAX: usize = 64;

/// Trees that take less together are all read quickly.
const LARGE_BYTES: usize = 256 << 10;

/// Names a long read of one cache. It is never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongReadId(pub u64);

/// What a step of reading has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// There are more elements.
    More,
    /// All have been visited.
    Done,
    /// The value was flushed or heavily changed, or its memory was needed.
    GivenUp,
}

enum Run {
    /// Elements that are still as they were.
    Wanted(usize),
    /// An element that was added later.
    New,
    /// The name, the value and the deadline of one that is gone.
    Saved(Box<([Vec<u8>; 2], FieldDeadline)>),
}

impl Run {
    /// The number of its ranks in the collection.
    fn len(&self) -> usize {
        match self {
            Self::Wanted(count) => *count,
            Self::New => 1,
            Self::Saved(_) => 0,
        }
    }
}

struct LongRead {
    id: LongReadId,
    /// The key that it began with. Each step must name it, since a client's rights are checked against that name.
    key: (Database, Box<[u8]>),
    /// The item or anchor that has the tree now.
    item: Handle,
    /// The present ranks that the runs cover.
    ranks: Range<usize>,
    runs: VecDeque<Run>,
    direction: Direction,
    bytes: usize,
    read_at: Time,
}

impl LongRead {
    fn is_of(&self, key: &Key<'_>) -> bool {
        self.key.0 == key.database() && *self.key.1 == *key.bytes()
    }

    /// The index of a run that begins at this rank, which the runs must cover. O(runs).
    fn split(&mut self, rank: usize) -> usize {
        let (mut index, mut offset) = (0, rank - self.ranks.start);
        while offset >= self.runs[index].len() {
            offset -= self.runs[index].len();
            index += 1;
        }
        if offset > 0 {
            let rest = self.runs[index].len() - offset;
            self.runs[index] = Run::Wanted(offset);
            index += 1;
            self.insert(index, Run::Wanted(rest));
        }
        index
    }

    fn insert(&mut self, index: usize, run: Run) {
        self.runs.insert(index, run);
        self.bytes += size_of::<Run>();
    }

    fn note_added(&mut self, rank: usize) {
        if rank <= self.ranks.start {
            self.ranks = self.ranks.start + 1..self.ranks.end + 1;
        } else if rank < self.ranks.end {
            let index = self.split(rank);
            self.insert(index, Run::New);
            self.ranks.end += 1;
        }
    }

    fn note_removed(&mut self, rank: usize, element: Element<'_>) {
        if rank < self.ranks.start {
            self.ranks = self.ranks.start - 1..self.ranks.end - 1;
        } else if rank < self.ranks.end {
            let index = self.split(rank);
            if let Some(Run::Wanted(count)) = self.runs.remove(index) {
                if count > 1 {
                    self.insert(index, Run::Wanted(count - 1));
                }
                let texts = [element.name, element.value].map(|text| text.bytes().into_owned());
                self.bytes += size_of_val(&texts) + texts[0].len() + texts[1].len();
                self.insert(index, Run::Saved(Box::new((texts, element.deadline))));
            }
            self.ranks.end -= 1;
        }
    }

    /// Visits the next elements, as long as `visit` says true.
    fn read(&mut self, collection: &Collection<'_>, visit: &mut dyn FnMut(Element<'_>) -> bool) {
        let (is_forward, mut goes_on) = (self.direction == Direction::Forward, true);
        let next = if is_forward {
            VecDeque::pop_front
        } else {
            VecDeque::pop_back
        };
        let put_back = if is_forward {
            VecDeque::push_front
        } else {
            VecDeque::push_back
        };
        while goes_on && let Some(run) = next(&mut self.runs) {
            let (Range { start, end }, mut passed) = (self.ranks.clone(), 0);
            match run {
                Run::New => passed = 1,
                Run::Saved(saved) => {
                    let ([name, value], deadline) = *saved;
                    goes_on = visit(Element {
                        deadline,
                        ..Element::new(&name, &value)
                    });
                }
                Run::Wanted(count) => {
                    let ranks = if is_forward {
                        start..start + count
                    } else {
                        end - count..end
                    };
                    collection.visit(ranks, self.direction, |element| {
                        passed += 1;
                        goes_on = visit(element);
                        goes_on
                    });
                    if passed < count {
                        put_back(&mut self.runs, Run::Wanted(count - passed));
                    }
                }
            }
            self.ranks = if is_forward {
                start + passed..end
            } else {
                start..end - passed
            };
        }
    }
}

/// The long reads of a cache.
#[derive(Default)]
pub(super) struct LongReads {
    all: Vec<LongRead>,
    begun_count: u64,
    /// The item that is being edited, if it has long reads.
    edited: Option<Handle>,
    /// The anchors of the kept trees, and their sizes in bytes.
    kept: Vec<(Handle, usize)>,
    kept_bytes_max: usize,
}

impl LongReads {
    /// The edits that follow are of this item; `None` ends them.
    #[inline]
    pub(super) fn watch(&mut self, item: Option<Handle>) {
        self.edited = item.filter(|&item| self.is_read(item));
    }

    #[inline]
    pub(super) fn are_edited(&self) -> bool {
        self.edited.is_some()
    }

    #[inline]
    fn is_read(&self, item: Handle) -> bool {
        self.all.iter().any(|one| one.item == item)
    }

    fn kept_bytes(&self) -> usize {
        self.kept.iter().map(|&(_, bytes)| bytes).sum()
    }

    fn of_edited(&mut self) -> impl Iterator<Item = &mut LongRead> {
        let edited = self.edited;
        (self.all.iter_mut()).filter(move |one| Some(one.item) == edited)
    }

    /// A tree has moved from one item to another.
    pub(super) fn hand_over(&mut self, from: Handle, to: Handle) {
        (self.all.iter_mut().filter(|one| one.item == from)).for_each(|one| one.item = to);
    }

    /// An element has been added at this rank.
    #[cold]
    pub(super) fn note_added(&mut self, rank: usize) {
        self.make_room(0);
        self.of_edited().for_each(|one| one.note_added(rank));
    }

    /// The elements with these ranks are about to be removed.
    #[cold]
    pub(super) fn note_removed(&mut self, collection: &Collection<'_>, ranks: Range<usize>) {
        if ranks.len() > SAVED_AT_ONCE_MAX {
            self.all.retain(|one| Some(one.item) != self.edited);
            return;
        }
        for rank in ranks.rev() {
            let element = collection.at(rank);
            self.make_room(element.bytes_count());
            self.of_edited()
                .for_each(|one| one.note_removed(rank, element));
        }
    }

    /// Gives up those edited long reads for which there are not so many more bytes.
    fn make_room(&mut self, bytes: usize) {
        let mut total: usize = self.all.iter().map(|one| one.bytes).sum();
        self.all.retain(|one| {
            let is_edited = Some(one.item) == self.edited;
            let stays = !is_edited || total + bytes <= BYTES_MAX;
            match stays {
                true => total += bytes * usize::from(is_edited),
                false => total -= one.bytes,
            }
            stays
        });
    }

    /// Gives up the reads of an item.
    #[inline]
    pub(super) fn give_up(&mut self, item: Handle) {
        if self.is_read(item) {
            self.all.retain(|one| one.item != item);
        }
    }
}

impl Cache {
    /// Sets how much memory the trees of deleted keys may take while long reads still need them. At first it is none.
    pub fn set_kept_trees_bytes_max(&mut self, bytes: usize) {
        self.long_reads.kept_bytes_max = bytes;
        while self.long_reads.kept_bytes() > bytes {
            self.give_up_kept_tree(None);
        }
    }

    /// How much they take now.
    pub fn kept_trees_bytes(&self) -> usize {
        self.long_reads.kept_bytes()
    }

    /// Begins a long read of the elements with these ranks. The key must have them, in a collection that is not packed.
    pub fn long_read_begin(
        &mut self,
        key: &Key<'_>,
        (ranks, direction): (Range<usize>, Direction),
        now: Time,
    ) -> LongReadId {
        self.end_idle_reads(now);
        self.long_reads.begun_count += 1;
        let id = LongReadId(self.long_reads.begun_count);
        let item = self
            .find(key)
            .filter(|&item| self.slab.meta(item).is_tree());
        self.long_reads.all.extend(item.map(|item| LongRead {
            id,
            key: (key.database(), key.bytes().into()),
            item,
            runs: [Run::Wanted(ranks.len())].into(),
            ranks,
            direction,
            bytes: 0,
            read_at: now,
        }));
        id
    }

    /// Visits the next elements of a long read that began at `key`, as long as `visit` says true. It ends unless there are more.
    pub fn long_read_step(
        &mut self,
        (key, id): (&Key<'_>, LongReadId),
        now: Time,
        visit: &mut dyn FnMut(Element<'_>) -> bool,
    ) -> Progress {
        let is_meant = |one: &LongRead| one.id == id && one.is_of(key);
        let Some(index) = self.long_reads.all.iter().position(is_meant) else {
            return Progress::GivenUp;
        };
        let mut long_read = self.long_reads.all.swap_remove(index);
        self.observe(now);
        if self.slab.meta(long_read.item).kind() == Kind::Item {
            self.touch_handle(long_read.item);
        }
        long_read.read(&self.view(&Content::Tree(long_read.item)), visit);
        if long_read.runs.is_empty() {
            self.free_unread_trees();
            return Progress::Done;
        }
        long_read.read_at = now;
        self.long_reads.all.push(long_read);
        Progress::More
    }

    /// Ends a long read early.
    pub fn long_read_end(&mut self, id: LongReadId) {
        self.end_reads(|one| one.id == id);
    }

    /// Ends the long reads whose readers are gone.
    pub(super) fn end_idle_reads(&mut self, now: Time) {
        self.end_reads(|one| now.0 > one.read_at.0 + IDLE_MS_MAX);
    }

    pub(super) fn end_all_reads(&mut self) {
        self.end_reads(|_| true);
    }

    fn end_reads(&mut self, is_meant: impl Fn(&LongRead) -> bool) {
        self.long_reads.all.retain(|one| !is_meant(one));
        self.free_unread_trees();
    }

    // --- kept trees ---

    /// Turns an item that is about to be freed into the anchor of its tree. False if nobody reads the tree, or if its memory can't be spared.
    #[cold]
    pub(super) fn keep_for_reads(&mut self, item: Handle) -> bool {
        if !self.long_reads.is_read(item) {
            return false;
        }
        let bytes = Self::tree_bytes(&self.view(&Content::Tree(item)), SAMPLES_MAX);
        // Where writes can be refused, a deletion must make room at once.
        let can_evict = self.policy_of(self.slab.bin_of(item).share).may_lose(false);
        let reads = &mut self.long_reads;
        if !can_evict || reads.kept_bytes() + bytes > reads.kept_bytes_max {
            reads.give_up(item);
            return false;
        }
        reads.kept.push((item, bytes));
        self.make_anchor(item);
        true
    }

    /// Frees the oldest kept tree of a share, or of any, for a write that would be refused otherwise. False if there is none.
    pub(super) fn give_up_kept_tree(&mut self, share: Option<ShareId>) -> bool {
        let mut anchors = self.long_reads.kept.iter().map(|&(anchor, _)| anchor);
        let found =
            anchors.find(|&anchor| share.is_none_or(|one| one == self.slab.bin_of(anchor).share));
        self.end_reads(|one| Some(one.item) == found);
        found.is_some()
    }

    fn free_unread_trees(&mut self) {
        while let Some(index) =
            (self.long_reads.kept.iter()).position(|&(anchor, _)| !self.long_reads.is_read(anchor))
        {
            let (anchor, _) = self.long_reads.kept.remove(index);
            self.free_anchor(anchor);
        }
    }

    pub(super) fn check_long_reads(&self) {
        for read in &self.long_reads.all {
            let meta = self.slab.meta(read.item);
            assert!(matches!(meta.kind(), Kind::Item | Kind::Zombie) && meta.is_tree());
            let len = self.view(&Content::Tree(read.item)).len();
            assert!(read.ranks.end <= len, "ranks of a long read");
        }
        for &(anchor, _) in &self.long_reads.kept {
            assert!(self.long_reads.is_read(anchor), "tree is kept for nobody");
        }
    }

    /// Whether its trees are large enough that reading one may take a millisecond.
    pub fn may_have_large_tree(&self) -> bool {
        self.trees_bytes() >= LARGE_BYTES
    }
}
