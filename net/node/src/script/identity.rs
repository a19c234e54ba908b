//! The scripts that this core was recently asked to run. Most calls thus need neither SHA-1 nor a lock that all cores
//! share. What is kept follows from a script's text alone, so SCRIPT FLUSH does not outdate it.

use std::cell::RefCell;

use fulmar_protocol::command::{Eval, ScriptSource};
use fulmar_script::Digest;
use rustc_hash::FxHashMap;

/// Beyond this many, all are forgotten.
const COUNT_MAX: usize = 64;
/// Longer texts are not kept.
const TEXT_BYTES_MAX: usize = 4_096;

/// What is needed of a script before it runs.
#[derive(Clone, Copy)]
pub(crate) struct Identity {
    pub(crate) digest: Digest,
    /// It uses only the keys that it declares.
    pub(super) declares_all_keys: bool,
}

/// Scripts by the argument that names them: those of EVAL, and those of EVALSHA.
#[derive(Default)]
pub(super) struct Recent(RefCell<[ByArgument; 2]>);

type ByArgument = FxHashMap<Box<[u8]>, Identity>;

impl Recent {
    /// The identity of a recent script, or else the one that `find` returns.
    #[inline]
    pub(super) fn identity(
        &self,
        eval: &Eval<'_>,
        find: impl FnOnce() -> Option<Identity>,
    ) -> Option<Identity> {
        if eval.script.len() > TEXT_BYTES_MAX {
            return find();
        }
        let recent = &mut self.0.borrow_mut()[usize::from(eval.source == ScriptSource::Digest)];
        if let Some(&identity) = recent.get(eval.script) {
            return Some(identity);
        }
        let identity = find()?;
        if recent.len() == COUNT_MAX {
            recent.clear();
        }
        recent.insert(eval.script.into(), identity);
        Some(identity)
    }
}
