//! The servers that an import reads.

use std::collections::BTreeSet;

use redis::{FromRedisValue, Value};

use super::pipeline::{Pipeline, is_passing_or_unknown};
use super::progress::Progress;
use super::{Done, Failure, info_field, scan};

pub(super) const RESHARDED: &str = "the source cluster has had a resharding or a failover, so keys may be missing; once no slot is being moved, flush the target and begin again";

pub(super) struct Sources {
    /// Ranges of slots with the addresses of their primaries, or one server.
    owners: BTreeSet<(i64, i64, String)>,
    pub(super) is_cluster: bool,
    /// Any node of Fulmar serves all keys, so only one is read.
    pub(super) is_fulmar: bool,
    /// For a replica: whether it is connected to its primary.
    is_linked: Option<bool>,
}

impl Sources {
    pub(super) fn ask(mut first: Pipeline) -> Done<Self> {
        let info: String = scan::ask(&mut first, &[b"INFO"])?;
        let is_cluster = info_field(&info, "cluster_enabled") == Some("1")
            || info_field(&info, "cluster_layout").is_some();
        let is_fulmar = info_field(&info, "fulmar_version").is_some();
        let owners = if is_cluster && !is_fulmar {
            let ranges: Vec<Vec<Value>> = scan::ask(&mut first, &[b"CLUSTER", b"SLOTS"])?;
            let all: Option<BTreeSet<_>> = ranges
                .iter()
                .map(|range| owner_of(range, first.node.address()))
                .collect();
            all.filter(|all| !all.is_empty())
                .ok_or_else(|| first.node.unknown())?
        } else {
            [(0, 0, first.node.address().to_owned())].into()
        };
        let link = info_field(&info, "master_link_status").filter(|_| !is_cluster);
        Ok(Self {
            owners,
            is_cluster,
            is_fulmar,
            is_linked: link.map(|status| status != "down"),
        })
    }

    pub(super) fn addresses(&self) -> BTreeSet<String> {
        self.owners
            .iter()
            .map(|(.., address)| address.clone())
            .collect()
    }

    /// Checks that those from which an import began still have all keys and, if it `follows`, all writes.
    pub(super) fn confirm(&self, earlier: &Self, follows: bool, progress: &Progress) -> Done {
        let is_detached =
            !self.is_fulmar && earlier.is_linked.is_some() && self.is_linked.is_none();
        if self.owners != earlier.owners {
            Err(Failure::Other(RESHARDED.to_owned()))
        } else if (self.is_linked == Some(false) || is_detached) && follows {
            Err(Failure::Other(
                "the source is a replica that has lost its primary or was promoted, so writes may be missing"
                    .to_owned(),
            ))
        } else {
            if earlier.is_linked == Some(false) {
                let what = "the latest writes or all keys, since the source is a replica that has lost its primary";
                progress.leave_out_unnamed(what.to_owned());
            }
            Ok(())
        }
    }
}

/// Fails if a primary of a Redis Cluster is in the middle of moving a slot. A key that has moved may be in neither node's copy.
pub(super) fn refuse_open_slots(mut primary: Pipeline) -> Done {
    let reply = primary.call(&[b"CLUSTER", b"NODES"], is_passing_or_unknown)?;
    let nodes = String::from_redis_value(reply).unwrap_or_default();
    match nodes.contains("->-") || nodes.contains("-<-") {
        true => Err(Failure::Other(RESHARDED.to_owned())),
        false => Ok(()),
    }
}

/// Reads an element of the reply to CLUSTER SLOTS, from the server at `asked`.
pub(super) fn owner_of(range: &[Value], asked: &str) -> Option<(i64, i64, String)> {
    let [Value::Int(first), Value::Int(last), primary, ..] = range else {
        return None;
    };
    let [host, Value::Int(port), ..] = primary.as_sequence()? else {
        return None;
    };
    let address = match String::from_redis_value_ref(host).unwrap_or_default() {
        // A node that has never met another does not know its own address.
        host if host.is_empty() => format!("{}:{port}", asked.rsplit_once(':')?.0),
        host if host.contains(':') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    };
    Some((*first, *last, address))
}
