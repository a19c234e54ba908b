//! Long values that arrive by HTTP.

use super::rig::{Client, Rig, Server};
use crate::client::service::Port;

const JSON: &str = "application/json";
const RAW: &str = "application/octet-stream";

fn put(media_type: &str, body: &str, is_chunked: bool) -> Vec<u8> {
    let head = format!("PUT /key HTTP/1.1\r\nHost: localhost\r\nContent-Type: {media_type}\r\n");
    if !is_chunked {
        return format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).into();
    }
    let mut request = format!("{head}Transfer-Encoding: chunked\r\n\r\n").into_bytes();
    for chunk in body.as_bytes().chunks(7_001).chain([&[][..]]) {
        request.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
    }
    request
}

/// The status codes of the responses.
fn send(rig: &mut Rig<'_>, client: Client, input: &[u8], read_bytes: usize) -> Vec<u16> {
    let output: Vec<_> = input
        .chunks(read_bytes)
        .flat_map(|part| rig.feed(client, part))
        .collect();
    let text = String::from_utf8(output).expect("text");
    text.split("HTTP/1.1 ")
        .skip(1)
        .map(|rest| rest[..3].parse().expect("a code"))
        .collect()
}

fn pages_in_use(server: &Server) -> u64 {
    server
        .each_shard(|shard| shard.cache().stats().pages_in_use)
        .iter()
        .sum()
}

#[test]
fn a_long_value_is_stored_whole_however_it_is_framed_and_read() {
    let server = Server::new(2);
    let (mut rig, resp) = server.open();
    let http = rig.client_at(Port::Http);
    for (count, read_bytes) in [
        (9_362, 997),
        (9_363, 16_384),
        (30_000, 4_099),
        (90_000, 32_768),
    ] {
        let value = "a\u{f6}\"\n\\z".repeat(count);
        let json = format!(r#"{{"value":{value:?},"ttl":5}}"#);
        for (media_type, body, ttl) in [(RAW, &value, ":-1\r\n"), (JSON, &json, ":5\r\n")] {
            for is_chunked in [false, true] {
                let statuses = send(
                    &mut rig,
                    http,
                    &put(media_type, body, is_chunked).repeat(2),
                    read_bytes,
                );
                assert!(matches!(statuses[..], [200..300, 200..300]), "{statuses:?}");
                assert_eq!(rig.ask(resp, "TTL key"), ttl);
                assert!(rig.ask(resp, "GETDEL key") == format!("${}\r\n{value}\r\n", value.len()));
            }
        }
    }
    server.check_integrity();
}

#[test]
fn a_long_value_arrives_in_its_shard_and_leaves_nothing_if_it_fails() {
    let server = Server::new(1);
    let (mut rig, resp) = server.open();
    rig.ask(resp, "SET key old");
    let (http, before, value) = (
        rig.client_at(Port::Http),
        pages_in_use(&server),
        "v".repeat(900_000),
    );
    let wrong = put(JSON, &format!(r#"{{"value":"{value}","other":1}}"#), false);
    assert_eq!(send(&mut rig, http, &wrong, 16_384), [400]);
    assert_eq!(
        send(&mut rig, http, &put(RAW, &value.repeat(2), true), 16_384),
        [413]
    );
    assert!(send(&mut rig, http, &wrong[..800_000], 16_384).is_empty());
    assert!(pages_in_use(&server) >= before + 12);
    rig.hang_up(http);
    assert_eq!(rig.ask(resp, "GET key"), "$3\r\nold\r\n");
    assert_eq!(pages_in_use(&server), before);
}
