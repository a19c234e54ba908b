//! The large form of a collection: a counted B+ tree whose nodes are chunks of one slab class.
//!
//! ```text
//! item --root--> inner --> inner --> leaf --> blob, blob ...     each links back to its parent
//!      --index-> inner --> leaf of (hash, leaf)                  sorted sets only
//! ```
//! One tree serves all types; a [`Format`] says what its entries are, and which *key* orders them. An inner node has
//! for each child a lower bound of its keys and the number of its entries. The numbers give ranks, so an index does not keep them.
//!
//! # Invariants
//! 1. The entries are in the order of their keys; in a sorted set, those with equal keys in the order of their names.
//! 2. The keys under a child lie between its bound and the next child's, both included.
//! 3. All leaves have the same depth. Only a root is empty, and only if it is a leaf.
//! 4. The index of a sorted set has one entry for each member, which names the member's leaf.
//! 5. The root of a dead tree has no parent, and is pinned.
//! 6. An inner node's `earliest` is not later than those of its children, nor than the deadlines in its leaves.
//! 7. An inner node's `long_bytes` is the sum over the stubs under it.

mod dead;
mod deadlines;
mod entry;
mod find;
mod grow;
mod inner;
mod integrity;
mod leaf;
mod links;
mod read;
mod shrink;
mod sizes;
mod window;
mod write;

pub(crate) use dead::Trees;
pub(crate) use entry::{Format, NewEntry};
pub(crate) use find::LastLeaf;
pub(crate) use grow::NodesNeeded;
pub(crate) use links::{give_roots, relink_blob, relink_node};
pub(crate) use read::{Place, Tree};
pub(crate) use write::TreeMut;
