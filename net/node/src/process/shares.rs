//! Changes to the rules of shares, and the way of their limits to the budget.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

use fulmar_engine::{Eviction, Share, Shares};

use super::Process;
use crate::client::state::ClientState;
use crate::config::share_rule::ShareRule;
use crate::locks::lock;
use crate::shares::{Conditions, Limits, Records, Stamp};

/// The limits follow the common memory in steps of this fraction of the node's.
const COMMON_STEP_DIVISOR: usize = 128;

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
        if rule.min.or(rule.max).is_some()
            && records.rules().all(|rule| rule.name == Share::DEFAULT_NAME)
        {
            return Err("'default' has all memory until there is another share; add one before setting MIN or MAX".into());
        }
        Limits::of(records.rules(), self.conditions()).check()
    }

    /// Adds or replaces a rule, if it can be kept.
    pub(crate) fn set_share(&self, rule: &ShareRule) -> Result<(), String> {
        self.change_shares(|records, stamp| self.put_share(rule, records, stamp))?;
        if !self.shares.has_file() {
            tracing::warn!(
                "the share {} will be forgotten at a restart; add its rule to the configuration, or set --snapshot-dir",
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

    /// Takes the rules of a configuration that was read again, and its policy if that has changed.
    ///
    /// Both apply at once or not at all, since either alone could leave protected keys unprotected.
    pub(crate) fn configure_shares(
        &self,
        rules: &[ShareRule],
        eviction: Option<Eviction>,
    ) -> Result<bool, String> {
        self.change_shares(|records, stamp| {
            records.configure(rules, stamp);
            let mut conditions = self.conditions();
            conditions.eviction = eviction.unwrap_or(conditions.eviction);
            Limits::of(records.rules(), conditions).check()?;
            eviction.inspect(|&one| self.tuning.set_eviction(one));
            Ok(())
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
            self.learner.defer_shrinking();
            self.apply_policies();
        }
        Ok(differs)
    }

    pub(crate) fn conditions(&self) -> Conditions {
        Conditions {
            limit: self.budget.limit(),
            eviction: self.tuning.eviction(),
            common_bytes: self.shares.common_bytes.load(Relaxed),
            ..self.config.conditions()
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
        if self.shares.version.load(Relaxed) > 0 || records.rules().any(|rule| rule.is_confirmed) {
            self.shares.version.fetch_add(1, Release);
        }
    }

    /// The shares, if one of them has `CONFIRM replicas`.
    #[inline]
    pub(crate) fn confirmed_shares(&self) -> Option<Arc<Shares>> {
        (self.shares.version.load(Relaxed) > 0 && self.cluster.is_some())
            .then(|| self.budget.shares())
            .filter(|shares| {
                shares
                    .iter()
                    .any(|(_, share)| share.confirmed_since.is_some())
            })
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
