//! The meta commands: their flags, and the flags of their replies.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::reply::{Facts, LINE_END, Outcome, put_number};
use super::request::{Action, BAD_FORMAT, Complaint, Dialect, Mode, Request, Ttl, Words, number};
use super::text::UNKNOWN;

/// With its letter.
const OPAQUE_BYTES_MAX: usize = 33;
/// With the flags that only proxies read.
const FLAGS_BYTES_MAX: usize = 2_048;
const BAD_TOKEN: Complaint = "CLIENT_ERROR bad token in command line format";
pub(super) const BAD_KEY: Complaint = "CLIENT_ERROR error decoding key";

/// Reads the flags of the command whose name ends in `letter`.
pub(super) fn parse(letter: u8, flags: &[u8]) -> Result<Request<'_>, Complaint> {
    let action = match letter {
        b'g' => Action::Get,
        b's' => Action::Store(Mode::Set),
        b'd' => Action::Delete,
        b'a' => Action::Increment,
        b'e' => {
            return Ok(Request {
                is_base64: flags == b"b",
                wants_version: true,
                leaves_unused: true,
                ..Request::new(Action::Describe, Dialect::Meta(&[]))
            });
        }
        _ => return Err(UNKNOWN),
    };
    if flags.len() > FLAGS_BYTES_MAX {
        return Err("CLIENT_ERROR options flags are too long");
    }
    let mut request = Request::new(action, Dialect::Meta(flags));
    let (mode, has_long_opaque) =
        read_flags(flags, &mut request).map_err(|complaint| flag_complaint(letter, complaint))?;
    request.action = match (letter, mode) {
        (b's', Some(b'E')) => Action::Store(Mode::Add),
        (b's', Some(b'A')) => Action::Store(Mode::Append),
        (b's', Some(b'P')) => Action::Store(Mode::Prepend),
        (b's', Some(b'R')) => Action::Store(Mode::Replace),
        (b's', Some(other)) if other != b'S' => {
            return Err("CLIENT_ERROR invalid mode for ms M token");
        }
        (b'a', Some(b'D' | b'-')) => Action::Decrement,
        (b'a', Some(other)) if !b"I+".contains(&other) => {
            return Err("CLIENT_ERROR invalid mode for ma M token");
        }
        _ => action,
    };
    match has_long_opaque {
        true => Err("CLIENT_ERROR opaque token too long"),
        false => Ok(request),
    }
}

/// `md` and `ma` don't say what is wrong with a flag.
pub(super) fn flag_complaint(letter: u8, complaint: Complaint) -> Complaint {
    match letter {
        b'd' | b'a' => "CLIENT_ERROR invalid or duplicate flag",
        _ => complaint,
    }
}

/// Returns the mode, and whether the opaque token is too long.
#[inline]
fn read_flags(flags: &[u8], request: &mut Request<'_>) -> Result<(Option<u8>, bool), Complaint> {
    let (mut seen, mut mode, mut has_long_opaque) = ([false; 128], None, false);
    for word in Words(flags) {
        let (flag, token) = (word[0], &word[1..]);
        if (seen.get_mut(usize::from(flag))).is_none_or(|seen| std::mem::replace(seen, true)) {
            return Err("CLIENT_ERROR duplicate flag");
        }
        let ttl = || Ttl::parse(token).ok_or(BAD_TOKEN);
        match flag {
            b'f' | b'k' | b's' | b't' | b'P' | b'L' => {}
            b'v' => request.wants_value = true,
            b'c' => request.wants_version = true,
            b'h' | b'l' => request.wants_last_read = true,
            b'q' => request.is_quiet = true,
            b'b' => request.is_base64 = true,
            b'u' => request.leaves_unused = true,
            b'x' => request.empties = true,
            b'I' => request.invalidates = true,
            b'O' => has_long_opaque = word.len() > OPAQUE_BYTES_MAX,
            b'N' => request.create_ttl = Some(ttl()?),
            b'T' => {
                request.ttl = Some(ttl()?);
                // For a new item the later of the two counts.
                request.create_ttl = request.create_ttl.and(request.ttl);
            }
            b'R' => {
                (request.refresh_ttl, request.refreshes_by_new_ttl) =
                    (Some(ttl()?), request.ttl.is_some());
            }
            b'C' => request.version = Some(number(token).ok_or(BAD_TOKEN)?),
            b'E' => request.new_version = Some(number(token).ok_or(BAD_TOKEN)?),
            b'F' => {
                request.client_flags = number(token)
                    .and_then(|flags| flags.try_into().ok())
                    .ok_or(BAD_FORMAT)?;
            }
            b'J' => {
                request.initial =
                    number(token).ok_or("CLIENT_ERROR invalid numeric initial value")?;
            }
            b'D' => {
                request.delta = number(token).ok_or("CLIENT_ERROR invalid numeric delta value")?;
            }
            b'M' if token.len() == 1 => mode = Some(token[0]),
            b'M' => return Err("CLIENT_ERROR incorrect length for M token"),
            _ => return Err("CLIENT_ERROR invalid flag"),
        }
    }
    Ok((mode, has_long_opaque))
}

/// Writes a reply up to its value; true if that has to follow.
pub(super) fn encode(
    request: &Request<'_>,
    flags: &[u8],
    (key, outcome, facts): (&[u8], Outcome, &Facts),
    out: &mut Vec<u8>,
) -> bool {
    let is_get = matches!(request.action, Action::Get | Action::Describe);
    let is_number = matches!(request.action, Action::Increment | Action::Decrement);
    let is_done = matches!(outcome, Outcome::Done | Outcome::Created);
    // A client that names the present version has the value already.
    let is_known =
        outcome == Outcome::Done && facts.version != 0 && request.version == Some(facts.version);
    let has_value = is_done && request.wants_value && (is_get && !is_known || is_number);
    let is_usual = outcome
        == if is_get {
            Outcome::Missing
        } else {
            Outcome::Done
        };
    if request.is_quiet && is_usual {
        return false;
    }
    if request.action == Action::Describe && is_done {
        describe(request, key, facts, out);
        return false;
    }
    out.extend_from_slice(match outcome {
        _ if has_value => b"VA",
        Outcome::Done | Outcome::Created => b"HD",
        Outcome::Missing if is_get => b"EN",
        Outcome::Missing => b"NF",
        Outcome::Differs => b"EX",
        Outcome::NotStored | Outcome::NotANumber => b"NS",
    });
    if has_value {
        put_number(b" ", facts.bytes_count as u64, out);
    }
    put_flags(request, flags, (key, outcome, facts), out);
    for (is_set, flag) in [
        (facts.was_locked, b" Z"),
        (facts.is_stale, b" X"),
        (facts.has_won, b" W"),
    ] {
        if is_set {
            out.extend_from_slice(flag);
        }
    }
    out.extend_from_slice(LINE_END);
    if has_value && is_number {
        put_number(b"", facts.number, out);
        out.extend_from_slice(LINE_END);
    }
    has_value && is_get
}

/// The flags that were asked for, in their order.
fn put_flags(
    request: &Request<'_>,
    flags: &[u8],
    (key, outcome, facts): (&[u8], Outcome, &Facts),
    out: &mut Vec<u8>,
) {
    let is_done = matches!(outcome, Outcome::Done | Outcome::Created);
    let (is_read, is_store) = (
        is_done && request.action == Action::Get,
        matches!(request.action, Action::Store(_)),
    );
    let has_item =
        is_read || is_done && matches!(request.action, Action::Increment | Action::Decrement);
    let mut ttl_ms = facts.earlier_ttl_ms;
    for word in Words(flags) {
        match word[0] {
            b'O' => {
                out.push(b' ');
                out.extend_from_slice(word);
            }
            b'k' => {
                out.extend_from_slice(b" k");
                put_key(request, key, out);
                out.extend_from_slice(if request.is_base64 { b" b" } else { b"" });
            }
            b'T' => ttl_ms = facts.ttl_ms,
            b'N' if outcome == Outcome::Created => ttl_ms = facts.ttl_ms,
            b't' if has_item => put_ttl(b" t", ttl_ms, out),
            b'c' if has_item || is_store => put_number(b" c", facts.version, out),
            b's' if is_read || is_done && is_store => {
                put_number(b" s", facts.bytes_count as u64, out);
            }
            b'f' if is_read => put_number(b" f", facts.client_flags.into(), out),
            b'h' if is_read => put_number(b" h", facts.idle_ms.is_some().into(), out),
            b'l' if is_read => put_number(b" l", facts.idle_ms.unwrap_or(0) / 1_000, out),
            _ => {}
        }
    }
}

fn describe(request: &Request<'_>, key: &[u8], facts: &Facts, out: &mut Vec<u8>) {
    out.extend_from_slice(b"ME ");
    put_key(request, key, out);
    put_ttl(b" exp=", facts.ttl_ms, out);
    put_number(b" la=", facts.idle_ms.unwrap_or(0) / 1_000, out);
    put_number(b" cas=", facts.version, out);
    out.extend_from_slice(if facts.idle_ms.is_some() {
        b" fetch=yes"
    } else {
        b" fetch=no"
    });
    put_number(b" cls=1 size=", (key.len() + facts.bytes_count) as u64, out);
    out.extend_from_slice(LINE_END);
}

fn put_key(request: &Request<'_>, key: &[u8], out: &mut Vec<u8>) {
    match request.is_base64 {
        true => out.extend_from_slice(STANDARD.encode(key).as_bytes()),
        false => out.extend_from_slice(key),
    }
}

fn put_ttl(name: &[u8], ms: Option<u64>, out: &mut Vec<u8>) {
    match ms {
        Some(ms) => put_number(name, ms.div_ceil(1_000), out),
        None => out.extend(name.iter().chain(b"-1")),
    }
}
