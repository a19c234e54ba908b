//! Logging to stderr: one line of text or one JSON object per event.

use std::io::{self, IsTerminal, Write, stderr};
use std::sync::{Arc, Mutex, PoisonError};
use std::{env, panic};

use clap::ValueEnum;
use fulmar_server::LogLevel;
use serde::{Deserialize, Serialize};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

/// The format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Format {
    /// Human-readable lines
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

/// The log level. The names used in redis.conf are accepted too.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ValueEnum)]
#[serde(try_from = "String")]
pub(crate) enum Level {
    /// No logging
    #[value(alias = "nothing")]
    Off,
    /// Problems that require action
    Error,
    /// Conditions that may lead to errors
    #[value(alias = "warning")]
    Warn,
    /// Infrequent, notable events
    #[value(alias = "notice")]
    Info,
    /// Details for troubleshooting
    #[value(alias = "verbose")]
    Debug,
    /// Everything
    Trace,
}

impl TryFrom<String> for Level {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, &'static str> {
        Self::from_str(&name, true).map_err(|_| "expected off, error, warn, info, debug or trace")
    }
}

impl From<Level> for LogLevel {
    fn from(level: Level) -> Self {
        match level {
            Level::Off => Self::Nothing,
            Level::Error => Self::Error,
            Level::Warn => Self::Warning,
            Level::Info => Self::Notice,
            Level::Debug => Self::Debug,
            Level::Trace => Self::Trace,
        }
    }
}

/// The process's log.
#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) format: Format,
    filter: reload::Handle<EnvFilter, Registry>,
    level: Mutex<LogLevel>,
}

/// Writes each event to stderr as one line, so that no text of a client can pass for an event of its own.
struct OneLine;

impl Write for OneLine {
    /// Is given a whole event.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let mut line = String::with_capacity(event.len());
        let text = String::from_utf8_lossy(event);
        for character in text.strip_suffix('\n').unwrap_or(&text).chars() {
            match character {
                '\n' => line.push_str("\\n"),
                '\r' => line.push_str("\\r"),
                // Some readers end a line at these too. The form is valid in JSON.
                '\x0b' | '\x0c' | '\u{85}' | '\u{2028}' | '\u{2029}' => {
                    line.push_str(&format!("\\u{:04x}", u32::from(character)));
                }
                _ => line.push(character),
            }
        }
        line.push('\n');
        stderr().write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts to log.
pub(crate) fn start(format: Format, level: LogLevel) -> Arc<Log> {
    let (filter, handle) = reload::Layer::new(filter(level));
    let events = fmt::layer()
        .with_writer(|| OneLine)
        .with_ansi(stderr().is_terminal())
        // Otherwise a failed write is reported on stderr, which panics if stderr is a closed terminal.
        .log_internal_errors(false);
    let events = match format {
        Format::Text => events.boxed(),
        Format::Json => {
            // Log panics as JSON too, so that every line stays parsable.
            panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
            events.json().flatten_event(true).boxed()
        }
    };
    tracing_subscriber::registry()
        .with(filter)
        .with(events)
        .init();
    if let Err(error) = EnvFilter::try_new(modules()) {
        tracing::warn!(
            "FULMAR_LOG is ignored: {error}; expected a filter such as fulmar_node::control=debug"
        );
    }
    Arc::new(Log {
        format,
        filter: handle,
        level: Mutex::new(level),
    })
}

impl fulmar_server::Log for Log {
    fn level(&self) -> LogLevel {
        *self.level.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_level(&self, level: LogLevel) {
        let mut current = self.level.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = self.filter.reload(filter(level));
        changed.expect("it lives as long as the process");
        *current = level;
    }
}

/// The configured level, or the default.
pub(crate) fn level(asked: Option<Level>) -> LogLevel {
    let modules = modules();
    let mut words = modules.rsplit(',').filter(|word| !word.is_empty());
    let of_all = words.find_map(|word| word.trim().parse::<LevelFilter>().ok());
    let of_all = of_all.and_then(|level| Level::from_str(&level.to_string(), true).ok());
    asked.or(of_all).unwrap_or(Level::Info).into()
}

/// This module's only message is a false alarm: a short snapshot has closed its file before glommio could probe it.
const SILENCED: &str = "glommio::reactor=off";

/// Filters events by `level`, except in modules that have their own level in `FULMAR_LOG`.
fn filter(level: LogLevel) -> EnvFilter {
    let level = match level {
        LogLevel::Nothing => LevelFilter::OFF,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warning => LevelFilter::WARN,
        LogLevel::Notice => LevelFilter::INFO,
        LogLevel::Verbose | LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    // If several levels have no module, the last one counts.
    let all = EnvFilter::try_new(format!("{SILENCED},{},{level}", modules()));
    all.unwrap_or_else(|_| EnvFilter::new(level.to_string()))
}

/// Per-module levels, such as `fulmar_node::control=debug`.
fn modules() -> String {
    with_moved_modules(&env::var("FULMAR_LOG").unwrap_or_default())
}

/// Where the modules that log were in earlier releases, and where they are now.
const MOVED_MODULES: [(&str, &[&str]); 7] = [
    ("fulmar_server", &["fulmar_node"]),
    (
        "fulmar_server::cluster",
        &[
            "fulmar_node::control",
            "fulmar_node::forward",
            "fulmar_node::link",
            "fulmar_node::process::cluster",
            "fulmar_server::disk",
        ],
    ),
    ("fulmar_server::cluster::control", &["fulmar_node::control"]),
    ("fulmar_server::connection", &["fulmar_node::connection"]),
    ("fulmar_server::script", &["fulmar_node::script"]),
    ("fulmar_server::session", &["fulmar_node::session"]),
    ("fulmar_server::tls", &["fulmar_node::connection::tls"]),
];

/// Adds the present names of modules that a filter names as an earlier release did.
fn with_moved_modules(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        let (module, rest) = directive.split_at(directive.find('=').unwrap_or(directive.len()));
        let moved = MOVED_MODULES
            .iter()
            .filter(|(old, _)| *old == module.trim());
        directives.extend(
            moved
                .flat_map(|(_, now)| *now)
                .map(|now| format!("{now}{rest}")),
        );
        directives.push(directive.to_owned());
    }
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use super::with_moved_modules;

    #[test]
    fn filters_of_earlier_releases_find_their_modules() {
        assert_eq!(
            with_moved_modules("warn,fulmar_server=info,fulmar_server::script=off"),
            "warn,fulmar_node=info,fulmar_server=info,fulmar_node::script=off,fulmar_server::script=off"
        );
    }
}
