//! Passes what has become of forwarded commands to their connections.

use fulmar_protocol::CommandError;

use super::Core;
use crate::forward::forwards::Forward;
use crate::forward::forwards::{Destination, Filled, Reply, Target};
use crate::host::{Backend, ConnectionId};
use crate::request::{Returned, execute_returned};
use crate::wire::form::with_sink;
use crate::wire::replies::Replies;

impl<B: Backend> Core<'_, B> {
    pub(super) fn fill_short_replies(&mut self) {
        let Some(nodes) = self.dispatcher.nodes_mut() else {
            return;
        };
        let mut short = std::mem::take(nodes.short_replies());
        short.drain(|id, replies| {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.output.lend(&mut self.pool);
                for (reply_id, reply) in replies {
                    connection.note_forwarded_reply(reply.len());
                    // It fails only if the command has been given up.
                    let _ = connection.output.fill(reply_id, reply, Vec::new());
                }
                self.follow_replies(id);
            }
        });
        if let Some(nodes) = self.dispatcher.nodes_mut() {
            *nodes.short_replies() = short;
        }
    }

    /// Passes on the replies that have waited for confirmation.
    pub(super) fn fill_confirmed(&mut self) {
        for held in self.dispatcher.take_settled_replies() {
            if let Some((inquiry, nodes)) = held.inquiry.zip(self.dispatcher.nodes_mut()) {
                nodes.answer_inquiry(&inquiry, Reply::Bytes(held.reply.bytes));
                continue;
            }
            if held.is_passed
                && let Some(connection) = self.connections.get_mut(held.destination.connection)
            {
                connection.output.lend(&mut self.pool);
                connection.output.end_passed();
            }
            self.fill_late(held.destination, held.reply);
        }
    }

    /// Replaces the late error of a repeated write, if an earlier attempt may have had its effect.
    pub(super) fn correct_repeated(&mut self, destination: &Destination, reply: &mut Replies) {
        let name = (destination.connection, destination.target);
        let Some(write) = self
            .repeated
            .extract_if(.., |one| one.name() == name)
            .next()
        else {
            return;
        };
        if reply.bytes.starts_with(b"-") && write.stays_unknown_after(&reply.bytes) {
            reply.bytes.clear();
            with_sink(destination.form, reply, |sink| {
                sink.error(&CommandError::OutcomeUnknown);
            });
        }
    }

    /// Looks for the receipt of a write whose range is this node's by now.
    fn answer_inquiry(&mut self, inquiry: Box<Forward>) {
        match (
            execute_returned(&inquiry, &mut self.dispatcher),
            self.dispatcher.nodes_mut(),
        ) {
            (Returned::Done(reply), Some(nodes)) => {
                nodes.answer_inquiry(&inquiry, Reply::Bytes(reply.bytes));
            }
            (Returned::Unconfirmed, _) => {
                if let Some(held) = self.dispatcher.confirmations.replies.last_mut() {
                    held.inquiry = Some(inquiry);
                }
            }
            (_, Some(nodes)) => nodes.keep(inquiry),
            (_, None) => {}
        }
    }

    pub(super) fn fill_replies(&mut self, all: Vec<Filled>) {
        // Returned commands of one connection are executed in their order.
        let mut waiting: Vec<ConnectionId> = Vec::new();
        for Filled { destination, reply } in all {
            let reply = match reply {
                Reply::Returned(inquiry) if inquiry.is_inquiry() => {
                    self.answer_inquiry(inquiry);
                    continue;
                }
                reply => reply,
            };
            let Destination {
                connection: id,
                target,
                form,
            } = destination;
            if let (ConnectionId::HOT_KEYS, Target::Part(part)) = (id, target) {
                self.dispatcher.handle_lease_reply(part, reply);
                continue;
            }
            let (Some(connection), dispatcher) =
                (self.connections.get_mut(id), &mut self.dispatcher)
            else {
                continue;
            };
            let progress = match (target, reply) {
                (Target::Part(part), reply) => connection.fill_part(part, reply, dispatcher),
                (Target::Reply(reply_id), Reply::Bytes(bytes)) => {
                    connection.fill_from_node(reply_id, form, Ok(bytes), dispatcher)
                }
                (Target::Reply(reply_id), Reply::Failed(failure)) => {
                    connection.fill_from_node(reply_id, form, Err(failure), dispatcher)
                }
                (Target::Reply(reply_id), Reply::Returned(forward)) => {
                    let is_next = !waiting.contains(&id);
                    match is_next.then(|| execute_returned(&forward, dispatcher)) {
                        Some(Returned::Done(replies)) => {
                            connection.fill(reply_id, replies, dispatcher)
                        }
                        Some(Returned::Failed(failure)) => {
                            connection.fill_from_node(reply_id, form, Err(failure), dispatcher)
                        }
                        Some(Returned::Unconfirmed) => continue,
                        later => {
                            waiting.push(id);
                            match (later, dispatcher.nodes_mut()) {
                                (None | Some(Returned::NotNow), Some(nodes)) => nodes.keep(forward),
                                _ if forward.may_be_executed() => self.repeated.push(*forward),
                                _ => {}
                            }
                            continue;
                        }
                    }
                }
            };
            self.follow(id, progress);
        }
    }
}
