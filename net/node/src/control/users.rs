//! Sends the records of users to other nodes: to all after a change here, to each node that joins or returns,
//! and now and then to a random one, since messages may be lost.

use fulmar_cluster::{Member, NodeId, Time};
use fulmar_protocol::node::{CONTROL_BYTES_MAX, Encoder};

use crate::dispatch::Dispatcher;
use crate::link::links::Remote;
use crate::users::access::Access;

/// How often a random node is sent all records.
const REPEAT_MS: u64 = 5_000;

#[derive(Default)]
pub(crate) struct UsersExchange {
    /// The number of this node's changes that were sent to all members.
    told_changes: u64,
    /// The members that were sent all records.
    told: Vec<Member>,
    repeat_at: Time,
}

impl UsersExchange {
    /// Sends the records that are due. Silent members get them when they are heard again. Returns to whom.
    pub(crate) fn turn(
        &mut self,
        access: &Access,
        now: Time,
        dispatcher: &mut Dispatcher<'_>,
    ) -> Vec<NodeId> {
        // Control may have a newer topology, but nothing can be forwarded to members that this core has yet to see.
        let Some(view) = dispatcher.view().cloned() else {
            return Vec::new();
        };
        let changes = access.own_changes();
        let is_changed = std::mem::replace(&mut self.told_changes, changes) != changes;
        let heard: Vec<&Member> = (view.topology().members().iter())
            .filter(|member| member.id != view.own() && view.is_heard(member.id))
            .collect();
        let is_due = now >= self.repeat_at;
        let is_told = |member: &Member| {
            let mut told = self.told.iter();
            told.any(|one| one.id == member.id && one.incarnation == member.incarnation)
        };
        let mut to: Vec<NodeId> = { heard.iter() }
            .filter(|member| is_changed || !is_told(member))
            .map(|member| member.id)
            .collect();
        if is_due {
            self.repeat_at = now.plus_ms(REPEAT_MS);
            access.retry_saving();
        }
        if is_due && !heard.is_empty() {
            let chance = dispatcher.host().random() % heard.len() as u64;
            to.push(heard[usize::try_from(chance).expect("below a length")].id);
        }
        if to.is_empty() {
            return to;
        }
        self.told = heard.into_iter().cloned().collect();
        // A member whose link is down gets its records in a later turn.
        to.retain(|&node| {
            let is_reached = dispatcher
                .nodes_mut()
                .is_some_and(|nodes| nodes.control_writer(Remote::Node(node)).is_some());
            self.told.retain(|member| is_reached || member.id != node);
            is_reached
        });
        if to.is_empty() {
            return to;
        }
        let texts = access.texts(CONTROL_BYTES_MAX);
        for &node in &to {
            for text in texts.iter().filter(|text| !text.is_empty()) {
                let nodes = dispatcher.nodes_mut();
                if let Some(out) = nodes.and_then(|nodes| nodes.control_writer(Remote::Node(node)))
                {
                    Encoder::new(out).users(text);
                }
            }
        }
        to
    }
}
