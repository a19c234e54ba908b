//! The figures of each share: for SHARE LIST, the metrics and the live page.

use fulmar_commands::acl::User;
use fulmar_engine::{Share, ShareStats};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::overview::rounded;
use crate::config::policy_names::maxmemory_policy;
use crate::locks::lock;
use crate::process::Process;
use crate::shares::trends::Events;

/// With fewer reads a second there is no hit ratio.
const READS_MIN: f64 = 0.01;

/// Each share with its counts on this node, which are up to a tick old. No maximum is above the node's limit.
pub(crate) fn counted(process: &Process) -> Vec<(Share, ShareStats)> {
    let shards = Vec::from_iter(process.cores.iter().map(|core| core.shard_stats().shares));
    let count = |(_, share): (_, &Share)| {
        let mut sum = ShareStats::default();
        shards
            .iter()
            .filter_map(|shard| shard.get(&share.name))
            .for_each(|more| sum.add(more));
        (
            Share {
                bytes_max: share.bytes_max.min(process.budget.limit()),
                ..share.clone()
            },
            sum,
        )
    };
    process.budget.shares().iter().map(count).collect()
}

fn policy_name(share: &Share, process: &Process) -> &'static str {
    maxmemory_policy(share.eviction.unwrap_or_else(|| process.tuning.eviction()))
}

/// The reply to SHARE LIST.
pub(crate) fn list(process: &Process) -> Value {
    let (rules, mut all) = (process.shares.all(), counted(process));
    all[1..].sort_by_key(|(share, _)| share.name.clone());
    let describe = |(share, stats): &(Share, ShareStats)| {
        let rule = rules
            .iter()
            .find(|rule| rule.name == share.name)
            .map_or_else(|| share.name.clone(), ToString::to_string);
        json!({
            "name": share.name, "rule": rule, "policy": policy_name(share, process), "min_bytes": share.bytes_min, "max_bytes": share.bytes_max,
            "bytes": stats.bytes, "keys": stats.items, "hits": stats.hits, "misses": stats.misses, "near_misses": stats.near_misses, "evictions": stats.evicted,
        })
    };
    all.iter().map(describe).collect()
}

/// A share in the overview, of one node or of several.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ShareLine {
    pub(super) name: String,
    prefixes: Vec<Vec<u8>>,
    policy: String,
    /// Its memory, its minimum, its maximum and its keys.
    sizes: [u64; 4],
    rates: Events<f64>,
}

impl ShareLine {
    /// None without rules.
    pub(super) fn all_of(process: &Process) -> Vec<Self> {
        let line = |(share, stats): (Share, ShareStats)| Self {
            policy: policy_name(&share, process).to_owned(),
            sizes: [
                stats.bytes,
                share.bytes_min as u64,
                share.bytes_max as u64,
                stats.items,
            ],
            rates: lock(&process.share_trends).rates(&share.name),
            name: share.name,
            prefixes: share.prefixes,
        };
        counted(process)
            .into_iter()
            .filter(|_| process.budget.shares().are_several())
            .map(line)
            .collect()
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.sizes =
            std::array::from_fn(|place| self.sizes[place].saturating_add(other.sizes[place]));
        self.rates = std::array::from_fn(|place| self.rates[place] + other.rates[place]);
    }

    /// `None` if the user may not see it.
    pub(super) fn show(&self, user: &User) -> Option<Value> {
        let ([bytes, min, max, keys], [hits, misses, near_misses, evictions]) =
            (self.sizes, self.rates);
        let of_reads =
            |part: f64| (hits + misses >= READS_MIN).then(|| rounded(part / (hits + misses)));
        let is_visible = user.may(&[b"SHARE", b"LIST"])
            || user.may_read(b"")
            || self.prefixes.iter().any(|prefix| user.may_read(prefix));
        is_visible.then(|| json!({
            "name": self.name, "policy": self.policy, "bytes": bytes, "min_bytes": min, "max_bytes": max, "keys": keys, "reads": rounded(hits + misses),
            "hit_ratio": of_reads(hits), "doubled_hit_ratio": of_reads(hits + near_misses.min(misses)), "evictions": rounded(evictions),
        }))
    }
}
