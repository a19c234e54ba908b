//! The rules of a node: those of its configuration, and over them the latest change of each by a command. The newest change wins, at
//! all nodes alike.
//!
//! As text, a line for each. The last kind is only on the disk, where it shows at the next start what was edited.
//! ```text
//! MILLISECONDS NODE set RULE
//! MILLISECONDS NODE deleted NAME
//! configured RULE
//! ```

use std::collections::BTreeMap;

use crate::config::share_rule::ShareRule;

/// The most deleted shares that are remembered, so that an older record does not bring them back.
const DELETED_MAX: usize = 1_000;

/// When a rule was changed, by the wall clock, and by which node. Later is greater.
pub(crate) type Stamp = (u64, u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Records {
    configured: BTreeMap<String, ShareRule>,
    /// `None`: deleted.
    changes: BTreeMap<String, (Stamp, Option<ShareRule>)>,
}

impl Records {
    /// Those that hold, by name.
    pub(crate) fn rules(&self) -> impl Iterator<Item = &ShareRule> {
        let mut all: BTreeMap<_, _> = self
            .configured
            .iter()
            .map(|(name, rule)| (name, Some(rule)))
            .collect();
        all.extend(
            self.changes
                .iter()
                .map(|(name, (_, rule))| (name, rule.as_ref())),
        );
        all.into_values().flatten()
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(crate) fn change(&mut self, name: &str, rule: Option<ShareRule>, (unix_ms, node): Stamp) {
        // Later than the record that it replaces, even if the clocks disagree.
        let earliest = self
            .changes
            .get(name)
            .map_or(0, |((ms, _), _)| ms.saturating_add(1));
        self.insert(name, (unix_ms.max(earliest), node), rule);
    }

    /// Takes the rules of the configuration. One that was edited overrides what commands have made of it. True if there is one.
    pub(crate) fn configure(&mut self, rules: &[ShareRule], stamp: Stamp) -> bool {
        let new: BTreeMap<_, _> = rules
            .iter()
            .map(|rule| (rule.name.clone(), rule.clone()))
            .collect();
        let is_edited = |name: &&String| new.get(*name) != self.configured.get(*name);
        for name in Vec::from_iter(self.changes.keys().filter(is_edited).cloned()) {
            self.change(&name, new.get(&name).cloned(), stamp);
        }
        std::mem::replace(&mut self.configured, new) != self.configured
    }

    /// Takes what is newer from a text.
    ///
    /// # Errors
    /// The number of the first line that can't be read. The others are taken all the same.
    pub(crate) fn merge(&mut self, text: &[u8]) -> Result<(), usize> {
        let mut result = Ok(());
        for (number, line) in (1..)
            .zip(String::from_utf8_lossy(text).lines())
            .filter(|(_, line)| !line.is_empty())
        {
            let merged = self.merge_line(line).ok_or(number);
            result = result.and(merged);
        }
        result
    }

    fn merge_line(&mut self, line: &str) -> Option<()> {
        if let Some(rule) = line.strip_prefix("configured ") {
            let rule: ShareRule = rule.parse().ok()?;
            self.configured.insert(rule.name.clone(), rule);
            return Some(());
        }
        let mut words = line.splitn(4, ' ');
        let stamp = (
            words.next()?.parse().ok()?,
            u64::from_str_radix(words.next()?, 16).ok()?,
        );
        match (words.next()?, words.next()?) {
            ("set", rule) => self.insert(rule.split(' ').next()?, stamp, Some(rule.parse().ok()?)),
            ("deleted", name) => self.insert(name, stamp, None),
            _ => return None,
        }
        Some(())
    }

    fn insert(&mut self, name: &str, stamp: Stamp, rule: Option<ShareRule>) {
        if self
            .changes
            .get(name)
            .is_some_and(|&(known, _)| known >= stamp)
        {
            return;
        }
        self.changes.insert(name.to_owned(), (stamp, rule));
        let deleted = self
            .changes
            .iter()
            .filter(|&(name, (_, rule))| rule.is_none() && !self.configured.contains_key(name));
        if deleted.clone().count() > DELETED_MAX
            && let Some(oldest) = deleted
                .min_by_key(|(_, (stamp, _))| stamp)
                .map(|(name, _)| name.clone())
        {
            self.changes.remove(&oldest);
        }
    }

    pub(crate) fn text_for_nodes(&self) -> String {
        let lines = self
            .changes
            .iter()
            .map(|(name, ((ms, node), rule))| match rule {
                Some(rule) => format!("{ms} {node:016x} set {rule}\n"),
                None => format!("{ms} {node:016x} deleted {name}\n"),
            });
        lines.collect()
    }

    pub(crate) fn text_for_disk(&self) -> String {
        self.configured
            .values()
            .map(|rule| format!("configured {rule}\n"))
            .chain([self.text_for_nodes()])
            .collect()
    }
}
