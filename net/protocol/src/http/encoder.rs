//! From replies to HTTP responses.

use std::io::Write;
use std::mem;
use std::time::{Duration, UNIX_EPOCH};

use httpdate::HttpDate;

use super::escaping::Escaping;
use super::request::{Persistence, ReplyForm, ReplyKind};
use super::status::Status;
use crate::command::{CommandError, ItemState};
use crate::reply::ReplySink;

const BASE64_OPEN: &[u8] = b"{\"value_base64\":\"";
const VALUE_OPEN: &[u8] = b"{\"value\":\"";
const VALUE_CLOSE: &[u8] = b"\"}";

/// The largest head of a response with a body, in bytes, rounded up.
const HEAD_BYTES: usize = 400;

/// The media types of the server's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentType {
    /// `application/json`
    Json,
    /// `application/openmetrics-text`, which Prometheus prefers.
    OpenMetrics,
    /// `application/octet-stream`
    OctetStream,
    /// `text/html`, which may use only this server's scripts, styles and data
    Html,
    /// `text/javascript`
    JavaScript,
    /// `text/css`
    Css,
}

impl ContentType {
    /// Its header.
    fn header(self) -> &'static str {
        match self {
            Self::Json => "Content-Type: application/json",
            Self::OctetStream => "Content-Type: application/octet-stream",
            Self::OpenMetrics => {
                "Content-Type: application/openmetrics-text; version=1.0.0; charset=utf-8"
            }
            Self::Html => {
                "Content-Type: text/html; charset=utf-8\r\n\
                 Content-Security-Policy: default-src 'self'; img-src data:; base-uri 'none'; frame-ancestors 'none'"
            }
            Self::JavaScript => "Content-Type: text/javascript; charset=utf-8",
            Self::Css => "Content-Type: text/css; charset=utf-8",
        }
    }
}

/// Appends the response to one request to a buffer.
///
/// As a [`ReplySink`] it takes the reply of the request's command. A reply that this command cannot have
/// becomes a 500. Only the first reply, or the first element of an aggregate, counts, so that there is
/// exactly one response. It allocates only for a value that comes in parts.
#[derive(Debug)]
pub struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    form: ReplyForm,
    is_answered: bool,
    item: Item,
}

/// What a reply has said of an item so far: a state, a version, a time to live and client flags come before its value.
#[derive(Debug, Default)]
struct Item {
    /// How many of those four are still to come.
    missing_count: u8,
    state: Option<ItemState>,
    /// 0 is none.
    version: u64,
    ttl_ms: Option<u64>,
}

impl Item {
    fn write_headers(&self, kind: ReplyKind, out: &mut Vec<u8>) {
        let mut put = |parts: [&str; 3]| {
            parts
                .iter()
                .for_each(|part| out.extend_from_slice(part.as_bytes()));
        };
        if self.version != 0 {
            put([
                "ETag: \"",
                itoa::Buffer::new().format(self.version),
                "\"\r\n",
            ]);
        }
        if let Some(ms) = self.ttl_ms {
            put([
                "TTL: ",
                itoa::Buffer::new().format(ms.div_ceil(1_000)),
                "\r\n",
            ]);
        }
        if let Some(state) = self.state.filter(|_| kind.is_guarded()) {
            let is_fresh = !matches!(state, ItemState::Stale | ItemState::Compute);
            put([
                "Guard: ",
                if is_fresh { ItemState::Fresh } else { state }.name(),
                "\r\n",
            ]);
        }
    }
}

impl<'a> Encoder<'a> {
    /// An encoder that appends to `out`.
    pub fn new(form: ReplyForm, out: &'a mut Vec<u8>) -> Self {
        Self {
            out,
            form,
            is_answered: false,
            item: Item::default(),
        }
    }

    /// Answers with a page.
    pub fn page(&mut self, status: Status, content_type: ContentType, body: &[u8]) {
        if self.begin() {
            self.head(status, content_type, body.len(), None);
            if !self.form.head_only {
                self.out.extend_from_slice(body);
            }
        }
    }

    /// Answers `{"error": message}`, for errors that are not a command's.
    pub fn refuse(&mut self, status: Status, message: &str) {
        self.error_page(status, message, None);
    }

    pub(super) fn error_page(&mut self, status: Status, message: &str, header: Option<&str>) {
        if self.begin() {
            let body = serde_json::json!({ "error": message }).to_string();
            self.head(status, ContentType::Json, body.len(), header);
            if !self.form.head_only {
                self.out.extend_from_slice(body.as_bytes());
            }
        }
    }

    /// Whether this is the first reply, which alone counts.
    fn begin(&mut self) -> bool {
        !mem::replace(&mut self.is_answered, true)
    }

    fn without_body(&mut self, status: Status) {
        if self.begin() {
            self.out.extend_from_slice(status.line().as_bytes());
            self.finish_head();
        }
    }

    fn not_found(&mut self) {
        self.error_page(Status::NotFound, "no such key", None);
    }

    fn unexpected(&mut self) {
        self.error_page(
            Status::InternalServerError,
            "this reply has no HTTP form",
            None,
        );
    }

    fn head(
        &mut self,
        status: Status,
        content_type: ContentType,
        body_bytes: usize,
        header: Option<&str>,
    ) {
        let out = &mut *self.out;
        out.reserve(HEAD_BYTES);
        out.extend_from_slice(status.line().as_bytes());
        if let Some(header) = header {
            out.extend_from_slice(header.as_bytes());
            out.extend_from_slice(b"\r\n");
        }
        out.extend_from_slice(content_type.header().as_bytes());
        // Don't store it, and don't guess that it is HTML.
        out.extend_from_slice(
            b"\r\nCache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\nContent-Length: ",
        );
        out.extend_from_slice(itoa::Buffer::new().format(body_bytes).as_bytes());
        out.extend_from_slice(b"\r\n");
        self.finish_head();
    }

    fn finish_head(&mut self) {
        self.item.write_headers(self.form.kind, self.out);
        if self.form.unix_seconds > 0 {
            let time = UNIX_EPOCH + Duration::from_secs(self.form.unix_seconds);
            let date = HttpDate::from(time);
            write!(self.out, "Date: {date}\r\n").expect("a Vec takes what is written");
        }
        self.out.extend_from_slice(match self.form.persistence {
            Persistence::Implied => b"\r\n".as_slice(),
            Persistence::KeepAlive => b"Connection: keep-alive\r\n\r\n",
            Persistence::Close => b"Connection: close\r\n\r\n",
        });
    }

    /// Answers with a value, but leaves out its bytes. Returns their place in the buffer and their form, unless they
    /// are not to be sent.
    pub fn around_value<'v>(
        &mut self,
        parts: impl Iterator<Item = &'v [u8]> + Clone,
    ) -> Option<(usize, Escaping)> {
        let escaping = self.open_value(parts)?;
        let at = self.out.len();
        self.close_value();
        Some((at, escaping))
    }

    /// Appends the last bytes of a value that nothing follows.
    pub fn end_value(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    fn close_value(&mut self) {
        if !self.form.kind.is_raw() {
            self.out.extend_from_slice(VALUE_CLOSE);
        }
    }

    /// Writes all that comes before a value; `None` if nothing must follow.
    fn open_value<'v>(
        &mut self,
        parts: impl Iterator<Item = &'v [u8]> + Clone,
    ) -> Option<Escaping> {
        if !self.form.kind.is_read() || self.item.missing_count > 0 {
            self.unexpected();
        }
        self.begin().then_some(())?;
        if self.form.kind.is_raw() {
            self.head(
                Status::Ok,
                ContentType::OctetStream,
                parts.map(<[u8]>::len).sum(),
                None,
            );
            return (!self.form.head_only).then_some(Escaping::None);
        }
        let (escaping, bytes_count) = Escaping::of(parts);
        let open = if escaping == Escaping::Base64 {
            BASE64_OPEN
        } else {
            VALUE_OPEN
        };
        self.head(
            Status::Ok,
            ContentType::Json,
            open.len() + bytes_count + VALUE_CLOSE.len(),
            None,
        );
        (!self.form.head_only).then(|| {
            self.out.extend_from_slice(open);
            escaping
        })
    }

    /// The length of the buffer.
    pub fn position(&self) -> usize {
        self.out.len()
    }
}

impl ReplySink for Encoder<'_> {
    fn status(&mut self, text: &str) {
        match self.form.kind {
            _ if self.item.missing_count == 4 => {
                (self.item.state, self.item.missing_count) = (ItemState::named(text), 3);
            }
            ReplyKind::Set => self.without_body(Status::NoContent),
            _ => self.unexpected(),
        }
    }

    fn error(&mut self, error: &CommandError) {
        let text = error.to_string();
        let message = text.strip_prefix("ERR ").unwrap_or(&text);
        self.error_page(status_of(error), message, None);
    }

    fn null(&mut self) {
        match (self.form.kind, self.item.state) {
            (ReplyKind::Page, _) => self.unexpected(),
            (_, Some(ItemState::Unchanged)) => self.without_body(Status::NotModified),
            (ReplyKind::Set | ReplyKind::Delete, _) | (_, Some(ItemState::Changed)) => {
                self.error_page(
                    Status::PreconditionFailed,
                    "If-Match or If-None-Match does not hold",
                    None,
                );
            }
            (kind, None) if kind.is_guarded() => {
                self.error_page(
                    Status::ServiceUnavailable,
                    "another caller is still computing the value",
                    Some("Retry-After: 1"),
                );
            }
            _ => self.not_found(),
        }
    }

    fn null_array(&mut self) {
        self.null();
    }

    fn integer(&mut self, value: i64) {
        match (self.form.kind, self.item.missing_count, value) {
            (_, 2, _) => (self.item.ttl_ms, self.item.missing_count) = (value.try_into().ok(), 1),
            (_, 1, _) => self.item.missing_count = 0,
            (ReplyKind::Delete, _, 0) => self.not_found(),
            (ReplyKind::Delete, ..) => self.without_body(Status::NoContent),
            _ => self.unexpected(),
        }
    }

    fn bulk(&mut self, bytes: &[u8]) {
        let version = || {
            str::from_utf8(bytes)
                .ok()
                .and_then(|text| text.parse().ok())
                .unwrap_or(0)
        };
        if self.item.missing_count == 3 {
            (self.item.version, self.item.missing_count) = (version(), 2);
        } else if self.form.kind == ReplyKind::Set {
            self.item.version = version();
            self.ok();
        } else if let Some(escaping) = self.open_value(std::iter::once(bytes)) {
            escaping.write(bytes, self.out);
            self.close_value();
        }
    }

    fn bulk_parts(&mut self, _: usize, parts: &mut dyn Iterator<Item = &[u8]>) {
        self.bulk(&parts.collect::<Vec<_>>().concat());
    }

    fn array(&mut self, count: usize) {
        match count == 5 && self.form.kind.is_read() {
            true => self.item.missing_count = 4,
            false => self.unexpected(),
        }
    }

    fn map(&mut self, _count: usize) {
        self.unexpected();
    }

    fn verbatim(&mut self, _text: &str) {
        self.unexpected();
    }
}

fn status_of(error: &CommandError) -> Status {
    match error {
        CommandError::OutOfMemory => Status::InsufficientStorage,
        CommandError::WrongType => Status::Conflict,
        CommandError::KeyTooLong => Status::UriTooLong,
        CommandError::ValueTooLong | CommandError::StringTooLong => Status::ContentTooLarge,
        // Another node's errors come as texts.
        CommandError::Text(text) if text.starts_with(b"WRONGTYPE ") => Status::Conflict,
        CommandError::Text(text) if text.starts_with(b"OOM ") => Status::InsufficientStorage,
        CommandError::Text(_)
        | CommandError::Other(_)
        | CommandError::Busy
        | CommandError::TooManyClients
        | CommandError::Loading
        | CommandError::TryAgain
        | CommandError::OutcomeUnknown
        | CommandError::ClusterDown
        | CommandError::ClusterDownReadsOnly => Status::ServiceUnavailable,
        // The decoder has refused all other invalid requests.
        _ => Status::InternalServerError,
    }
}
