//! The waiters of another node's clients, by their tickets; see `request::jobs::blocking`.

use std::collections::BTreeMap;
use std::sync::Arc;

use fulmar_cluster::Time;
use fulmar_shard::Waiter;

use crate::dispatch::Dispatcher;
use crate::dispatch::waits::ClusterState;
use crate::host::ConnectionId;
use crate::request::Context;
use crate::wire::form::{ReplyForm, with_sink};

/// How long a ticket lasts without an AWAIT.
const IDLE_MS_MAX: u64 = 5_000;
/// The most tickets of a connection. Further waiters get no place, and so try again at once.
const TICKETS_MAX: usize = 1 << 17;
/// What a ticket takes here and in the queue of one key.
const TICKET_BYTES: usize = 600;

#[derive(Default)]
pub(super) struct Tickets {
    all: BTreeMap<u64, Ticket>,
    /// Those that must be looked at.
    due: Vec<u64>,
}

struct Ticket {
    waiter: Arc<Waiter>,
    /// What its command has found nothing with.
    cluster: ClusterState,
    /// The open AWAIT.
    asked: Option<ReplyForm>,
    /// When that ends, or else the ticket.
    until: Time,
}

impl Tickets {
    pub(super) fn heap_bytes(&self) -> usize {
        self.all.len() * TICKET_BYTES
    }

    pub(super) fn have_work(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn note_woken(&mut self, number: u64) {
        self.due.push(number);
    }

    /// The waiter as which a command with this ticket is executed.
    pub(super) fn waiter(&self, number: u64, context: &Context<'_, '_>) -> Arc<Waiter> {
        let known = self.all.get(&number).map(|one| Arc::clone(&one.waiter));
        known.unwrap_or_else(|| context.dispatcher.new_waiter(context.id, number))
    }

    /// That command has found nothing.
    pub(super) fn keep(&mut self, number: u64, waiter: Arc<Waiter>, context: &mut Context<'_, '_>) {
        self.take(number, context);
        if self.all.len() < TICKETS_MAX {
            let cluster = context.dispatcher.cluster_state();
            let ticket = Ticket {
                waiter,
                cluster,
                asked: None,
                until: Time(0),
            };
            self.put(number, ticket, IDLE_MS_MAX, context);
        }
    }

    pub(super) fn end(&mut self, number: u64, context: &mut Context<'_, '_>) {
        if let Some(ticket) = self.take(number, context) {
            context.dispatcher.cleanups.end_waiter(ticket.waiter);
        }
    }

    /// Handles an AWAIT.
    pub(super) fn ask(
        &mut self,
        (number, ms): (u64, u64),
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) {
        if ms == 0 {
            self.end(number, context);
        }
        match self.take(number, context) {
            Some(ticket) => {
                self.put(
                    number,
                    Ticket {
                        asked: Some(form),
                        ..ticket
                    },
                    ms,
                    context,
                );
                self.check(number, context);
            }
            None => answer(form, true, context),
        }
    }

    #[inline]
    pub(super) fn run(&mut self, context: &mut Context<'_, '_>) {
        while let Some(number) = self.due.pop() {
            self.check(number, context);
        }
    }

    pub(super) fn close(&self, id: ConnectionId, dispatcher: &mut Dispatcher<'_>) {
        for (&number, ticket) in &self.all {
            dispatcher.waits.clear_alarm(&(ticket.until, id, number));
        }
    }

    fn check(&mut self, number: u64, context: &mut Context<'_, '_>) {
        let Some(ticket) = self.all.get(&number) else {
            return;
        };
        let was_asked = ticket.asked.is_some();
        if (context.now() >= ticket.until || was_asked && ticket.is_woken(context))
            && let Some(ticket) = self.take(number, context).filter(|_| was_asked)
        {
            self.put(number, ticket, IDLE_MS_MAX, context);
        }
    }

    /// Removes a ticket, and answers its AWAIT.
    fn take(&mut self, number: u64, context: &mut Context<'_, '_>) -> Option<Ticket> {
        let mut ticket = self.all.remove(&number)?;
        context.output.avoids_batches = !self.all.is_empty();
        (context.dispatcher.waits).clear_alarm(&(ticket.until, context.id, number));
        if let Some(form) = ticket.asked.take() {
            answer(form, ticket.is_woken(context), context);
        }
        Some(ticket)
    }

    fn put(&mut self, number: u64, ticket: Ticket, ms: u64, context: &mut Context<'_, '_>) {
        let until = Time(context.now().0.saturating_add(ms));
        context
            .dispatcher
            .waits
            .set_alarm((until, context.id, number));
        context.output.avoids_batches = true;
        self.all.insert(number, Ticket { until, ..ticket });
    }
}

impl Ticket {
    fn is_woken(&self, context: &Context<'_, '_>) -> bool {
        self.waiter.is_woken() || self.cluster != context.dispatcher.cluster_state()
    }
}

fn answer(form: ReplyForm, is_woken: bool, context: &mut Context<'_, '_>) {
    with_sink(form, context.output.replies(), |sink| {
        sink.integer(is_woken.into());
    });
}
