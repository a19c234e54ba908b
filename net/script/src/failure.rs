//! The error replies for scripts that fail.

use fulmar_protocol::CommandError;

use crate::digest::Digest;
use crate::lua::{End, Item, Raised, Returned, Stack, before_zero};
use crate::state::OUT_OF_MEMORY;

/// The name of a script's text in error messages, as in Redis.
pub(crate) const SCRIPT_NAME: &str = "@user_script";
pub(crate) const LIBRARY_NAME: &str = "@user_function";

/// The handler for errors that a script does not catch: notes the line, while the failed function is still running.
pub(crate) fn handle_error(stack: &mut Stack<'_>) -> Returned {
    stack.state.note_place(|| stack.place());
    Ok(End::Values(1))
}

/// The error reply for a script that has raised an error, or was ended.
pub(crate) fn failure(stack: &mut Stack<'_>, digest: Digest, raised: &Raised) -> CommandError {
    let (place, function) = (
        stack.state.place.take(),
        stack.state.function.borrow().clone(),
    );
    let name = function
        .as_deref()
        .map_or_else(|| digest.to_string(), str::to_owned);
    let mut text = match (raised, stack.state.ending.get()) {
        (Raised::Top, None) => error_text(stack),
        (_, None | Some(OUT_OF_MEMORY)) => {
            stack.state.has_lacked_memory.set(true);
            return CommandError::script(format!(
                "ERR Error running script {name}, {OUT_OF_MEMORY}"
            ));
        }
        (_, Some(ending)) => ending.as_bytes().to_vec(),
    };
    text.truncate(before_zero(&text).len());
    if !name.is_empty() {
        let first = if function.is_some() {
            LIBRARY_NAME
        } else {
            SCRIPT_NAME
        };
        let (source, line) = place
            .as_ref()
            .map_or((first, 1), |place| (&place.source, place.line));
        text.extend_from_slice(format!(" script: {name}, on {source}:{line}.").as_bytes());
    }
    CommandError::script(text)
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
