//! The servers' guard against stampedes, which tells one caller of all processes to compute a value.

use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::backoff::backoff;
use crate::client::Client;
use crate::command::Command;
use crate::commands::{milliseconds, unexpected};
use crate::error::Result;
use crate::value::Value;

/// After this time without a renewal, another caller is chosen.
const LOCK: Duration = Duration::from_secs(5);
const RENEWAL: Duration = Duration::from_millis(1_500);

/// The guard's answer.
pub(crate) enum Turn {
    /// Fresh, or stale while another caller computes.
    Value(Bytes),
    /// This caller is to compute.
    Chosen(Lock),
    /// Another caller computes, and there is no stale value.
    Wait,
}

/// The right to compute a key. If it is dropped before the value is there, the next caller is chosen at once.
pub(crate) struct Lock {
    client: Client,
    /// `None` once the value is there.
    key: Option<Bytes>,
}

impl Client {
    /// Asks once. The server must not hold the reply back, since the connection is shared.
    pub(crate) async fn ask_guard(&self, key: &Bytes) -> Result<Turn> {
        let mut command = guard(key)
            .arg("WAIT")
            .arg("0")
            .arg("LOCK")
            .integer(milliseconds(LOCK));
        let grace = self.shared.router.options.compute_grace;
        if !grace.is_zero() {
            command = command.arg("GRACE").integer(milliseconds(grace));
        }
        let (kind, request) = (command.kind(), command.into_request());
        let reply = self.shared.router.call(&request).await?;
        match &reply {
            Value::Null => Ok(Turn::Wait),
            Value::Array(parts) => match &parts[..] {
                [Value::Status(state), ..] if state == "compute" => Ok(Turn::Chosen(Lock {
                    client: self.clone(),
                    key: Some(key.clone()),
                })),
                [.., Value::Bytes(value)] => Ok(Turn::Value(value.clone())),
                _ => Err(unexpected(&reply, kind)),
            },
            _ => Err(unexpected(&reply, kind)),
        }
    }

    /// Asks until there is a value, this caller is chosen, or its patience ends.
    pub(crate) async fn wait_for_turn(&self, key: &Bytes) -> Result<Turn> {
        let options = &self.shared.router.options;
        let (end, mut rounds_count) = (Instant::now() + options.compute_wait, 0);
        loop {
            match self.ask_guard(key).await? {
                Turn::Wait if Instant::now() < end => rounds_count += 1,
                turn => return Ok(turn),
            }
            sleep(backoff(rounds_count, options).min(end - Instant::now())).await;
        }
    }

    async fn renew(&self, key: &[u8], ms: i64) {
        let request = guard(key).arg("RENEW").integer(ms).into_request();
        // At worst, another caller computes too.
        let _ = self.shared.router.call(&request).await;
    }
}

fn guard(key: &[u8]) -> Command {
    Command::idempotent_write("GUARD").key(key)
}

impl Lock {
    /// Keeps the lock while `work` runs. After a success it is left to the write that follows.
    pub(crate) async fn hold<T, E>(
        mut self,
        work: impl Future<Output = std::result::Result<T, E>>,
    ) -> std::result::Result<T, E> {
        let (client, key) = (self.client.clone(), self.key.clone().unwrap_or_default());
        // In a task of its own, since `work` may block its thread. It ends with the set.
        let mut renewals = tokio::task::JoinSet::<()>::new();
        renewals.spawn(async move {
            loop {
                sleep(RENEWAL).await;
                client.renew(&key, milliseconds(LOCK)).await;
            }
        });
        let result = work.await;
        self.key.take_if(|_| result.is_ok());
        result
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let (Some(key), Ok(runtime)) = (self.key.take(), Handle::try_current()) {
            let client = self.client.clone();
            runtime.spawn(async move { client.renew(&key, 0).await });
        }
    }
}
