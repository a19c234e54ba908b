//! Raising the format level. Each member's heartbeats say which one it agrees to.

use super::Coordinator;
use super::timing::{OLDER_MEMBER_MS, RELAYED_COUNT};
use crate::{FormatLevel, NodeId, Time, Topology};

impl Coordinator {
    /// A level above that of `topology` to which all its members agree.
    pub(super) fn higher_format_level(&self, topology: &Topology) -> Option<FormatLevel> {
        let own = self.config.format_level;
        let may_return = |(&id, &since): (&NodeId, &Time)| {
            topology.member(id).is_none() && self.now.ms_since(since) < OLDER_MEMBER_MS
        };
        if own <= topology.format_level() || self.absent_older.iter().any(may_return) {
            return None;
        }
        let offered = self.others().map(|id| self.offered_format_level(id));
        FormatLevel::new(offered.fold(own.number(), u8::min))
            .filter(|&level| level > topology.format_level())
    }

    /// A member is removed. If it kept the level down, it may be restarting, and a higher level would lock it out.
    pub(super) fn hold_format_level_for(&mut self, id: NodeId) {
        let now = self.now;
        (self.absent_older)
            .retain(|&other, &mut since| other != id && now.ms_since(since) < OLDER_MEMBER_MS);
        if self.offered_format_level(id) < self.config.format_level.number() {
            self.absent_older.insert(id, now);
        }
    }

    fn offered_format_level(&self, id: NodeId) -> u8 {
        self.liveness
            .get(id)
            .map_or(0, |contact| contact.format_level)
    }

    /// In a large cluster, asks a few of the members whose heartbeats have only been relayed so far.
    pub(super) fn ask_for_format_levels(&mut self, topology: &Topology) {
        let could_rise = self.config.format_level > topology.format_level();
        if !could_rise || !self.is_large(topology) || !self.is_senior(topology) {
            return;
        }
        let is_unknown = |&id: &NodeId| self.liveness.get(id).is_some_and(|one| one.nonce == 0);
        let unknown: Vec<NodeId> = self
            .others()
            .filter(is_unknown)
            .take(RELAYED_COUNT)
            .collect();
        for id in unknown {
            self.send_heartbeat(id, true);
        }
    }
}
