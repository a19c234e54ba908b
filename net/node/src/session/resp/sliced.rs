//! Commands on many keys, which are executed a slice per turn so that other clients don't wait for them.

use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::{Outcome as Executed, ShardSet};

use super::RespSession;
use crate::request::Context;
use crate::session::stop::Stop;

impl RespSession {
    /// Executes a slice of the command on many keys; `None` if there is none, or if it is complete.
    #[inline]
    pub(super) fn run_slice(&mut self, context: &mut Context<'_, '_>) -> Option<Stop> {
        let sliced = self.sliced.as_mut()?;
        let dispatcher = &mut *context.dispatcher;
        let mask = sliced.shards_needed(&dispatcher.placement());
        if !dispatcher.try_take_all(context.tokens, &mask) {
            return Some(Stop::Again);
        }
        // Keys that have moved since the last slice are not deleted here, since that would only remove a
        // copy.
        let spec = sliced.spec();
        if spec.is_write() && dispatcher.nodes().is_some() {
            let mut nodes = dispatcher.nodes().into_iter();
            let is_here = nodes.all(|nodes| nodes.shared().serving().executes(true))
                && dispatcher.may_execute(spec, &sliced.next_args(), false, context.tokens);
            if !is_here {
                dispatcher.count(sliced.spec().id, Executed::Failed);
                let error = match sliced.is_begun() {
                    true => CommandError::OutcomeUnknown,
                    false => CommandError::TryAgain,
                };
                self.sliced = None;
                self.encoder(context.output).error(&error);
                return None;
            }
        }
        let since_us = dispatcher.host().clock_us();
        let tracking = &dispatcher.process().tracking;
        let executing = tracking.begin(&self.client, dispatcher.core(), &mask, context.tokens);
        let tracked: Vec<Vec<u8>> = match executing {
            Some(_) => spec
                .keys_in(&sliced.next_args())
                .map(<[u8]>::to_vec)
                .collect(),
            None => Vec::new(),
        };
        let mut shards = dispatcher.shards(context.tokens, None);
        shards.select(self.client.database);
        let mut reply = context.output.replies().sink(self.client.version());
        let is_over = sliced.step(&mut shards, dispatcher.now(), &mut reply);
        for key in &tracked {
            tracking.track_read(dispatcher.core(), spec, &[b"", key]);
        }
        drop(executing);
        self.slices_us += dispatcher.host().clock_us().saturating_sub(since_us);
        if !is_over {
            return Some(Stop::Again);
        }
        dispatcher.count(sliced.spec().id, Executed::Done);
        if let Some(sliced) = self.sliced.take() {
            self.record_time(
                sliced.spec().id,
                || sliced.args(),
                self.slices_us,
                context.dispatcher,
            );
            self.end_choice(Some(sliced.spec()));
        }
        None
    }
}
