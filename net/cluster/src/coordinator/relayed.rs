//! Signs of life that other members relay.
//!
//! Where heartbeats don't go to all, they count like those that this node gets itself. Otherwise they only
//! vouch for a member that has a quorum, and are not passed on. Any two such members have a node in common,
//! so a detour connects them.
//!
//! A relayed sign counts from when it was given, but from no later than the latest sign of this node that the
//! relaying sender knew of. So, like an echo, it proves that messages get there and back. The sender's clock
//! is not needed to know when it sent the heartbeat: at the earliest when it received the nonce that it
//! echoes, plus the time for which it says it had it.

use super::liveness::Liveness;
use crate::message::{Relayed, SIGN_MS_MAX, Sign};
use crate::topology::Branch;
use crate::{Member, NodeId, Time, Topology};

impl Liveness {
    /// What a member of `topology` relayed in a heartbeat that was sent at `sent`, at the earliest, from this branch.
    pub(super) fn handle_relayed(
        &mut self,
        signs: &[Option<Sign>],
        sent: Time,
        branch: Option<Branch>,
        (topology, me): (&Topology, NodeId),
    ) {
        self.hearing = self.hearing.max(sent);
        let given_at = |sign: Sign| Time(sent.0.saturating_sub(sign.ms_ago.into()));
        let own = topology.rank(me).and_then(|rank| *signs.get(rank)?);
        let Some(own) = own else {
            return;
        };
        for (member, sign) in topology.members().iter().zip(signs) {
            let contact = self.contacts.get_mut(&member.id);
            let contact = contact.filter(|one| one.incarnation == member.incarnation);
            let (Some(contact), Some(sign)) = (contact, sign) else {
                continue;
            };
            let at = given_at(*sign).min(given_at(own));
            contact.heard = contact.heard.max(Some(at));
            if sign.is_same {
                contact.echoed = contact.echoed.max(Some(at));
            }
            if sign.is_same && at > contact.shown_at {
                contact.shown_at = at;
                contact.epoch = contact.epoch.max(topology.epoch());
                contact.branch = branch;
                contact.has_quorum = sign.has_quorum;
            }
        }
    }

    /// The same in a small cluster, for a heartbeat that echoes `echo`. Its sender would refuse to remove the
    /// members that it hears with a quorum, so this node does not accuse them.
    pub(super) fn handle_vouching(
        &mut self,
        signs: &[Option<Sign>],
        (echo, sent): (Time, Time),
        topology: &Topology,
    ) {
        for (member, sign) in topology.members().iter().zip(signs) {
            if let Some(sign) = sign.filter(|sign| sign.has_quorum) {
                let given_at = Time(sent.0.saturating_sub(sign.ms_ago.into()));
                self.vouch(member.id, given_at.min(echo));
            }
        }
    }

    /// What this node, a member of `topology` in `branch`, can relay to `to`.
    pub(super) fn relayed(
        &self,
        to: NodeId,
        (topology, branch): (&Topology, Option<Branch>),
        (me, has_quorum): (NodeId, bool),
        now: Time,
    ) -> Option<Relayed> {
        let target = self.contacts.get(&to).filter(|one| one.takes_relayed)?;
        let sign = |member: &Member| {
            if member.id == me {
                return Some(Sign {
                    ms_ago: ms_ago(self.hearing, now)?,
                    has_quorum,
                    is_same: true,
                });
            }
            let contact = self.contacts.get(&member.id)?;
            let heard = contact
                .heard
                .filter(|_| contact.incarnation == member.incarnation);
            Some(Sign {
                ms_ago: ms_ago(heard?, now)?,
                has_quorum: contact.has_quorum,
                is_same: contact.epoch == topology.epoch() && contact.branch == branch,
            })
        };
        // Both times are rounded down to milliseconds, so the difference may be one too large.
        let echo_ms = now.ms_since(target.nonce_at).saturating_sub(1);
        Some(Relayed {
            echo_ms: u16::try_from(echo_ms).unwrap_or(u16::MAX),
            signs: topology.members().iter().map(sign).collect(),
        })
    }
}

/// The age of a sign that is worth relaying.
fn ms_ago(at: Time, now: Time) -> Option<u16> {
    let ms = u16::try_from(now.ms_since(at)).ok()?;
    (ms <= SIGN_MS_MAX).then_some(ms)
}

#[cfg(test)]
mod tests {
    use super::super::liveness::Liveness;
    use super::super::timing::SILENT_MS;
    use crate::decision::samples::topology;
    use crate::message::{Heartbeat, Sign};
    use crate::{Epoch, NodeId, Time, Topology};

    const ME: NodeId = NodeId(1);

    /// Node 1 of five at 10,000, which has heard nobody.
    fn started() -> (Liveness, Topology) {
        let topology = topology(1, &[1, 2, 3, 4, 5]);
        let mut liveness = Liveness::default();
        liveness.handle_topology(None, &topology, Time(9_000));
        (liveness, topology)
    }

    fn sign(ms_ago: u16) -> Option<Sign> {
        Some(Sign {
            ms_ago,
            has_quorum: true,
            is_same: true,
        })
    }

    #[test]
    fn a_sign_counts_from_when_it_was_given() {
        let (mut liveness, topology) = started();
        let signs = [sign(0), sign(0), sign(300), None, None];
        liveness.handle_relayed(&signs, Time(10_000), None, (&topology, ME));
        assert!(liveness.is_heard(NodeId(3), Time(9_700 + SILENT_MS)));
        assert!(!liveness.is_heard(NodeId(3), Time(9_701 + SILENT_MS)));
        assert!(!liveness.is_heard(NodeId(4), Time(10_000)));
        let contact = liveness.contact(&topology, ME, Time(10_000));
        assert_eq!(
            contact,
            Some(Time(9_700)),
            "three of five, the slowest of them"
        );
    }

    #[test]
    fn a_member_with_a_quorum_is_vouched_for_but_not_heard() {
        let (mut liveness, topology) = started();
        let without_quorum = sign(0).map(|sign| Sign {
            has_quorum: false,
            ..sign
        });
        let signs = [None, sign(0), sign(300), without_quorum, None];
        let now = Time(10_000);
        liveness.handle_vouching(&signs, (Time(9_900), now), &topology);
        let silent_at = [2, 3, 4, 5].map(|id| liveness.silent_at(NodeId(id), now).0 - SILENT_MS);
        assert_eq!(silent_at, [9_900, 9_700, 9_000, 9_000]);
        assert!(!liveness.is_heard(NodeId(3), now));
        assert_eq!(liveness.contact(&topology, ME, now), None);
    }

    #[test]
    fn who_is_not_heard_hears_nobody() {
        let (mut liveness, topology) = started();
        let signs = [sign(900), sign(0), sign(0), sign(0)];
        liveness.handle_relayed(&signs, Time(10_000), None, (&topology, ME));
        assert!(!liveness.is_heard(NodeId(2), Time(10_000)));
        assert_eq!(
            liveness.contact(&topology, ME, Time(10_000)),
            Some(Time(9_100))
        );
        let signs = [None, sign(0), sign(0), sign(0)];
        liveness.handle_relayed(&signs, Time(20_000), None, (&topology, ME));
        assert_eq!(
            liveness.contact(&topology, ME, Time(20_000)),
            Some(Time(9_100))
        );
    }

    #[test]
    fn what_a_node_heard_it_relays_with_its_age() {
        let (mut liveness, topology) = started();
        let own = (ME, true);
        let relayed = |liveness: &Liveness, now| {
            liveness.relayed(NodeId(2), (&topology, None), own, Time(now))
        };
        assert_eq!(
            relayed(&liveness, 10_000),
            None,
            "node 2 may be of an older release"
        );
        let heartbeat = Heartbeat {
            nonce: 77,
            echo: 9_950,
            is_asking: false,
            has_quorum: true,
            takes_relayed: true,
            format_level: 2,
            relayed: None,
        };
        let context = (Epoch(1), true, Time(10_000));
        liveness.handle_heartbeat(NodeId(2), &heartbeat, Epoch(1), None, context);
        let relayed = relayed(&liveness, 10_100).expect("it takes it");
        assert_eq!(relayed.echo_ms, 99);
        // Node 1's own sign is as old as the last message that it received: a node that only sends must not
        // count as alive.
        assert_eq!(relayed.signs, [sign(150), sign(100), None, None, None]);
    }

    #[test]
    fn an_older_release_hears_all_by_itself() {
        let (mut liveness, _) = started();
        assert!(!liveness.takes_no_relayed(NodeId(2)), "nobody knows yet");
        let heartbeat = Heartbeat {
            nonce: 77,
            echo: 0,
            is_asking: false,
            has_quorum: true,
            takes_relayed: false,
            format_level: 2,
            relayed: None,
        };
        let context = (Epoch(1), true, Time(10_000));
        liveness.handle_heartbeat(NodeId(2), &heartbeat, Epoch(1), None, context);
        assert!(liveness.takes_no_relayed(NodeId(2)));
    }
}
