//! Requests, and the form of their replies.

use super::head::Method;
use super::options::Options;

/// A decoded request; borrows from the input or from the decoder's buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// A command on a key.
    Command(KeyCommand<'a>),
    /// One of the server's pages.
    Page(Page),
}

/// The commands on keys that HTTP has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyCommand<'a> {
    /// `GET` and `HEAD`.
    Get {
        /// The key, decoded.
        key: &'a [u8],
    },
    /// `POST` and `PUT`.
    Set {
        /// The key, decoded.
        key: &'a [u8],
        /// The value, unescaped.
        value: &'a [u8],
        /// Its time to live, which is positive.
        ttl_ms: Option<i64>,
    },
    /// `DELETE`.
    Delete {
        /// The key, decoded.
        key: &'a [u8],
    },
}

impl<'a> KeyCommand<'a> {
    /// Its key.
    pub fn key(&self) -> &'a [u8] {
        let (Self::Get { key } | Self::Set { key, .. } | Self::Delete { key }) = *self;
        key
    }
}

/// The server's own pages, under `/-/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// `/-/healthz`: the process answers.
    Healthz,
    /// `/-/readyz`: the server is ready for traffic.
    Readyz,
    /// `/-/metrics`: Prometheus text.
    Metrics,
    /// `/-/openapi.json`: the description of all this.
    OpenApi,
    /// `/-/`: the live page.
    Live,
    /// `/-/page.js`: its script.
    Script,
    /// `/-/page.css`: its styles.
    Styles,
    /// `/-/overview`: its data.
    Overview,
    /// `/-/prefixes`: the patterns of the keys.
    Prefixes,
}

impl Page {
    /// The command that shows the same. Unless the page is open, its user must be allowed that.
    pub fn command(self) -> &'static [u8] {
        match self {
            Self::Metrics => b"INFO",
            Self::Prefixes => b"PREFIXES",
            _ => b"OVERVIEW",
        }
    }
}

/// What an [`Encoder`](super::Encoder) needs to know about the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
// Its padding would make the commands of all protocols larger.
#[repr(Rust, packed(4))]
pub struct ReplyForm {
    /// The kind of request.
    pub kind: ReplyKind,
    /// What the reply says about keeping the connection open.
    pub persistence: Persistence,
    /// The method was `HEAD`: the reply has no body.
    pub head_only: bool,
    /// The time of the reply, in Unix time; 0: it has no Date header.
    pub unix_seconds: u64,
}

impl ReplyForm {
    /// The same form for a reply at this time.
    #[must_use]
    pub fn at(self, unix_seconds: u64) -> Self {
        Self {
            unix_seconds,
            ..self
        }
    }

    /// Whether the connection stays open after this reply. If not, the caller closes it once the reply is
    /// sent.
    pub fn keep_alive(&self) -> bool {
        self.persistence != Persistence::Close
    }
}

/// The kinds of requests, by their possible replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// A value in JSON, or nothing.
    Get,
    /// The same, but the value is the body.
    GetRaw,
    /// As `Get`, and what the caller is to do.
    Guard,
    /// The same, but the value is the body.
    GuardRaw,
    /// Stored, or an error.
    Set,
    /// Deleted, or not found.
    Delete,
    /// A page. Refused requests have this kind, too.
    Page,
}

impl ReplyKind {
    /// The kind of a request on a key.
    pub(super) fn of(method: Method, options: &Options) -> Self {
        match (method, options.grace_ms, options.is_raw) {
            (Method::Set, ..) => Self::Set,
            (Method::Delete, ..) => Self::Delete,
            (_, None, false) => Self::Get,
            (_, None, true) => Self::GetRaw,
            (_, Some(_), false) => Self::Guard,
            (_, Some(_), true) => Self::GuardRaw,
        }
    }

    /// Calls `check` with the command that the user of such a request must be allowed.
    pub fn check_rights<R>(self, key: &[u8], check: impl FnOnce(&[&[u8]]) -> R) -> R {
        match self {
            Self::Set => check(&[b"SET", key, b""]),
            Self::Delete => check(&[b"DEL", key]),
            Self::Guard | Self::GuardRaw => check(&[b"GUARD", key]),
            Self::Get | Self::GetRaw | Self::Page => check(&[b"GET", key]),
        }
    }

    pub(super) fn is_read(self) -> bool {
        matches!(
            self,
            Self::Get | Self::GetRaw | Self::Guard | Self::GuardRaw
        )
    }

    pub(super) fn is_raw(self) -> bool {
        matches!(self, Self::GetRaw | Self::GuardRaw)
    }

    pub(super) fn is_guarded(self) -> bool {
        matches!(self, Self::Guard | Self::GuardRaw)
    }
}

/// What a reply says about its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persistence {
    /// HTTP/1.1: it stays open, which needs no header.
    Implied,
    /// HTTP/1.0 with keep-alive: it stays open, and a header says so.
    KeepAlive,
    /// It closes after the reply.
    Close,
}
