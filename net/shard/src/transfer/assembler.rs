//! Puts a value together from pieces and edits, where no client sees it.

use fulmar_engine::limits::PACKED_BYTES_MAX;
use fulmar_engine::{Cache, Chain, CollectionType, Draft, Editor, Key, ShareId};

use crate::change::effect::{ElementChanges, overwrite_chain};

/// An unfinished value in an engine's memory. It must be stored or freed.
///
/// A call that returns false has found no room, or invalid bytes. The value is of no use then.
pub(crate) enum Assembler {
    String(Chain),
    /// `None` until the first piece or edit tells the type.
    Collection(Option<Draft>, ShareId),
}

impl Assembler {
    pub(crate) fn new(is_string: bool, key: &Key<'_>, cache: &mut Cache) -> Self {
        match is_string {
            true => Self::String(cache.chain_begin(cache.share_of(key), 0)),
            false => Self::Collection(None, cache.share_of(key)),
        }
    }

    /// A whole string; `None` if there is no room.
    pub(super) fn of_parts(parts: &[&[u8]], key: &Key<'_>, cache: &mut Cache) -> Option<Self> {
        let mut value = Self::String(cache.chain_begin(
            cache.share_of(key),
            parts.iter().map(|part| part.len()).sum(),
        ));
        if parts.iter().all(|part| value.push(part, cache)) {
            return Some(value);
        }
        value.free(cache);
        None
    }

    /// Adds the next piece.
    pub(crate) fn push(&mut self, piece: &[u8], cache: &mut Cache) -> bool {
        match (self, ElementChanges::new(piece)) {
            (Self::String(chain), _) => cache.chain_push(chain, piece).is_ok(),
            (Self::Collection(draft, share), Some(all)) => {
                // So long a piece would go through the packed form in vain.
                let count = if piece.len() > 2 * PACKED_BYTES_MAX {
                    usize::MAX
                } else {
                    0
                };
                editor(draft, *share, all.kind, cache).is_some_and(|mut editor| {
                    editor.reserve(count).is_ok() && all.apply(&mut editor)
                })
            }
            (Self::Collection(..), None) => piece.is_empty(),
        }
    }

    /// Applies edits of the whole value to the pieces so far.
    pub(crate) fn edit(&mut self, edits: &[u8], cache: &mut Cache) -> bool {
        match (self, ElementChanges::new(edits)) {
            (Self::String(chain), _) => overwrite_chain(cache, chain, edits),
            (Self::Collection(draft, share), Some(all)) => editor(draft, *share, all.kind, cache)
                .is_some_and(|mut editor| all.apply_to_part(&mut editor)),
            // A new deadline, which the value gets when it is stored.
            (Self::Collection(..), None) => true,
        }
    }

    /// The elements so far, of which a string has none. `None` before the first piece, and after a flush.
    pub(crate) fn elements_count(&mut self, cache: &mut Cache) -> Option<usize> {
        match self {
            Self::String(_) => Some(0),
            Self::Collection(draft, _) => Some(cache.draft_editor(draft.as_mut()?)?.view().len()),
        }
    }

    pub(crate) fn free(self, cache: &mut Cache) {
        match self {
            Self::String(chain) => cache.chain_free(chain),
            Self::Collection(Some(draft), _) => cache.draft_free(draft),
            Self::Collection(None, _) => {}
        }
    }
}

fn editor<'a>(
    draft: &'a mut Option<Draft>,
    share: ShareId,
    kind: CollectionType,
    cache: &'a mut Cache,
) -> Option<Editor<'a>> {
    let draft = draft.get_or_insert_with(|| cache.draft_begin(share, kind));
    cache.draft_editor(draft)
}
