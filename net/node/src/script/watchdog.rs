//! The limits on a script's running time, and SCRIPT KILL.
//!
//! Only scripts that outlast their first time slice are registered here, so short ones share nothing.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};

use fulmar_protocol::CommandError;

use crate::locks::lock;

const BUSY_MS: u32 = 5_000;
const SCRIPT_MS_MAX: u32 = 30_000;

pub(crate) const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";

/// The long scripts of all cores.
pub(crate) struct Watchdog {
    /// `busy-reply-threshold`; 0: never.
    pub(crate) busy_ms: AtomicU32,
    /// `script-time-limit`; 0: none.
    pub(crate) ms_max: AtomicU32,
    /// A failover waits for a shard.
    pub(crate) is_failover_waiting: AtomicBool,
    running: Mutex<Vec<Weak<KillSwitch>>>,
}

impl Default for Watchdog {
    fn default() -> Self {
        Self {
            busy_ms: AtomicU32::new(BUSY_MS),
            ms_max: AtomicU32::new(SCRIPT_MS_MAX),
            is_failover_waiting: AtomicBool::new(false),
            running: Mutex::default(),
        }
    }
}

impl Watchdog {
    /// Registers a script until the result is dropped.
    pub(crate) fn register(
        &self,
        switch: KillSwitch,
        function: Option<(Box<[u8]>, u64)>,
    ) -> Arc<KillSwitch> {
        let switch = Arc::new(KillSwitch {
            is_registered: true,
            function,
            ..switch
        });
        let mut running = lock(&self.running);
        running.retain(|other| other.strong_count() > 0);
        running.push(Arc::downgrade(&switch));
        switch
    }

    pub(super) fn running(&self) -> Vec<Arc<KillSwitch>> {
        let running = lock(&self.running);
        running.iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn has_scripts(&self) -> bool {
        !self.running().is_empty()
    }

    /// Whether commands should stop waiting for a script that has run for this long.
    pub(crate) fn is_busy(&self, us: u64) -> bool {
        exceeds(us, &self.busy_ms)
    }

    /// Whether a script that has run for this long must end.
    pub(crate) fn is_late(&self, us: u64) -> bool {
        exceeds(us, &self.ms_max)
    }

    /// Kills the scripts that have not written.
    pub(super) fn kill(&self) -> Result<(), CommandError> {
        let running = self.running();
        let killed = running.iter().filter(|switch| switch.kill()).count();
        Err(CommandError::script(match (running.len(), killed) {
            (0, _) => "NOTBUSY No scripts in execution right now.",
            (_, 0) => {
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either \
                 wait the script termination or end it in a hard way by lowering script-time-limit with CONFIG SET."
            }
            _ => return Ok(()),
        }))
    }
}

fn exceeds(us: u64, limit_ms: &AtomicU32) -> bool {
    let limit_ms = u64::from(limit_ms.load(Ordering::Relaxed));
    limit_ms > 0 && us > limit_ms * 1_000
}

/// A script either writes or is killed, whichever comes first, so that a kill leaves nothing half done.
#[derive(Default)]
pub(crate) struct KillSwitch {
    state: AtomicU8,
    /// Other cores can kill the script.
    is_registered: bool,
    /// If it is a function, its name and when it began.
    pub(super) function: Option<(Box<[u8]>, u64)>,
}

impl KillSwitch {
    const WRITES: u8 = 1;
    const KILLED: u8 = 2;

    /// False if the script was killed.
    pub(crate) fn begin_write(&self) -> bool {
        if !self.is_registered {
            // This spares short scripts a locked instruction.
            self.state.store(Self::WRITES, Ordering::Relaxed);
            return true;
        }
        self.decide(Self::WRITES)
    }

    /// False if the script has written.
    fn kill(&self) -> bool {
        self.decide(Self::KILLED)
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.state.load(Ordering::Relaxed) == Self::KILLED
    }

    fn decide(&self, state: u8) -> bool {
        let result = (self.state).compare_exchange(0, state, Ordering::Relaxed, Ordering::Relaxed);
        result.is_ok() || result == Err(state)
    }
}
