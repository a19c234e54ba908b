//! The human-readable report.

use super::{Figures, LatencyFigures, OperationFigures};
use crate::units::{grouped, human_ns};
use crate::wire::Operation;
use std::io::{self, Write};

pub(super) const HEADINGS: [&str; 12] = [
    "",
    "count",
    "per second",
    "hit ratio",
    "errors",
    "mean",
    "p50",
    "p90",
    "p99",
    "p99.9",
    "p99.99",
    "max",
];

/// Writes the whole report, for one target or for several that were loaded in turn.
pub(crate) fn write_table(sides: &[&Figures], out: &mut dyn Write) -> io::Result<()> {
    if let Some(first) = sides.first() {
        write_head(first, sides.len() == 1, out)?;
    }
    write_rows(rows(sides), out)?;
    writeln!(out)?;
    write_notes(sides, out)
}

/// The rows of the same operation next to each other, with their names.
pub(super) fn rows<'f>(
    sides: &[&'f Figures],
) -> impl Iterator<Item = (String, &'f OperationFigures)> {
    let operations = [Operation::Get, Operation::Set, Operation::Incr];
    let names = operations.map(Operation::name).into_iter().chain(["all"]);
    names.flat_map(move |name| {
        let named = move |side: &&'f Figures| {
            let row = side.operations.iter().find(|row| row.name == name)?;
            let name = match sides {
                [_] => name.to_owned(),
                _ => format!("{} {name}", side.name),
            };
            Some((name, row))
        };
        sides.iter().filter_map(named)
    })
}

fn write_notes(sides: &[&Figures], out: &mut dyn Write) -> io::Result<()> {
    if let [one] = sides {
        write_generation(one, out)?;
        return write_problems(one, out);
    }
    write_ratios(sides, out)?;
    for side in sides {
        writeln!(out, "\n{}: {} to {}", side.name, side.protocol, side.target)?;
        write_generation(side, out)?;
        write_problems(side, out)?;
    }
    Ok(())
}

/// Writes the ratios of the other targets' figures to those of the first.
pub(super) fn write_ratios(sides: &[&Figures], out: &mut dyn Write) -> io::Result<()> {
    let Some((first, others)) = sides.split_first() else {
        return Ok(());
    };
    others
        .iter()
        .try_for_each(|other| write_ratio(first, other, out))
}

fn write_ratio(first: &Figures, other: &Figures, out: &mut dyn Write) -> io::Result<()> {
    let (one, two) = (first.all(), other.all());
    let (Some(ours), Some(theirs)) = (&one.latency_ns, &two.latency_ns) else {
        return writeln!(
            out,
            "{} / {}: no answers to compare",
            other.name, first.name
        );
    };
    let ratio = |of: fn(&LatencyFigures) -> u64| of(theirs) as f64 / of(ours).max(1) as f64;
    writeln!(
        out,
        "{} / {}: per second {:.2}, mean {:.2}, p50 {:.2}, p99 {:.2}, p99.9 {:.2}",
        other.name,
        first.name,
        two.per_second / one.per_second.max(f64::MIN_POSITIVE),
        theirs.mean / ours.mean.max(1.0),
        ratio(|latency| latency.p50),
        ratio(|latency| latency.p99),
        ratio(|latency| latency.p99_9)
    )
}

/// What was measured, where and how.
fn write_head(figures: &Figures, is_alone: bool, out: &mut dyn Write) -> io::Result<()> {
    let (version, machine) = (figures.version, &figures.machine);
    writeln!(out, "loadgen {version}: {}", machine.command_line)?;
    writeln!(out, "{machine}")?;
    writeln!(out, "{}\n{}", load(figures, is_alone), figures.data)?;
    let (measured, counted_from) = measured(figures);
    writeln!(out, "{measured}; latency in microseconds, {counted_from}\n")
}

/// Describes the load, and the target if there is only one.
pub(super) fn load(figures: &Figures, is_alone: bool) -> String {
    let kind = match &figures.open_loop {
        Some(open) => format!("open loop at {} requests/s", rate(open.rate)),
        None => "closed loop".to_owned(),
    };
    let target = match is_alone {
        true => format!(", {} to {}", figures.protocol, figures.target),
        false => String::new(),
    };
    let many = |count: usize, what: &str| match count {
        1 => format!("1 {what}"),
        _ => format!("{count} {what}s"),
    };
    format!(
        "{kind}{target}, {}, {}, pipeline {}",
        many(figures.connections, "connection"),
        many(figures.threads, "thread"),
        figures.pipeline
    )
}

/// Describes the measured duration, and the moment from which latency is counted.
pub(super) fn measured(figures: &Figures) -> (String, &'static str) {
    let text = format!(
        "measured {:.2} s after {:.2} s of warm-up",
        figures.measured_seconds, figures.warmup_seconds
    );
    let counted_from = match &figures.open_loop {
        Some(_) => "from the intended start (no coordinated omission)",
        None => "from the send; a closed loop sends less while the target is slow",
    };
    (text, counted_from)
}

fn write_rows<'f>(
    rows: impl Iterator<Item = (String, &'f OperationFigures)>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut cells = vec![HEADINGS.map(str::to_owned)];
    let us = |ns: f64| format!("{:.1}", ns / 1e3);
    cells.extend(rows.map(|(name, row)| row_cells(name, row, us)));
    let mut widths = [0; HEADINGS.len()];
    for row in &cells {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.len());
        }
    }
    for row in &cells {
        let padded: Vec<String> = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:>width$}"))
            .collect();
        writeln!(out, "{}", padded.join("  "))?;
    }
    Ok(())
}

pub(super) fn row_cells(
    name: String,
    row: &OperationFigures,
    latency: fn(f64) -> String,
) -> [String; HEADINGS.len()] {
    let hit_ratio = row
        .hit_ratio
        .map_or_else(|| "-".to_owned(), |ratio| format!("{:.2} %", ratio * 100.0));
    let time = |of: fn(&LatencyFigures) -> f64| {
        let ns = row.latency_ns.as_ref().map(of);
        ns.map_or_else(|| "-".to_owned(), latency)
    };
    [
        name,
        grouped(row.count),
        rate(row.per_second),
        hit_ratio,
        grouped(row.errors),
        time(|latency| latency.mean),
        time(|latency| latency.p50 as f64),
        time(|latency| latency.p90 as f64),
        time(|latency| latency.p99 as f64),
        time(|latency| latency.p99_9 as f64),
        time(|latency| latency.p99_99 as f64),
        time(|latency| latency.max as f64),
    ]
}

/// Writes how well the schedule was kept, and the generator's resource usage.
pub(super) fn write_generation(figures: &Figures, out: &mut dyn Write) -> io::Result<()> {
    if let Some(open) = &figures.open_loop
        && let Some(delay) = &open.send_delay_ns
    {
        writeln!(
            out,
            "schedule: sent after due time p50 {}, p99 {}, max {}; at most {} requests behind",
            human_ns(delay.p50 as f64),
            human_ns(delay.p99 as f64),
            human_ns(delay.max as f64),
            grouped(open.backlog_max)
        )?;
    }
    let generator = &figures.generator;
    let per_request = generator
        .cpu_us_per_request
        .map_or(String::new(), |us| format!(", {us:.2} us per request"));
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    // The client library does not report these.
    let traffic = if figures.bytes_sent + figures.bytes_received == 0 {
        String::new()
    } else {
        let (sent, received) = (mib(figures.bytes_sent), mib(figures.bytes_received));
        format!("; {sent:.1} MiB sent, {received:.1} MiB received")
    };
    writeln!(
        out,
        "generator: {:.2} s CPU{per_request}; at most {:.0} % of a thread's time busy, {:.0} % \
         waiting for a CPU{traffic}",
        generator.cpu_seconds,
        generator.busiest_thread * 100.0,
        generator.waited_for_cpu * 100.0,
    )?;
    if figures.is_generator_busy() {
        writeln!(
            out,
            "note: a generator thread was always busy, so the generator may be the limit, not the \
             target; try more --threads (and CPUs)"
        )?;
    }
    if figures.is_generator_starved() {
        writeln!(
            out,
            "note: the generator often had to wait for a CPU; that time is in the latencies"
        )?;
    }
    Ok(())
}

/// Writes what is missing in the figures, and what went wrong.
pub(super) fn write_problems(figures: &Figures, out: &mut dyn Write) -> io::Result<()> {
    if let Some(open) = &figures.open_loop
        && open.unsent > 0
    {
        writeln!(
            out,
            "RATE NOT KEPT: {} scheduled requests were never sent, the oldest {:.2} s late at the end; the \
             percentiles omit them, so the true latencies are worse",
            grouped(open.unsent),
            open.unsent_age_seconds
        )?;
    }
    if figures.unanswered > 0 {
        writeln!(
            out,
            "UNANSWERED: {} requests were sent and got no reply; the percentiles omit them",
            grouped(figures.unanswered)
        )?;
    }
    let latencies = figures.all().latency_ns.as_ref();
    let saturated = latencies.map_or(0, |latency| latency.saturated);
    if saturated > 0 {
        writeln!(
            out,
            "{} latencies above an hour are recorded as an hour",
            grouped(saturated)
        )?;
    }
    if figures.prefill_errors > 0 {
        writeln!(
            out,
            "PREFILL: {} writes failed",
            grouped(figures.prefill_errors)
        )?;
    }
    for (text, count) in &figures.errors {
        // The text comes from the target, so it must not reach the terminal as a control sequence.
        writeln!(
            out,
            "error, {} times: {}",
            grouped(*count),
            text.escape_debug()
        )?;
    }
    if let Some(failure) = &figures.failure {
        writeln!(out, "FAILED: {failure}")?;
    }
    if let Some(signal) = figures.signal {
        writeln!(out, "STOPPED by signal {signal}: results so far")?;
    }
    Ok(())
}

/// Formats a rate, without decimals unless it is small.
fn rate(per_second: f64) -> String {
    if per_second < 100.0 {
        return format!("{per_second:.2}");
    }
    let digits = format!("{per_second:.0}");
    digits.parse().map_or(digits, grouped)
}

#[cfg(test)]
mod tests {
    use super::write_table;
    use crate::report::figures::tests::{config, facts, tally};
    use crate::report::{Figures, RunFacts, Tally};

    fn table(figures: &Figures) -> String {
        let mut out = Vec::new();
        write_table(&[figures], &mut out).expect("memory");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn the_table_shows_every_row_in_aligned_columns() {
        let text = table(&Figures::new(&config("-r 5000 -c 7"), &tally(), facts()));
        assert!(text.contains("open loop at 5,000 requests/s, resp to 127.0.0.1:6379, 7 conn"));
        assert!(text.contains("pipeline 1\n100,000 keys of 16 bytes, values of 32 bytes\n"));
        let rows: Vec<&str> = text.lines().skip(6).take(4).collect();
        assert!(rows[0].contains("p99.99"), "{text}");
        assert!(rows[1].trim_start().starts_with("GET  10,000"), "{text}");
        assert!(rows[1].contains("75.00 %"), "{text}");
        assert!(rows[2].trim_start().starts_with("SET"), "{text}");
        assert!(rows[3].trim_start().starts_with("all  10,010"), "{text}");
        assert!(rows.iter().all(|row| row.len() == rows[0].len()), "{text}");
        assert!(text.contains("error, 1 times: OOM full"), "{text}");
    }

    #[test]
    fn targets_are_compared_with_the_first() {
        let one = Figures::new(&config("--target ours=h:1"), &tally(), facts());
        let slower = RunFacts {
            elapsed_ns: 4 * facts().elapsed_ns,
            failure: Some("target hangs".to_owned()),
            ..facts()
        };
        let two = Figures::new(&config("--target theirs=h:2"), &tally(), slower);
        let mut out = Vec::new();
        write_table(&[&one, &two], &mut out).expect("memory");
        let text = String::from_utf8(out).expect("text");
        let names: Vec<&str> = text.lines().skip(7).take(6).map(str::trim_start).collect();
        let expected = [
            "ours GET",
            "theirs GET",
            "ours SET",
            "theirs SET",
            "ours all",
            "theirs all",
        ];
        for (line, name) in names.iter().zip(expected) {
            assert!(line.starts_with(name), "{name} in {text}");
        }
        assert!(
            text.contains("theirs / ours: per second 0.25, mean 1.00, p50 1.00"),
            "{text}"
        );
        assert!(text.contains("theirs: resp to h:2\n"), "{text}");
        assert!(text.contains("FAILED: target hangs"), "{text}");
        let none = Figures::new(&config("--target none=h:3"), &Tally::new(), facts());
        let mut out = Vec::new();
        write_table(&[&one, &none], &mut out).expect("memory");
        let text = String::from_utf8(out).expect("text");
        assert!(
            text.contains("none / ours: no answers to compare"),
            "{text}"
        );
    }

    #[test]
    fn what_went_wrong_is_said() {
        let facts = RunFacts {
            unanswered: 3,
            unsent: 1_234,
            unsent_age_ns: 2_500_000_000,
            generator_busy: 0.99,
            generator_waited: 0.2,
            failure: Some("target hangs".to_owned()),
            signal: Some(2),
            ..facts()
        };
        let mut tally = tally();
        tally.count_error_text("bad \x1b[2J text");
        tally.prefill_errors = 9;
        let text = table(&Figures::new(&config("-r 1000"), &tally, facts));
        for part in [
            "RATE NOT KEPT: 1,234 scheduled requests were never sent, the oldest 2.50 s late",
            "UNANSWERED: 3",
            "always busy",
            "had to wait for a CPU",
            "PREFILL: 9",
            "bad \\u{1b}[2J text",
            "FAILED: target hangs",
            "STOPPED by signal 2",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }

    #[test]
    fn an_empty_run_has_dashes() {
        let text = table(&Figures::new(
            &config(""),
            &Tally::new(),
            RunFacts::default(),
        ));
        assert!(text.contains("closed loop, resp"), "{text}");
        assert!(
            text.lines()
                .any(|line| line.contains("all") && line.contains('-')),
            "{text}"
        );
    }
}
