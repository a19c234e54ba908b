//! Keeps EXEC open while its core runs the rest of the queue, since that may have [news](super::news).

use crate::dispatch::halt::Attempt;
use crate::request::{Client, Context, Job};
use crate::wire::form::ReplyForm;

pub(crate) struct LongQueue;

impl Job for LongQueue {
    fn step(&mut self, _: &mut Client, _: ReplyForm, context: &mut Context<'_, '_>) -> Attempt {
        context.require_no_pending()
    }
}
