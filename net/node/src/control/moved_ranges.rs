//! A node with regular snapshots keeps a range that has moved away until one of its holders has saved it.
//!
//! Otherwise its next snapshot could replace the only file with that range, and a power cut would lose it.

use fulmar_cluster::coordinator::timing::REPEAT_MS;
use fulmar_cluster::datagram::DatagramKind;
use fulmar_cluster::{FormatLevel, Range, RangeSet, Time, Topology};

use super::Control;
use crate::cluster::board::Work;
use crate::locks::lock;

/// So long after the last move the memory is freed in any case, and the file is kept instead.
const KEPT_MS_MAX: u64 = 30 * 60_000;

#[derive(Default)]
pub(super) struct MovedRanges {
    pub(super) kept: RangeSet,
    moved_at: Time,
    was_member: bool,
    /// Another node waits to hear what this one has saved.
    is_asked: bool,
    announces_at: Time,
}

impl Control<'_> {
    /// To be called before a topology is installed.
    pub(super) fn keep_moved_ranges(&mut self, next: &Topology, now: Time) {
        let (own, snapshots) = (self.shared.own, &self.process.snapshots);
        let is_member =
            |one: &Topology| one.branch().is_none() && one.is_life_of(own, self.shared.incarnation);
        let is_regular =
            next.format_level() >= FormatLevel::MERGES && snapshots.every_seconds() > 0;
        let mut kept = RangeSet::EMPTY;
        if let Some(before) = &self.newest
            && is_member(before)
            && is_member(next)
            && next.epoch() == before.epoch().next()
            && is_regular
        {
            // After the death of its primary, a copy is offered for a merge instead.
            let has_moved = |&range: &Range| {
                (self.moved.kept.contains(range) || before.copies(range).is_complete_at(own))
                    && next.copies(range).nodes().all(|node| node != own)
                    && before.has_same_start(next, before.copies(range).primary)
            };
            kept = snapshots.saved_ranges().iter().filter(has_moved).collect();
        }
        // A node that has restarted must give such copies up, so only its file has them.
        if is_regular
            && is_member(next)
            && !std::mem::replace(&mut self.moved.was_member, true)
            && next.replicas_wanted() == 0
        {
            let orphans = snapshots
                .saved_ranges()
                .iter()
                .filter(|&range| next.copies(range).primary != own)
                .collect();
            lock(&snapshots.state).orphans = orphans;
        }
        if kept != self.moved.kept {
            (self.moved.kept, self.moved.moved_at) = (kept.clone(), now);
            self.begin(Work::KeepMoved(Box::new(kept)), now);
        }
    }

    /// To be called once a tick.
    pub(crate) fn announce_saved_ranges(&mut self, now: Time) {
        let (snapshots, keeps) = (&self.process.snapshots, !self.moved.kept.is_empty());
        let asks = keeps || !lock(&snapshots.state).orphans.is_empty();
        if now < self.moved.announces_at || !(std::mem::take(&mut self.moved.is_asked) || asks) {
            return;
        }
        self.moved.announces_at = now.plus_ms(REPEAT_MS / 2);
        if let Some(topology) = &self.newest {
            // It is of no use to wait for a node without regular snapshots.
            let (saved, will_save) = (snapshots.saved_ranges(), snapshots.every_seconds() > 0);
            let ranges: RangeSet = Range::all()
                .filter(|&range| topology.copies(range).is_complete_at(self.shared.own))
                .filter(|&range| saved.contains(range) || !will_save)
                .collect();
            self.forget_orphans(&ranges);
            let payload = [vec![u8::from(asks)], ranges.encode()].concat();
            self.tell_all(DatagramKind::SavedRanges, &payload, now);
        }
        if keeps && now.ms_since(self.moved.moved_at) >= KEPT_MS_MAX {
            snapshots.keep_file(&*self.process.host);
            self.drop_moved(self.moved.kept.clone(), now);
        }
    }

    pub(super) fn handle_saved_ranges(&mut self, payload: &[u8], now: Time) {
        if let [asks, ranges @ ..] = payload
            && let Some(ranges) = RangeSet::decode(ranges)
        {
            self.moved.is_asked |= *asks != 0;
            self.forget_orphans(&ranges);
            self.drop_moved(ranges, now);
        }
    }

    fn forget_orphans(&self, saved: &RangeSet) {
        let orphans = &mut lock(&self.process.snapshots.state).orphans;
        saved.iter().for_each(|range| orphans.remove(range));
    }

    fn drop_moved(&mut self, ranges: RangeSet, now: Time) {
        if self.moved.kept.intersects(&ranges) {
            ranges
                .iter()
                .for_each(|range| self.moved.kept.remove(range));
            self.begin(Work::DropMoved(Box::new(ranges)), now);
            self.has_input = true;
        }
    }
}
