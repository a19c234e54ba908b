//! Why a request is refused.

use super::encoder::Encoder;
use super::request::{Persistence, ReplyForm, ReplyKind};
use super::status::Status;

/// A request that is refused before anything was executed.
#[derive(Debug)]
pub struct Refusal {
    /// The reason.
    pub error: RequestError,
    /// The form of the reply; says whether the connection stays open.
    pub form: ReplyForm,
}

impl Refusal {
    /// A refusal that closes the connection, because the following bytes can't be interpreted.
    pub(super) fn closing(error: RequestError, head_only: bool) -> Self {
        let form = ReplyForm {
            kind: ReplyKind::Page,
            persistence: Persistence::Close,
            head_only,
            unix_seconds: 0,
        };
        Self { error, form }
    }

    /// Appends the response: a status and `{"error":"..."}`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut encoder = Encoder::new(self.form, out);
        encoder.error_page(
            self.error.status(),
            &self.error.to_string(),
            self.error.header(),
        );
    }
}

/// What can be wrong with a request. All of these occur in normal operation.
///
/// `Display` is the text that clients read; it quotes a bounded part of their input.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    #[error("malformed request: {0}")]
    Malformed(httparse::Error),
    #[error("malformed request: a line must end in CRLF")]
    BareLineFeed,
    #[error("only HTTP/1.0 and HTTP/1.1 are supported")]
    Version,
    #[error("the request line or the headers are too long")]
    HeadTooLong,
    #[error("ambiguous body length: send either one Content-Length or Transfer-Encoding: chunked")]
    AmbiguousLength,
    #[error("the only supported Transfer-Encoding is chunked")]
    TransferCoding,
    #[error("malformed chunked body")]
    Chunk,
    #[error("exactly one valid Host header is needed")]
    Host,
    #[error("this host name is not served here; add it to --http-hosts")]
    UnknownHost,
    #[error("a password is needed: send it with Authorization: Basic or Bearer")]
    Unauthorized,
    #[error("this user has no permissions to do this")]
    Forbidden,
    #[error("the only supported Expect header is 100-continue")]
    Expectation,
    #[error("the request target must be a path")]
    Target,
    #[error("a % in the path must be followed by two hex digits")]
    PercentEncoding,
    #[error(
        "the query may have ttl for PUT and POST, and lock and wait for GET; write ? in a key as %3F"
    )]
    Query,
    #[error("ttl must be from 0.001 to {seconds_max} seconds")]
    Ttl { seconds_max: u32 },
    #[error("stale-while-revalidate, lock and wait must be from 0 to 4294967 seconds")]
    Span,
    #[error("a value can't be written in parts; send all of it, without Content-Range")]
    PartialValue,
    #[error("the key is empty")]
    KeyEmpty,
    #[error("the key is too long")]
    KeyTooLong,
    #[error("no such page; keys cannot begin with -/")]
    NoSuchPage,
    #[error("a key supports only the methods GET, HEAD, POST, PUT and DELETE")]
    KeyMethod,
    #[error("a page supports only the methods GET and HEAD")]
    PageMethod,
    #[error("this method takes no body")]
    UnexpectedBody,
    #[error(
        "the body must be sent with Content-Type: application/json or application/octet-stream"
    )]
    MediaType,
    #[error("the value is too long: at most {bytes_max} bytes (--max-value-size)")]
    ValueTooLong { bytes_max: usize },
    /// The bodies that are arriving take too much memory. The caller of the decoder reports this.
    #[error("too many long values are being sent at this moment; try again")]
    NoMemory,
    #[error("invalid body: {0}")]
    Body(serde_json::Error),
}

impl RequestError {
    /// The status code that goes with it.
    pub fn status(&self) -> Status {
        match self {
            Self::Malformed(_)
            | Self::BareLineFeed
            | Self::AmbiguousLength
            | Self::Chunk
            | Self::Host
            | Self::Target
            | Self::PercentEncoding
            | Self::Query
            | Self::Ttl { .. }
            | Self::Span
            | Self::PartialValue
            | Self::KeyEmpty
            | Self::UnexpectedBody
            | Self::Body(_) => Status::BadRequest,
            Self::Unauthorized => Status::Unauthorized,
            Self::Forbidden => Status::Forbidden,
            Self::NoSuchPage => Status::NotFound,
            Self::KeyMethod | Self::PageMethod => Status::MethodNotAllowed,
            Self::ValueTooLong { .. } => Status::ContentTooLarge,
            Self::KeyTooLong => Status::UriTooLong,
            Self::NoMemory => Status::ServiceUnavailable,
            Self::MediaType => Status::UnsupportedMediaType,
            Self::Expectation => Status::ExpectationFailed,
            Self::UnknownHost => Status::MisdirectedRequest,
            Self::HeadTooLong => Status::HeaderFieldsTooLarge,
            Self::TransferCoding => Status::NotImplemented,
            Self::Version => Status::VersionNotSupported,
        }
    }

    /// The header that must accompany a 401 or a 405.
    fn header(&self) -> Option<&'static str> {
        match self {
            Self::Unauthorized => {
                Some("WWW-Authenticate: Basic realm=\"fulmar\", charset=\"UTF-8\"")
            }
            Self::KeyMethod => Some("Allow: GET, HEAD, POST, PUT, DELETE"),
            Self::PageMethod => Some("Allow: GET, HEAD"),
            _ => None,
        }
    }
}
