//! Reads a large collection in steps, as it was when the reading began. Writers don't wait for that.
//!
//! A long read describes what is left to read as *runs* of ranks. An edit among them splits a run: it marks a new
//! element as one to skip, or saves a copy of the element that it removes.
//!
//! ```text
//! at first        | wanted 9                                    |
//! two edits later | wanted 2 | saved | wanted 3 | new 1 | wanted 3 |
//! ```

use std::collections::VecDeque;
use std::ops::Range;

use crate::cache::Cache;
use crate::collection::{Collection, Direction, Element, FieldDeadline};
use crate::key::{Database, Key};
use crate::time::Time;

/// The memory of all long reads of a cache. One that needs more is given up.
const BYTES_MAX: usize = 4 << 20;
/// So is one from which a single edit removes more elements than this.
const SAVED_AT_ONCE_MAX: usize = 1_024;
/// So is one that is not read for this long, since its reader is gone.
const IDLE_MS_MAX: u64 = 10_000;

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
    /// The key has lost the collection, or has changed too much.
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
    key: (Database, Box<[u8]>),
    /// The present ranks that the runs cover.
    ranks: Range<usize>,
    runs: VecDeque<Run>,
    direction: Direction,
    bytes: usize,
    read_at: Time,
    is_edited: bool,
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
    /// The collection that is being edited has some.
    pub(super) are_edited: bool,
}

impl LongReads {
    /// The edits that follow are of this key; `None` ends them.
    #[inline]
    pub(super) fn watch(&mut self, key: Option<&Key<'_>>) {
        self.are_edited = false;
        for one in &mut self.all {
            one.is_edited = key.is_some_and(|key| one.is_of(key));
            self.are_edited |= one.is_edited;
        }
    }

    /// An element has been added at this rank.
    #[cold]
    pub(super) fn note_added(&mut self, rank: usize) {
        self.make_room(0);
        (self.all.iter_mut().filter(|one| one.is_edited)).for_each(|one| one.note_added(rank));
    }

    /// The elements with these ranks are about to be removed.
    #[cold]
    pub(super) fn note_removed(&mut self, collection: &Collection<'_>, ranks: Range<usize>) {
        if ranks.len() > SAVED_AT_ONCE_MAX {
            self.all.retain(|one| !one.is_edited);
            return;
        }
        for rank in ranks.rev() {
            let element = collection.at(rank);
            self.make_room(element.bytes_count());
            let edited = self.all.iter_mut().filter(|one| one.is_edited);
            edited.for_each(|one| one.note_removed(rank, element));
        }
    }

    /// Gives up those edited long reads for which there are not so many more bytes.
    fn make_room(&mut self, bytes: usize) {
        let mut total: usize = self.all.iter().map(|one| one.bytes).sum();
        self.all.retain(|one| {
            let stays = !one.is_edited || total + bytes <= BYTES_MAX;
            match stays {
                true => total += bytes * usize::from(one.is_edited),
                false => total -= one.bytes,
            }
            stays
        });
    }

    /// Gives up those of a key that gets another tree; `None`: those of all keys.
    pub(super) fn give_up(&mut self, key: Option<&Key<'_>>) {
        self.all
            .retain(|one| key.is_some_and(|key| !one.is_of(key)));
    }

    /// Gives up those whose readers are gone.
    pub(super) fn drop_idle(&mut self, now: Time) {
        self.all.retain(|one| now.0 <= one.read_at.0 + IDLE_MS_MAX);
    }
}

impl Cache {
    /// Begins a long read of the elements with these ranks. The key must have them, in a collection that is not packed.
    pub fn long_read_begin(
        &mut self,
        key: &Key<'_>,
        (ranks, direction): (Range<usize>, Direction),
        now: Time,
    ) -> LongReadId {
        self.long_reads.drop_idle(now);
        self.long_reads.begun_count += 1;
        let id = LongReadId(self.long_reads.begun_count);
        self.long_reads.all.push(LongRead {
            id,
            key: (key.database(), key.bytes().into()),
            runs: [Run::Wanted(ranks.len())].into(),
            ranks,
            direction,
            bytes: 0,
            read_at: now,
            is_edited: false,
        });
        id
    }

    /// Visits the next elements of a long read of `key`, as long as `visit` says true. It ends unless there are more.
    pub fn long_read_step(
        &mut self,
        (key, id): (&Key<'_>, LongReadId),
        now: Time,
        visit: &mut dyn FnMut(Element<'_>) -> bool,
    ) -> Progress {
        let is_meant = |one: &LongRead| {
            one.id == id && (one.key.0, &*one.key.1) == (key.database(), key.bytes())
        };
        let Some(index) = self.long_reads.all.iter().position(is_meant) else {
            return Progress::GivenUp;
        };
        let mut long_read = self.long_reads.all.swap_remove(index);
        self.touch(key, now);
        let collection = self.peek(key, now).and_then(|item| item.collection());
        let Some(collection) = collection.filter(|one| !one.is_packed()) else {
            return Progress::GivenUp;
        };
        long_read.read(&collection, visit);
        if long_read.runs.is_empty() {
            return Progress::Done;
        }
        long_read.read_at = now;
        self.long_reads.all.push(long_read);
        Progress::More
    }

    /// Ends a long read early.
    pub fn long_read_end(&mut self, id: LongReadId) {
        self.long_reads.all.retain(|one| one.id != id);
    }

    /// Whether its trees are large enough that reading one may take a millisecond.
    pub fn may_have_large_tree(&self) -> bool {
        self.trees_bytes() >= LARGE_BYTES
    }
}
