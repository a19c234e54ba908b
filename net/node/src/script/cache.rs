//! The texts of scripts and the libraries of functions, shared by all cores.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_protocol::CommandError;
use fulmar_script::{Digest, DigestMap, declares_all_keys};

use super::libraries::Libraries;
use super::roaming::Roaming;
use super::watchdog::Watchdog;
use crate::config::Config;
use crate::locks::lock;

/// A script's own memory is at most this fraction of the node's limit at the start, and no more than this.
const SCRIPT_DIVISOR: u64 = 4;
const SCRIPT_BYTES_MAX: u64 = 256 << 20;
/// The most bytes of cached texts. Beyond this the oldest are dropped, and clients have to send them again.
const TEXTS_BYTES_MAX: usize = 16 << 20;
/// A shorter text counts as this long, for its entries in the tables.
const TEXT_BYTES_MIN: usize = 256;

/// The scripts that a process knows.
#[derive(Default)]
pub(crate) struct Scripts {
    known: Mutex<Known>,
    /// The number of SCRIPT FLUSH commands.
    pub(super) flushes: AtomicU64,
    pub(super) libraries: Mutex<Arc<Libraries>>,
    pub(super) library_changes: AtomicU64,
    pub(crate) watchdog: Watchdog,
    pub(crate) roaming: Roaming,
    pub(super) script_bytes_max: usize,
}

#[derive(Default)]
struct Known {
    texts: DigestMap<Text>,
    /// From old to new: those that came with EVAL, which are dropped first, and those of SCRIPT LOAD.
    order: [VecDeque<Digest>; 2],
    bytes: usize,
}

/// A cached script.
#[derive(Clone)]
struct Text {
    bytes: Arc<[u8]>,
    /// It uses only the keys that it declares.
    declares_all_keys: bool,
    /// It came with SCRIPT LOAD.
    is_loaded: bool,
}

impl Text {
    fn counted_bytes(&self) -> usize {
        self.bytes.len().max(TEXT_BYTES_MIN)
    }
}

impl Scripts {
    pub(crate) fn new(config: &Config) -> Self {
        let bytes_max = SCRIPT_BYTES_MAX.min(config.memory_bytes_max / SCRIPT_DIVISOR);
        Self {
            script_bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            ..Self::default()
        }
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.known).texts.len()
    }

    /// The text of a cached script.
    pub(crate) fn text(&self, digest: &[u8]) -> Option<Arc<[u8]>> {
        let digest = Digest::parse(digest)?;
        let known = lock(&self.known);
        known.texts.get(&digest).map(|text| Arc::clone(&text.bytes))
    }

    /// Whether a script uses only the keys that it declares; `None` if it is not cached.
    pub(super) fn declares_all_keys(&self, digest: Digest) -> Option<bool> {
        let known = lock(&self.known);
        known.texts.get(&digest).map(|text| text.declares_all_keys)
    }

    pub(super) fn flush(&self) {
        *lock(&self.known) = Known::default();
        self.flushes.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn note(&self, digest: Digest, text: &[u8], is_loaded: bool) {
        // Other cores need not wait for this.
        let text = Text {
            bytes: text.into(),
            declares_all_keys: declares_all_keys(text),
            is_loaded,
        };
        // It would push out all others, and then itself.
        if text.counted_bytes() > TEXTS_BYTES_MAX {
            return;
        }
        let mut known = lock(&self.known);
        match known.texts.get(&digest).map(|other| other.is_loaded) {
            None => known.bytes += text.counted_bytes(),
            Some(false) if is_loaded => {
                let place = known.order[0].iter().rposition(|&other| other == digest);
                place.and_then(|place| known.order[0].remove(place));
            }
            Some(_) => return,
        }
        known.order[usize::from(is_loaded)].push_back(digest);
        known.texts.insert(digest, text);
        while known.bytes > TEXTS_BYTES_MAX {
            let oldest = known.order.iter_mut().find_map(VecDeque::pop_front);
            let Some(text) = oldest.and_then(|digest| known.texts.remove(&digest)) else {
                break;
            };
            known.bytes -= text.counted_bytes();
        }
    }
}

pub(super) fn no_script() -> CommandError {
    CommandError::script("NOSCRIPT No matching script. Please use EVAL.")
}
