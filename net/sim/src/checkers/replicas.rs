//! When the writes have stopped, all copies of a range become equal.

use std::collections::BTreeMap;

use fulmar_cluster::Range;
use fulmar_engine::{Collection, Database, Eviction, Item, Time};

use crate::plan::Setup;
use crate::world::Process;

type Content = BTreeMap<Vec<u8>, Vec<u8>>;

/// Says where they still differ. Each node evicts by itself, so then only keys that both have are compared.
pub(crate) fn compare(processes: &[&Process<'_>], setup: &Setup) -> Result<(), String> {
    let may_evict = setup
        .full_memory
        .is_some_and(|policy| policy != Eviction::Never);
    let mut contents = BTreeMap::new();
    for process in processes {
        if let Some(view) = process.node.cluster() {
            contents.insert(
                view.own(),
                (content(process).ok_or("a shard is in use")?, view),
            );
        }
    }
    for (node, (content, view)) in &contents {
        for (key, value) in content {
            let copies = view.topology().copies(Range::of(key));
            let is_equal = |other| {
                contents
                    .get(&other)
                    .and_then(|(other, _)| other.get(key))
                    .map_or(may_evict, |other| other == value)
            };
            if !copies.is_held_by(*node) || !copies.nodes().all(is_equal) {
                let shown = |(content, _): &(Content, _)| {
                    Some(
                        content
                            .get(key)?
                            .escape_ascii()
                            .take(300)
                            .map(char::from)
                            .collect(),
                    )
                };
                let all: Vec<Option<String>> = contents.values().map(shown).collect();
                return Err(format!(
                    "the copies of {} differ, or one is left over: {all:?}",
                    key.escape_ascii()
                ));
            }
        }
    }
    Ok(())
}

/// All keys of a node, including those that have expired and are not reclaimed yet.
pub(super) fn content(process: &Process<'_>) -> Option<Content> {
    let mut content = Content::new();
    let mut add = |item: Item<'_>| {
        let value = item
            .collection()
            .map_or_else(|| item.value().to_vec(), |all| describe(&all));
        content.insert(item.key().to_vec(), value);
    };
    for index in process.shards() {
        let (mut shard, mut cursor) = (process.node.take_shard(index)?, 0);
        while let next @ 1.. =
            shard
                .get()
                .cache
                .walk(Database::FIRST, cursor, 10_000, Time(0), &mut add)
        {
            cursor = next;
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
