//! A small file that is replaced in the background, since that may take long.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::Host;
use crate::locks::lock;

pub(crate) struct BackgroundFile {
    path: PathBuf,
    /// What the log calls its content.
    name: &'static str,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// What is to be written next.
    content: Option<Vec<u8>>,
    is_writing: bool,
    /// Why the last write has failed.
    error: Option<String>,
}

impl BackgroundFile {
    pub(crate) fn new(path: PathBuf, name: &'static str) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self { path, name, state })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Has the file replaced. Content that is still waiting is skipped.
    pub(crate) fn save(self: &Arc<Self>, content: Vec<u8>, host: &Arc<dyn Host>) {
        let mut state = lock(&self.state);
        state.content = Some(content);
        if std::mem::replace(&mut state.is_writing, true) {
            return;
        }
        drop(state);
        let (own, files) = (Arc::clone(self), Arc::clone(host));
        if let Err(error) = host.in_background("save", Box::new(move || own.write(&*files))) {
            let mut state = lock(&self.state);
            self.note(Err(error), &mut state);
            state.is_writing = false;
        }
    }

    /// Whether all that was saved is on the disk; `None` if that is not known yet.
    pub(crate) fn result(&self) -> Option<Result<(), String>> {
        let state = lock(&self.state);
        (!state.is_writing).then(|| state.error.clone().map_or(Ok(()), Err))
    }

    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.result(), Some(Err(_)))
    }

    fn write(&self, host: &dyn Host) {
        let mut state = lock(&self.state);
        while let Some(content) = state.content.take() {
            drop(state);
            let outcome = host.replace(&self.path, &content);
            state = lock(&self.state);
            self.note(outcome, &mut state);
        }
        state.is_writing = false;
    }

    /// Logs only the first of a series of failures.
    fn note(&self, outcome: io::Result<()>, state: &mut State) {
        if let (Err(error), None) = (&outcome, &state.error) {
            let (name, path) = (self.name, self.path.display());
            tracing::error!("cannot save {name} to {path}: {error}");
        }
        state.error = outcome.err().map(|error| error.to_string());
    }
}
