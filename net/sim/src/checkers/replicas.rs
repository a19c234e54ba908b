//! When the writes have stopped, all copies of a range become equal.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use fulmar_cluster::{NodeId, Range};
use fulmar_engine::{Collection, Database, Item, Time};

use super::timeline::Timeline;
use super::{Case, Excuse};
use crate::world::Process;

/// A TTL is sent as a duration, so a copy's deadline is later by the time on the way. No fault lasts this long.
const DEADLINE_GAP_MS_MAX: u64 = 30_000;

/// By database and key: the value unless its record on flash is bad, and its deadline in the time of the run.
type Content = BTreeMap<(u8, Vec<u8>), (Option<Vec<u8>>, Option<u64>)>;

/// The nodes that were read for the next comparison. While all of them save snapshots, their shards are never free at once.
#[derive(Default)]
pub(crate) struct ReadNodes(BTreeMap<NodeId, Content>);

/// Says where they still differ.
pub(crate) fn compare(
    processes: &[&Process],
    read: &mut ReadNodes,
    timeline: &Timeline,
    now: u64,
) -> Result<(), String> {
    let may_be_missing = |key: &[u8]| {
        let case = &Case::of_key(&String::from_utf8_lossy(key), 0..now);
        timeline.excuse(Excuse::Evicted, case, timeline.was_evicted_at(case, true))
    };
    let may_be_shifted = |key: &[u8]| {
        let case = &Case::of_key(&String::from_utf8_lossy(key), 0..now);
        timeline.excuse(
            Excuse::ShiftedSnapshot,
            case,
            timeline.setup.snapshot_ms.is_some() && timeline.was_clock_set(case),
        )
    };
    let mut views = Vec::new();
    for process in processes {
        if let Some(view) = process.node.cluster() {
            if let Entry::Vacant(place) = read.0.entry(view.own()) {
                place.insert(content(process).ok_or("a shard is in use")?);
            }
            views.push(view);
        }
    }
    let contents: BTreeMap<_, _> = (views.into_iter())
        .filter_map(|view| Some((view.own(), (read.0.remove(&view.own())?, view))))
        .collect();
    for (node, (content, view)) in &contents {
        for (name @ (database, key), (value, deadline)) in content {
            let is_close = |other: Option<u64>| match deadline.zip(other) {
                Some((one, other)) => {
                    one.abs_diff(other) <= DEADLINE_GAP_MS_MAX || may_be_shifted(key)
                }
                None => *deadline == other,
            };
            let copies = view.topology().copies(Range::of(key));
            let is_equal = |other| {
                contents
                    .get(&other)
                    .and_then(|(other, _)| other.get(name))
                    .map_or_else(
                        || may_be_missing(key),
                        |other| {
                            (other.0.as_ref().zip(value.as_ref())).map_or_else(
                                || timeline.setup.has_faulty_flash(),
                                |(one, other)| one == other,
                            ) && is_close(other.1)
                        },
                    )
            };
            if !copies.is_held_by(*node) || !copies.nodes().all(is_equal) {
                let shown = |(content, _): &(Content, _)| {
                    let (value, deadline) = content.get(name)?;
                    Some(format!(
                        "{:.300}... until {deadline:?}",
                        value
                            .as_deref()
                            .unwrap_or(b"a bad record")
                            .escape_ascii()
                            .to_string()
                    ))
                };
                let all: Vec<Option<String>> = contents.values().map(shown).collect();
                return Err(format!(
                    "the copies of {} in database {database} differ, or one is left over: {all:?}",
                    key.escape_ascii()
                ));
            }
        }
    }
    Ok(())
}

/// All keys of a node, including those that have expired and are not reclaimed yet.
pub(super) fn content(process: &Process) -> Option<Content> {
    let mut content = Content::new();
    let mut add = |database, item: Item<'_>| {
        let value = match item.location().filter(|_| !item.is_ready()) {
            Some(location) => process.read_flash(&location),
            None => Some(
                item.collection()
                    .map_or_else(|| item.value().to_vec(), |all| describe(&all)),
            ),
        };
        let deadline = item
            .deadline()
            .map(|at| at.0.saturating_sub(process.boot_ms));
        content.insert((database, item.key().to_vec()), (value, deadline));
    };
    for index in process.shards() {
        let mut shard = process.node.take_shard(index)?;
        let cache = shard.get().cache();
        for database in
            (0..cache.databases_count()).filter(|&number| cache.database_len(Database(number)) > 0)
        {
            let mut cursor = 0;
            while let next @ 1.. =
                cache.walk(Database(database), cursor, 10_000, Time(0), &mut |item| {
                    add(database, item);
                })
            {
                cursor = next;
            }
        }
    }
    Some(content)
}

/// The same for equal collections, whatever their form and the order of their names.
fn describe(collection: &Collection<'_>) -> Vec<u8> {
    let mut elements = Vec::new();
    collection.for_each(|one| {
        elements.push([one.name, one.value].map(|text| text.bytes().escape_ascii().to_string()));
    });
    if !collection.kind().is_list() {
        elements.sort_unstable();
    }
    format!("{:?} {elements:?}", collection.kind()).into_bytes()
}
