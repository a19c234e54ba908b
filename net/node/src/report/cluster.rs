//! The cluster as text: CLUSTER INFO, and the sections of INFO about it.

use std::fmt::{self, Write};

use fulmar_cluster::{Copies, SLOTS_COUNT, SLOTS_PER_RANGE};

use super::facts::NodeStats;
use crate::cluster::map::view::{ClusterView, Holders};

impl ClusterView {
    /// The text of CLUSTER INFO.
    pub(crate) fn write_info(&self, out: &mut String) -> fmt::Result {
        let is_served = |holders: &&Holders| self.members[usize::from(holders.primary)].is_heard();
        let ranges_ok = self.holders.iter().filter(is_served).count();
        let slots_ok = ranges_ok * usize::from(SLOTS_PER_RANGE);
        let slots_silent = usize::from(SLOTS_COUNT) - slots_ok;
        let primaries = self.slots_by_primary();
        let size = primaries.values().filter(|slots| !slots.is_empty()).count();
        let is_ok = self.status.is_serving && !self.status.refuses_writes;
        let state = if is_ok { "ok" } else { "fail" };
        write!(out, "cluster_state:{state}\r\n")?;
        write!(out, "cluster_slots_assigned:{SLOTS_COUNT}\r\n")?;
        write!(out, "cluster_slots_ok:{slots_ok}\r\n")?;
        write!(out, "cluster_slots_pfail:{slots_silent}\r\n")?;
        write!(out, "cluster_slots_fail:0\r\n")?;
        write!(out, "cluster_known_nodes:{}\r\n", primaries.len())?;
        write!(out, "cluster_size:{size}\r\n")?;
        write!(out, "cluster_current_epoch:{}\r\n", self.topology.epoch().0)?;
        self.write_own_state(out)
    }

    /// Writes when this node last became a primary, and whether it acts without a quorum, so that its view of the cluster may become void.
    fn write_own_state(&self, out: &mut String) -> fmt::Result {
        let own_epoch = self.config_epoch(self.own);
        write!(out, "cluster_my_epoch:{}\r\n", own_epoch.0)?;
        let is_provisional = u8::from(self.status.is_provisional);
        write!(out, "cluster_provisional:{is_provisional}\r\n")
    }

    /// Writes the fields of INFO's section on the cluster that follow `cluster_enabled`.
    pub(crate) fn write_section(&self, stats: &NodeStats, out: &mut String) -> fmt::Result {
        let copies = || self.topology.ranges().map(|(_, copies)| copies);
        let is_replica = |copies: &&Copies| copies.replicas.contains(&self.own);
        let primaries = copies().filter(|copies| copies.primary == self.own).count();
        let heard = self
            .members
            .iter()
            .filter(|member| member.is_heard())
            .count();
        write!(out, "cluster_id:{}\r\n", self.topology.cluster())?;
        write!(out, "cluster_node_id:{}\r\n", self.own)?;
        write!(out, "cluster_epoch:{}\r\n", self.topology.epoch().0)?;
        write!(out, "cluster_layout:{}\r\n", self.topology.layout())?;
        write!(out, "cluster_ready:{}\r\n", u8::from(self.status.is_ready))?;
        self.write_own_state(out)?;
        write!(out, "cluster_members:{}\r\n", self.members.len())?;
        write!(out, "cluster_members_heard:{heard}\r\n")?;
        write!(out, "cluster_ranges_primary:{primaries}\r\n")?;
        let replicas = copies().filter(is_replica).count();
        write!(out, "cluster_ranges_replica:{replicas}\r\n")?;
        write!(
            out,
            "cluster_replica_port:{}\r\n",
            self.own_view.ports().replica
        )?;
        write!(out, "cluster_port:{}\r\n", self.own_view.ports().cluster)?;
        let counts = &stats.cluster;
        let counted = [
            ("forwards_sent", counts.forwards_sent),
            ("forwards_retried", counts.forwards_retried),
            ("forwards_failed", counts.forwards_failed),
            ("hot_copies", counts.hot_copies),
            ("hot_copy_reads", counts.hot_copy_reads),
            ("elections", counts.elections),
            ("lost_ranges", counts.lost_ranges),
            ("writes_given_up", counts.writes_given_up),
            ("divergences", counts.divergences),
            ("abandoned_decisions", counts.abandoned_decisions),
            ("aborted_hand_overs", counts.aborted_hand_overs),
        ];
        counted
            .iter()
            .try_for_each(|(name, count)| write!(out, "cluster_{name}:{count}\r\n"))
    }
}
