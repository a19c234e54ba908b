//! The commands by which nodes guard a transaction whose keys are on several of them; see `request::watching` there.
//!
//! ```text
//! CLUSTER KEYVERSION key
//! CLUSTER RESERVE key owner version     a guard; the version is empty unless the key is watched
//! CLUSTER RELEASE key owner version     the same
//! ```
//! A queue that begins with guards is executed only if their keys have these versions, or have been reserved since
//! that was checked.

use fulmar_protocol::CommandError;
use fulmar_shard::Database;
use fulmar_shard::{Entry, Keyspace};

use crate::arguments::Parsed;
use crate::arguments::integer;
use crate::call::{Call, Replied};
use crate::table::CommandId;

/// A key of another node that a client watches, and its version then.
pub type WatchedKey = (Box<[u8]>, Box<[u8]>);

/// By how much the deadlines of a key's copies may differ.
const DEADLINE_SKEW_MS: u64 = 250;

/// A version that no key has.
pub(crate) const UNKNOWN_VERSION: &[u8] = b"unknown";

/// Ends a version that has passed its check before. Now the same value is enough, since the key may have another primary.
pub const CHECKED_MARK: &[u8] = b"=";
/// The same, for a key that the queue writes. New watches of it fail until it is released once more.
pub const WRITTEN_MARK: &[u8] = b"!";

pub(crate) fn reply_version(call: &mut Call<'_>) -> Replied {
    let mut entry = entry_in_cluster(call)?;
    let (key, reservations) = entry.reservations();
    if reservations.is_being_written(key) {
        call.reply.bulk(UNKNOWN_VERSION);
        return Ok(());
    }
    let database = call.keys.database();
    let version = version_of(database, call.args[2], &mut call.keys)?;
    call.reply.bulk(version.as_bytes());
    Ok(())
}

/// A version begins with its database, unless that is the first: the client may select another before EXEC.
pub(crate) fn version_of(
    database: Database,
    key: &[u8],
    keys: &mut Keyspace<'_>,
) -> Parsed<String> {
    let version = keys.entry_in(database, key).version()?;
    Ok(match database {
        Database::FIRST => version,
        Database(number) => format!("{number:x}@{version}"),
    })
}

fn database_of(version: &[u8]) -> Database {
    let number = match *version {
        [digit, b'@', ..] => char::from(digit)
            .to_digit(16)
            .and_then(|number| number.try_into().ok()),
        _ => None,
    };
    Database(number.unwrap_or(0))
}

pub(crate) fn reserve(call: &mut Call<'_>) -> Replied {
    let owner = owner_of(call.args)?;
    let mut entry = entry_in_cluster(call)?;
    let (key, reservations) = entry.reservations();
    reservations.add(key.plain_range(), owner);
    call.reply_ok()
}

/// In a queue [`pass`] has ended the reservation. Alone it has waited for that, like any write.
pub(crate) fn release(call: &mut Call<'_>) -> Replied {
    let args = call.args;
    let mut entry = entry_in_cluster(call)?;
    if args[4].ends_with(WRITTEN_MARK) {
        let (key, reservations) = entry.reservations();
        reservations.begin_write(key, owner_of(args)?);
    }
    call.reply_ok()
}

fn entry_in_cluster<'e, 'c>(call: &'e mut Call<'c>) -> Parsed<Entry<'e, 'c>> {
    let entry = call.keys.entry(call.args[2]);
    entry
        .is_clustered()
        .then_some(entry)
        .ok_or(CommandError::ClusterDisabled)
}

pub(crate) fn owner_of(guard: &[&[u8]]) -> Parsed<u64> {
    integer(guard[3]).map(i64::cast_unsigned)
}

/// Whether a command is a guard.
#[inline]
pub fn is_guard(id: CommandId) -> bool {
    matches!(id, CommandId::CLUSTER_RESERVE | CommandId::CLUSTER_RELEASE)
}

/// Ends the reservations of these guards; true if their queue may be executed.
pub(crate) fn pass(guards: &[Vec<&[u8]>], keys: &mut Keyspace<'_>) -> bool {
    release_all(guards, keys) || hold(guards, keys)
}

/// True if each has had a reservation.
fn release_all(guards: &[Vec<&[u8]>], keys: &mut Keyspace<'_>) -> bool {
    let is_reserved = guards.iter().all(|guard| {
        let mut entry = keys.entry(guard[2]);
        let (key, reservations) = entry.reservations();
        owner_of(guard).is_ok_and(|owner| reservations.owner(key.plain_range()) == Some(owner))
    });
    for guard in guards {
        let mut entry = keys.entry(guard[2]);
        let (key, reservations) = entry.reservations();
        if let Ok(owner) = owner_of(guard) {
            reservations.remove(key.plain_range(), owner);
            reservations.end_write(key, owner);
        }
    }
    is_reserved
}

/// Whether the keys of these guards have their versions.
fn hold(guards: &[Vec<&[u8]>], keys: &mut Keyspace<'_>) -> bool {
    guards.iter().all(|guard| {
        guard[4].is_empty()
            || version_of(database_of(guard[4]), guard[2], keys)
                .is_ok_and(|now| is_unchanged(now.as_bytes(), guard[4]))
    })
}

fn without_mark(version: &[u8]) -> Option<&[u8]> {
    (version.strip_suffix(CHECKED_MARK)).or_else(|| version.strip_suffix(WRITTEN_MARK))
}

/// Whether a guard may have to compare its key's value.
pub(crate) fn compares_value(guard: &[&[u8]]) -> bool {
    without_mark(guard[4]).is_some()
}

fn is_unchanged(now: &[u8], watched: &[u8]) -> bool {
    let checked = without_mark(watched);
    let [now, watched] = [now, checked.unwrap_or(watched)]
        .map(|version| Vec::from_iter(version.split(|&byte| byte == b'/')));
    let is_same_value = match (&now[1..], &watched[1..]) {
        ([digest, deadline], [old_digest, old_deadline]) => {
            let deadlines = integer(deadline).ok().zip(integer(old_deadline).ok());
            digest == old_digest
                && deadlines.is_some_and(|(new, old)| new.abs_diff(old) <= DEADLINE_SKEW_MS)
        }
        _ => false,
    };
    now[0] == watched[0] || checked.is_some() && is_same_value
}

#[cfg(test)]
mod tests {
    use super::is_unchanged;

    #[test]
    fn only_a_checked_version_passes_by_value_and_deadline() {
        for (watched, passes) in [
            ("7-0", true),
            ("7-0!", true),
            ("6-0/ab/5000", false),
            ("6-0/ab/5100=", true),
            ("6-0/ab/9000=", false),
            ("6-0/cd/5000!", false),
            ("6-0!", false),
        ] {
            assert_eq!(
                is_unchanged(b"7-0/ab/5000", watched.as_bytes()),
                passes,
                "{watched}"
            );
        }
    }
}
