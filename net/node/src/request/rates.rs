//! Delays the commands of a user that is above its rates.
//!
//! A command gets its turn when it comes, so a user's connections are served in order. Replies count when they are sent, and so
//! delay later commands.

use std::cell::Cell;
use std::sync::Arc;

use fulmar_commands::acl::User;
use fulmar_commands::table::Flags;
use fulmar_engine::Time;
use fulmar_protocol::CommandError;

use super::{Client, Context, Request};
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Event};
use crate::dispatch::waits::Wake;

/// A command gets an alarm only when its turn is as near as this, so that none outlives its connection for long.
const ALARM_MS_MAX: u64 = 200;

/// A client that has closed its sending side is not kept for a longer wait. Most likely it has given up.
const CLOSED_WAIT_MS_MAX: u64 = 1_000;

/// What a client needs if its user has rates.
#[derive(Default)]
pub(super) struct Meter {
    /// When its present request may begin.
    turn: Time,
    /// The long value of that request, if it had its turn before it arrived.
    prepaid_bytes: Option<usize>,
    /// Of its unsent bytes, so many are not replies.
    pushed_bytes: Cell<usize>,
}

impl Client {
    /// Gives a new request its turn. Those that log in don't wait, since they may be another user's.
    pub(super) fn charge_request(
        &mut self,
        request: &Request<'_, '_>,
        dispatcher: &Dispatcher<'_>,
    ) {
        let (now, bytes) = (dispatcher.now().time, request.bytes_count());
        self.meter.turn = now;
        if let Some(prepaid) = self.meter.prepaid_bytes.take() {
            self.state
                .user
                .charge(0, bytes.saturating_sub(prepaid), now);
        } else if !request.spec.flags.contains(Flags::NO_AUTH)
            && (self.state.is_authenticated() || !self.origin.is_resp())
        {
            self.draw_turn(bytes, dispatcher);
        }
    }

    /// Lets a request wait before its long value takes memory. That of HTTP has no user yet.
    pub(crate) fn prepay(&mut self, bytes: usize, context: &mut Context<'_, '_>) -> Attempt {
        if !(self.checks.has_rates && self.origin.is_resp()) {
            return Ok(());
        }
        if self.meter.prepaid_bytes.is_none() {
            self.meter.prepaid_bytes = Some(bytes);
            self.draw_turn(bytes, context.dispatcher);
        }
        self.await_turn(context)
    }

    fn draw_turn(&mut self, bytes: usize, dispatcher: &Dispatcher<'_>) {
        let now = dispatcher.now().time;
        self.meter.turn = self.state.user.charge(1, bytes, now);
        dispatcher
            .counters()
            .delayed_commands
            .add((self.meter.turn > now).into());
    }

    #[cold]
    pub(crate) fn charge_reply(&self, bytes: usize, now: Time) {
        if self.checks.has_rates {
            let pushed = self.meter.pushed_bytes.get();
            self.meter.pushed_bytes.set(pushed.saturating_sub(bytes));
            self.state.user.charge(0, bytes.saturating_sub(pushed), now);
        }
    }

    /// Messages are free, since it is their publisher who sets the pace.
    pub(super) fn exempt_pushes(&self, bytes: usize) {
        if self.checks.has_rates {
            self.meter.pushed_bytes.update(|pushed| pushed + bytes);
        }
    }

    /// Takes a later version of its user. Other rates end its wait.
    pub(super) fn renew_user(&mut self, user: &Arc<User>) {
        if !user.rates().eq(self.state.user.rates()) {
            self.meter = Meter::default();
        }
        // Its registration must not keep the old version alive.
        if !Arc::ptr_eq(
            &std::mem::replace(&mut self.state.user, Arc::clone(user)),
            user,
        ) {
            self.registration.publish_client(&self.state);
        }
    }

    /// Its next requests count for the user with this name; `None` if no user has rates.
    pub(crate) fn charge_to(&mut self, name: Option<&[u8]>, dispatcher: &Dispatcher<'_>) {
        if name.is_some() || self.checks.has_rates {
            let users = dispatcher.process().access.users();
            let user = name.and_then(|name| users.get(name));
            self.state.user = user.unwrap_or_else(|| users.default_user()).clone();
            self.restrict(dispatcher);
        }
    }

    /// Counts a request for a page as a command. Returns whether it may have to wait for its turn.
    pub(crate) fn charge_page(&mut self, context: &mut Context<'_, '_>) -> bool {
        if self.checks.has_rates {
            context.output.is_metered = true;
            self.draw_turn(0, context.dispatcher);
        }
        self.checks.has_rates
    }

    /// Holds a request back until its turn.
    pub(crate) fn delay(&mut self, may_block: bool, context: &mut Context<'_, '_>) -> Attempt {
        // A worker that has gone must not take a job.
        let ms_max = if may_block { 0 } else { CLOSED_WAIT_MS_MAX };
        if self.is_input_over && self.meter.turn.0 > context.dispatcher.now().time.0 + ms_max {
            self.state.is_closing = true;
            return Err(CommandError::script(
                "ERR the connection was closed while its user's rate limit delayed it",
            )
            .into());
        }
        self.await_turn(context)
    }

    fn await_turn(&self, context: &mut Context<'_, '_>) -> Attempt {
        match self
            .meter
            .turn
            .0
            .saturating_sub(context.dispatcher.now().time.0)
        {
            ms if ms == 0 || context.dispatcher.process().is_stopping() => return Ok(()),
            ms @ ..=ALARM_MS_MAX => {
                context
                    .dispatcher
                    .waits
                    .set_alarm((context.now().plus_ms(ms), context.id, 0));
            }
            _ => context.dispatcher.wait(Wake::Tick, context.id),
        }
        Err(Event::Rate.into())
    }
}
