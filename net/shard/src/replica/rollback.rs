//! Takes back an effect that finds no room half-way, so that a failover finds a protected key as it was.

use fulmar_engine::{Collection, Direction, Editor, Expiry, Key};

use super::ShardStore;
use crate::Writes;
use crate::change::effect::{
    ChangesEncoder, ElementChange, ElementChanges, apply_effect, is_single_string_change,
};

/// An effect that needs more to be taken back costs its key.
const INVERSES_BYTES_MAX: usize = 1 << 20;
/// A shorter effect finds room unless the node is full.
const LONG_EFFECT_BYTES: usize = 16 << 10;

/// What an effect has made of a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Edited {
    Wholly,
    /// It failed, and the protected key has its old value.
    NotAtAll,
    /// It failed, and the key has to be deleted.
    Spoiled,
}

impl ShardStore<'_> {
    pub(super) fn try_edit(&mut self, key: &Key<'_>, changes: &[u8], expiry: Expiry) -> Edited {
        let is_protected = |this: &Self| !this.cache.may_lose(key, expiry != Expiry::Never);
        let may_fail =
            changes.len() >= LONG_EFFECT_BYTES || self.budget.is_some_and(|one| one.is_full());
        match ElementChanges::new(changes) {
            Some(all) if may_fail && is_protected(self) => self.edit_or_roll_back(key, all),
            _ if apply_effect(self.cache, key, (changes, expiry), self.time) => Edited::Wholly,
            _ if is_single_string_change(changes) && is_protected(self) => Edited::NotAtAll,
            _ => Edited::Spoiled,
        }
    }

    fn edit_or_roll_back(&mut self, key: &Key<'_>, all: ElementChanges<'_>) -> Edited {
        let (kind, now, mut inverses) = (all.kind, self.time, Inverses::default());
        let stamp = self.cache.peek_any(key, now).and_then(|item| item.stamp());
        match (self.cache).edit_collection(key, kind, now, |editor| inverses.apply(all, editor)) {
            Ok(true) => return Edited::Wholly,
            Ok(false) => {}
            Err(_) => return Edited::NotAtAll,
        }
        // A collection that was emptied has lost its deadline.
        if inverses.has_overflowed || self.cache.peek_any(key, now).is_none() {
            return Edited::Spoiled;
        }
        let budget = self.budget;
        let _claim = budget.and_then(|budget| budget.claim(Writes::Admitted, self));
        let roll_back = |editor: &mut Editor<'_>| {
            let mut rest = &inverses.encoded[..];
            inverses.starts.iter().rev().all(|&start| {
                let encoded;
                (rest, encoded) = rest.split_at(start);
                ElementChanges { kind, encoded }.apply(editor)
            })
        };
        if self.cache.edit_collection(key, kind, now, roll_back) != Ok(true) {
            return Edited::Spoiled;
        }
        self.cache.set_stamp(key, stamp);
        Edited::NotAtAll
    }
}

/// For each change that was applied, the changes that take it back.
#[derive(Default)]
struct Inverses {
    encoded: Vec<u8>,
    starts: Vec<usize>,
    has_overflowed: bool,
}

impl Inverses {
    /// Like [`ElementChanges::apply`]. A change that fails changes nothing, so the last one needs no inverse.
    fn apply(&mut self, all: ElementChanges<'_>, editor: &mut Editor<'_>) -> bool {
        let mut changes = all.iter().peekable();
        while let Some(change) = changes.next() {
            let Some(change) = change else {
                return false;
            };
            let start = self.encoded.len();
            let is_saved = changes.peek().is_none()
                || !self.has_overflowed && self.save(change, &editor.view());
            if !change.apply(editor) {
                self.encoded.truncate(start);
                return false;
            }
            self.has_overflowed |= !is_saved;
            if self.encoded.len() > start && is_saved {
                self.starts.push(start);
            }
        }
        true
    }

    /// False if the inverse is too long, or the change does not fit the collection.
    fn save(&mut self, change: ElementChange<&[u8]>, view: &Collection<'_>) -> bool {
        let (kind, len) = (view.kind(), view.len());
        let mut add = |bytes_count: usize, inverse| {
            let used_bytes = self.encoded.len() + size_of_val(&self.starts[..]);
            let fits = used_bytes + bytes_count <= INVERSES_BYTES_MAX;
            if fits {
                ChangesEncoder(&mut self.encoded).element(inverse);
            }
            fits
        };
        match change {
            ElementChange::Put(name, ..)
            | ElementChange::Expire(name, _)
            | ElementChange::Remove(name)
                if !kind.is_list() =>
            {
                match view.get(name) {
                    Some(old) => add(old.bytes_count(), ElementChange::adding(kind, 0, old)),
                    None => add(name.len(), ElementChange::Remove(name.into())),
                }
            }
            ElementChange::Insert(rank, _) => add(0, ElementChange::Cut { rank, count: 1 }),
            ElementChange::Replace(rank, _) if rank < len => {
                let old = view.at(rank);
                add(old.bytes_count(), ElementChange::Replace(rank, old.name))
            }
            ElementChange::Cut { rank, count } if rank + count <= len => {
                let mut next = rank;
                view.visit(rank..rank + count, Direction::Forward, |old| {
                    let fits = add(old.bytes_count(), ElementChange::Insert(next, old.name));
                    next += usize::from(fits);
                    fits
                });
                next == rank + count
            }
            _ => false,
        }
    }
}
