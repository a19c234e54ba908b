//! What replication wants of strings on flash. It only reads the store, so its wishes are fulfilled after its turn.

use fulmar_cluster::replication::Wanted;
use fulmar_engine::{Database, probe};

use crate::{Now, Shard};

pub(super) type Wish = (Database, Box<[u8]>, Wanted);

impl Shard {
    #[cold]
    pub(super) fn fetch_for_followers(&mut self, wishes: Vec<Wish>, now: Now) {
        let index = self.index();
        let Some((flash, replica)) = self.consumers.flash.as_ref().zip(self.replica.as_mut())
        else {
            return;
        };
        for (database, name, wanted) in wishes {
            let key = self.cache.key(&name).in_database(database);
            if wanted == Wanted::Overdue {
                probe::report_loss(&name, probe::Loss::Copy);
            }
            match wanted {
                Wanted::NoMore => self.cache.release_value(&key),
                _ => {
                    replica.has_lost_values |= !flash.fetch_in_background(
                        (index, &key),
                        wanted == Wanted::Soon,
                        &mut self.cache,
                        now.time,
                    );
                }
            }
        }
    }

    /// Whether replication can go on, since a string that it waited for was lost after the last call.
    pub fn take_lost_values(&mut self) -> bool {
        self.replica
            .as_mut()
            .is_some_and(|one| std::mem::take(&mut one.has_lost_values))
    }
}
