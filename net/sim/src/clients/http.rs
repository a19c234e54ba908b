//! GET, SET and DEL as HTTP requests, and the responses as the replies that RESP would have given.

use super::{Command, Reply};

pub(super) fn encode(command: &Command, out: &mut Vec<u8>) {
    let text = |position: usize| String::from_utf8_lossy(&command[position]);
    let (method, body) = match &*command[0] {
        b"SET" => ("PUT", format!(r#"{{"value":"{}"}}"#, text(2))),
        b"DEL" => ("DELETE", String::new()),
        _ => ("GET", String::new()),
    };
    let headers = format!(
        "Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}",
        body.len()
    );
    out.extend_from_slice(
        format!("{method} /{} HTTP/1.1\r\n{headers}\r\n\r\n{body}", text(1)).as_bytes(),
    );
}

/// Takes a response from the front of `bytes`; `None` if it is incomplete.
pub(super) fn decode(bytes: &mut &[u8]) -> Option<Reply> {
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = str::from_utf8(&bytes[..end]).expect("a head is text");
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("Content-Length: "));
    let length = length.map_or(0, |length| length.parse().expect("a length is a number"));
    let (body, rest) = bytes[end + 4..].split_at_checked(length)?;
    *bytes = rest;
    let field = |name: &str| {
        let body: serde_json::Value = serde_json::from_slice(body).expect("a body is JSON");
        body[name].as_str().expect("it has this field").to_owned()
    };
    Some(match head.split(' ').nth(1) {
        Some("200") => Reply::Text(b'$', field("value").into_bytes()),
        Some("204") => Reply::Text(b'+', b"OK".to_vec()),
        Some("404") => Reply::Null,
        _ => Reply::Error(field("error")),
    })
}
