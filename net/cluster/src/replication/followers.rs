//! A core as the primary of ranges: its followers, what they are sent, and what they have acknowledged.

use super::sender::{FollowerSender, SendContext};
use super::{Address, Control, EntrySink, Header, RemoteCore, Replication, Store, Write};
use crate::{Epoch, FormatLevel, Time};

impl Replication {
    /// The cores that follow ranges of this core. The caller opens connections to them.
    pub fn followers(&self) -> impl Iterator<Item = Address> + '_ {
        self.senders.iter().map(|sender| sender.to)
    }

    /// Whether one of them has said that it has flash.
    pub fn has_follower_with_flash(&self) -> bool {
        self.senders.iter().any(|sender| sender.has_flash)
    }

    /// A connection to a follower's core is open, so a session begins. False if by the topology that core, in
    /// this start of its node, follows nothing here.
    pub fn handle_connected(&mut self, to: Address) -> bool {
        let Some(sender) = self.senders.iter_mut().find(|sender| sender.to == to) else {
            return false;
        };
        self.last_session += 1;
        sender.begin_session(self.last_session);
        true
    }

    /// Whether a session with a follower's core is open. It ends when a topology names another start of the
    /// follower's node. Then the caller should open a new connection.
    pub fn is_connected(&self, to: Address) -> bool {
        let mut senders = self.senders.iter();
        senders.any(|sender| sender.to == to && sender.is_connected)
    }

    /// The connection to a follower's core is gone.
    pub fn handle_disconnected(&mut self, to: RemoteCore) {
        if let Some(sender) = self.senders.iter_mut().find(|sender| sender.core() == to) {
            sender.end_session();
        }
    }

    /// Makes the next batch for a follower's core; `None` if there is nothing to send, or too much is not
    /// acknowledged. The entries go to `sink`, and the header is returned.
    pub fn poll_batch(
        &mut self,
        to: RemoteCore,
        store: &dyn Store,
        now: Time,
        sink: &mut dyn EntrySink,
    ) -> Option<Header> {
        self.check_sync_permit();
        let is_for_cut = self.is_sole_primary();
        let sender = self.senders.iter_mut().find(|sender| sender.core() == to)?;
        let context = SendContext {
            copies: &self.copies,
            log: &self.log,
            touches: &self.touches,
            store,
            has_old_values: store.has_old_values(),
            has_values_on_flash: store.has_values_on_flash(),
            has_unlogged: store.has_unlogged(),
            has_ages: store.has_ages() && self.format_level >= FormatLevel::RECENCY,
            is_for_cut,
            limits: &self.limits,
            format_level: self.format_level,
            now,
        };
        let syncs = self.sync_permit.last;
        let (number, has_hold) =
            sender.poll(&context, &mut self.sync_permit, &mut self.keys, sink)?;
        self.counts.full_syncs += self.sync_permit.last - syncs;
        Some(Header {
            epoch: self.epoch,
            from: self.own,
            to: sender.to,
            session: sender.session,
            number,
            group: has_hold.into(),
        })
    }

    /// Whether long values are waiting for a follower, or are on their way.
    #[inline]
    pub fn has_transfers(&self) -> bool {
        self.senders.iter().any(FollowerSender::has_transfers)
    }

    /// A command is about to replace or delete a key. If its value is being sent, that is pinned until it has arrived.
    pub fn pin_if_sending(&mut self, key: &[u8], store: &mut dyn Store) {
        for sender in &mut self.senders {
            sender.pin_if_sending(key, self.log.head(), store);
        }
    }

    /// Messages of a follower's core arrived. If this returns true, pass each to
    /// [`handle_control`](Self::handle_control). Else drop them: they are repeated or of an earlier session.
    pub fn begin_control(&mut self, header: &Header, now: Time) -> bool {
        (self.hearing, self.heard_epoch) = (None, header.epoch);
        if header.to != self.own {
            return false;
        }
        let position = self
            .senders
            .iter()
            .position(|sender| sender.to == header.from);
        let Some(position) = position else {
            return false;
        };
        if self.senders[position].hear(header, now) {
            (self.hearing, self.confirmations.has_news) = (Some(position), true);
        }
        self.hearing.is_some()
    }

    /// Handles one of the messages that [`begin_control`](Self::begin_control) accepted. Those behind a reset
    /// are ignored, since it ends the session.
    pub fn handle_control(&mut self, control: &Control<'_>) {
        let Some(position) = self.hearing else {
            return;
        };
        let sender = &mut self.senders[position];
        if matches!(control, Control::Refuse { .. }) && self.heard_epoch < self.epoch {
            // The refusal is older than the present topology.
            return;
        }
        if *control == Control::Reset {
            self.hearing = None;
            self.last_session += 1;
            sender.begin_session(self.last_session);
        } else {
            sender.handle(control, self.heard_epoch, &self.copies, &self.log);
        }
    }

    /// When a full sync that pauses to keep its pace goes on; `None` if none does.
    pub fn sync_resumes_at(&self) -> Option<Time> {
        self.sync_permit.resumes_at()
    }

    /// Sets how many bytes a second of full syncs this core sends, and how many it takes from all primaries together. O(ranges).
    pub fn set_sync_rate(&mut self, rate: u64) {
        // Earlier releases can't say when it is too much.
        if self.format_level >= FormatLevel::RECENCY {
            self.limits.sync_bytes_per_second = rate;
            let count = self
                .copies
                .iter()
                .filter(|copy| copy.is_filling())
                .count()
                .max(1);
            for source in &mut self.sources {
                source.new_sync_rate = Some(rate / count as u64);
            }
        }
    }

    /// A sum that grows while its full syncs make progress.
    pub fn sync_progress(&self) -> u64 {
        self.sync_permit.progress
    }

    /// Takes the permit away from a sync that has ended.
    pub(super) fn check_sync_permit(&mut self) {
        let Some((core, range)) = self.sync_permit.holder else {
            return;
        };
        let place = self.copies.place(range).expect("it is at home here");
        let sender = self.senders.iter().find(|sender| sender.core() == core);
        if !sender.is_some_and(|sender| sender.is_connected && sender.is_syncing(place)) {
            self.sync_permit.holder = None;
        }
    }

    /// The followers that have confirmed, under the present topology, a complete copy with this write, and
    /// the epoch in which each last did so. None if the term is over, and none in a branch, which may become
    /// void.
    pub fn acknowledgers(&self, write: Write) -> impl Iterator<Item = (Address, Epoch)> {
        let place = self.copies.place(write.range).filter(|&place| {
            let copy = self.copies.at(place);
            copy.is_primary() && copy.term == write.term && copy.branch.is_none()
        });
        self.senders.iter().filter_map(move |sender| {
            let followed = sender.of_place(place?)?;
            let counts = followed.term == write.term && followed.has(write.seq, self.epoch);
            counts.then_some((sender.to, followed.said))
        })
    }

    /// The number of [`acknowledgers`](Self::acknowledgers).
    pub fn acknowledged_by(&self, write: Write) -> usize {
        self.acknowledgers(write).count()
    }
}
