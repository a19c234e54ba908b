//! Settings that are parameters of CONFIG SET, and are checked as it checks them.

use std::collections::BTreeMap;

use fulmar_server::ConfigChange;
use serde_json::Value;

use super::reload::by_name;
use super::{Settings, SettingsError};

/// Their keys in the file.
pub(super) const PARAMETERS: [&str; 11] = [
    "compression",
    "protected_mode",
    "timeout",
    "notify_keyspace_events",
    "slowlog_log_slower_than",
    "slowlog_max_len",
    "latency_monitor_threshold",
    "busy_reply_threshold",
    "script_time_limit",
    "tracking_table_max_keys",
    "pubsub_output_buffer_limit",
];

/// The name under which CONFIG SET changes a setting.
pub(crate) fn config_set_name(key: &str) -> Option<String> {
    let name = match key {
        "pubsub_output_buffer_limit" => "client-output-buffer-limit",
        "max_memory" => "maxmemory",
        "eviction" => "maxmemory-policy",
        "log_level" => "loglevel",
        "snapshot_every" => "save",
        "maxclients" | "requirepass" | "tls_cert_file" | "tls_key_file" | "tls_ca_cert_file" => key,
        _ => PARAMETERS.contains(&key).then_some(key)?,
    };
    Some(name.replace('_', "-"))
}

impl Settings {
    /// The parameters that are set, by key.
    pub(super) fn parameters(&self) -> Result<BTreeMap<&'static str, ConfigChange>, SettingsError> {
        let all = by_name(self);
        let mut changes = BTreeMap::new();
        for key in PARAMETERS {
            let value = match &all[key] {
                Value::Null => continue,
                Value::String(text) => text.clone(),
                number => number.to_string(),
            };
            let flag = key.replace('_', "-");
            let class = if key == "pubsub_output_buffer_limit" {
                "pubsub "
            } else {
                ""
            };
            let change = ConfigChange::parse(
                &config_set_name(key).unwrap_or_default(),
                &format!("{class}{value}"),
            );
            changes.insert(
                key,
                change.map_err(|reason| SettingsError::Parameter {
                    flag,
                    value,
                    reason,
                })?,
            );
        }
        Ok(changes)
    }
}
