//! Moves the live records out of the regions that the planner has chosen. Their stubs keep their places in the order of use.

use std::fmt::Debug;
use std::sync::Arc;

use super::Reclaim;
use crate::Key;
use crate::cache::Cache;
use crate::flash::{Compaction, Fetch, Found, Stub};
use crate::item::{Kind, Meta};
use crate::limits::PAGE_BYTES;
use crate::order::Moment;
use crate::slab::Handle;

/// A step looks at about so many pages and stubs.
const LOOKS_PER_STEP: usize = 4_096;

impl Cache {
    pub(super) fn compact_flash<C: Debug + Send + Sync + 'static>(
        &mut self,
        charge: impl Fn(usize) -> C,
        read: impl FnMut(Arc<Fetch>),
    ) -> Reclaim {
        let Some(mut work) = self.tier().take_compaction() else {
            return Reclaim::Done;
        };
        let progress = if work.is_searching() {
            self.find_records(&mut work);
            Reclaim::More
        } else {
            let progress = self.move_records(&mut work);
            if progress != Reclaim::Done {
                work.read_ahead(&self.tier().log, charge, read);
            }
            progress
        };
        let tier = self.tier();
        if progress == Reclaim::Done || work.is_over(&tier.log) {
            tier.end_task(work);
            return Reclaim::More;
        }
        tier.keep_compaction(work);
        progress
    }

    fn find_records(&mut self, work: &mut Compaction) {
        for (handle, stub) in self.next_stubs(&mut work.next_page) {
            let tier = self.tier();
            if !work.has(stub, &tier.log) || tier.writer.find(stub.position).is_some() {
                continue;
            }
            if work.victims.are_given_up && self.may_evict(handle) && !self.has_strays() {
                self.discard(handle);
                continue;
            }
            let (range, hash) = self.range_and_hash(handle);
            work.add(Found {
                position: stub.position,
                bytes: stub
                    .record_bytes()
                    .try_into()
                    .expect("lengths have 24 bits"),
                range,
                hash,
            });
        }
    }

    /// Moves those of the first read. It is done if the file has no room for them.
    fn move_records(&mut self, work: &mut Compaction) -> Reclaim {
        if !work.poll_first_read() {
            return Reclaim::Waits;
        }
        let (fetch, records) = &mut work.reads[0];
        while let Some(&found) = records.front() {
            if let Some((handle, stub)) = self.stub_of_record(found) {
                let tier = self.tier();
                match fetch.stored(&tier.location_of(stub)) {
                    None => {
                        tier.stats.damaged += 1;
                        self.discard(handle);
                    }
                    Some(_) if !tier.writer.takes_moved(stub.stored_len) => return Reclaim::Waits,
                    Some(stored) => match tier.write_again(stub, stored) {
                        Some(moved) => self.repoint_stub(handle, found, moved),
                        None => return Reclaim::Done,
                    },
                }
            }
            records.pop_front();
        }
        work.reads.pop_front();
        Reclaim::More
    }

    /// A leased stub finds its fetched string by its position, so it stays.
    fn stub_of_record(&self, found: Found) -> Option<(Handle, Stub)> {
        let is_it = |handle| {
            self.item(handle)
                .stub()
                .is_some_and(|stub| stub.position == found.position)
        };
        let handle = self
            .index
            .find(&self.slab, found.range, found.hash, is_it)?;
        let stub = self.item(handle).stub()?;
        (!self.slab.meta(handle).has(Meta::LEASED)).then_some((handle, stub))
    }

    fn repoint_stub(&mut self, handle: Handle, Found { range, hash, .. }: Found, moved: Stub) {
        self.count_encoded(handle, -1);
        self.rewrite_stub(handle, moved);
        self.count_encoded(handle, 1);
        if self.withdraw_item(range, handle)
            && let Some(sweep) = &mut self.sweep
        {
            sweep.note_insertion(&Key::new(b"", range, hash), Moment::of(self.latest));
        }
    }

    /// The stubs without leases in some pages from `page` on, which becomes `None` at the end. One that moves meanwhile can be missed.
    pub(super) fn next_stubs(&self, page: &mut Option<usize>) -> Vec<(Handle, Stub)> {
        let (mut stubs, mut looks_count) = (Vec::new(), 0);
        while looks_count < LOOKS_PER_STEP
            && let Some(number) = page
                .take()
                .filter(|&number| number < self.slab.touched_count())
        {
            let first = self
                .slab
                .chunk_from(number * PAGE_BYTES)
                .filter(|&first| self.slab.bin_of(first).has_stubs());
            for chunk in first
                .into_iter()
                .flat_map(|first| self.slab.page_chunks(first))
            {
                let meta = self.slab.meta(chunk);
                if meta.kind() == Kind::Item && !meta.has(Meta::LEASED) {
                    stubs.extend(self.item(chunk).stub().map(|stub| (chunk, stub)));
                }
                looks_count += 1;
            }
            (*page, looks_count) = (Some(number + 1), looks_count + 1);
        }
        stubs
    }
}
