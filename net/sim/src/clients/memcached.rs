//! GET, SET and DEL in memcached's text protocol, meta commands as they are, and the replies as RESP would have given them.

use super::{Command, Reply};

pub(super) fn encode(command: &Command, out: &mut Vec<u8>) {
    let text = |position: usize| String::from_utf8_lossy(&command[position]);
    let request = match &*command[0] {
        b"GET" => format!("get {}", text(1)),
        b"SET" => format!("set {} 7 0 {}\r\n{}", text(1), command[2].len(), text(2)),
        b"DEL" => format!("delete {}", text(1)),
        // Key, value and flags.
        b"ms" => format!(
            "ms {} {} {}\r\n{}",
            text(1),
            command[2].len(),
            text(3),
            text(2)
        ),
        _ => String::from_utf8_lossy(&command.join(&b' ')).into_owned(),
    };
    out.extend(request.bytes().chain(*b"\r\n"));
}

/// Takes a reply from the front of `bytes`; `None` if it is incomplete. One with `VA` is a list of its line and its value.
pub(super) fn decode(bytes: &mut &[u8]) -> Option<Reply> {
    let end = bytes.windows(2).position(|two| two == b"\r\n")?;
    let (line, mut rest) = (
        str::from_utf8(&bytes[..end]).expect("a line is text"),
        &bytes[end + 2..],
    );
    let mut value = |length: &str, behind: &[u8]| {
        let value = rest.split_off(..length.parse().expect("a length is a number"))?;
        assert_eq!(rest.split_off(..behind.len())?, behind);
        Some(Reply::Text(b'$', value.to_vec()))
    };
    let status = Reply::Text(b'+', line.into());
    let reply = match line.split(' ').collect::<Vec<_>>()[..] {
        ["VALUE", _, _, length] => value(length, b"\r\nEND\r\n")?,
        ["VA", length, ..] => Reply::List(b'*', vec![status, value(length, b"\r\n")?]),
        ["END" | "EN"] => Reply::Null,
        ["SERVER_ERROR", "out", "of", "memory", ..] => Reply::Error("OOM".to_owned()),
        ["SERVER_ERROR" | "CLIENT_ERROR" | "ERROR", ref words @ ..] => {
            Reply::Error(words.join(" "))
        }
        _ => status,
    };
    *bytes = rest;
    Some(reply)
}

/// The token of a flag in a meta reply.
pub(super) fn flag(reply: &Reply, letter: char) -> Option<&str> {
    let line = str::from_utf8(reply.items().first().unwrap_or(reply).text()).ok()?;
    line.split(' ')
        .skip(1)
        .find_map(|word| word.strip_prefix(letter))
}
