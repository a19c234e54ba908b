//! A script that may use keys beyond those that it declares starts with the shards of these, and takes others when it
//! needs them: it *roams*.
//!
//! It keeps all of them until it ends, so it is atomic. It is the only holder of tokens that ever waits for another, and
//! one script of a node roams at a time, so there is no deadlock. A second one takes all shards or none.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fulmar_cluster::ShardIndex;
use fulmar_shard::{Now, Placement};

use crate::shards::contenders::{Contender, Contenders};
use crate::shards::token::Tokens;

/// Whether a script of this node roams.
#[derive(Default)]
pub(crate) struct Roaming(Arc<AtomicBool>);

/// The right to roam, until it is dropped.
pub(crate) struct Permit(Arc<AtomicBool>);

impl Roaming {
    pub(crate) fn try_begin(&self) -> Option<Permit> {
        (!self.0.swap(true, Ordering::Acquire)).then(|| Permit(Arc::clone(&self.0)))
    }

    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        debug_assert!(self.0.load(Ordering::Relaxed), "one script roams at a time");
        self.0.store(false, Ordering::Release);
    }
}

/// Takes one more shard for the roaming script; false if it must wait.
pub(crate) fn take_shard(
    index: ShardIndex,
    (tokens, contenders): (&mut Tokens<'_>, &Contenders<'_>),
    placement: &Placement<'_>,
    now: Now,
) -> bool {
    if !tokens.try_take(index) {
        contenders.wait(Contender::RoamingScript, &index.into(), false);
        return false;
    }
    contenders.leave(Contender::RoamingScript);
    let shard = tokens.shard(index);
    // No script roams where there are cuts.
    for owner in shard.abort_writers(None) {
        owner.finish(shard, placement);
    }
    shard.begin_command(now);
    let is_free = shard.reservations.is_empty() && !shard.has_locks();
    if !is_free {
        contenders.park(Contender::RoamingScript, &index.into(), shard.has_locks());
        drop(tokens.split_off([index].into_iter()));
    }
    is_free
}
