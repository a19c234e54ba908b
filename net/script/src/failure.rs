//! The error replies for scripts that fail.

use std::fmt::Display;

use fulmar_protocol::CommandError;

use crate::digest::Digest;
use crate::lua::{End, Item, Raised, Returned, Stack, before_zero};
use crate::state::OUT_OF_MEMORY;

/// The name of a script's text in error messages, as in Redis.
pub(crate) const SCRIPT_NAME: &str = "@user_script";

/// The handler for errors that a script does not catch: notes the line, while the failed function is still running.
pub(crate) fn handle_error(stack: &mut Stack<'_>) -> Returned {
    stack.state.note_place(|| stack.place());
    Ok(End::Values(1))
}

/// The error reply for a script that has raised an error, or was ended.
pub(crate) fn failure(stack: &mut Stack<'_>, digest: Digest, raised: &Raised) -> CommandError {
    let place = stack.state.place.take();
    let mut text = match (raised, stack.state.ending.get()) {
        (Raised::Top, None) => error_text(stack),
        (_, None | Some(OUT_OF_MEMORY)) => return out_of_memory(digest),
        (_, Some(ending)) => ending.as_bytes().to_vec(),
    };
    text.truncate(before_zero(&text).len());
    match place {
        Some(place) => failed_in(text, digest, &place.source, place.line),
        None => failed_at(text, digest, 1),
    }
}

/// The text for the error on top of the stack.
fn error_text(stack: &mut Stack<'_>) -> Vec<u8> {
    let error = stack.top();
    let text = match stack.item(error) {
        Item::Table => {
            stack.push_field(error, "err");
            return stack.as_text(-1).unwrap_or(b"ERR unknown error").to_vec();
        }
        Item::Boolean(true) => b"true",
        Item::Boolean(false) => &b"false"[..],
        _ => {
            let name = stack.type_name(error);
            stack.as_text(error).unwrap_or(name.as_bytes())
        }
    };
    [b"ERR ", text].concat()
}

/// An error with the digest and the line of the script at its end.
pub(crate) fn failed_at(text: Vec<u8>, digest: Digest, line: impl Display) -> CommandError {
    failed_in(text, digest, SCRIPT_NAME, line)
}

fn failed_in(mut text: Vec<u8>, digest: Digest, source: &str, line: impl Display) -> CommandError {
    text.extend_from_slice(format!(" script: {digest}, on {source}:{line}.").as_bytes());
    CommandError::script(text)
}

pub(crate) fn out_of_memory(digest: Digest) -> CommandError {
    let text = format!("ERR Error running script {digest}, {OUT_OF_MEMORY}");
    CommandError::script(text)
}
