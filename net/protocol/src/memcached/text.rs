//! The classic text commands.

use super::encoder::Shape;
use super::request::{Action, BAD_FORMAT, Complaint, Dialect, Mode, Request, Ttl, Words, number};
use super::stats::Group;
use super::{Answer, Decoded, ReplyForm, ServerCommand, VERSION_LINE};

pub(super) const UNKNOWN: Complaint = "ERROR";
pub(super) const BAD_TTL: Complaint = "CLIENT_ERROR invalid exptime argument";
const BAD_DELTA: Complaint = "CLIENT_ERROR invalid numeric delta argument";
const DELETE_USAGE: Complaint =
    "CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]";
const NO_REPLY: &[u8] = b"noreply";

/// Reads a command on one key. `rest` is what follows the key; for `gat` it is the time before the keys.
#[inline(always)]
pub(super) fn parse(verb: &[u8], rest: &[u8]) -> Result<Request<'static>, Complaint> {
    match verb {
        b"get" | b"gets" => Ok(Request {
            wants_value: true,
            wants_version: verb.len() == 4,
            ..Request::new(Action::Get, Dialect::Text(0))
        }),
        _ => parse_other(verb, rest),
    }
}

fn parse_other(verb: &[u8], rest: &[u8]) -> Result<Request<'static>, Complaint> {
    let mut all = [&[][..]; 6];
    let count = all
        .iter_mut()
        .zip(Words(rest))
        .map(|(place, word)| *place = word)
        .count();
    let new = |action| Request::new(action, Dialect::Text(0));
    let ttl = |word| Ttl::parse(word).ok_or(BAD_TTL);
    let change = |action, word| {
        Ok(Request {
            delta: number(word).ok_or(BAD_DELTA)?,
            ..new(action)
        })
    };
    match (verb, &all[..count]) {
        (b"set", words @ ([_, _, _] | [_, _, _, _])) => store(Mode::Set, words),
        (b"add", words @ ([_, _, _] | [_, _, _, _])) => store(Mode::Add, words),
        (b"replace", words @ ([_, _, _] | [_, _, _, _])) => store(Mode::Replace, words),
        (b"append", words @ ([_, _, _] | [_, _, _, _])) => store(Mode::Append, words),
        (b"prepend", words @ ([_, _, _] | [_, _, _, _])) => store(Mode::Prepend, words),
        (b"cas", words @ ([_, _, _, version] | [_, _, _, version, _])) => Ok(Request {
            version: Some(number(version).ok_or(BAD_FORMAT)?),
            ..store(Mode::Set, words)?
        }),
        (b"gat" | b"gats", [time]) => Ok(Request {
            ttl: Some(ttl(time)?),
            wants_value: true,
            wants_version: verb.len() == 4,
            ..new(Action::Get)
        }),
        (b"touch", [time] | [time, _]) => Ok(Request {
            ttl: Some(ttl(time)?),
            ..new(Action::Touch)
        }),
        (b"incr", [delta] | [delta, _]) => change(Action::Increment, delta),
        (b"decr", [delta] | [delta, _]) => change(Action::Decrement, delta),
        (b"delete", [] | [b"0" | NO_REPLY] | [b"0", NO_REPLY]) => Ok(new(Action::Delete)),
        (b"delete", [_] | [_, _]) => Err(DELETE_USAGE),
        _ => Err(UNKNOWN),
    }
}

#[inline]
fn store(mode: Mode, words: &[&[u8]]) -> Result<Request<'static>, Complaint> {
    let client_flags = number(words[0]).and_then(|flags| flags.try_into().ok());
    Ok(Request {
        client_flags: client_flags.ok_or(BAD_FORMAT)?,
        ttl: Some(Ttl::parse(words[1]).ok_or(BAD_FORMAT)?),
        ..Request::new(Action::Store(mode), Dialect::Text(length(words[2])?))
    })
}

/// The length of a value.
#[inline]
pub(super) fn length(word: &[u8]) -> Result<usize, Complaint> {
    let length = number(word).filter(|&length| length < i32::MAX as u64 - 1);
    length
        .and_then(|length| length.try_into().ok())
        .ok_or(BAD_FORMAT)
}

/// The form of the reply to a command that ends in these words.
#[inline]
pub(super) fn form_of(rest: &[u8]) -> ReplyForm {
    match rest.trim_ascii_end().strip_suffix(NO_REPLY) {
        Some([] | [.., b' ']) => ReplyForm::text(Shape::Silent),
        _ => ReplyForm::text(Shape::Plain),
    }
}

/// Reads a command without a key; `None` if there is no such command.
#[cold]
pub(super) fn parse_server<'a>(verb: &[u8], rest: &[u8]) -> Option<Decoded<'a>> {
    let (form, words) = (form_of(rest), Words(rest).take(3).collect::<Vec<_>>());
    let answer = |text| Decoded::Answer(Answer::line(form, text));
    let always = |text| Decoded::Answer(Answer::plain(text));
    let flush = |delay| Decoded::Server(ServerCommand::Flush(delay), form);
    Some(match (verb, &words[..]) {
        (b"mn", _) => always("MN"),
        (b"version", _) => always(VERSION_LINE),
        (b"quit", _) => Decoded::Close(None),
        (b"shutdown", _) => always("ERROR: shutdown not enabled"),
        (b"flush_all", [] | [NO_REPLY]) => flush(Ttl(0)),
        (b"flush_all", [delay] | [delay, _]) => {
            Ttl::parse(delay).map_or_else(|| answer(BAD_TTL), flush)
        }
        (b"verbosity", [level] | [level, _]) => answer(number(level).map_or(BAD_FORMAT, |_| "OK")),
        (b"cache_memlimit", [mib] | [mib, _]) => {
            Decoded::Server(ServerCommand::SetMemory(number(mib)?), form)
        }
        // All keys count as one slab class.
        (b"stats", [b"cachedump", b"1", count]) => Decoded::Server(
            ServerCommand::CacheDump(number(count)?),
            ReplyForm::text(Shape::Plain),
        ),
        (b"lru_crawler", [b"metadump", classes])
            if classes
                .split(|&byte| byte == b',')
                .any(|one| matches!(one, b"all" | b"hash" | b"1")) =>
        {
            Decoded::Server(ServerCommand::MetaDump, ReplyForm::text(Shape::Plain))
        }
        (b"stats", [b"cachedump", _, _]) | (b"lru_crawler", [b"metadump", _]) => always("END"),
        (b"stats", [b"cachedump", ..]) => always("CLIENT_ERROR bad command line"),
        (b"stats", _) => {
            let (command, shape) = Group::command(words.first().copied().unwrap_or_default())?;
            Decoded::Server(command, ReplyForm::text(shape))
        }
        (b"flush_all" | b"verbosity" | b"cache_memlimit", _) => always(UNKNOWN),
        _ => return None,
    })
}
