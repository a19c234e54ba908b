//! Lets a script that writes much wait for [room](crate::dispatch::room). It has its shards, so it does their compression itself.

use fulmar_engine::{Key, Lag, Time};
use fulmar_shard::Now;

use crate::dispatch::compression::learn;
use crate::dispatch::held_shards::HeldShards;
use crate::dispatch::room::wait_ms_max;

/// A script that writes less never waits once it has begun.
const STEP_BYTES: usize = 32 << 10;

#[derive(Default)]
pub(super) struct ScriptRoom {
    /// What it has written since it last asked.
    written_bytes: usize,
    /// Since when there has been no room. Its writes share one wait, since other clients wait behind it.
    lacking_since: Option<Time>,
}

impl ScriptRoom {
    /// Whether it may store so many bytes now, for this key or for any.
    #[inline]
    pub(super) fn admits(
        &mut self,
        key: Option<&Key<'_>>,
        bytes: usize,
        shards: &mut HeldShards<'_, '_>,
        now: Now,
    ) -> bool {
        let bytes = self.written_bytes + bytes;
        if bytes < STEP_BYTES {
            self.written_bytes = bytes;
            return true;
        }
        self.make_room(key, bytes, shards, now)
    }

    #[cold]
    fn make_room(
        &mut self,
        key: Option<&Key<'_>>,
        bytes: usize,
        shards: &mut HeldShards<'_, '_>,
        mut now: Now,
    ) -> bool {
        let (host, mut lag) = (&*shards.publisher.process.host, Lag::None);
        // The script's own time stands still.
        now.time = Time(host.boot_ms());
        shards.tokens.for_each(|shard| {
            lag = lag.max(shard.prepare_write(key, bytes, now));
            if let Some(lesson) = shard.draw_samples(now, &mut || false) {
                learn(lesson, host);
            }
        });
        self.lacking_since = (lag >= Lag::Much).then(|| self.lacking_since.unwrap_or(now.time));
        let goes_on = self
            .lacking_since
            .is_none_or(|since| now.time.0 >= since.0 + wait_ms_max(lag));
        if goes_on {
            self.written_bytes = 0;
        }
        goes_on
    }
}
