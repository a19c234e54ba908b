//! A small primary without room for a returning node's keys leaves its ranges to larger members, and joins again.
//!
//! Its successors have older copies, so they execute no command until its writes are merged into these, as far as they fit.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use fulmar_cluster::datagram::DatagramKind;
use fulmar_cluster::replication::Unsaved;
use fulmar_cluster::{NodeId, Time, Topology};

use super::{CHECK_MS, Control};

/// A merge that finds no room is repeated every second. If that lasts this long, the node is full.
const REFUSING_MS: u64 = 3_000;
/// If stepping down has not helped, all members may lack memory. So this pause doubles each time, up to about ten minutes.
const PAUSE_MS: u64 = 10_000;
const DOUBLINGS_MAX: u32 = 6;
/// Successors go on without the writes of a node that is silent for this long,
const SILENT_MS: u64 = 3_000;
/// or whose merges have made no progress for this long.
const STUCK_MS: u64 = 30_000;
/// The same if all its merges wait for room, which only clients can still make.
const FULL_MS: u64 = 1_500;

/// This node's step-down, and those of others.
#[derive(Default)]
pub(super) struct StepDowns {
    refusals: Refusals,
    /// When its own was last announced, while that lasts.
    announced_at: Option<Time>,
    /// How many keys were unmerged when its own began.
    unmerged_before: u64,
    /// When each of the others' was.
    heard_at: BTreeMap<NodeId, Time>,
    /// This node has got ranges during these.
    pub(super) is_successor: bool,
}

/// The merges for which this node had no room.
#[derive(Default)]
struct Refusals {
    count: u64,
    /// The first and the last of the latest series.
    first_at: Time,
    last_at: Time,
    may_step_down_at: Time,
    doublings_count: u32,
}

impl StepDowns {
    pub(super) fn are_under_way(&self) -> bool {
        self.announced_at.is_some() || !self.heard_at.is_empty()
    }
}

impl Control<'_> {
    pub(super) fn follow_step_downs(&mut self, now: Time) {
        self.step_down_if_too_small(now);
        self.announce_step_down(now);
        let all = &mut self.step_downs;
        all.heard_at.retain(|_, at| now.ms_since(*at) < SILENT_MS);
        self.shared
            .has_step_down
            .store(all.are_under_way(), Ordering::Relaxed);
        if all.heard_at.is_empty() && std::mem::take(&mut all.is_successor) {
            // Its only replica may be the small node, which has no room for these writes any more.
            _ = self.process.snapshots.request();
        }
    }

    /// A large node that returns can't take over before its keys are merged, and a small primary may have no room for them.
    fn step_down_if_too_small(&mut self, now: Time) {
        let (refusals, count) = (
            &mut self.step_downs.refusals,
            self.process.total(|counters| &counters.refused_merges),
        );
        if std::mem::replace(&mut refusals.count, count) == count {
            return;
        }
        if now.ms_since(std::mem::replace(&mut refusals.last_at, now)) >= REFUSING_MS {
            refusals.first_at = now;
        }
        let is_small = self.installed.as_ref().is_some_and(|topology| {
            let own = topology.member(self.shared.own);
            own.is_some_and(|own| {
                topology
                    .members()
                    .iter()
                    .any(|other| own.is_smaller_than(other))
            })
        });
        if is_small
            && self.leaving_since.is_none()
            && now.ms_since(refusals.first_at) >= REFUSING_MS
            && now >= refusals.may_step_down_at
        {
            tracing::warn!(
                "this node has no room for the keys that a rejoining node brings back, so it leaves its ranges to members with more memory"
            );
            refusals.may_step_down_at = now.plus_ms(PAUSE_MS << refusals.doublings_count);
            refusals.doublings_count = DOUBLINGS_MAX.min(refusals.doublings_count + 1);
            self.coordinator.step_down(now);
            self.step_downs.unmerged_before =
                self.process.total(|counters| &counters.unmerged_keys);
            (self.step_downs.announced_at, self.merges.1) = (Some(Time(0)), now);
            self.shared.is_stepping_down.store(true, Ordering::Relaxed);
        }
    }

    fn announce_step_down(&mut self, now: Time) {
        if self
            .step_downs
            .announced_at
            .is_none_or(|at| now.ms_since(at) < CHECK_MS)
        {
            return;
        }
        let own = self.shared.own;
        let is_back = self.coordinator.stepping_down_ms(now).is_none()
            && self
                .newest
                .as_ref()
                .is_some_and(|one| one.member(own).is_some())
            && !self.has_work();
        let is_merged = is_back && self.process.merges_count() == 0;
        if is_merged && self.is_leave_due {
            // The drain that waits for this has counted the ranges as lost when they were given up. Only their unmerged keys are.
            self.admin_status.given_up = Unsaved::default();
            self.admin_status.unmerged_before = Some(self.step_downs.unmerged_before);
            self.shared.admin.publish_status(self.admin_status.clone());
        }
        let without_room_count = self.process.total(|counters| &counters.merges_without_room);
        let is_full = is_back && without_room_count == self.process.merges_count();
        let idle_ms_max = if is_full { FULL_MS } else { STUCK_MS };
        let goes_on = !is_merged && self.merges_idle_ms(now) < idle_ms_max;
        self.step_downs.announced_at = goes_on.then_some(now);
        self.shared
            .is_stepping_down
            .store(goes_on, Ordering::Relaxed);
        let payload = [&own.0.to_le_bytes()[..], &[goes_on.into()]].concat();
        self.send_to_members(DatagramKind::StepDown, &payload);
    }

    /// Handles another node's announcement.
    pub(super) fn handle_step_down(&mut self, payload: &[u8], now: Time) {
        let Some((id, &[goes_on])) = payload.split_first_chunk() else {
            return;
        };
        let (node, heard_at) = (
            NodeId(u64::from_le_bytes(*id)),
            &mut self.step_downs.heard_at,
        );
        let is_known = heard_at.remove(&node).is_some()
            || self
                .newest
                .as_ref()
                .is_some_and(|one| one.member(node).is_some());
        if is_known && goes_on == 1 {
            heard_at.insert(node, now);
        }
        self.has_input = true;
    }

    /// To be called before `next` becomes the newest topology.
    pub(super) fn note_succession(&mut self, next: &Topology) {
        let own = self.shared.own;
        if let Some(before) = self
            .newest
            .as_ref()
            .filter(|_| !self.step_downs.heard_at.is_empty())
        {
            self.step_downs.is_successor |= next.ranges().any(|(range, copies)| {
                copies.primary == own && before.copies(range).primary != own
            });
        }
    }
}
