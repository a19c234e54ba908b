//! The report as a single HTML page without external files: what was measured, the figures, and plots of
//! latency by percentile, of throughput, and of latency over time.

use super::axis::Axis;
use super::plot::{Frame, Line, Pieces, escaped, plot};
use super::table::{
    HEADINGS, load, measured, row_cells, rows, write_generation, write_problems, write_ratios,
};
use super::timeline::Span;
use super::{Figures, Latencies, OperationFigures, Tally, Timeline};
use crate::units::human_ns;
use std::fmt::Write;
use std::io;

/// The number of segments in a percentile curve.
const PERCENTILE_STEPS: u32 = 160;
/// The fraction of a second that is left free at each end of a round, so that there is a gap between two
/// rounds.
const ROUND_MARGIN: f64 = 0.1;

/// The results of one target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Side<'r> {
    pub(crate) figures: &'r Figures,
    pub(crate) tally: &'r Tally,
    pub(crate) timeline: &'r Timeline,
}

/// The whole page, for one target or for a comparison of several.
pub(crate) fn html_page(sides: &[Side<'_>]) -> String {
    let figures: Vec<&Figures> = sides.iter().map(|side| side.figures).collect();
    let names: Vec<&str> = figures.iter().map(|side| side.name.as_str()).collect();
    let title = escaped(&names.join(" beside "));
    // With several targets, only the rows of all operations are shown at first.
    let is_main = |row: &(String, &OperationFigures)| sides.len() == 1 || row.1.name == "all";
    let (main, others): (Vec<_>, Vec<_>) = rows(&figures).partition(is_main);
    let body = [
        head(&figures),
        table("", main),
        paragraphs("soft", "", |out| write_ratios(&figures, out)),
        plots(sides),
        table("<h2>By operation</h2>\n", others),
        generation(&figures),
    ];
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>loadgen: {title}</title>\n\
         <style>\n{}</style>\n</head>\n<body>\n<h1>Load test of {}</h1>\n{}</body>\n</html>\n",
        include_str!("page.css"),
        escaped(&names.join(", ")),
        body.concat(),
    )
}

/// What was measured, and what went wrong.
fn head(sides: &[&Figures]) -> String {
    let Some(first) = sides.first() else {
        return String::new();
    };
    let is_alone = sides.len() == 1;
    let (measured, counted_from) = measured(first);
    let each = if is_alone {
        ""
    } else {
        ", each target in turn"
    };
    let problems = sides.iter().map(|side| {
        let whose = if is_alone {
            String::new()
        } else {
            format!("{}: ", side.name)
        };
        paragraphs("bad", &whose, |out| write_problems(side, out))
    });
    format!(
        "<p>{}</p>\n<p class=\"soft\">{measured}{each}; latency {counted_from}</p>\n\
         <p class=\"soft\">{}</p>\n{}",
        escaped(&format!("{}, {}", load(first, is_alone), first.data)),
        escaped(&first.machine.to_string()),
        problems.collect::<String>(),
    )
}

/// The load generator's settings and its own use of the machine.
fn generation(sides: &[&Figures]) -> String {
    let Some(first) = sides.first() else {
        return String::new();
    };
    let command_line = escaped(&first.machine.command_line);
    let mut text = format!("<h2>Load generator</h2>\n<p><code>{command_line}</code></p>\n");
    for side in sides {
        if sides.len() > 1 {
            let whose = format!("{}: {} to {}", side.name, side.protocol, side.target);
            let _ = writeln!(text, "<h3>{}</h3>", escaped(&whose));
        }
        text += &paragraphs("soft", "", |out| write_generation(side, out));
    }
    text
}

/// Turns the lines that `write` writes into paragraphs, each prefixed with `whose`.
fn paragraphs(
    class: &str,
    whose: &str,
    write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
) -> String {
    let mut text = Vec::new();
    write(&mut text).expect("memory takes it");
    let text = String::from_utf8_lossy(&text);
    let paragraph = |line| {
        format!(
            "<p class=\"{class}\">{}</p>\n",
            escaped(&format!("{whose}{line}"))
        )
    };
    text.lines().map(paragraph).collect()
}

fn table(title: &str, rows: Vec<(String, &OperationFigures)>) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut table = format!("{title}<table>\n<thead><tr>");
    for heading in HEADINGS {
        let _ = write!(table, "<th scope=\"col\">{heading}</th>");
    }
    table.push_str("</tr></thead>\n<tbody>\n");
    for (name, row) in rows {
        let cells = row_cells(name, row, human_ns);
        // "all" is omitted after a target's name if the target has no other row.
        let name = cells[0].strip_suffix(" all").unwrap_or(&cells[0]);
        let _ = write!(table, "<tr><th scope=\"row\">{}</th>", escaped(name));
        for (heading, cell) in HEADINGS.iter().zip(&cells).skip(1) {
            let _ = write!(table, "<td data-of=\"{heading}\">{cell}</td>");
        }
        table.push_str("</tr>\n");
    }
    table + "</tbody>\n</table>\n"
}

/// With one target there is a line for each operation or percentile, with several one for each target.
fn plots(sides: &[Side<'_>]) -> String {
    let (percentiles, throughput, latency) = match sides {
        [one] => lines_of_one(one),
        several => lines_of_several(several),
    };
    let (latency_title, latency_name) = match sides {
        [_] => ("Latency over time", "latency in each second"),
        _ => (
            "p99 latency over time",
            "99th percentile of latency in each second",
        ),
    };
    let x_name = match sides {
        [_] => "time measured",
        _ => "measured time of each target, with gaps between its turns",
    };
    let points = percentiles
        .iter()
        .flat_map(|line| line.pieces.iter().flatten());
    let rarest = points.map(|&(x, _)| x).fold(0.0, f64::max);
    let ends = sides.iter().filter_map(|side| side.timeline.spans().last());
    let end = ends
        .map(|span| span.start + span.length)
        .fold(1e-3, f64::max);
    let by_percentile = Frame {
        title: "Latency by percentile",
        x_name: "percentile of requests",
        y_name: "latency",
        x: Axis::percentiles(rarest),
        y: Axis::latency,
    };
    let answers = Frame {
        title: "Throughput",
        x_name,
        y_name: "requests/s",
        x: Axis::time(end),
        y: |_, most| Axis::per_second(most),
    };
    let over_time = Frame {
        title: latency_title,
        x_name,
        y_name: latency_name,
        x: Axis::time(end),
        y: Axis::latency,
    };
    plot(&by_percentile, &percentiles) + &plot(&answers, &throughput) + &plot(&over_time, &latency)
}

/// The lines of the three plots.
type Lines = (Vec<Line>, Vec<Line>, Vec<Line>);

fn lines_of_one(side: &Side<'_>) -> Lines {
    let spans = side.timeline.spans();
    let line = |name: &str, value: fn(&Span) -> Option<f64>| Line {
        name: name.to_owned(),
        pieces: over_time(spans, value),
    };
    let operations = side.tally.operations().into_iter();
    let percentiles = operations.map(|(name, counts)| Line {
        name: name.to_owned(),
        pieces: by_percentile(&counts.latencies),
    });
    let mut throughput = vec![line("answers", |span| Some(span.per_second()))];
    if spans.iter().any(|span| span.errors > 0) {
        throughput.push(line("errors", |span| {
            Some(span.errors as f64 / span.length.max(1e-3))
        }));
    }
    let latency = vec![
        line("p50", |span| answered(span, span.p50_ns)),
        line("p99", |span| answered(span, span.p99_ns)),
        line("max", |span| answered(span, span.max_ns)),
    ];
    let percentiles = percentiles.filter(|line| !line.pieces.is_empty());
    (percentiles.collect(), throughput, latency)
}

fn lines_of_several(sides: &[Side<'_>]) -> Lines {
    let lines = |pieces: fn(&Side<'_>) -> Pieces| {
        let line = |side: &Side<'_>| Line {
            name: side.figures.name.clone(),
            pieces: pieces(side),
        };
        sides.iter().map(line).collect()
    };
    (
        lines(|side| by_percentile(&side.tally.latencies())),
        lines(|side| over_time(side.timeline.spans(), |span| Some(span.per_second()))),
        lines(|side| over_time(side.timeline.spans(), |span| answered(span, span.p99_ns))),
    )
}

/// Only spans with replies have latencies.
fn answered(span: &Span, ns: u64) -> Option<f64> {
    (span.answered > 0).then_some(ns as f64)
}

/// Latency by percentile, up to the percentile above which only the maximum remains.
fn by_percentile(latencies: &Latencies) -> Pieces {
    let histogram = latencies.histogram();
    if histogram.is_empty() {
        return Vec::new();
    }
    let rarest = (histogram.len() as f64).log10();
    let point = |step| {
        let x = rarest * f64::from(step) / f64::from(PERCENTILE_STEPS);
        let ns = histogram.value_at_quantile(1.0 - 10f64.powf(-x));
        (x, ns.min(histogram.max()).max(1) as f64)
    };
    vec![(0..=PERCENTILE_STEPS).map(point).collect()]
}

/// One piece for each part of a round that has values. It goes through the middle of each second, from the
/// beginning of the first to the end of the last.
fn over_time(spans: &[Span], value: fn(&Span) -> Option<f64>) -> Pieces {
    let rounds = spans.chunk_by(|one, next| one.round == next.round);
    let parts = rounds.flat_map(|round| round.split(|span| value(span).is_none()));
    let points = |part: &[Span]| {
        let at = |span: &Span, share: f64| Some((span.start + share * span.length, value(span)?));
        let first = part.first().and_then(|span| at(span, ROUND_MARGIN));
        let last = part.last().and_then(|span| at(span, 1.0 - ROUND_MARGIN));
        let middles = part.iter().filter_map(|span| at(span, 0.5));
        first.into_iter().chain(middles).chain(last).collect()
    };
    parts.filter(|part| !part.is_empty()).map(points).collect()
}

#[cfg(test)]
mod tests {
    use super::{Side, html_page, over_time};
    use crate::report::figures::tests::{config, facts, tally};
    use crate::report::{Figures, Tally, Timeline};
    use std::time::Duration;

    /// The page for these targets, all with the same results.
    fn page(targets: &[&str], tally: &Tally, timeline: &Timeline) -> String {
        let figures = targets.iter().map(|target| {
            let config = config(&format!("--target {target}"));
            Figures::new(&config, tally, facts())
        });
        let figures: Vec<Figures> = figures.collect();
        let sides = figures.iter().map(|figures| Side {
            figures,
            tally,
            timeline,
        });
        html_page(&sides.collect::<Vec<_>>())
    }

    /// A round of `seconds` seconds, plus a millisecond for the last replies.
    fn round(seconds: u64) -> Timeline {
        let (tally, mut round) = (tally(), Timeline::new());
        for second in 0..seconds {
            round.add(&tally, Duration::from_secs(second), Duration::from_secs(1));
        }
        let end = Duration::from_secs(seconds);
        round.add(&Tally::new(), end, Duration::from_millis(1));
        round
    }

    #[test]
    fn the_page_is_whole_and_needs_nothing_else() {
        for targets in [&["[::1]:6379"][..], &["one=h:1", "two=h:2"]] {
            let page = page(targets, &tally(), &round(5));
            assert!(page.starts_with("<!DOCTYPE html>") && page.ends_with("</html>\n"));
            assert_eq!(page.matches("<svg class=\"plot\"").count(), 3);
            assert_eq!(page.matches("<svg").count(), page.matches("</svg>").count());
            for text in [">p99.9<", ">1 ms<", ">2 s<", ">10k<", "requests/s"] {
                assert!(page.contains(text), "{text}");
            }
            for outside in [
                "href=", "src=", "<script", "<link", "url(", "@import", "://",
            ] {
                assert!(!page.contains(outside), "{outside}");
            }
        }
    }

    #[test]
    fn every_line_has_a_name() {
        let one = page(&["h:1"], &tally(), &round(3));
        for name in ["GET", "SET", "answers", "errors", "p50", "p99", "max"] {
            assert_eq!(
                one.matches(&format!("</svg> {name}</li>")).count(),
                1,
                "{name}"
            );
        }
        let both = page(&["one=h:1", "two=h:2"], &tally(), &round(3));
        assert!(both.contains("<title>loadgen: one beside two</title>"));
        for name in ["one", "two"] {
            assert_eq!(
                both.matches(&format!("</svg> {name}</li>")).count(),
                3,
                "{name}"
            );
        }
    }

    #[test]
    fn between_turns_is_a_gap_and_no_zero() {
        let mut timeline = round(2);
        timeline.append(&round(2));
        let pieces = over_time(timeline.spans(), |span| Some(span.per_second()));
        let [first, second] = &pieces[..] else {
            panic!("a piece for each round: {pieces:?}")
        };
        assert!(
            first.last().expect("points").0 + 0.1 < second[0].0,
            "{pieces:?}"
        );
        let mut rates = pieces.iter().flatten().map(|&(_, rate)| rate);
        assert!(rates.all(|rate| rate > 9_990.0), "{pieces:?}");
    }

    #[test]
    fn what_users_give_is_text() {
        let hostile = "</title><script>&\"'";
        let named = format!("{hostile}=h:1");
        for targets in [&[&*format!("{hostile}:1")][..], &[&*named, "h:2"]] {
            let page = page(targets, &tally(), &round(1));
            assert!(page.contains("&lt;/title&gt;&lt;script&gt;&amp;&quot;'"));
            assert!(!page.contains("<script"));
            assert_eq!(page.matches("</title>").count(), 1 + 3);
        }
    }

    #[test]
    fn a_run_without_an_answer_has_a_page() {
        for timeline in [Timeline::new(), round(0)] {
            let page = page(&["h:1"], &Tally::new(), &timeline);
            assert!(page.contains("Nothing was answered.") && page.ends_with("</html>\n"));
            assert!(!page.contains("NaN") && !page.contains("inf"));
        }
    }
}
