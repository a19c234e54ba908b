//! Raising the format level. Each member's heartbeats say which one it agrees to.

use super::Coordinator;
use super::timing::RELAYED_COUNT;
use crate::{FormatLevel, NodeId, Topology};

impl Coordinator {
    /// A level above that of `topology` to which all its members agree.
    pub(super) fn higher_format_level(&self, topology: &Topology) -> Option<FormatLevel> {
        let own = self.config.format_level;
        if own <= topology.format_level() {
            return None;
        }
        let offered = |id| {
            self.liveness
                .get(id)
                .map_or(0, |contact| contact.format_level)
        };
        let lowest = self.others().map(offered).fold(own.number(), u8::min);
        FormatLevel::new(lowest).filter(|&level| level > topology.format_level())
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
