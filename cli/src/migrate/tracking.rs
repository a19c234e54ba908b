//! A connection on which the source names the keys that change, as it does for a client-side cache.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use redis::{FromRedisValue, PushKind, Value};

use super::pipeline::{error_in, is_passing};
use super::{Done, Failure, info_field};
use crate::node::{Node, REPLY_MAX};

/// The source buffers its messages between two polls.
pub(super) const POLL_GAP: Duration = Duration::from_millis(100);
/// Beyond so many changed keys, all count as changed.
const CHANGED_MAX: usize = 10_000_000;

pub(super) struct Tracking {
    node: Node,
    /// Another one means that the source has restarted, or is another server.
    run_id: Option<String>,
    /// Another one means a failover.
    role: Option<String>,
    /// The keys that have changed. The source does not say in which database.
    pub(super) changed: HashSet<Vec<u8>>,
    /// Any key may have changed: at first, and after a flush or a swap.
    pub(super) has_all_changed: bool,
    /// All changes before this are known.
    pub(super) polled_at: Instant,
    /// SWAPDB sends no message, so it is noticed by its line in INFO.
    swaps: Option<String>,
}

impl Tracking {
    pub(super) fn begin(mut node: Node) -> Done<Self> {
        let info: String = node.query(&["INFO"], REPLY_MAX)?;
        node.query::<()>(&["HELLO", "3"], REPLY_MAX)?;
        node.query::<()>(&["CLIENT", "TRACKING", "ON", "BCAST"], REPLY_MAX)?;
        Ok(Self {
            node,
            run_id: info_field(&info, "run_id").map(str::to_owned),
            role: info_field(&info, "role").map(str::to_owned),
            changed: HashSet::new(),
            has_all_changed: true,
            polled_at: Instant::now(),
            swaps: None,
        })
    }

    /// Whether both are known to be connected to one process, in one role.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        self.run_id.is_some() && (&self.run_id, &self.role) == (&earlier.run_id, &earlier.role)
    }

    pub(super) fn poll_if_due(&mut self) -> Done {
        match self.polled_at.elapsed() >= POLL_GAP {
            true => self.poll(),
            false => Ok(()),
        }
    }

    /// Takes the messages about all writes so far.
    pub(super) fn poll(&mut self) -> Done {
        self.polled_at = Instant::now();
        // Redis sends them at the end of a turn, so some can follow the first reply.
        if info_field(&self.info("replication")?, "role") != self.role.as_deref() {
            let address = self.node.address();
            return Err(Failure::Other(format!(
                "{address} has had a failover; flush the target, and begin again"
            )));
        }
        let info = self.info("commandstats")?;
        let swaps = info_field(&info, "cmdstat_swapdb").map(str::to_owned);
        self.has_all_changed |= swaps != self.swaps;
        self.swaps = swaps;
        Ok(())
    }

    /// A section of INFO.
    pub(super) fn info(&mut self, section: &str) -> Done<String> {
        let (command, started) = (
            redis::cmd("INFO").arg(section).get_packed_command(),
            Instant::now(),
        );
        loop {
            self.node.send(&command)?;
            let reply = self.next_reply()?;
            match error_in(&reply) {
                None => {
                    return Ok(String::from_redis_value(reply).map_err(|_| self.node.unknown())?);
                }
                Some(text) if is_passing(&text) && started.elapsed() < REPLY_MAX => {
                    std::thread::sleep(POLL_GAP);
                }
                Some(text) => return Err(self.node.refused(text).into()),
            }
        }
    }

    fn next_reply(&mut self) -> Done<Value> {
        loop {
            match self.node.receive()? {
                Value::Push {
                    kind: PushKind::Invalidate,
                    mut data,
                } => match data.pop() {
                    Some(Value::Array(keys)) if self.changed.len() < CHANGED_MAX => {
                        self.changed
                            .extend(keys.into_iter().flat_map(Vec::from_redis_value));
                    }
                    _ => self.has_all_changed = true,
                },
                Value::Push { .. } => {}
                reply => return Ok(reply),
            }
        }
    }
}
