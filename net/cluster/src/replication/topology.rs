//! A new topology: roles change, senders and sources with them.
//!
//! | was | is | the copy |
//! |---|---|---|
//! | anything | primary of a new term | counts as it is; a primary term begins, behind a gap if the copy is stale or incomplete |
//! | primary | follower | goes on from where its log and the winner's history part |
//! | follower | follower of another primary or term | the same |
//! | anything | none | is dropped in steps, after a merge if it is late; kept if the node is no member any more, as a base for its return, or until its new holder has saved it |
//! | anything | none, in a branch | is kept as it is if it is whole: the branch has another primary, and did without it |

use super::copies::Copies as HeldCopies;
use super::copy::{Assignment, RangeCopy, Role, State};
use super::merge::Invalidations;
use super::sender::FollowerSender;
use super::source::Source;
use super::{Address, PrimaryTerm, RemoteCore, Replication, Store};
use crate::topology::COPIES_MAX;
use crate::topology::{Copies, Member};
use crate::{Epoch, NodeId, Range, RangeSet, Seq, ShardIndex, Term, Time, Topology};

/// That of a cluster's founder, before which there were no writes.
const FIRST_TERM: Term = Epoch(1);

fn address(member: &Member, range: Range) -> Address {
    Address {
        core: RemoteCore {
            node: member.id,
            core: ShardIndex::home_of(range, member.cores),
        },
        incarnation: member.incarnation,
    }
}

fn role_of(copies: &Copies, node: NodeId) -> Role {
    if copies.primary == node {
        Role::Primary
    } else if copies.replicas.contains(&node) {
        Role::Replica
    } else if copies.learners.contains(&node) {
        Role::Learner
    } else {
        Role::None
    }
}

impl Replication {
    /// The epoch of the newest topology that it has handled.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Acts on a decided topology, or on a branch. Newer than the last one.
    ///
    /// O(ranges of this core x copies).
    pub fn handle_topology(&mut self, topology: &Topology, store: &mut dyn Store) {
        // In a skipped epoch a follower may have been dropped and then named again, so nothing agreed with it
        // can be relied on.
        let has_skipped = topology.epoch() > self.epoch.next();
        self.epoch = topology.epoch();
        self.format_level = topology.format_level();
        // Cuts travel on other connections than single batches.
        if std::mem::replace(&mut self.is_whole, topology.is_whole()) != topology.is_whole() {
            self.senders
                .iter_mut()
                .for_each(FollowerSender::end_session);
        }
        self.is_cut_held &= self.is_whole;
        self.sealed.clear();
        (self.applying, self.hearing) = (None, None);
        // An adopted branch is a new cluster, to which no node of the old one returns.
        if self
            .cluster
            .replace(topology.cluster())
            .is_some_and(|old| old != topology.cluster())
        {
            self.copies
                .iter_mut()
                .for_each(|copy| copy.gaps.truncate(Term::default()));
        }
        let mut promoted = RangeSet::EMPTY;
        self.primary_ranges = RangeSet::EMPTY;
        for place in 0..self.copies.count() {
            let range = self.copies.at(place).range;
            let is_torn = self.is_torn(self.copies.at(place));
            if self.assign(range, topology, has_skipped, store) {
                self.counts.torn_ranges += u64::from(is_torn);
                self.copies.mend(range);
                promoted.insert(range);
            }
        }
        self.copies.find_partial_replicas(Time(0));
        self.note_holders(topology);
        self.plan_merges();
        self.count_tracking();
        self.limit_tracking();
        self.withdraw_receipts(&promoted, store);
        self.rebuild_senders(topology);
        if has_skipped {
            for sender in &mut self.senders {
                sender.resume_nothing();
                if sender.is_connected {
                    self.last_session += 1;
                    sender.begin_session(self.last_session);
                }
            }
        }
        self.rebuild_sources(store);
        for copy in self.copies.iter_mut() {
            copy.repeat_ack();
        }
        self.queue_answers();
        self.check_sync_permit();
        if cfg!(debug_assertions) {
            self.check_integrity();
        }
    }

    /// These copies stay for the node's snapshots when the next topologies give them no role. They are stale from then on.
    pub fn keep_moved(&mut self, ranges: &RangeSet) {
        self.moved.clone_from(ranges);
    }

    /// Drops those of them that are in `ranges`.
    pub fn drop_moved(&mut self, ranges: &RangeSet) {
        for range in ranges.iter() {
            if self.moved.contains(range)
                && self
                    .copies
                    .get(range)
                    .is_some_and(|copy| copy.state == State::Idle)
            {
                self.copies.begin_emptying(range);
            }
            self.moved.remove(range);
        }
    }

    /// Whether a copy may have parts of transactions.
    fn is_torn(&self, copy: &RangeCopy) -> bool {
        self.copies.is_torn(copy.range)
            || self.is_whole && copy.source().is_some() && !copy.is_complete()
            || self.sources.iter().any(|one| {
                Some(one.from) == copy.source() && one.misses_values(copy.range, copy.term)
            })
    }

    /// Gives a copy its role. True if that begins a primary term.
    fn assign(
        &mut self,
        range: Range,
        topology: &Topology,
        has_skipped: bool,
        store: &mut dyn Store,
    ) -> bool {
        let (own, can_merge, copies) = (self.own, self.can_merge(), topology.copies(range));
        // If the topology doesn't name this start of the node, it gives it no copies.
        let is_member = topology.is_life_of(own.core.node, own.incarnation);
        let role = if is_member {
            role_of(copies, own.core.node)
        } else {
            Role::None
        };
        let source = address(
            topology
                .member(copies.primary)
                .expect("primaries are members"),
            range,
        );
        let copy = self.copies.get_mut(range).expect("it is at home here");
        let had_last_term = copy.point().term == copy.term;
        // A copy that has moved away with its hand-over has nothing that its successor lacks.
        let is_moved = role == Role::None && had_last_term && !has_skipped && !copy.is_stale();
        let (is_same_term, was_stale) = (copy.term == copies.term, copy.is_stale());
        (copy.term, copy.branch) = (copies.term, topology.branch().map(|_| topology.epoch()));
        copy.decided_primary = copy.branch.is_none().then_some(source);
        copy.replicas.clone_from(&copies.replicas);
        if copy.branch.is_none() {
            copy.note_decided(copies.primary);
        }
        let is_kept = match role {
            Role::Primary => return self.lead(range, (topology, had_last_term), store),
            Role::Replica => copy.follow(Assignment::Replica { source }, is_same_term),
            Role::Learner => copy.follow(Assignment::Learner { source }, is_same_term),
            Role::None => {
                copy.unassign(is_member)
                    || self.moved.contains(range)
                        && copy.is_restorable()
                        && copy.state == State::Idle
            }
        };
        if !is_same_term {
            copy.announced = Seq(0);
        }
        // Its primary may have died unnoticed, so a copy that has just returned goes only once that has answered.
        let may_be_last =
            was_stale && role == Role::None && copy.is_restorable() && copy.is_of_decided();
        if !is_kept
            && can_merge
            && !is_moved
            && (was_stale || copy.branch.is_none())
            && (copy.may_be_wanted() || may_be_last)
        {
            copy.state = State::Late { offer: None };
        } else if !is_kept {
            self.copies.begin_emptying(range);
        }
        false
    }

    /// Makes or keeps a copy the primary. True if that begins a primary term.
    fn lead(
        &mut self,
        range: Range,
        (topology, had_last_term): (&Topology, bool),
        store: &mut dyn Store,
    ) -> bool {
        self.primary_ranges.insert(range);
        let (own, can_merge) = (self.own, self.can_merge());
        let copy = self.copies.get_mut(range).expect("it is at home here");
        let (term, last) = (copy.term, copy.history.last().map(|fork| fork.primary_term));
        let primary_term = |number| PrimaryTerm {
            term,
            primary: own.core.node,
            incarnation: own.incarnation,
            number,
        };
        let is_new =
            !copy.is_primary() || last.is_none_or(|last| last != primary_term(last.number));
        if is_new {
            self.counts.writes_behind += copy.announced.0.saturating_sub(copy.seq.0);
            // The rest of a copy that was given up must not come back.
            while copy.continue_emptying(store) {}
            if copy.is_stale() && self.merges.overdue_ms > 0 {
                self.counts.unmerged_keys += copy.drop_evictable(store);
            }
            let (is_complete, is_final) = (
                copy.is_complete(),
                copy.is_restored && self.is_snapshot_final && had_last_term,
            );
            let has_all = is_complete
                && (copy.has_kept_up()
                    || is_final && last.is_some_and(|last| last.primary == own.core.node));
            self.counts.rolled_back_ranges += u64::from(if is_complete {
                !has_all && !is_final
            } else {
                copy.is_of_decided() && copy.branch.is_none()
            });
            let gap_start = copy
                .gap_start()
                .filter(|_| can_merge && !has_all && !copy.is_primary() && term > FIRST_TERM);
            let has_confirmed = is_complete
                && (!copy.is_stale()
                    || is_final && copy.confirmations.holders.contains(&own.core.node));
            self.primary_terms_count += 1;
            copy.become_primary(primary_term(self.primary_terms_count), self.log.head());
            if let Some((fork, point)) = copy.history.last().zip(gap_start) {
                copy.gaps.open(point, is_complete, fork.first_term());
                let holders = &copy.confirmations.holders;
                let former = topology.former_holders().iter();
                let holders = holders
                    .iter()
                    .chain(former.filter(|node| !holders.contains(node)));
                // A branch still lists those beyond the partition, and a quorum may go on with this copy without them.
                let is_away = |node| {
                    topology.member(node).is_none()
                        || topology.branch().is_some() && node != own.core.node
                };
                let missed = holders
                    .copied()
                    .filter(|&node| !has_confirmed && is_away(node));
                copy.gaps
                    .set_missed(fork.first_term(), missed.take(COPIES_MAX).collect());
            }
        }
        if copy.branch.is_some() && copy.unsaved.is_none() {
            copy.unsaved = Some(Invalidations::after(copy.seq));
        }
        copy.announced = Seq(0);
        is_new
    }

    /// Notes that the keys in all logs have lost their meaning, so that all followers must be filled again. To be called
    /// just before a topology.
    pub fn forget_histories(&mut self) {
        for place in 0..self.copies.count() {
            let range = self.copies.at(place).range;
            match self.copies.get_mut(range).filter(|copy| copy.is_primary()) {
                Some(copy) => copy.forget_history(),
                None => self.copies.begin_emptying(range),
            }
        }
        self.senders.clear();
    }

    /// A promoted copy may have receipts whose writes never came.
    fn withdraw_receipts(&self, promoted: &RangeSet, store: &mut dyn Store) {
        let Some(receipts) = store.receipts_mut().filter(|_| !promoted.is_empty()) else {
            return;
        };
        receipts.withdraw(|range| {
            let copy = self
                .copies
                .get(range)
                .filter(|_| promoted.contains(range))?;
            copy.history.last().copied()
        });
    }

    fn rebuild_senders(&mut self, topology: &Topology) {
        let mut wanted: Vec<(Address, Vec<(Range, Term)>)> = Vec::new();
        for copy in self.copies.iter().filter(|copy| copy.is_primary()) {
            for node in topology.copies(copy.range).followers() {
                let Some(member) = topology.member(node) else {
                    continue;
                };
                let to = address(member, copy.range);
                let ranges = match wanted.iter().position(|(core, _)| *core == to) {
                    Some(position) => &mut wanted[position].1,
                    None => &mut wanted.push_mut((to, Vec::new())).1,
                };
                ranges.push((copy.range, copy.term));
            }
        }
        let is_wanted = |sender: &FollowerSender| wanted.iter().any(|(to, _)| *to == sender.to);
        self.senders.retain(is_wanted);
        for (to, ranges) in &wanted {
            let position = self.senders.iter().position(|sender| sender.to == *to);
            let position = position.unwrap_or_else(|| {
                self.senders
                    .push(FollowerSender::new(*to, &self.log, &self.copies));
                self.senders.len() - 1
            });
            self.senders[position].set_followed(ranges, &self.copies);
        }
    }

    fn rebuild_sources(&mut self, store: &mut dyn Store) {
        let copies: &HeldCopies = &self.copies;
        let mut wanted: Vec<Address> = copies.iter().filter_map(RangeCopy::source).collect();
        wanted.sort_unstable_by_key(|from| from.core);
        wanted.dedup();
        for source in &mut self.sources {
            source.handle_topology(copies, store);
        }
        self.sources.retain(|source| wanted.contains(&source.from));
        for from in wanted {
            if !self.sources.iter().any(|source| source.from == from) {
                self.sources.push(Source::new(from));
            }
        }
    }
}
