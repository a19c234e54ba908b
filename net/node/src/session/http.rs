//! An HTTP connection. Requests on keys become commands; pages are answered here.

use fulmar_cluster::FormatLevel;
use fulmar_commands::acl::Credentials;
use fulmar_engine::Time;
use fulmar_protocol::command::{Argv, StagedArgument};
use fulmar_protocol::http::{
    CONTINUE, Decoded, Decoder, Encoder, ReplyForm, ReplyKind, Request, RequestError, Status,
};
use fulmar_shard::UNASKED_BYTES_MAX;

use super::incoming_body::IncomingBody;
use super::pages;
use super::stop::{COMMANDS_PER_TURN, Served, Stop, UNPROVEN_OUTPUT_BYTES_MAX, stop_for};
use crate::admin::acl::note_failed_login;
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Halt};
use crate::host::socket::ClientAddress;
use crate::request::{Client, Context, Origin};
use crate::users::acl_log::Reason;

/// The position of the value in SET and SETITEM.
const VALUE: usize = 2;
/// The decoder copies a body, so it gets long input in steps. Each is longer than any head.
const STEP_BYTES: usize = 128 << 10;

pub(crate) struct HttpSession {
    decoder: Decoder,
    body: IncomingBody,
    /// The version of the users that the decoder has.
    users_generation: Option<u64>,
    /// The user whom its certificate names.
    certified: Option<String>,
    pub(super) client: Client,
    /// Some user has rate limits.
    has_rates: bool,
    /// The kind, key and user of the request that the client's job is for.
    waiting: Option<(ReplyKind, Vec<u8>, Vec<u8>)>,
    /// The request that it has got last is the last of the connection.
    is_closing: bool,
    /// There are too many clients: it gets one page.
    is_for_pages: bool,
    /// Until its client has authenticated itself: when it connected, or last asked for an open page.
    unproven_since: Option<Time>,
}

impl HttpSession {
    pub(crate) fn new(
        address: ClientAddress,
        dispatcher: &Dispatcher<'_>,
        is_for_pages: bool,
    ) -> Self {
        let is_open = dispatcher.process().access.users().default_user().is_open();
        let mut client = Client::unlisted(Origin::Http, dispatcher);
        client.state.address = address;
        Self {
            decoder: Decoder::new(dispatcher.process().tuning.http_config()),
            body: IncomingBody::default(),
            users_generation: None,
            certified: None,
            client,
            has_rates: false,
            waiting: None,
            is_closing: false,
            is_for_pages,
            unproven_since: (!is_open).then_some(dispatcher.now().time),
        }
    }

    /// Uses the user of this name for requests without credentials; false if there is no such user.
    pub(crate) fn take_certified(&mut self, name: String, dispatcher: &Dispatcher<'_>) -> bool {
        let users = dispatcher.process().access.users();
        let user = users.get(name.as_bytes());
        let is_known = user.is_some_and(|user| user.is_on());
        if !is_known {
            note_failed_login(
                (Reason::Certificate, b"", name.as_bytes()),
                &self.client.state,
                dispatcher.process(),
                dispatcher.now(),
            );
        }
        (self.certified, self.users_generation) = (Some(name), None);
        self.unproven_since.take_if(|_| is_known);
        is_known
    }

    pub(crate) fn is_unproven_for(&self, ms: u64, now: Time) -> bool {
        self.unproven_since
            .is_some_and(|since| now.0 > since.0 + ms)
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        let waiting_bytes = self.waiting.as_ref().map_or(0, |(_, key, _)| key.len());
        self.decoder.buffered_bytes()
            + self.body.heap_bytes()
            + self.client.heap_bytes()
            + waiting_bytes
    }

    pub(crate) fn arriving_bytes(&self) -> usize {
        self.decoder.buffered_bytes() + self.body.bytes_count + self.client.arriving_bytes()
    }

    /// Whether the session may be able to go on without new input.
    pub(crate) fn has_pending(&self) -> bool {
        self.client.has_pending() || self.body.has_begun()
    }

    /// Releases what the session has in shards.
    pub(crate) fn close(&mut self, dispatcher: &mut Dispatcher<'_>) {
        dispatcher.cleanups.free(&mut self.body.take());
        self.client.end_waiting(dispatcher);
    }

    /// Moves a long value from the decoder to its shard, as far as it has arrived.
    fn store_part(&mut self, input_bytes: usize, context: &mut Context<'_, '_>) -> Attempt {
        let Some((key, len)) = self.decoder.arriving_value() else {
            context.dispatcher.cleanups.free(&mut self.body.take());
            return Ok(());
        };
        if !self.body.has_begun() {
            if self.decoder.buffered_bytes().min(len) <= UNASKED_BYTES_MAX {
                return Ok(());
            }
            self.body.begin(key, len, context);
        }
        self.body
            .prepare_part((0, input_bytes), &mut self.client, context)?;
        self.body.push(&self.decoder.take_value(), context);
        match self.body.is_waiting() {
            true => self.body.prepare_part((0, 0), &mut self.client, context),
            false => Ok(()),
        }
    }

    /// Takes the newest users. An idle session must too, or it would keep an old table alive.
    /// False if the connection must be closed, because its waiting request is no longer allowed.
    pub(crate) fn renew_users(&mut self, dispatcher: &Dispatcher<'_>) -> bool {
        let access = &dispatcher.process().access;
        if self.users_generation == Some(access.generation()) {
            return true;
        }
        let (generation, users) = (access.generation(), access.users());
        let is_denied = |(kind, key, name): (ReplyKind, &[u8], &[u8])| {
            let user = match name {
                b"" => Some(users.default_user()),
                name => users.get(name),
            };
            !user.is_some_and(|user| kind.check_rights(key, |args| user.may(args)))
        };
        if (self.waiting.as_ref()).is_some_and(|(kind, key, name)| is_denied((*kind, key, name))) {
            return false;
        }
        if self.decoder.arriving_request().is_some_and(is_denied) {
            self.decoder.refuse_body(RequestError::Forbidden);
        }
        self.users_generation = Some(generation);
        self.has_rates = users.iter().any(|user| user.has_rates());
        self.decoder.names_users = self.has_rates;
        let certified = self.certified.clone();
        (self.decoder).set_gate(Box::new(Credentials { users, certified }));
        self.client.renew(dispatcher)
    }

    pub(crate) fn serve(&mut self, input: &[u8], context: &mut Context<'_, '_>) -> Served {
        let mut consumed = 0;
        if !self.renew_users(context.dispatcher) {
            self.client.end_waiting(context.dispatcher);
            (self.waiting, self.is_closing) = (None, true);
        }
        let stop = match self.client.resume(context) {
            Err(event) => stop_for(event, context),
            Ok(()) if self.is_closing => Stop::Close,
            Ok(()) => {
                self.waiting = None;
                self.decode(input, &mut consumed, context)
            }
        };
        self.decoder.release();
        (self.client.registration).mark_active(context.dispatcher.now(), None);
        self.unproven_since.take_if(|_| self.decoder.is_proven());
        Served { consumed, stop }
    }

    fn decode(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        context: &mut Context<'_, '_>,
    ) -> Stop {
        let unix_ms = context.dispatcher.now().unix_ms;
        let unix_seconds = u64::try_from(unix_ms / 1_000).unwrap_or(0);
        for _ in 0..COMMANDS_PER_TURN {
            if context.dispatcher.is_slice_over() {
                break;
            }
            if context.output.is_full() {
                return Stop::Wait;
            }
            if context.output.bytes() > UNPROVEN_OUTPUT_BYTES_MAX
                && !self.decoder.is_proven()
                && *consumed < input.len()
            {
                return Stop::Close;
            }
            let step = &input[*consumed..input.len().min(*consumed + STEP_BYTES)];
            if self.decoder.is_mid_request() {
                match self.store_part(step.len(), context) {
                    Ok(()) => {}
                    Err(Halt::Wait(event)) => return stop_for(event, context),
                    Err(_) => {
                        context.dispatcher.cleanups.free(&mut self.body.take());
                        self.decoder.refuse_body(RequestError::NoMemory);
                    }
                }
            }
            let stop = match self.decoder.decode(step) {
                Decoded::Need { consumed: used } => {
                    *consumed += used;
                    if used == 0 || *consumed == input.len() && !self.body.has_begun() {
                        return Stop::NeedInput;
                    }
                    None
                }
                Decoded::Continue { consumed: used } => {
                    *consumed += used;
                    context.output.writer().extend_from_slice(CONTINUE);
                    None
                }
                Decoded::Refuse {
                    mut refusal,
                    consumed: used,
                } => {
                    *consumed += used;
                    context.dispatcher.cleanups.free(&mut self.body.take());
                    refusal.form = refusal.form.at(unix_seconds);
                    refusal.encode(context.output.writer());
                    after(refusal.form)
                }
                Decoded::Request {
                    request: Request::Page(page),
                    options,
                    form,
                    consumed: used,
                } => {
                    *consumed += used;
                    let form = form.at(unix_seconds);
                    self.unproven_since =
                        self.unproven_since.map(|_| context.dispatcher.now().time);
                    self.is_closing = !form.keep_alive() || self.is_for_pages;
                    // Without credentials, an open page is nobody's.
                    if !options.user.is_empty() {
                        let payer = self.has_rates.then_some(&options.user[..]);
                        self.client.charge_to(payer, context.dispatcher);
                    } else if context.output.is_empty() {
                        context.output.is_metered = false;
                    }
                    pages::begin((page, options), form, &mut self.client, context);
                    (self.client.resume(context))
                        .map_or_else(|event| Some(stop_for(event, context)), |()| after(form))
                }
                Decoded::Request {
                    form,
                    consumed: used,
                    ..
                } if self.is_for_pages => {
                    *consumed += used;
                    Encoder::new(form.at(unix_seconds), context.output.writer())
                        .refuse(Status::ServiceUnavailable, "max number of clients reached");
                    Some(Stop::Close)
                }
                Decoded::Request {
                    request: Request::Command(command),
                    options,
                    form,
                    consumed: used,
                } => {
                    *consumed += used;
                    let form = form.at(unix_seconds);
                    self.is_closing = !form.keep_alive();
                    let payer = self.has_rates.then_some(&options.user[..]);
                    self.client.charge_to(payer, context.dispatcher);
                    let has_versions = (context.dispatcher.nodes())
                        .is_none_or(|nodes| nodes.format_level() >= FormatLevel::EFFECTS);
                    let (position, bytes_count) = (VALUE, self.body.bytes_count);
                    let staged = self.body.has_begun().then_some(StagedArgument {
                        position,
                        bytes_count,
                    });
                    let submitted = options.with_args(&command, has_versions, |args| {
                        let (argv, form) = (
                            Argv {
                                args,
                                staged: staged.as_slice(),
                            },
                            crate::wire::form::ReplyForm::Http(form),
                        );
                        self.client
                            .submit_args((argv, &mut self.body.take()), form, context)
                    });
                    self.waiting = (submitted.is_err())
                        .then(|| (form.kind, command.key().to_vec(), options.user.clone()));
                    submitted.map_or_else(|event| Some(stop_for(event, context)), |()| after(form))
                }
            };
            if let Some(user) = self.decoder.take_failed_login() {
                note_failed_login(
                    (Reason::Auth, b"HTTP", &user),
                    &self.client.state,
                    context.dispatcher.process(),
                    context.dispatcher.now(),
                );
            }
            if let Some(stop) = stop {
                return stop;
            }
            if self.is_for_pages && !context.output.is_empty() {
                return Stop::Close;
            }
        }
        Stop::Again
    }
}

/// Whether to stop after a request that is done.
fn after(form: ReplyForm) -> Option<Stop> {
    (!form.keep_alive()).then_some(Stop::Close)
}
