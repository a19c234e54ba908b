//! What has happened to the keys and nodes of a case.

use std::ops::Range as Span;

use fulmar_cluster::{Range, Topology};

use super::period::Period;
use super::{Access, Timeline};
use crate::checkers::Case;
use crate::kernel::MS;
use crate::plan::FaultKind;
use crate::plan::REPLICA_LAG_MS_MAX;

/// Whether the time of one of these machines is not before `since`.
fn any_since(times: &[Option<u64>], machines: u16, since: u64) -> bool {
    times
        .iter()
        .enumerate()
        .any(|(machine, &at)| machines >> machine & 1 == 1 && at >= Some(since))
}

impl Timeline {
    /// Whether the layout was changed to `spread`, which ends the connections to whole replicas.
    pub(crate) fn was_spread_since(&self, since: u64) -> bool {
        self.periods_in(&(since..u64::MAX))
            .flat_map(|period| &period.faults)
            .any(|fault| matches!(fault, FaultKind::Layout(fulmar_cluster::Layout::Spread)))
    }

    fn periods_in(&self, span: &Span<u64>) -> impl Iterator<Item = &Period> {
        self.periods.iter().filter(|period| period.overlaps(span))
    }

    /// The topologies that some node may have used then.
    fn topologies_in(&self, span: &Span<u64>) -> impl Iterator<Item = &Topology> {
        let start = self
            .periods_in(span)
            .fold(span.start, |start, period| start.min(period.span.start));
        let first = self
            .topologies
            .iter()
            .rposition(|(at, one)| *at < start && one.branch().is_none())
            .unwrap_or(0);
        self.topologies[first..]
            .iter()
            .take_while(|(at, _)| *at <= span.end)
            .map(|(_, one)| &**one)
    }

    /// The machines that have had the primaries of its keys, or any copies.
    fn holders(&self, case: &Case, with_followers: bool) -> u16 {
        if case.keys.is_none() || !self.setup.is_cluster {
            return u16::MAX;
        }
        let (ranges, mut machines) = (case.ranges(), 0);
        for copies in self
            .topologies_in(&case.span)
            .flat_map(|one| ranges.iter().map(|&range| one.copies(range)))
        {
            let nodes = copies
                .nodes()
                .filter(|&node| with_followers || node == copies.primary);
            machines = nodes.fold(machines, |bits, node| bits | self.machine_of(node));
        }
        machines
    }

    /// Whether its keys have had a primary on another machine than its client's.
    pub(crate) fn was_elsewhere(&self, case: &Case) -> bool {
        self.holders(case, false) & !case.machines != 0
    }

    /// Whether a fault has struck its client's node, or a primary of its keys.
    pub(crate) fn was_struck(&self, case: &Case) -> bool {
        let machines = case.machines | self.holders(case, false);
        self.periods_in(&case.span)
            .any(|period| period.struck & machines != 0)
    }

    /// The same for any of their copies.
    pub(crate) fn was_copy_struck(&self, case: &Case) -> bool {
        let machines = case.machines | self.holders(case, true);
        self.periods_in(&case.span)
            .any(|period| period.struck & machines != 0)
    }

    /// Whether its client's node was joining or leaving.
    pub(crate) fn was_changing(&self, case: &Case) -> bool {
        self.periods_in(&case.span)
            .any(|period| period.changed & case.machines != 0)
    }

    /// Whether ranges were being moved.
    pub(crate) fn was_moving(&self, case: &Case) -> bool {
        self.setup.is_cluster
            && self
                .periods_in(&case.span)
                .any(|period| period.faults.iter().any(|one| one.moves_ranges()))
    }

    pub(crate) fn had_several_topologies(&self, case: &Case) -> bool {
        self.topologies_in(&case.span).nth(1).is_some()
    }

    /// Whether one of its own keys has had more than one primary.
    pub(crate) fn has_moved(&self, case: &Case) -> bool {
        self.was_moving(case)
            && case.ranges().into_iter().any(|range| {
                let mut terms = self
                    .topologies_in(&case.span)
                    .map(|one| one.copies(range).term);
                terms
                    .next()
                    .is_some_and(|first| terms.any(|term| term != first))
            })
    }

    /// Whether its client's node may have reached no primary of its keys for seconds. A reset, a planned stop, or one node that dies
    /// or stalls beside a replica is no such reason.
    pub(crate) fn was_unreachable(&self, case: &Case) -> bool {
        let is_bridged = |period: &Period| match period.faults[..] {
            [FaultKind::Reset { .. } | FaultKind::StopAll { .. }] => true,
            [FaultKind::Kill { node, .. } | FaultKind::Stall { node }] => {
                period.has_reserve && case.machines >> node & 1 == 0
            }
            _ => false,
        };
        self.was_struck(case) && !self.periods_in(&case.span).all(is_bridged)
    }

    /// Whether a wall clock was set, or set back, in that time.
    pub(crate) fn was_clock_set(&self, case: &Case) -> bool {
        self.periods_in(&case.span)
            .flat_map(|period| &period.faults)
            .any(|fault| matches!(fault, FaultKind::ClockJump { .. }))
    }

    /// Whether all nodes were being stopped.
    pub(crate) fn was_stopping(&self, case: &Case) -> bool {
        self.periods_in(&case.span).any(Period::is_planned_stop)
    }

    /// Whether its client's node, or one with a copy of its keys, was nearly full.
    pub(crate) fn was_full(&self, case: &Case) -> bool {
        self.full.us(
            case.machines | self.holders(case, true),
            &case.extended(1).span,
        ) > 0
    }

    /// Whether a primary of its keys had used up its reserve.
    pub(crate) fn lacked_reserve(&self, case: &Case) -> bool {
        self.without_reserve
            .us(self.holders(case, false), &case.extended(1).span)
            > 0
    }

    /// How long its client's node and those with its keys were busy, and as long again: slow clients rest, and replicas catch up.
    pub(crate) fn busy_us(&self, case: &Case) -> u64 {
        let with_rest = case.extended(case.span.end - case.span.start).span;
        2 * self
            .busy
            .us(case.machines | self.holders(case, true), &with_rest)
    }

    /// How long other clients' writes may have held up its link, since their replicas were busy.
    pub(crate) fn held_back_us(&self, case: &Case) -> u64 {
        match self.setup.replicas > 0 && self.was_elsewhere(case) {
            true => self.busy.us(u16::MAX, &case.span),
            false => 0,
        }
    }

    /// Whether its client's node, or one with a copy of its keys, ran a long script.
    pub(crate) fn had_long_script(&self, case: &Case) -> bool {
        self.scripting.us(
            case.machines | self.holders(case, true),
            &case.extended(1).span,
        ) > 0
    }

    /// How long a connection from its key's primary to its client's node was saturated.
    pub(crate) fn saturated_us(&self, case: &Case) -> u64 {
        self.saturated
            .iter()
            .filter(|&(to, _)| case.machines >> to & 1 == 1)
            .map(|(_, from)| from.us(self.holders(case, false), &case.span))
            .sum()
    }

    /// How long its client's node did not run.
    pub(crate) fn stalled_us(&self, case: &Case) -> u64 {
        self.stalled.us(case.machines, &case.span)
    }

    /// Whether a node has evicted one of its keys that has been their primary.
    pub(crate) fn was_evicted(&self, case: &Case) -> bool {
        self.was_evicted_at(case, false)
    }

    /// Whether a primary has, or `with_followers` any holder.
    pub(crate) fn was_evicted_at(&self, case: &Case, with_followers: bool) -> bool {
        let mut times =
            (case.keys.iter().flatten()).filter_map(|key| self.evicted_at.get(key.as_bytes()));
        // A late copy of any holder may have been merged.
        times.any(|times| {
            any_since(
                times,
                self.holders(case, with_followers || self.has_lost_copies(case)),
                case.span.start,
            )
        })
    }

    /// Whether one of its keys was dropped for a discarded write.
    pub(crate) fn was_invalidated(&self, case: &Case) -> bool {
        (case.keys.iter().flatten())
            .any(|key| self.invalidated_at.get(key.as_bytes()) >= Some(&case.span.start))
    }

    /// Whether a merge has begun to drop keys, and may not be over. A follower sweeps a range at once, ahead of its primary.
    pub(crate) fn is_invalidating(&self, case: &Case) -> bool {
        let last = self.invalidated_at.values().max();
        self.periods_in(&(case.span.end..case.span.end))
            .any(|period| last >= Some(&period.span.start))
    }

    /// Whether a node that was the primary of its keys then has ended since.
    pub(crate) fn has_primary_died(&self, case: &Case) -> bool {
        any_since(&self.stopped_at, self.holders(case, false), case.span.start)
    }

    /// Whether all nodes have ended since that at some time had the complete copies of one of its keys.
    pub(crate) fn have_all_copies_died(&self, case: &Case) -> bool {
        let has_died = |node| any_since(&self.stopped_at, self.machine_of(node), case.span.start);
        self.topologies_in(&case.span)
            .filter(|one| one.branch().is_none())
            .any(|topology| {
                let mut all = case
                    .ranges()
                    .into_iter()
                    .map(|range| topology.copies(range));
                all.any(|copies| {
                    has_died(copies.primary) && copies.replicas.iter().copied().all(has_died)
                })
            })
    }

    /// Whether at some time only one member could hold keys, or all others are leaving now.
    pub(crate) fn had_one_holder(&self, case: &Case) -> bool {
        let has_one = |topology: &Topology, leaving: u16| {
            let holders = topology.members().iter().filter(|member| {
                !member.is_vote_only() && self.machine_of(member.id) & leaving == 0
            });
            holders.count() < 2
        };
        self.topologies_in(&case.span).any(|one| has_one(one, 0))
            || (self.decided.as_ref()).is_some_and(|one| has_one(one, self.draining))
    }

    /// Whether its keys may come from an older copy, since the newer ones have died or are still cut off.
    pub(crate) fn may_be_rolled_back(&self, case: &Case) -> bool {
        match self.setup.is_cluster {
            true => self.has_lost_copies(case) && (self.has_primary_died(case) || !self.is_calm()),
            false => self.setup.restores_protected_keys() && self.has_failed_over(case),
        }
    }

    /// Whether a machine's node has had no copy in the layout `whole`.
    pub(crate) fn was_standby(&self, machine: usize, since: u64) -> bool {
        self.topologies_in(&(since..u64::MAX))
            .any(|one| self.names[machine].is_some_and(|node| one.is_standby(node)))
    }

    fn failovers(&self, range: Range) -> impl Iterator<Item = &Period> {
        self.periods
            .iter()
            .filter(move |period| period.failed_over.contains(range))
    }

    fn any_failover(&self, case: &Case, is_so: impl Fn(&Period) -> bool) -> bool {
        let mut periods = case
            .ranges()
            .into_iter()
            .flat_map(|range| self.failovers(range));
        periods.any(|period| period.overlaps(&case.span) && is_so(period))
    }

    pub(crate) fn has_failed_over(&self, case: &Case) -> bool {
        self.any_failover(case, |_| true)
    }

    /// Whether all complete copies of one of its keys may have been lost.
    pub(crate) fn has_lost_copies(&self, case: &Case) -> bool {
        self.any_failover(case, |period| !period.keeps_replicas())
    }

    /// Whether one of its keys may have had two primaries.
    pub(crate) fn had_two_sides(&self, case: &Case) -> bool {
        self.any_failover(case, Period::has_two_sides)
    }

    /// Whether a read may miss a write. `is_confirmed`: WAIT has said that a replica has it.
    pub(in crate::checkers) fn may_lose(
        &self,
        key: &str,
        write: &Access,
        is_confirmed: bool,
        read: &Access,
    ) -> bool {
        self.failovers(Range::of(key.as_bytes())).any(|period| {
            // The one replica that has confirmed it may be unable to vote, so that another is promoted.
            let may_be_outvoted = self.setup.replicas > 1
                && (period
                    .faults
                    .iter()
                    .any(|fault| matches!(fault, FaultKind::CoreStall { .. }))
                    || self.had_long_script(&Case::of_key(
                        key,
                        write.span.end..read.span.end.min(period.span.end).max(write.span.end),
                    )));
            let is_safe = is_confirmed
                && !may_be_outvoted
                && period.keeps_replicas()
                && !(period.has_two_sides() && period.overlaps(&read.span));
            let is_unreplicated = || {
                let case = Case::of_key(
                    key,
                    write.span.end.min(period.span.start)..period.span.start,
                );
                let lag_us = u64::from(REPLICA_LAG_MS_MAX) * MS + self.busy_us(&case);
                case.span.end - case.span.start <= lag_us
                    || self.was_full(&case) && !self.setup.eviction.may_lose(false)
            };
            write.span.start <= period.span.end
                && !is_safe
                && !period.is_over_for(write, read)
                && is_unreplicated()
        })
    }

    /// Whether a read may find nothing of a key, although a write was on all its replicas.
    pub(in crate::checkers) fn may_be_empty(
        &self,
        key: &str,
        write: &Access,
        read: &Access,
    ) -> bool {
        self.failovers(Range::of(key.as_bytes()))
            .any(|period| match period.keeps_replicas() {
                _ if period.is_over_for(write, read) => false,
                true => period.has_two_sides() && period.overlaps(&read.span),
                false => period.span.end >= write.span.start,
            })
    }
}
