//! The time from which a migration counts TTLs. Deadlines are absolute, so it must be that of the server that gets them.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use redis::FromRedisValue;

use super::Done;
use super::pipeline::{Pipeline, is_passing};

/// How far the server's clock is ahead of this machine's.
static AHEAD_MS: AtomicI64 = AtomicI64::new(0);

pub(super) fn unix_ms() -> i64 {
    let elapsed = UNIX_EPOCH.elapsed().unwrap_or_default();
    let own_ms = elapsed.as_millis().try_into().unwrap_or(i64::MAX);
    own_ms.saturating_add(AHEAD_MS.load(Relaxed))
}

/// Follows this server's clock from now on, if it tells its time.
pub(super) fn set_by(server: &mut Pipeline) -> Done {
    let asked_ms = unix_ms();
    let reply = server.call(&[b"TIME"], is_passing)?;
    if let Ok((seconds, micros)) = <(u32, u32)>::from_redis_value(reply) {
        let told_ms = 1_000 * i64::from(seconds) + i64::from(micros) / 1_000;
        // A time within the round trip shows no difference.
        let nearest_ms = told_ms.min(unix_ms()).max(asked_ms);
        AHEAD_MS.fetch_add(told_ms - nearest_ms, Relaxed);
    }
    Ok(())
}
