//! From bytes to commands, which may arrive in any number of reads.

use memchr::{memchr, memrchr};

use super::binary::{self, HEADER_BYTES, Header, REST_AT};
use super::command::decode_key;
use super::encoder::{Shape, UNAUTHENTICATED};
use super::reply::LINE_END;
use super::request::{Action, BAD_FORMAT, Complaint, Dialect, Request, Words};
use super::text::{self, UNKNOWN};
use super::{Access, Answer, ItemCommand, KEY_BYTES_MAX, ReplyForm, ServerCommand, meta};
use crate::resp::ARGUMENT_BYTES_MAX;

/// The longest line, and the length of the pieces in which a longer `get` is read.
const LINE_BYTES_MAX: usize = 32 * 1_024;
/// The most bytes of a request that has no key, or whose client is not authenticated.
const SHORT_BYTES_MAX: usize = 2_048;
const BAD_CHUNK: Complaint = "CLIENT_ERROR bad data chunk";
const LINE_TOO_LONG: Complaint = "CLIENT_ERROR line is too long";

/// What a [`Decoder`] accepts.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The longest value.
    pub value_bytes_max: usize,
    /// Otherwise it accepts only what leads there.
    pub is_authenticated: bool,
}

/// The result of [`Decoder::decode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decoded<'a> {
    /// More bytes are needed.
    Need,
    /// Bytes were dropped.
    Skip,
    /// A whole command on one key.
    Item(ItemCommand<'a>),
    /// The same, but its value of this length follows in parts.
    ValueBegin(ItemCommand<'a>, usize),
    /// The next of them.
    ValuePart(&'a [u8]),
    /// The value is complete. The command is executed, unless there is an answer instead.
    ValueEnd(Option<Answer>),
    /// A command without a key.
    Server(ServerCommand<'a>, ReplyForm),
    /// A reply. It has its place among those of commands.
    Answer(Answer),
    /// A value is too long. The command deletes the value that it was to replace.
    TooLarge(Answer, Option<ItemCommand<'a>>),
    /// The connection ends, after this reply.
    Close(Option<Answer>),
}

/// Decodes the requests of one connection, whose first byte decides between text and binary.
///
/// It owns no memory, so a copy can read ahead. It leaves at most 48 KiB of the input unconsumed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Decoder {
    is_binary: Option<bool>,
    state: State,
}

/// Where the input begins.
#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Request,
    /// With a line of keys, which is consumed with the last of them.
    Keys(Keys),
    /// In a long line of keys, whose items are wanted with or without their versions.
    LongLine(bool),
    /// In a value, of which so many bytes are left; with the form of a text command's errors.
    Value(u32, Option<ReplyForm>),
    /// In bytes that are dropped.
    Dropped(u64),
    /// In a line that is dropped.
    DroppedLine,
    Closed,
}

/// Positions in a line of keys.
#[derive(Clone, Copy, Debug)]
struct Keys {
    next: u16,
    end: u16,
    consumed: u16,
    /// The time of `gat`.
    ttl: (u16, u16),
    wants_versions: bool,
    is_first: bool,
    /// The line goes on behind `end`.
    has_more: bool,
}

type Step<'a> = (Decoded<'a>, usize);

const NEED: Step<'static> = (Decoded::Need, 0);

impl Decoder {
    /// Decodes the beginning of `input`. Returns how many of its bytes must not be passed again.
    #[inline(always)]
    pub fn decode<'a>(&mut self, input: &'a [u8], limits: &Limits) -> Step<'a> {
        match self.state {
            State::Keys(keys) => self.next_key(input, keys),
            State::Request if input.is_empty() => NEED,
            State::Request => match *self.is_binary.get_or_insert(input[0] == binary::REQUEST) {
                true => self.decode_packet(input, limits),
                false => self.decode_line(input, limits),
            },
            _ => self.decode_rest(input),
        }
    }

    /// The missing bytes of a long value.
    #[inline]
    pub fn value_bytes_left(&self) -> usize {
        match self.state {
            State::Value(left, _) => left as usize,
            _ => 0,
        }
    }

    /// Notes that so many of them were received elsewhere.
    pub fn skip_value(&mut self, bytes_count: usize) {
        if let State::Value(left, _) = &mut self.state {
            *left -= u32::try_from(bytes_count).expect("no more than are left");
        }
    }

    /// Goes on in something long.
    fn decode_rest<'a>(&mut self, input: &'a [u8]) -> Step<'a> {
        let at_most =
            |left: u64| usize::try_from(left).map_or(input.len(), |left| left.min(input.len()));
        match self.state {
            State::Value(0, form) => {
                let end = if form.is_some() { LINE_END } else { &[] };
                let Some(found) = input.get(..end.len()) else {
                    return NEED;
                };
                self.state = State::Request;
                let refusal = form
                    .filter(|_| found != end)
                    .map(|form| Answer::line(form, BAD_CHUNK));
                (Decoded::ValueEnd(refusal), end.len())
            }
            _ if input.is_empty() => NEED,
            State::Value(left, _) => {
                let part = &input[..at_most(left.into())];
                self.skip_value(part.len());
                (Decoded::ValuePart(part), part.len())
            }
            State::Dropped(left) => {
                self.drop_next(left - at_most(left) as u64);
                (Decoded::Skip, at_most(left))
            }
            State::DroppedLine => {
                memchr(b'\n', input).map_or((Decoded::Skip, input.len()), |end| {
                    self.state = State::Request;
                    (Decoded::Skip, end + 1)
                })
            }
            State::LongLine(wants_versions) => match line_in(input) {
                Some((line, consumed)) => {
                    self.begin_keys(line, (Words(line), &[]), consumed, (wants_versions, false))
                }
                None => NEED,
            },
            _ => (Decoded::Skip, input.len()),
        }
    }

    fn drop_next(&mut self, bytes_count: u64) {
        self.state = match bytes_count {
            0 => State::Request,
            _ => State::Dropped(bytes_count),
        };
    }

    fn close<'a>(&mut self, answer: Option<Answer>) -> Step<'a> {
        self.state = State::Closed;
        (Decoded::Close(answer), 0)
    }

    fn decode_line<'a>(&mut self, input: &'a [u8], limits: &Limits) -> Step<'a> {
        let Some((line, consumed)) = line_in(input) else {
            return match limits.is_authenticated || input.len() <= SHORT_BYTES_MAX {
                true => NEED,
                false => self.close(None),
            };
        };
        let mut words = Words(line);
        let verb = words.next().unwrap_or_default();
        match (verb, consumed) {
            _ if !limits.is_authenticated => self.decode_login(input, (verb, words), consumed),
            (b"get" | b"gets", _) => {
                self.begin_keys(line, (words, &[]), consumed, (verb.len() == 4, true))
            }
            (_, None) => self.close(Some(Answer::plain(LINE_TOO_LONG))),
            (b"gat" | b"gats", Some(used)) => {
                let ttl = words.next().unwrap_or_default();
                match text::parse(verb, ttl) {
                    Ok(_) => self.begin_keys(line, (words, ttl), consumed, (verb.len() == 4, true)),
                    Err(complaint) => (Decoded::Answer(Answer::plain(complaint)), used),
                }
            }
            ([b'm', letter @ (b'g' | b's' | b'd' | b'a' | b'e')], Some(used)) => {
                self.decode_meta((input, used), (verb, *letter, words), limits)
            }
            (_, Some(used)) => self.decode_text((input, used), (verb, words), limits),
        }
    }

    #[inline]
    fn decode_text<'a>(
        &mut self,
        (input, used): (&'a [u8], usize),
        (verb, words): (&'a [u8], Words<'a>),
        limits: &Limits,
    ) -> Step<'a> {
        let mut rest = words;
        let key = rest.key().unwrap_or_default();
        let form = text::form_of(rest.0);
        match text::parse(verb, rest.0) {
            Ok(
                request @ Request {
                    dialect: Dialect::Text(value_bytes),
                    ..
                },
            ) if (1..=KEY_BYTES_MAX).contains(&key.len()) => {
                let command = ItemCommand::new(request.access(), [key, verb, rest.0], form);
                self.with_value((input, used), (command, &request), value_bytes, limits)
            }
            Err(complaint) if complaint != UNKNOWN && key.len() <= KEY_BYTES_MAX => {
                (Decoded::Answer(Answer::line(form, complaint)), used)
            }
            parsed if parsed != Err(UNKNOWN) && !key.is_empty() => {
                (Decoded::Answer(Answer::line(form, BAD_FORMAT)), used)
            }
            _ => match text::parse_server(verb, words.0) {
                Some(Decoded::Close(answer)) => self.close(answer),
                Some(decoded) => (decoded, used),
                // A web page may have had a browser send it, with commands in the body.
                None if words.last().is_some_and(|last| last.starts_with(b"HTTP/")) => {
                    self.close(None)
                }
                None => (Decoded::Answer(Answer::plain(UNKNOWN)), used),
            },
        }
    }

    #[inline]
    fn decode_meta<'a>(
        &mut self,
        (input, used): (&'a [u8], usize),
        (verb, letter, mut words): (&'a [u8], u8, Words<'a>),
        limits: &Limits,
    ) -> Step<'a> {
        let refuse = |complaint| (Decoded::Answer(Answer::plain(complaint)), used);
        let key = match words.key() {
            None if letter != b'e' => return refuse(UNKNOWN),
            Some(key) if key.len() <= KEY_BYTES_MAX => key,
            _ => return refuse(BAD_FORMAT),
        };
        let value_bytes =
            match (letter == b's').then(|| text::length(words.key().unwrap_or_default())) {
                Some(Err(complaint)) => return refuse(complaint),
                length => length.and_then(Result::ok),
            };
        let is_valid = |request: &Request<'_>| {
            !request.is_base64 || decode_key(key, &mut [0; KEY_BYTES_MAX]).is_some()
        };
        let complaint = match meta::parse(letter, words.0) {
            Ok(request) if is_valid(&request) => {
                let mut command = ItemCommand::new(
                    request.access(),
                    [key, verb, words.0],
                    ReplyForm::text(Shape::Plain),
                );
                command.is_base64 = request.is_base64;
                return self.with_value(
                    (input, used),
                    (command, &request),
                    value_bytes.unwrap_or(0),
                    limits,
                );
            }
            Ok(_) => meta::flag_complaint(letter, meta::BAD_KEY),
            Err(complaint) => complaint,
        };
        self.drop_next(value_bytes.map_or(0, |length| (length + LINE_END.len()) as u64));
        refuse(complaint)
    }

    /// Ends a command whose value, if it has one, begins behind `used` bytes.
    #[inline(always)]
    fn with_value<'a>(
        &mut self,
        (input, used): (&'a [u8], usize),
        (mut command, request): (ItemCommand<'a>, &Request<'_>),
        value_bytes: usize,
        limits: &Limits,
    ) -> Step<'a> {
        if command.access != Access::Set {
            return (Decoded::Item(command), used);
        }
        let is_text = self.is_binary == Some(false);
        let end = if is_text { LINE_END } else { &[] };
        if value_bytes > limits.value_bytes_max {
            self.drop_next((value_bytes + end.len()) as u64);
            let mut deletion = ItemCommand::silent_deletion(command.args[1]);
            deletion.is_base64 = command.is_base64;
            return (
                Decoded::TooLarge(
                    Answer::too_large(command.form),
                    request.is_plain_set().then_some(deletion),
                ),
                used,
            );
        }
        if value_bytes > ARGUMENT_BYTES_MAX {
            let left = value_bytes.try_into().expect("its length had 32 bits");
            self.state = State::Value(left, is_text.then_some(command.form));
            return (Decoded::ValueBegin(command, value_bytes), used);
        }
        let Some(block) = input.get(used..used + value_bytes + end.len()) else {
            return NEED;
        };
        command.args[ItemCommand::VALUE] = &block[..value_bytes];
        match !is_text || block.last_chunk() == Some(b"\r\n") {
            true => (Decoded::Item(command), used + block.len()),
            false => (
                Decoded::Answer(Answer::line(command.form, BAD_CHUNK)),
                used + block.len(),
            ),
        }
    }

    /// A text client authenticates itself by a `set` whose value is its name, a space and its password.
    #[cold]
    fn decode_login<'a>(
        &mut self,
        input: &'a [u8],
        (verb, mut words): (&[u8], Words<'_>),
        consumed: Option<usize>,
    ) -> Step<'a> {
        let Some(used) = consumed.filter(|&used| {
            used <= SHORT_BYTES_MAX + 1
                && !words.last().is_some_and(|last| last.starts_with(b"HTTP/"))
        }) else {
            return self.close(None);
        };
        let length = words
            .nth(3)
            .filter(|_| verb == b"set")
            .and_then(|word| text::length(word).ok());
        let (block, used) = match length {
            None => return (Decoded::Answer(Answer::plain(UNAUTHENTICATED)), used),
            Some(length) if length > SHORT_BYTES_MAX => {
                return self.close(Some(Answer::plain(UNAUTHENTICATED)));
            }
            Some(length) => (
                input.get(used..used + length + LINE_END.len()),
                used + length + LINE_END.len(),
            ),
        };
        let refuse = |complaint| (Decoded::Answer(Answer::plain(complaint)), used);
        match block.map(|block| block.strip_suffix(LINE_END).map(Words)) {
            None => NEED,
            Some(None) => refuse("CLIENT_ERROR bad command line termination"),
            Some(Some(mut token)) => match (token.key(), token.0) {
                (Some(user), password @ [_, ..]) => (
                    Decoded::Server(
                        ServerCommand::Authenticate(user, password),
                        ReplyForm::text(Shape::Authentication),
                    ),
                    used,
                ),
                _ => refuse("CLIENT_ERROR bad authentication token format"),
            },
        }
    }

    /// Checks the keys of a line, or of its next piece, and decodes the first.
    #[inline]
    fn begin_keys<'a>(
        &mut self,
        line: &'a [u8],
        (words, ttl): (Words<'a>, &[u8]),
        consumed: Option<usize>,
        (wants_versions, is_first): (bool, bool),
    ) -> Step<'a> {
        // A piece ends before the key that may be incomplete.
        let end = consumed.map_or_else(
            || memrchr(b' ', line).map_or(line.len(), |space| space + 1),
            |_| line.len(),
        );
        let start = (line.len() - words.0.len()).min(end);
        let (text, used) = (&line[start..end], consumed.unwrap_or(end));
        if has_long_word(text) {
            self.state = consumed.map_or(State::DroppedLine, |_| State::Request);
            return (Decoded::Answer(Answer::plain(BAD_FORMAT)), used);
        }
        if is_first && ttl.is_empty() && consumed.is_some() && text.iter().all(|&byte| byte == b' ')
        {
            return (Decoded::Answer(Answer::plain(UNKNOWN)), used);
        }
        let short = |position: usize| u16::try_from(position).expect("a line is shorter");
        let keys = Keys {
            next: short(start),
            end: short(end),
            consumed: short(used),
            ttl: (short(start.saturating_sub(ttl.len())), short(start)),
            wants_versions,
            is_first,
            has_more: consumed.is_none(),
        };
        self.next_key(line, keys)
    }

    #[inline(always)]
    fn next_key<'a>(&mut self, line: &'a [u8], keys: Keys) -> Step<'a> {
        let mut words = Words(&line[keys.next.into()..keys.end.into()]);
        let key = words.key();
        let (state, shape, used) = match (words.0, keys.has_more) {
            ([_, ..], _) => {
                let next = keys.end - u16::try_from(words.0.len()).expect("a part of it");
                (
                    State::Keys(Keys {
                        next,
                        is_first: false,
                        ..keys
                    }),
                    Shape::Key,
                    0,
                )
            }
            ([], true) => (
                State::LongLine(keys.wants_versions),
                Shape::Key,
                keys.consumed,
            ),
            ([], false) if keys.is_first => (State::Request, Shape::OnlyKey, keys.consumed),
            ([], false) => (State::Request, Shape::LastKey, keys.consumed),
        };
        self.state = state;
        let ttl = &line[keys.ttl.0.into()..keys.ttl.1.into()];
        let (access, verbs): (_, &[u8]) = if ttl.is_empty() {
            (Access::Get, b"gets")
        } else {
            (Access::Touch, b"gats")
        };
        let verb = &verbs[..3 + usize::from(keys.wants_versions)];
        let decoded = match key {
            Some(key) => Decoded::Item(ItemCommand::new(
                access,
                [key, verb, ttl],
                ReplyForm::text(shape),
            )),
            None if keys.has_more => Decoded::Skip,
            None => Decoded::Answer(Answer::plain("END")),
        };
        (decoded, used.into())
    }

    fn decode_packet<'a>(&mut self, input: &'a [u8], limits: &Limits) -> Step<'a> {
        if input[0] != binary::REQUEST {
            return self.close(None);
        }
        let Some(header) = input.first_chunk().map(Header::of) else {
            return NEED;
        };
        let refuse = |status| Some(header.answer(status));
        let Some(value_bytes) = header
            .body_bytes
            .checked_sub(header.extras_bytes + header.key_bytes)
        else {
            return self.close(refuse(binary::UNKNOWN));
        };
        let is_on_key = match header.is_on_key() {
            _ if !limits.is_authenticated && !header.is_open() => {
                return self.close(refuse(binary::NOT_AUTHORIZED));
            }
            _ if header.key_bytes > KEY_BYTES_MAX => return self.close(refuse(binary::INVALID)),
            Some(false) if value_bytes > SHORT_BYTES_MAX => {
                return self.close(refuse(binary::INVALID));
            }
            Some(is_on_key) => is_on_key,
            None => {
                self.drop_next(header.body_bytes as u64);
                return (
                    Decoded::Answer(header.answer(binary::UNKNOWN)),
                    HEADER_BYTES,
                );
            }
        };
        let key_at = HEADER_BYTES + header.extras_bytes;
        let used = key_at + header.key_bytes;
        let Some(packet) = input.get(..used + if is_on_key { 0 } else { value_bytes }) else {
            return NEED;
        };
        let (key, rest) = (&packet[key_at..used], &packet[REST_AT..key_at]);
        if !is_on_key {
            return match binary::parse_server(
                &header,
                [&packet[HEADER_BYTES..key_at], key, &packet[used..]],
            ) {
                Some(Decoded::Close(answer)) => self.close(answer),
                Some(decoded) => (decoded, packet.len()),
                None => self.close(refuse(binary::INVALID)),
            };
        }
        let is_valid = |request: &Request<'_>| {
            !key.is_empty() && (value_bytes == 0 || request.access() == Access::Set)
        };
        let Some(request) = binary::parse(header.opcode, rest).filter(is_valid) else {
            return self.close(refuse(binary::INVALID));
        };
        let is_one_of_several = request.is_quiet && request.action == Action::Get;
        let form = header.form(if is_one_of_several {
            Shape::Key
        } else {
            Shape::Plain
        });
        let command = ItemCommand::new(request.access(), [key, &packet[..2], rest], form);
        self.with_value((input, used), (command, &request), value_bytes, limits)
    }
}

/// The first line without its end, and its whole length; or the beginning of one that is too long.
#[inline]
fn line_in(input: &[u8]) -> Option<(&[u8], Option<usize>)> {
    let window = &input[..input.len().min(LINE_BYTES_MAX)];
    match memchr(b'\n', window) {
        Some(end) => Some((
            window[..end].strip_suffix(b"\r").unwrap_or(&window[..end]),
            Some(end + 1),
        )),
        None => (window.len() == LINE_BYTES_MAX).then_some((window, None)),
    }
}

/// Whether a word is too long for a key. It looks at few of the bytes.
#[inline]
fn has_long_word(mut text: &[u8]) -> bool {
    while let Some(window) = text.get(..=KEY_BYTES_MAX) {
        match window.iter().rposition(|&byte| byte == b' ') {
            Some(space) => text = &text[space + 1..],
            None => return true,
        }
    }
    false
}
