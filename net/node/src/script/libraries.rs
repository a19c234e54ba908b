//! The libraries of functions that a node has. Pure.
//!
//! In a cluster the latest change of each library wins, at all nodes alike. For other nodes:
//! ```text
//! record:  milliseconds u64 | node u64 | length u32 | name | length u32 | text, empty if it was deleted
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BufMut;
use fulmar_script::{Digest, Function};

/// The most bytes in the texts of all libraries.
pub(super) const TEXTS_BYTES_MAX: usize = 1 << 20;
/// A shorter text counts as this long.
const TEXT_BYTES_MIN: usize = 256;
/// The most deleted libraries that are remembered, so that an older record does not bring them back.
const DELETED_MAX: usize = 1_024;

/// When a library was changed, by the wall clock, and by which node. Later is greater.
pub(super) type Stamp = (u64, u64);

pub(crate) struct Library {
    pub(super) name: String,
    pub(crate) text: Box<[u8]>,
    pub(super) functions: Vec<Function>,
}

#[derive(Clone, Default)]
pub(crate) struct Libraries {
    /// `None`: deleted.
    records: BTreeMap<String, (Stamp, Option<Arc<Library>>)>,
    /// Each function's library and place there, by its name in small letters.
    functions: BTreeMap<Vec<u8>, (Arc<Library>, usize)>,
}

impl Libraries {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.records
            .values()
            .filter_map(|(_, library)| library.as_ref())
    }

    /// The last change of a library.
    pub(super) fn record(&self, name: &str) -> Option<(Stamp, Option<&Library>)> {
        (self.records.get(name)).map(|(stamp, library)| (*stamp, library.as_deref()))
    }

    pub(super) fn function(&self, name: &[u8]) -> Option<(&Arc<Library>, &Function)> {
        let found = self.functions.get(name);
        let (library, place) = found.or_else(|| self.functions.get(&name.to_ascii_lowercase()))?;
        Some((library, &library.functions[*place]))
    }

    /// The library of the function with this digest.
    pub(crate) fn library_of(&self, digest: Digest) -> Option<&Arc<Library>> {
        self.iter()
            .find(|library| library.functions.iter().any(|one| one.digest == digest))
    }

    pub(super) fn texts_bytes(&self) -> usize {
        self.iter()
            .map(|library| library.text.len().max(TEXT_BYTES_MIN))
            .sum()
    }

    /// Records a change of this node. It is later than the one that it replaces, even if the clocks disagree.
    pub(super) fn change(
        &mut self,
        name: &str,
        library: Option<Arc<Library>>,
        (unix_ms, own): Stamp,
    ) {
        let earliest = self
            .record(name)
            .map_or(0, |(stamp, _)| stamp.0.saturating_add(1));
        self.merge(name, library, (unix_ms.max(earliest), own));
    }

    pub(super) fn is_new(&self, name: &str, stamp: Stamp) -> bool {
        self.record(name).is_none_or(|(known, _)| known < stamp)
    }

    /// Takes a record unless it has a later one.
    pub(super) fn merge(&mut self, name: &str, library: Option<Arc<Library>>, stamp: Stamp) {
        if self.is_new(name, stamp) {
            self.records.insert(name.to_owned(), (stamp, library));
        }
    }

    /// To be called after changes. Returns the name of a function that two libraries have; the later one's counts.
    pub(super) fn settle(&mut self) -> Option<String> {
        let mut all: Vec<_> = self
            .records
            .iter()
            .map(|(name, record)| (name.clone(), record.clone()))
            .collect();
        all.sort_by_key(|(_, (stamp, _))| *stamp);
        let mut excess = (all.len() - self.iter().count()).saturating_sub(DELETED_MAX);
        let mut twice = None;
        self.functions.clear();
        for (name, (_, library)) in all {
            let Some(library) = library else {
                if excess > 0 {
                    excess -= 1;
                    self.records.remove(&name);
                }
                continue;
            };
            for (place, Function { name, .. }) in library.functions.iter().enumerate() {
                let entry = (Arc::clone(&library), place);
                if self
                    .functions
                    .insert(name.to_ascii_lowercase().into(), entry)
                    .is_some()
                {
                    twice = Some(name.clone());
                }
            }
        }
        twice
    }

    /// All records.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (name, ((unix_ms, node), library)) in &self.records {
            out.put_u64_le(*unix_ms);
            out.put_u64_le(*node);
            for bytes in [
                name.as_bytes(),
                library.as_ref().map_or(&[], |one| &one.text),
            ] {
                out.put_u32_le(u32::try_from(bytes.len()).expect("libraries are short"));
                out.put_slice(bytes);
            }
        }
        out
    }

    /// It is the same on nodes with the same records; `None` if there are none.
    pub(super) fn summary(&self) -> Option<String> {
        let all: Vec<_> = self
            .records
            .iter()
            .map(|(name, (stamp, _))| (name, stamp))
            .collect();
        (!all.is_empty()).then(|| Digest::of(format!("{all:?}").as_bytes()).to_string())
    }
}
