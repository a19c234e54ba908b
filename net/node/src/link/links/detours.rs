//! Links through a third node, for nodes that only this node can't reach directly.
//!
//! Messages on a broken link may still arrive late. But once a core has made a newer connection, the other
//! side executes nothing from its earlier ones, so lost commands can be sent again on the newer one. When a
//! direct link replaces a detour, replies are still to come through the third node. So the greeting of the
//! direct link says that earlier connections stay valid. If one of these breaks then, the direct link is made
//! again without saying so.

use fulmar_cluster::{NodeId, Time};

use super::{ANSWER_TIMES, DOUBT_MS, Ended, LinkName, Links, Remote, State};
use crate::host::ConnectionId;

/// How long such a link may take to open before another node is tried.
const DETOUR_MS_MAX: u64 = 300;
/// A node is unreachable after so many failures in a row, if they span more time than the removal of a dead member takes.
const UNREACHABLE_FAILURES: u32 = 3;
const FAILING_MS: u64 = 3_000;
/// They count for this long after the link was last needed.
const UNREACHABLE_MS: u64 = 10_000;

impl Links {
    /// Starts links through one of `relays` to nodes that may be unreachable only from here.
    pub(crate) fn start_detours(&mut self, now: Time, relays: impl Fn() -> Vec<NodeId>) {
        let doubt_ms = self.doubt_ms();
        // More connections would only add to the load.
        let is_overloaded = self.overload_ms > DOUBT_MS;
        for place in 0..self.links.len() {
            let link = &mut self.links[place];
            if link.replaced_by.is_some() {
                // A direct link is preferred.
                link.is_wanted = true;
            } else if !is_overloaded
                && link.is_doubtful(now, doubt_ms)
                && !self.has_new_detour(place, now)
            {
                let Remote::Node(node) = self.links[place].name.remote else {
                    continue;
                };
                let name = self.links[place].name;
                let mut relays = relays();
                // Another link through the same node may still have a socket. It must be closed first, since
                // only a new greeting invalidates what was sent there.
                relays.retain(|&relay| relay != node && self.is_idle(name.by(Some(relay))));
                if relays.is_empty() {
                    continue;
                }
                self.detours_count += 1;
                let relay = relays[self.detours_count % relays.len()];
                let position = self.position_or_new(name.by(Some(relay)));
                self.links[position].is_wanted = true;
                self.links[position].used_at = now;
            }
        }
    }

    /// How long a link may be silent before a detour is started.
    fn doubt_ms(&self) -> u64 {
        DOUBT_MS.max(self.answer_ms_8 / 8 * ANSWER_TIMES)
    }

    /// Whether a link has no socket.
    fn is_idle(&self, name: LinkName) -> bool {
        let found = self.links.iter().find(|link| link.name == name);
        found.is_none_or(|link| matches!(link.state, State::Idle { .. }))
    }

    /// Whether a detour for the link in this slot was started recently.
    fn has_new_detour(&self, place: usize, now: Time) -> bool {
        let name = self.links[place].name;
        self.links.iter().any(|link| {
            let is_young = now.ms_since(link.used_at) < DETOUR_MS_MAX;
            link.name.relay.is_some() && link.name.by(None) == name && is_young
        })
    }

    /// Whether the link of this name is still needed. A detour is not needed once the direct link works, or another
    /// detour replaces it.
    pub(crate) fn is_of_use(&mut self, name: LinkName, now: Time) -> bool {
        let position = self.position_or_new(name.by(None));
        let direct = &self.links[position];
        name.relay.is_none()
            || direct.replaced_by.is_none() && direct.is_doubtful(now, self.doubt_ms())
    }

    /// Whether a new link of this name leaves earlier connections valid, because replies are still to come
    /// through another node.
    pub(crate) fn keeps_earlier(&self, name: LinkName) -> bool {
        self.relay_of(name).is_some()
    }

    /// The node through which a link goes.
    fn relay_of(&self, name: LinkName) -> Option<NodeId> {
        let found = self.links.iter().find(|link| link.name == name);
        found.and_then(|link| link.replaced_by)
    }

    /// The nodes that are reached through others, and through which.
    pub(crate) fn detours(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.links.iter().filter_map(|link| match link.name.remote {
            Remote::Node(node) => Some((node, link.replaced_by?)),
            Remote::Seed(_) => None,
        })
    }

    /// The nodes to which no link opens, although one is needed. A node may be repeated.
    pub(crate) fn unreachable(&self, now: Time) -> impl Iterator<Item = NodeId> {
        let failing = self.links.iter().filter(move |link| {
            link.name.relay.or(link.replaced_by).is_none()
                && link.failures >= UNREACHABLE_FAILURES
                && link.last_failed_at.ms_since(link.first_failed_at) >= FAILING_MS
                && now.ms_since(link.used_at) < UNREACHABLE_MS
        });
        failing.filter_map(|link| match link.name.remote {
            Remote::Node(node) => Some(node),
            Remote::Seed(_) => None,
        })
    }

    /// Asks for a link, on a new connection if it `is_new`. Returns false if it has failed since it was last open, and has no detour.
    pub(crate) fn probe(&mut self, name: LinkName, is_new: bool, now: Time) -> bool {
        self.want(name, now);
        let position = self.position_or_new(name);
        let link = &mut self.links[position];
        link.must_renew |= is_new && matches!(link.state, State::Open(_));
        link.failures == 0 || link.replaced_by.is_some()
    }

    /// Whether this link is a detour that does not replace the direct link, or no longer does.
    pub(super) fn is_unused_detour(&self, place: usize) -> bool {
        let name = self.links[place].name;
        name.relay.is_some() && self.relay_of(name.by(None)) != name.relay
    }

    /// Handles the end of a detour. If the direct link has left its connection valid, that link is broken,
    /// too, and returned with its connection.
    pub(crate) fn break_direct(
        &mut self,
        broken: &Ended,
        now: Time,
    ) -> Option<(ConnectionId, Ended)> {
        if broken.name.relay.is_none() || !broken.was_open {
            return None;
        }
        let place = self.position_or_new(broken.name.by(None));
        let connection = self.links[place].connection()?;
        self.fail(place, now, 0);
        Some(connection)
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::{NodeId, Time};
    use fulmar_protocol::node::Purpose;

    use crate::host::ConnectionId;
    use crate::link::links::{Ended, LinkAction, LinkName, Links, Remote};

    const DIRECT: LinkName = LinkName {
        remote: Remote::Node(NodeId(5)),
        purpose: Purpose::Forward,
        relay: None,
    };
    const BY_SIX: LinkName = LinkName {
        relay: Some(NodeId(6)),
        ..DIRECT
    };
    const FIRST: ConnectionId = ConnectionId::new(1, 0);
    const SECOND: ConnectionId = ConnectionId::new(2, 0);
    const THIRD: ConnectionId = ConnectionId::new(3, 0);

    fn open(links: &mut Links, name: LinkName, id: ConnectionId, at: u64) {
        links.want(name, Time(at));
        assert!(links.take_wanted(Time(at)).contains(&name));
        links.connected(name, id, Time(at));
    }

    fn say(links: &mut Links, at: u64) -> Vec<ConnectionId> {
        links.writer(DIRECT, Time(at)).expect("room").push(b'x');
        let mut to = Vec::new();
        links.flush(Time(at), |id, out| {
            out.clear();
            to.push(id);
            0
        });
        to
    }

    /// Ticks at these times, and returns the links for which a socket is wanted then.
    fn tick(links: &mut Links, times: std::ops::RangeInclusive<u64>) -> Vec<(u64, LinkName)> {
        let mut wanted = Vec::new();
        for at in times.step_by(100) {
            links.check_timeouts(Time(at));
            links.start_detours(Time(at), || vec![NodeId(5), NodeId(6)]);
            links.retain(Time(at), |_| true);
            let taken = links.take_wanted(Time(at)).into_iter();
            wanted.extend(taken.map(|name| (at, name)));
        }
        wanted
    }

    /// An open link that is silent since 1,000 and was replaced by a detour at 1,320.
    fn replaced() -> Links {
        let mut links = Links::default();
        open(&mut links, DIRECT, FIRST, 900);
        links.opened(FIRST, Time(900));
        assert!(tick(&mut links, 900..=1_000).is_empty());
        assert_eq!(say(&mut links, 1_000), [FIRST]);
        assert_eq!(tick(&mut links, 1_100..=1_300), [(1_300, BY_SIX)]);
        links.connected(BY_SIX, SECOND, Time(1_310));
        assert!(links.is_of_use(BY_SIX, Time(1_320)));
        let ended = Ended {
            name: DIRECT,
            was_open: true,
        };
        assert_eq!(
            links.opened(SECOND, Time(1_320)),
            Some((Some(FIRST), ended))
        );
        links
    }

    #[test]
    fn what_is_said_to_a_silent_node_goes_by_way_of_another() {
        let mut links = replaced();
        assert_eq!(links.relay_of(DIRECT), Some(NodeId(6)));
        assert!(links.detours().eq([(NodeId(5), NodeId(6))]));
        assert_eq!(say(&mut links, 1_330), [SECOND]);
        let by_seven = LinkName {
            relay: Some(NodeId(7)),
            ..DIRECT
        };
        assert!(!links.is_of_use(by_seven, Time(1_340)), "one is enough");
    }

    #[test]
    fn an_overloaded_node_starts_no_detour() {
        for (overload_ms, starts) in [(0, true), (1_000, false)] {
            let mut links = Links {
                overload_ms,
                ..Links::default()
            };
            open(&mut links, DIRECT, FIRST, 900);
            links.opened(FIRST, Time(900));
            tick(&mut links, 900..=1_000);
            say(&mut links, 1_000);
            assert_eq!(!tick(&mut links, 1_100..=1_300).is_empty(), starts);
        }
    }

    #[test]
    fn a_node_that_was_only_slow_is_left_alone() {
        let mut links = Links::default();
        open(&mut links, DIRECT, FIRST, 900);
        links.opened(FIRST, Time(900));
        say(&mut links, 1_000);
        tick(&mut links, 1_000..=1_300);
        links.connected(BY_SIX, SECOND, Time(1_310));
        links.heard(FIRST, Time(1_311));
        assert!(!links.is_of_use(BY_SIX, Time(1_312)));
        links.ended(SECOND, false, Time(1_313));
        assert_eq!(say(&mut links, 1_314), [FIRST]);
    }

    #[test]
    fn the_direct_link_takes_its_place_back_while_replies_still_come_by_the_other() {
        let mut links = replaced();
        assert!(tick(&mut links, 1_400..=2_400).contains(&(2_400, DIRECT)));
        assert!(links.keeps_earlier(DIRECT));
        links.connected(DIRECT, THIRD, Time(2_401));
        assert_eq!(links.opened(THIRD, Time(2_402)), None);
        assert_eq!(say(&mut links, 2_403), [THIRD]);
        assert!(!links.keeps_earlier(DIRECT));
        // Frames that were lost with the detour may still arrive, until a greeting invalidates earlier connections.
        let ended = links.ended(SECOND, false, Time(2_404)).expect("it was one");
        let broken = links.break_direct(&ended, Time(2_404)).expect("it has");
        assert_eq!(broken.0, THIRD);
        assert_eq!(links.break_direct(&broken.1, Time(2_404)), None);
        assert!(!links.keeps_earlier(DIRECT));
        // A detour that is no longer needed is closed.
        let mut links = replaced();
        tick(&mut links, 1_400..=2_400);
        links.connected(DIRECT, THIRD, Time(2_401));
        links.opened(THIRD, Time(2_402));
        let left = (2_500..=6_000).step_by(100).find_map(|at| {
            links.note_pong(BY_SIX, Time(at));
            links.heard(SECOND, Time(at));
            let mut actions = links.check_timeouts(Time(at)).into_iter();
            actions.find(|(_, action, _)| *action == LinkAction::Leave)
        });
        assert_eq!(left.map(|(id, ..)| id), Some(SECOND));
    }

    #[test]
    fn a_detour_that_has_not_answered_is_broken_instead_of_closed() {
        let mut links = replaced();
        tick(&mut links, 1_400..=2_400);
        assert_eq!(say(&mut links, 2_400), [SECOND]);
        // The reply to an earlier command proves nothing.
        links.heard(SECOND, Time(2_400));
        links.connected(DIRECT, THIRD, Time(2_401));
        links.opened(THIRD, Time(2_402));
        let mut actions = (2_500..=4_000)
            .step_by(100)
            .flat_map(|at| links.check_timeouts(Time(at)));
        let end = actions.find(|(id, action, _)| *id == SECOND && *action != LinkAction::Ping);
        assert_eq!(end.map(|(_, action, _)| action), Some(LinkAction::Break));
    }

    #[test]
    fn a_node_that_falls_silent_again_is_greeted_anew() {
        let mut links = replaced();
        tick(&mut links, 1_400..=2_400);
        links.connected(DIRECT, THIRD, Time(2_401));
        links.opened(THIRD, Time(2_402));
        assert_eq!(say(&mut links, 2_403), [THIRD]);
        // The old link through node 6 still exists, and is closed before a new one is made.
        let mut wanted = Vec::new();
        for at in (2_500..=4_500).step_by(100) {
            links.note_pong(BY_SIX, Time(at));
            links.heard(SECOND, Time(at));
            wanted.extend(tick(&mut links, at..=at));
        }
        let (at, name) = wanted[0];
        assert!(
            name == BY_SIX && (2_400..=2_900).contains(&at),
            "{wanted:?}"
        );
    }

    #[test]
    fn a_broken_way_by_another_gives_the_place_back() {
        let mut links = replaced();
        let ended = links.ended(SECOND, false, Time(1_400)).expect("it was one");
        assert_eq!(links.break_direct(&ended, Time(1_400)), None);
        assert_eq!(links.relay_of(DIRECT), None);
        // If the direct link has already left the detour's connection valid, it breaks, too.
        let mut links = replaced();
        tick(&mut links, 1_400..=2_400);
        links.connected(DIRECT, THIRD, Time(2_401));
        let ended = links.ended(SECOND, false, Time(2_402)).expect("it was one");
        let broken = links.break_direct(&ended, Time(2_402));
        assert_eq!(broken.map(|(id, _)| id), Some(THIRD));
    }
}
