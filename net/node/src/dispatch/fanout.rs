//! Sends the parts of a job to other nodes. Each part has a number, under which the job gets one answer or failure.

use std::ops::Range;

use fulmar_cluster::{NodeId, Time};
use fulmar_commands::table::CommandId;
use fulmar_protocol::resp::RespVersion;

use super::Dispatcher;
use crate::forward::forwards::{Destination, Forward, Target};
use crate::forward::node_request::NodeRequest;
use crate::host::ConnectionId;
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

/// A command that one node is to execute for a job.
pub(crate) struct Subcommand {
    pub(crate) node: NodeId,
    /// `None` if only nodes send it.
    pub(crate) id: Option<CommandId>,
    pub(crate) args: Pending,
    pub(crate) may_repeat: bool,
    pub(crate) version: RespVersion,
}

/// Parts that were sent to several members at once.
pub(crate) struct Broadcast {
    parts: Range<usize>,
    answered_count: usize,
}

impl Broadcast {
    /// Counts an answer; false if it belongs to something else.
    pub(crate) fn accept(&mut self, part: usize) -> bool {
        self.answered_count += usize::from(self.parts.contains(&part));
        self.parts.contains(&part)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.answered_count == self.parts.len()
    }
}

impl Dispatcher<'_> {
    /// A number that no other part of this core has.
    pub(crate) fn next_part(&mut self) -> usize {
        self.parts_count += 1;
        self.parts_count
    }

    /// Whether `count` more commands can go to other nodes.
    pub(crate) fn can_forward(&self, count: usize) -> bool {
        self.nodes().is_some_and(|nodes| nodes.has_room(count))
    }

    /// Sends a part, for which there must be room. `adjust` may set its deadline and its user.
    pub(crate) fn send_part(
        &mut self,
        connection: ConnectionId,
        part: usize,
        command: Subcommand,
        adjust: impl FnOnce(&mut Forward),
    ) {
        let destination = Destination {
            connection,
            target: Target::Part(part),
            form: ReplyForm::Part(command.version),
        };
        let now = self.now().cluster_time();
        let mut forward = Forward::new(
            destination,
            command.id,
            command.args,
            command.may_repeat,
            command.node,
            None,
            now,
        );
        adjust(&mut forward);
        if let Some(nodes) = self.nodes_mut() {
            let forward = nodes.boxed(forward);
            nodes.forward(forward);
        }
    }

    /// Sends a request that may be repeated, and returns the number of its part; `None` if there is no room.
    pub(crate) fn ask(
        &mut self,
        connection: ConnectionId,
        node: NodeId,
        request: NodeRequest<'_>,
    ) -> Option<usize> {
        self.ask_by(Time(u64::MAX / 2), connection, node, request)
    }

    /// The same for a request that fails at `deadline`, if that is earlier than usual.
    pub(crate) fn ask_by(
        &mut self,
        deadline: Time,
        connection: ConnectionId,
        node: NodeId,
        request: NodeRequest<'_>,
    ) -> Option<usize> {
        let part = self
            .nodes()?
            .has_room_for_request()
            .then(|| self.next_part())?;
        let command = Subcommand {
            node,
            id: None,
            args: request.encode(),
            may_repeat: true,
            version: RespVersion::Resp2,
        };
        self.send_part(connection, part, command, |forward| {
            forward.due_by(deadline);
            if let NodeRequest::Await { ms, .. } = request {
                forward.allow_wait(ms);
            }
        });
        Some(part)
    }

    /// Asks the other members that are heard and that `is_meant` names, as far as there is room.
    pub(crate) fn broadcast(
        &mut self,
        connection: ConnectionId,
        requests: &[NodeRequest<'_>],
        is_meant: impl Fn(NodeId) -> bool,
    ) -> Broadcast {
        let first = self.parts_count + 1;
        if let Some(view) = self.view().cloned() {
            for node in view
                .other_members()
                .filter(|&node| view.is_heard(node) && is_meant(node))
            {
                for &request in requests {
                    self.ask(connection, node, request);
                }
            }
        }
        Broadcast {
            parts: first..self.parts_count + 1,
            answered_count: 0,
        }
    }
}
