//! BGSAVE.

use fulmar_protocol::{CommandError, ReplySink};

use super::Node;

pub(super) fn save_in_background(
    may_wait: bool,
    node: &mut dyn Node,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    let is_saving = node.persistence().is_saving;
    if is_saving && !may_wait {
        return Err(CommandError::Other("Background save already in progress"));
    }
    node.request_snapshot()?;
    reply.status(match is_saving {
        true => "Background saving scheduled",
        false => "Background saving started",
    });
    Ok(())
}
