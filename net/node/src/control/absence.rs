//! A node that saves its last snapshot or loads one says so, and the members wait for it instead of rebuilding its copies.

use bytes::Buf;
use fulmar_cluster::coordinator::timing::REPEAT_MS;
use fulmar_cluster::datagram::DatagramKind;
use fulmar_cluster::{FormatLevel, Incarnation, NodeId, Time};

use super::Control;
use crate::snapshots::watchdog::STALL_MS;

#[derive(Default)]
pub(super) struct Absence {
    /// The bytes that are read or written, and since when.
    progress: Option<(u64, Time)>,
    announces_at: Time,
}

impl Control<'_> {
    /// Whether the node is leaving with a snapshot or loading one, and has not stalled.
    pub(crate) fn is_absent(&self, now: Time) -> bool {
        self.has_snapshot_ahead()
            && self
                .absence
                .progress
                .is_some_and(|(_, since)| now.ms_since(since) < STALL_MS)
    }

    fn has_snapshot_ahead(&self) -> bool {
        let snapshots = &self.process.snapshots;
        match snapshots.is_loading() {
            true => !self.process.is_stopping(),
            false => self.leaving_since.is_some() && snapshots.will_save(),
        }
    }

    /// To be called once a tick, and when the node begins to leave.
    pub(crate) fn announce_absence(&mut self, now: Time) {
        if now < self.absence.announces_at || !self.has_snapshot_ahead() {
            return;
        }
        self.absence.announces_at = now.plus_ms(REPEAT_MS / 2);
        let bytes = self.process.snapshots.progress_bytes();
        // A drain has its own limit.
        if self
            .absence
            .progress
            .is_none_or(|(before, _)| before != bytes)
            || self.leaving_since.is_some() && !self.process.is_stopping()
        {
            self.absence.progress = Some((bytes, now));
        }
        if let Some(topology) = self.coordinator.decided()
            && topology.format_level() >= FormatLevel::ABSENCES
            && self.is_absent(now)
        {
            let payload = [self.shared.own.0, self.shared.incarnation.0]
                .map(u64::to_le_bytes)
                .concat();
            self.tell_all(DatagramKind::Absence, &payload, now);
        }
    }

    pub(super) fn handle_absence(&mut self, mut payload: &[u8], now: Time) {
        if let (Ok(node), Ok(start)) = (payload.try_get_u64_le(), payload.try_get_u64_le())
            && node != self.shared.own.0
        {
            self.coordinator
                .handle_absence(now, (NodeId(node), Incarnation(start)));
        }
    }
}
