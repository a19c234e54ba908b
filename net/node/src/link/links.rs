//! A core's connections to other nodes: one per node and purpose. Each is opened when there is something to send, and
//! again after a pause when it breaks.
//!
//! ```text
//! idle -> connecting -> greeting -> open
//!   ^________ a failure, then a pause that doubles ________|
//! ```
//! Frames are appended to a link's buffer during a turn, and sent at its end. The buffer is bounded. When a link
//! breaks, its frames count as lost, whether they were sent or not, and their senders are told. An open link on which
//! nothing arrives is pinged, and breaks if there is no answer. One that is not used for long is closed.
//!
//! A network failure can separate just two nodes. So when a link is silent after something was sent on it, a detour is
//! made: another link, through a third node. It replaces the direct one if the other node answers its greeting. The
//! direct link is tried again from time to time, and replaces the detour when it opens.

mod detours;
mod stalls;

use fulmar_cluster::{Incarnation, NodeId, Time};
use fulmar_protocol::node::Purpose;

use self::stalls::StallWatch;
use crate::host::{ConnectionId, Delivery};

/// A link with this many waiting bytes, including those being sent, accepts no more frames.
pub(crate) const LINK_BYTES_MAX: usize = 4 << 20;
/// The same for published messages.
pub(crate) const PUBLISHED_BYTES_MAX: usize = 32 << 20;
/// TCP waits a second before it resends the packet that opens a connection. So after this time another socket is
/// connected beside the first, up to this many.
const CONNECT_AGAIN_MS: u64 = 100;
const CONNECTS_MAX: u64 = 5;
/// The pause after the first failure, and the longest one.
const PAUSE_MS_MIN: u64 = 50;
const PAUSE_MS_MAX: u64 = 1_000;
/// The pause after the other side has refused the connection, since somebody must change a setting first.
const REFUSED_PAUSE_MS: u64 = 2_000;
/// An open link on which nothing has arrived for this long is pinged. Not earlier, since with many nodes an idle core
/// wakes mostly for these pings. The other side closes the connection after five silent seconds.
const QUIET_MS_MAX: u64 = 2_500;
/// An open link on which nothing has arrived for this long is broken.
const LOST_MS_MAX: u64 = 4_500;
/// The same if something was sent on the link and not answered, or if its greeting is not complete.
pub const SILENT_MS_MAX: u64 = 3_000;
/// A link that was not used for this long is closed.
const IDLE_MS_MAX: u64 = 60_000;
/// An open link is also pinged if nothing has arrived for this long after something was sent.
const UNANSWERED_MS_MAX: u64 = 100;
/// If nothing arrives for this long, or a link takes this long to open, a detour is made. This is later if all nodes
/// answer slowly, since more links would slow them down further.
const DOUBT_MS: u64 = 300;
const DOUBT_TICKS: u8 = 2;
/// A detour leaves the outcome of commands unknown, and restarts transfers. So their links are pinged at each tick for
/// this long, and stay while the other kernel acknowledges that. They stay longer only if their node says that it is
/// busy, since the kernel may be a proxy's.
const PROBED_MS_MAX: u64 = 1_500;
/// How long a link may wait behind a busy node's other work. A node that hangs falls silent much earlier.
pub(crate) const BUSY_MS_MAX: u64 = 3_600_000;
/// A detour is made no earlier than after this many times the usual answer time.
const ANSWER_TIMES: u64 = 10;
/// A detour that is no longer needed is closed after it was not used for this long.
const UNUSED_DETOUR_MS_MAX: u64 = 1_000;
/// More than the buffers of both sockets hold. Once this much was sent, the other side must have read some of it.
const UNREAD_BYTES_MAX: usize = 8 << 20;
/// If more time than this is between two checks of the links, this core was not running. Then it has yet to read what
/// has arrived meanwhile.
const SLEPT_MS: u64 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// There is no socket, and none is connected before `retry_at`.
    Idle { retry_at: Time },
    /// The kernel is connecting this many sockets. The first one that succeeds is used.
    Connecting { count: u64 },
    /// Connected, but the greeting is not complete.
    Greeting(ConnectionId),
    /// Frames can be sent.
    Open(ConnectionId),
}

/// Where the frames of a link go.
pub(crate) struct Way {
    /// The node in between, if it is a detour.
    pub(crate) relay: Option<NodeId>,
    /// The start of the other node that gets them, once the link is open.
    pub(crate) incarnation: Option<Incarnation>,
}

/// The other end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remote {
    /// A known node.
    Node(NodeId),
    /// The node at the address with this index in `--join`.
    Seed(u16),
}

/// Identifies a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkName {
    pub(crate) remote: Remote,
    pub(crate) purpose: Purpose,
    /// The node through which it goes, if it is not direct.
    pub(crate) relay: Option<NodeId>,
}

impl Remote {
    pub(crate) fn link_for(self, purpose: Purpose) -> LinkName {
        LinkName {
            remote: self,
            purpose,
            relay: None,
        }
    }
}

impl LinkName {
    fn by(self, relay: Option<NodeId>) -> Self {
        Self { relay, ..self }
    }
}

/// What is to be done with a connection after a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkAction {
    /// Send a ping.
    Ping,
    /// Tell the kernel how long the other side may take nothing, which depends on whether it is busy.
    SetTimeout { ms: u64 },
    /// Say goodbye and close it, since it was not used for long.
    Leave,
    /// Close it as broken, since the other side does not answer.
    Break,
}

/// A link whose connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) name: LinkName,
    /// Its greeting was complete, so the other side may have received frames.
    pub(crate) was_open: bool,
}

/// A connection to a node, or the state between two of them.
#[derive(Debug)]
struct Link {
    name: LinkName,
    state: State,
    /// Frames to be sent.
    out: Vec<u8>,
    /// The number of bytes being sent after the last flush.
    sending: usize,
    /// It is to be connected even if no frames wait for it.
    is_wanted: bool,
    /// When a sender last asked for it.
    used_at: Time,
    /// When it was connected, or something last arrived.
    heard_at: Time,
    /// When the newest ping was sent that is answered. All that was sent before it has arrived.
    delivered_until: Time,
    /// When a ping was sent that is not answered yet.
    asked_at: Option<Time>,
    /// The ticks since then, or since a later acknowledgement. If this core is late, time passes before a ping has left.
    silent_ticks: u8,
    /// When the first bytes were sent after something last arrived, and how many were sent since.
    unanswered: Option<(Time, usize)>,
    /// As of the last tick, while an answer is missing.
    delivery: Option<Delivery>,
    stalls: StallWatch,
    /// How much longer than usual it is probed, since its node is busy.
    grace_ms: u64,
    /// For a direct link that is replaced by a detour: the node through which that goes.
    replaced_by: Option<NodeId>,
    /// How often it has failed since it was last open.
    failures: u32,
    first_failed_at: Time,
    last_failed_at: Time,
    /// It is to be broken at the next tick, so that a new connection is made.
    must_renew: bool,
    /// The start of the other node with which its connection was opened.
    incarnation: Option<Incarnation>,
}

/// The links of a core.
#[derive(Debug, Default)]
pub(crate) struct Links {
    links: Vec<Link>,
    checked_at: Time,
    /// The moving average of the time until a ping is answered, times 8.
    answer_ms_8: u64,
    /// How much longer than usual to wait for answers, since this node is running late.
    pub(crate) overload_ms: u64,
    /// The number of detours that were tried.
    detours_count: usize,
    /// The nodes that are busy.
    pub(crate) busy: Vec<NodeId>,
    /// No link's stall counts after this time.
    stalls_count_until: Time,
}

impl Links {
    /// The connections of all links.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        (self.links.iter()).filter_map(|link| Some(link.connection()?.0))
    }

    /// The nodes to which a link for this purpose is open, and delivers what is sent; each with that link's relay.
    pub(crate) fn reached(
        &self,
        purpose: Purpose,
        now: Time,
    ) -> impl Iterator<Item = (NodeId, Option<NodeId>)> {
        self.links
            .iter()
            .filter(move |link| link.unanswered_ms(now).min(now.ms_since(link.heard_at)) < SLEPT_MS)
            .filter_map(move |link| match (link.name.remote, link.state) {
                (Remote::Node(node), State::Open(_)) if link.name.purpose == purpose => {
                    Some((node, link.name.relay))
                }
                _ => None,
            })
    }

    /// The buffer for frames to a node; `None` during the pause after a failure, or if too many bytes wait.
    #[inline]
    pub(crate) fn writer(&mut self, name: LinkName, now: Time) -> Option<&mut Vec<u8>> {
        self.writer_and_way(name, now).map(|(out, _)| out)
    }

    /// The buffer for published messages. More of them may wait, since they are not sent again.
    pub(crate) fn writer_for_channels(
        &mut self,
        name: LinkName,
        now: Time,
    ) -> Option<&mut Vec<u8>> {
        let writer = self.writer_with_room(name, now, PUBLISHED_BYTES_MAX);
        writer.map(|(out, _)| out)
    }

    /// The same buffer as [`writer`](Self::writer), and where it leads.
    #[inline]
    pub(crate) fn writer_and_way(
        &mut self,
        name: LinkName,
        now: Time,
    ) -> Option<(&mut Vec<u8>, Way)> {
        self.writer_with_room(name, now, LINK_BYTES_MAX)
    }

    #[inline]
    fn writer_with_room(
        &mut self,
        name: LinkName,
        now: Time,
        bytes_max: usize,
    ) -> Option<(&mut Vec<u8>, Way)> {
        let position = self.active_position(name);
        let link = &mut self.links[position];
        link.used_at = now;
        let is_paused = matches!(link.state, State::Idle { retry_at } if now < retry_at);
        let has_room = link.out.len() + link.sending < bytes_max;
        let way = Way {
            relay: link.name.relay,
            incarnation: link.incarnation,
        };
        (!is_paused && has_room).then_some((&mut link.out, way))
    }

    /// Asks for a link. Returns whether it is open, so that frames are sent at the turn's end; if not, it is connected.
    pub(crate) fn want(&mut self, name: LinkName, now: Time) -> bool {
        let position = self.active_position(name);
        let link = &mut self.links[position];
        link.is_wanted = true;
        link.used_at = now;
        matches!(link.state, State::Open(_))
    }

    /// Keeps a link from being closed as unused, since replies are due on it.
    pub(crate) fn keep_open(&mut self, name: LinkName, now: Time) {
        let mut open = self
            .links
            .iter_mut()
            .filter(|link| matches!(link.state, State::Open(_)));
        if let Some(link) = open.find(|link| link.name == name) {
            link.used_at = now;
        }
    }

    /// The position of the detour that replaces this link, or else of the link itself.
    #[inline]
    fn active_position(&mut self, name: LinkName) -> usize {
        let position = self.position_or_new(name);
        match self.links[position].replaced_by {
            None => position,
            relay => self.position_or_new(name.by(relay)),
        }
    }

    fn position_or_new(&mut self, name: LinkName) -> usize {
        let found = self.links.iter().position(|link| link.name == name);
        found.unwrap_or_else(|| {
            self.links.push(Link {
                name,
                state: State::Idle { retry_at: Time(0) },
                out: Vec::new(),
                sending: 0,
                is_wanted: false,
                used_at: Time(0),
                heard_at: Time(0),
                delivered_until: Time(0),
                asked_at: None,
                silent_ticks: 0,
                unanswered: None,
                delivery: None,
                stalls: StallWatch::default(),
                grace_ms: 0,
                replaced_by: None,
                failures: 0,
                first_failed_at: Time(0),
                last_failed_at: Time(0),
                must_renew: false,
                incarnation: None,
            });
            self.links.len() - 1
        })
    }

    /// Treats a link as alive while the other side's kernel acknowledges more bytes: then the answer is only late,
    /// since there are many packets, some were lost, or its node is slow. To be called before the timeouts are checked.
    pub(crate) fn note_delivery(
        &mut self,
        now: Time,
        mut delivery: impl FnMut(ConnectionId) -> Option<Delivery>,
    ) {
        for link in &mut self.links {
            if link.unanswered.is_some()
                && let Some((id, _)) = link.connection()
                && let Some(after) = delivery(id)
                && let Some(before) = link.delivery.replace(after)
            {
                let has_advanced = after.acknowledged_bytes != before.acknowledged_bytes;
                let is_alive = match link.is_probed(now) {
                    true => has_advanced || after.is_receiver_full,
                    false => has_advanced && before.is_in_flight,
                };
                if is_alive {
                    link.heard_at = now;
                }
            }
        }
    }

    /// Notes which start of the other node has opened a connection.
    pub(crate) fn note_incarnation(&mut self, id: ConnectionId, incarnation: Incarnation) {
        if let Some(link) = self.by_connection(id) {
            link.incarnation = Some(incarnation);
        }
    }

    /// Has the connections to earlier starts of the members broken. A machine that loses power does not close them.
    pub(crate) fn renew_outdated(&mut self, latest: impl Fn(NodeId) -> Option<Incarnation>) {
        for link in &mut self.links {
            if let (Remote::Node(node), Some(incarnation)) = (link.name.remote, link.incarnation) {
                link.must_renew |= latest(node) > Some(incarnation);
            }
        }
    }

    /// Checks the links' timeouts, once per tick. A link that must be closed has already given up its connection.
    pub(crate) fn check_timeouts(&mut self, now: Time) -> Vec<(ConnectionId, LinkAction, Ended)> {
        let has_slept = now.ms_since(self.checked_at) > SLEPT_MS;
        self.checked_at = now;
        let mut actions = Vec::new();
        for place in 0..self.links.len() {
            let is_unused = self.is_unused_detour(place);
            let link = &mut self.links[place];
            if has_slept {
                link.heard_at = now;
                link.unanswered = None;
            }
            let Some((id, ended)) = link.connection() else {
                continue;
            };
            let is_busy =
                matches!(link.name.remote, Remote::Node(node) if self.busy.contains(&node));
            let grace_ms = u64::from(is_busy) * BUSY_MS_MAX;
            if std::mem::replace(&mut link.grace_ms, grace_ms) != grace_ms {
                let ms = SILENT_MS_MAX + grace_ms;
                actions.push((id, LinkAction::SetTimeout { ms }, ended));
            }
            if is_busy && !is_unused {
                // Replies may still be due, however long ago it has sent its last command.
                link.used_at = now;
            }
            if is_busy && link.asked_at.is_some() && link.unanswered.is_none() {
                (link.unanswered, link.heard_at) = (Some((now, 0)), now);
            }
            let silent_ms = now.ms_since(link.heard_at);
            link.silent_ticks = match link.asked_at {
                Some(_) if silent_ms > 0 => link.silent_ticks.saturating_add(1),
                _ => 0,
            };
            let idle_ms_max = if is_unused {
                UNUSED_DETOUR_MS_MAX
            } else {
                IDLE_MS_MAX
            };
            // The third node may still have commands, and deliver them after newer ones. Only a break invalidates them.
            let may_hold_commands = is_unused
                && link.name.purpose == Purpose::Forward
                && link.delivered_until <= link.used_at;
            let is_stuck = may_hold_commands
                && !is_busy
                && link
                    .asked_at
                    .is_some_and(|at| now.ms_since(at) >= UNUSED_DETOUR_MS_MAX + self.overload_ms);
            let is_quiet = may_hold_commands && link.is_empty()
                || silent_ms >= QUIET_MS_MAX
                || link.unanswered_ms(now) >= UNANSWERED_MS_MAX;
            let silent_ms_max = if ended.was_open && link.unanswered.is_none() {
                LOST_MS_MAX
            } else {
                SILENT_MS_MAX
            };
            let is_idle =
                ended.was_open && now.ms_since(link.used_at) >= idle_ms_max && link.is_empty();
            if silent_ms >= silent_ms_max + self.overload_ms || is_stuck || link.must_renew {
                self.fail(place, now, 0);
                actions.push((id, LinkAction::Break, ended));
            } else if is_idle && !may_hold_commands {
                link.reset();
                actions.push((id, LinkAction::Leave, ended));
            } else if ended.was_open && is_quiet && (link.asked_at.is_none() || link.is_probed(now))
            {
                link.asked_at.get_or_insert(now);
                actions.push((id, LinkAction::Ping, ended));
            }
        }
        actions
    }

    /// Handles a broken link, whose waiting frames are lost. If it was a detour in use, the direct link replaces it.
    fn fail(&mut self, place: usize, now: Time, pause_ms_min: u64) {
        self.links[place].fail(now, pause_ms_min);
        let name = self.links[place].name;
        if name.relay.is_some() && !self.is_unused_detour(place) {
            let direct = self.position_or_new(name.by(None));
            self.links[direct].replaced_by = None;
        }
    }

    /// Ends all links for commands to a node. Once their connections are closed as broken, no more of the sent frames
    /// arrive.
    pub(crate) fn cut(&mut self, node: NodeId, now: Time) -> Vec<(Option<ConnectionId>, Ended)> {
        let mut all = Vec::new();
        for place in 0..self.links.len() {
            let link = &mut self.links[place];
            let name = link.name;
            if name.remote != Remote::Node(node) || name.purpose != Purpose::Forward {
                continue;
            }
            if let Some((id, ended)) = link.connection() {
                self.fail(place, now, 0);
                all.push((Some(id), ended));
            } else {
                link.out = Vec::new();
                let was_open = false;
                all.push((None, Ended { name, was_open }));
            }
        }
        all
    }

    /// Handles the answer to a ping that was sent at `sent_at`.
    pub(crate) fn note_pong(&mut self, name: LinkName, sent_at: Time) {
        let position = self.position_or_new(name);
        self.links[position].delivered_until = sent_at;
    }

    /// Handles the arrival of bytes on a link.
    #[inline]
    pub(crate) fn heard(&mut self, id: ConnectionId, now: Time) {
        if let Some(link) = self.by_connection(id) {
            link.heard_at = now;
            link.unanswered = None;
            link.delivery = None;
            if let Some(asked_at) = link.asked_at.take() {
                // The time is limited, since a node that was unreachable says nothing about the others.
                self.answer_ms_8 += now.ms_since(asked_at).min(DOUBT_MS);
                self.answer_ms_8 -= self.answer_ms_8 / 9;
            }
        }
    }

    // --- sockets ---

    /// The links for which a socket is to be connected now.
    pub(crate) fn take_wanted(&mut self, now: Time) -> Vec<LinkName> {
        let mut wanted = Vec::new();
        for link in &mut self.links {
            let count = match link.state {
                State::Idle { retry_at }
                    if now >= retry_at && (link.is_wanted || !link.out.is_empty()) =>
                {
                    link.heard_at = now;
                    1
                }
                State::Connecting { count }
                    if count < CONNECTS_MAX
                        && now.ms_since(link.heard_at) >= count * CONNECT_AGAIN_MS =>
                {
                    count + 1
                }
                _ => continue,
            };
            link.state = State::Connecting { count };
            wanted.push(link.name);
        }
        wanted
    }

    /// Whether a link still needs a connected socket.
    pub(crate) fn is_connecting(&self, name: LinkName) -> bool {
        let found = self.links.iter().find(|link| link.name == name);
        found.is_some_and(|link| matches!(link.state, State::Connecting { .. }))
    }

    /// Handles the success of a connect. The link's socket is now this connection.
    pub(crate) fn connected(&mut self, name: LinkName, id: ConnectionId, now: Time) {
        let position = self.position_or_new(name);
        let link = &mut self.links[position];
        link.state = State::Greeting(id);
        link.heard_at = now;
        link.asked_at = None;
    }

    /// The other side of this connection has authenticated. Returns the link that it replaces, if what was sent there
    /// counts as lost, and that link's connection.
    pub(crate) fn opened(
        &mut self,
        id: ConnectionId,
        now: Time,
    ) -> Option<(Option<ConnectionId>, Ended)> {
        let link = self.by_connection(id)?;
        link.state = State::Open(id);
        link.failures = 0;
        link.used_at = now;
        let name = link.name;
        let position = self.position_or_new(name.by(None));
        let direct = &mut self.links[position];
        let replaced = std::mem::replace(&mut direct.replaced_by, name.relay);
        if name.relay.is_none() {
            // Batches would overtake those that are still on the detour: replication starts a new session at once.
            let is_lost = replaced.is_some() && name.purpose == Purpose::Replicate;
            let was_open = true;
            return is_lost.then_some((None, Ended { name, was_open }));
        }
        let (connection, ended) = direct.connection().unzip();
        let ended = ended.unwrap_or(Ended {
            name: direct.name,
            was_open: false,
        });
        if matches!(direct.state, State::Connecting { .. }) {
            // The kernel continues to connect, but the waiting frames are lost in any case.
            direct.out = Vec::new();
        } else {
            direct.fail(now, PAUSE_MS_MAX);
        }
        Some((connection, ended))
    }

    /// Handles the failure of a connect.
    pub(crate) fn failed(&mut self, name: LinkName, now: Time) {
        let position = self.position_or_new(name);
        self.fail(position, now, 0);
    }

    /// Handles the end of a connection. Returns its link, if it has one.
    pub(crate) fn ended(&mut self, id: ConnectionId, is_refused: bool, now: Time) -> Option<Ended> {
        let name = self.by_connection(id)?.name;
        let place = self.position_or_new(name);
        let ended = Ended {
            name,
            was_open: matches!(self.links[place].state, State::Open(_)) && !is_refused,
        };
        self.fail(place, now, if is_refused { REFUSED_PAUSE_MS } else { 0 });
        Some(ended)
    }

    /// Passes the frames of each open link to `send`, which returns the number of bytes being sent.
    pub(crate) fn flush(
        &mut self,
        now: Time,
        mut send: impl FnMut(ConnectionId, &mut Vec<u8>) -> usize,
    ) {
        for link in &mut self.links {
            if let State::Open(id) = link.state
                && !link.is_empty()
            {
                let waiting = link.out.len();
                link.sending = send(id, &mut link.out);
                link.note_sent(waiting.saturating_sub(link.out.len()), now);
            }
        }
    }

    /// The memory of waiting frames. O(links).
    pub(crate) fn heap_bytes(&self) -> usize {
        self.links.iter().map(|link| link.out.capacity()).sum()
    }

    /// Removes links to former members, and detours that are not wanted, once they have no socket and no pause.
    pub(crate) fn retain(&mut self, now: Time, is_member: impl Fn(NodeId) -> bool) {
        let is_wanted = |remote| match remote {
            Remote::Node(node) => is_member(node),
            Remote::Seed(_) => false,
        };
        self.links.retain(|link| {
            let is_member = is_wanted(link.name.remote);
            !matches!(link.state, State::Idle { retry_at } if now >= retry_at)
                || is_member && (link.name.relay.is_none() || link.is_wanted)
        });
    }

    fn by_connection(&mut self, id: ConnectionId) -> Option<&mut Link> {
        self.links
            .iter_mut()
            .find(|link| matches!(link.state, State::Greeting(own) | State::Open(own) if own == id))
    }
}

impl Link {
    /// Its connection, and what is returned when that ends.
    fn connection(&self) -> Option<(ConnectionId, Ended)> {
        let (id, was_open) = match self.state {
            State::Greeting(id) => (id, false),
            State::Open(id) => (id, true),
            State::Idle { .. } | State::Connecting { .. } => return None,
        };
        let name = self.name;
        Some((id, Ended { name, was_open }))
    }

    fn is_empty(&self) -> bool {
        self.out.is_empty() && self.sending == 0
    }

    /// How long nothing has arrived after something was sent.
    fn unanswered_ms(&self, now: Time) -> u64 {
        let unanswered = self.unanswered;
        unanswered.map_or(0, |(since, _)| now.ms_since(since))
    }

    fn is_probed(&self, now: Time) -> bool {
        let probed_ms = match self.name {
            LinkName {
                purpose: Purpose::Control | Purpose::Relay,
                ..
            } => 0,
            LinkName { relay: Some(_), .. } => self.grace_ms,
            LinkName { relay: None, .. } => PROBED_MS_MAX + self.grace_ms,
        };
        (UNANSWERED_MS_MAX..probed_ms).contains(&self.unanswered_ms(now))
    }

    fn note_sent(&mut self, bytes_count: usize, now: Time) {
        if bytes_count > 0 {
            let (since, sent) = self.unanswered.unwrap_or((now, 0));
            let sent = sent + bytes_count;
            self.unanswered = Some(if sent < UNREAD_BYTES_MAX {
                (since, sent)
            } else {
                (now, 0)
            });
        }
    }

    /// Whether its node may be alive and only unreachable from here, since nothing has arrived for `doubt_ms`.
    fn is_doubtful(&self, now: Time, doubt_ms: u64) -> bool {
        let is_direct = matches!(self.name.remote, Remote::Node(_)) && self.name.relay.is_none();
        let is_silent = now.ms_since(self.heard_at) >= doubt_ms;
        is_direct
            && match self.state {
                State::Open(_) => {
                    is_silent
                        && self.silent_ticks >= DOUBT_TICKS
                        && self.unanswered_ms(now) >= doubt_ms
                }
                State::Connecting { .. } | State::Greeting(_) => is_silent,
                State::Idle { .. } => self.failures > 0 && now.ms_since(self.used_at) < DOUBT_MS,
            }
    }

    /// Resets a broken link, and starts the pause before the next attempt.
    fn fail(&mut self, now: Time, pause_ms_min: u64) {
        let pause_ms = (PAUSE_MS_MIN << self.failures.min(8)).min(PAUSE_MS_MAX);
        if self.failures == 0 {
            self.first_failed_at = now;
        }
        self.last_failed_at = now;
        self.failures += 1;
        self.reset();
        self.state = State::Idle {
            retry_at: now.plus_ms(pause_ms.max(pause_ms_min)),
        };
    }

    /// Forgets the socket and the waiting frames. A new socket may be connected at once.
    fn reset(&mut self) {
        self.state = State::Idle { retry_at: Time(0) };
        self.out = Vec::new();
        self.sending = 0;
        self.unanswered = None;
        self.delivery = None;
        self.is_wanted = false;
        self.must_renew = false;
        self.incarnation = None;
        self.grace_ms = 0;
    }
}

#[cfg(test)]
mod tests;
