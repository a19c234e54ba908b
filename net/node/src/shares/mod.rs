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
mod rule;
#[cfg(test)]
mod tests;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use fulmar_cluster::NodeId;
use fulmar_engine::{Eviction, Share};

use self::file::RecordsFile;
pub(crate) use self::limits::Conditions;
use self::limits::Limits;
use self::records::{Records, Stamp};
pub use self::rule::ShareRule;
use crate::client::state::ClientState;
use crate::config::Config;
use crate::host::Host;
use crate::locks::lock;
use crate::process::Process;

/// The limits follow the common memory in steps of this fraction of the node's.
const COMMON_STEP_DIVISOR: usize = 128;

pub(crate) struct ShareRules {
    /// The lock is held until the budget has the limits, so that it gets them in order.
    records: Mutex<Records>,
    file: Option<Arc<RecordsFile>>,
    own: u64,
    common_bytes: AtomicUsize,
}

impl ShareRules {
    /// `own` is the node's id in its cluster.
    pub(crate) fn open(
        config: &Config,
        own: Option<NodeId>,
        host: &Arc<dyn Host>,
    ) -> Result<Self, String> {
        let file = RecordsFile::of(config);
        let records = file
            .as_ref()
            .map(|file| file.read(&**host))
            .transpose()?
            .unwrap_or_default();
        let rules = Self {
            records: Mutex::new(records),
            file,
            own: own.map_or(0, |own| own.0),
            common_bytes: AtomicUsize::new(0),
        };
        rules.update(host, |records, stamp| {
            match records.configure(&config.shares, stamp) {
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

    /// Changes the records and saves them, unless `change` fails. True if they differ.
    fn update(
        &self,
        host: &Arc<dyn Host>,
        change: impl FnOnce(&mut Records, Stamp) -> Result<(), String>,
    ) -> Result<bool, String> {
        let stamp = (
            u64::try_from(host.unix_time().as_millis()).unwrap_or(u64::MAX),
            self.own,
        );
        let mut records = lock(&self.records);
        let mut changed = records.clone();
        change(&mut changed, stamp)?;
        let differs = std::mem::replace(&mut *records, changed) != *records;
        if let Some(file) = self.file.as_ref().filter(|file| {
            differs && records.has_changes() || matches!(file.result(), Some(Err(_)))
        }) {
            file.save(&records, host);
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

    fn conditions(&self) -> Conditions {
        Conditions {
            limit: usize::try_from(self.memory_bytes_max).unwrap_or(usize::MAX),
            eviction: self.eviction,
            common_bytes: 0,
        }
    }
}

impl Process {
    /// Whether a rule could be kept beside the others.
    pub(crate) fn check_share(&self, rule: &ShareRule) -> Result<(), String> {
        let mut records = lock(&self.shares.records).clone();
        self.put_share(rule, &mut records, Stamp::default())
    }

    fn put_share(
        &self,
        rule: &ShareRule,
        records: &mut Records,
        stamp: Stamp,
    ) -> Result<(), String> {
        records.change(&rule.name, Some(rule.clone()), stamp);
        if records.rules().all(|rule| rule.name == Share::DEFAULT_NAME) {
            return Err("'default' has all memory until there is another share".into());
        }
        Limits::of(records.rules(), self.conditions()).check()
    }

    /// Adds or replaces a rule, if it can be kept.
    pub(crate) fn set_share(&self, rule: &ShareRule) -> Result<(), String> {
        self.change_shares(|records, stamp| self.put_share(rule, records, stamp))?;
        if self.shares.file.is_none() {
            tracing::warn!(
                "without --snapshot-dir the rule of the share {} ends with this process; add it to the configuration",
                rule.name
            );
        }
        Ok(())
    }

    /// False if there is no such rule.
    pub(crate) fn delete_share(&self, name: &[u8]) -> bool {
        let deleted = self.change_shares(|records, stamp| {
            let found = records
                .rules()
                .find(|rule| rule.name.as_bytes() == name)
                .cloned();
            found.inspect(|rule| records.change(&rule.name, None, stamp));
            Ok(())
        });
        deleted == Ok(true)
    }

    /// Takes the rules of a configuration that was read again.
    pub(crate) fn configure_shares(&self, rules: &[ShareRule]) -> Result<bool, String> {
        self.change_shares(|records, stamp| {
            records.configure(rules, stamp);
            Limits::of(records.rules(), self.conditions()).check()
        })
    }

    /// Takes the records of another node, but for those of a later release.
    pub(crate) fn merge_shares(&self, text: &[u8]) {
        let _ = self.change_shares(|records, _| records.merge(text).or(Ok(())));
    }

    fn change_shares(
        &self,
        change: impl FnOnce(&mut Records, Stamp) -> Result<(), String>,
    ) -> Result<bool, String> {
        let differs = self.shares.update(&self.host, change)?;
        if differs {
            let rules = Vec::from_iter(self.shares.all().iter().map(ToString::to_string));
            tracing::info!(rules = rules.join("; "), "the shares have changed");
            self.apply_policies();
        }
        Ok(differs)
    }

    pub(crate) fn conditions(&self) -> Conditions {
        Conditions {
            limit: self.budget.limit(),
            eviction: self.tuning.eviction(),
            common_bytes: self.shares.common_bytes.load(Relaxed),
        }
    }

    /// Takes the memory that no share can have. Under a policy that keeps items it must not come out of the minimums.
    pub(crate) fn set_common_bytes(&self, bytes: usize) {
        if bytes.abs_diff(self.shares.common_bytes.load(Relaxed))
            > self.budget.limit() / COMMON_STEP_DIVISOR
        {
            self.shares.common_bytes.store(bytes, Relaxed);
            if self.budget.keeps_items() && self.budget.shares().are_several() {
                self.apply_policies();
            }
        }
    }

    /// To be called when the rules or the conditions have changed.
    pub(crate) fn apply_policies(&self) {
        let (records, conditions) = (lock(&self.shares.records), self.conditions());
        let Limits { shares, conflicts } = Limits::of(records.rules(), conditions);
        for conflict in conflicts {
            tracing::warn!("the rules of shares can't all be kept on this node: {conflict}");
        }
        self.budget.set_policies(
            conditions.eviction,
            self.budget.shares().replaced_by(shares),
        );
    }

    /// The own policy of a share that has all keys that a client may use in its database.
    pub(crate) fn policy_of_client(&self, client: &ClientState) -> Option<Eviction> {
        let shares = self.budget.shares();
        let mut ids = client
            .user
            .key_prefixes()
            .map(|prefix| shares.of_prefix(client.database, prefix));
        let id = ids.next()??;
        shares[id]
            .eviction
            .filter(|_| ids.all(|other| other == Some(id)))
    }
}
