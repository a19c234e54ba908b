//! Finds out whether a server or cluster has lost keys during a migration, which no reply tells.

use std::collections::BTreeMap;
use std::thread;

use super::info_field;
use crate::node::{Node, PONG_MAX};

/// The reply to INFO of each member, by its address; `None` if it gave none.
pub(super) struct Losses(BTreeMap<String, Option<String>>);

impl Losses {
    /// Reads the counters so far.
    pub(super) fn read(first: &mut Node) -> Self {
        let (own, login) = (first.address().to_owned(), first.login().clone());
        let addresses = first.members().unwrap_or_default().into_iter().chain([own]);
        let ask = |address: String| {
            let info = Node::connect(&address, &login)
                .and_then(|mut node| node.query(&["INFO", "all"], PONG_MAX));
            (address, info.ok())
        };
        // Members may be unreachable from here, and each then takes seconds.
        Self(thread::scope(|scope| {
            let threads: Vec<_> = addresses
                .map(|address| scope.spawn(move || ask(address)))
                .collect();
            threads
                .into_iter()
                .flat_map(|thread| thread.join())
                .collect()
        }))
    }

    /// A field by the run id of each process, since one may have two addresses. Of a command's field, that is its calls.
    fn counts(&self, name: &str) -> BTreeMap<&str, u64> {
        let infos = self.0.values().flatten();
        infos
            .filter_map(|info| {
                let count = info_field(info, name)?.split(',').next()?;
                let count = count.trim_start_matches("calls=").parse().ok()?;
                Some((info_field(info, "run_id")?, count))
            })
            .collect()
    }

    fn rise_since(&self, earlier: &Self, name: &str) -> u64 {
        let before = earlier.counts(name);
        let rise =
            |(id, count): (&str, u64)| count.saturating_sub(before.get(id).copied().unwrap_or(0));
        self.counts(name).into_iter().map(rise).sum()
    }

    /// The members' addresses, with their replies.
    pub(super) fn members(&self) -> impl Iterator<Item = (&str, &str)> {
        (self.0.iter())
            .map(|(address, info)| (address.as_str(), info.as_deref().unwrap_or_default()))
    }

    /// Whether ranges have lost all their copies meanwhile.
    pub(super) fn has_lost_ranges_since(&self, earlier: &Self) -> bool {
        self.rise_since(earlier, "cluster_lost_ranges") > 0
    }

    /// The same, or that some keys were at an absent node or beyond a partition.
    pub(super) fn lacks_ranges_since(&self, earlier: &Self) -> bool {
        self.has_lost_ranges_since(earlier)
            || self.has_any("cluster_provisional")
            || self.has_any("replication_late_ranges")
    }

    fn has_any(&self, name: &str) -> bool {
        self.counts(name).into_values().any(|count| count > 0)
    }

    pub(super) fn has_swapped_since(&self, earlier: &Self) -> bool {
        self.rise_since(earlier, "cmdstat_swapdb") > 0
    }

    /// Prints what was lost since these counters were read; false if nothing was.
    pub(super) fn report(&self, first: &mut Node) -> bool {
        let now = Self::read(first);
        let members_count = now
            .counts("cluster_members")
            .into_values()
            .max()
            .unwrap_or(1);
        if (now.counts("evicted_keys").len() as u64) < members_count {
            say!(
                "keys may have been evicted unnoticed: that check needs CLUSTER STATUS, and INFO at each node"
            );
        }
        let evicted_count = now.rise_since(self, "evicted_keys");
        if evicted_count > 0 {
            let is_fulmar = now
                .members()
                .any(|(_, info)| info_field(info, "fulmar_version").is_some());
            let name = if is_fulmar { "Fulmar" } else { first.address() };
            say!("{name} is full, and has evicted {evicted_count} keys meanwhile");
        }
        let has_failed = now.rise_since(self, "cluster_elections") > 0
            || (self.0.iter())
                .any(|(address, info)| info.is_some() && now.0.get(address) == Some(&None));
        if has_failed {
            say!("a node of Fulmar has failed meanwhile, so its last writes may be lost");
        }
        let lacked_quorum = self.has_any("cluster_provisional")
            || now.has_any("cluster_provisional")
            || now.rise_since(self, "cluster_divergences") > 0;
        if lacked_quorum {
            say!("a node of Fulmar has had no quorum, so the writes that it took may be discarded");
        }
        let is_demoted = self
            .members()
            .zip(now.members())
            .any(|((_, before), (_, after))| is_demoted(before, after));
        if is_demoted {
            say!(
                "{} has been a replica meanwhile, so its keys may have been replaced",
                first.address()
            );
        }
        evicted_count > 0 || has_failed || lacked_quorum || is_demoted
    }
}

/// Whether a Redis has become a replica between two replies to INFO. One that was promoted again keeps its former primary's id.
fn is_demoted(before: &str, after: &str) -> bool {
    let has_changed = |name| {
        info_field(before, name)
            .zip(info_field(after, name))
            .filter(|(old, new)| old != new)
    };
    info_field(before, "fulmar_version").is_none()
        && (has_changed("role").is_some()
            || has_changed("master_replid2")
                .is_some_and(|(_, id)| id.bytes().any(|digit| digit != b'0')))
}
