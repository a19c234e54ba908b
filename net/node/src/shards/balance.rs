//! Gives the balancer access to the shards' engines. It holds one token at a time, only while it reads or
//! changes a limit, so requests hardly wait for it.

use fulmar_cluster::ShardIndex;
use fulmar_engine::Cache;
use fulmar_shard::Engines;

use super::token::{TokenCell, Tokens};

/// The cells with all shards of the node.
pub(crate) struct Guarded<'a>(pub(crate) &'a [TokenCell]);

impl Engines for Guarded<'_> {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn with<R>(&mut self, place: usize, work: impl FnOnce(&mut Cache) -> R) -> Option<R> {
        let mut tokens = Tokens::new(self.0);
        let index = ShardIndex(u16::try_from(place).expect("at most 1,024 shards"));
        tokens
            .try_take(index)
            .then(|| work(&mut tokens.shard(index).cache))
    }
}
