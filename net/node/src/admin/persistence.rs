//! BGSAVE.

use fulmar_protocol::{CommandError, ReplySink};

use super::NodeHandle;

pub(super) fn save_in_background(
    may_wait: bool,
    node: &NodeHandle<'_, '_>,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    let is_saving = node.process().snapshots.stats().is_saving;
    if is_saving && !may_wait {
        return Err(CommandError::Other("Background save already in progress"));
    }
    node.process().snapshots.request()?;
    reply.status(match is_saving {
        true => "Background saving scheduled",
        false => "Background saving started",
    });
    Ok(())
}
