//! A key as the source had it at a known offset of its writes. A follower stores it when it has applied exactly the
//! writes up to there.

use fulmar_commands::rdb::Entry;
use redis::FromRedisValue;

use super::Done;
use super::doubts::Name;
use super::pipeline::{Pipeline, error_in};
use super::scan::sizes_of;
use crate::node::info_number;

pub(super) struct KeyCopy {
    pub(super) offset: u64,
    pub(super) entry: Entry,
    /// `None` if the key was missing.
    pub(super) payload: Option<Vec<u8>>,
}

/// From the reply to INFO.
pub(super) fn offset_in(info: &str) -> Option<u64> {
    info_number(info, "master_repl_offset")
}

impl KeyCopy {
    pub(super) fn missing((database, key): Name) -> Self {
        let deadline = None;
        Self {
            offset: 0,
            entry: Entry {
                database,
                key,
                deadline,
                idle_seconds: None,
            },
            payload: None,
        }
    }

    /// Each key takes a transaction of its own, since those of a cluster are in different slots.
    pub(super) fn fetch(source: &mut Pipeline, names: &[Name]) -> Done<Vec<Self>> {
        let mut copies = Vec::new();
        for names in names.chunk_by(|one, two| one.0 == two.0) {
            if let Some(text) = source.try_select(names[0].0)? {
                return Err(source.node.refused(text).into());
            }
            let sizes = sizes_of(source, names.iter().map(|(_, key)| key))?;
            for ((_, key), bytes) in names.iter().zip(sizes) {
                source.expect_reply(bytes)?;
                let commands: [&[&[u8]]; 6] = [
                    &[b"MULTI"],
                    &[b"TIME"],
                    &[b"PTTL", key],
                    &[b"DUMP", key],
                    &[b"INFO", b"replication"],
                    &[b"EXEC"],
                ];
                commands.iter().try_for_each(|args| source.push(args))?;
            }
            for ((database, key), replies) in names.iter().cloned().zip(source.finish()?.chunks(6))
            {
                if let Some(text) = replies.iter().find_map(error_in) {
                    return Err(source.node.refused(text).into());
                }
                let reply = FromRedisValue::from_redis_value_ref(&replies[5])
                    .map_err(|_| source.node.unknown())?;
                let ((seconds, micros), ttl, payload, info): ((i64, i64), i64, _, String) = reply;
                let deadline =
                    (ttl >= 0).then(|| (1_000 * seconds + micros / 1_000).saturating_add(ttl));
                copies.push(Self {
                    offset: offset_in(&info).ok_or_else(|| source.node.unknown())?,
                    entry: Entry {
                        database,
                        key,
                        deadline,
                        idle_seconds: None,
                    },
                    payload,
                });
            }
        }
        Ok(copies)
    }
}
