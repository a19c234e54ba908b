//! From the replies of commands to memcached's bytes.

use super::binary::{self, HEADER_BYTES, OPAQUE_AT, REST_AT, SUCCESS, put_packet};
use super::reply::LINE_END;
use super::stats::Group;
use crate::command::CommandError;
use crate::reply::ReplySink;

pub(super) const TOO_LARGE: &str = "SERVER_ERROR object too large for cache";
pub(super) const UNAUTHENTICATED: &str = "CLIENT_ERROR unauthenticated";

/// What an [`Encoder`] needs to know about the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyForm {
    /// The opcode and the opaque of a binary request.
    packet: Option<(u8, [u8; 4])>,
    shape: Shape,
}

/// What a reply is like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Plain,
    /// `noreply`: not even an error is sent.
    Silent,
    QuietSuccess,
    /// One of several keys. An error counts as a miss, since clients would lose their place in the replies otherwise.
    Key,
    /// The same with END behind it.
    LastKey,
    /// END follows unless it is an error.
    OnlyKey,
    Authentication,
    Reset,
    Stats(Group),
}

impl ReplyForm {
    /// Whether the client gets no reply, not even an error.
    pub fn is_silent(self) -> bool {
        self.shape == Shape::Silent
    }

    #[inline]
    pub(super) const fn text(shape: Shape) -> Self {
        Self {
            packet: None,
            shape,
        }
    }

    #[inline]
    pub(super) const fn binary(opcode: u8, opaque: [u8; 4], shape: Shape) -> Self {
        Self {
            packet: Some((opcode, opaque)),
            shape,
        }
    }
}

/// A reply that needs no command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    form: ReplyForm,
    status: u16,
    text: &'static str,
}

impl Answer {
    pub(super) const fn plain(text: &'static str) -> Self {
        Self::line(ReplyForm::text(Shape::Plain), text)
    }

    pub(super) const fn line(form: ReplyForm, text: &'static str) -> Self {
        Self::packet(form, SUCCESS, text)
    }

    pub(super) const fn packet(form: ReplyForm, status: u16, text: &'static str) -> Self {
        Self { form, status, text }
    }

    pub(super) const fn too_large(form: ReplyForm) -> Self {
        match form.packet {
            Some(_) => Self::packet(form, binary::TOO_LARGE.0, binary::TOO_LARGE.1),
            None => Self::line(form, TOO_LARGE),
        }
    }

    /// Appends its bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut encoder = Encoder::new(self.form, out);
        encoder.say(self.status, self.text);
        encoder.finish();
    }
}

/// Appends the reply to one request to a buffer. A string is taken to be that reply already.
///
/// Call [`finish`](Self::finish) at the end.
#[derive(Debug)]
pub struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    form: ReplyForm,
    start: usize,
}

impl<'a> Encoder<'a> {
    /// An encoder that appends to `out`.
    #[inline]
    pub fn new(form: ReplyForm, out: &'a mut Vec<u8>) -> Self {
        Self {
            start: out.len(),
            out,
            form,
        }
    }

    /// Where the reply's bytes go.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.out
    }

    /// The same, to look at.
    #[inline]
    pub fn written(&self) -> &[u8] {
        self.out
    }

    /// Adds what only the connection knows.
    #[inline]
    pub fn finish(self) {
        match (self.form.packet, self.form.shape) {
            (Some((_, opaque)), _) => {
                if let Some(header) = self.out[self.start..].first_chunk_mut::<HEADER_BYTES>() {
                    header[OPAQUE_AT..REST_AT].copy_from_slice(&opaque);
                }
            }
            (None, Shape::LastKey | Shape::OnlyKey) => self.out.extend_from_slice(b"END\r\n"),
            (None, Shape::Silent) => self.out.truncate(self.start),
            (None, _) => {}
        }
    }

    /// Writes a line, or a packet with this value.
    fn say(&mut self, status: u16, text: &str) {
        self.say_about("", status, text);
    }

    fn say_about(&mut self, key: &str, status: u16, text: &str) {
        match self.form.packet {
            Some((opcode, opaque)) => put_packet(
                (opcode, opaque, status, 0),
                [&[], key.as_bytes(), text.as_bytes()],
                0,
                self.out,
            ),
            None if key.is_empty() => self
                .out
                .extend(text.bytes().chain(LINE_END.iter().copied())),
            None => self.say(status, &format!("STAT {key} {text}")),
        }
    }

    fn unexpected(&mut self) {
        self.error(&CommandError::Other(
            "this reply has no form in memcached's protocol",
        ));
    }
}

impl ReplySink for Encoder<'_> {
    fn status(&mut self, _: &str) {
        let text = match (self.form.packet, self.form.shape) {
            (_, Shape::QuietSuccess) => return,
            (Some(_), Shape::Authentication) => "Authenticated",
            (Some(_), _) => "",
            (None, Shape::Authentication) => "STORED",
            (None, Shape::Reset) => "RESET",
            (None, _) => "OK",
        };
        self.say(SUCCESS, text);
    }

    /// Another node's errors come as texts, so all are told apart by these.
    fn error(&mut self, error: &CommandError) {
        match self.form.shape {
            Shape::Key | Shape::LastKey => return,
            Shape::OnlyKey => self.form.shape = Shape::Plain,
            _ => {}
        }
        let text = error.to_string().replace(['\r', '\n'], " ");
        let is_too_large = [CommandError::ValueTooLong, CommandError::StringTooLong]
            .iter()
            .any(|one| one.to_string() == text);
        let (line, (status, message)) = match text.split(' ').next() {
            _ if is_too_large => (TOO_LARGE.to_owned(), binary::TOO_LARGE),
            Some("OOM") => (
                "SERVER_ERROR out of memory storing object".to_owned(),
                binary::OUT_OF_MEMORY,
            ),
            Some("NOAUTH") => (UNAUTHENTICATED.to_owned(), binary::NOT_AUTHORIZED),
            Some("WRONGPASS") => (
                "CLIENT_ERROR authentication failure".to_owned(),
                binary::NOT_AUTHORIZED,
            ),
            Some("NOPERM") => (format!("CLIENT_ERROR {text}"), binary::NOT_AUTHORIZED),
            _ => (
                format!("SERVER_ERROR {}", text.trim_start_matches("ERR ")),
                (binary::TEMPORARY_FAILURE, ""),
            ),
        };
        match self.form.packet {
            Some(_) if message.is_empty() => self.say(status, &text),
            Some(_) => self.say(status, message),
            None => self.say(status, &line),
        }
    }

    #[inline]
    fn bulk(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    fn bulk_parts(&mut self, _: usize, parts: &mut dyn Iterator<Item = &[u8]>) {
        parts.for_each(|part| self.bulk(part));
    }

    /// The reply to INFO.
    fn verbatim(&mut self, text: &str) {
        let Shape::Stats(group) = self.form.shape else {
            return self.unexpected();
        };
        for (name, value) in group.fields(text) {
            self.say_about(name, SUCCESS, value);
        }
        self.say(
            SUCCESS,
            if self.form.packet.is_some() {
                ""
            } else {
                "END"
            },
        );
    }

    fn null(&mut self) {
        self.unexpected();
    }

    fn null_array(&mut self) {
        self.unexpected();
    }

    fn integer(&mut self, _: i64) {
        self.unexpected();
    }

    fn array(&mut self, _: usize) {
        self.unexpected();
    }

    fn map(&mut self, _: usize) {
        self.unexpected();
    }
}
