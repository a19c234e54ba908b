//! A request that could not be executed yet, and is attempted again from its beginning.

use fulmar_cluster::Time;
use fulmar_commands::table::CommandSpec;
use fulmar_protocol::CommandError;

use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::forward::forwards::FORWARD_MS_MAX;
use crate::request::{Client, Context, Job, Request, Stage};
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

pub(crate) struct Retry {
    spec: &'static CommandSpec,
    args: Pending,
    /// What the last attempt has waited for.
    event: Event,
    /// Set while the request waits for the cluster.
    deadline: Option<Time>,
}

impl Retry {
    pub(crate) fn new(spec: &'static CommandSpec, args: Pending, event: Event) -> Box<Self> {
        Box::new(Self {
            spec,
            args,
            event,
            deadline: None,
        })
    }
}

impl Job for Retry {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let mut chains = std::mem::take(&mut self.args.chains);
        let attempt = self.args.with_argv(|&argv| {
            client.attempt(
                &mut Request::new(self.spec, argv, &mut chains, form),
                context,
            )
        });
        self.args.chains = chains;
        let Err(Halt::Wait(event)) = attempt else {
            return attempt;
        };
        self.event = event;
        self.deadline.take_if(|_| {
            matches!(
                event,
                Event::Step | Event::Replicas | Event::Lock | Event::Disk | Event::Holders
            )
        });
        let deadline = || context.waits_since().plus_ms(FORWARD_MS_MAX);
        if event == Event::Cluster && context.now() >= *self.deadline.get_or_insert_with(deadline) {
            return Err(CommandError::TryAgain.into());
        }
        attempt
    }

    fn end(&mut self, dispatcher: &mut Dispatcher<'_>) {
        dispatcher.cleanups.free(&mut self.args.chains);
    }

    fn heap_bytes(&self) -> usize {
        self.args.heap_bytes()
    }

    fn stage(&self) -> Stage {
        Stage::Unstarted {
            input_bytes: self.args.bytes_count(),
            is_paused: self.event == Event::Tick,
        }
    }
}
