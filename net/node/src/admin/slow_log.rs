//! SLOWLOG and LATENCY.

use crate::stats::commands::Durations;
use fulmar_commands::server::{LatencyCommand, SlowlogCommand};
use fulmar_commands::table::{COMMANDS, find};
use fulmar_protocol::ReplySink;

use super::NodeHandle;
use crate::stats::slow_log::SlowLog;

/// Answers SLOWLOG's subcommands.
pub(super) fn answer_slowlog(
    command: SlowlogCommand,
    node: &NodeHandle<'_, '_>,
    reply: &mut dyn ReplySink,
) {
    let log = || node.process().latency_monitor.lock();
    match command {
        SlowlogCommand::Get { count } => {
            reply_commands(&log(), count, reply);
        }
        SlowlogCommand::Len => {
            reply.integer(count_of(log().commands().len()));
        }
        SlowlogCommand::Reset => {
            log().clear_commands();
            reply.ok();
        }
    }
}

fn reply_commands(slow: &SlowLog, count: Option<usize>, reply: &mut dyn ReplySink) {
    let all = slow.commands();
    let count = count.unwrap_or(usize::MAX).min(all.len());
    reply.array(count);
    for command in all.take(count) {
        reply.array(6);
        reply.integer(command.id.cast_signed());
        reply.integer(command.unix_seconds);
        reply.integer(command.us.cast_signed());
        reply.array(command.args.len());
        command.args.iter().for_each(|arg| reply.bulk(arg));
        reply.bulk(command.client.as_bytes());
        reply.bulk(&command.client_name);
    }
}

/// Answers LATENCY's subcommands.
pub(super) fn answer_latency(
    command: LatencyCommand<'_>,
    node: &NodeHandle<'_, '_>,
    reply: &mut dyn ReplySink,
) {
    let log = || node.process().latency_monitor.lock();
    match command {
        LatencyCommand::Latest => {
            let slow = log();
            let events = slow.events().iter();
            let latest: Vec<_> = events
                .filter_map(|(event, moments)| Some((event, moments, moments.latest.back()?)))
                .collect();
            reply.array(latest.len());
            for (event, moments, last) in latest {
                reply.array(4);
                reply.bulk(event.as_bytes());
                reply.integer(last.unix_seconds);
                reply.integer(last.ms.cast_signed());
                reply.integer(moments.ms_max.cast_signed());
            }
        }
        LatencyCommand::History { event } => {
            let slow = log();
            let mut events = slow.events().iter();
            let found = events.find(|(name, _)| event.eq_ignore_ascii_case(name.as_bytes()));
            let moments = found.map(|(_, moments)| &moments.latest);
            reply.array(moments.map_or(0, |moments| moments.len()));
            for moment in moments.into_iter().flatten() {
                reply.array(2);
                reply.integer(moment.unix_seconds);
                reply.integer(moment.ms.cast_signed());
            }
        }
        LatencyCommand::Reset { events } => {
            reply.integer(count_of(log().clear_events(events)));
        }
        LatencyCommand::Histogram { names } => reply_histograms(names, node, reply),
    }
}

/// As in Redis, this shows only commands that have been called, and ignores unknown names.
fn reply_histograms(names: &[&[u8]], node: &NodeHandle<'_, '_>, reply: &mut dyn ReplySink) {
    let is_wanted = |name: &str| {
        names.is_empty()
            || names.iter().any(|&wanted| {
                let container = find(wanted).filter(|spec| spec.is_container());
                let is_in = container.is_some_and(|spec| name.split('|').next() == Some(spec.name));
                is_in || wanted.eq_ignore_ascii_case(name.as_bytes())
            })
    };
    let wanted = COMMANDS.iter().filter(|spec| is_wanted(spec.name));
    let all: Vec<(&str, Durations)> = wanted
        .map(|spec| (spec.name, node.process().durations(spec.id).0))
        .filter(|(_, durations)| durations.count() > 0)
        .collect();
    reply.map(all.len());
    for (name, durations) in all {
        reply.bulk(name.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.integer(durations.count().cast_signed());
        reply.bulk(b"histogram_usec");
        let steps: Vec<(u64, u64)> = durations.steps().collect();
        reply.map(steps.len());
        for (us, count) in steps {
            reply.integer(us.cast_signed());
            reply.integer(count.cast_signed());
        }
    }
}

fn count_of(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
