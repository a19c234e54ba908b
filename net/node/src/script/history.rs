//! Scripts that did something in their last run on this core, such as taking long. They probably will again.

use std::cell::RefCell;

use fulmar_script::Digest;

/// Beyond this the oldest is forgotten.
const COUNT_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct History(RefCell<Vec<Digest>>);

impl History {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    pub(crate) fn has(&self, digest: Digest) -> bool {
        self.0.borrow().contains(&digest)
    }

    pub(crate) fn record_run(&self, digest: Digest, did_it: bool) {
        let mut digests = self.0.borrow_mut();
        digests.retain(|&other| other != digest);
        digests.extend(did_it.then_some(digest));
        if digests.len() > COUNT_MAX {
            digests.remove(0);
        }
    }
}
