//! A client's request that is not done yet: how it is kept, continued, and ended.

use fulmar_cluster::Time;
use fulmar_commands::SlicedCommand;
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;
use fulmar_shard::StagedChain;

use super::blocking::Blocked;
use super::long_reply::LongReply;
use super::matching::Deletion;
use super::pending::Pending;
use super::survey::{self, Survey};
use super::wait::Acknowledged;
use super::watching::Sequel;
use super::{Attempt, Client, Context, Ending, Event, Halt, Request};
use crate::forward::forwards::{FORWARD_MS_MAX, Reply};
use crate::forward::gather::Gather;
use crate::shards::dispatch::Dispatcher;
use crate::shards::message::ReplyForm;

/// The one request for which a client waits.
pub(super) struct Waiting {
    pub(super) work: Work,
    form: ReplyForm,
    /// Until when it waits for the cluster, once it does.
    deadline: Option<Time>,
    /// It is counted among the blocked clients.
    is_blocked: bool,
}

/// What is left to do.
pub(super) enum Work {
    /// All of it: it is attempted again.
    Request(&'static CommandSpec, Pending),
    /// Further slices; and the microseconds that they have taken so far.
    Slices(Box<SlicedCommand>, u64),
    /// Further parts of its reply.
    LongReply(Box<LongReply>),
    /// Parts on several nodes, and what follows them if keys are watched.
    Gather(Box<Gather>, Option<Sequel>),
    /// A command that waits for an element.
    Blocked(Box<Blocked>),
    /// WAIT.
    Acknowledgements(Box<Acknowledged>),
    /// DELMATCH.
    Deletion(Box<Deletion>),
    /// PREFIXES, OVERVIEW or a page, which waits for other nodes.
    Survey(Box<Survey>),
    /// DEBUG SLEEP: its arguments, and its start and length in microseconds.
    Sleep(Pending, u64, u64),
    /// SAVE: the ticket of its snapshot, and whether it is a SHUTDOWN.
    Save(u64, bool),
    /// Its reply is held until this many nodes have confirmed its [news](super::news).
    News(usize),
}

impl Waiting {
    pub(super) fn heap_bytes(&self) -> usize {
        match &self.work {
            Work::Request(_, pending) | Work::Sleep(pending, ..) => pending.heap_bytes(),
            Work::Slices(sliced, _) => sliced.heap_bytes(),
            Work::LongReply(reply) => reply.heap_bytes(),
            Work::Gather(gather, sequel) => {
                gather.heap_bytes() + sequel.as_ref().map_or(0, Sequel::heap_bytes)
            }
            Work::Acknowledgements(wait) => wait.heap_bytes(),
            Work::Blocked(blocked) => blocked.heap_bytes(),
            Work::Deletion(deletion) => deletion.heap_bytes(),
            Work::Save(..) | Work::News(_) | Work::Survey(_) => 0,
        }
    }

    pub(super) fn arriving_bytes(&self) -> usize {
        match &self.work {
            Work::Request(_, pending) => pending.bytes_count(),
            _ => 0,
        }
    }

    pub(super) fn set_blocked(&mut self, is_blocked: bool, dispatcher: &Dispatcher<'_>) {
        if std::mem::replace(&mut self.is_blocked, is_blocked) != is_blocked {
            dispatcher.process().clients.set_blocked(is_blocked);
        }
    }

    pub(super) fn into_chains(self) -> Vec<Option<StagedChain>> {
        match self.work {
            Work::Request(_, pending) => pending.chains,
            _ => Vec::new(),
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
        let attempt = match self.is_monitored {
            true => self.attempt_monitored(request, context),
            false => self.attempt(request, context),
        };
        if attempt.is_ok()
            && self.waiting.is_none()
            && self.news.is_empty()
            && !self.state.tracking.is_on
        {
            return Ok(());
        }
        self.settle(attempt, request, context)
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
            Err(halt) => {
                let pending = Pending::new(&request.argv, std::mem::take(request.chains));
                self.begin(Work::Request(request.spec, pending), request.form);
                if let (Halt::Wait(event), Some(waiting)) = (halt, &mut self.waiting) {
                    waiting.set_blocked(event == Event::Tick, context.dispatcher);
                    return Err(event);
                }
            }
        }
        self.finish(context);
        self.resume(context)
    }

    /// Makes `work` the rest of the present request.
    pub(super) fn begin(&mut self, work: Work, form: ReplyForm) {
        debug_assert!(
            self.waiting.is_none(),
            "a client waits for one request at most"
        );
        self.waiting = Some(Box::new(Waiting {
            work,
            form,
            deadline: None,
            is_blocked: false,
        }));
    }

    /// Takes the rest of another node's request, which waits in its session.
    #[inline]
    pub(crate) fn take_long_reply(&mut self) -> Option<Box<LongReply>> {
        match self.waiting.take()?.work {
            Work::LongReply(reply) => Some(reply),
            _ => None,
        }
    }

    /// Continues the request that is not done, if there is one.
    ///
    /// # Errors
    /// What it waits for now.
    #[inline]
    pub(crate) fn resume(&mut self, context: &mut Context<'_, '_>) -> Result<(), Event> {
        while let Some(waiting) = self.waiting.take() {
            self.proceed(waiting, context)?;
            self.finish(context);
        }
        Ok(())
    }

    #[cold]
    fn proceed(
        &mut self,
        mut waiting: Box<Waiting>,
        context: &mut Context<'_, '_>,
    ) -> Result<(), Event> {
        let form = waiting.form;
        let attempt = match &mut waiting.work {
            Work::Request(spec, pending) => {
                let mut chains = std::mem::take(&mut pending.chains);
                let attempt = pending.with_argv(|&argv| {
                    self.attempt(&mut Request::new(spec, argv, &mut chains, form), context)
                });
                pending.chains = chains;
                attempt
            }
            Work::Slices(sliced, us) => self.run_slice(sliced, us, form, context),
            Work::LongReply(reply) => reply.step(context).map(|ending| match ending {
                Ending::Sent => {}
                Ending::GivenUp => {
                    self.reads_at_once = true;
                    self.begin(reply.again(), form);
                }
                Ending::Broken => self.state.is_closing = true,
            }),
            Work::Gather(gather, sequel) => self.run_parts((gather, sequel), form, context),
            Work::Blocked(blocked) => self.run_blocked(blocked, form, context),
            Work::Acknowledgements(wait) => self.run_wait(wait, form, context),
            Work::Deletion(deletion) => self.run_deletion(deletion, form, context),
            Work::Survey(asked) => survey::finish(asked, form, context),
            Work::Sleep(args, since_us, us) => self.sleep(args, (*since_us, *us), form, context),
            Work::Save(ticket, stops) => self.await_snapshot((*ticket, *stops), form, context),
            Work::News(0) => {
                debug_assert!(context.output.is_held, "its reply has waited");
                context.output.is_held = false;
                Ok(())
            }
            Work::News(_) => Err(Event::Reply.into()),
        };
        let is_blocked = match waiting.work {
            Work::Request(..) => attempt == Err(Event::Tick.into()),
            Work::Acknowledgements(_) => attempt.is_err(),
            Work::Blocked(_) => self.registration.is_blocked(),
            _ => false,
        };
        waiting.set_blocked(is_blocked, context.dispatcher);
        let error = match attempt {
            Ok(()) => return Ok(()),
            Err(Halt::Wait(Event::Cluster)) if waiting.is_late(context) => CommandError::TryAgain,
            Err(Halt::Wait(event)) => {
                waiting
                    .deadline
                    .take_if(|_| matches!(event, Event::Step | Event::Replicas));
                debug_assert!(
                    self.waiting.is_none(),
                    "a request that waits has begun no other"
                );
                self.waiting = Some(waiting);
                return Err(event);
            }
            Err(Halt::Refuse(error)) => error,
            Err(Halt::Return(_)) => unreachable!("another node's requests wait in its session"),
        };
        let spec = self.state.last_command.map(CommandId::spec);
        self.refuse(spec, &error, (&mut waiting.into_chains(), form), context);
        Ok(())
    }

    /// Does what follows a request, unless that has further steps.
    fn finish(&mut self, context: &mut Context<'_, '_>) {
        if self.waiting.is_none() {
            self.reads_at_once = false;
            self.holding.end_wait();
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
        context
            .dispatcher
            .refuse(id, error, form, context.output.replies());
    }

    /// Handles another node's answer to a part, or its absence.
    pub(crate) fn fill_part(&mut self, part: usize, reply: Reply) {
        match self.waiting.as_mut().map(|waiting| &mut waiting.work) {
            Some(Work::Gather(gather, _)) => gather.fill(part, reply),
            Some(Work::Acknowledgements(wait)) => wait.answered(part, &reply),
            Some(Work::Blocked(blocked)) => blocked.answered(part, reply),
            Some(Work::Deletion(deletion)) => deletion.answered(part, &reply),
            Some(Work::Survey(survey)) => survey.answered(part, &reply),
            Some(Work::News(missing)) if part == self.parts_count => *missing -= 1,
            _ => {}
        }
    }

    /// Whether other nodes may still execute parts of its command.
    pub(crate) fn has_parts_in_flight(&self) -> bool {
        matches!(self.work(), Some(Work::Gather(gather, _)) if gather.has_parts_in_flight())
    }

    /// When its WAIT must be checked without an event; `None` if there is none.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        match self.work()? {
            Work::Acknowledgements(wait) => Some(wait.wakes_at()),
            Work::Deletion(deletion) => deletion.acknowledged.as_ref().map(Acknowledged::wakes_at),
            _ => None,
        }
    }

    pub(crate) fn is_gathering(&self) -> bool {
        matches!(self.work(), Some(Work::Gather(..)))
    }

    /// Whether only a part of a reply has been written.
    pub(super) fn is_amid_reply(&self) -> bool {
        matches!(self.work(), Some(Work::Slices(..) | Work::LongReply(_)))
    }

    fn work(&self) -> Option<&Work> {
        self.waiting.as_ref().map(|waiting| &waiting.work)
    }
}

impl Waiting {
    /// Parts of a command that was split may have been executed, so that keeps its own deadline.
    fn is_late(&mut self, context: &Context<'_, '_>) -> bool {
        let deadline = || context.waits_since().plus_ms(FORWARD_MS_MAX);
        matches!(self.work, Work::Request(..))
            && context.now() >= *self.deadline.get_or_insert_with(deadline)
    }
}
