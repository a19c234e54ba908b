//! DEBUG SLEEP, which delays no other client.

use fulmar_commands::table::CommandId;

use crate::dispatch::halt::{Attempt, Event};
use crate::request::{Client, Context, Job};
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

pub(crate) struct Sleep {
    pub(crate) args: Pending,
    pub(crate) since_us: u64,
    pub(crate) us: u64,
}

impl Job for Sleep {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let slept_us = context
            .dispatcher
            .host()
            .clock_us()
            .saturating_sub(self.since_us);
        if slept_us < self.us {
            return Err(Event::Tick.into());
        }
        context.reply(CommandId::DEBUG, form, |sink| sink.ok());
        context.dispatcher.record_time(
            CommandId::DEBUG,
            &self.args.args(),
            slept_us,
            Some(&client.state),
        );
        Ok(())
    }

    fn heap_bytes(&self) -> usize {
        self.args.heap_bytes()
    }
}
