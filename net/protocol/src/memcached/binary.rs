//! The binary protocol. Numbers are big-endian.
//!
//! ```text
//! magic u8 | opcode u8 | key length u16 | extras length u8 | 0 | status u16 | body length u32 | opaque u32 | version u64
//!          | extras | key | value
//! ```

use super::encoder::Shape;
use super::reply::{Facts, Outcome};
use super::request::{Action, Dialect, Mode, Request, Ttl};
use super::stats::Group;
use super::{Answer, Decoded, ReplyForm, ServerCommand, VERSION};

pub(super) const REQUEST: u8 = 0x80;
const RESPONSE: u8 = 0x81;
pub(super) const HEADER_BYTES: usize = 24;
pub(super) const OPAQUE_AT: usize = 12;
/// From here on a request has its version and its extras.
pub(super) const REST_AT: usize = 16;

const GET: u8 = 0x00;
const SET: u8 = 0x01;
const ADD: u8 = 0x02;
const REPLACE: u8 = 0x03;
const DELETE: u8 = 0x04;
const INCREMENT: u8 = 0x05;
const DECREMENT: u8 = 0x06;
const QUIT: u8 = 0x07;
const FLUSH: u8 = 0x08;
const NO_OPERATION: u8 = 0x0a;
const GET_VERSION: u8 = 0x0b;
const GET_WITH_KEY: u8 = 0x0c;
const APPEND: u8 = 0x0e;
const PREPEND: u8 = 0x0f;
const STATS: u8 = 0x10;
const TOUCH: u8 = 0x1c;
const GET_AND_TOUCH: u8 = 0x1d;
const LIST_MECHANISMS: u8 = 0x20;
const AUTHENTICATE: u8 = 0x21;
const AUTHENTICATE_STEP: u8 = 0x22;
const GET_AND_TOUCH_WITH_KEY: u8 = 0x23;

/// An increment with this time creates no item.
const DO_NOT_CREATE: u32 = u32::MAX;

/// A status and its text.
pub(super) type Status = (u16, &'static str);

pub(super) const SUCCESS: u16 = 0x00;
const NOT_FOUND: Status = (0x01, "Not found");
const EXISTS: Status = (0x02, "Data exists for key.");
pub(super) const TOO_LARGE: Status = (0x03, "Too large.");
pub(super) const INVALID: Status = (0x04, "Invalid arguments");
const NOT_STORED: Status = (0x05, "Not stored.");
const NOT_A_NUMBER: Status = (0x06, "Non-numeric server-side value for incr or decr");
pub(super) const NOT_AUTHORIZED: Status = (0x20, "Auth failure.");
pub(super) const UNKNOWN: Status = (0x81, "Unknown command");
pub(super) const OUT_OF_MEMORY: Status = (0x82, "Out of memory");
pub(super) const TEMPORARY_FAILURE: u16 = 0x86;

/// The header of a request.
#[derive(Clone, Copy)]
pub(super) struct Header {
    pub(super) opcode: u8,
    pub(super) key_bytes: usize,
    pub(super) extras_bytes: usize,
    pub(super) body_bytes: usize,
    opaque: [u8; 4],
}

impl Header {
    #[inline]
    pub(super) fn of(bytes: &[u8; HEADER_BYTES]) -> Self {
        let [
            _,
            opcode,
            key_high,
            key_low,
            extras,
            _,
            _,
            _,
            a,
            b,
            c,
            d,
            e,
            f,
            g,
            h,
            ..,
        ] = *bytes;
        Self {
            opcode,
            key_bytes: u16::from_be_bytes([key_high, key_low]).into(),
            extras_bytes: extras.into(),
            body_bytes: u32::from_be_bytes([a, b, c, d]) as usize,
            opaque: [e, f, g, h],
        }
    }

    #[inline]
    pub(super) fn form(&self, shape: Shape) -> ReplyForm {
        ReplyForm::binary(self.opcode, self.opaque, shape)
    }

    pub(super) fn answer(&self, (status, text): Status) -> Answer {
        Answer::packet(self.form(Shape::Plain), status, text)
    }

    /// Whether a client may send it before it is authenticated.
    pub(super) fn is_open(&self) -> bool {
        matches!(
            self.opcode,
            GET_VERSION | LIST_MECHANISMS | AUTHENTICATE | AUTHENTICATE_STEP
        )
    }

    /// Whether it is a command on a key; `None` if it is unknown.
    #[inline]
    pub(super) fn is_on_key(&self) -> Option<bool> {
        match loud(self.opcode).0 {
            GET..=DECREMENT
            | GET_WITH_KEY
            | APPEND
            | PREPEND
            | TOUCH
            | GET_AND_TOUCH
            | GET_AND_TOUCH_WITH_KEY => Some(true),
            QUIT
            | FLUSH
            | NO_OPERATION
            | GET_VERSION
            | STATS
            | LIST_MECHANISMS..=AUTHENTICATE_STEP => Some(false),
            _ => None,
        }
    }
}

/// The opcode that always replies, and whether this is its quiet form.
#[inline]
fn loud(opcode: u8) -> (u8, bool) {
    match opcode {
        0x09 => (GET, true),
        0x0d => (GET_WITH_KEY, true),
        0x11..=0x18 => (opcode - 0x10, true),
        0x19 => (APPEND, true),
        0x1a => (PREPEND, true),
        0x1e => (GET_AND_TOUCH, true),
        0x24 => (GET_AND_TOUCH_WITH_KEY, true),
        _ => (opcode, false),
    }
}

/// Reads a command on one key from its version and its extras.
pub(super) fn parse(opcode: u8, rest: &[u8]) -> Option<Request<'static>> {
    let ((version, extras), (command, is_quiet)) = (rest.split_first_chunk()?, loud(opcode));
    let new = |action| Request {
        version: Some(u64::from_be_bytes(*version)).filter(|&version| version != 0),
        wants_version: !is_quiet || action == Action::Get,
        wants_value: action == Action::Get,
        is_quiet,
        ..Request::new(action, Dialect::Binary(opcode))
    };
    let number = |at: usize, length: usize| {
        extras[at..at + length]
            .iter()
            .fold(0, |sum, &byte| sum << 8 | u64::from(byte))
    };
    let ttl = |at| Some(Ttl(number(at, 4).cast_signed()));
    Some(match (command, extras.len()) {
        (GET | GET_WITH_KEY, 0) => new(Action::Get),
        (GET_AND_TOUCH | GET_AND_TOUCH_WITH_KEY, 4) => Request {
            ttl: ttl(0),
            ..new(Action::Get)
        },
        (TOUCH, 4) => Request {
            ttl: ttl(0),
            ..new(Action::Touch)
        },
        (SET | ADD | REPLACE, 8) => {
            let mode = match command {
                ADD if *version == [0; 8] => Mode::Add,
                REPLACE => Mode::Replace,
                _ => Mode::Set,
            };
            Request {
                client_flags: number(0, 4).try_into().ok()?,
                ttl: ttl(4),
                ..new(Action::Store(mode))
            }
        }
        (APPEND, 0) => new(Action::Store(Mode::Append)),
        (PREPEND, 0) => new(Action::Store(Mode::Prepend)),
        (DELETE, 0) => new(Action::Delete),
        (INCREMENT | DECREMENT, 20) => Request {
            delta: number(0, 8),
            initial: number(8, 8),
            create_ttl: ttl(16).filter(|ttl| ttl.0 != i64::from(DO_NOT_CREATE)),
            ..new(if command == INCREMENT {
                Action::Increment
            } else {
                Action::Decrement
            })
        },
        _ => return None,
    })
}

/// Reads a command without a key; `None` if it is invalid.
#[cold]
pub(super) fn parse_server<'a>(
    header: &Header,
    [extras, key, value]: [&'a [u8]; 3],
) -> Option<Decoded<'a>> {
    let (command, is_quiet) = loud(header.opcode);
    let form = header.form(if is_quiet {
        Shape::QuietSuccess
    } else {
        Shape::Plain
    });
    let success = |text| Answer::packet(form, SUCCESS, text);
    let flush = |delay| Decoded::Server(ServerCommand::Flush(Ttl(delay)), form);
    Some(match (command, extras, key, value) {
        (NO_OPERATION, [], [], []) => Decoded::Answer(success("")),
        (GET_VERSION, [], [], []) => Decoded::Answer(success(VERSION)),
        (LIST_MECHANISMS, [], [], []) => Decoded::Answer(success("PLAIN")),
        (QUIT, [], [], []) => Decoded::Close((!is_quiet).then(|| success(""))),
        (FLUSH, [], [], []) => flush(0),
        (FLUSH, &[a, b, c, d], [], []) => flush(u32::from_be_bytes([a, b, c, d]).into()),
        (STATS, [], _, _) => match Group::command(key) {
            Some((command, shape)) => Decoded::Server(command, header.form(shape)),
            None => Decoded::Answer(header.answer(NOT_FOUND)),
        },
        (AUTHENTICATE | AUTHENTICATE_STEP, [], [_, ..], _) => {
            match value.splitn(3, |&byte| byte == 0).collect::<Vec<_>>()[..] {
                [_, user, password] if key == b"PLAIN" => Decoded::Server(
                    ServerCommand::Authenticate(user, password),
                    header.form(Shape::Authentication),
                ),
                _ => Decoded::Answer(header.answer(NOT_AUTHORIZED)),
            }
        }
        _ => return None,
    })
}

/// Writes a reply up to its value; true if that has to follow. The [`Encoder`](super::Encoder) fills the opaque in.
pub(super) fn encode(
    request: &Request<'_>,
    opcode: u8,
    (key, outcome, facts): (&[u8], Outcome, &Facts),
    out: &mut Vec<u8>,
) -> bool {
    let has_key = matches!(loud(opcode).0, GET_WITH_KEY | GET_AND_TOUCH_WITH_KEY);
    let (key, is_get) = (
        if has_key { key } else { &[] },
        request.action == Action::Get,
    );
    let (status, text) = match (outcome, request.action) {
        (Outcome::Done | Outcome::Created, _) => (SUCCESS, ""),
        (Outcome::Missing, _) if has_key => (NOT_FOUND.0, ""),
        (Outcome::Missing, _) | (Outcome::NotStored, Action::Store(Mode::Replace)) => NOT_FOUND,
        (Outcome::Differs, _) | (Outcome::NotStored, Action::Store(Mode::Add)) => EXISTS,
        (Outcome::NotStored, _) => NOT_STORED,
        (Outcome::NotANumber, _) => NOT_A_NUMBER,
    };
    if request.is_quiet && status == if is_get { NOT_FOUND.0 } else { SUCCESS } {
        return false;
    }
    let (flags, number) = (facts.client_flags.to_be_bytes(), facts.number.to_be_bytes());
    let (parts, value_bytes): ([&[u8]; 3], _) = match request.action {
        _ if status != SUCCESS => ([&[], key, text.as_bytes()], 0),
        Action::Get => ([&flags, key, &[]], facts.bytes_count),
        Action::Touch => ([&flags, &[], &[]], 0),
        Action::Increment | Action::Decrement => ([&[], &[], &number], 0),
        _ => ([&[]; 3], 0),
    };
    put_packet(
        (opcode, [0; 4], status, facts.version),
        parts,
        value_bytes,
        out,
    );
    is_get && status == SUCCESS
}

/// Writes a response with its extras, its key and its value, of which `more_bytes` follow.
pub(super) fn put_packet(
    (opcode, opaque, status, version): (u8, [u8; 4], u16, u64),
    [extras, key, value]: [&[u8]; 3],
    more_bytes: usize,
    out: &mut Vec<u8>,
) {
    let body_bytes = extras.len() + key.len() + value.len() + more_bytes;
    let mut header = [0; HEADER_BYTES];
    (header[0], header[1], header[4]) = (RESPONSE, opcode, extras.len().to_le_bytes()[0]);
    header[2..4].copy_from_slice(
        &u16::try_from(key.len())
            .expect("keys are shorter")
            .to_be_bytes(),
    );
    header[6..8].copy_from_slice(&status.to_be_bytes());
    header[8..OPAQUE_AT].copy_from_slice(
        &u32::try_from(body_bytes)
            .expect("values are shorter")
            .to_be_bytes(),
    );
    header[OPAQUE_AT..REST_AT].copy_from_slice(&opaque);
    header[REST_AT..].copy_from_slice(&version.to_be_bytes());
    out.extend_from_slice(&header);
    [extras, key, value]
        .iter()
        .for_each(|part| out.extend_from_slice(part));
}
