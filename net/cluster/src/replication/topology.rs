//! A new topology: roles change, senders and sources with them.
//!
//! | was | is | the copy |
//! |---|---|---|
//! | anything | primary of a new term | counts as it is; a primary term begins |
//! | primary | follower | goes on from where its log and the winner's history part |
//! | follower | follower of another primary or term | the same |
//! | anything | none | is dropped in steps; kept if the node is no member any more, as a base for its return |
//! | anything | none, in a branch | is kept as it is if it is whole: the branch has another primary, and did without it |

use super::copies::Copies as HeldCopies;
use super::copy::{Assignment, RangeCopy, Role};
use super::sender::FollowerSender;
use super::source::Source;
use super::{Address, PrimaryTerm, RemoteCore, Replication, Store};
use crate::topology::{Copies, Member};
use crate::{NodeId, Range, RangeSet, Seq, ShardIndex, Term, Topology};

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
        self.sealed.clear();
        (self.applying, self.hearing) = (None, None);
        let own = self.own;
        // If the topology doesn't name this start of the node, it gives it no copies.
        let is_member = topology.is_life_of(own.core.node, own.incarnation);
        let log_head = self.log.head();
        let (mut given_up, mut promoted) = (Vec::new(), RangeSet::EMPTY);
        self.primary_ranges = RangeSet::EMPTY;
        for copy in self.copies.iter_mut() {
            let copies = topology.copies(copy.range);
            let role = if is_member {
                role_of(copies, own.core.node)
            } else {
                Role::None
            };
            let is_same_term = copy.term == copies.term;
            copy.term = copies.term;
            copy.branch = topology.branch().map(|_| topology.epoch());
            if copy.branch.is_none() {
                copy.note_decided(copies.primary);
            }
            let source = || {
                let primary = topology.member(copies.primary);
                address(primary.expect("primaries are members"), copy.range)
            };
            let is_kept = match role {
                Role::Primary => {
                    self.primary_ranges.insert(copy.range);
                    let primary_term = |number| PrimaryTerm {
                        term: copies.term,
                        primary: own.core.node,
                        incarnation: own.incarnation,
                        number,
                    };
                    let last = copy.history.last().map(|fork| fork.primary_term);
                    if !copy.is_primary()
                        || last.is_none_or(|last| last != primary_term(last.number))
                    {
                        self.counts.writes_behind += copy.announced.0.saturating_sub(copy.seq.0);
                        if copy.is_restored {
                            copy.begin_emptying();
                        }
                        // The rest of a copy that was given up must not come back.
                        while copy.continue_emptying(store) {}
                        self.primary_terms_count += 1;
                        promoted.insert(copy.range);
                        copy.become_primary(primary_term(self.primary_terms_count), log_head);
                    }
                    true
                }
                Role::Replica => {
                    let source = source();
                    copy.follow(Assignment::Replica { source }, is_same_term)
                }
                Role::Learner => {
                    let source = source();
                    copy.follow(Assignment::Learner { source }, is_same_term)
                }
                Role::None => copy.unassign(is_member),
            };
            if !is_same_term || role == Role::Primary {
                copy.announced = Seq(0);
            }
            if !is_kept {
                given_up.push(copy.range);
            }
        }
        for range in given_up {
            self.copies.begin_emptying(range);
        }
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
                    None => {
                        wanted.push((to, Vec::new()));
                        &mut wanted.last_mut().expect("it was pushed").1
                    }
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
            let from = Some(source.from);
            source.abort_stages(
                |range| copies.get(range).and_then(RangeCopy::source) != from,
                store,
            );
            source.forget_refusals();
        }
        self.sources.retain(|source| wanted.contains(&source.from));
        for from in wanted {
            if !self.sources.iter().any(|source| source.from == from) {
                self.sources.push(Source::new(from));
            }
        }
    }
}
