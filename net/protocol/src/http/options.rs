//! What the headers and the query of a request on a key ask for.

use super::body::{TTL_SECONDS_MAX, ttl_ms};
use super::error::RequestError;
use super::head::Method;
use super::request::KeyCommand;

pub(super) const JSON: &[u8] = b"application/json";
pub(super) const OCTET_STREAM: &[u8] = b"application/octet-stream";
/// The whole seconds that a `u32` of milliseconds holds.
const SPAN_SECONDS_MAX: f64 = 4_294_967.0;

/// The options of one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    pub(super) ttl_ms: Option<i64>,
    /// `stale-while-revalidate`.
    pub(super) grace_ms: Option<u32>,
    lock_ms: Option<u32>,
    wait_ms: Option<u32>,
    /// `*`, or versions with a comma behind each.
    if_match: Option<String>,
    if_none_match: Option<String>,
    /// The value is the body, and not in JSON.
    pub(super) is_raw: bool,
    /// The name of its user. The default user is named only for a page that shows keys, or if the decoder was asked to.
    pub user: Vec<u8>,
    /// `scope=node`.
    pub is_local: bool,
}

/// The headers among a request's that may have options.
#[inline]
pub(super) fn is_option(name: &str) -> bool {
    [
        "accept",
        "ttl",
        "cache-control",
        "if-match",
        "if-none-match",
        "content-range",
    ]
    .iter()
    .any(|one| name.eq_ignore_ascii_case(one))
}

impl Options {
    /// Reads them for a request with this method. Headers that mean nothing for it are ignored.
    pub(super) fn read(
        &mut self,
        method: Method,
        headers: &[(&str, &[u8])],
        query: Option<&str>,
    ) -> Result<(), RequestError> {
        for &(name, value) in headers {
            let is = |other: &str| name.eq_ignore_ascii_case(other);
            match method {
                Method::Get if is("accept") => {
                    self.is_raw = quality(value, OCTET_STREAM) > quality(value, JSON);
                }
                Method::Set if is("ttl") => self.set_ttl(value)?,
                Method::Set if is("content-range") && !is_whole_range(value) => {
                    return Err(RequestError::PartialValue);
                }
                Method::Get | Method::Set if is("cache-control") => {
                    self.read_cache_control(value)?;
                }
                _ if is("if-match") => add_tags(&mut self.if_match, value, false),
                _ if is("if-none-match") => add_tags(&mut self.if_none_match, value, true),
                _ => {}
            }
        }
        for parameter in query
            .into_iter()
            .flat_map(|query| query.split_terminator('&'))
        {
            match (method, parameter.split_once('=')) {
                (Method::Set, Some(("ttl", seconds))) => self.set_ttl(seconds.as_bytes())?,
                (Method::Get, Some(("lock", seconds))) => {
                    self.lock_ms = Some(span_ms(seconds.as_bytes())?.max(1));
                }
                (Method::Get, Some(("wait", seconds))) => {
                    self.wait_ms = Some(span_ms(seconds.as_bytes())?);
                }
                _ => return Err(RequestError::Query),
            }
        }
        Ok(())
    }

    fn set_ttl(&mut self, seconds: &[u8]) -> Result<(), RequestError> {
        let ms = seconds_in(seconds)
            .and_then(ttl_ms)
            .ok_or(RequestError::Ttl {
                seconds_max: TTL_SECONDS_MAX,
            })?;
        self.ttl_ms = self.ttl_with(Some(ms));
        Ok(())
    }

    /// The time to live of a request that has this one, too. The shortest counts.
    pub(super) fn ttl_with(&self, other_ms: Option<i64>) -> Option<i64> {
        self.ttl_ms.into_iter().chain(other_ms).min()
    }

    fn read_cache_control(&mut self, directives: &[u8]) -> Result<(), RequestError> {
        for (name, seconds) in elements(directives).filter_map(split_parameter) {
            if name.eq_ignore_ascii_case(b"stale-while-revalidate") {
                self.grace_ms = Some(span_ms(seconds)?);
            }
        }
        Ok(())
    }

    /// Calls `use_args` with the command that executes a request. Without `has_versions` some node may know only GET.
    pub fn with_args<R>(
        &self,
        command: &KeyCommand<'_>,
        has_versions: bool,
        use_args: impl FnOnce(&[&[u8]]) -> R,
    ) -> R {
        let (grace_ms, is_conditional) = (
            self.grace_ms,
            self.if_match.is_some() || self.if_none_match.is_some(),
        );
        let (first, numbers): (&[&[u8]], _) = match *command {
            KeyCommand::Get { key } if grace_ms.is_some() => (
                &[b"GUARD", key],
                [
                    ("GRACE", grace_ms.map(i64::from)),
                    ("LOCK", self.lock_ms.map(i64::from)),
                    ("WAIT", self.wait_ms.map(i64::from)),
                ],
            ),
            KeyCommand::Get { key } if !is_conditional => {
                return use_args(&[if has_versions { b"GETITEM" } else { b"GET" }, key]);
            }
            KeyCommand::Get { key } => (&[b"GETITEM", key], [("", None); 3]),
            KeyCommand::Delete { key } if !is_conditional => return use_args(&[b"DEL", key]),
            KeyCommand::Delete { key } => (&[b"DELITEM", key], [("", None); 3]),
            KeyCommand::Set { key, value, ttl_ms } => {
                let wants_version =
                    is_conditional || grace_ms.is_some() || self.is_raw && has_versions;
                if let (false, None) = (wants_version, ttl_ms) {
                    return use_args(&[b"SET", key, value]);
                }
                (
                    &[if wants_version { b"SETITEM" } else { b"SET" }, key, value],
                    [
                        ("PX", ttl_ms),
                        ("GRACE", grace_ms.map(i64::from)),
                        ("", None),
                    ],
                )
            }
        };
        let numbers = numbers.map(|(name, number)| (name, number.map(|number| number.to_string())));
        let conditions = [
            ("IFVERSION", &self.if_match),
            ("IFNOTVERSION", &self.if_none_match),
        ];
        let options = numbers
            .iter()
            .map(|(name, text)| (*name, text))
            .chain(conditions);
        let options =
            options.filter_map(|(name, text)| Some([name.as_bytes(), text.as_ref()?.as_bytes()]));
        use_args(
            &first
                .iter()
                .copied()
                .chain(options.flatten())
                .collect::<Vec<_>>(),
        )
    }
}

/// Whether a Content-Range is like `bytes 0-9/10`.
fn is_whole_range(range: &[u8]) -> bool {
    let numbers = || {
        let (last, len) = str::from_utf8(range)
            .ok()?
            .trim()
            .strip_prefix("bytes 0-")?
            .split_once('/')?;
        Some((last.parse::<u64>().ok()?, len.parse::<u64>().ok()?))
    };
    numbers().is_some_and(|(last, len)| last.checked_add(1) == Some(len))
}

fn elements(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|&byte| byte == b',').map(<[u8]>::trim_ascii)
}

fn split_parameter(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = text.iter().position(|&byte| byte == b'=')?;
    Some((
        text[..at].trim_ascii(),
        unquoted(text[at + 1..].trim_ascii()),
    ))
}

fn unquoted(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\"")
        .and_then(|text| text.strip_suffix(b"\""))
        .unwrap_or(text)
}

/// A media type without its parameters.
pub(super) fn media_type(text: &[u8]) -> &[u8] {
    text.split(|&byte| byte == b';')
        .next()
        .unwrap_or_default()
        .trim_ascii()
}

/// How much an Accept header wants a type that it names; 0 if it does not.
fn quality(accept: &[u8], wanted: &[u8]) -> f64 {
    let Some(range) = elements(accept).find(|range| media_type(range).eq_ignore_ascii_case(wanted))
    else {
        return 0.0;
    };
    let mut parameters = range
        .split(|&byte| byte == b';')
        .filter_map(split_parameter);
    let weight = parameters.find(|(name, _)| name.eq_ignore_ascii_case(b"q"));
    weight
        .and_then(|(_, weight)| seconds_in(weight))
        .unwrap_or(1.0)
}

/// Adds the entity tags of a header. Those that are not versions can't match.
fn add_tags(list: &mut Option<String>, header: &[u8], takes_weak: bool) {
    const BYTES_MAX: usize = 4_096;
    let list = list.get_or_insert_default();
    for tag in elements(header) {
        let tag = unquoted(
            tag.strip_prefix(b"W/")
                .filter(|_| takes_weak)
                .unwrap_or(tag),
        );
        if header == b"*" {
            "*".clone_into(list);
        } else if list != "*"
            && list.len() + tag.len() < BYTES_MAX
            && tag.iter().all(u8::is_ascii_digit)
        {
            list.extend(tag.iter().chain(b",").map(|&byte| char::from(byte)));
        }
    }
}

fn seconds_in(text: &[u8]) -> Option<f64> {
    str::from_utf8(text)
        .ok()?
        .parse()
        .ok()
        .filter(|seconds: &f64| seconds.is_finite())
}

/// A time for the guard, which may be 0.
fn span_ms(seconds: &[u8]) -> Result<u32, RequestError> {
    let ms = seconds_in(seconds).and_then(|seconds| match seconds {
        0.0..0.001 => Some(0),
        ..=SPAN_SECONDS_MAX => ttl_ms(seconds),
        _ => None,
    });
    ms.and_then(|ms| ms.try_into().ok())
        .ok_or(RequestError::Span)
}
