//! Draws the reply to OVERVIEW.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Block, Paragraph, Row, Sparkline, Table, Tabs};
use serde_json::Value;

type Format = fn(&Value) -> String;
/// A title, a field, and its format.
type Column = (&'static str, &'static str, Format);

#[rustfmt::skip]
const CHARTS: [Column; 5] = [
    ("requests/s", "requests", count), ("hit ratio", "hit_ratio", percent), ("p99", "p99_us", micros),
    ("memory", "used_bytes", bytes), ("evictions/s", "evictions", count),
];

/// Each with its title and field.
#[rustfmt::skip]
const TABLES: [(&str, &str, &[Column]); 8] = [
    ("Prefixes", "prefixes", &[
        ("prefix", "prefix", text), ("memory", "bytes", bytes), ("saved", "saved_bytes", bytes), ("keys", "keys", count), ("TTL", "ttl_share", percent),
        ("reads/s", "reads", count), ("hits", "hit_ratio", percent), ("writes/s", "writes", count), ("evicted/s", "evictions", count),
    ]),
    ("More memory", "curve", &[("times the present", "factor", text), ("memory", "bytes", bytes), ("hit ratio", "hit_ratio", percent)]),
    ("Hot keys", "hot", &[("key", "key", text), ("reads/s", "reads", count), ("writes/s", "writes", count)]),
    ("Big keys", "biggest", &[("key", "key", text), ("memory", "bytes", bytes), ("type", "type", text), ("db", "db", text)]),
    ("Slow", "slow", &[("key", "key", text), ("took", "us", micros), ("command", "command", text)]),
    ("Nodes", "members", &[
        ("node", "title", text), ("primary", "primaries", text), ("replica", "replicas", text), ("receives", "learners", text),
        ("memory", "used_bytes", bytes), ("req/s", "requests", count), ("lag ms", "lag_ms", text),
    ]),
    ("Shares", "shares", &[
        ("share", "name", text), ("memory", "bytes", bytes), ("min", "min_bytes", bytes), ("max", "max_bytes", bytes), ("keys", "keys", count),
        ("hits", "hit_ratio", percent), ("with 2x", "doubled_hit_ratio", percent), ("evict/s", "evictions", count),
    ]),
    ("Flash", "tiers", &[
        ("tier", "name", text), ("used", "bytes", bytes), ("size", "max_bytes", bytes), ("keys", "keys", count), ("hits", "hits", count),
        ("written", "written_bytes", bytes), ("p50", "p50_us", micros), ("p99", "p99_us", micros),
    ]),
];
const COLUMN_WIDTH: u16 = 9;

#[derive(Default)]
pub(super) struct Screen {
    overview: Value,
    failure: Option<String>,
    table: usize,
    /// The column by which it is sorted; with 0, the server's order stays.
    order: usize,
    first_row: usize,
}

impl Screen {
    pub(super) fn new(overview: Value) -> Self {
        let mut screen = Self::default();
        screen.update(Ok(overview));
        screen
    }

    pub(super) fn update(&mut self, overview: Result<Value, String>) {
        self.failure = overview
            .as_ref()
            .err()
            .map(|error| format!("{error}. The figures are old."));
        if let Ok(mut overview @ Value::Object(_)) = overview {
            overview["members"] = members(&overview);
            self.overview = overview;
        }
    }

    pub(super) fn turn(&mut self, by: isize) {
        (self.table, self.order, self.first_row) = (
            (self.table + TABLES.len()).saturating_add_signed(by) % TABLES.len(),
            0,
            0,
        );
    }

    pub(super) fn scroll(&mut self, by: isize) {
        let last = list(&self.overview[TABLES[self.table].1])
            .len()
            .saturating_sub(1);
        self.first_row = self.first_row.saturating_add_signed(by).min(last);
    }

    pub(super) fn sort_by_next(&mut self) {
        self.order = (self.order + 1) % TABLES[self.table].2.len();
    }

    pub(super) fn draw(&self, frame: &mut Frame<'_>) {
        let all = &self.overview;
        let title = format!(
            "Fulmar: {} keys, limit {}, nodes {}, compression saves {}",
            count(&all["keys"]),
            bytes(&all["limit_bytes"]),
            list(&all["nodes"]).len(),
            bytes(&all["saved_bytes"])
        );
        let risks = self
            .failure
            .iter()
            .cloned()
            .chain(list(&all["risks"]).iter().map(text));
        let head: Vec<Line<'_>> = [title.bold().into()]
            .into_iter()
            .chain(risks.take(5).map(|risk| risk.red().into()))
            .collect();
        let heights = [head.len().try_into().unwrap_or(1), 5, 1].map(Constraint::Length);
        let [top, charts, tabs, table, foot] = Layout::vertical(
            heights
                .into_iter()
                .chain([Constraint::Fill(1), Constraint::Length(1)]),
        )
        .areas(frame.area());
        frame.render_widget(Paragraph::new(head), top);
        for (column, area) in CHARTS
            .iter()
            .zip(Layout::horizontal([Constraint::Fill(1); 5]).areas::<5>(charts))
        {
            self.draw_chart(column, area, frame);
        }
        frame.render_widget(Tabs::new(TABLES.map(|one| one.0)).select(self.table), tabs);
        frame.render_widget(self.rows(), table);
        frame.render_widget(
            "q quit   tab next table   s sort   up, down scroll".dim(),
            foot,
        );
    }

    fn draw_chart(&self, (title, field, format): &Column, area: Rect, frame: &mut Frame<'_>) {
        let (history, now) = (list(&self.overview["history"]), &self.overview["now"]);
        let shown = &history[history
            .len()
            .saturating_sub(area.width.saturating_sub(3).into())..];
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it is only drawn"
        )]
        let heights = (shown.iter().chain([now])).map(|point| (1e3 * number(&point[field])) as u64);
        let block = Block::bordered()
            .title(*title)
            .title_bottom(format(&now[field]).bold());
        frame.render_widget(Sparkline::default().block(block).data(heights).cyan(), area);
    }

    fn rows(&self) -> Table<'_> {
        let (_, field, columns) = TABLES[self.table];
        let (mut rows, order): (Vec<_>, _) = (
            list(&self.overview[field]).iter().collect(),
            columns[self.order].1,
        );
        if self.order > 0 {
            rows.sort_by(|one, other| number(&other[order]).total_cmp(&number(&one[order])));
        }
        let cell = |place: usize, text: String| {
            if place == 0 {
                Line::from(text)
            } else {
                Line::from(text).right_aligned()
            }
        };
        let row = |row: &&Value| {
            (columns
                .iter()
                .enumerate()
                .map(|(place, (_, field, format))| cell(place, format(&row[field]))))
            .collect::<Row<'_>>()
        };
        let head = columns.iter().enumerate().map(|(place, column)| {
            match place > 0 && place == self.order {
                true => cell(place, column.0.to_owned()).underlined(),
                false => cell(place, column.0.to_owned()),
            }
        });
        let widths = (0..columns.len()).map(|place| {
            if place == 0 {
                Constraint::Min(16)
            } else {
                Constraint::Max(COLUMN_WIDTH)
            }
        });
        Table::new(rows.iter().skip(self.first_row).map(row), widths)
            .header(head.collect::<Row<'_>>().style(Style::new().bold()))
    }
}

/// The members of the cluster, with the figures of those that have answered.
fn members(overview: &Value) -> Value {
    let row = |member: &Value| {
        let line = list(&overview["nodes"])
            .iter()
            .find(|line| line["node"] == member["node"]);
        let mut row: serde_json::Map<_, _> = [member]
            .into_iter()
            .chain(line)
            .filter_map(Value::as_object)
            .flatten()
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        let state = if member["heard"] == true {
            ""
        } else {
            " silent"
        };
        row.insert(
            "title".to_owned(),
            format!(
                "{}:{} {}{state}",
                text(&member["host"]),
                member["port"],
                text(&member["zone"])
            )
            .into(),
        );
        Value::Object(row)
    };
    list(&overview["cluster"]["members"])
        .iter()
        .map(row)
        .collect()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(0.0)
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn scaled(value: &Value, base: f64, units: &[&str]) -> String {
    let (Some(mut rest), mut step) = (value.as_f64(), 0) else {
        return text(value);
    };
    while rest >= base && step + 1 < units.len() {
        (rest, step) = (rest / base, step + 1);
    }
    format!(
        "{rest:.*}{}",
        usize::from(rest < 100.0 && rest.fract() > 0.0),
        units[step]
    )
}

fn count(value: &Value) -> String {
    scaled(value, 1e3, &["", " k", " M", " G"])
}

fn bytes(value: &Value) -> String {
    scaled(value, 1_024.0, &[" B", " KiB", " MiB", " GiB", " TiB"])
}

fn micros(value: &Value) -> String {
    scaled(value, 1e3, &[" us", " ms", " s"])
}

fn percent(value: &Value) -> String {
    value
        .as_f64()
        .map_or_else(|| text(value), |share| format!("{:.1} %", 100.0 * share))
}
