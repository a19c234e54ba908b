//! A core as a follower: what it receives from the primaries of its copies, and what it answers.

use super::copy::RangeCopy;
use super::source::{ApplyContext, Source};
use super::{
    Address, ControlSink, Coverage, Entry, EntryKind, Header, HeldBytes, RemoteCore, Replication,
    Store, Verdict,
};
use crate::{Bug, FormatLevel, NodeId, Range, RangeSet, Time};

impl Replication {
    /// The cores of primaries that this core follows. They open the connections.
    pub fn sources(&self) -> impl Iterator<Item = Address> + '_ {
        self.sources.iter().map(|source| source.from)
    }

    /// Applies and acknowledges nothing more from these nodes until the next topology.
    pub fn seal(&mut self, nodes: &[NodeId]) {
        for &node in nodes {
            if !self.sealed.contains(&node) {
                self.sealed.push(node);
            }
        }
    }

    /// A batch of a primary's core arrived. After [`Verdict::Apply`], pass each entry to
    /// [`handle_entry`](Self::handle_entry), then call [`end_batch`](Self::end_batch). After any other
    /// verdict, drop the entries.
    pub fn begin_batch(&mut self, header: &Header, store: &mut dyn Store) -> Verdict {
        self.applying = None;
        if header.epoch > self.epoch {
            return Verdict::Ahead;
        }
        if Bug::IgnoresTerms.is_on() && !self.sources.iter().any(|one| one.from == header.from) {
            self.sources.push(Source::new(header.from));
        }
        let position = self.sources.iter().position(|one| one.from == header.from);
        let Some(position) = position.filter(|_| header.to == self.own) else {
            self.counts.refused_batches += 1;
            return Verdict::Stale;
        };
        let source = &mut self.sources[position];
        source.has_flash = store.uses_flash() && self.format_level >= FormatLevel::HOLDS;
        source.has_confirmed_shares =
            store.has_confirmed_shares() && self.format_level >= FormatLevel::CONFIRMATIONS;
        let mut is_new = false;
        let verdict = if self.sealed.contains(&header.from.core.node) {
            source.pass_over(header, &mut is_new)
        } else {
            source.check_sequence(header, &mut is_new)
        };
        if is_new {
            source.forget_unapplied(store);
            let is_of = |copy: &&mut RangeCopy| {
                copy.source()
                    .is_some_and(|one| one.core == header.from.core)
            };
            let copies = self.copies.iter_mut().filter(is_of);
            copies.for_each(RangeCopy::end_session);
        }
        if verdict == Verdict::Apply {
            source.begin(self.is_whole, self.is_cut_held || header.group > 0);
            self.applying = Some(position);
        }
        verdict
    }

    /// Applies an entry of the batch that was begun.
    ///
    /// # Panics
    /// Unless [`begin_batch`](Self::begin_batch) said so.
    pub fn handle_entry(&mut self, entry: &Entry<'_>, store: &mut dyn Store, now: Time) {
        let position = self.applying.expect("a batch was begun");
        let (sources, mut context) = self.sources_and_context(store, now);
        sources[position].apply(entry, &mut context);
        if context.concerns_merge {
            match entry.kind {
                EntryKind::Gap { part } => self.apply_gap_part(entry.range, part),
                EntryKind::Invalidated { part } => self.inherit_invalidations(entry.range, part),
                _ => self.plan_late_copy(entry.range),
            }
        }
        if cfg!(debug_assertions) && !Bug::IgnoresTerms.is_on() {
            let copy = self.copies.get(entry.range);
            copy.into_iter().for_each(RangeCopy::check_integrity);
        }
    }

    /// Ends the batch, and applies what it has released.
    #[inline]
    pub fn end_batch(&mut self, store: &mut dyn Store, now: Time) {
        if let Some(position) = self
            .applying
            .take()
            .filter(|&at| self.sources[at].is_holding())
        {
            if !self.is_cut_held {
                let (sources, mut context) = self.sources_and_context(store, now);
                sources[position].release(&mut context);
            }
            self.limit_held(store, now);
        }
    }

    /// The batches that follow belong to cuts with this coverage. All cores of the node must be told.
    pub fn begin_cut(&mut self, coverage: Coverage, store: &mut dyn Store, now: Time) {
        self.is_cut_held = coverage.is_held();
        match coverage {
            Coverage::Split | Coverage::CatchingUp => return,
            Coverage::Whole => self.copies.mend_all(),
            Coverage::Filling => Range::all().for_each(|range| self.copies.tear(range)),
        }
        let (sources, mut context) = self.sources_and_context(store, now);
        sources
            .iter_mut()
            .for_each(|source| source.release(&mut context));
        self.count_held(store);
    }

    /// Applies the largest held ranges until the others fit, so that bulk data does not tear a small queue beside it.
    fn limit_held(&mut self, store: &mut dyn Store, now: Time) {
        while !self.count_held(store) {
            let (sources, mut context) = self.sources_and_context(store, now);
            let all = sources
                .iter_mut()
                .filter_map(|source| Some((source.largest_held(context.copies)?, source)));
            let Some(((_, range), source)) = all.max_by_key(|&(largest, _)| largest) else {
                return;
            };
            source.tear(range, &mut context);
        }
    }

    /// Tells the store what is held. False if that is too much.
    pub(super) fn count_held(&mut self, store: &mut dyn Store) -> bool {
        self.held_bytes = HeldBytes::default();
        for bytes in self.sources.iter().flat_map(Source::held_bytes) {
            self.held_bytes.buffered += bytes.buffered;
            self.held_bytes.staged += bytes.staged;
        }
        store.set_held_bytes(self.held_bytes)
    }

    #[inline(always)]
    fn sources_and_context<'a>(
        &'a mut self,
        store: &'a mut dyn Store,
        now: Time,
    ) -> (&'a mut [Source], ApplyContext<'a>) {
        let context = ApplyContext {
            can_merge: self.can_merge(),
            is_cut_held: self.is_cut_held,
            concerns_merge: false,
            copies: &mut self.copies,
            log: &mut self.log,
            touches: &mut self.touches,
            store,
            now,
            may_ask: self.format_level >= FormatLevel::EFFECTS,
        };
        (&mut self.sources, context)
    }

    /// Passes the messages for a primary's core to `sink`, and returns their header.
    pub fn poll_control(&mut self, to: RemoteCore, sink: &mut dyn ControlSink) -> Option<Header> {
        if self.sealed.contains(&to.node) {
            return None;
        }
        let source = self.sources.iter_mut().find(|one| one.core() == to)?;
        let own = self.own.core.node;
        let rooms =
            (self.format_level >= FormatLevel::CONFIRMATIONS).then_some(&self.confirmations.rooms);
        let (copies, keys) = (&mut self.copies, &mut self.keys);
        let polled = source.poll_messages(own, copies, &self.log, keys, rooms, sink);
        self.counts.divergent_keys += polled.divergent;
        Some(Header {
            epoch: self.epoch,
            from: self.own,
            to: source.from,
            session: source.session,
            number: polled.number?,
            group: source.group(),
        })
    }

    /// The connection from a primary's core is gone.
    pub fn handle_source_closed(&mut self, from: RemoteCore, store: &mut dyn Store) {
        if let Some(source) = self.sources.iter_mut().find(|one| one.core() == from) {
            match self.is_whole {
                // The other cores go on with their parts of the cuts that have arrived.
                true => source.request_session(),
                false => source.close(store),
            }
        }
    }

    /// Lets the answers of all copies be sent.
    pub(super) fn queue_answers(&mut self) {
        let answering = self.copies.iter().filter(|copy| copy.has_answer());
        let ranges: RangeSet = answering.map(|copy| copy.range).collect();
        for source in &mut self.sources {
            source.queue_answers(&ranges);
        }
    }
}
