//! The decoder of memcached's protocols, split at each byte and at its limits. The black-box checks compare the replies
//! with memcached's.

mod transcript;

use transcript::{VALUE_BYTES_MAX, transcript};

/// The transcript, which must be the same wherever the input is split. A long one is split at fewer places.
fn decode(input: &[u8], is_authenticated: bool) -> Vec<String> {
    let whole = transcript([input].into_iter(), is_authenticated);
    let step = 1 + input.len() / 4_000 * 61;
    for at in (0..input.len()).step_by(step) {
        assert_eq!(
            transcript([&input[..at], &input[at..]].into_iter(), is_authenticated),
            whole,
            "at {at}"
        );
    }
    assert_eq!(transcript(input.chunks(step), is_authenticated), whole);
    whole
}

fn packet(opcode: u8, extras: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
    let length = |part: &[u8]| u8::try_from(part.len()).expect("short");
    let body = [extras, key, value].concat();
    let body_bytes = u32::try_from(body.len()).expect("short").to_be_bytes();
    [
        &[0x80, opcode, 0, length(key), length(extras), 0, 0, 0],
        &body_bytes[..],
        &[0; 12],
        &body,
    ]
    .concat()
}

#[test]
fn text_and_meta_commands() {
    let input = b"gets a  b\nset a 1 2 4 noreply\r\n\r\n\r\n\r\ngat 5 a\r\nmg YSBi b k Ox\r\nms a 1 !\r\nx\r\nset a 0 0 1\r\nxyz\r\n\
        flush_all 7\r\nincr a x\r\nquit\r\nget a\r\n";
    let expected = [
        "mcget|a|gets| -> ",
        "mcget|b|gets| -> ",
        r"mcset|a|set|1 2 4 noreply|\r\n\r\n -> NOT_FOUND",
        "mctouch|a|gat|5 -> ",
        "mcget|a b|mg|b k Ox -> EN kYSBi b Ox",
        "CLIENT_ERROR invalid flag",
        "CLIENT_ERROR bad data chunk",
        "ERROR",
        "mcflush|7",
        "CLIENT_ERROR invalid numeric delta argument",
        "closes",
    ];
    assert_eq!(decode(input, true), expected);
}

#[test]
fn packets() {
    let long = vec![b'v'; VALUE_BYTES_MAX + 1];
    let input = [
        packet(0x11, &[0; 8], b"a", b"value"),
        packet(0x55, &[], b"a", b"x"),
        packet(0x0d, &[], b"a", &[]),
        packet(0x05, &[], b"a", &[]),
    ];
    let names = |input: &[u8]| {
        decode(input, true)
            .iter()
            .map(|event| event[..5].to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        names(&input.concat()),
        ["mcset", r"\x81U", "mcget", r"\x81\", "close"]
    );
    let input = [
        packet(0x01, &[0; 8], b"a", &long),
        packet(0x01, &[0; 8], b"a", &long[1..]),
    ];
    assert_eq!(names(&input.concat()), ["mcdel", r"\x81\", "mcset"]);
}

#[test]
fn a_line_has_any_number_of_keys() {
    let keys: Vec<String> = (0..400).map(|number| format!("{number:0250}")).collect();
    let events = decode(format!("get {}\r\nmn\r\n", keys.join(" ")).as_bytes(), true);
    let expected = keys.iter().map(|key| format!("mcget|{key}|get| -> "));
    assert_eq!(
        events,
        expected.chain(["MN".to_owned()]).collect::<Vec<_>>()
    );
}

#[test]
fn what_is_too_long_is_refused() {
    let (key, value) = ("k".repeat(251), "v".repeat(VALUE_BYTES_MAX + 1));
    let input = format!(
        "get a {key}\r\nset a 0 0 {}\r\n{value}\r\nmg a {value}{value}",
        value.len()
    );
    let expected = [
        "CLIENT_ERROR bad command line format",
        "mcdel|a|delete| -> NOT_FOUND",
        "SERVER_ERROR object too large for cache",
        "CLIENT_ERROR line is too long",
        "closes",
    ];
    assert_eq!(decode(input.as_bytes(), true), expected);
}

#[test]
fn only_a_login_comes_before_a_login() {
    let events = decode(b"get a\r\nset x 0 0 7\r\nann a b\r\ndelete a\r\n", false);
    assert_eq!(
        events,
        [
            "CLIENT_ERROR unauthenticated",
            "AUTH|ann|a b",
            "mcdel|a|delete| -> NOT_FOUND"
        ]
    );
    assert_eq!(decode(&[b'x'; 3_000], false), ["closes"]);
    assert_eq!(
        decode(&packet(0x00, &[], b"a", &[]), false)[1..],
        ["closes"]
    );
}

#[test]
fn a_browser_is_sent_away() {
    assert_eq!(
        decode(b"POST / HTTP/1.1\r\n\r\nflush_all\r\n", true),
        ["closes"]
    );
}
