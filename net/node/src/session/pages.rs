//! The pages under `/-/`.

use fulmar_protocol::http::{ContentType, Encoder, OPENAPI, Options, Page, ReplyForm, Status};

use crate::cluster::serving::Serving;
use crate::dispatch::halt::{Attempt, Halt};
use crate::process::Process;
use crate::report::metrics;
use crate::request::jobs::overview::Collector;
use crate::request::{Client, Context, Job};

const SCRIPT: &str = concat!(
    include_str!("page/uplot.min.js"),
    include_str!("page/page.js")
);
const STYLES: &str = concat!(
    include_str!("page/uplot.min.css"),
    include_str!("page/page.css")
);

/// A node whose replicas no longer fit says so, but stays ready: only its clients can make room.
fn ready(process: &Process) -> String {
    match (process.cluster.as_ref()).and_then(|shared| shared.admin.status().waiting_for) {
        Some(what) => serde_json::json!({"status": "ready", "waiting_for": what}).to_string(),
        None => r#"{"status":"ready"}"#.to_owned(),
    }
}

/// Why a load balancer should not use this node, as JSON; `None` if it is ready.
fn unready(process: &Process) -> Option<String> {
    if process.is_draining() {
        return Some(r#"{"status":"draining"}"#.to_owned());
    }
    if process.snapshots.is_loading() && process.snapshots.early().is_none() {
        return Some(r#"{"status":"loading"}"#.to_owned());
    }
    let shared = process.cluster.as_ref()?;
    let status = match shared.serving() {
        Serving::Everything if process.is_synced() => return None,
        Serving::Everything | Serving::Outside => "syncing",
        Serving::Reads | Serving::Unconfirmed => "no quorum",
    };
    let waiting_for = shared.admin.status().waiting_for;
    Some(serde_json::json!({"status": status, "waiting_for": waiting_for}).to_string())
}

/// A page that waits for its user's rate limit.
struct Delayed(Page, Options, ReplyForm);

impl Job for Delayed {
    fn step(
        &mut self,
        client: &mut Client,
        _: crate::wire::form::ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (request, form) = ((self.0, &self.1), self.2);
        let (status, why) = match client.delay(false, context) {
            Err(Halt::Wait(event)) => return Err(event.into()),
            Err(_) => (Status::ServiceUnavailable, "the connection was closed"),
            Ok(()) if !is_allowed(request, context) => {
                (Status::Forbidden, "the user's rights have changed")
            }
            Ok(()) => {
                answer(request, form, client, context);
                return Ok(());
            }
        };
        Encoder::new(form, context.output.writer()).refuse(status, why);
        Ok(())
    }
}

/// Whether the request's user may run the page's command. An open page is served regardless, but not charged.
fn is_allowed((page, options): (Page, &Options), context: &Context<'_, '_>) -> bool {
    let users = context.dispatcher.process().access.users();
    (users.get(&options.user)).is_some_and(|user| user.may(&[page.command()]))
}

/// A page that is delayed, or that asks other nodes, is answered when `client` is resumed.
pub(super) fn begin(
    (page, options): (Page, &Options),
    form: ReplyForm,
    client: &mut Client,
    context: &mut Context<'_, '_>,
) {
    let is_report = matches!(page, Page::Overview | Page::Prefixes | Page::Metrics);
    if is_report && is_allowed((page, options), context) && client.charge_page(context) {
        let job = Box::new(Delayed(page, options.clone(), form));
        client.begin(job, crate::wire::form::ReplyForm::Http(form));
    } else {
        answer((page, options), form, client, context);
    }
}

fn answer(
    (page, options): (Page, &Options),
    form: ReplyForm,
    client: &mut Client,
    context: &mut Context<'_, '_>,
) {
    let process = context.dispatcher.process();
    let user = || process.access.users().get(&options.user).cloned();
    let now = context.dispatcher.now();
    let mut encoder = Encoder::new(form, context.output.writer());
    match page {
        Page::Healthz => encoder.page(Status::Ok, ContentType::Json, br#"{"status":"ok"}"#),
        Page::Readyz => match unready(process) {
            None => encoder.page(Status::Ok, ContentType::Json, ready(process).as_bytes()),
            Some(why) => encoder.page(
                Status::ServiceUnavailable,
                ContentType::Json,
                why.as_bytes(),
            ),
        },
        Page::OpenApi => encoder.page(Status::Ok, ContentType::Json, OPENAPI.as_bytes()),
        Page::Live => encoder.page(
            Status::Ok,
            ContentType::Html,
            include_bytes!("page/index.html"),
        ),
        Page::Script => encoder.page(Status::Ok, ContentType::JavaScript, SCRIPT.as_bytes()),
        Page::Styles => encoder.page(Status::Ok, ContentType::Css, STYLES.as_bytes()),
        Page::Overview | Page::Prefixes => match user() {
            Some(user) => client.begin(
                Collector::new(page == Page::Overview, options.is_local, user, context),
                crate::wire::form::ReplyForm::Http(form),
            ),
            None => encoder.refuse(Status::Forbidden, "the user was deleted"),
        },
        Page::Metrics => {
            let text = metrics::render(process, user().as_deref(), now);
            encoder.page(Status::Ok, ContentType::OpenMetrics, text.as_bytes());
        }
    }
}
