//! Takes a client's commands one after the other, and runs the job of one that is not done at once.

use fulmar_cluster::ShardIndex;
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_engine::{Database, Key};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;
use fulmar_shard::StagedChain;

use super::jobs::retry::Retry;
use super::{Client, Context, Job, Request, Stage};
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::dispatch::{Call, Sender};
use crate::forward::forwards::Reply;
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;
use fulmar_commands::server::Replying;

/// A job that has begun. A client has at most one, and another node's link has many.
pub(crate) struct RunningJob {
    pub(crate) job: Box<dyn Job>,
    form: ReplyForm,
    /// The client is counted among the blocked ones.
    is_blocked: bool,
}

impl RunningJob {
    /// Takes the next step. A job that waits for nothing then has replied, and is ended.
    pub(crate) fn step(
        &mut self,
        client: &mut Client,
        context: &mut Context<'_, '_>,
    ) -> Result<(), Event> {
        match self.job.step(client, self.form, context) {
            Ok(()) => {}
            Err(Halt::Wait(event)) => {
                debug_assert!(
                    client.waiting.is_none(),
                    "a job that waits has begun no other"
                );
                return Err(event);
            }
            Err(Halt::Refuse(error)) => {
                let spec = client.state.last_command.map(CommandId::spec);
                client.refuse(spec, &error, (&mut Vec::new(), self.form), context);
            }
            Err(Halt::Return(_)) => unreachable!("a request that has begun is not returned"),
        }
        self.end(context.dispatcher);
        Ok(())
    }

    /// To be called when the job stops to wait.
    fn pause(&mut self, dispatcher: &Dispatcher<'_>) {
        let is_blocked = matches!(
            self.job.stage(),
            Stage::Blocked
                | Stage::Unstarted {
                    is_paused: true,
                    ..
                }
        );
        self.set_blocked(is_blocked, dispatcher);
    }

    pub(crate) fn end(&mut self, dispatcher: &mut Dispatcher<'_>) {
        self.set_blocked(false, dispatcher);
        self.job.end(dispatcher);
    }

    fn set_blocked(&mut self, is_blocked: bool, dispatcher: &Dispatcher<'_>) {
        if std::mem::replace(&mut self.is_blocked, is_blocked) != is_blocked {
            dispatcher.process().clients.set_blocked(is_blocked);
        }
    }
}

impl Client {
    /// Executes a command, or keeps it until [`resume`](Self::resume) does.
    ///
    /// # Errors
    /// What it waits for.
    pub(crate) fn submit_args(
        &mut self,
        (argv, chains): (Argv<'_>, &mut Vec<Option<StagedChain>>),
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Result<(), Event> {
        match Request::parse(argv, chains, form) {
            Ok(mut request) => self.submit(&mut request, context),
            Err(error) => {
                self.refuse(None, &error, (chains, form), context);
                Ok(())
            }
        }
    }

    /// The same for a command that has been looked up.
    #[inline(always)]
    pub(crate) fn submit(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Result<(), Event> {
        debug_assert!(
            self.waiting.is_none(),
            "no command overtakes the one that its client waits for"
        );
        self.state.last_command = Some(request.spec.id);
        if request.spec.may_take_data(request.argv.args) || request.spec.id == CommandId::EXEC {
            context.output.has_removed_data = true;
        }
        let attempt = match self.checks.is_restricted {
            true => self.attempt_restricted(request, context),
            false => self.attempt(request, context),
        };
        if attempt.is_ok()
            && self.waiting.is_none()
            && self.news.is_empty()
            && self.state.write_id.is_none()
            && !self.state.tracking.is_on()
        {
            return Ok(());
        }
        self.settle(attempt, request, context)
    }

    /// Whether its requests pass all steps before their execution untouched. Commands on data don't change that.
    #[inline(always)]
    pub(crate) fn needs_no_checks(&self, dispatcher: &Dispatcher<'_>) -> bool {
        let state = &self.state;
        dispatcher.nodes().is_none()
            && !(self.checks.is_restricted || self.transaction.is_open() || self.marks_shards())
            && state.write_id.is_none()
            && state.database == Database::FIRST
            && state.replying == Replying::On
    }

    /// Executes a command on one key for such a client. False if nothing has happened, and it must be [submitted](Self::submit).
    #[inline(always)]
    pub(crate) fn try_unchecked(
        &mut self,
        (spec, args): (&'static CommandSpec, &[&[u8]]),
        (shard, key): &(ShardIndex, Key<'_>),
        context: &mut Context<'_, '_>,
    ) -> bool {
        debug_assert!(spec.has_one_key && self.needs_no_checks(context.dispatcher));
        self.state.last_command = Some(spec.id);
        let call = Call {
            spec,
            argv: &Argv { args, staged: &[] },
            form: &ReplyForm::Resp(self.state.version()),
            sender: Sender::Client(&self.state),
        };
        !spec.may_take_steps
            && !context.dispatcher.hot_copies.may_have(key)
            && context
                .dispatcher
                .run_on_one(
                    call,
                    (*shard, key),
                    context.id,
                    context.tokens,
                    context.output,
                )
                .is_ok()
    }

    /// Handles all ends of a first attempt but the usual one.
    #[cold]
    fn settle(
        &mut self,
        attempt: Attempt,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Result<(), Event> {
        match attempt {
            Ok(()) => {}
            Err(Halt::Refuse(error)) => self.refuse(
                Some(request.spec),
                &error,
                (request.chains, request.form),
                context,
            ),
            Err(Halt::Wait(event)) => {
                let args = Pending::new(&request.argv, std::mem::take(request.chains));
                self.begin(Retry::new(request.spec, args, event), request.form);
                self.waiting
                    .iter_mut()
                    .for_each(|one| one.pause(context.dispatcher));
                return Err(event);
            }
            Err(Halt::Return(_)) => unreachable!("another node's requests wait in its session"),
        }
        self.finish(context);
        self.resume(context)
    }

    /// Continues the request that is not done, if there is one.
    ///
    /// # Errors
    /// What it waits for now.
    #[inline]
    pub(crate) fn resume(&mut self, context: &mut Context<'_, '_>) -> Result<(), Event> {
        while self.waiting.is_some() {
            self.step(context)?;
        }
        Ok(())
    }

    /// Does what follows a request, unless that has further steps.
    fn finish(&mut self, context: &mut Context<'_, '_>) {
        if self.waiting.is_none() {
            (self.reads_at_once, self.awaits_long, self.aborts_count) = (false, false, 0);
            self.wait_number = self.wait_number.wrapping_add(1);
            // An id before MULTI is for the EXEC.
            (self.state.write_id).take_if(|_| {
                self.state.last_command != Some(CommandId::WRITEID) && !self.transaction.is_open()
            });
            self.transit.end_wait();
            self.end_tracked(context.output);
            self.send_news(context);
        }
    }

    /// Answers a command with an error instead of executing it. `spec` is `None` if it was not recognized.
    #[cold]
    pub(crate) fn refuse(
        &mut self,
        spec: Option<&CommandSpec>,
        error: &CommandError,
        (chains, form): (&mut Vec<Option<StagedChain>>, ReplyForm),
        context: &mut Context<'_, '_>,
    ) {
        let id = match error {
            CommandError::WrongArity(name) => Some(CommandId::named(name)),
            _ => spec.map(|spec| spec.id),
        };
        let cleanups = &mut context.dispatcher.cleanups;
        cleanups.free(chains);
        match id {
            Some(CommandId::EXEC) => cleanups.end_transaction(self.transaction.abandon()),
            _ => cleanups.free(&mut self.transaction.abort()),
        }
        self.end_choice(spec);
        self.state.write_id = None;
        context
            .dispatcher
            .refuse(id, error, form, context.output.replies());
    }

    // --- its job ---

    /// Makes `job` the rest of the present request. Its first step is taken by [`resume`](Self::resume).
    pub(crate) fn begin(&mut self, job: Box<dyn Job>, form: ReplyForm) {
        debug_assert!(self.waiting.is_none(), "a client has one job at most");
        self.waiting = Some(RunningJob {
            job,
            form,
            is_blocked: false,
        });
    }

    #[cold]
    fn step(&mut self, context: &mut Context<'_, '_>) -> Result<(), Event> {
        let Some(mut waiting) = self.waiting.take() else {
            return Ok(());
        };
        if waiting.is_blocked && self.has_closed {
            self.give_up_pops();
        }
        if let Err(event) = waiting.step(self, context) {
            self.waiting.insert(waiting).pause(context.dispatcher);
            return Err(event);
        }
        self.finish(context);
        Ok(())
    }

    /// Takes the job of another node's request, which waits in that node's session.
    #[inline]
    pub(crate) fn take_job(&mut self) -> Option<RunningJob> {
        self.waiting.take()
    }

    /// Gives up the job, since the client has gone.
    pub(crate) fn end_waiting(&mut self, dispatcher: &mut Dispatcher<'_>) {
        if let Some(mut waiting) = self.waiting.take() {
            waiting.end(dispatcher);
        }
    }

    /// Handles another node's answer to a part, or its absence.
    pub(crate) fn fill_part(&mut self, part: usize, reply: Reply) {
        if let Some(waiting) = &mut self.waiting {
            waiting.job.handle_reply(part, reply);
        }
    }

    #[inline]
    pub(crate) fn stage(&self) -> Option<Stage> {
        Some(self.waiting.as_ref()?.job.stage())
    }

    pub(crate) fn is_blocked(&self) -> bool {
        (self.waiting.as_ref()).is_some_and(|waiting| waiting.is_blocked)
    }

    pub(crate) fn is_gathering(&self) -> bool {
        matches!(self.stage(), Some(Stage::Gathering { .. }))
    }
}
