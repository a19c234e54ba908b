//! What PREFIXES, OVERVIEW and the live page show: collected on each node, added up, and filtered by a user's rights.

use std::cmp::Reverse;

use fulmar_commands::acl::User;
use fulmar_commands::table::find;
use fulmar_engine::{Comparison, Eviction};
use fulmar_shard::ShardStats;
use fulmar_shard::survey::{
    CURVE_POINTS, Figure, HitCurve, Prefix, TYPES, curve_factor, keep_largest,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::flash::TierLine;
use super::shares::ShareLine;
use crate::locks::lock;
use crate::process::Process;
use crate::stats::history::Point;

/// The most keys or commands in a list.
const LISTED_MAX: usize = 20;
const COMPARED: [Eviction; 2] = [Eviction::Lru, Eviction::S3Fifo];
/// With fewer sampled reads there is no curve.
const CURVE_SAMPLES_MIN: f64 = 100.0;

/// Of one node or of several. Nodes exchange it as JSON, so a later release may add fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Overview {
    #[serde(skip)]
    pub(crate) prefixes: Vec<Prefix>,
    /// The prefixes on their way: release 0.2 takes only so many figures.
    #[serde(rename = "prefixes")]
    first_figures: Vec<(Vec<u8>, [f64; Figure::Saved as usize])>,
    later_figures: Vec<Vec<f64>>,
    curve: HitCurve,
    /// Bytes, key, database and type.
    biggest: Vec<(usize, Vec<u8>, u8, String)>,
    /// Reads and writes a second, and key.
    hot: Vec<(u64, u64, Vec<u8>)>,
    /// Unix time, microseconds, command and its first key.
    slow: Vec<(i64, u64, String, Option<Vec<u8>>)>,
    history: Vec<Point>,
    latest: Point,
    limit_bytes: u64,
    keys_count: u64,
    nodes: Vec<NodeLine>,
    saved_bytes: u64,
    shares: Vec<ShareLine>,
    /// Memory and flash.
    tiers: [TierLine; 2],
    /// Of the nodes that have LRU, and of those that have S3-FIFO.
    comparisons: [[f64; 3]; 2],
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct NodeLine {
    node: String,
    requests: f32,
    used_bytes: f32,
    limit_bytes: u64,
    lag_ms: u64,
}

impl Overview {
    /// For another node.
    pub(crate) fn encode(mut self) -> Vec<u8> {
        for (glob, figures) in std::mem::take(&mut self.prefixes) {
            let (&first, later) = figures.split_first_chunk().expect("there are more figures");
            self.first_figures.push((glob, first));
            self.later_figures.push(later.to_vec());
        }
        serde_json::to_vec(&self).expect("it has only numbers and texts")
    }

    pub(crate) fn decode(text: &[u8]) -> Option<Self> {
        let mut overview: Self = serde_json::from_slice(text).ok()?;
        let mut later = std::mem::take(&mut overview.later_figures).into_iter();
        for (glob, first) in std::mem::take(&mut overview.first_figures) {
            let mut figures = first.into_iter().chain(later.next().unwrap_or_default());
            overview
                .prefixes
                .push((glob, std::array::from_fn(|_| figures.next().unwrap_or(0.0))));
        }
        Some(overview)
    }

    /// The findings of this node's shards.
    pub(crate) fn of_keys(process: &Process) -> Self {
        let mut sum = Self::default();
        for core in &process.cores {
            let findings = lock(&core.findings).clone();
            let biggest = findings
                .biggest
                .into_iter()
                .map(|one| (one.bytes, one.key, one.database.0, one.type_name.to_owned()));
            sum.add(Self {
                prefixes: findings.prefixes,
                curve: findings.curve,
                biggest: biggest.collect(),
                ..Self::default()
            });
        }
        sum
    }

    /// All of this node.
    pub(crate) fn of(process: &Process) -> Self {
        let (mut own, mut lag_ms, mut shards) = (Self::of_keys(process), 0, ShardStats::default());
        for stats in process
            .cores
            .iter()
            .map(crate::process::core_handle::CoreHandle::shard_stats)
        {
            shards.add(&stats);
            own.keys_count += stats.keys_count();
            own.saved_bytes += stats.engine.saved_bytes;
            lag_ms = stats
                .replication
                .followers
                .iter()
                .map(|one| one.ms)
                .fold(lag_ms, u64::max);
            (own.hot).extend(
                stats
                    .hot_keys
                    .into_iter()
                    .map(|one| (one.reads_per_second, one.writes_per_second, one.key.into())),
            );
        }
        for command in process.latency_monitor.lock().commands().take(LISTED_MAX) {
            let args: Vec<&[u8]> = command.args.iter().map(Vec::as_slice).collect();
            // Its arguments may have been cut off.
            let key = find(args[0])
                .filter(|spec| spec.has_one_key)
                .and_then(|_| command.args.get(1).cloned());
            own.slow.push((
                command.unix_seconds,
                command.us,
                text(args[0]).to_uppercase(),
                key,
            ));
        }
        if let Some(place) = COMPARED
            .iter()
            .position(|&one| one == process.tuning.eviction())
        {
            own.comparisons[place] = process.comparison().0;
        }
        own.shares = ShareLine::all_of(process);
        own.tiers = TierLine::both_of(process, &shards);
        let history = lock(&process.history);
        (own.history, own.latest) = (history.points.iter().copied().collect(), history.latest);
        own.limit_bytes = process.budget.limit() as u64;
        let view = process
            .cluster
            .as_ref()
            .and_then(|shared| shared.views.current());
        own.nodes.push(NodeLine {
            node: view.map_or_default(|view| view.own().to_string()),
            requests: own.latest.1[0],
            used_bytes: own.latest.1[4],
            limit_bytes: own.limit_bytes,
            lag_ms,
        });
        own.add(Self::default());
        own
    }

    pub(crate) fn add(&mut self, mut other: Self) {
        fn keep_first<T, K: Ord>(all: &mut Vec<T>, more: Vec<T>, rank: fn(&T) -> K) {
            all.extend(more);
            all.sort_by_key(|one| Reverse(rank(one)));
            all.truncate(LISTED_MAX);
        }
        self.prefixes.append(&mut other.prefixes);
        keep_largest(&mut self.prefixes);
        keep_first(&mut self.biggest, other.biggest, |one| one.0);
        keep_first(&mut self.hot, other.hot, |one| one.0.saturating_add(one.1));
        keep_first(&mut self.slow, other.slow, |one| one.0);
        let (reads, samples, misses) = other.curve;
        self.curve = (
            self.curve.0 + reads,
            self.curve.1 + samples,
            std::array::from_fn(|point| self.curve.2[point] + misses[point]),
        );
        self.history.append(&mut other.history);
        self.history.sort_by_key(|point| point.0);
        self.history
            .dedup_by(|next, sum| (next.0 == sum.0).then(|| sum.add(next)).is_some());
        self.latest.add(&other.latest);
        self.limit_bytes = self.limit_bytes.saturating_add(other.limit_bytes);
        self.keys_count = self.keys_count.saturating_add(other.keys_count);
        self.saved_bytes = self.saved_bytes.saturating_add(other.saved_bytes);
        self.comparisons
            .as_flattened_mut()
            .iter_mut()
            .zip(other.comparisons.as_flattened())
            .for_each(|(sum, more)| *sum += more);
        self.nodes.append(&mut other.nodes);
        self.tiers
            .iter_mut()
            .zip(&other.tiers)
            .for_each(|(sum, more)| sum.add(more));
        self.shares.append(&mut other.shares);
        self.shares.sort_by_key(|share| share.name.clone());
        self.shares
            .dedup_by(|next, sum| (next.name == sum.name).then(|| sum.add(next)).is_some());
    }

    /// The policy that would miss less than the present one, if any.
    fn better_eviction(&self) -> Option<Value> {
        COMPARED
            .iter()
            .zip(self.comparisons)
            .find_map(|(&present, comparison)| {
                let (better, share) = Comparison(comparison)
                    .winner()
                    .filter(|&(better, _)| better != present)?;
                Some(json!({"policy": better.name(), "fewer_misses": rounded(share)}))
            })
    }

    /// The hit ratio at each multiple of the memory; none before there are enough samples.
    pub(crate) fn curve(&self) -> impl Iterator<Item = (f64, f64)> {
        let (reads, samples, misses) = self.curve;
        let points = (0..CURVE_POINTS).filter(move |_| samples >= CURVE_SAMPLES_MIN && reads > 0.0);
        points.map(move |point| {
            (
                rounded(curve_factor(point)),
                rounded(1.0 - misses[point] / reads),
            )
        })
    }

    /// The reply to PREFIXES.
    pub(crate) fn show_keys(&self, user: &User) -> Value {
        let prefixes = self
            .prefixes
            .iter()
            .filter(|(glob, _)| may_see(user, glob))
            .map(|(glob, figures)| {
                let of = |figure: Figure| figures[figure as usize];
                let share =
                    |part: f64, whole: Figure| (of(whole) > 0.0).then(|| rounded(part / of(whole)));
                let types = TYPES
                    .iter()
                    .zip(&figures[Figure::Types as usize..])
                    .filter(|(_, count)| **count > 0.0);
                json!({
                    "prefix": text(glob),
                    "bytes": whole(of(Figure::Bytes)),
                    "saved_bytes": whole(of(Figure::Saved)),
                    "keys": whole(of(Figure::Keys)),
                    "types": types.map(|(&name, &count)| (name, whole(count))).collect::<Value>(),
                    "ttl_share": share(of(Figure::Expiring), Figure::Keys),
                    "reads": rounded(of(Figure::Reads)),
                    "writes": rounded(of(Figure::Writes)),
                    "hit_ratio": share(of(Figure::Hits), Figure::Reads),
                    "evictions": rounded(of(Figure::Evictions)),
                })
            });
        let biggest = self.biggest.iter().filter(|one| user.may_read(&one.1));
        let point = |(factor, ratio): (f64, f64)| json!({"factor": factor, "bytes": whole(factor * self.limit_bytes as f64), "hit_ratio": ratio});
        json!({
            "prefixes": prefixes.collect::<Value>(),
            "biggest": biggest.map(|(bytes, key, db, kind)| json!({"key": text(key), "db": db, "type": kind, "bytes": bytes})).collect::<Value>(),
            "curve": self.curve().map(point).collect::<Value>(),
        })
    }

    /// The reply to OVERVIEW.
    pub(crate) fn show_all(&self, user: &User) -> Value {
        let point =
            |&Point(time, [requests, hits, misses, evictions, used], [p50, p99]): &Point| {
                let hit_ratio =
                    (hits + misses > 0.0).then(|| rounded((hits / (hits + misses)).into()));
                let [requests, evictions] = [requests, evictions].map(|rate| rounded(rate.into()));
                json!({"time": time, "requests": requests, "hit_ratio": hit_ratio, "evictions": evictions, "used_bytes": whole(used.into()), "p50_us": p50, "p99_us": p99})
            };
        let hot = self.hot.iter().filter(|one| user.may_read(&one.2));
        let slow = self.slow.iter().filter(|_| user.may(&[b"SLOWLOG", b"GET"])).map(|(time, us, command, key)| {
            json!({"time": time, "us": us, "command": command, "key": key.as_deref().filter(|key| user.may_read(key)).map(text)})
        });
        let mut all = self.show_keys(user);
        all["now"] = point(&self.latest);
        all["history"] = self.history.iter().map(point).collect();
        all["hot"] = hot
            .map(|(reads, writes, key)| json!({"key": text(key), "reads": reads, "writes": writes}))
            .collect();
        all["slow"] = slow.collect();
        all["shares"] = self
            .shares
            .iter()
            .filter_map(|share| share.show(user))
            .collect();
        all["tiers"] = self
            .tiers
            .iter()
            .zip(["memory", "flash"])
            .filter(|_| self.tiers[1].exists())
            .map(|(tier, name)| tier.show(name))
            .collect();
        all["saved_bytes"] = self.saved_bytes.into();
        all["better_eviction"] = self.better_eviction().into();
        (all["limit_bytes"], all["keys"], all["nodes"]) = (
            self.limit_bytes.into(),
            self.keys_count.into(),
            json!(self.nodes),
        );
        all
    }
}

/// A pattern tells a part of its keys' names, or all. So a user must be allowed to read a key of that very name.
pub(crate) fn may_see(user: &User, glob: &[u8]) -> bool {
    let mut is_escaped = false;
    let name = glob.iter().copied().filter(|&byte| {
        is_escaped = !is_escaped && byte == b'\\';
        !is_escaped
    });
    user.may_read(&name.collect::<Vec<_>>())
}

/// Control characters, and bytes that are no UTF-8, are escaped.
pub(crate) fn text(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        chunk
            .valid()
            .chars()
            .for_each(|one| match one.is_control() {
                true => text.extend(one.escape_default()),
                false => text.push(one),
            });
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text
}

pub(super) fn rounded(number: f64) -> f64 {
    (number * 1e3).round() / 1e3
}

#[expect(clippy::cast_possible_truncation, reason = "it saturates")]
fn whole(number: f64) -> i64 {
    number.round() as i64
}
