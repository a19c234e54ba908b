//! Reads all keys of a server by SCAN and DUMP. Each key is whole, but they are not of one moment.

use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fulmar_commands::rdb::{self, Entry};
use redis::{FromRedisValue, Value};

use super::loader::Loader;
use super::losses::Losses;
use super::pipeline::{Pipeline, error_in, is_passing_or_unknown};
use super::progress::{ONLY_FLAGS, Progress};
use super::{Done, Failure, info_field, unix_ms};

/// So many values are in memory at a time,
pub(super) const KEYS_PER_STEP: usize = 100;
/// or fewer if they take more than this.
const PIECE_BYTES: usize = 16 << 20;
const DATABASES_MAX: u64 = 1_024;
/// DUMP of a key of this size may delay its server, and takes much of its memory.
pub(super) const LARGE_BYTES: usize = 1 << 20;
/// Bounds on the scans of a changing cluster, and on the wait between two if no copy becomes complete.
const SCANS_MAX: usize = 10;
const SETTLING_SECONDS_MAX: usize = 60;
/// Idle times may take this long, and a microsecond for each key. Only steps that are slower than [`IDLE_STEP_MAX`] count.
const IDLE_TIMES_MAX: Duration = Duration::from_secs(10);
const IDLE_STEP_MAX: Duration = Duration::from_millis(100);

/// Sends a command that must succeed.
pub(super) fn ask<T: FromRedisValue>(server: &mut Pipeline, args: &[&[u8]]) -> Done<T> {
    let reply = server.call(args, is_passing_or_unknown)?;
    match error_in(&reply) {
        Some(text) => Err(server.node.refused(text).into()),
        None => T::from_redis_value(reply).map_err(|_| server.node.unknown().into()),
    }
}

/// Calls `visit` with each database selected. Returns the first one that may have keys but is refused, and why.
fn for_each_database(
    server: &mut Pipeline,
    mut visit: impl FnMut(&mut Pipeline) -> Done,
) -> Done<Option<(u64, String)>> {
    for database in 0..DATABASES_MAX {
        match server.try_select(database)? {
            None => visit(server)?,
            Some(error) if error.contains("out of range") || error.contains("cluster mode") => {
                return Ok(None);
            }
            Some(error) => return Ok(next_with_keys(server, database)?.map(|next| (next, error))),
        }
    }
    let reason = format!("only {DATABASES_MAX} databases are read");
    Ok(next_with_keys(server, DATABASES_MAX)?.map(|next| (next, reason)))
}

/// The first database from `first` on that has keys; `first` if the server does not tell.
fn next_with_keys(server: &mut Pipeline, first: u64) -> Done<Option<u64>> {
    let reply = server.call(&[b"INFO", b"keyspace"], is_passing_or_unknown)?;
    let Ok(info) = String::from_redis_value(reply) else {
        return Ok(Some(first));
    };
    // A node of Fulmar lists only its own keys.
    let others = Losses::read(&mut server.node);
    let infos = others.members().map(|(_, info)| info).chain([&*info]);
    Ok(infos
        .flat_map(databases_in)
        .filter(|&one| one >= first)
        .min())
}

/// The databases with keys, from the reply to INFO.
pub(super) fn databases_in(info: &str) -> impl Iterator<Item = u64> {
    (info.lines()).filter_map(|line| line.strip_prefix("db")?.split_once(':')?.0.parse().ok())
}

/// Copies all keys and libraries once.
pub(super) fn copy(mut source: Pipeline, mut loader: Loader<'_>, progress: &Progress) -> Done {
    copy_libraries(&mut source, &mut loader, progress)?;
    refuse_swaps(&mut source, |source| {
        list(source, progress, |source, keys| {
            let sizes = sizes_of(source, &keys)?;
            pieces(&keys, &sizes).try_for_each(|(keys, sizes)| {
                loader.load_payloads(&dump(source, keys, sizes, progress)?)
            })
        })
    })
}

/// Fails if databases are swapped while `read` goes through them.
pub(super) fn refuse_swaps(
    server: &mut Pipeline,
    read: impl FnOnce(&mut Pipeline) -> Done,
) -> Done {
    let before = Losses::read(&mut server.node);
    read(server)?;
    match Losses::read(&mut server.node).has_swapped_since(&before) {
        true => Err(Failure::Other(
            "the source has run SWAPDB meanwhile, so keys may be missing or in the wrong database; begin again".to_owned(),
        )),
        false => Ok(()),
    }
}

pub(super) fn copy_libraries(
    source: &mut Pipeline,
    loader: &mut Loader<'_>,
    progress: &Progress,
) -> Done {
    match source.call(&[b"FUNCTION", b"DUMP"], is_passing_or_unknown)? {
        Value::BulkString(payload) => {
            loader.unload_libraries()?;
            loader.load(|take| rdb::read_libraries(&payload, take))
        }
        reply => {
            // Redis 6 has no functions.
            if let Some(error) = error_in(&reply).filter(|error| !error.contains("unknown command"))
            {
                progress.leave_out(b"any function libraries", &error);
            }
            Ok(())
        }
    }
}

/// The number of its keys; less if it does not tell.
pub(super) fn count(server: &mut Pipeline) -> Done<u64> {
    let mut sum = 0;
    for_each_database(server, |server| {
        sum +=
            u64::from_redis_value(server.call(&[b"DBSIZE"], is_passing_or_unknown)?).unwrap_or(0);
        Ok(())
    })?;
    Ok(sum)
}

/// Calls `take` with all keys, some at a time, while their database is selected. A key may come more than once.
///
/// In a cluster of Fulmar, SCAN misses keys whose ranges move. So it is repeated until none have.
pub(super) fn list(
    server: &mut Pipeline,
    progress: &Progress,
    mut take: impl FnMut(&mut Pipeline, Vec<Vec<u8>>) -> Done,
) -> Done {
    let mut epoch = epoch_of(server)?;
    let before = epoch.is_some().then(|| Losses::read(&mut server.node));
    let mut has_changed = |server: &mut Pipeline| -> Done<bool> {
        Ok(std::mem::replace(&mut epoch, epoch_of(server)?) != epoch)
    };
    for scan in 0..SCANS_MAX {
        list_once(server, progress, &mut take)?;
        if !has_changed(server)? {
            if before
                .is_some_and(|before| Losses::read(&mut server.node).lacks_ranges_since(&before))
            {
                progress.leave_out_unnamed("the keys of ranges whose nodes have failed".to_owned());
            }
            if let Some(info) = info_of_restricted_user(server)?
                && (scan > 0 || info_field(&info, "cluster_provisional") == Some("1"))
            {
                let what = "the keys of any nodes that have failed meanwhile; to rule that out, the user needs INFO";
                progress.leave_out_unnamed(what.to_owned());
            }
            return Ok(());
        }
        let (mut waited_seconds, mut fewest) = (0, u64::MAX);
        while waited_seconds < SETTLING_SECONDS_MAX {
            sleep(Duration::from_secs(1));
            let left = copies_to_fill(server)?;
            if !has_changed(server)? && left == 0 {
                break;
            }
            (waited_seconds, fewest) = if left < fewest {
                (0, left)
            } else {
                (waited_seconds + 1, fewest)
            };
        }
    }
    Err(Failure::Other(
        "the cluster keeps moving keys; try again when it has settled".to_owned(),
    ))
}

/// 0 if none is being filled, or the server does not tell.
fn copies_to_fill(server: &mut Pipeline) -> Done<u64> {
    let reply = server.call(&[b"CLUSTER", b"STATUS"], is_passing_or_unknown)?;
    let status: serde_json::Value =
        serde_json::from_str(&String::from_redis_value(reply).unwrap_or_default())
            .unwrap_or_default();
    let [filling, waiting] =
        ["filling", "to_fill"].map(|name| status["moves"][name].as_u64().unwrap_or(0));
    Ok(if filling == 0 { 0 } else { filling + waiting })
}

fn epoch_of(server: &mut Pipeline) -> Done<Option<String>> {
    let (info, name) = match info_of_restricted_user(server)? {
        Some(info) => (info, "cluster_current_epoch"),
        None => (server.info("cluster")?, "cluster_epoch"),
    };
    Ok(info_field(&info, name).map(str::to_owned))
}

/// The reply to CLUSTER INFO, if INFO is refused. That is in `@dangerous`, which many users lack.
fn info_of_restricted_user(server: &mut Pipeline) -> Done<Option<String>> {
    if !server.info("server")?.is_empty() {
        return Ok(None);
    }
    let reply = server.call(&[b"CLUSTER", b"INFO"], is_passing_or_unknown)?;
    Ok(String::from_redis_value(reply).ok())
}

fn list_once(
    server: &mut Pipeline,
    progress: &Progress,
    mut take: impl FnMut(&mut Pipeline, Vec<Vec<u8>>) -> Done,
) -> Done {
    let count = KEYS_PER_STEP.to_string();
    let refused = for_each_database(server, |server| {
        let mut cursor = b"0".to_vec();
        loop {
            let keys: Vec<Vec<u8>>;
            (cursor, keys) = ask(server, &[b"SCAN", &cursor, b"COUNT", count.as_bytes()])?;
            take(server, keys)?;
            if cursor == b"0" {
                return Ok(());
            }
        }
    })?;
    if let Some((database, error)) = refused {
        leave_out_databases(database, &error, progress);
    }
    Ok(())
}

pub(super) fn leave_out_databases(first: u64, reason: &str, progress: &Progress) {
    progress.leave_out(format!("database {first} and higher").as_bytes(), reason);
}

/// The memory that each of the keys takes; 0 if the server does not tell.
pub(super) fn sizes_of<'k>(
    server: &mut Pipeline,
    keys: impl IntoIterator<Item = &'k Vec<u8>>,
) -> Done<Vec<usize>> {
    (keys.into_iter()).try_for_each(|key| server.push(&[b"MEMORY", b"USAGE", key]))?;
    let size = |reply| usize::from_redis_value(reply).unwrap_or(0);
    Ok(server.finish()?.into_iter().map(size).collect())
}

/// The keys' idle times in seconds, as far as the server tells them. A Fulmar without room for its age table takes very long for that.
fn idle_times(
    server: &mut Pipeline,
    keys: &[Vec<u8>],
    progress: &Progress,
) -> Done<Vec<Option<u64>>> {
    let Some(spent) = server.spent_on_idle_times else {
        return Ok(vec![None; keys.len()]);
    };
    let started = Instant::now();
    keys.iter()
        .try_for_each(|key| server.push(&[b"OBJECT", b"IDLETIME", key]))?;
    let replies = server.finish()?;
    let allowed = IDLE_TIMES_MAX + Duration::from_micros(progress.total_count.load(Relaxed));
    server.spent_on_idle_times = Some(spent + started.elapsed().saturating_sub(IDLE_STEP_MAX))
        .filter(|&spent| spent < allowed);
    if server.spent_on_idle_times.is_none() {
        say!(
            "the server takes too long to tell idle times, so the other keys are copied without them"
        );
    }
    Ok(replies
        .into_iter()
        .map(|reply| u64::from_redis_value(reply).ok())
        .collect())
}

/// Divides keys with their sizes into pieces whose values may be in memory together.
pub(super) fn pieces<'k>(
    mut keys: &'k [Vec<u8>],
    mut sizes: &'k [usize],
) -> impl Iterator<Item = (&'k [Vec<u8>], &'k [usize])> {
    std::iter::from_fn(move || {
        let mut sum = 0;
        let fitting = sizes.iter().take_while(|&bytes| {
            sum += bytes;
            sum <= PIECE_BYTES
        });
        let count = fitting.count().max(1);
        keys.split_off(..count).zip(sizes.split_off(..count))
    })
}

/// Those of the keys that exist, with their payloads. Large ones are read one by one.
pub(super) fn dump(
    server: &mut Pipeline,
    keys: &[Vec<u8>],
    sizes: &[usize],
    progress: &Progress,
) -> Done<Vec<(Entry, Vec<u8>)>> {
    // Before DUMP, which may count as a use.
    let idle_times = idle_times(server, keys, progress)?;
    let are_apart = Vec::from_iter(
        sizes
            .iter()
            .map(|&bytes| bytes >= LARGE_BYTES && server.is_fulmar),
    );
    let mut asked = Vec::new();
    for ((key, &bytes), _) in (keys.iter().zip(sizes))
        .zip(&are_apart)
        .filter(|(_, is_apart)| !**is_apart)
    {
        server.expect_reply(bytes)?;
        asked.push(unix_ms());
        server.push(&[b"PTTL", key])?;
        server.push(&[b"DUMP", key])?;
    }
    let (mut replies, mut values) = (server.finish()?.into_iter(), Vec::new());
    let mut next_replies = (asked.into_iter()).map(|asked_ms| {
        (
            [(); 2].map(|()| replies.next().expect("two were sent")),
            asked_ms,
        )
    });
    for ((key, idle_seconds), is_apart) in keys.iter().zip(idle_times).zip(are_apart) {
        let is_retried = |error: String| {
            is_passing_or_unknown(&error) || server.may_forward() && error.starts_with("OOM ")
        };
        let batched = (!is_apart)
            .then(|| next_replies.next())
            .flatten()
            .filter(|(both, _)| !both.iter().filter_map(error_in).any(is_retried));
        let (both, asked_ms) = match batched {
            Some(dumped) => dumped,
            None => server.dump_large(key)?,
        };
        match both {
            [Value::Int(ttl @ -1..), Value::BulkString(payload)] => {
                let entry = Entry {
                    database: server.database(),
                    key: key.clone(),
                    deadline: (ttl >= 0).then(|| asked_ms.saturating_add(ttl)),
                    idle_seconds,
                };
                values.push((entry, payload));
            }
            _ => both
                .iter()
                .find_map(error_in)
                .into_iter()
                .for_each(|error| progress.leave_out(key, &error)),
        }
    }
    if server.is_fulmar && server.database() == 0 {
        report_flags(server, &values, progress)?;
    }
    Ok(values)
}

/// A payload has no room for memcached's flags.
fn report_flags(server: &mut Pipeline, values: &[(Entry, Vec<u8>)], progress: &Progress) -> Done {
    let strings = values.iter().filter(|(_, payload)| rdb::is_string(payload));
    let keys: Vec<_> = strings.map(|(entry, _)| &entry.key).collect();
    (keys.iter()).try_for_each(|key| server.push(&[b"MCGET", key, b"mg", b"f u"]))?;
    for (key, reply) in keys.into_iter().zip(server.finish()?) {
        if String::from_redis_value(reply)
            .is_ok_and(|line| line.starts_with("HD f") && !line.starts_with("HD f0"))
        {
            progress.leave_out(key, ONLY_FLAGS);
        }
    }
    Ok(())
}
