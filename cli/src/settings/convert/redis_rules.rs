//! What each directive of Redis, Valkey and Sentinel becomes.

use fulmar_protocol::command::glob;
use fulmar_server::memory_bytes;

use super::Verdict;
use crate::size::Size;

/// Redis's defaults where Fulmar has others.
pub(super) const DEFAULTS: [&str; 7] = [
    "bind * -::*",
    "protected-mode yes",
    "maxmemory 0",
    "maxmemory-policy noeviction",
    "proto-max-bulk-len 512mb",
    "dir .",
    "save 3600 1 300 100 60 10000",
];

const SAME: &str = "aclfile bind busy-reply-threshold databases latency-monitor-threshold maxclients notify-keyspace-events port \
    protected-mode requirepass slowlog-log-slower-than slowlog-max-len timeout tls-auth-clients tls-auth-clients-user tls-ca-cert-file \
    tls-cert-file tls-cluster tls-key-file tls-port tls-replication tracking-table-max-keys";

/// Patterns of names, and the advice for them. The first match counts, and these come before [`NOT_NEEDED`].
#[rustfmt::skip]
const TO_CHECK: &[(&str, &str)] = &[
    ("include", "join the files, and convert the result"),
    ("appendonly", "there is no log of writes; snapshots are on instead, so a crash loses the writes since the last one unless there are replicas"),
    ("sentinel-*-script", "no scripts are run; subscribe to +switch-master at the Sentinel port, or alert on the metrics"),
    ("sentinel-monitor", "each node is a Sentinel: add these lines to each node's converted redis.conf, with cluster = true, layout = \"whole\", minority = \"refuse\" and join"),
    ("replicaof slaveof", "give all nodes cluster = true, layout = \"whole\", minority = \"refuse\" and join; they choose their primary"),
    ("cluster-enabled", "give all nodes cluster = true and join; they place the slots"),
    ("cluster-port", "in a cluster, set cluster_port"),
    ("availability-zone", "in a cluster, set zone"),
    ("*announce-*", "in a cluster, set announce = \"HOST:PORT\""),
    ("masterauth primaryauth", "in a cluster, set cluster_secret_file"),
    ("user", "move the line into a file, and name that as aclfile"),
    ("rename-command", "commands keep their names; deny this one in an aclfile: user default on >PASSWORD ~* &* +@all -NAME"),
    ("acl-pubsub-default", "new users have no channels; add &* to their rules"),
    ("daemonize", "Fulmar stays in the foreground; run it under a service manager"),
    ("logfile", "the log goes to stderr"),
    ("loadmodule", "there are no modules"),
    ("*-key-file-pass", "store the key without a passphrase"),
    ("tls-ca-cert-dir", "join the certificates into one tls_ca_cert_file"),
    ("tls-client-*", "nodes use tls_cert_file as clients, too"),
    ("tls-protocols tls-ciphers*", "TLS 1.2 and 1.3 are always offered, with forward-secret AEAD ciphers only"),
    ("server?cpulist", "set cpus if these CPUs are Fulmar's alone"),
    ("unixsocketgroup", "the socket gets the server's group"),
    ("bind-source-addr socket-mark-id *mptcp rdma-*", "this is not supported"),
];

#[rustfmt::skip]
const NOT_NEEDED: &[(&str, &str)] = &[
    ("pidfile supervised", "Fulmar stays in the foreground, and notifies systemd by itself"),
    ("syslog-* crash-* log-* hide-user-data-from-log", "the log goes to stderr; see log_format"),
    ("always-show-logo *proc-title* ignore-warnings", "the banner and the process title are fixed"),
    ("io-threads* *cpulist prefetch-* lookahead max-new-* events-per-io-thread", "all cores serve; see shards"),
    ("*append* *aof*", "there is no append-only file"),
    ("dbfilename", "that file is not loaded; `fulmar import` copies its keys"),
    ("rdb* stop-writes-on-bgsave-error", "snapshots have their own file, and a failed one stops no writes"),
    ("*-listpack-* *-ziplist-* *-intset-* list-compress-depth hll-* stream-node-* hash-seed", "Fulmar chooses its own encodings"),
    ("*lazy* activerehashing *hz active-expire-effort", "freeing, rehashing and expiry always take small steps"),
    ("active*defrag* jemalloc-* disable-thp", "Fulmar has its own allocator, which moves pages to where they are needed"),
    ("maxmemory-clients client-query-buffer-limit", "clients' buffers count towards max_memory"),
    ("maxmemory-* lfu-*", "eviction has nothing to tune"),
    ("repl* slave-* min-*-max-lag masteruser primaryuser dual-channel-* propagation-*", "replication sets itself up; see replicas and max_replica_lag_ms"),
    ("cluster-* slot-migration-* sentinel-*", "nodes place slots and fail over by themselves; see minority"),
    ("tcp-*", "the socket options are fixed"),
    ("tls-*", "sessions, key exchange and reloading of certificates are automatic"),
    ("oom-score-*", "the service manager can set this"),
    ("shutdown-*", "a stop hands over, and saves if snapshot_dir is set; see drain_timeout"),
    ("latency-tracking* acllog-max-len slowlog-entry-* key-memory-histograms", "these statistics have no settings"),
    ("sanitize-dump-payload", "payloads are always checked"),
    ("locale-collate", "strings are compared by their bytes"),
    ("enable-debug-command", "DEBUG has only SLEEP, which is always allowed"),
    ("enable-* array-* vset-* stream-idmp-* commandlog-* import-mode extended-redis-compatibility", "it is about a feature that Fulmar lacks"),
];

/// `None` if the name is unknown. A directive of Sentinel is named `sentinel-monitor` and so on. `period` is the shortest
/// of all `save` lines.
pub(super) fn judge(name: &str, values: &[&str], period: Option<u32>) -> Option<Verdict> {
    let text = values.join(" ");
    let set = Verdict::set;
    let size = |text: &str| memory_bytes(text.as_bytes()).map_or_else(|| text.into(), exact_size);
    let is_named = |patterns: &str| {
        patterns
            .split(' ')
            .any(|one| glob::is_match(one.as_bytes(), name.as_bytes()))
    };
    let advice = |rules: &[(&str, &'static str)]| {
        rules
            .iter()
            .find(|rule| is_named(rule.0))
            .map(|rule| rule.1)
    };
    let lower = text.to_ascii_lowercase();
    let words: Vec<&str> = lower.split(' ').collect();
    Some(match (name, &words[..]) {
        ("requirepass" | "aclfile" | "unixsocket", [""])
        | ("unixsocketperm", ["0"])
        | ("acl-pubsub-default", ["resetchannels"]) => Verdict::NotNeeded(super::IS_DEFAULT),
        (_, ["no"] | ["0"] | [""] | ["no", "one"])
            if advice(TO_CHECK).is_some() && !name.ends_with("cpulist") =>
        {
            Verdict::NotNeeded("it is off")
        }
        ("replica-priority" | "slave-priority", ["0"])
        | ("cluster-replica-no-failover" | "cluster-slave-no-failover", ["yes"]) => {
            Verdict::Check("any replica may be promoted".into())
        }
        ("min-replicas-to-write" | "min-slaves-to-write", ["0"]) => Verdict::NotNeeded("it is off"),
        ("min-replicas-to-write" | "min-slaves-to-write", _) => {
            set("shares", "default CONFIRM replicas")
        }
        ("maxmemory", ["0"]) => Verdict::Check(
            "there is always a limit; max_memory defaults to half of the machine".into(),
        ),
        ("maxmemory", _) => set("max_memory", &size(&text)),
        ("proto-max-bulk-len", _) => set("max_value_size", &size(&text)),
        ("maxmemory-policy", _) => set("eviction", &lower),
        ("loglevel", _) => set("log_level", &lower),
        ("log-format", ["json"]) => set(name, &lower),
        ("lua-time-limit", _) => set("busy_reply_threshold", &text),
        ("unixsocket", _) => set("unix_socket", &text),
        ("unixsocketperm", _) => set("unix_socket_perm", &text),
        ("shutdown-on-sigterm" | "shutdown-on-sigint", _)
            if period.is_none() && words.contains(&"save") =>
        {
            Verdict::Check("set snapshot_dir, or a stop saves nothing".into())
        }
        ("save" | "dir", _) => match (name, period) {
            (_, None) => Verdict::NotNeeded("snapshots are off"),
            ("save", Some(seconds)) => set("snapshot_every", &seconds.max(1).to_string()),
            _ => set(
                "snapshot_dir",
                &format!("{}/snapshots", text.trim_end_matches('/')),
            ),
        },
        ("client-output-buffer-limit", [_, _, _, _, _, ..]) => {
            Verdict::Check("give each class a line of its own, and convert again".into())
        }
        ("client-output-buffer-limit", ["pubsub", limits @ ..]) => {
            set("pubsub_output_buffer_limit", &limits.join(" "))
        }
        ("client-output-buffer-limit", ["normal", hard, ..]) if *hard != "0" => {
            set(name, &size(hard))
        }
        ("client-output-buffer-limit", ["normal", _, soft, _]) if *soft != "0" => Verdict::Check(
            "normal clients have no soft limit; set client_output_buffer_limit".into(),
        ),
        ("client-output-buffer-limit", _) => Verdict::NotNeeded("buffers count towards max_memory"),
        ("replica-read-only" | "slave-read-only", ["no"]) => Verdict::Check(
            "a replica has no keys of its own; its writes go to the primary, or are refused".into(),
        ),
        // Fulmar's `yes` accepts plaintext too.
        ("tls-cluster" | "tls-replication", ["yes"]) => set(name, "only"),
        (_, ["yes" | "no"]) if is_named(SAME) && name != "requirepass" => set(name, &lower),
        _ if is_named(SAME) => set(name, &text),
        _ => {
            return advice(TO_CHECK)
                .map(|text| Verdict::Check(text.into()))
                .or_else(|| advice(NOT_NEEDED).map(Verdict::NotNeeded));
        }
    })
}

/// The same in a `sentinel.conf`.
pub(super) fn judge_for_sentinel(name: &str, values: &[&str]) -> Option<Verdict> {
    Some(match (name, values) {
        ("port" | "tls-port", ["0"]) => Verdict::NotNeeded("it is off"),
        ("port" | "tls-port", [port]) => Verdict::set("sentinel_port", port),
        ("bind", _) => Verdict::Check("the Sentinel port listens on the node's addresses".into()),
        ("requirepass", [""]) => Verdict::set("open_sentinel", "true"),
        ("user", ["default", "on", "nopass", ..]) => Verdict::NotNeeded(super::IS_DEFAULT),
        ("requirepass" | "user" | "aclfile", _) => Verdict::Check(
            "without open_sentinel, the Sentinel port takes the node's users and passwords".into(),
        ),
        _ => match judge(name, values, None)? {
            verdict if name.starts_with("sentinel-") => verdict,
            _ => Verdict::NotNeeded("the node's own setting applies"),
        },
    })
}

fn exact_size(bytes: u64) -> String {
    Some(Size(bytes).to_string())
        .filter(|text| text.parse() == Ok(Size(bytes)))
        .unwrap_or_else(|| bytes.to_string())
}
