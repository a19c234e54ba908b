//! The rest of a request that takes more than one step.

use fulmar_commands::table::CommandId;
use fulmar_protocol::resp::RespVersion;

use super::{Client, Context, Request};
use crate::cluster::view::Owner;
use crate::dispatch::Dispatcher;
use crate::dispatch::fanout::Subcommand;
use crate::dispatch::halt::Attempt;
use crate::forward::forwards::{Reply, Target};
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

/// Unfinished work that has a reply to make. A client has at most one job, and its later commands wait for it.
pub(crate) trait Job: Send {
    /// Does a bounded amount of work. `Ok` means that the job has replied, or has begun another job that will.
    ///
    /// A step may come before the event that the last one waited for.
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt;

    /// Takes another node's answer to a part. Late answers to the parts of earlier jobs come here too.
    fn handle_reply(&mut self, _part: usize, _reply: Reply) {}

    /// Releases what the job holds elsewhere. Called once: after its last step, or when its client has gone.
    fn end(&mut self, _dispatcher: &mut Dispatcher<'_>) {}

    /// The job's memory, which counts towards the node's limit.
    fn heap_bytes(&self) -> usize {
        size_of_val(self)
    }

    fn stage(&self) -> Stage {
        Stage::Working
    }
}

/// What a connection must know about its job between two steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Nothing of the command has been executed.
    Unstarted {
        input_bytes: usize,
        is_paused: bool,
    },
    Working,
    /// INFO counts the client as blocked.
    Blocked,
    /// A part of the reply may have been written, so no message may follow yet.
    Replying,
    /// Several nodes or cores execute the command, so the job must end even if its client goes.
    Gathering {
        has_parts_in_flight: bool,
    },
}

impl Client {
    /// Has a node execute a command for this client's job. Returns the number of that part, and its reply unless that comes later.
    pub(super) fn execute_at(
        &mut self,
        owner: Owner,
        (id, args): (CommandId, &[&[u8]]),
        context: &mut Context<'_, '_>,
    ) -> Attempt<(usize, Option<Reply>)> {
        let (part, form) = (
            context.dispatcher.next_part(),
            ReplyForm::Part(RespVersion::Resp2),
        );
        if let Owner::Node(node) = owner {
            context.require_room_for(1, || args.iter().map(|arg| arg.len()).sum())?;
            let command = Subcommand {
                node,
                id: Some(id),
                args: Pending::of(args),
                may_repeat: false,
                version: form.version(),
            };
            context
                .dispatcher
                .send_part(context.id, part, command, |forward| {
                    (forward.database, forward.is_untouched) =
                        (self.state.database, self.state.is_no_touch);
                });
            return Ok((part, None));
        }
        let chains = &mut Vec::new();
        let reply = context.aside(Target::Part(part), |context| {
            self.execute_confirmed(&mut Request::of(id.spec(), args, chains, form), context)
        })?;
        Ok((
            part,
            (!reply.is_empty()).then_some(Reply::Bytes(reply.bytes)),
        ))
    }
}
