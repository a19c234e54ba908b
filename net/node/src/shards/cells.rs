//! How a node's memory budget reaches the engines of its shards.

use std::sync::Arc;

use fulmar_cluster::ShardIndex;
use fulmar_engine::Cache;
use fulmar_shard::{Budget, Engines, Held, Shard};

use super::token::{Cells, Tokens};

impl Cells {
    /// The shards get their memory from `budget`.
    pub(crate) fn with_budget(
        mut shards: Vec<Shard>,
        budget: &Arc<Budget>,
        observer: Option<fn(usize)>,
    ) -> Arc<Self> {
        shards.iter_mut().for_each(|shard| shard.set_budget(budget));
        let cells = Arc::new(Self::new(shards, observer));
        budget.supply(Arc::<Self>::downgrade(&cells));
        cells
    }
}

impl Engines for Cells {
    fn visit(&self, place: usize, work: &mut dyn FnMut(&mut Cache)) {
        let mut tokens = Tokens::of_guest(self);
        if tokens.try_take(index_of(place))
            && let Some(cache) = tokens.engine(place)
        {
            work(cache);
        }
    }
}

impl Held for Tokens<'_> {
    fn engine(&mut self, place: usize) -> Option<&mut Cache> {
        self.holds(index_of(place))
            .then(|| self.shard(index_of(place)))?
            .engine(place)
    }
}

fn index_of(place: usize) -> ShardIndex {
    ShardIndex(u16::try_from(place).expect("at most 1,024 shards"))
}
