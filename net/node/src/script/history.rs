//! Which scripts took long in their last run on this core. They probably will again.

use std::cell::RefCell;

use fulmar_script::Digest;

/// Beyond this the oldest is forgotten.
const COUNT_MAX: usize = 16;

#[derive(Default)]
pub(super) struct History(RefCell<Vec<Digest>>);

impl History {
    pub(super) fn was_long(&self, digest: Digest) -> bool {
        self.0.borrow().contains(&digest)
    }

    pub(super) fn record_run(&self, digest: Digest, is_long: bool) {
        let mut long = self.0.borrow_mut();
        long.retain(|&other| other != digest);
        long.extend(is_long.then_some(digest));
        if long.len() > COUNT_MAX {
            long.remove(0);
        }
    }
}
