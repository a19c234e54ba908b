//! Starts a script, and leaves it to the core's later turns if it takes long.

use fulmar_engine::Database;
use fulmar_protocol::command::Eval;
use fulmar_shard::ShardMask;

use super::call::{Call, Context};
use crate::dispatch::{LONG_SCRIPTS_MAX, LongScript, Origin, Outcome, with_sink};
use crate::latency_monitor::clock_us;
use crate::message::ReplyForm;
use crate::pending::Pending;
use crate::script::Started;

impl Call<'_> {
    /// Starts the script on `shards`, which must be held.
    pub(crate) fn start_script(
        &self,
        eval: &Eval<'_>,
        (shards, database): (&ShardMask, Database),
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let dispatcher = &mut *context.dispatcher;
        if dispatcher.long_scripts.len() == LONG_SCRIPTS_MAX {
            return Outcome::Busy;
        }
        let mut held = dispatcher.shards(context.tokens, self.client);
        held.database = database;
        let replied = context.output.writer().len();
        let started = with_sink(form, context.output.replies(), |sink| {
            let scripts = &dispatcher.process().scripts;
            scripts.start(eval, &mut held, dispatcher.now(), sink)
        });
        match started {
            Started::Ended(executed) => dispatcher.count(self.spec.id, executed),
            Started::Suspended(script) => {
                // The reply to another node has a frame even if it is empty.
                context.output.writer().truncate(replied);
                let reply_id = context.output.reserve();
                context.output.note_delayed(reply_id);
                dispatcher.long_scripts.push_back(LongScript {
                    script,
                    tokens: context.tokens.split_off(shards.iter()),
                    client: self.client.cloned(),
                    origin: Origin {
                        id: self.spec.id,
                        args: Pending::new(&self.argv(), Vec::new()),
                        connection: context.id,
                        reply_id,
                        form,
                    },
                    suspended_us: clock_us(),
                });
            }
        }
        Outcome::Done
    }
}
