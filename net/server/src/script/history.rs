//! Which scripts took long in their last run on this core. They probably will again.

use std::cell::RefCell;

use fulmar_script::Digest;

/// Beyond this the oldest is forgotten.
const COUNT_MAX: usize = 16;

thread_local! {
    static LONG: RefCell<Vec<Digest>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn was_long(digest: Digest) -> bool {
    LONG.with_borrow(|long| long.contains(&digest))
}

pub(super) fn note_run(digest: Digest, is_long: bool) {
    LONG.with_borrow_mut(|long| {
        long.retain(|&other| other != digest);
        long.extend(is_long.then_some(digest));
        if long.len() > COUNT_MAX {
            long.remove(0);
        }
    });
}
