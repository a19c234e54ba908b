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
/// What a function takes beside its name and description.
const FUNCTION_BYTES: usize = 256;
/// A loop can register any number of functions. So a library counts as at least this fraction of their memory.
const FUNCTIONS_DIVISOR: usize = 8;
/// The most deleted libraries that are remembered, so that an older record does not bring them back.
const DELETED_MAX: usize = 1_024;

/// When a library was changed, by the wall clock, and by which node. Later is greater.
pub(super) type Stamp = (u64, u64);

pub(crate) struct Library {
    pub(super) name: String,
    pub(crate) text: Box<[u8]>,
    pub(super) functions: Vec<Function>,
}

impl Library {
    /// Whether one of its functions has the flag `allow-oom`.
    pub(crate) fn allows_oom(&self) -> bool {
        (self.functions.iter()).any(|function| function.flags.contains(&"allow-oom"))
    }

    fn counted_bytes(&self) -> usize {
        let bytes_of = |one: &Function| {
            FUNCTION_BYTES + one.name.len() + one.description.as_ref().map_or(0, Vec::len)
        };
        let functions_bytes: usize = self.functions.iter().map(bytes_of).sum();
        (self.text.len().max(TEXT_BYTES_MIN)).max(functions_bytes / FUNCTIONS_DIVISOR)
    }

    /// What it adds to the map of all functions.
    fn entries(self: &Arc<Self>) -> impl Iterator<Item = (Vec<u8>, (Arc<Self>, usize))> {
        self.functions.iter().zip(0..).map(|(one, place)| {
            (
                one.name.to_ascii_lowercase().into(),
                (Arc::clone(self), place),
            )
        })
    }
}

#[derive(Clone, Default)]
pub(crate) struct Libraries {
    /// `None`: deleted.
    records: BTreeMap<String, (Stamp, Option<Arc<Library>>)>,
    /// Each function's library and place there, by its name in small letters.
    functions: BTreeMap<Vec<u8>, (Arc<Library>, usize)>,
    /// Two libraries have a function of the same name, since two nodes have loaded them at once.
    has_conflict: bool,
    pub(super) texts_bytes: usize,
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

    /// Adds or replaces a library without looking at the others. False, and nothing has changed, if they may be affected.
    pub(super) fn try_put(&mut self, library: &Arc<Library>, replaces: bool, stamp: Stamp) -> bool {
        let old = self
            .records
            .get(&library.name)
            .and_then(|(_, old)| old.clone());
        let texts_bytes = self.texts_bytes + library.counted_bytes()
            - old.as_ref().map_or(0, |old| old.counted_bytes());
        let added: BTreeMap<_, _> = library.entries().collect();
        let is_taken = |name| {
            self.functions
                .get::<Vec<u8>>(name)
                .is_some_and(|(owner, _)| owner.name != library.name)
        };
        if self.has_conflict
            || old.is_some() && !replaces
            || texts_bytes > TEXTS_BYTES_MAX
            || added.len() < library.functions.len()
            || added.keys().any(is_taken)
        {
            return false;
        }
        old.iter()
            .flat_map(Library::entries)
            .for_each(|(name, _)| _ = self.functions.remove(&name));
        self.functions.extend(added);
        self.texts_bytes = texts_bytes;
        self.change(&library.name, Some(Arc::clone(library)), stamp);
        true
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

    /// To be called after changes. Returns the names of functions that two libraries have; the later one's count.
    pub(super) fn settle(&mut self) -> Vec<String> {
        let mut all: Vec<_> = self
            .records
            .iter()
            .map(|(name, record)| (name.clone(), record.clone()))
            .collect();
        all.sort_by_key(|(_, (stamp, _))| *stamp);
        let mut excess = (all.len() - self.iter().count()).saturating_sub(DELETED_MAX);
        let mut twice = Vec::new();
        self.functions.clear();
        for (name, (_, library)) in all {
            let Some(library) = library else {
                if excess > 0 {
                    excess -= 1;
                    self.records.remove(&name);
                }
                continue;
            };
            for (function, (name, entry)) in library.functions.iter().zip(library.entries()) {
                if self.functions.insert(name, entry).is_some() {
                    twice.push(function.name.clone());
                }
            }
        }
        (self.has_conflict, self.texts_bytes) = (
            !twice.is_empty(),
            self.iter().map(|one| one.counted_bytes()).sum(),
        );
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
