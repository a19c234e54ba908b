//! Reads all keys of a server by SCAN and DUMP. Each key is whole, but they are not of one moment.

use fulmar_commands::rdb::Entry;
use redis::{FromRedisValue, Value};

use super::pipeline::{Pipeline, error_in, is_passing, is_unknown};
use super::progress::Progress;
use super::{Done, unix_ms};

/// So many values are in memory at a time.
const KEYS_PER_STEP: &[u8] = b"100";
const DATABASES_MAX: u64 = 1_024;

fn is_retried(error: &str) -> bool {
    is_passing(error) || is_unknown(error)
}

/// Sends a command that must succeed.
pub(super) fn ask<T: FromRedisValue>(server: &mut Pipeline, args: &[&[u8]]) -> Done<T> {
    let reply = server.call(args, is_retried)?;
    match error_in(&reply) {
        Some(text) => Err(server.refusal(text).into()),
        None => T::from_redis_value(reply).map_err(|_| server.node.unknown().into()),
    }
}

/// Calls `visit` with each database selected.
fn for_each_database(server: &mut Pipeline, mut visit: impl FnMut(&mut Pipeline) -> Done) -> Done {
    for database in 0..DATABASES_MAX {
        if !server.select(database)? {
            break;
        }
        visit(server)?;
    }
    Ok(())
}

/// The number of its keys; less if it does not tell.
pub(super) fn count(server: &mut Pipeline) -> Done<u64> {
    let mut sum = 0;
    for_each_database(server, |server| {
        sum += u64::from_redis_value(server.call(&[b"DBSIZE"], is_retried)?).unwrap_or(0);
        Ok(())
    })?;
    Ok(sum)
}

/// Calls `take` with each key and its payload, with some more than once.
pub(super) fn scan(
    server: &mut Pipeline,
    progress: &Progress,
    take: &mut dyn FnMut(&Entry, &[u8]) -> Done,
) -> Done {
    for_each_database(server, |server| {
        let mut cursor = b"0".to_vec();
        loop {
            let keys: Vec<Vec<u8>>;
            (cursor, keys) = ask(server, &[b"SCAN", &cursor, b"COUNT", KEYS_PER_STEP])?;
            dump(server, keys, progress, take)?;
            if cursor == b"0" {
                return Ok(());
            }
        }
    })
}

fn dump(
    server: &mut Pipeline,
    keys: Vec<Vec<u8>>,
    progress: &Progress,
    take: &mut dyn FnMut(&Entry, &[u8]) -> Done,
) -> Done {
    const NAMES: [&[u8]; 2] = [b"PTTL", b"DUMP"];
    let asked_ms = unix_ms();
    for key in &keys {
        NAMES
            .iter()
            .try_for_each(|name| server.push(&[name, key]))?;
    }
    let mut replies = server.finish()?.into_iter();
    for key in keys {
        let mut both = [(); 2].map(|()| replies.next().expect("two were sent"));
        let mut asked_ms = asked_ms;
        if both
            .iter()
            .filter_map(error_in)
            .any(|error| is_retried(&error))
        {
            both[1] = server.call(&[NAMES[1], &key], is_retried)?;
            both[0] = server.call(&[NAMES[0], &key], is_retried)?;
            asked_ms = unix_ms();
        }
        match both {
            [Value::Int(ttl @ -1..), Value::BulkString(payload)] => {
                let entry = Entry {
                    database: server.database(),
                    key,
                    deadline: (ttl >= 0).then(|| asked_ms.saturating_add(ttl)),
                };
                take(&entry, &payload)?;
            }
            _ => both
                .iter()
                .find_map(error_in)
                .into_iter()
                .for_each(|error| progress.leave_out(&key, &error)),
        }
    }
    Ok(())
}
