//! Which nodes are alive, as far as this node can tell.
//!
//! A heartbeat counts as a sign of life only if it echoes a recent nonce of this node. Otherwise a node that
//! can send but not receive would keep its ranges for ever, and serve nobody.

use rustc_hash::FxHashMap;

use super::extra_timeout::ExtraTimeout;
use super::timing::{PROBE_MS, QUIET_MS, SILENT_MS};
use crate::message::{Heartbeat, Nonce};
use crate::topology::{Branch, MEMBERS_MAX};
use crate::{Epoch, Incarnation, NodeId, Time, Topology};

/// Most other nodes that are remembered beside the members.
const NON_MEMBERS_MAX: usize = 64;

/// What is known of one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Contact {
    /// The newest start that was heard of.
    pub(super) incarnation: Incarnation,
    /// When that was first heard of.
    known_since: Time,
    /// Its last sign of life.
    pub(super) heard: Option<Time>,
    /// It does not count as dead until `SILENT_MS` after this time.
    grace: Time,
    /// When another member last heard it. That has the same effect, but it is probed all the same, since
    /// only its own answers count as contact.
    vouched: Time,
    /// When it was last probed because it was quiet.
    probed_at: Time,
    /// Its newest nonce, and when that came.
    pub(super) nonce: Nonce,
    pub(super) nonce_at: Time,
    /// When it last told what the following fields say.
    pub(super) shown_at: Time,
    /// When this node sent the newest nonce that the other echoed in the same epoch.
    pub(super) echoed: Option<Time>,
    /// The newest decided epoch that it showed.
    pub(super) epoch: Epoch,
    /// The branch that it showed.
    pub(super) branch: Option<Branch>,
    pub(super) has_quorum: bool,
    /// Whether it understands signs of life that are relayed.
    pub(super) takes_relayed: bool,
    /// The number of the highest format level that it agrees to; 0 until it has said so.
    pub(super) format_level: u8,
}

/// All nodes that this one knows about.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// Its hash has no random seed, so that simulations repeat.
    pub(super) contacts: FxHashMap<NodeId, Contact>,
    /// Nobody counts as dead until `SILENT_MS` after this time, when this node started or woke up.
    grace: Time,
    /// The latest time after which something was sent that this node has received.
    pub(super) hearing: Time,
    /// By how much silence must exceed `SILENT_MS`.
    pub(super) extra_timeout: ExtraTimeout,
}

impl Liveness {
    pub(super) fn get(&self, id: NodeId) -> Option<&Contact> {
        self.contacts.get(&id)
    }

    /// Starts all waits for silence again.
    pub(super) fn reset_timeouts(&mut self, now: Time) {
        self.grace = now;
    }

    /// Another member heard a node at that time, so it does not count as dead until `SILENT_MS` later.
    pub(super) fn vouch(&mut self, id: NodeId, heard: Time) {
        if let Some(contact) = self.contacts.get_mut(&id) {
            contact.vouched = contact.vouched.max(heard);
        }
    }

    /// Whether another member heard it lately.
    pub(super) fn is_vouched_for(&self, id: NodeId, now: Time) -> bool {
        (self.contacts.get(&id)).is_some_and(|contact| now.ms_since(contact.vouched) <= SILENT_MS)
    }

    /// How many ms ago a node was heard that is not silent yet; at most `SILENT_MS`.
    pub(super) fn heard_ms_ago(&self, id: NodeId, now: Time) -> Option<u16> {
        let heard = self.contacts.get(&id)?.heard?;
        let ms = u16::try_from(now.ms_since(heard)).ok()?;
        (u64::from(ms) <= SILENT_MS).then_some(ms)
    }

    /// Forgets nodes that don't matter for `topology`. For new members silence counts from now.
    pub(super) fn handle_topology(
        &mut self,
        before: Option<&Topology>,
        topology: &Topology,
        now: Time,
    ) {
        let mut non_members = 0;
        self.contacts.retain(|&id, _| {
            let is_member = topology.member(id).is_some();
            non_members += usize::from(!is_member);
            is_member || non_members <= NON_MEMBERS_MAX
        });
        for member in topology.members() {
            let contact = self.contacts.entry(member.id).or_default();
            if before.is_none_or(|before| before.member(member.id).is_none()) {
                contact.grace = now;
            }
            contact.incarnation = contact.incarnation.max(member.incarnation);
        }
    }

    /// Whether a sender is the newest start that is known of its node. A newer one than known is
    /// remembered, and what was known of the older is forgotten.
    pub(super) fn admits(&mut self, id: NodeId, incarnation: Incarnation, now: Time) -> bool {
        if !self.contacts.contains_key(&id) && self.contacts.len() >= self.count_max() {
            return true;
        }
        let contact = self.contacts.entry(id).or_default();
        if incarnation > contact.incarnation {
            *contact = Contact {
                incarnation,
                known_since: now,
                grace: now,
                ..Contact::default()
            };
        }
        incarnation == contact.incarnation
    }

    fn count_max(&self) -> usize {
        MEMBERS_MAX + NON_MEMBERS_MAX
    }

    /// A heartbeat of the newest start. `is_for_me`: it was meant for this start of this node.
    pub(super) fn handle_heartbeat(
        &mut self,
        from: NodeId,
        heartbeat: &Heartbeat,
        epoch: Epoch,
        branch: Option<Branch>,
        (mine, is_for_me, now): (Epoch, bool, Time),
    ) {
        let Some(contact) = self.contacts.get_mut(&from) else {
            return;
        };
        if heartbeat.nonce >= contact.nonce {
            contact.nonce = heartbeat.nonce;
            contact.nonce_at = now;
            contact.shown_at = now;
            contact.takes_relayed = heartbeat.takes_relayed;
            contact.format_level = heartbeat.format_level;
            contact.epoch = contact.epoch.max(epoch);
            contact.branch = branch;
            contact.has_quorum = heartbeat.has_quorum;
        }
        let echo = Time(heartbeat.echo);
        if !is_for_me || heartbeat.echo == 0 || echo > now {
            return;
        }
        if now.ms_since(echo) <= SILENT_MS {
            contact.heard = Some(now);
        }
        if epoch == mine {
            contact.echoed = contact.echoed.max(Some(echo));
        }
        self.hearing = self.hearing.max(echo);
    }

    /// Whether this is a node of an older release, which must receive heartbeats from all members directly.
    pub(super) fn takes_no_relayed(&self, id: NodeId) -> bool {
        let contact = self.contacts.get(&id);
        contact.is_some_and(|one| one.nonce > 0 && !one.takes_relayed)
    }

    /// For how long its newest start has been known.
    pub(super) fn known_ms(&self, id: NodeId, now: Time) -> u64 {
        (self.contacts.get(&id)).map_or(0, |contact| now.ms_since(contact.known_since))
    }

    /// Whether it gave a sign of life lately.
    pub(super) fn is_heard(&self, id: NodeId, now: Time) -> bool {
        self.heard_ms_ago(id, now).is_some()
    }

    /// Whether it counts as dead.
    pub(super) fn is_silent(&self, id: NodeId, now: Time) -> bool {
        self.silent_at(id, now) < now
    }

    /// When it will count as dead if nothing is heard of it.
    pub(super) fn silent_at(&self, id: NodeId, now: Time) -> Time {
        let vouched = self.contacts.get(&id).map_or(Time(0), |one| one.vouched);
        let last = self.waited_for_since(id).max(vouched);
        last.plus_ms(SILENT_MS + self.extra_timeout.ms(now))
    }

    /// Since when this node has waited for a sign of life from it.
    fn waited_for_since(&self, id: NodeId) -> Time {
        let contact = self.contacts.get(&id);
        let heard = contact.and_then(|contact| contact.heard);
        let grace = contact.map_or(self.grace, |contact| contact.grace.max(self.grace));
        grace.max(heard.unwrap_or(grace))
    }

    /// When to probe it if nothing is heard of it: while it is quiet, but not silent yet. `None` if it would
    /// be silent by then, or is already.
    fn probe_at(&self, id: NodeId, now: Time) -> Option<Time> {
        let silent_at = self.silent_at(id, now);
        let quiet_at = (self.waited_for_since(id)).plus_ms(QUIET_MS + self.extra_timeout.ms(now));
        let probed = self.contacts.get(&id).map_or(Time(0), |one| one.probed_at);
        let at = quiet_at.max(probed.plus_ms(PROBE_MS));
        (at <= silent_at && now <= silent_at).then_some(at)
    }

    /// When the next of these members has to be probed.
    pub(super) fn next_probe(
        &self,
        members: impl Iterator<Item = NodeId>,
        now: Time,
    ) -> Option<Time> {
        members.filter_map(|id| self.probe_at(id, now)).min()
    }

    /// Whether to probe a member now. If so, the probe counts as sent.
    pub(super) fn needs_probe(&mut self, id: NodeId, now: Time) -> bool {
        let is_due = self.probe_at(id, now).is_some_and(|at| at <= now);
        if let Some(contact) = self.contacts.get_mut(&id).filter(|_| is_due) {
            contact.probed_at = now;
        }
        is_due
    }

    /// The newest start known.
    pub(super) fn incarnation(&self, id: NodeId) -> Option<Incarnation> {
        self.contacts.get(&id).map(|contact| contact.incarnation)
    }

    /// The latest time such that a quorum of `topology` has echoed nonces that `me` sent then or later.
    pub(super) fn contact(&self, topology: &Topology, me: NodeId, now: Time) -> Option<Time> {
        let echoed = |id| {
            if id == me {
                return Some(now);
            }
            self.contacts.get(&id).and_then(|contact| contact.echoed)
        };
        let members = topology.members();
        let mut times: Vec<Option<Time>> = members.iter().map(|one| echoed(one.id)).collect();
        let senior = times[0];
        times.sort_unstable_by(|one, other| other.cmp(one));
        // The quorum is either more than half of the members, or half of them with the most senior one.
        let half = members.len() / 2;
        let with_senior = if members.len() == 2 * half {
            senior.min(times[half - 1])
        } else {
            None
        };
        times[half].max(with_senior)
    }

    /// Whether a heartbeat of this node changes nothing but the time at which it was last heard: it is the
    /// same start, and was heard lately.
    pub(super) fn is_settled(&self, id: NodeId, incarnation: Incarnation, now: Time) -> bool {
        let contact = self.contacts.get(&id);
        contact
            .is_some_and(|contact| contact.incarnation == incarnation && contact.branch.is_none())
            && { self.heard_ms_ago(id, now) }.is_some_and(|ms| u64::from(ms) < QUIET_MS)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::any;
    use proptest::sample::Index;
    use proptest::{option, prop_assert_eq, proptest};

    use super::{Liveness, PROBE_MS, QUIET_MS, SILENT_MS};
    use crate::decision::samples::topology;
    use crate::message::Heartbeat;
    use crate::{Epoch, Incarnation, NodeId, Time};

    fn beat(nonce: u64, echo: u64) -> Heartbeat {
        Heartbeat {
            nonce,
            echo,
            is_asking: false,
            has_quorum: true,
            takes_relayed: true,
            format_level: 1,
            relayed: None,
        }
    }

    fn liveness() -> Liveness {
        let mut liveness = Liveness::default();
        liveness.handle_topology(None, &topology(1, &[1, 2, 3]), Time(1_000));
        liveness
    }

    fn hear(liveness: &mut Liveness, from: u64, echo: u64, now: u64) {
        let context = (Epoch(1), true, Time(now));
        liveness.handle_heartbeat(NodeId(from), &beat(now, echo), Epoch(1), None, context);
    }

    #[test]
    fn only_an_answer_is_a_sign_of_life() {
        let mut liveness = liveness();
        hear(&mut liveness, 2, 0, 1_100);
        assert!(!liveness.is_heard(NodeId(2), Time(1_100)));
        hear(&mut liveness, 2, 1_050, 1_200);
        assert!(liveness.is_heard(NodeId(2), Time(1_200 + SILENT_MS)));
        assert!(!liveness.is_silent(NodeId(2), Time(1_200 + SILENT_MS)));
        assert!(liveness.is_silent(NodeId(2), Time(1_201 + SILENT_MS)));
        // It can send but not receive, so its echo gets old.
        hear(&mut liveness, 2, 1_050, 1_060 + SILENT_MS);
        assert!(liveness.is_silent(NodeId(2), Time(1_201 + SILENT_MS)));
    }

    #[test]
    fn who_is_quiet_is_probed_until_it_is_silent() {
        let mut liveness = liveness();
        hear(&mut liveness, 2, 1_050, 1_100);
        let node = NodeId(2);
        let (quiet, silent) = (1_100 + QUIET_MS, 1_100 + SILENT_MS);
        let next_probe =
            |liveness: &Liveness, now| liveness.next_probe([node].into_iter(), Time(now));
        assert_eq!(next_probe(&liveness, 1_100), Some(Time(quiet)));
        // A member that was not probed in time counts as silent, so it is not probed any more.
        assert_eq!(next_probe(&liveness, silent + 1), None);
        assert!(!liveness.needs_probe(node, Time(quiet - 1)));
        let mut probed = Vec::new();
        for now in quiet..silent + 1_000 {
            if liveness.needs_probe(node, Time(now)) {
                probed.push(now);
                let next = Some(Time(now + PROBE_MS)).filter(|at| at.0 <= silent);
                assert_eq!(next_probe(&liveness, now), next);
            }
        }
        let expected: Vec<u64> = (0..=8).map(|count| quiet + count * PROBE_MS).collect();
        assert_eq!(probed, expected);
        // It answers, so it is not probed for a while.
        hear(&mut liveness, 2, silent, silent + 10);
        assert!(!liveness.needs_probe(node, Time(silent + 10)));
    }

    #[test]
    fn a_quorum_counts_from_its_slowest_answer() {
        let mut liveness = liveness();
        let topology = topology(1, &[1, 2, 3]);
        let contact = |liveness: &Liveness| liveness.contact(&topology, NodeId(1), Time(2_000));
        assert_eq!(contact(&liveness), None);
        hear(&mut liveness, 2, 1_500, 1_900);
        hear(&mut liveness, 3, 1_600, 1_900);
        assert_eq!(contact(&liveness), Some(Time(1_600)));
        // Answers from another epoch prove nothing about this one.
        let context = (Epoch(1), true, Time(2_000));
        liveness.handle_heartbeat(NodeId(3), &beat(9_999, 1_950), Epoch(2), None, context);
        assert_eq!(contact(&liveness), Some(Time(1_600)));
    }

    proptest! {
        #[test]
        fn that_is_the_latest_time_since_which_a_quorum_answered(
            answers in vec(option::of(1_500..1_506_u64), 1..8),
            me in any::<Index>(),
        ) {
            let now = Time(1_900);
            let members: Vec<u64> = (1..=answers.len() as u64).collect();
            let topology = topology(1, &members);
            let mut liveness = Liveness::default();
            liveness.handle_topology(None, &topology, Time(1_000));
            let me = NodeId(me.index(answers.len()) as u64 + 1);
            for (&id, answer) in members.iter().zip(&answers) {
                if let Some(echo) = answer.filter(|_| id != me.0) {
                    hear(&mut liveness, id, echo, now.0);
                }
            }
            let answered = |id: NodeId| {
                let place = members.iter().position(|&member| member == id.0)?;
                if id == me { Some(now) } else { answers[place].map(Time) }
            };
            let mut times: Vec<Time> = topology.members().iter().filter_map(|one| answered(one.id)).collect();
            times.sort_unstable();
            let is_enough = |&time: &Time| topology.is_quorum(|id| answered(id) >= Some(time));
            let expected = times.into_iter().rev().find(is_enough);
            prop_assert_eq!(liveness.contact(&topology, me, now), expected);
        }
    }

    #[test]
    fn who_was_heard_by_another_is_silent_when_it_is_for_both() {
        let mut liveness = liveness();
        hear(&mut liveness, 2, 1_050, 1_100);
        let now = Time(1_100 + SILENT_MS + 1);
        assert_eq!(liveness.heard_ms_ago(NodeId(2), Time(1_150)), Some(50));
        assert_eq!(liveness.heard_ms_ago(NodeId(2), now), None);
        liveness.vouch(NodeId(2), Time(1_300));
        assert!(!liveness.is_silent(NodeId(2), Time(1_300 + SILENT_MS)));
        assert!(liveness.is_silent(NodeId(2), Time(1_301 + SILENT_MS)));
        assert!(liveness.needs_probe(NodeId(2), Time(1_100 + QUIET_MS)));
        // An earlier sign of life doesn't shorten the wait.
        liveness.vouch(NodeId(2), Time(1_200));
        assert!(!liveness.is_silent(NodeId(2), Time(1_300 + SILENT_MS)));
    }

    #[test]
    fn a_later_start_ends_the_older() {
        let mut liveness = liveness();
        hear(&mut liveness, 2, 1_050, 1_200);
        assert!(liveness.admits(NodeId(2), Incarnation(2), Time(1_300)));
        assert!(!liveness.admits(NodeId(2), Incarnation(1), Time(1_300)));
        assert!(!liveness.is_heard(NodeId(2), Time(1_300)));
        assert!(!liveness.is_silent(NodeId(2), Time(1_300 + SILENT_MS)));
    }
}
