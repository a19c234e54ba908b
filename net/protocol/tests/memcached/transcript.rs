//! Everything that a decoder makes of a connection's bytes. The fuzz target uses it too.

use fulmar_protocol::memcached::{
    Answer, Decoded, Decoder, Facts, ItemCommand, Limits, Outcome, Request, ServerCommand,
};

pub(crate) const VALUE_BYTES_MAX: usize = 20_000;

/// One line for each command, with its reply to a miss, and for each answer.
pub(crate) fn transcript<'a>(
    pieces: impl Iterator<Item = &'a [u8]>,
    is_authenticated: bool,
) -> Vec<String> {
    let mut limits = Limits {
        value_bytes_max: VALUE_BYTES_MAX,
        is_authenticated,
    };
    let (mut decoder, mut input, mut events) = (Decoder::default(), Vec::new(), Vec::new());
    let mut long_value = (String::new(), Vec::new());
    for piece in pieces {
        input.extend_from_slice(piece);
        let mut rest = &input[..];
        loop {
            let (decoded, consumed) = decoder.decode(rest, &limits);
            rest = &rest[consumed..];
            match decoded {
                Decoded::Need => break,
                Decoded::Skip => {}
                Decoded::Item(command) => events.push(describe(&command)),
                Decoded::ValueBegin(command, _) => long_value = (describe(&command), Vec::new()),
                Decoded::ValuePart(part) => long_value.1.extend_from_slice(part),
                Decoded::ValueEnd(None) => events.push(format!(
                    "{} + {}",
                    long_value.0,
                    long_value.1.escape_ascii()
                )),
                Decoded::ValueEnd(Some(answer)) | Decoded::Answer(answer) => {
                    events.push(text_of(answer));
                }
                Decoded::TooLarge(answer, deletion) => {
                    events.extend(deletion.iter().map(describe).chain([text_of(answer)]));
                }
                Decoded::Server(command, _) => {
                    limits.is_authenticated |= matches!(command, ServerCommand::Authenticate(..));
                    events.push(command.with_args(words));
                }
                Decoded::Close(answer) => {
                    events.extend(answer.map(text_of).into_iter().chain(["closes".to_owned()]));
                    return events;
                }
            }
        }
        assert!(rest.len() <= 49 << 10);
        input.drain(..input.len() - rest.len());
    }
    events
}

fn words(args: &[&[u8]]) -> String {
    args.join(&b'|').escape_ascii().to_string()
}

fn text_of(answer: Answer) -> String {
    let mut out = Vec::new();
    answer.encode(&mut out);
    words(&[out.trim_ascii_end()])
}

fn describe(command: &ItemCommand<'_>) -> String {
    command.with_args(|args| {
        let request = Request::parse(args[2], args[3]).expect("the shard can read it");
        assert_eq!(request.access(), command.access);
        let mut reply = Vec::new();
        _ = request.encode(args[1], Outcome::Done, &Facts::default(), &mut Vec::new());
        _ = request.encode(args[1], Outcome::Missing, &Facts::default(), &mut reply);
        format!("{} -> {}", words(args), words(&[reply.trim_ascii_end()]))
    })
}
