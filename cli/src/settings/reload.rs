//! Reloads the configuration file while the server runs.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use fulmar_server::{ConfigChange, Eviction, LogLevel, Password, ShareRule, Tuner};
use serde_json::{Map, Value};

use super::parameters::PARAMETERS;
use super::{Settings, SettingsError};
use crate::size::Size;

/// The settings that a running server can change, with their defaults. All others need a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tunable {
    pub(super) clients_max: usize,
    pub(super) hot_key_rps: u32,
    pub(super) hot_copy_ms: u16,
    pub(super) http_hosts: Vec<String>,
    pub(super) log_level: LogLevel,
    pub(super) password: Option<Password>,
    /// `None`: the machine's limit, which is detected only at startup.
    pub(super) memory_max: Option<Size>,
    pub(super) eviction: Eviction,
    pub(super) shares: Vec<ShareRule>,
    pub(super) parameters: BTreeMap<&'static str, ConfigChange>,
    /// The settings that were not left to their defaults.
    pub(super) named: BTreeSet<String>,
}

/// The names of the tunable settings in the file.
const TUNABLE: [&str; 10] = [
    "shares",
    "maxclients",
    "hot_key_rps",
    "hot_copy_ms",
    "http_hosts",
    "log_level",
    "requirepass",
    "requirepass_file",
    "max_memory",
    "eviction",
];

pub(crate) fn is_reloaded(key: &str) -> bool {
    PARAMETERS.contains(&key) || TUNABLE.contains(&key)
}

/// The settings of the running server, to compare the file with.
pub(crate) struct Reloader {
    /// Flags and environment variables. They take precedence over the file.
    given: Settings,
    /// The settings at the start, including those of the file.
    started: Settings,
    /// The values that were last applied.
    tunable: Tunable,
}

impl Reloader {
    /// For a server that was started with `given` and the file it names, which together are `started`.
    ///
    /// # Errors
    /// The same as at the start.
    pub(crate) fn new(given: Settings, started: Settings) -> Result<Self, SettingsError> {
        Ok(Self {
            given,
            tunable: started.tunable()?,
            started,
        })
    }

    /// Reloads the configuration and password files, and applies the tunable settings. Logs the changes, and which
    /// settings need a restart. After an error the settings stay as they were.
    pub(crate) fn reload(&mut self, server: &Tuner) {
        server.reload_tls();
        if self.given.config.is_none() && self.given.requirepass_file.is_none() {
            tracing::info!(
                "no configuration file to reload; the server was started without --config, or with a pipe"
            );
            return;
        }
        let (tunable, fixed) = match self.read() {
            Ok(read) => read,
            Err(error) => {
                let error = self.given.locate(error);
                tracing::error!("reload failed, the configuration is unchanged: {error}");
                return;
            }
        };
        let before = mem::replace(&mut self.tunable, tunable);
        let changes = apply(&before, &mut self.tunable, server);
        if changes.is_empty() {
            tracing::info!("configuration read again: nothing to change");
        } else {
            tracing::info!("configuration read again: {}", changes.join(", "));
        }
        if !fixed.is_empty() {
            tracing::warn!(
                "these changed settings need a restart: {}",
                fixed.join(", ")
            );
        }
    }

    /// The current tunable settings, and the names of changed settings that need a restart.
    fn read(&self) -> Result<(Tunable, Vec<String>), SettingsError> {
        let settings = self.given.with_file()?;
        let tunable = settings.tunable()?;
        settings.warn_of_odd_password();
        let fixed = differing(&self.started, &settings);
        // The next start must not fail either.
        settings.resolve()?;
        Ok((tunable, fixed))
    }
}

/// Applies the changes, and returns them as text.
fn apply(before: &Tunable, now: &mut Tunable, server: &Tuner) -> Vec<String> {
    let mut changes = Vec::new();
    // A new line counts even with the default value, since CONFIG SET may have changed that.
    let added = &now.named - &before.named;
    if before.clients_max != now.clients_max || added.contains("maxclients") {
        let fitting = server.set_clients_max(now.clients_max);
        changes.push(format!("maxclients {} -> {fitting}", before.clients_max));
    }
    if before.hot_key_rps != now.hot_key_rps {
        server.set_hot_key_rps(now.hot_key_rps);
        let (before, now) = (before.hot_key_rps, now.hot_key_rps);
        changes.push(format!("hot_key_rps {before} -> {now}"));
    }
    if before.hot_copy_ms != now.hot_copy_ms {
        server.set_hot_copy_ms(now.hot_copy_ms);
        let (before, now) = (before.hot_copy_ms, now.hot_copy_ms);
        changes.push(format!("hot_copy_ms {before} -> {now}"));
    }
    if before.http_hosts != now.http_hosts {
        server.set_http_hosts(&now.http_hosts);
        let (before, now) = (&before.http_hosts, &now.http_hosts);
        changes.push(format!("http_hosts {before:?} -> {now:?}"));
    }
    if before.log_level != now.log_level || added.contains("log_level") {
        server.set_log_level(now.log_level);
        let (before, now) = (before.log_level.name(), now.log_level.name());
        changes.push(format!("log_level {before} -> {now}"));
    }
    if before.password != now.password {
        server.set_password(now.password);
        changes.push("requirepass".into());
        if now.password.is_none() {
            tracing::warn!(
                "the configuration no longer has requirepass, so that password is removed"
            );
        }
    }
    if before.memory_max != now.memory_max {
        changes.push(match now.memory_max {
            None => "max_memory keeps its value until a restart".into(),
            Some(limit) => match server.set_memory_bytes_max(limit.0) {
                Ok(()) => format!("max_memory -> {limit}"),
                Err(reason) => format!("max_memory {limit} was not applied: the {reason}"),
            },
        });
    }
    let eviction =
        (before.eviction != now.eviction || added.contains("eviction")).then_some(now.eviction);
    let shares = (before.shares != now.shares).then_some(&now.shares[..]);
    match server.set_policies(eviction, shares) {
        Ok(()) => {
            let old = before.eviction.name();
            changes.extend(eviction.map(|new| format!("eviction {old} -> {}", new.name())));
            changes.extend(shares.map(|_| "shares".into()));
        }
        Err(reason) => {
            let names = eviction.map_or("shares", |_| "eviction and shares");
            changes.push(format!("{names} were not applied: {reason}"));
            // The next reload tries them again.
            now.shares.clone_from(&before.shares);
            now.eviction = before.eviction;
            (now.named).retain(|name| name != "eviction" || before.named.contains(name));
        }
    }
    for (&key, change) in &now.parameters {
        if before.parameters.get(key) != Some(change) {
            server.change(change);
            changes.push(key.into());
        }
    }
    for key in before
        .parameters
        .keys()
        .filter(|&key| !now.parameters.contains_key(key))
    {
        changes.push(format!("{key} keeps its value until a restart"));
    }
    changes
}

/// The names of settings that differ, except for those that a running server can change.
fn differing(one: &Settings, other: &Settings) -> Vec<String> {
    let has_default_memory = other.max_memory.is_none();
    let (one, other) = (by_name(one), by_name(other));
    let is_tunable =
        |name: &str| is_reloaded(name) && (name != "max_memory" || !has_default_memory);
    let names = one
        .iter()
        .filter(|(name, value)| !is_tunable(name) && other.get(name.as_str()) != Some(value));
    names.map(|(name, _)| name.clone()).collect()
}

pub(super) fn by_name(settings: &Settings) -> Map<String, Value> {
    match serde_json::to_value(settings) {
        Ok(Value::Object(settings)) => settings,
        other => unreachable!("settings are numbers and texts by name: {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use super::{Settings, TUNABLE, by_name, differing};

    fn settings(text: &str) -> Settings {
        toml::from_str(text).expect(text)
    }

    #[test]
    fn what_needs_a_restart_is_told_by_name() {
        let before = settings("port = 1\nmaxclients = 5\nbind = \"127.0.0.1\"");
        let now = settings("port = 2\nmaxclients = 6\nbind = [\"127.0.0.1\"]\ncluster = true");
        assert_eq!(differing(&before, &now), ["cluster", "port"]);
        assert!(differing(&before, &before).is_empty());
        let limited = settings("max_memory = \"64MiB\"");
        assert!(differing(&Settings::default(), &limited).is_empty());
        assert_eq!(differing(&limited, &Settings::default()), ["max_memory"]);
    }

    #[test]
    fn names_are_those_of_the_file() {
        let names = by_name(&Settings::default());
        assert!(TUNABLE.iter().all(|name| names.contains_key(*name)));
        assert!(!names.contains_key("config"));
    }

    #[test]
    fn paths_that_are_no_text_are_compared_too() {
        let strange = Settings {
            unix_socket: Some(OsStr::from_bytes(b"/run/\xFF").into()),
            ..Settings::default()
        };
        assert_eq!(differing(&strange, &Settings::default()), ["unix_socket"]);
    }
}
