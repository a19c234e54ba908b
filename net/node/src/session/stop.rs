//! When and why a session stops serving its input.

use crate::dispatch::halt::Event;
use crate::dispatch::waits::Wake;
use crate::request::{Client, Context};

/// The most commands of a connection that are executed in one turn, however fast they are.
pub(super) const COMMANDS_PER_TURN: usize = 128;
/// A client that is not authenticated is disconnected when it leaves more replies unread.
pub(super) const UNPROVEN_OUTPUT_BYTES_MAX: usize = 16 * 1_024;

/// Why a session stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// There is no complete command left.
    NeedInput,
    /// It has used its share of the turn.
    Again,
    /// It is in the wait table or a shard's queue, or waits for replies of another core, or until its own are sent.
    Wait,
    /// It accepts no more commands, and closes when all replies are sent.
    Close,
}

/// The result of serving a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Served {
    /// Bytes of the input that were used.
    pub(crate) consumed: usize,
    pub(crate) stop: Stop,
}

/// The memory for a command that has these bytes in a buffer: a long one may be copied when it is complete.
#[inline]
pub(super) fn with_copy(bytes: usize) -> usize {
    bytes + bytes.saturating_sub(1 << 20)
}

/// Stops a session until an event.
#[cold]
pub(super) fn stop_for(event: Event, context: &mut Context<'_, '_>) -> Stop {
    let (dispatcher, id) = (&mut *context.dispatcher, context.id);
    match event {
        Event::Cluster if dispatcher.nodes().is_some() => dispatcher.park(id),
        Event::Turn | Event::Step | Event::Fiber | Event::Cluster => return Stop::Again,
        Event::Memory => dispatcher.wait(Wake::Memory, id),
        Event::Batch => dispatcher.wait(Wake::Batch, id),
        Event::Key => dispatcher.wait(Wake::Keys, id),
        Event::Disk => dispatcher.wait_for_disk(id),
        Event::File | Event::Holders => dispatcher.wait(Wake::Disk, id),
        Event::Tick => dispatcher.wait(Wake::Tick, id),
        Event::Replicas => dispatcher.wait_for_replicas(id),
        Event::Shard | Event::Lock | Event::Reply | Event::Element | Event::Rate => {}
    }
    Stop::Wait
}

/// Does what comes before a listed client's input; `None` if that may be decoded now.
#[inline(always)]
pub(super) fn begin_serving(client: &mut Client, context: &mut Context<'_, '_>) -> Option<Stop> {
    client.registration.set_busy(true);
    if !client.renew(context.dispatcher)
        || !client.state.is_authenticated() && context.output.bytes() > UNPROVEN_OUTPUT_BYTES_MAX
    {
        context.output.is_held = false;
        return Some(Stop::Close);
    }
    let resumed = client.resume(context);
    stop_after(resumed, client, context)
        .or_else(|| context.output.has_mail_left.then_some(Stop::Wait))
}

/// Does what comes behind it.
#[inline(always)]
pub(super) fn end_serving(client: &mut Client, context: &mut Context<'_, '_>) {
    if client.has_pending() {
        client.invalidate_foreign_keys(context);
    }
    client.publish_activity(context.dispatcher.now());
    let is_busy = context.output.pending_count() > 0 || client.has_pending();
    client.registration.set_busy(is_busy);
}

/// Whether to stop after a command that is done, or waits.
#[inline]
pub(super) fn stop_after(
    submitted: Result<(), Event>,
    client: &Client,
    context: &mut Context<'_, '_>,
) -> Option<Stop> {
    match submitted {
        Ok(()) if client.state.is_closing => Some(Stop::Close),
        Ok(()) => context.dispatcher.is_slice_over().then_some(Stop::Again),
        Err(event) => Some(stop_for(event, context)),
    }
}
