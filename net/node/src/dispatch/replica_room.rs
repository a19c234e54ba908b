//! Whether the replicas have room for a write to a share with `CONFIRM replicas`.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::Range;
use fulmar_cluster::replication::{Room, WriteKind};
use fulmar_commands::table::CommandSpec;
use fulmar_engine::{Database, ShareId, Shares};

use crate::process::Process;
use crate::shards::token::Tokens;

/// What a write stores in a share. It counts from its execution until its confirmation, since the replicas' room includes it
/// only then.
#[derive(Clone, Copy)]
pub(crate) struct Stored {
    pub(crate) share: ShareId,
    pub(crate) bytes: u32,
}

impl Stored {
    /// The bytes of the node's writes to its share that count now.
    pub(crate) fn unconfirmed_bytes(self, process: &Process) -> usize {
        self.counter(process).load(Relaxed)
    }

    pub(super) fn begin(self, process: &Process) {
        self.counter(process)
            .fetch_add(self.bytes as usize, Relaxed);
    }

    pub(super) fn end(self, process: &Process) {
        self.counter(process)
            .fetch_sub(self.bytes as usize, Relaxed);
    }

    fn counter(self, process: &Process) -> &AtomicUsize {
        &process.shares.unconfirmed_bytes[self.share.index()]
    }
}

/// The least room that the replicas have for those of these keys that need confirmation, and in which share; `None` if it is ample.
pub(crate) fn room_at_replicas<'k>(
    keys: impl Iterator<Item = &'k [u8]>,
    (database, shares): (Database, &Shares),
    tokens: &mut Tokens<'_>,
    process: &Process,
) -> Option<(Room, ShareId)> {
    let rooms = keys.filter_map(|key| {
        let (share, range) = (shares.of_key(database, key), Range::of(key));
        let home = process.homes.home(range);
        (shares[share].confirmed_since.is_some() && tokens.holds(home)).then(|| {
            (
                tokens.shard(home).room_at_replicas(range, share, shares),
                share,
            )
        })
    });
    rooms
        .filter(|one| one.0 < Room::AMPLE)
        .min_by_key(|one| one.0)
}

/// The kind of a write that is alone, or the first of a script or transaction.
pub(crate) fn kind_of(spec: &CommandSpec, is_alone: bool) -> WriteKind {
    if spec.only_drains() {
        WriteKind::Draining
    } else if spec.moves_element() {
        WriteKind::Moving
    } else if is_alone {
        WriteKind::Storing
    } else {
        WriteKind::Compound
    }
}
