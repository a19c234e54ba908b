//! The rules of shares. The engine and the budget keep the limits that follow from them.
//!
//! ```text
//! configuration --+
//! SHARE SET, DEL -+--> records --> limits --> budget --> engines
//! other nodes ----+       +--> file, other nodes
//! ```

mod file;
mod limits;
mod records;
#[cfg(test)]
mod tests;
pub(crate) mod trends;

use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use fulmar_cluster::NodeId;
use fulmar_engine::Eviction;
use fulmar_engine::limits::SHARES_MAX;

pub(crate) use self::limits::{Conditions, Limits};
pub(crate) use self::records::{Records, Stamp};
use crate::config::Config;
use crate::config::share_rule::ShareRule;
use crate::host::{BackgroundFile, Host};
use crate::locks::lock;

pub(crate) struct ShareRules {
    /// The lock is held until the budget has the limits, so that it gets them in order.
    pub(crate) records: Mutex<Records>,
    file: Option<Arc<BackgroundFile>>,
    own: u64,
    pub(crate) common_bytes: AtomicUsize,
    /// Counts the changes since a share first had CONFIRM.
    pub(crate) version: AtomicU64,
    /// For each share, what its writes store that replicas have yet to confirm. It is counted only while these have limited room.
    pub(crate) unconfirmed_bytes: [AtomicUsize; SHARES_MAX],
}

impl ShareRules {
    /// `own` is the node's id in its cluster.
    pub(crate) fn open(
        config: &Config,
        own: Option<NodeId>,
        host: &Arc<dyn Host>,
    ) -> Result<Self, String> {
        let file = file::of(config);
        let records = file
            .as_ref()
            .map(|file| file::read(file.path(), &**host))
            .transpose()?
            .unwrap_or_default();
        // Other nodes may have changed a share since that edit.
        let edited_ms = file
            .as_ref()
            .and_then(|file| host.edited_since(config.file.as_ref()?, file.path()));
        let rules = Self {
            records: Mutex::new(records),
            file,
            own: own.map_or(0, |own| own.0),
            common_bytes: AtomicUsize::new(0),
            version: AtomicU64::new(0),
            unconfirmed_bytes: Default::default(),
        };
        rules.update(host, |records, (unix_ms, node)| {
            match records.configure(&config.shares, (edited_ms.unwrap_or(unix_ms), node)) {
                true => Limits::of(records.rules(), config.conditions())
                    .check()
                    .map_err(|reason| {
                        format!("the configured shares conflict with those of SHARE SET: {reason}")
                    }),
                false => Ok(()),
            }
        })?;
        Ok(rules)
    }

    pub(crate) const fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Those that hold.
    pub(crate) fn all(&self) -> Vec<ShareRule> {
        lock(&self.records).rules().cloned().collect()
    }

    /// The policies of all shares, if that of the node is `general`.
    pub(crate) fn policies(&self, general: Eviction) -> Vec<Eviction> {
        self.all()
            .iter()
            .filter_map(|rule| rule.policy)
            .chain([general])
            .collect()
    }

    /// Whether they could all be kept under other conditions.
    pub(crate) fn check(&self, conditions: Conditions) -> Result<(), String> {
        Limits::of(&self.all(), conditions).check()
    }

    /// The changes by commands; empty if there are none.
    pub(crate) fn text_for_nodes(&self) -> String {
        lock(&self.records).text_for_nodes()
    }

    /// Whether the last change is on the disk, if there is a directory; `None` if that is not known yet.
    pub(crate) fn saved(&self) -> Option<Result<(), String>> {
        self.file
            .as_ref()
            .map_or(Some(Ok(())), |file| file.result())
    }

    /// Writes the file anew, since it may have been deleted, or a full disk may have room again.
    pub(crate) fn save_again(&self, host: &Arc<dyn Host>) {
        let records = lock(&self.records);
        if let Some(file) = self.file.as_ref().filter(|_| records.has_changes()) {
            file.save(records.text_for_disk().into(), host);
        }
    }

    /// Changes the records and saves them, unless `change` fails. True if they differ.
    pub(crate) fn update(
        &self,
        host: &Arc<dyn Host>,
        change: impl FnOnce(&mut Records, Stamp) -> Result<(), String>,
    ) -> Result<bool, String> {
        let stamp = (host.unix_ms(), self.own);
        let mut records = lock(&self.records);
        let mut changed = records.clone();
        change(&mut changed, stamp)?;
        let differs = std::mem::replace(&mut *records, changed) != *records;
        if let Some(file) = self
            .file
            .as_ref()
            .filter(|file| differs && records.has_changes() || file.has_failed())
        {
            file.save(records.text_for_disk().into(), host);
        }
        Ok(differs)
    }
}

impl Config {
    /// Checks that the rules of its shares can all be kept.
    ///
    /// # Errors
    /// Why not.
    pub fn check_shares(&self) -> Result<(), String> {
        for (place, rule) in self.shares.iter().enumerate() {
            rule.check_replicas(self.cluster.as_ref().map(|cluster| cluster.replicas))?;
            if self.shares[..place]
                .iter()
                .any(|other| other.name == rule.name)
            {
                return Err(format!("there are two rules for '{}'", rule.name));
            } else if let Some(database) = rule
                .databases
                .iter()
                .find(|database| database.0 >= self.databases_count())
            {
                return Err(format!("there is no database {}", database.0));
            }
        }
        Limits::of(&self.shares, self.conditions()).check()
    }

    pub(crate) fn conditions(&self) -> Conditions {
        Conditions {
            limit: usize::try_from(self.memory_bytes_max).unwrap_or(usize::MAX),
            eviction: self.eviction,
            common_bytes: 0,
            is_vote_only: (self.cluster.as_ref()).is_some_and(|one| one.is_vote_only),
        }
    }
}
