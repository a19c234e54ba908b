//! Encodes a transaction's queue as the arguments of one command to another node: EXEC, then for each queued
//! command the number of its arguments (4 bytes, little-endian) and the arguments. Pure.

use fulmar_protocol::node::ARGUMENTS_MAX;

use crate::wire::pending::Pending;

const NAME: &[u8] = b"EXEC";

/// `None` if the queue has too many arguments for one command.
pub(crate) fn encode_transaction(queue: &[Vec<&[u8]>]) -> Option<Pending> {
    let count = |args: &Vec<&[u8]>| u32::try_from(args.len()).expect("at most ARGUMENTS_MAX");
    let counts: Vec<[u8; 4]> = queue.iter().map(|args| count(args).to_le_bytes()).collect();
    let mut encoded: Vec<&[u8]> = vec![NAME];
    for (count, args) in counts.iter().zip(queue) {
        encoded.push(count);
        encoded.extend(args);
    }
    (encoded.len() <= ARGUMENTS_MAX).then(|| Pending::of(&encoded))
}

/// The commands of the queue in a command's arguments; `None` if it is no queue, or an invalid one.
pub(crate) fn decode_transaction<'a, 'b>(args: &'a [&'b [u8]]) -> Option<Vec<&'a [&'b [u8]]>> {
    let (mut rest, mut commands) = (args.strip_prefix(&[NAME])?, Vec::new());
    while let Some((count, behind)) = rest.split_first() {
        let count = u32::from_le_bytes((*count).try_into().ok()?);
        let (command, behind) = behind.split_at_checked(count as usize)?;
        commands.push(command);
        rest = behind;
    }
    Some(commands)
}
