//! Which logins of a cluster's users are revoked. A *login* is a rule that lets somebody in: `on`, `nopass` or `#HASH`.
//!
//! A revocation outlasts all edits of its user, until a node that knows of it grants the login again. As text it looks like
//! the record of a deleted user, so that earlier releases keep it and pass it on:
//! ```text
//! MILLISECONDS NODE deleted NAME LOGIN [undone]
//! ```

use std::collections::BTreeMap;

use super::records::Stamp;

/// The most that are remembered. They matter only until a partition heals.
const LOGINS_MAX: usize = 1_000;
const UNDONE: &[u8] = b" undone";

/// By `NAME LOGIN`: its latest change, and whether that has revoked it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Logins(BTreeMap<Vec<u8>, (Stamp, bool)>);

impl Logins {
    pub(super) fn is_revoked(&self, name: &[u8], login: &[u8]) -> bool {
        (self.0.get(&key_of(name, login))).is_some_and(|&(_, is_revoked)| is_revoked)
    }

    /// Records a change by this node. It counts as later than the last one, even if the clocks disagree.
    pub(super) fn set(&mut self, name: &[u8], login: &[u8], is_revoked: bool, stamp: Stamp) {
        let key = key_of(name, login);
        let earliest = self.0.get(&key).map_or(0, |((ms, _), _)| ms + 1);
        self.0
            .insert(key, ((stamp.0.max(earliest), stamp.1), is_revoked));
    }

    /// Takes another node's change, `NAME LOGIN [undone]`; false if it is not the latest.
    pub(super) fn merge(&mut self, words: &[u8], stamp: Stamp) -> bool {
        let key = words.strip_suffix(UNDONE).unwrap_or(words);
        let is_news = self.0.get(key).is_none_or(|&(known, _)| known < stamp);
        if is_news {
            self.0.insert(key.into(), (stamp, key == words));
        }
        is_news
    }

    /// All changes, as [`merge`](Self::merge) takes them.
    pub(super) fn changes(&self) -> impl Iterator<Item = (Vec<u8>, Stamp)> {
        self.0.iter().map(|(key, &(stamp, is_revoked))| {
            let end = if is_revoked { &[] } else { UNDONE };
            ([key, end].concat(), stamp)
        })
    }

    pub(super) fn forget_oldest(&mut self) {
        if let excess @ 1.. = self.0.len().saturating_sub(LOGINS_MAX) {
            let mut stamps = Vec::from_iter(self.0.values().map(|&(stamp, _)| stamp));
            let oldest = *stamps.select_nth_unstable(excess).1;
            self.0.retain(|_, (stamp, _)| *stamp >= oldest);
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let entry_bytes = size_of::<(Vec<u8>, Stamp, bool)>();
        self.0.keys().map(|key| entry_bytes + key.len()).sum()
    }
}

fn key_of(name: &[u8], login: &[u8]) -> Vec<u8> {
    [name, b" ", login].concat()
}
