//! CLUSTER STATUS, and its human-readable report.

use std::fmt::Write;

use fulmar_server::FormatLevel;
use serde::Deserialize;

use crate::size::Size;

/// The fields of a node's status that are used here. Others are ignored.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Status {
    pub(super) cluster: String,
    pub(super) epoch: u64,
    pub(super) node: String,
    pub(super) provisional: bool,
    pub(super) refuses_writes: bool,
    pub(super) branch_founder: Option<String>,
    pub(super) draining: bool,
    pub(super) failing_over: bool,
    pub(super) replicas_wanted: u8,
    pub(super) members: Vec<Member>,
    pub(super) moves: Moves,
    pub(super) shortage: Shortage,
    pub(super) lost_ranges: u64,
    pub(super) lag: Vec<Lag>,
    pub(super) ready: bool,
    /// Older nodes report none of the following.
    pub(super) waiting_for: Option<String>,
    pub(super) format_level: Option<u8>,
    pub(super) layout: Option<String>,
    pub(super) sole_primary: Option<String>,
    #[serde(flatten)]
    events: Events,
    #[serde(default)]
    pub(super) detours: Vec<Detour>,
    #[serde(default)]
    unreachable: Vec<String>,
    #[serde(default)]
    pub(super) outsiders: Vec<String>,
    #[serde(default)]
    pub(super) dead: Vec<String>,
    #[serde(default)]
    pub(super) step_down: bool,
}

/// What failures have cost, as far as one node knows.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Events {
    inexact_failovers: u64,
    writes_behind: u64,
    writes_given_up: u64,
    rolled_back_ranges: u64,
    invalidated_keys: u64,
    merged_keys: u64,
    unmerged_keys: u64,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Detour {
    pub(super) node: String,
    pub(super) relay: String,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Member {
    pub(super) node: String,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) replica_port: u16,
    pub(super) zone: String,
    pub(super) weight: u16,
    /// 0 if it only votes.
    pub(super) memory_mib: Option<u32>,
    pub(super) primaries: usize,
    pub(super) replicas: usize,
    pub(super) learners: usize,
    pub(super) heard: bool,
    pub(super) ready: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Moves {
    pub(super) paused: bool,
    pub(super) limit: Option<u16>,
    pub(super) filling: usize,
    pub(super) to_fill: usize,
    pub(super) to_hand_over: usize,
    percent_filled: Option<u64>,
    seconds_left: Option<u64>,
}

impl Moves {
    /// What a line about them ends with; nothing before a copy has been filled.
    pub(super) fn estimate(&self) -> String {
        match (self.percent_filled, self.seconds_left) {
            (Some(percent), Some(seconds @ ..120)) => {
                format!("; {percent} % filled, about {seconds} s left")
            }
            (Some(percent), Some(seconds)) => format!(
                "; {percent} % filled, about {} minutes left",
                seconds.div_ceil(60)
            ),
            (Some(percent), None) => format!("; {percent} % filled"),
            (None, _) => String::new(),
        }
    }
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Shortage {
    pub(super) copies: usize,
    pub(super) zones: usize,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Lag {
    pub(super) node: String,
    pub(super) disconnected: usize,
    pub(super) incomplete: usize,
    pub(super) entries: u64,
    pub(super) bytes: u64,
    pub(super) ms: u64,
}

impl Status {
    pub(super) fn member(&self, node: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    pub(super) fn has_quorum(&self) -> bool {
        !self.provisional && !self.refuses_writes
    }

    pub(super) fn sole_primary_address(&self) -> Option<String> {
        Some(self.member(self.sole_primary.as_ref()?)?.address())
    }
}

impl Member {
    pub(super) fn address(&self) -> String {
        address(&self.host, self.port)
    }

    pub(super) fn replica_address(&self) -> String {
        address(&self.host, self.replica_port)
    }

    pub(super) fn copies_count(&self) -> u64 {
        (self.primaries + self.replicas + self.learners) as u64
    }

    pub(super) fn is_vote_only(&self) -> bool {
        self.memory_mib == Some(0)
    }

    fn state(&self) -> &'static str {
        match (self.heard, self.ready) {
            (false, _) => "silent",
            (true, false) => "filling",
            (true, true) if self.is_vote_only() => "votes",
            (true, true) => "ready",
        }
    }
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

const HEADINGS: [&str; 8] = [
    "node",
    "address",
    "zone",
    "weight",
    "primaries",
    "replicas",
    "filling",
    "state",
];

/// The human-readable report, as the node at `seen_by` sees the cluster.
pub(super) fn table(status: &Status, seen_by: &str) -> String {
    let mut rows = vec![HEADINGS.map(str::to_owned)];
    for member in &status.members {
        let is_own = member.node == status.node;
        rows.push([
            format!("{}{}", member.node, if is_own { " *" } else { "" }),
            if member.host.is_empty() {
                "unknown".into()
            } else {
                member.address()
            },
            if member.zone.is_empty() {
                "-".into()
            } else {
                member.zone.clone()
            },
            member.weight.to_string(),
            member.primaries.to_string(),
            member.replicas.to_string(),
            member.learners.to_string(),
            match is_own {
                true if status.draining => "draining",
                true if status.waiting_for.is_some() && member.ready => "waiting",
                _ => member.state(),
            }
            .to_owned(),
        ]);
    }
    let mut text = String::new();
    write_all(status, seen_by, &rows, &mut text).expect("a String takes any text");
    text
}

fn write_all(
    status: &Status,
    seen_by: &str,
    rows: &[[String; 8]],
    out: &mut String,
) -> std::fmt::Result {
    let standing = match (&status.branch_founder, status.provisional) {
        (Some(founder), _) => format!("provisional: no quorum, as {founder} says"),
        (None, true) => "provisional: no quorum".to_owned(),
        (None, false) => "decided".to_owned(),
    };
    writeln!(
        out,
        "cluster {}, epoch {}, {standing}; seen by {seen_by} (*)\n",
        status.cluster, status.epoch
    )?;
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..HEADINGS.len()).map(width).collect();
    for row in rows {
        let mut line = String::new();
        for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
            if (3..7).contains(&column) {
                write!(line, "{cell:>width$}  ")?;
            } else {
                write!(line, "{cell:<width$}  ")?;
            }
        }
        writeln!(out, "{}", line.trim_end())?;
    }
    writeln!(out, "\nmoves:    {}", moves(&status.moves))?;
    let Shortage { copies, zones } = status.shortage;
    writeln!(
        out,
        "shortage: {copies} ranges have less than {} copies, {zones} have two in one zone",
        u16::from(status.replicas_wanted) + 1
    )?;
    writeln!(
        out,
        "lost:     {} ranges, in failovers decided by this node",
        status.lost_ranges
    )?;
    write_events(&status.events, out)?;
    if let Some(level) = status
        .format_level
        .filter(|&level| level < FormatLevel::NEWEST.number())
    {
        writeln!(
            out,
            "format:   level {level}, until all members offer a higher one"
        )?;
    }
    if let Some(text) = &status.waiting_for {
        writeln!(out, "state:    {text}")?;
    }
    for Detour { node, relay } in &status.detours {
        writeln!(
            out,
            "detour:   {node} does not answer this node, which reaches it by way of {relay}"
        )?;
    }
    for node in &status.unreachable {
        writeln!(
            out,
            "broken:   no connection to {node} opens; check certificates and firewalls"
        )?;
    }
    for node in &status.outsiders {
        writeln!(out, "outside:  {node} is running, but is not a member")?;
    }
    for lag in &status.lag {
        let state = match (lag.disconnected, lag.incomplete) {
            (0, 0) => String::new(),
            (0, count) => format!(", {count} ranges incomplete"),
            (count, _) => format!(", {count} connections not open"),
        };
        writeln!(
            out,
            "lag:      {} is {} writes, {} and {} ms behind this node{state}",
            lag.node,
            lag.entries,
            Size(lag.bytes),
            lag.ms
        )?;
    }
    match (status.layout.as_deref(), &status.sole_primary) {
        (_, Some(primary)) => writeln!(
            out,
            "layout:   whole: {primary} is the primary of all keys; nodes without ranges stand by"
        )?,
        (Some("whole"), None) => writeln!(out, "layout:   spread, changing to whole")?,
        (Some(name), None) => writeln!(out, "layout:   {name}")?,
        (None, None) => {}
    }
    Ok(())
}

fn write_events(events: &Events, out: &mut String) -> std::fmt::Result {
    let lines = [
        (
            events.writes_behind,
            "behind:   failovers promoted copies on this node that lacked at least {} writes",
        ),
        (
            events.inexact_failovers,
            "inexact:  this node took over {} times before it had caught up, and may have parts of transactions",
        ),
        (
            events.writes_given_up,
            "given up: {} writes that this node had confirmed",
        ),
        (
            events.invalidated_keys,
            "dropped:  {} cached values that discarded writes had deleted or replaced",
        ),
        (
            events.rolled_back_ranges,
            "older:    {} ranges on this node were restored from older or incomplete copies",
        ),
        (
            events.merged_keys,
            "merged:   {} keys that returning nodes have brought back",
        ),
        (
            events.unmerged_keys,
            "unmerged: {} keys that this node could not bring back; see its log",
        ),
    ];
    let mut lines = lines.into_iter().filter(|&(count, _)| count > 0);
    lines.try_for_each(|(count, text)| writeln!(out, "{}", text.replace("{}", &count.to_string())))
}

/// One line about moves.
pub(super) fn moves(moves: &Moves) -> String {
    let mut text = if moves.to_fill == 0 && moves.to_hand_over == 0 && moves.filling == 0 {
        "none".to_owned()
    } else {
        format!(
            "{} copies to fill ({} are being filled), {} primary roles to hand over",
            moves.to_fill, moves.filling, moves.to_hand_over
        )
    };
    text.push_str(&moves.estimate());
    if moves.paused {
        text.push_str("; paused");
    }
    if let Some(limit) = moves.limit {
        text.push_str(&format!("; {limit} copies per node at a time"));
    }
    text
}

#[cfg(test)]
pub(super) mod tests {
    use super::{Member, Moves, Shortage, Status, table};

    pub(in crate::cluster) fn member(node: &str, port: u16) -> Member {
        Member {
            node: node.into(),
            host: "10.0.0.1".into(),
            port,
            replica_port: port + 1,
            zone: String::new(),
            weight: 1,
            memory_mib: None,
            primaries: 1_024,
            replicas: 1_024,
            learners: 0,
            heard: true,
            ready: true,
        }
    }

    fn status() -> Status {
        Status {
            cluster: "c1".into(),
            epoch: 9,
            node: "a".into(),
            provisional: false,
            branch_founder: None,
            draining: false,
            failing_over: false,
            step_down: false,
            replicas_wanted: 1,
            layout: None,
            sole_primary: None,
            events: super::Events::default(),
            refuses_writes: false,
            members: vec![member("a", 7_000), member("b", 7_010)],
            moves: Moves {
                paused: false,
                limit: None,
                filling: 0,
                to_fill: 0,
                to_hand_over: 0,
                percent_filled: None,
                seconds_left: None,
            },
            shortage: Shortage {
                copies: 0,
                zones: 0,
            },
            lost_ranges: 0,
            ready: true,
            waiting_for: None,
            format_level: None,
            lag: Vec::new(),
            detours: Vec::new(),
            unreachable: Vec::new(),
            outsiders: Vec::new(),
            dead: Vec::new(),
        }
    }

    #[test]
    fn people_see_who_is_there_and_what_moves() {
        let mut status = status();
        let text = table(&status, "10.0.0.1:7000");
        assert!(
            text.starts_with("cluster c1, epoch 9, decided; seen by 10.0.0.1:7000 (*)\n\nnode ")
        );
        assert!(text.contains(
            "\na *   10.0.0.1:7000  -          1       1024      1024        0  ready\n"
        ));
        assert!(text.contains("\nmoves:    none\n"));
        status.members[1].heard = false;
        status.moves.to_fill = 5;
        status.moves.paused = true;
        status.branch_founder = Some("a".into());
        let text = table(&status, "x");
        assert!(text.contains("provisional: no quorum, as a says"));
        assert!(text.contains("silent"));
        assert!(text.contains("5 copies to fill (0 are being filled), 0 primary roles"));
        assert!(text.contains("; paused"));
    }

    #[test]
    fn addresses_can_be_pasted() {
        let mut one = member("a", 7_000);
        assert_eq!(one.address(), "10.0.0.1:7000");
        one.host = "::1".into();
        assert_eq!(one.replica_address(), "[::1]:7001");
    }
}
