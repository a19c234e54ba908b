//! Turns rules into limits for one node, and tells why they can't all be kept.
//!
//! A share is *promised* its minimum. One whose policy keeps items could not give back what it has borrowed, so it is promised its
//! maximum.

use fulmar_engine::limits::SHARES_MAX;
use fulmar_engine::{Eviction, Share};
use fulmar_shard::{Bug, share_reserve_bytes};

use crate::config::share_rule::Size;
use crate::config::share_rule::{ShareRule, shown};

/// At most so many percent of the limit are promised. The index and the buffers are common to all.
const PROMISED_PERCENT: usize = 80;
/// The shares that keep items and have no size divide what the rest leaves of so many percent.
const KEPT_PERCENT: usize = 97;
const BYTES_MAX_MIN: usize = 1 << 20;

/// What the limits depend on beside the rules.
#[derive(Clone, Copy)]
pub(crate) struct Conditions {
    pub(crate) limit: usize,
    pub(crate) eviction: Eviction,
    /// The memory that no share can have, such as the index.
    pub(crate) common_bytes: usize,
    /// The node holds no keys, so it leaves it to the others to judge the rules.
    pub(crate) is_vote_only: bool,
}

/// The best that can be made of some rules. They can be in conflict after two nodes have accepted changes at once.
pub(crate) struct Limits {
    pub(crate) shares: Vec<Share>,
    /// What was not kept.
    pub(crate) conflicts: Vec<String>,
}

impl Limits {
    /// Of two rules in conflict the earlier one wins.
    pub(crate) fn of<'r>(
        rules: impl IntoIterator<Item = &'r ShareRule>,
        conditions: Conditions,
    ) -> Self {
        let mut limits = Self {
            shares: vec![Share::named(Share::DEFAULT_NAME)],
            conflicts: Vec::new(),
        };
        for rule in rules {
            let share = limits.sized(rule, conditions);
            match limits.shares.len() {
                _ if rule.name == Share::DEFAULT_NAME => limits.shares[0] = share,
                SHARES_MAX => limits.conflicts.push(format!(
                    "there can be only {} shares beside 'default'",
                    SHARES_MAX - 1
                )),
                _ => limits.add(share, rule),
            }
        }
        limits.fit(conditions);
        if conditions.is_vote_only {
            limits.conflicts.clear();
        }
        if let [only] = &mut limits.shares[..] {
            *only = Share {
                confirmed_since: only.confirmed_since,
                ..Share::named(Share::DEFAULT_NAME)
            };
        }
        limits
    }

    /// Whether all rules are kept.
    pub(crate) fn check(self) -> Result<(), String> {
        self.conflicts.into_iter().next().map_or(Ok(()), Err)
    }

    /// A rule's share without its keys.
    fn sized(
        &mut self,
        rule: &ShareRule,
        Conditions {
            limit, eviction, ..
        }: Conditions,
    ) -> Share {
        let (mut share, name) = (
            Share {
                eviction: rule.policy,
                confirmed_since: rule.is_confirmed.then(|| rule.since.unwrap_or(0)),
                ..Share::named(&rule.name)
            },
            &rule.name,
        );
        let [min, max] = [rule.min, rule.max].map(|size| Some(size?.bytes(limit)));
        share.flash_parts = [(rule.min, 0), (rule.max, Share::WHOLE)]
            .map(|(size, default)| size.and_then(Size::part).unwrap_or(default));
        share.bytes_min = min.filter(|_| !Bug::IgnoresMinimums.is_on()).unwrap_or(0);
        share.bytes_max = max
            .or_else(|| min.filter(|&min| min > 0 && share.keeps_items(eviction)))
            .unwrap_or(usize::MAX);
        if share.bytes_min > share.bytes_max {
            self.conflicts
                .push(format!("the MIN of '{name}' is above its MAX"));
        } else if share.bytes_max < BYTES_MAX_MIN {
            self.conflicts
                .push(format!("'{name}' would have less than 1mb"));
        } else if share.bytes_max == usize::MAX && share.keeps_items(Eviction::Lru) {
            self.conflicts.push(format!(
                "'{name}' can't evict all its keys, so it needs a MIN or a MAX"
            ));
        }
        share.bytes_max = share.bytes_max.max(share.bytes_min).max(BYTES_MAX_MIN);
        share
    }

    fn add(&mut self, mut share: Share, rule: &ShareRule) {
        for prefix in &rule.prefixes {
            match self
                .shares
                .iter()
                .find(|other| other.prefixes.contains(prefix))
            {
                Some(other) => self.conflicts.push(format!(
                    "'{}' and '{}' both have the prefix '{}'",
                    other.name,
                    rule.name,
                    shown(prefix)
                )),
                None => share.prefixes.push(prefix.clone()),
            }
        }
        for database in &rule.databases {
            match self
                .shares
                .iter()
                .find(|other| other.databases.contains(database))
            {
                Some(other) => self.conflicts.push(format!(
                    "'{}' and '{}' both have database {}",
                    other.name, rule.name, database.0
                )),
                None => share.databases.push(*database),
            }
        }
        self.shares.push(share);
    }

    /// Cuts the promises to what there is, and bounds each share that keeps items.
    fn fit(
        &mut self,
        Conditions {
            limit,
            eviction,
            common_bytes,
            ..
        }: Conditions,
    ) {
        let is_unbounded =
            |share: &Share| share.keeps_items(eviction) && share.bytes_max == usize::MAX;
        let promise = |share: &Share| {
            if share.keeps_items(eviction) && !is_unbounded(share) {
                share.bytes_max
            } else {
                share.bytes_min
            }
        };
        let asked: usize = self.shares.iter().map(promise).sum();
        let promised = asked.min(limit * PROMISED_PERCENT / 100);
        if promised < asked {
            let counts_maximums = self
                .shares
                .iter()
                .any(|share| promise(share) > share.bytes_min);
            self.conflicts.push(format!(
                "the minimums add up to {}% of maxmemory, and at most {PROMISED_PERCENT}% can be promised{}",
                (asked * 100).div_ceil(limit),
                if counts_maximums { "; a share that can't evict all its keys counts with its MAX" } else { "" }
            ));
        }
        let cut = |bytes: usize| {
            usize::try_from(bytes as u128 * promised as u128 / asked as u128).unwrap_or(bytes)
        };
        let rest = (limit * KEPT_PERCENT / 100).saturating_sub(promised + common_bytes)
            / self
                .shares
                .iter()
                .filter(|share| is_unbounded(share))
                .count()
                .max(1);
        for share in self.shares.iter_mut().filter(|_| asked > 0) {
            let never_evicts = share.eviction.unwrap_or(eviction) == Eviction::Never;
            share.bytes_min = cut(if never_evicts {
                promise(share)
            } else {
                share.bytes_min
            });
            if share.keeps_items(eviction) {
                share.bytes_max = if is_unbounded(share) {
                    rest.saturating_sub(share_reserve_bytes(rest, limit))
                        .max(BYTES_MAX_MIN)
                } else {
                    cut(share.bytes_max)
                };
                share.reserve_bytes = share_reserve_bytes(share.bytes_max, limit);
            }
        }
    }
}
