//! Does the work of a Sentinel: watches the master, greets the other Sentinels, and tells clients of changes.

use bytes::{Buf, BufMut, TryGetError};
use fulmar_cluster::datagram::DatagramKind;
use fulmar_cluster::{Incarnation, NodeId, Term, Time};
use fulmar_protocol::command::Publication;

use super::Control;
use crate::cluster::map::sentinel::{FAILOVER_MS_MAX, Instance, Sentinels, quorum_of};
use crate::cluster::map::view::ClusterView;
use crate::dispatch::Dispatcher;
use crate::locks::lock;

/// Greetings are repeated, since datagrams get lost.
const GREETING_INTERVAL_MS: u64 = 2_000;
/// node-redis asks for the replicas before it subscribes, and would never learn of one that came in between.
const REMINDERS_COUNT: u8 = 3;
/// The only event that subscribers at other ports get, too.
const SWITCH_MASTER: &str = "+switch-master";

#[derive(Default)]
pub(super) struct SentinelWatch {
    /// The nodes as clients were last told of them, without and with TLS.
    announced: [Vec<Instance>; 2],
    greets_at: Time,
    /// With so many more greetings, clients are reminded of the replicas.
    reminders_count: u8,
    /// After SENTINEL FAILOVER: the replica that is to take over, the term that this ends, and until when it is asked.
    failover: Option<(NodeId, Term, Time)>,
}

impl Control<'_> {
    /// Keeps a link to the master, whose end shows a crash long before missing heartbeats do. Clients ask at once, and
    /// node-redis would dial a dead master for ever unless it is flagged.
    pub(super) fn watch_master(&self, dispatcher: &mut Dispatcher<'_>) {
        if self.process.config.sentinel_port.is_some()
            && let Some(nodes) = dispatcher.nodes_mut()
        {
            let master = self.sentinel.announced[0]
                .first()
                .and_then(|one| one.member);
            lock(&self.shared.sentinels).disconnected = master
                .map(|(node, _)| node)
                .filter(|&node| node != self.shared.own && !nodes.want_control_link(node));
        }
    }

    pub(super) fn note_members_down(&mut self) {
        let (Some(view), Some(decided)) = (self.shared.views.current(), self.coordinator.decided())
        else {
            return;
        };
        let before = lock(&self.shared.sentinels).down.clone();
        // The view may still have a member that was just removed.
        let is_unheard = |node| {
            decided.member(node).is_none()
                || self.coordinator.unheard_members().any(|one| one == node)
        };
        let is_down = |node: &NodeId| {
            self.silent.contains(node) || before.contains(node) && is_unheard(*node)
        };
        let members = view.topology().members().iter().map(|member| member.id);
        let down: Vec<_> = members.filter(is_down).collect();
        if down != before {
            lock(&self.shared.sentinels).down = down;
            self.announce_master(&view.cluster);
        }
    }

    /// Has a replica take over from the sole primary.
    pub(super) fn begin_failover(&mut self, to: NodeId, now: Time) {
        self.sentinel.failover = self
            .sole_term()
            .map(|term| (to, term, now.plus_ms(FAILOVER_MS_MAX)));
        self.repeat_failover(now);
    }

    pub(super) fn repeat_failover(&mut self, now: Time) {
        match self.sentinel.failover {
            Some((to, term, until)) if now < until && self.sole_term() == Some(term) => {
                let request = term.0.to_le_bytes();
                match to == self.shared.own {
                    true => self.handle_failover(&request, now),
                    false => self.send_datagram(to, DatagramKind::Failover, &request),
                }
            }
            _ => self.sentinel.failover = None,
        }
    }

    /// A request names the term that it ends, so a late one does nothing.
    pub(super) fn handle_failover(&mut self, request: &[u8], now: Time) {
        if self
            .sole_term()
            .is_some_and(|term| term.0.to_le_bytes() == request)
            && !self.coordinator.is_failing_over()
        {
            self.has_input |= self.coordinator.handle_fail_over(now);
        }
    }

    fn sole_term(&self) -> Option<Term> {
        let topology = self.newest.as_ref().filter(|one| one.is_whole())?;
        Some(topology.ranges().next()?.1.term)
    }

    pub(super) fn greet_sentinels(&mut self, now: Time) {
        let (shared, config) = (self.shared, &self.process.config);
        let Some(port) = config
            .sentinel_port
            .filter(|_| now >= self.sentinel.greets_at)
        else {
            return;
        };
        self.sentinel.greets_at = now.plus_ms(GREETING_INTERVAL_MS);
        let mut greeting = Vec::new();
        greeting.put_u64_le(shared.own.0);
        greeting.put_u64_le(shared.incarnation.0);
        greeting.put_u16_le(shared.config.announced(port, self.process.port));
        self.send_to_members(DatagramKind::Sentinel, &greeting);
        if let Some(count) = self.sentinel.reminders_count.checked_sub(1) {
            self.sentinel.reminders_count = count;
            self.remind_of_replicas();
        }
    }

    fn remind_of_replicas(&self) {
        for (live, is_encrypted) in self.sentinel.announced.iter().zip([false, true]) {
            for replica in live.iter().filter(|one| one.is_replica) {
                for name in &self.process.config.sentinel_names {
                    self.publish_event(
                        "+slave-reconf-done",
                        &replica_text(replica, name, &live[0]),
                        is_encrypted,
                    );
                }
            }
        }
    }

    pub(super) fn handle_sentinel(&mut self, greeting: &[u8]) {
        let (Ok((node, incarnation, port)), Some(topology)) =
            (decode_greeting(greeting), &self.newest)
        else {
            return;
        };
        if !topology.is_life_of(node, incarnation) {
            return;
        }
        let Sentinels { ports, absent, .. } = &mut *lock(&self.shared.sentinels);
        if ports.insert((node, incarnation), port).is_none() {
            ports.retain(|&(node, incarnation), _| {
                topology.is_life_of(node, incarnation)
                    || absent
                        .iter()
                        .any(|one| one.member == Some((node, incarnation)))
            });
            // It may have dropped this node's greeting, before it knew the members.
            self.sentinel.greets_at = Time(0);
            self.has_input = true;
        }
    }

    /// Tells clients if they should use another node. They then ask for it, so the view must be published.
    pub(super) fn announce_master(&mut self, view: &ClusterView) {
        self.sentinel.greets_at = Time(0);
        for is_encrypted in [false, true] {
            let live = Instance::all_in(view, &lock(&self.shared.sentinels), is_encrypted);
            if live.is_empty() {
                continue;
            }
            let old = std::mem::replace(
                &mut self.sentinel.announced[usize::from(is_encrypted)],
                live.clone(),
            );
            if old != live {
                self.sentinel.reminders_count = REMINDERS_COUNT;
            }
            if !is_encrypted {
                lock(&self.shared.sentinels).note_live(&old, &live, view.topology().is_whole());
            }
            for name in &self.process.config.sentinel_names {
                for (channel, text) in events(name, &old, &live) {
                    self.publish_event(channel, &text, is_encrypted);
                }
            }
        }
    }

    fn publish_event(&self, channel: &str, text: &str, is_encrypted: bool) {
        let process = self.process;
        let message = Publication {
            is_sharded: false,
            channel: channel.as_bytes(),
            message: text.as_bytes(),
        };
        process.pubsub.deliver(&process.pushes, &message, |client| {
            client.is_encrypted() == is_encrypted
                && (channel == SWITCH_MASTER || client.is_at_port(process.config.sentinel_port))
        });
    }
}

fn decode_greeting(mut bytes: &[u8]) -> Result<(NodeId, Incarnation, u16), TryGetError> {
    Ok((
        NodeId(bytes.try_get_u64_le()?),
        Incarnation(bytes.try_get_u64_le()?),
        bytes.try_get_u16_le()?,
    ))
}

fn replica_text(replica: &Instance, name: &str, master: &Instance) -> String {
    let (host, port) = (&replica.host, replica.replica_port);
    format!(
        "slave {host}:{port} {host} {port} @ {name} {} {}",
        master.host, master.port
    )
}

/// The channels and messages that tell of a change of the live nodes.
fn events(name: &str, before: &[Instance], live: &[Instance]) -> Vec<(&'static str, String)> {
    let address = |one: &Instance| format!("{} {}", one.host, one.port);
    let mut events = Vec::new();
    let Some(master) = before.first() else {
        return events;
    };
    let (old, new) = (address(master), address(&live[0]));
    if !master.is_down && live.iter().all(|one| one.is_down || address(one) != old) {
        let (count, quorum) = (
            live.iter().filter(|one| !one.is_down).count(),
            quorum_of(live),
        );
        events.push(("+sdown", format!("master {name} {old}")));
        events.push((
            "+odown",
            format!("master {name} {old} #quorum {count}/{quorum}"),
        ));
    }
    if old != new {
        events.push((SWITCH_MASTER, format!("{name} {old} {new}")));
    }
    let replica = |one| replica_text(one, name, &live[0]);
    for one in live
        .iter()
        .filter(|one| one.is_replica && (old != new || !before.contains(one)))
    {
        events.push(("+slave", replica(one)));
    }
    for one in before
        .iter()
        .filter(|one| one.is_replica && live.iter().all(|other| other.member != one.member))
    {
        events.push(("+sdown", replica(one)));
    }
    events
}
