//! Executes a command or a queue whose keys are on several nodes.
//!
//! The other nodes' parts come first, unless a push or a watched key needs another order. So a message follows the writes of its
//! transaction, and nothing has happened here if they are all refused.

use std::sync::Arc;

use fulmar_cluster::FormatLevel;
use fulmar_commands::Transaction;
use fulmar_commands::server::{ClientCommand, ConnectionCommand, ScriptCommand};
use fulmar_commands::table::{CommandId, Handler, Keys, Scope};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::Encoder;
use fulmar_shard::{Account, Bug, Charge, OVERDRAFT_BYTES_MAX, Outcome, Purpose};
use fulmar_shard::{Database, Databases};

use super::retry::Retry;
use super::watching::{Guards, Sequel};
use crate::client::state::ClientState;
use crate::cluster::route::ClusterRoute;
use crate::dispatch::fanout::Subcommand;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::forward::forwards::{Reply, Target};
use crate::forward::gather::{Gather, Next, Piece, RIGHTS_CHANGED, stays_last};
use crate::request::admit::permit_queued;
use crate::request::hot_reads::CopiedKeys;
use crate::request::{Client, Context, Job, Request, RunningJob, Stage};
use crate::users::queued_user::QueuedUser;
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;
use crate::wire::reply_room::ReplyRoom;
use crate::wire::segment::Shared;
use crate::wire::translate::{LONG_REPLY_BYTES, append_reply};

struct Gathering {
    gather: Gather,
    /// This node's part, while that is split among its cores.
    own: Option<RunningJob>,
    /// What follows the present gather, if keys are watched.
    sequel: Option<Sequel>,
    /// The database that its queue selects, perhaps at another node.
    selected: Option<Database>,
    /// The client's setting before its queue, which this node's part may change before others are sent.
    is_no_touch: bool,
    /// The whole MGET, if copies have some of its keys.
    copied: Option<(Pending, CopiedKeys)>,
}

impl Job for Gathering {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let is_watch = matches!(self.sequel, Some(Sequel::Versions(_)));
        let reply = loop {
            let reply = self.complete(client, form, context)?;
            match self.sequel.take() {
                None => break reply,
                Some(one) => match one.follow(reply, &mut client.transaction, context) {
                    Ok(next) => (self.gather, self.sequel) = next,
                    Err(reply) => break reply,
                },
            }
        };
        if let (Some(database), [b'*', b'0'..=b'9', ..]) = (self.selected, &reply[..]) {
            client.state.database = database;
            client.registration.publish_client(&client.state);
        }
        if let Some((args, _)) = self
            .copied
            .take_if(|(_, copied)| !copied.are_valid(context))
        {
            client.aborts_count += 1;
            client.begin(Retry::new(CommandId::MGET.spec(), args, Event::Turn), form);
            return Ok(());
        }
        if is_watch {
            context
                .dispatcher
                .count(CommandId::WATCH, Outcome::of(&reply));
        } else if !self.gather.has_run_here() {
            context
                .dispatcher
                .count(self.gather.id(), Outcome::of(&reply));
        }
        if let (Some((_, copied)), [b'*', ..]) = (&self.copied, &reply[..]) {
            copied.reply(reply, form, context);
            return Ok(());
        }
        let (replies, budget) = (
            context.output.replies(),
            &context.dispatcher.process().budget,
        );
        match form {
            ReplyForm::Resp(_) if reply.len() > LONG_REPLY_BYTES => {
                replies.append_shared(&Shared::new(reply, budget));
            }
            _ => append_reply(&reply, form, replies),
        }
        Ok(())
    }

    fn handle_reply(&mut self, part: usize, reply: Reply) {
        self.gather.fill(part, reply);
    }

    fn heap_bytes(&self) -> usize {
        self.gather.heap_bytes()
            + self.sequel.as_ref().map_or(0, Sequel::heap_bytes)
            + self
                .copied
                .as_ref()
                .map_or(0, |(args, _)| args.heap_bytes())
    }

    fn stage(&self) -> Stage {
        Stage::Gathering {
            has_parts_in_flight: self.gather.has_parts_in_flight() || self.own.is_some(),
        }
    }
}

impl Gathering {
    /// Takes the next steps of one gather, up to its merged reply.
    fn complete(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt<Vec<u8>> {
        let mut charge = Charge::new(Account::Commands, &context.dispatcher.process().budget);
        // Its connection counts so much.
        let counted_bytes = self.gather.heap_bytes();
        while !self.gather.is_complete() {
            match self.run_next_parts(client, form, context) {
                Ok(()) => {
                    let grown_bytes =
                        (self.gather.heap_bytes()).saturating_sub(counted_bytes + charge.bytes());
                    if let Err(error) = self.reserve(grown_bytes, &mut charge, context) {
                        self.gather.give_up(&error);
                    }
                }
                Err(Halt::Wait(Event::Cluster)) if self.gather.is_late(context.now()) => {
                    self.gather.give_up(&CommandError::TryAgain);
                }
                Err(Halt::Refuse(error)) => self.gather.give_up(&error),
                Err(halt) => return Err(halt),
            }
        }
        debug_assert!(
            !self.gather.has_parts_in_flight(),
            "nothing is executed after its reply"
        );
        self.gather.refuse_outdated(context.dispatcher.epoch());
        // The parts are freed once they are merged, so a modest copy needs no room.
        let copied_bytes = self
            .gather
            .reply_bytes()
            .saturating_sub(OVERDRAFT_BYTES_MAX);
        if let Err(error) = self.reserve(copied_bytes, &mut charge, context) {
            self.gather.fail_whole(&error);
        }
        let random = context.dispatcher.host().random();
        Ok(self.gather.reply((form.version(), random), &mut |error| {
            context.dispatcher.count_error(error);
        }))
    }

    /// Makes room for replies, if possible without evicting. Those of writes are never refused.
    fn reserve(
        &self,
        bytes: usize,
        charge: &mut Charge,
        context: &mut Context<'_, '_>,
    ) -> Result<(), CommandError> {
        let mut reserve = |purpose| charge.reserve(bytes, purpose, context.tokens).is_ok();
        let has_room = bytes <= LONG_REPLY_BYTES
            || match self.gather.only_reads() {
                true => reserve(Purpose::Reply) || reserve(Purpose::Work),
                false => reserve(Purpose::OnlyCopy),
            };
        has_room.then_some(()).ok_or(CommandError::OutOfMemory)
    }

    fn run_next_parts(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if self.gather.has_parts_in_flight() {
            return Err(Event::Reply.into());
        }
        if self.own.is_some() {
            return self.run_own_part(client, form, context);
        }
        let (now, nodes) = (
            context.now(),
            context
                .dispatcher
                .nodes()
                .ok_or(CommandError::ClusterDown)?,
        );
        let view = client.require_serving(self.gather.writes(), |_| ClusterRoute::Split, nodes)?;
        match self.gather.next(view, now) {
            Next::Nothing => Ok(()),
            Next::Later => {
                if let Some(nodes) = context.dispatcher.nodes_mut() {
                    nodes.note_returned(context.id, self.gather.deadline());
                }
                Err(Event::Cluster.into())
            }
            Next::Others => {
                context.require_room_for(view.topology().members().len(), || {
                    self.gather.heap_bytes()
                })?;
                let only_reads = self.gather.only_reads();
                while let number = context.dispatcher.next_part()
                    && let Some(part) = self.gather.take_part(number)
                {
                    let command = Subcommand {
                        node: part.node,
                        id: Some(part.id),
                        args: part.args,
                        may_repeat: part.may_repeat,
                        version: form.version(),
                    };
                    context
                        .dispatcher
                        .send_part(context.id, number, command, |forward| {
                            forward.user = match part.changed_user {
                                Some(user) => (!user.may_do_everything()).then_some(user),
                                None => client.script_user().filter(|_| part.has_script),
                            };
                            forward.database = client.state.database;
                            forward.is_untouched = self.is_no_touch;
                            forward.is_one_of_several = part.is_one_of_several;
                            forward.only_reads = only_reads;
                            forward.due_by(self.gather.deadline());
                        });
                }
                Ok(())
            }
            Next::Own => self.run_own_part(client, form, context),
        }
    }

    fn run_own_part(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let form = match self.gather.only_reads() {
            true => {
                let bytes = context.dispatcher.process().budget.gathered_reply_room();
                ReplyForm::Unframed(form.version(), ReplyRoom::of(bytes as u64))
            }
            // The other nodes may have executed their writes.
            false => ReplyForm::Part(form.version()),
        };
        let part = context.dispatcher.next_part();
        let reply = context.aside(Target::Part(part), |context| match &mut self.own {
            Some(split) => Ok(split.step(client, context)?),
            None => client.execute_own(
                self.gather.unsent(),
                self.gather.id() == CommandId::EXEC,
                form,
                context,
            ),
        })?;
        match (self.own.take(), client.take_job()) {
            (None, split @ Some(_)) => self.own = split,
            // It was aborted, and its keys may be elsewhere by now.
            (Some(_), Some(_)) => {}
            (_, None) => {
                self.gather.note_executed_here(part);
                if !reply.is_empty() {
                    self.gather.fill(part, Reply::Bytes(reply.bytes));
                }
            }
        }
        Ok(())
    }
}

fn last_selected(queue: &Transaction, databases: Databases) -> Option<Database> {
    (!databases.is_spread)
        .then(|| queue.commands())?
        .filter_map(|(spec, args)| spec.selected_database(&args, databases))
        .last()
}

impl Client {
    #[cold]
    #[inline(never)]
    pub(crate) fn gather(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        context.require_no_pending()?;
        self.invalidate_foreign_keys(context);
        let selected = last_selected(&self.transaction, context.dispatcher.process().databases());
        let (gather, sequel) = match request.spec.id {
            CommandId::EXEC => match self.take_queue(context)? {
                Some(first) => first,
                None => {
                    context.reply(CommandId::EXEC, request.form, |sink| sink.null_array());
                    return Ok(());
                }
            },
            CommandId::SCAN => {
                return super::scan::begin(request.argv.args, context)
                    .map(|job| self.begin(job, request.form));
            }
            CommandId::KEYS
                if context
                    .dispatcher
                    .view()
                    .is_some_and(|view| super::scan::has_range_scans(view)) =>
            {
                self.begin(
                    super::scan::begin_keys(request.argv.args[1], context),
                    request.form,
                );
                return Ok(());
            }
            CommandId::WATCH => {
                let keys = &request.argv.args[1..];
                let places = self.transaction.watch_foreign(keys)?;
                (
                    context.gather_versions(keys),
                    Some(Sequel::Versions(places)),
                )
            }
            _ => {
                let mut gather = context.new_gather(false);
                gather.add(request.spec, request.unstaged(context)?);
                self.note_foreign_keys(
                    (request.spec, request.argv.args),
                    false,
                    &context.dispatcher.scripts,
                );
                (gather, None)
            }
        };
        self.begin(
            Box::new(Gathering {
                gather,
                own: None,
                sequel,
                selected,
                is_no_touch: self.state.is_no_touch,
                copied: None,
            }),
            request.form,
        );
        Ok(())
    }

    /// The same for an MGET of which only `others` must be asked.
    pub(in crate::request) fn gather_beside_copies(
        &mut self,
        request: &Request<'_, '_>,
        others: Pending,
        copied: CopiedKeys,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        context.require_no_pending()?;
        let mut gather = context.new_gather(false);
        gather.add(request.spec, others);
        let copied = Some((Pending::of(request.argv.args), copied));
        self.has_used_links = true;
        self.begin(
            Box::new(Gathering {
                gather,
                own: None,
                sequel: None,
                selected: None,
                is_no_touch: self.state.is_no_touch,
                copied,
            }),
            request.form,
        );
        Ok(())
    }

    /// Ends the transaction here, and returns what executes it; `None` if a watched key has changed.
    fn take_queue(
        &mut self,
        context: &mut Context<'_, '_>,
    ) -> Attempt<Option<(Gather, Option<Sequel>)>> {
        let mut needed = self.transaction.shards_of_values();
        needed.extend(&self.transaction.shards_of_watches());
        context.take(&needed)?;
        let (mut transaction, now) = (
            std::mem::take(&mut self.transaction),
            context.dispatcher.now(),
        );
        let shards = &mut context.dispatcher.shards(context.tokens, None);
        let (unstaged, watched) = (
            transaction.unstage(shards),
            transaction.take_watched(shards, now),
        );
        (context.dispatcher.cleanups).end_transaction(transaction.unwatch());
        unstaged?;
        let Some(watched) = watched else {
            return Ok(None);
        };
        // Otherwise some nodes would refuse their parts, and others would not.
        if context.dispatcher.process().budget.is_flooded() && transaction.writes_and_reads() {
            return Err(CommandError::OutOfMemory.into());
        }
        let view = context.dispatcher.view();
        let (view, host) = (
            view.ok_or(CommandError::ClusterDown)?,
            context.dispatcher.host(),
        );
        let guards =
            (!watched.is_empty()).then(|| Guards::new(watched, &transaction, view, host.random()));
        let mut gather = context.new_gather(true);
        guards.iter().for_each(|guards| guards.begin(&mut gather));
        self.add_queue(&transaction, &mut gather, context)?;
        Ok(Some(match guards {
            Some(guards) => guards.around(gather, context),
            None => (gather, None),
        }))
    }

    /// Adds the queue's commands to `gather`, in a form that any node can execute.
    fn add_queue(
        &mut self,
        transaction: &Transaction,
        gather: &mut Gather,
        context: &Context<'_, '_>,
    ) -> Attempt {
        let (dispatcher, mut texts_bytes, mut is_asked) = (&*context.dispatcher, 0, false);
        let first_user = Arc::clone(&self.state.user);
        let mut queued_user = QueuedUser::new(&first_user, &dispatcher.process().access);
        let (mut changed, mut changes_libraries) = (None::<ClientState>, false);
        for (spec, args) in transaction.commands() {
            // The others are checked when they are executed, in their order with the changes of rights.
            if !stays_last(spec) {
                let user = queued_user.get().ok_or(RIGHTS_CHANGED)?;
                if !Arc::ptr_eq(user, &changed.as_ref().unwrap_or(&*self.state).user) {
                    changed.get_or_insert_with(|| (*self.state).clone()).user = Arc::clone(user);
                }
                let state = changed.as_ref().unwrap_or(&*self.state);
                // MONITOR sees a command on the connection when it is executed.
                if (spec.is_on_data() || user.check(spec, &args).is_err())
                    && let Err(error) = permit_queued((spec, &args), state, dispatcher)
                {
                    gather.add_refused(spec, &error);
                    continue;
                }
            }
            if let Handler::Server(parse) = spec.handler
                && let Ok(command) = parse(&args)
                && (queued_user.get()).is_some_and(|user| user.check(spec, &args).is_ok())
            {
                queued_user.follow(&command);
                if let ConnectionCommand::Function(command) = &command {
                    changes_libraries |= dispatcher.scripts.may_change_libraries(command);
                }
                if let ConnectionCommand::Client(ClientCommand::NoTouch { on }) = command
                    && (dispatcher.view())
                        .is_some_and(|view| view.topology().format_level() >= FormatLevel::RECENCY)
                {
                    gather.set_no_touch(on);
                }
            }
            if spec.id == CommandId::SCRIPT_LOAD {
                // Commands behind it may need it before this node's part is executed.
                let (load, unused) = (ScriptCommand::Load { text: args[2] }, &mut Vec::new());
                dispatcher
                    .scripts
                    .answer(&load, &mut Encoder::new(unused, self.state.version()));
            }
            if spec.scope == Scope::Script
                && let Some(rights) = queued_user.changed_rights()
            {
                gather.set_next_rights(rights);
            }
            if changes_libraries && matches!(spec.name, "fcall" | "fcall_ro") {
                gather.note_changed_call();
            }
            let copy = match spec.scope {
                Scope::Script if !Bug::ForwardsDigestOnly.is_on() => {
                    let copy = dispatcher.scripts.portable(spec, &args);
                    texts_bytes += copy.heap_bytes();
                    copy
                }
                _ => Pending::of(&args),
            };
            if texts_bytes > fulmar_commands::QUEUE_BYTES_MAX {
                return Err(CommandError::TransactionTooLarge.into());
            }
            match spec.keys {
                Keys::All(_) if self.mode().is_cluster_aware => gather.add_own(spec, copy),
                _ => gather.add(spec, copy),
            }
            is_asked |= matches!(
                spec.id,
                CommandId::CLIENT_CACHING | CommandId::CLIENT_TRACKING
            );
            self.note_foreign_keys((spec, &args), is_asked, &dispatcher.scripts);
        }
        Ok(())
    }

    /// Executes this node's part.
    fn execute_own(
        &mut self,
        pieces: &[Piece],
        is_queue: bool,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let chains = &mut Vec::new();
        if !is_queue {
            let args = &pieces[0].args.args();
            let request = &mut Request::parse(Argv { args, staged: &[] }, chains, form)?;
            return self.execute_paced(request, context);
        }
        let commands: Vec<_> = pieces.iter().map(|piece| piece.args.args()).collect();
        let part = Transaction::of(
            commands.iter().map(Vec::as_slice),
            context.dispatcher.placement(),
        )?;
        // It may watch keys.
        let own = std::mem::replace(&mut self.transaction, part);
        let request = &mut Request::exec(chains, form);
        let attempt = self.execute_paced(request, context);
        self.transaction = own;
        attempt
    }
}
