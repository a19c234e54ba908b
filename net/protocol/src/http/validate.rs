//! Whether a request with valid framing may be executed, and what it asks for.

use std::borrow::Cow;

use super::body::SetBody;
use super::config::Config;
use super::error::RequestError;
use super::gate::Gate;
use super::head::{BodyLength, Expectation, Head, Method};
use super::options::{JSON, OCTET_STREAM, Options};
use super::request::{KeyCommand, Page, ReplyKind};
use super::target::{KeySource, Route, Target};

/// The longest body of a refused request that is read to its end, so that the connection can stay open.
///
/// With a longer one the connection is closed, and a client that is still sending may not see the reason.
pub const DRAIN_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Returns what a request asks for, or why it is refused. A key that has to be decoded is written to
/// `decoded_key`.
pub(super) fn validate<'a>(
    head: &Head<'a>,
    config: &Config,
    gate: &dyn Gate,
    (decoded_key, options): (&mut Vec<u8>, &mut Options),
) -> Result<Route<'a>, RequestError> {
    let target = Target::parse(head.target);
    let query = target.as_ref().ok().and_then(|target| target.query);
    let authority = target.as_ref().ok().and_then(|target| target.authority);
    if let Some(host) = authority.or(head.host) {
        match config.known_hosts.knows(host) {
            Some(true) => {}
            Some(false) => return Err(RequestError::UnknownHost),
            None => return Err(RequestError::Host),
        }
    }
    if head.expectation == Expectation::Unknown {
        return Err(RequestError::Expectation);
    }
    let route = match target {
        // The targets of OPTIONS and CONNECT have other forms.
        Err(_) if head.method == Method::Other => return Err(RequestError::KeyMethod),
        target => target?.route(decoded_key)?,
    };
    if matches!(route, Route::Key(_)) && head.method != Method::Other {
        options.read(head.method, &head.options, query)?;
        // Its client will compute no value, so it must not take the guard's lock.
        options.grace_ms.take_if(|_| head.head_only);
    }
    options.user = authorize(&route, (head, options), config, gate, decoded_key)?.to_vec();
    if matches!(
        route,
        Route::Page(Page::Overview | Page::Prefixes | Page::Metrics)
    ) {
        options.user = gate.name(head.authorization);
        options.is_local =
            query.is_some_and(|query| query.split('&').any(|one| one == "scope=node"));
    }
    match (route, head.method) {
        (Route::Key(_), Method::Other) => return Err(RequestError::KeyMethod),
        (Route::Page(_), Method::Set | Method::Delete | Method::Other) => {
            return Err(RequestError::PageMethod);
        }
        (Route::Key(_), Method::Set) => {
            options.is_raw = head.media_type.eq_ignore_ascii_case(OCTET_STREAM);
            if !options.is_raw && !head.media_type.eq_ignore_ascii_case(JSON) {
                return Err(RequestError::MediaType);
            }
        }
        (_, Method::Get | Method::Delete) => {
            // A chunked body may still be empty: some clients and proxies send "no body" that way.
            if !matches!(head.length, BodyLength::Exact(0) | BodyLength::Chunked) {
                return Err(RequestError::UnexpectedBody);
            }
        }
    }
    let bytes_max = if options.is_raw {
        config.value_bytes_max
    } else {
        config.body_bytes_max()
    };
    match head.length {
        BodyLength::Exact(length) if length > bytes_max as u64 => Err(config.value_too_long()),
        _ => Ok(route),
    }
}

/// Whether the authenticated user may execute the request. See [`Gate::check`].
fn authorize<'g>(
    route: &Route<'_>,
    (head, options): (&Head<'_>, &Options),
    config: &Config,
    gate: &'g dyn Gate,
    decoded_key: &[u8],
) -> Result<&'g [u8], RequestError> {
    let is_open = match route {
        Route::Page(Page::Healthz | Page::Readyz | Page::OpenApi) => true,
        Route::Page(Page::Metrics) => config.are_metrics_open,
        Route::Key(_) | Route::Page(_) => false,
    };
    if is_open {
        return Ok(b"");
    }
    let key = match route {
        Route::Key(KeySource::Input(key)) => *key,
        _ => decoded_key,
    };
    let check = |args: &[&[u8]]| gate.check(head.authorization, args);
    match route {
        Route::Page(page) => check(&[page.command()]),
        Route::Key(_) => ReplyKind::of(head.method, options).check_rights(key, check),
    }
}

/// Whether the body of a refused request is read, so that the connection can stay open.
pub(super) fn is_worth_draining(head: &Head<'_>) -> bool {
    match head.length {
        BodyLength::Exact(0) => true,
        // It is uncertain whether a client that waits for permission still sends the body after a refusal.
        _ if head.expectation != Expectation::None => false,
        BodyLength::Exact(length) => length <= DRAIN_BYTES_MAX as u64,
        BodyLength::Chunked => true,
    }
}

/// The command of a request whose body is complete. A value that was decoded already is passed separately;
/// otherwise one with escapes is written to `unescaped`.
pub(super) fn key_command<'a>(
    kind: ReplyKind,
    key: &'a [u8],
    (body, value): (&'a [u8], Option<&'a str>),
    (options, config): (&Options, &Config),
    unescaped: &'a mut String,
) -> Result<KeyCommand<'a>, RequestError> {
    match kind {
        ReplyKind::Delete => return Ok(KeyCommand::Delete { key }),
        _ if kind.is_read() => return Ok(KeyCommand::Get { key }),
        _ if options.is_raw => {
            return Ok(KeyCommand::Set {
                key,
                value: body,
                ttl_ms: options.ttl_ms,
            });
        }
        _ => {}
    }
    let body = SetBody::parse(body).map_err(RequestError::Body)?;
    let ttl_ms = options.ttl_with(body.ttl_ms);
    let value = value.map_or(body.value, Cow::Borrowed);
    if value.len() > config.value_bytes_max {
        return Err(config.value_too_long());
    }
    let value = match value {
        Cow::Borrowed(value) => value,
        Cow::Owned(value) => {
            *unescaped = value;
            unescaped
        }
    };
    let value = value.as_bytes();
    Ok(KeyCommand::Set { key, value, ttl_ms })
}
