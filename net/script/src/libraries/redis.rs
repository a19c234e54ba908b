//! The `redis` library.

use std::ffi::c_int;

use fulmar_protocol::{CommandError, REDIS_VERSION, ReplySink};

use super::{NONE, ONE, add, add_texts};
use crate::answer::BYTES_MAX;
use crate::digest::Digest;
use crate::library::register_function;
use crate::lua::{Item, Raised, Returned, Stack, before_zero};
use crate::number::format_argument;
use crate::reply::{push_reply, push_tagged};

const NO_ARGUMENT: &str = "ERR Please specify at least one argument for this redis lib call";
/// The error for a command's argument that is neither a string nor a number.
pub(crate) const NOT_TEXT: &str = "ERR Lua redis lib command arguments must be strings or integers";
const TOO_LONG: &str = "ERR the command is too long";
const NOT_ONE_TEXT: &str = "ERR wrong number or type of arguments";

/// The most arguments of a command that need no allocation.
const FEW_ARGS: usize = 8;
/// The work of a command, for `Stack::spend`. Some take much longer, so it is rather high.
const COMMAND_WORK: usize = 600;
/// Longer messages for the log are cut.
const LOG_BYTES_MAX: usize = 16 << 10;

const CONSTANTS: [(&str, u32); 9] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

pub(super) fn add_to(stack: &mut Stack<'_>, library: c_int) {
    let parts = REDIS_VERSION.split('.').flat_map(str::parse::<u32>);
    let version = parts.fold(0, |all, part| all << 8 | part);
    for (name, number) in CONSTANTS
        .into_iter()
        .chain([("REDIS_VERSION_NUM", version)])
    {
        stack.push_number(number);
        stack.set_field(library, name);
    }
    add_texts(stack, library, &[("REDIS_VERSION", REDIS_VERSION)]);
    add(
        stack,
        library,
        &[
            ("acl_check_cmd", may_call),
            ("breakpoint", |stack| boolean(stack, false)),
            ("call", call),
            ("debug", |_| NONE),
            ("error_reply", error_reply),
            ("log", log),
            ("pcall", |stack| execute(stack).and(ONE)),
            ("register_function", register_function),
            // Scripts are always replicated by their effects.
            ("replicate_commands", |stack| boolean(stack, true)),
            ("set_repl", set_replication),
            ("setresp", set_resp),
            ("sha1hex", sha1_hex),
            ("status_reply", status_reply),
        ],
    );
}

// --- commands ---

fn call(stack: &mut Stack<'_>) -> Returned {
    match execute(stack)? {
        true => ONE,
        false => Err(Raised::Top),
    }
}

/// Executes the command whose arguments are on the stack, and pushes its reply; false if that is an error.
fn execute(stack: &mut Stack<'_>) -> Result<bool, Raised> {
    stack.spend(COMMAND_WORK)?;
    let state = stack.state;
    let mut reply = state.recording.borrow_mut();
    reply.reset(state.heap.room());
    (reply.is_resp3, reply.may_write) = (state.is_resp3.get(), state.may_write.get());
    reply.spare_bytes = state.spare_bytes();
    with_args(stack, |args| match args {
        Ok(args) => {
            let may_write = state.may_write.get();
            while (state.host).with(|host| host.call(args, may_write, &mut *reply)) == Some(false)
                && !state.must_end()
            {
                state.suspender.suspend();
            }
        }
        Err(text) => reply.error(&CommandError::script(text)),
    });
    if reply.is_cut() || state.must_end() {
        return Err(Raised::Limit);
    }
    let bytes_count = reply.bytes_count();
    state.count_received(if reply.has_data() { bytes_count } else { 0 });
    if reply.lacks_memory {
        state.has_lacked_memory.set(true);
    }
    if !state.can_afford(state.heap.grown_bytes() + 2 * bytes_count) {
        return Err(Raised::Limit);
    }
    state.recorded_bytes.set(bytes_count);
    let pushed = push_reply(stack, &mut reply.parts());
    state.recorded_bytes.set(0);
    pushed?;
    let is_error = reply.is_error();
    reply.reset(0);
    Ok(!is_error)
}

fn may_call(stack: &mut Stack<'_>) -> Returned {
    let state = stack.state;
    let answer = with_args(stack, |args| {
        let args = args?;
        let answer = state.host.with(|host| host.may_call(args)).flatten();
        answer.ok_or("ERR Invalid command passed to redis.acl_check_cmd()")
    });
    match answer {
        Ok(answer) => boolean(stack, answer),
        Err(text) => fail(stack, text),
    }
}

/// Calls a function with all values on the stack as the arguments of a command, or with the reason why they are not.
fn with_args<'l, R>(
    stack: &mut Stack<'l>,
    use_them: impl FnOnce(Result<&[&'l [u8]], &'static str>) -> R,
) -> R {
    let count = usize::try_from(stack.top()).unwrap_or_default();
    let (mut few, mut many) = ([&[][..]; FEW_ARGS], Vec::new());
    let args = few.get_mut(..count).unwrap_or_else(|| {
        many.resize(count, &[][..]);
        &mut many
    });
    let mut bytes = 0;
    for (at, arg) in (1..).zip(&mut *args) {
        let Some(text) = stack.lend_formatted(at, format_argument) else {
            return use_them(Err(NOT_TEXT));
        };
        *arg = text;
        bytes += text.len();
    }
    let args = match count {
        0 => Err(NO_ARGUMENT),
        _ if bytes > BYTES_MAX => Err(TOO_LONG),
        _ => Ok(&*args),
    };
    use_them(args)
}

// --- replies ---

fn error_reply(stack: &mut Stack<'_>) -> Returned {
    let Some(text) = only_text(stack) else {
        return tagged(stack, "err", NOT_ONE_TEXT);
    };
    let text = before_zero(text.strip_prefix(b"-").unwrap_or(text));
    let (code, mut message) = match memchr::memchr(b' ', text) {
        Some(space) => (&text[..space], &text[space + 1..]),
        None => (&b"ERR"[..], text),
    };
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    tagged(stack, "err", [code, b" ", message].concat())
}

fn status_reply(stack: &mut Stack<'_>) -> Returned {
    match only_text(stack) {
        Some(text) => tagged(stack, "ok", text),
        None => tagged(stack, "err", NOT_ONE_TEXT),
    }
}

fn only_text<'l>(stack: &mut Stack<'l>) -> Option<&'l [u8]> {
    let is_text = stack.top() == 1 && matches!(stack.item(1), Item::Text(_));
    is_text.then(|| stack.lend_text(1))?
}

fn set_resp(stack: &mut Stack<'_>) -> Returned {
    if stack.top() != 1 {
        return fail(stack, "ERR redis.setresp() requires one argument.");
    }
    match stack.int(1) {
        Ok(version @ 2..=3) => stack.state.is_resp3.set(version == 3),
        _ => return fail(stack, "ERR RESP version must be 2 or 3."),
    }
    NONE
}

// --- others ---

/// Only checks its argument: replicas get all writes.
fn set_replication(stack: &mut Stack<'_>) -> Returned {
    if stack.top() != 1 {
        return fail(stack, "ERR redis.set_repl() requires two arguments.");
    }
    let text = "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.";
    match stack.int(1).unwrap_or(0) {
        0..=3 => NONE,
        _ => fail(stack, text),
    }
}

fn sha1_hex(stack: &mut Stack<'_>) -> Returned {
    if stack.top() != 1 {
        return fail(stack, "ERR wrong number of arguments");
    }
    let text = stack.lend_text(1).unwrap_or_default();
    stack.spend(text.len())?;
    stack.push_text(Digest::of(text).to_string());
    ONE
}

fn log(stack: &mut Stack<'_>) -> Returned {
    if stack.top() < 2 {
        return fail(stack, "ERR redis.log() requires two arguments or more.");
    }
    let level = match stack.integer(1) {
        Ok(level @ 0..=3) => level,
        Ok(_) => return fail(stack, "ERR Invalid debug level."),
        Err(_) => return fail(stack, "ERR First argument must be a number (log level)."),
    };
    let mut line = Vec::new();
    for at in 2..=stack.top() {
        if let Some(word) = stack.as_text(at) {
            line.extend((at > 2).then_some(b' '));
            line.extend(word.iter().take(LOG_BYTES_MAX.saturating_sub(line.len())));
        }
    }
    stack.spend(usize::MAX)?;
    (stack.state.host).with(|host| host.log(level, &String::from_utf8_lossy(&line)));
    NONE
}

fn boolean(stack: &mut Stack<'_>, value: bool) -> Returned {
    stack.push_boolean(value);
    ONE
}

fn tagged(stack: &mut Stack<'_>, name: &str, text: impl AsRef<[u8]>) -> Returned {
    push_tagged(stack, name, text);
    ONE
}

/// Raises an error in the form of a command's.
pub(crate) fn fail(stack: &mut Stack<'_>, text: &str) -> Returned {
    tagged(stack, "err", text).and(Err(Raised::Top))
}
