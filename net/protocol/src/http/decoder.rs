//! From bytes to requests, which may arrive in any number of reads.

use std::mem;
use std::sync::Arc;

use super::chunked::Step;
use super::config::Config;
use super::error::{Refusal, RequestError};
use super::gate::{Gate, Open};
use super::head::{BodyLength, Expectation, Head, HeadScan};
use super::options::Options;
use super::parted::PartedBody;
use super::reader::BodyReader;
use super::request::{Page, Persistence, ReplyForm, ReplyKind, Request};
use super::target::{KeySource, Route};
use super::validate::{DRAIN_BYTES_MAX, is_worth_draining, key_command, validate};

/// The bytes to send for [`Decoded::Continue`].
pub const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// The result of [`Decoder::decode`]. The caller removes `consumed` bytes from the front of the input.
#[derive(Debug)]
pub enum Decoded<'a> {
    /// More bytes are needed.
    Need {
        /// Bytes used. The rest must be passed again, followed by new bytes.
        consumed: usize,
    },
    /// The client waits for permission to send the body: send [`CONTINUE`] behind the replies to earlier
    /// requests.
    Continue {
        /// Bytes used.
        consumed: usize,
    },
    /// A request. There may be another in the rest of the input.
    Request {
        /// What it asks for.
        request: Request<'a>,
        /// What its headers and its query add to that.
        options: &'a Options,
        /// Needed to encode the reply; also says whether the connection stays open.
        form: ReplyForm,
        /// Bytes used.
        consumed: usize,
    },
    /// A request that is refused here. It has its place among the replies.
    Refuse {
        /// The reason and the reply.
        refusal: Refusal,
        /// Bytes used.
        consumed: usize,
    },
}

/// Decodes the requests of one connection.
///
/// Call [`decode`](Self::decode) with all bytes that are not yet consumed when new ones have arrived, and
/// again as long as it consumes some and others are left. After a request or refusal whose form is not
/// [`keep_alive`](ReplyForm::keep_alive), it consumes all further bytes and returns `Need`.
///
/// A decoder holds memory only during a request: for a key with percent signs, a value with escapes, and a
/// body that did not arrive at once. It is freed by the next `decode` or [`release`](Self::release), and is
/// at most [`Config::value_bytes_max`], a key and some 64 KiB.
#[derive(Debug)]
pub struct Decoder {
    config: Arc<Config>,
    gate: Box<dyn Gate>,
    failed_login: Option<Vec<u8>>,
    /// Whether [`Options::user`] is set for all requests.
    pub names_users: bool,
    is_proven: bool,
    state: State,
    key: Vec<u8>,
    options: Options,
    body: PartedBody,
    unescaped: String,
}

#[derive(Debug)]
enum State {
    /// The input begins with a request's head.
    Head(HeadScan),
    /// The input begins inside a body.
    Body(Pending),
    /// All further input is dropped.
    Closed,
}

/// A request whose head has been read, but not its body.
#[derive(Debug)]
struct Pending {
    form: ReplyForm,
    reader: BodyReader,
    /// The requested page, if it is one, or why the request is refused. A refused body is dropped.
    verdict: Result<Option<Page>, RequestError>,
    dropped_bytes: usize,
}

impl Decoder {
    /// A decoder at the start of a connection.
    pub fn new(config: Arc<Config>) -> Self {
        Self {
            config,
            gate: Box::new(Open),
            failed_login: None,
            names_users: false,
            is_proven: false,
            state: State::Head(HeadScan::default()),
            key: Vec::new(),
            options: Options::default(),
            body: PartedBody::default(),
            unescaped: String::new(),
        }
    }

    /// Whether a request has come from a known user.
    pub fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Sets who may do what; without this call everybody may do everything.
    pub fn set_gate(&mut self, gate: Box<dyn Gate>) {
        self.gate = gate;
    }

    /// The user that a request with wrong credentials has claimed to be, if there was one since the last call.
    #[inline]
    pub fn take_failed_login(&mut self) -> Option<Vec<u8>> {
        self.failed_login.take()
    }

    /// Decodes the beginning of `input`, which starts with the first byte not consumed so far.
    ///
    /// A request that is whole in `input` and has no percent signs or escapes is decoded without an
    /// allocation, and borrows from it.
    pub fn decode<'a>(&'a mut self, input: &'a [u8]) -> Decoded<'a> {
        self.release();
        match &mut self.state {
            State::Head(scan) => match scan.advance(input, self.config.head_bytes_max) {
                Ok(Some(head_bytes)) => self.decode_head(input, head_bytes),
                Ok(None) => Decoded::Need { consumed: 0 },
                Err(error) => self.close(Refusal::closing(error, false), input.len()),
            },
            State::Body(_) => self.decode_body(input, 0),
            State::Closed => Decoded::Need {
                consumed: input.len(),
            },
        }
    }

    /// Bytes of memory that its buffers take.
    pub fn buffered_bytes(&self) -> usize {
        self.key.capacity() + self.body.capacity() + self.unescaped.capacity()
    }

    /// Whether a part of a request has been consumed and the rest is missing.
    pub fn is_mid_request(&self) -> bool {
        matches!(self.state, State::Body(_))
    }

    /// The kind, the key and the [user](Options::user) of a request on a key whose body is arriving.
    pub fn arriving_request(&self) -> Option<(ReplyKind, &[u8], &[u8])> {
        match &self.state {
            State::Body(pending) if matches!(pending.verdict, Ok(None)) => {
                Some((pending.form.kind, &self.key, &self.options.user))
            }
            _ => None,
        }
    }

    /// The key of a value that is arriving, and the least length that the value will have.
    pub fn arriving_value(&self) -> Option<(&[u8], usize)> {
        let State::Body(Pending {
            reader,
            verdict: Ok(None),
            ..
        }) = &self.state
        else {
            return None;
        };
        let untaken_bytes = match *reader {
            _ if !self.options.is_raw => self.body.value.len(),
            BodyReader::Exact { remaining } => {
                self.body.rest.len() + usize::try_from(remaining).ok()?
            }
            BodyReader::Chunked(_) => self.body.rest.len(),
        };
        Some((&self.key, self.body.taken_bytes + untaken_bytes))
    }

    /// Takes the bytes of that value so far, so that they are not in its request.
    ///
    /// Once some were taken, `decode` returns after each further part, and must be called again even without input.
    pub fn take_value(&mut self) -> Vec<u8> {
        let part = match self.options.is_raw {
            true => mem::take(&mut self.body.rest),
            false => mem::take(&mut self.body.value).into_bytes(),
        };
        self.body.taken_bytes += part.len();
        part
    }

    /// Refuses the request whose body is arriving, if there is one. The rest of the body is dropped.
    pub fn refuse_body(&mut self, error: RequestError) {
        if let State::Body(pending) = &mut self.state
            && pending.verdict.is_ok()
        {
            pending.verdict = Err(error);
            self.body = PartedBody::default();
        }
    }

    /// Frees the buffers of the last request, as [`decode`](Self::decode) does too.
    pub fn release(&mut self) {
        if !self.is_mid_request() {
            self.free_buffers();
        }
    }

    fn decode_head<'a>(&'a mut self, input: &'a [u8], head_bytes: usize) -> Decoded<'a> {
        let (head, rest) = input.split_at(head_bytes);
        let head = match Head::parse(head) {
            Ok(head) => head,
            Err(refusal) => return self.close(refusal, input.len()),
        };
        self.is_proven = self.is_proven || self.gate.knows(head.authorization);
        let validated = validate(
            &head,
            &self.config,
            &*self.gate,
            (&mut self.key, &mut self.options),
        );
        if let (Err(RequestError::Unauthorized), Some(header)) = (&validated, head.authorization) {
            self.failed_login = Some(self.gate.claimed_name(header));
        }
        if self.names_users {
            self.options.user = self.gate.name(head.authorization);
        }
        let form = ReplyForm {
            kind: match validated {
                Ok(Route::Key(_)) => ReplyKind::of(head.method, &self.options),
                _ => ReplyKind::Page,
            },
            persistence: head.persistence,
            head_only: head.head_only,
            unix_seconds: 0,
        };
        let validated = match validated {
            Err(error) if !is_worth_draining(&head) => {
                return self.close(Refusal::closing(error, head.head_only), input.len());
            }
            validated => validated,
        };
        if let BodyLength::Exact(length) = head.length
            && let Ok(length) = usize::try_from(length)
            && let Some(body) = rest.get(..length)
        {
            self.state = state_after(form);
            let consumed = head_bytes + length;
            let request = match validated {
                Ok(Route::Page(page)) => Ok(Request::Page(page)),
                Ok(Route::Key(source)) => {
                    let key = match source {
                        KeySource::Input(key) => key,
                        KeySource::Decoded => &self.key,
                    };
                    key_command(
                        form.kind,
                        key,
                        (body, None),
                        (&self.options, &self.config),
                        &mut self.unescaped,
                    )
                    .map(Request::Command)
                }
                Err(error) => Err(error),
            };
            return answer(request, &self.options, form, consumed);
        }
        let verdict = validated.map(|route| match route {
            Route::Page(page) => Some(page),
            Route::Key(KeySource::Decoded) => None,
            Route::Key(KeySource::Input(key)) => {
                self.key.extend_from_slice(key);
                None
            }
        });
        self.begin_body(&head, form, verdict, input, head_bytes)
    }

    /// Begins to read a body that is not whole in the input; `input` begins with the head.
    fn begin_body<'a>(
        &'a mut self,
        head: &Head<'_>,
        form: ReplyForm,
        verdict: Result<Option<Page>, RequestError>,
        input: &'a [u8],
        head_bytes: usize,
    ) -> Decoded<'a> {
        self.state = State::Body(Pending {
            form,
            reader: BodyReader::new(head.length),
            verdict,
            dropped_bytes: 0,
        });
        // A client that has begun to send the body does not wait for permission.
        if head.expectation == Expectation::Continue && head_bytes == input.len() {
            return Decoded::Continue {
                consumed: head_bytes,
            };
        }
        self.decode_body(input, head_bytes)
    }

    /// Reads the body from `input`, from `consumed` on.
    fn decode_body<'a>(&'a mut self, input: &'a [u8], mut consumed: usize) -> Decoded<'a> {
        let State::Body(pending) = &mut self.state else {
            return Decoded::Need { consumed };
        };
        loop {
            match pending.reader.step(&input[consumed..]) {
                Ok(Step::Piece {
                    consumed: bytes_count,
                    data,
                }) => {
                    consumed += bytes_count;
                    pending.take(
                        data,
                        bytes_count,
                        &mut self.body,
                        (&self.options, &self.config),
                    );
                    if self.body.taken_bytes > 0 && !data.is_empty() {
                        return Decoded::Need { consumed };
                    }
                }
                Ok(Step::End {
                    consumed: bytes_count,
                }) => {
                    consumed += bytes_count;
                    break;
                }
                Ok(Step::Need) => return Decoded::Need { consumed },
                Err(error) => {
                    let refusal = Refusal::closing(error, pending.form.head_only);
                    return self.close(refusal, input.len());
                }
            }
            if pending.dropped_bytes > DRAIN_BYTES_MAX {
                break;
            }
        }
        self.finish_body(input.len(), consumed)
    }

    /// Returns the request whose body is complete, or its refusal.
    fn finish_body(&mut self, input_bytes: usize, consumed: usize) -> Decoded<'_> {
        let State::Body(pending) = mem::replace(&mut self.state, State::Closed) else {
            return Decoded::Need { consumed };
        };
        let form = pending.form;
        match pending.verdict {
            Err(error) if pending.dropped_bytes > DRAIN_BYTES_MAX => {
                self.close(Refusal::closing(error, form.head_only), input_bytes)
            }
            verdict => {
                self.state = state_after(form);
                let request = verdict.and_then(|page| match page {
                    Some(page) => Ok(Request::Page(page)),
                    None => {
                        let body = (self.body.rest.as_slice(), Some(self.body.value.as_str()));
                        key_command(
                            form.kind,
                            &self.key,
                            body,
                            (&self.options, &self.config),
                            &mut self.unescaped,
                        )
                        .map(Request::Command)
                    }
                });
                answer(request, &self.options, form, consumed)
            }
        }
    }

    fn close(&mut self, refusal: Refusal, input_bytes: usize) -> Decoded<'_> {
        self.state = State::Closed;
        self.free_buffers();
        Decoded::Refuse {
            refusal,
            consumed: input_bytes,
        }
    }

    fn free_buffers(&mut self) {
        self.key = Vec::new();
        self.options = Options::default();
        self.body = PartedBody::default();
        self.unescaped = String::new();
    }
}

impl Pending {
    /// Adds the data of one step to `body`, or drops it if the request is refused.
    fn take(
        &mut self,
        data: &[u8],
        step_bytes: usize,
        body: &mut PartedBody,
        (options, config): (&Options, &Config),
    ) {
        if self.verdict.is_ok() && !data.is_empty() {
            let taken = match self.form.kind {
                ReplyKind::Set if options.is_raw => body.push_raw(data, config),
                ReplyKind::Set => body.push(data, config),
                _ => Err(RequestError::UnexpectedBody),
            };
            if let Err(error) = taken {
                self.verdict = Err(error);
                *body = PartedBody::default();
            }
        }
        if self.verdict.is_err() {
            self.dropped_bytes += step_bytes;
        }
    }
}

fn answer<'a>(
    request: Result<Request<'a>, RequestError>,
    options: &'a Options,
    form: ReplyForm,
    consumed: usize,
) -> Decoded<'a> {
    match request {
        Ok(request) => Decoded::Request {
            request,
            options,
            form,
            consumed,
        },
        Err(error) => Decoded::Refuse {
            refusal: Refusal { error, form },
            consumed,
        },
    }
}

fn state_after(form: ReplyForm) -> State {
    if form.persistence == Persistence::Close {
        State::Closed
    } else {
        State::Head(HeadScan::default())
    }
}
