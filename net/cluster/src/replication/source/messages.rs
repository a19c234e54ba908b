//! The messages of a follower's core to its primary's.

use arrayvec::ArrayVec;

use super::Source;
use crate::replication::copies::Copies;
use crate::replication::copy::{Answer, RangeCopy};
use crate::replication::key_set::KeySet;
use crate::replication::limits::ACK_POSITIONS_MAX;
use crate::replication::{
    Control, ControlSink, CopyPosition, Log, Role, Room, ShareRooms, WriteKind,
};
use crate::{NodeId, Range, RangeSet};

/// The most syncs that one group of messages pauses, and the most that it resumes.
const PAUSES_MAX: usize = 64;

/// The result of polling for messages.
pub(in crate::replication) struct Polled {
    /// The number that all messages acknowledge; `None` if there are none.
    pub(in crate::replication) number: Option<u64>,
    /// How many of the requested keys this node wrote as their primary: its divergent writes.
    pub(in crate::replication) divergent: u64,
}

/// Counts the messages that it passes on.
struct Counting<'a> {
    sink: &'a mut dyn ControlSink,
    count: usize,
}

impl ControlSink for Counting<'_> {
    fn control(&mut self, control: &Control<'_>) {
        self.sink.control(control);
        self.count += 1;
    }
}

impl Source {
    /// Notes that a copy may have an answer to send.
    pub(in crate::replication) fn queue_answer(&mut self, range: Range) {
        self.answers.insert(range);
    }

    /// A copy has handled an offer.
    pub(in crate::replication) fn note_offered(&mut self, copy: &RangeCopy) {
        self.needs_pass |= copy.waits_for_pass();
        self.queue_answer(copy.range);
    }

    /// Queues the answers of all of these copies that follow this primary's core.
    pub(in crate::replication) fn queue_answers(&mut self, ranges: &RangeSet) {
        self.answers.insert_all(ranges);
    }

    /// Sends all messages that are due.
    pub(in crate::replication) fn poll_messages(
        &mut self,
        own: NodeId,
        copies: &mut Copies,
        log: &Log,
        keys: &mut KeySet,
        rooms: Option<&ShareRooms>,
        sink: &mut dyn ControlSink,
    ) -> Polled {
        let mut polled = Polled {
            number: None,
            divergent: 0,
        };
        let mut sink = Counting { sink, count: 0 };
        if std::mem::take(&mut self.is_reset_due) {
            sink.control(&Control::Reset);
            if !self.is_open {
                self.group += 1;
                polled.number = Some(self.number);
            }
        }
        if !self.is_open {
            return polled;
        }
        for (range, term) in self.refusals.drain(..) {
            sink.control(&Control::Refuse { range, term });
        }
        self.missing.ask(&mut sink);
        self.pause_and_resume_syncs(copies, &mut sink);
        polled.divergent = self.continue_rewinding(own, copies, log, keys, &mut sink);
        if !self.answers.is_empty() {
            self.send_answers(copies, &mut sink);
        }
        if let Some(rooms) = rooms {
            self.tell_rooms(*rooms, copies, &mut sink);
        }
        if sink.count == 0 && self.acked_number < self.number {
            sink.control(&Control::Ack { positions: &[] });
        }
        if sink.count > 0 {
            if let Some(rate) = self.new_sync_rate.take() {
                sink.control(&Control::SyncRate(rate));
            }
            if self.has_flash && !std::mem::replace(&mut self.is_flash_told, true) {
                sink.control(&Control::HasFlash);
            }
            self.acked_number = self.number;
            self.group += 1;
            polled.number = Some(self.number);
        }
        polled
    }

    /// Replies that need confirmation wait for each copy that may become complete. So a learner without room promises not to.
    fn pause_and_resume_syncs(&mut self, copies: &Copies, sink: &mut Counting<'_>) {
        let from = self.from;
        let filled = |range| {
            (copies.get(range)).filter(|copy| copy.source() == Some(from) && copy.is_filling())
        };
        if self.has_confirmed_shares && !self.unended_syncs.is_empty() && self.missing.lacks_room()
        {
            let unended = self.unended_syncs.clone();
            let learners =
                (unended.iter().filter_map(filled)).filter(|copy| copy.role() == Role::Learner);
            for &RangeCopy { range, term, .. } in learners.take(PAUSES_MAX) {
                self.unended_syncs.remove(range);
                self.paused_syncs.insert(range);
                sink.control(&Control::SyncPaused { range, term });
            }
        }
        if !self.paused_syncs.is_empty() {
            let (paused, waiting) = (self.paused_syncs.clone(), self.missing.ranges());
            for range in paused
                .iter()
                .filter(|&range| !waiting.contains(range))
                .take(PAUSES_MAX)
            {
                self.paused_syncs.remove(range);
                if let Some(&RangeCopy { term, .. }) = filled(range) {
                    sink.control(&Control::SyncResumed { range, term });
                }
            }
        }
    }

    fn tell_rooms(&mut self, mut rooms: ShareRooms, copies: &Copies, sink: &mut Counting<'_>) {
        // Memory that was freed for a new version of some data is no room for more. Workers may have to free the rest.
        if let Some(told) = self.told_rooms.filter(|told| *told != rooms)
            && copies.has_partial_replicas()
        {
            for (room, told) in rooms.iter_mut().zip(told) {
                *room = told.max(Room::new(WriteKind::Moving, 0)).min(*room);
            }
        }
        if self.told_rooms.replace(rooms) != Some(rooms) {
            sink.control(&Control::Rooms(&rooms));
        }
    }

    fn send_answers(&mut self, copies: &mut Copies, sink: &mut Counting<'_>) {
        let mut positions = ArrayVec::<CopyPosition, ACK_POSITIONS_MAX>::new();
        let own = self.from;
        for range in std::mem::take(&mut self.answers).iter() {
            let copy = copies.get_mut(range);
            let Some(copy) = copy.filter(|copy| copy.source() == Some(own)) else {
                continue;
            };
            if positions.is_full() {
                self.answers.insert(range);
                continue;
            }
            match copy.take_answer() {
                Some(Answer::Start(from)) => {
                    let term = copy.term;
                    sink.control(&Control::Start { range, term, from });
                }
                Some(Answer::Ack) => positions.extend(copy.position()),
                None => {}
            }
        }
        if !positions.is_empty() {
            let positions = &positions;
            sink.control(&Control::Ack { positions });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ACK_POSITIONS_MAX, Control, ControlSink, Copies, KeySet, Log, Source};
    use crate::replication::copy::{Assignment, State};
    use crate::replication::{Address, Fork, History, PrimaryTerm, RemoteCore};
    use crate::{Epoch, HomeTable, Incarnation, NodeId, Range, Seq, ShardIndex};

    #[derive(Default)]
    struct Acknowledged(Vec<Range>);

    impl ControlSink for Acknowledged {
        fn control(&mut self, control: &Control<'_>) {
            let Control::Ack { positions } = control else {
                panic!("{control:?}");
            };
            self.0.extend(positions.iter().map(|one| one.range));
        }
    }

    #[test]
    fn what_has_no_room_is_told_the_next_time() {
        let from = Address {
            core: RemoteCore {
                node: NodeId(1),
                core: ShardIndex(0),
            },
            incarnation: Incarnation(1),
        };
        let primary_term = PrimaryTerm {
            term: Epoch(3),
            primary: NodeId(1),
            incarnation: Incarnation(1),
            number: 1,
        };
        let fork = Fork {
            primary_term,
            seq: Seq(0),
            start: Seq(0),
            is_branch: false,
        };
        let mut copies = Copies::new(&HomeTable::even(1), ShardIndex(0));
        let mut source = Source::new(from);
        source.is_open = true;
        let ranges: Vec<Range> = Range::all().take(ACK_POSITIONS_MAX + 7).collect();
        for &range in &ranges {
            let copy = copies.get_mut(range).expect("all are at home here");
            copy.assignment = Assignment::Replica { source: from };
            copy.state = State::Following { has_answer: true };
            copy.history = History::new(&[fork]);
            source.queue_answer(range);
        }
        let (log, mut keys) = (Log::new(1 << 20, 60_000), KeySet::new());
        let mut acknowledged = Acknowledged::default();
        for count in [ACK_POSITIONS_MAX, ranges.len(), ranges.len()] {
            source.poll_messages(
                NodeId(2),
                &mut copies,
                &log,
                &mut keys,
                None,
                &mut acknowledged,
            );
            assert_eq!(acknowledged.0, ranges[..count]);
        }
    }
}
