//! A write that WAIT acknowledged survives a change of primary if a node that acknowledged it, and still has it, voted
//! in the attempt that built the new topology.
//!
//! Branches are not checked: WAIT returns 0 in them, and their primaries' data takes precedence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fulmar_cluster::{Epoch, Incarnation, NodeId, Range, Term, Topology};

use super::Verdict;
use crate::items::Held;

type Process = (NodeId, Incarnation);

#[derive(Debug, Default)]
pub(crate) struct Acknowledged {
    /// By range and write: the term it was acknowledged in, and the acknowledgers that still have it.
    holders: BTreeMap<Range, BTreeMap<u64, (Term, BTreeSet<Process>)>>,
    /// Writes that a process lost or that no longer count, with the newest epoch in which that happened.
    lost: BTreeMap<(Range, u64, Process), Epoch>,
    /// For each topology, the processes that promised before it was built.
    builds: Vec<Build>,
    /// By range: the newest primary's term, initial writes and voters.
    primary_terms: BTreeMap<Range, (Term, Held, BTreeSet<Process>)>,
    pub(crate) count: u64,
    pub(crate) checked: u64,
}

/// The votes that a topology was built from.
#[derive(Debug)]
pub(crate) struct Build {
    pub(crate) topology: Arc<Topology>,
    pub(crate) voters: BTreeSet<Process>,
    /// The nodes that reported being a range's primary in a branch.
    pub(crate) successors: BTreeSet<(Range, NodeId)>,
}

impl Acknowledged {
    pub(crate) fn built(&mut self, build: Build) {
        let is_known = |known: &Build| Arc::ptr_eq(&known.topology, &build.topology);
        if !self.builds.iter().any(is_known) {
            self.builds.push(build);
        }
    }

    /// Records that a primary counted an acknowledgement of a write of `term`, sent by `by` in epoch `said`.
    pub(crate) fn acknowledged(
        &mut self,
        range: Range,
        term: Term,
        said: Epoch,
        by: Process,
        write: u64,
    ) -> Verdict {
        self.count += 1;
        // The acknowledgement was in flight when the copy was lost.
        let lost = self.lost.get(&(range, write, by));
        if lost.is_some_and(|&lost| lost > said) {
            return Ok(());
        }
        let holders = self.holders.entry(range).or_default();
        let (_, holders) = holders.entry(write).or_insert((term, BTreeSet::new()));
        holders.insert(by);
        if let Some((newest, had, voters)) = self.primary_terms.get(&range)
            && *newest > term
            && voters.contains(&by)
            && !had.contains(&write)
        {
            return Err(format!(
                "range {}: {by:?} voted for term {} and acknowledged write {write} of term {} after it",
                range.index(),
                newest.0,
                term.0
            ));
        }
        Ok(())
    }

    /// Checks that a process that acknowledged a write it now lacks once had that write.
    pub(crate) fn never_had(&self, range: Range, by: Process, write: u64) -> Verdict {
        if self.lost.contains_key(&(range, write, by)) {
            return Ok(());
        }
        Err(format!(
            "range {}: {by:?} acknowledged write {write} and never had it",
            range.index()
        ))
    }

    /// Records that a copy lost a write in `epoch`.
    pub(crate) fn lost(&mut self, range: Range, holder: Process, write: u64, epoch: Epoch) {
        self.lost.insert((range, write, holder), epoch);
        let holders = self.holders.get_mut(&range);
        if let Some((_, holders)) = holders.and_then(|holders| holders.get_mut(&write)) {
            holders.remove(&holder);
        }
    }

    /// Records that a process died and lost all its data.
    pub(crate) fn died(&mut self, holder: Process) {
        let writes = self
            .holders
            .values_mut()
            .flat_map(|writes| writes.values_mut());
        for (_, holders) in writes {
            holders.remove(&holder);
        }
    }

    /// Checks the writes that a node has when `topology` makes it primary.
    pub(crate) fn began(
        &mut self,
        topology: &Arc<Topology>,
        range: Range,
        term: Term,
        has: Held,
    ) -> Verdict {
        // A topology that arrived as a delta is equal to the one that was built, but not the same.
        let builds = || self.builds.iter().rev();
        let same = builds().find(|build| Arc::ptr_eq(&build.topology, topology));
        let built = same.or_else(|| builds().find(|build| build.topology == *topology));
        let Some(Build {
            voters, successors, ..
        }) = built.filter(|_| term == topology.epoch())
        else {
            return Ok(());
        };
        let holders = self.holders.entry(range).or_default();
        let is_successor = successors.contains(&(range, topology.copies(range).primary));
        // A node that was paused may become the primary of a term that ended long ago.
        let is_late = self
            .primary_terms
            .get(&range)
            .is_some_and(|(newest, _, _)| *newest > term);
        for (write, (acknowledged, holders)) in holders.iter() {
            if is_late || *acknowledged >= term {
                continue;
            }
            self.checked += 1;
            let holds = |holder: &&Process| voters.contains(holder);
            if let Some(holder) = holders.iter().find(holds)
                && !has.contains(write)
                && !is_successor
            {
                return Err(format!(
                    "range {}: write {write} is lost in term {}, though {holder:?} had it and voted",
                    range.index(),
                    term.0
                ));
            }
        }
        if is_late {
            return Ok(());
        }
        // Later primaries need not have writes that were legitimately lost.
        holders.retain(|write, _| has.contains(write));
        self.primary_terms
            .insert(range, (term, has, voters.clone()));
        Ok(())
    }
}
