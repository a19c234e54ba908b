//! The one path of all commands: from clients that use RESP or HTTP, and from other nodes.
//!
//! ```text
//! admit     may this client send it now?
//! catch up  does it edit the cluster's users, shares or libraries?
//! queue     is it kept for EXEC?
//! block     may it wait for an element? Then the steps below are taken for each attempt
//! place     here, on another node (`forward`), or on several (`gather`)?
//! hot       can a copy of a hot key answer it?
//! execute   take its shards, prepare it, run it, reply
//! confirm   must the reply wait for the replicas?
//! ```
//!
//! A session decodes a command and gives it to its [`Client`]. There it is done, or it halts: it is refused, or
//! waits for one [`Event`](crate::dispatch::halt::Event). Until it is done, that client's later commands are not looked at.
//!
//! Most commands skip to the last step. A new step must therefore be named in [`Client::needs_no_checks`].

mod acknowledgements;
pub(crate) mod admit;
mod answer;
mod client;
mod confirmed;
mod context;
mod execute;
mod forward;
mod hot_reads;
mod job;
pub(crate) mod jobs;
mod long_command;
mod paced;
mod place;
mod queue;
mod rates;
mod submit;
mod tracked;
mod writes;

use fulmar_cluster::ShardIndex;
use fulmar_commands::table::{CommandId, CommandSpec, Scope, lookup};
use fulmar_engine::Key;
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;
use fulmar_shard::StagedChain;

pub(crate) use self::client::{Client, Origin};
pub(crate) use self::context::Context;
pub(crate) use self::forward::{Returned, execute_returned, try_again};
pub(crate) use self::job::{Job, Stage};
pub(crate) use self::long_command::{Ended, resume_long_command};
use self::place::Place;
pub(crate) use self::submit::RunningJob;
use crate::admin::is_queued;
use crate::cluster::map::endpoint::Endpoint;
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::Attempt;
use crate::wire::form::ReplyForm;

/// A command on its way.
pub(crate) struct Request<'a, 'c> {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) argv: Argv<'a>,
    /// The values that were streamed into shards, one for each staged argument.
    pub(crate) chains: &'c mut Vec<Option<StagedChain>>,
    /// Its first key with its shard and hash, if these are known. They only count if it is the only key.
    pub(crate) first: Option<&'a (ShardIndex, Key<'a>)>,
    pub(crate) form: ReplyForm,
}

impl<'a, 'c> Request<'a, 'c> {
    /// Looks a command up that was not in a pipeline.
    #[inline]
    pub(crate) fn parse(
        argv: Argv<'a>,
        chains: &'c mut Vec<Option<StagedChain>>,
        form: ReplyForm,
    ) -> Result<Self, CommandError> {
        Ok(Self::new(lookup(argv.args)?, argv, chains, form))
    }

    pub(crate) fn exec(chains: &'c mut Vec<Option<StagedChain>>, form: ReplyForm) -> Self {
        Self::of(CommandId::EXEC.spec(), &[b"EXEC"], chains, form)
    }

    fn of(
        spec: &'static CommandSpec,
        args: &'a [&'a [u8]],
        chains: &'c mut Vec<Option<StagedChain>>,
        form: ReplyForm,
    ) -> Self {
        Self::new(spec, Argv { args, staged: &[] }, chains, form)
    }

    pub(crate) fn new(
        spec: &'static CommandSpec,
        argv: Argv<'a>,
        chains: &'c mut Vec<Option<StagedChain>>,
        form: ReplyForm,
    ) -> Self {
        Self {
            spec,
            argv,
            chains,
            first: None,
            form,
        }
    }

    /// Such a write needs the whole preparation, even on one key.
    #[inline(never)]
    fn is_large_claim(&self, dispatcher: &Dispatcher<'_>) -> bool {
        self.spec.is_write() && dispatcher.is_large_claim(|| self.bytes_count())
    }

    /// The length of its arguments, staged or not.
    fn bytes_count(&self) -> usize {
        let Argv { args, staged } = self.argv;
        args.iter()
            .map(|arg| arg.len())
            .chain(staged.iter().map(|staged| staged.bytes_count))
            .sum()
    }
}

impl Client {
    /// Takes a request as far as it can go now. If it halts, nothing of it was executed. One that takes several steps
    /// has only begun, and is this client's [`Job`].
    pub(crate) fn attempt(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let spec = request.spec;
        debug_assert!(
            spec.takes(request.argv.args.len()),
            "its arguments were counted"
        );
        if spec.has_one_key
            && request.first.is_none()
            && !request.is_large_claim(context.dispatcher)
        {
            return self.route_and_attempt(request, context);
        }
        if self.checks.is_restricted {
            (self.admit(spec, request.argv.args, context)).map_err(|halt| {
                admit::wait_if_unanswered(halt, request.form, context.dispatcher)
            })?;
            if self.is_read_only() && spec.is_write() {
                return self.attempt_read_only(request, context);
            }
        }
        if self.state.endpoint == Endpoint::Replica && spec.is_write() {
            self.refuse_at_replica_port(spec, request.argv.args, context.dispatcher)?;
        }
        self.attempt_admitted(request, context)
    }

    #[inline(always)]
    fn attempt_admitted(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let spec = request.spec;
        if spec.scope == Scope::Connection && self.begin_catch_up(request, context) {
            return Ok(());
        }
        if self.transaction.is_open() && is_queued(spec.id) {
            return self.queue(request, context);
        }
        if spec.blocks.is_some() && self.begin_blocking(request, context)? {
            return Ok(());
        }
        if context.dispatcher.nodes().is_some() {
            if context.dispatcher.confirmations.shares.is_some()
                && let Some(attempt) = self.attempt_confirmed(request, context)
            {
                return attempt;
            }
            let Some(place) = self.place_unless_copied(request, context)? else {
                return Ok(());
            };
            if place != Place::Here || spec.is_write() || spec.id == CommandId::EXEC {
                return self.attempt_at(place, request, context);
            }
        } else if request.may_meet_hot_keys(context.dispatcher)
            && self.try_hot_copies(request, Place::Here, context)?
        {
            return Ok(());
        }
        self.execute(request, context)
    }

    /// Its place in a cluster; `None` if a hot copy answers it.
    #[inline(always)]
    fn place_unless_copied(
        &mut self,
        request: &Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt<Option<Place>> {
        let place = self.place(request, context.dispatcher)?;
        let is_copied = request.may_meet_hot_keys(context.dispatcher)
            && self.try_hot_copies(request, place, context)?;
        Ok((!is_copied).then_some(place))
    }

    #[inline(always)]
    fn attempt_at(
        &mut self,
        place: Place,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if request.spec.is_write() || request.spec.id == CommandId::EXEC {
            self.record_writes(request, context.dispatcher);
        }
        self.has_used_links |= place != Place::Here;
        match place {
            Place::Here => self.execute_paced(request, context),
            Place::Node(node) => self.forward(request, node, context),
            Place::Several => self.gather(request, context),
        }
    }

    #[inline(never)]
    fn route_and_attempt(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let first = Some(&context.dispatcher.placement().place(request.argv.args[1]));
        self.attempt(
            &mut Request {
                first,
                chains: request.chains,
                ..*request
            },
            context,
        )
    }
}
