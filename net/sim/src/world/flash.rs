//! Sends strings to flash long before they are cold, so that all commands and faults meet them there.

use fulmar_engine::{Database, Time};

use super::Process;
use crate::checkers::shares::TENANT;
use crate::kernel::Kernel;

/// To be called between two turns.
pub(super) fn demote_some(process: &Process, kernel: &Kernel) {
    let mut rng = kernel.lock().rng.fork();
    let index = process.shards().nth(rng.usize(..32));
    let Some(mut shard) = index
        .filter(|_| !process.node.is_loading())
        .and_then(|index| process.node.take_shard(index))
    else {
        return;
    };
    let shard = shard.get();
    for _ in 0..8 {
        let database = Database(rng.u8(..6).saturating_sub(3) % shard.cache().databases_count());
        let name = shard
            .cache()
            .random(database, rng.u64(..), Time(0))
            .map(|item| item.key().to_vec());
        if let Some(name) = name.filter(|name| !name.starts_with(TENANT.as_bytes())) {
            shard.demote_now(&shard.cache().key(&name).in_database(database));
        }
    }
    if rng.bool() {
        shard.flush_flash();
    }
}
