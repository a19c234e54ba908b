//! SAVE, and the SHUTDOWN of a single server, which wait for a snapshot without delaying anybody else.

use fulmar_commands::server::ConnectionCommand;
use fulmar_commands::table::CommandId;
use fulmar_protocol::CommandError;

use crate::dispatch::halt::{Attempt, Event};
use crate::request::{Client, Context, Job};
use crate::wire::form::ReplyForm;

struct Save {
    /// The number of the snapshot that it waits for.
    snapshot: u64,
    /// The command is SHUTDOWN.
    stops: bool,
}

impl Client {
    /// Begins the snapshot that a command waits for; false if it needs none. As in Redis, a SHUTDOWN that can't save
    /// is refused and the server goes on. That can be known only before the clients are sent away.
    pub(crate) fn begin_save(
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
        self.begin(
            Box::new(Save {
                snapshot: snapshots.request()?,
                stops,
            }),
            form,
        );
        Ok(true)
    }
}

impl Job for Save {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let process = context.dispatcher.process();
        let outcome = process
            .snapshots
            .outcome(self.snapshot)
            .ok_or(Event::Tick)?;
        // Without the rules of the shares, the next start could evict protected keys.
        let rules = process.shares.saved().ok_or(Event::Tick)?;
        let rules = rules.map_err(|error| format!("the rules of the shares: {error}"));
        if let Err(failure) = outcome.and(rules) {
            let what = if self.stops {
                "Errors trying to SHUTDOWN"
            } else {
                "cannot save"
            };
            return Err(CommandError::script(format!("ERR {what}: {failure}")).into());
        } else if self.stops {
            tracing::info!(client = %client.state.address, "stopping: a client has sent SHUTDOWN");
            process.stop();
            client.state.is_closing = true;
        } else {
            context.reply(CommandId::SAVE, form, |sink| sink.ok());
        }
        Ok(())
    }
}
