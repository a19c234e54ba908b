//! Corrects the links to a chunk of a tree that has moved.

use super::Trees;
use super::entry::{Format, SEGMENT_AT};
use super::inner::Inner;
use super::leaf::Leaf;
use super::read::item_of;
use super::write::TreeMut;
use crate::item::{Extensions, Segments};
use crate::key::KeyHasher;
use crate::slab::{Handle, Slab};

/// Links an item to its roots. They take the places of a chain's first and last segment, and the number of elements
/// that of its length.
pub(crate) fn give_roots(slab: &mut Slab, item: Handle, roots: Segments) {
    Extensions::set_chain(slab, item, slab.meta(item), roots);
    for root in [roots.first, roots.last]
        .into_iter()
        .filter_map(Handle::some)
    {
        slab.set_previous(root, item);
    }
}

/// Replaces a child of an inner node, or a root of an item.
pub(super) fn replace_child(slab: &mut Slab, parent: Handle, old: Handle, new: Handle) {
    let meta = slab.meta(parent);
    if meta.is_node() {
        let inner: &mut Inner = slab.node_mut(parent);
        return inner.set_child(inner.slot_of(old), new);
    }
    let mut roots = Extensions::chain(slab, parent, meta);
    match roots.first == old {
        true => roots.first = new,
        false => roots.last = new,
    }
    Extensions::set_chain(slab, parent, meta, roots);
}

/// A node was copied.
pub(crate) fn relink_node(
    slab: &mut Slab,
    hasher: &KeyHasher,
    trees: &mut Trees,
    (from, to): (Handle, Handle),
) {
    replace_child(slab, slab.previous(to), from, to);
    if slab.meta(to).node_height() > 0 {
        let inner: Inner = *slab.node(to);
        return (0..inner.count()).for_each(|slot| slab.set_previous(inner.child(slot), to));
    }
    let leaf: Leaf = *slab.node(to);
    (leaf.blobs(0..leaf.count())).for_each(|(_, blob)| slab.set_previous(blob, to));
    if leaf.format() == Format::Scores
        && let Some(item) = item_of(slab, to)
    {
        let mut tree = TreeMut {
            slab,
            hasher,
            trees,
            item,
        };
        tree.reindex_all(&leaf, 0..leaf.count(), (from, to));
    }
}

/// The first segment of one of a leaf's blobs was copied.
pub(crate) fn relink_blob(slab: &mut Slab, leaf: Handle, (from, to): (Handle, Handle)) {
    let leaf: &mut Leaf = slab.node_mut(leaf);
    let found = leaf.blobs(0..leaf.count()).find(|&(_, blob)| blob == from);
    let (index, _) = found.expect("a blob has a stub");
    leaf.entry_mut(index)[SEGMENT_AT..][..4].copy_from_slice(&to.0.to_le_bytes());
}
