//! SAVE, and the SHUTDOWN of a single server, which wait for a snapshot without delaying anybody else.

use fulmar_commands::server::ConnectionCommand;
use fulmar_commands::table::CommandId;
use fulmar_protocol::CommandError;

use super::waiting::Work;
use super::{Attempt, Client, Context, Event};
use crate::shards::message::ReplyForm;

impl Client {
    /// Begins the snapshot that a command waits for; false if it needs none. As in Redis, a SHUTDOWN that can't save
    /// is refused and the server goes on. That can be known only before the clients are sent away.
    pub(super) fn begin_save(
        &mut self,
        command: &ConnectionCommand<'_>,
        form: ReplyForm,
        context: &Context<'_, '_>,
    ) -> Attempt<bool> {
        let process = context.dispatcher.process();
        let (snapshots, is_alone) = (&process.snapshots, process.cluster.is_none());
        let stops = match *command {
            ConnectionCommand::Save => false,
            ConnectionCommand::Shutdown {
                saves: None | Some(true),
                is_forced: false,
                ..
            } if is_alone && snapshots.require().is_ok() && !snapshots.is_loading() => true,
            _ => return Ok(false),
        };
        self.begin(Work::Save(snapshots.request()?, stops), form);
        Ok(true)
    }

    pub(super) fn await_snapshot(
        &mut self,
        (ticket, stops): (u64, bool),
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let process = context.dispatcher.process();
        let outcome = process.snapshots.outcome(ticket).ok_or(Event::Tick)?;
        if let Err(failure) = outcome {
            let what = if stops {
                "Errors trying to SHUTDOWN"
            } else {
                "cannot save"
            };
            return Err(CommandError::script(format!("ERR {what}: {failure}")).into());
        } else if stops {
            tracing::info!(client = %self.state.address, "stopping: a client has sent SHUTDOWN");
            process.stop();
            self.state.is_closing = true;
        } else {
            context.reply(CommandId::SAVE, form, |sink| sink.ok());
        }
        Ok(())
    }
}
