//! Each command gets exactly one reply, in time; and without a reason no error and no disconnection.

use std::collections::BTreeSet;

use fulmar_cluster::Slot;

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};
use crate::clients::{Failure, Reply};
use crate::kernel::MS;

/// The promised 3 s, and some time for the network.
pub(crate) const REPLY_US_MAX: u64 = 3_200 * MS;
/// Behind commands that have waited in vain, a command gets a short chance with each node, but no second full wait.
const PIPELINE_US_MAX: u64 = 5_000 * MS;

/// What decides which errors a command may get. For EXEC it is about the whole transaction.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traits {
    /// Redis would refuse it, too, when memory is full.
    pub(crate) stores: bool,
    /// It stores nothing new, but its item may need another chunk.
    pub(crate) needs_reserve: bool,
    /// Its reply may be longer than all memory.
    pub(crate) asks_too_much: bool,
    /// It may write and reply with more than a receipt holds.
    pub(crate) may_take_much: bool,
    /// Its client knows the slot map.
    pub(crate) follows_map: bool,
    pub(crate) is_at_replica: bool,
    /// A later command of its pipeline may use one of its keys.
    pub(crate) is_followed: bool,
    pub(crate) is_scan: bool,
    pub(crate) is_watching: bool,
    /// A command of its transaction was refused.
    pub(crate) is_aborted: bool,
}

/// `alone_us` is the time since the reply before it. `total_us` adds the waits of those before it that have failed.
pub(crate) fn check_wait(
    timeline: &Timeline,
    case: &Case,
    alone_us: u64,
    total_us: u64,
) -> Verdict {
    let is_within = |us, us_max| us <= us_max || timeline.excuses_delay(case, us, us_max);
    // At a stop, one command waits for the paused writes, and the next for a node that is gone.
    let pipeline_us_max = if timeline.was_stopping(case) {
        2 * REPLY_US_MAX
    } else {
        PIPELINE_US_MAX
    };
    let is_in_time = is_within(total_us, REPLY_US_MAX)
        || timeline.excuse(
            Excuse::FailingPipeline,
            case,
            is_within(alone_us, REPLY_US_MAX) && is_within(total_us, pipeline_us_max),
        );
    require(is_in_time, || {
        format!(
            "no reply for {} ms, {} ms with those before it: {case:?}",
            alone_us / MS,
            total_us / MS
        )
    })
}

/// `echo` is the reply to an ECHO at the end of a pipeline.
pub(crate) fn check_mark(mark: &str, echo: &Reply) -> Verdict {
    require(echo.text() == mark.as_bytes(), || {
        format!("replies are out of step: ECHO got {echo:?}")
    })
}

pub(crate) fn check_errors(
    timeline: &Timeline,
    reply: &Reply,
    traits: Traits,
    case: &Case,
) -> Verdict {
    let Reply::Error(text) = reply else {
        return (reply.items().iter())
            .try_for_each(|item| check_errors(timeline, item, traits, case));
    };
    let excuse = |excuse, applies| timeline.excuse(excuse, case, applies);
    let is_full = || excuse(Excuse::FullMemory, traits.stores && timeline.was_full(case));
    let is_slow_move = || {
        excuse(
            Excuse::SlowHandOver,
            timeline.was_moving(case)
                && timeline.busy_us(&case.extended(REPLY_US_MAX)) > 1_000 * MS,
        )
    };
    let is_disturbed = || timeline.was_struck(case) || timeline.was_changing(case);
    let is_overtaken = || {
        excuse(
            Excuse::Overtaken,
            traits.is_followed && timeline.was_struck(case),
        )
    };
    let has_long_script = || excuse(Excuse::BusyScript, timeline.had_long_script(case));
    let has_reason = match (reply.failure(), text.split(' ').next()) {
        (Some(Failure::Unavailable | Failure::Unknown), _)
            if super::confirmed::may_fail(timeline, case) =>
        {
            true
        }
        (_, Some("NOREPLICAS")) => false,
        (Some(Failure::Unavailable), _) if text.contains("while they were listed") => excuse(
            Excuse::MovingKeys,
            timeline.had_several_topologies(&case.extended(REPLY_US_MAX)),
        ),
        (Some(Failure::Unavailable), _) => {
            excuse(
                Excuse::Unavailable,
                timeline.was_unreachable(case)
                    || timeline.was_changing(case)
                    || timeline.was_stopping(case),
            ) || excuse(
                Excuse::NoReceipts,
                timeline.setup.is_upgraded && is_disturbed(),
            ) || excuse(
                Excuse::LapsedReservation,
                traits.is_watching && timeline.busy_us(case) > 1_000 * MS,
            ) || excuse(
                Excuse::OldFormatLevel,
                timeline.setup.is_upgraded && traits.is_scan && timeline.was_moving(case),
            ) || is_slow_move()
                || is_overtaken()
        }
        // Some nodes had room for their part of it.
        (Some(Failure::Unknown), _) if text.contains("OOM") => {
            let is_full = traits.stores && timeline.was_full(case);
            excuse(
                Excuse::PartialWrite,
                is_full && has_several_slots(case) && !timeline.setup.is_one_server(),
            ) || excuse(
                Excuse::RefusedRepeat,
                (is_full || traits.asks_too_much) && timeline.was_struck(case),
            )
        }
        (Some(Failure::Unknown), _) if text.contains("BUSY") => has_long_script(),
        (Some(Failure::Unknown), _) if text.contains("Script ended") => {
            excuse(
                Excuse::EndedScript,
                timeline.was_moving(case) || timeline.was_stopping(case),
            ) || has_long_script()
        }
        (Some(Failure::Unknown), _) => {
            excuse(Excuse::UnknownOutcome, timeline.was_unreachable(case))
                || excuse(
                    Excuse::NoReceipts,
                    timeline.setup.is_upgraded && is_disturbed(),
                )
                || excuse(
                    Excuse::LongReceipt,
                    traits.may_take_much && timeline.was_struck(case),
                )
                || excuse(
                    Excuse::RefusedRepeat,
                    timeline.has_failed_over(case)
                        && (traits.stores && timeline.was_full(case)
                            || timeline.had_long_script(case)),
                )
                || excuse(
                    Excuse::PartialWrite,
                    has_several_slots(case)
                        && (timeline.was_stopping(case) || case.keys.is_none() && is_disturbed()),
                )
                || is_slow_move()
                || is_overtaken()
        }
        (Some(Failure::OutOfMemory), _) => {
            excuse(Excuse::LongReply, traits.asks_too_much)
                || is_full()
                || excuse(
                    Excuse::UsedUpReserve,
                    traits.needs_reserve && timeline.lacked_reserve(case),
                )
        }
        (_, Some("BUSY")) => has_long_script(),
        (_, Some("MOVED")) => {
            traits.is_at_replica || traits.follows_map && timeline.was_elsewhere(case)
        }
        (_, Some("CROSSSLOT")) => {
            timeline.setup.is_cluster
                && has_several_slots(case)
                && (traits.follows_map || !timeline.setup.is_one_server())
        }
        (_, Some("EXECABORT")) => traits.is_aborted || is_full(),
        _ => true,
    };
    require(has_reason, || {
        format!("without a reason, a command got {reply:?}: {case:?}")
    })
}

fn has_several_slots(case: &Case) -> bool {
    let slot = |key: &String| Slot::of(key.as_bytes()).number();
    (case.keys.as_ref()).is_none_or(|keys| keys.iter().map(slot).collect::<BTreeSet<_>>().len() > 1)
}

pub(crate) fn check_disconnection(
    timeline: &Timeline,
    machine: usize,
    opened_at: u64,
    is_at_replica: bool,
    is_broadcast: bool,
) -> Verdict {
    require(
        timeline.stopped_at[machine] >= Some(opened_at)
            || is_at_replica
                && (timeline.was_spread_since(opened_at)
                    || timeline.spread_at[machine] >= Some(opened_at))
            || (is_broadcast || timeline.redirects_broadcasts[machine])
                && timeline.was_standby(machine, opened_at),
        || format!("node {machine} runs, but has closed a connection"),
    )
}
