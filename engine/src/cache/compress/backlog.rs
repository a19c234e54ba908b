//! The strings that are due for compression.
//!
//! New ones wait in a queue. What overflows from it, or was compressed only fast, is a *debt*. When that is large enough, a pass
//! looks at all items.

use std::collections::VecDeque;

use crate::cache::Cache;
use crate::compression::Effort;
use crate::item::{Meta, key_of};
use crate::key::Key;
use crate::limits::{COMPRESSED_BYTES, PAGE_BYTES};
use crate::order::{ListId, ListKind, Moment, Queues};
use crate::slab::{Bin, Handle};

/// The queue's strings take at most this fraction of the memory. They count as used when they leave it, unless they were backdated.
const QUEUE_DIVISOR: usize = 16;
/// It has an entry for so many bytes of memory, within these bounds.
const BYTES_PER_ENTRY: usize = 4_096;
const ENTRIES: (usize, usize) = (256, 16_384);
/// A debt of this fraction of the memory is worth a pass. A pass misses items, so it is repeated if it improves this fraction of them.
const PASS_DIVISOR: usize = 64;
const FEW_PAGES: usize = 3;

pub(super) struct Backlog {
    queue: VecDeque<Queued>,
    queued_bytes: usize,
    /// In bytes of strings, by the least effort that they need.
    debts: [usize; 2],
    /// Of strings that were leased or found no room. They become a debt when there is room.
    stalled_bytes: usize,
    pass: Option<Pass>,
}

struct Queued {
    hash: u64,
    range: u16,
    len: u16,
    since: Option<Moment>,
}

/// An item to look at.
pub(super) struct Due {
    pub(super) handle: Handle,
    /// Without an age it goes to the head of its list.
    pub(super) since: Option<Moment>,
    pub(super) is_of_pass: bool,
}

struct Pass {
    /// A thorough one skips plain strings: those did not shrink.
    effort_min: Effort,
    seen_count: usize,
    improved_count: usize,
}

impl Backlog {
    pub(super) fn new(memory_bytes: usize) -> Self {
        let queue =
            VecDeque::with_capacity((memory_bytes / BYTES_PER_ENTRY).clamp(ENTRIES.0, ENTRIES.1));
        Self {
            queue,
            queued_bytes: 0,
            debts: [0; 2],
            stalled_bytes: 0,
            pass: None,
        }
    }

    pub(super) fn want_all(&mut self) {
        (self.debts, self.pass) = ([usize::MAX, 0], None);
    }

    pub(super) fn bytes(&self) -> usize {
        self.queue.capacity() * size_of::<Queued>()
    }

    fn owe(&mut self, effort: Effort, bytes: usize) {
        self.debts[effort as usize] = self.debts[effort as usize].saturating_add(bytes);
    }

    #[inline(never)]
    fn push(&mut self, key: &Key<'_>, len: usize, memory_bytes: usize) {
        while (self.queue.len() == self.queue.capacity()
            || self.queued_bytes > memory_bytes / QUEUE_DIVISOR)
            && let Some(oldest) = self.pop()
        {
            self.owe(Effort::Fast, oldest.len.into());
        }
        self.queued_bytes += len;
        self.queue.push_back(Queued {
            hash: key.hash(),
            range: key.range(),
            len: len.try_into().expect("longer strings stay plain"),
            since: None,
        });
    }

    fn pop(&mut self) -> Option<Queued> {
        self.queue
            .pop_front()
            .inspect(|one| self.queued_bytes -= usize::from(one.len))
    }
}

impl Cache {
    /// The bytes of the new strings that are due for compression.
    pub fn queued_bytes(&self) -> usize {
        self.compression
            .backlog
            .as_ref()
            .map_or(0, |one| one.queued_bytes)
    }

    /// The least effort with which older strings can be improved now.
    pub fn pass_effort(&self) -> Option<Effort> {
        // The first two need the lists to grow only at their heads, and strays are looked for by a pass of their own.
        self.owed_effort()
            .filter(|_| self.sweep.is_none() && self.unsorted.is_none() && !self.has_strays())
    }

    /// The same, now or later.
    pub fn owed_effort(&self) -> Option<Effort> {
        let backlog = self.compression.backlog.as_ref()?;
        [Effort::Fast, Effort::Thorough]
            .into_iter()
            .find(|&effort| {
                backlog
                    .pass
                    .as_ref()
                    .is_some_and(|pass| pass.effort_min == effort)
                    || backlog.debts[effort as usize] > self.config.memory_bytes_max / PASS_DIVISOR
            })
    }

    /// Another pass takes the place of compression's.
    pub(in crate::cache) fn abandon_pass(&mut self) {
        self.compression
            .backlog
            .iter_mut()
            .for_each(Backlog::want_all);
    }

    /// A whole string is being written.
    #[inline(always)]
    pub(in crate::cache) fn note_string(&mut self, key: &Key<'_>, len: usize) {
        if COMPRESSED_BYTES.contains(&len) {
            self.count_string(key, len);
            if let Some(backlog) = &mut self.compression.backlog {
                backlog.push(key, len, self.config.memory_bytes_max);
            }
        }
    }

    #[inline(always)]
    fn count_string(&mut self, key: &Key<'_>, bytes: usize) {
        self.compression.written_bytes += bytes as u64;
        if self.is_divided() {
            self.compression.traffic[self.share_of(key).index()].written += bytes as u64;
        }
    }

    /// Whether a bin's next victim may be much younger than those of others: its older strings were compressed, or a burst of
    /// plain ones fills its few pages.
    #[inline]
    pub(in crate::cache) fn may_have_young_victim(&self, bin: Bin) -> bool {
        self.compression.backlog.is_some() && self.has_young_tail(bin)
    }

    fn has_young_tail(&self, bin: Bin) -> bool {
        // S3-FIFO's first list is always young.
        if self.lists.queues(bin.share) == Queues::Fifo && self.evictions_to_look[bin.index()] > 0 {
            return false;
        }
        let mut young_bytes = (2 * self.config.memory_bytes_max / QUEUE_DIVISOR) as u64;
        if self.slab.owned_count(bin) <= FEW_PAGES {
            let stats = self.stats();
            young_bytes = young_bytes.max(stats.value_bytes.midpoint(stats.saved_bytes));
        }
        self.lists
            .tail_idle(ListId::new(bin, ListKind::First))
            .is_some_and(|idle| idle.min < young_bytes)
    }

    /// Lets the string that was queued last keep its age. Its marked bit tells later that no use has moved it.
    pub(in crate::cache) fn backdate_queued(
        &mut self,
        (key, handle): (&Key<'_>, Handle),
        since: Moment,
    ) {
        let last = self
            .compression
            .backlog
            .as_mut()
            .and_then(|one| one.queue.back_mut());
        if let Some(last) = last.filter(|last| last.hash == key.hash()) {
            last.since = Some(since);
            self.slab
                .set_meta(handle, self.slab.meta(handle).with(Meta::MARKED));
        }
    }

    /// `None` need not be the end.
    pub(super) fn next_due(&mut self, effort: Effort) -> Option<Due> {
        if let Some(Queued {
            hash, range, since, ..
        }) = self.compression.backlog.as_mut()?.pop()
        {
            let is_it = |handle| {
                !self.slab.meta(handle).has(Meta::ENCODED)
                    && self.config.hasher.hash(key_of(&self.slab, handle)) == hash
            };
            let handle = self.index.find(&self.slab, range, hash, is_it)?;
            let since = since.filter(|_| self.slab.meta(handle).has(Meta::MARKED));
            return Some(Due {
                handle,
                since,
                is_of_pass: false,
            });
        }
        let effort_min = self.pass_effort().filter(|&least| least <= effort)?;
        let backlog = self.compression.backlog.as_mut()?;
        backlog.pass.take_if(|pass| pass.effort_min != effort_min);
        let pass = backlog.pass.get_or_insert_with(|| {
            backlog.debts = [
                if effort_min == Effort::Fast {
                    0
                } else {
                    backlog.debts[0]
                },
                0,
            ];
            self.lists.begin_pass(&mut self.slab);
            Pass {
                effort_min,
                seen_count: 0,
                improved_count: 0,
            }
        });
        let Some((handle, since)) = self.lists.next_of_pass(&mut self.slab) else {
            if pass.improved_count > pass.seen_count / PASS_DIVISOR {
                backlog.owe(effort_min, usize::MAX);
            }
            backlog.pass = None;
            return None;
        };
        pass.seen_count += 1;
        (effort_min == Effort::Fast || self.slab.meta(handle).has(Meta::ENCODED)).then_some(Due {
            handle,
            since: Some(since),
            is_of_pass: true,
        })
    }

    /// An edit makes a plain string of `len` out of `old`. It is not queued, since more edits are likely to follow.
    #[inline]
    pub(in crate::cache) fn note_edit(&mut self, key: &Key<'_>, old: Option<Handle>, len: usize) {
        if COMPRESSED_BYTES.contains(&len) {
            let new_bytes = len - old.map_or(0, |old| self.item(old).stored().len());
            self.count_string(key, new_bytes);
            self.owe(Effort::Fast, new_bytes);
        }
    }

    pub(super) fn note_stalled(&mut self, len: usize) {
        self.compression
            .backlog
            .iter_mut()
            .for_each(|one| one.stalled_bytes += len);
    }

    pub(in crate::cache) fn resume_stalled(&mut self) {
        let has_room = self.free_bytes() + self.supply_bytes() > PAGE_BYTES
            || self.config.eviction.may_lose(false);
        let bytes = self
            .compression
            .backlog
            .as_mut()
            .filter(|_| has_room)
            .map_or(0, |one| std::mem::take(&mut one.stalled_bytes));
        self.owe(Effort::Fast, bytes);
    }

    pub(super) fn owe(&mut self, effort: Effort, bytes: usize) {
        self.compression
            .backlog
            .iter_mut()
            .for_each(|one| one.owe(effort, bytes));
    }

    pub(super) fn note_improved(&mut self, is_of_pass: bool, effort: Effort, len: usize) {
        if effort == Effort::Fast {
            self.owe(Effort::Thorough, len);
        }
        if let Some(Backlog {
            pass: Some(pass), ..
        }) = &mut self.compression.backlog
        {
            pass.improved_count += usize::from(is_of_pass);
        }
    }
}
