//! A port's role in Redis's terms, for INFO, ROLE and HELLO. Clients and proxies compare these, so they must agree.

use std::fmt::{self, Write};

use fulmar_cluster::NodeId;
use fulmar_protocol::ReplySink;
use fulmar_shard::{FollowerLag, ReplicationStats};

use super::collect::cluster_view;
use super::info::field;
use crate::client::state::ClientState;
use crate::cluster::map::endpoint::Endpoint;
use crate::cluster::map::view::ClusterView;
use crate::process::Process;
use crate::wire::form::reply_text_pair;

/// What one client is told.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShownRole {
    /// `None` if its port counts as a master.
    master: Option<Master>,
    /// Lettuce skips the line of a replica that has other fields than Redis's.
    has_short_lines: bool,
}

#[derive(Clone, Debug)]
struct Master {
    host: String,
    port: u16,
    is_up: bool,
}

/// A node that follows the ranges which this one writes to.
struct Follower<'v> {
    host: &'v str,
    port: u16,
    /// Only the primary knows it.
    lag: Option<&'v FollowerLag>,
}

impl ShownRole {
    pub(crate) fn of(client: &ClientState, process: &Process) -> Self {
        let is_like_redis = process.config.has_redis_roles;
        let master = match cluster_view(process) {
            Some(view) => Master::of(client, &view, is_like_redis),
            None => process.cluster.as_ref().map(|_| Master {
                host: "?".into(),
                port: 0,
                is_up: false,
            }),
        };
        Self {
            master,
            has_short_lines: is_like_redis || client.lib_name.starts_with(b"Lettuce"),
        }
    }

    /// As HELLO has it.
    pub(crate) fn name(&self) -> &'static str {
        if self.master.is_some() {
            "replica"
        } else {
            "master"
        }
    }

    /// Writes the fields of INFO's section on replication.
    pub(super) fn write_info(
        &self,
        view: Option<&ClusterView>,
        stats: &ReplicationStats,
        out: &mut String,
    ) -> fmt::Result {
        let offset = self.offset(view, stats);
        if let Some(Master { host, port, is_up }) = &self.master {
            field(out, "role", "slave")?;
            field(out, "master_host", host)?;
            field(out, "master_port", port)?;
            field(
                out,
                "master_link_status",
                if *is_up { "up" } else { "down" },
            )?;
            // Heartbeats come several times a second.
            field(
                out,
                "master_last_io_seconds_ago",
                if *is_up { 0 } else { -1 },
            )?;
            field(out, "master_sync_in_progress", 0)?;
            field(out, "slave_repl_offset", offset)?;
            field(out, "slave_read_only", 1)?;
            field(out, "connected_slaves", 0)?;
        } else {
            field(out, "role", "master")?;
            // Redisson waits for so many, and a write reaches only the replicas of its own range.
            field(
                out,
                "connected_slaves",
                view.map_or(0, ClusterView::shown_replicas_count),
            )?;
            for (number, follower) in Follower::all(view, stats).iter().enumerate() {
                write!(out, "slave{number}:")?;
                follower.write(offset, self.has_short_lines, out)?;
            }
        }
        field(out, "master_repl_offset", offset)?;
        view.map_or(Ok(()), |_| write_totals(stats, out))
    }

    /// ROLE.
    pub(crate) fn reply(
        &self,
        view: Option<&ClusterView>,
        stats: &ReplicationStats,
        reply: &mut dyn ReplySink,
    ) {
        let offset = self.offset(view, stats);
        if let Some(Master { host, port, is_up }) = &self.master {
            reply.array(5);
            reply_text_pair("slave", host, reply);
            reply.integer((*port).into());
            reply.bulk(if *is_up { b"connected" } else { b"connect" });
            return reply.integer(if *is_up { offset.cast_signed() } else { -1 });
        }
        // Clients read any key at these, so a spread cluster names none.
        let mut followers = Follower::all(view.filter(|view| view.topology().is_whole()), stats);
        followers.retain(Follower::is_online);
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(offset.cast_signed());
        reply.array(followers.len());
        for one in followers {
            reply.array(3);
            reply_text_pair(one.host, &one.port.to_string(), reply);
            reply.bulk(one.offset(offset).to_string().as_bytes());
        }
    }

    /// A replica's offset in the layout `whole`. Only the primary knows a lag; any other node tells its own offset.
    pub(crate) fn offset_of(
        replica: NodeId,
        view: Option<&ClusterView>,
        stats: &ReplicationStats,
    ) -> u64 {
        let lag = stats.followers.iter().find(|lag| lag.node == replica);
        (Self::default().offset(view, stats)).saturating_sub(lag.map_or(0, |lag| lag.entries))
    }

    /// It counts writes. In a cluster it begins at 1, since Lettuce reads from no replica at 0.
    fn offset(&self, view: Option<&ClusterView>, stats: &ReplicationStats) -> u64 {
        view.map_or(0, |view| {
            1 + match self.master {
                _ if view.topology().is_whole() => stats.led_writes + stats.followed_writes,
                Some(_) => stats.followed_writes,
                None => stats.led_writes,
            }
        })
    }
}

impl Master {
    /// Any node forwards writes, so its RESP port counts as a master for as long as that works.
    fn of(client: &ClientState, view: &ClusterView, is_like_redis: bool) -> Option<Self> {
        let (topology, is_at_replica) = (view.topology(), client.endpoint == Endpoint::Replica);
        let sole_primary = topology.sole_primary();
        let rank = match sole_primary {
            Some(node) => topology.rank(node),
            None => topology
                .rank(view.own())
                .filter(|_| is_at_replica)
                .and_then(|own| view.followed()[own]),
        };
        let member = rank.map_or(&view.own_view, |rank| &view.members()[rank]);
        let is_up = view.status().is_serving && (rank.is_none() || member.is_heard());
        let only_forwards = is_like_redis && sole_primary.is_some_and(|node| node != view.own());
        (is_at_replica || !client.is_cluster_client && (!is_up || only_forwards)).then(|| Self {
            host: Some(member.host())
                .filter(|host| !host.is_empty())
                .unwrap_or("?")
                .into(),
            port: match is_at_replica && sole_primary.is_none() {
                true => member.ports().of(member.listed(Endpoint::Primary)),
                false => member.ports().for_plain_clients(client.is_encrypted),
            },
            is_up,
        })
    }
}

impl<'v> Follower<'v> {
    fn all(view: Option<&'v ClusterView>, stats: &'v ReplicationStats) -> Vec<Self> {
        let Some(view) = view else {
            return Vec::new();
        };
        let replicas = view.shown_replicas();
        let members = (0..).zip(view.topology().members().iter().zip(view.members()));
        let followers = members.filter_map(|(rank, (member, shown))| {
            let lag = stats.followers.iter().find(|lag| lag.node == member.id);
            (lag.is_some() || replicas.contains(&rank)).then(|| Self {
                host: shown.host(),
                port: shown.ports().replica,
                lag,
            })
        });
        followers.collect()
    }

    fn is_online(&self) -> bool {
        self.lag
            .is_none_or(|lag| lag.is_connected && lag.incomplete == 0)
    }

    fn offset(&self, of_master: u64) -> u64 {
        of_master.saturating_sub(self.lag.map_or(0, |lag| lag.entries))
    }

    fn write(&self, master_offset: u64, is_short: bool, out: &mut String) -> fmt::Result {
        let state = if self.is_online() { "online" } else { "sync" };
        write!(out, "ip={},port={},state={state}", self.host, self.port)?;
        // Scripts may go by the places of these.
        if let Some(FollowerLag {
            ranges,
            incomplete,
            entries,
            bytes,
            ms,
            ..
        }) = self.lag.filter(|_| !is_short)
        {
            write!(out, ",ranges={ranges},incomplete={incomplete}")?;
            write!(out, ",lag_entries={entries},lag_bytes={bytes},lag_ms={ms}")?;
        }
        if let Some(lag) = self.lag {
            write!(
                out,
                ",offset={},lag={}",
                self.offset(master_offset),
                lag.ms / 1_000
            )?;
        }
        out.write_str("\r\n")
    }
}

/// A follower's lag is what would be lost now if it took over.
fn write_totals(stats: &ReplicationStats, out: &mut String) -> fmt::Result {
    let lags = || stats.followers.iter();
    let totals = [
        ("lag_entries", lags().map(|lag| lag.entries).sum()),
        ("lag_bytes", lags().map(|lag| lag.bytes).sum()),
        ("lag_ms", lags().map(|lag| lag.ms).max().unwrap_or(0)),
        ("full_syncs", stats.counts.full_syncs),
        ("divergent_keys", stats.counts.divergent_keys),
        ("refused_batches", stats.counts.refused_batches),
        ("late_ranges", stats.late_ranges),
    ];
    totals
        .iter()
        .try_for_each(|(name, count)| write!(out, "replication_{name}:{count}\r\n"))
}
