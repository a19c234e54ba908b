//! The settings of the cluster.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use fulmar_cluster::Layout;
use fulmar_server::{
    ClusterConfig, Endpoint, FormatLevel, Minority, ZONE_BYTES_MAX, Zone, access_advice,
};
use fulmar_shard::WHOLE_DATABASES_COUNT;

use super::{MinorityMode, Settings, UnansweredWrites};

/// The default offset of the cluster port from the RESP port, as in Redis.
const CLUSTER_PORT_OFFSET: u16 = 10_000;
const REPLICAS_MAX: u8 = 3;
const REBUILD_DELAY_SECONDS: u64 = 60;
/// With the time that clients get to read their replies, a node whose drain is stuck stops within 30 seconds.
const DRAIN_TIMEOUT_SECONDS: u32 = 20;
const HANG_TIMEOUT_SECONDS: u32 = 60;
const REPLICA_LAG_MS_MAX: u32 = 250;
/// The longest secret, in bytes.
const SECRET_BYTES_MAX: u64 = 4_096;

/// Why the settings of the cluster are invalid. Nothing was started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum ClusterSettingsError {
    #[error("{0} needs --cluster")]
    NotACluster(&'static str),
    #[error("--cluster-port: the default, {0} + 10000, is above 65535; set the port explicitly")]
    NoPort(u16),
    #[error("--join {0}: expected HOST:PORT")]
    Join(String),
    #[error("--format-level {0}: must be from 1 to {newest}", newest = FormatLevel::NEWEST)]
    FormatLevel(u8),
    #[error("--bootstrap-expect {0}: must be from 1 to 256, and --join must list the nodes")]
    Expect(u16),
    #[error("--replicas {0}: must be from 0 to 3")]
    Replicas(u8),
    #[error("--layout whole {0}")]
    Layout(&'static str),
    #[error("--announce {0}: expected HOST or HOST:PORT")]
    Announce(String),
    #[error(
        "--announce is needed when --bind is {0}; set it to the address at which clients and other nodes reach this \
         node"
    )]
    NoAnnounce(IpAddr),
    #[error("--zone {0}: must be at most {ZONE_BYTES_MAX} bytes")]
    Zone(String),
    #[error("--weight {0}: must be from 1 to 65535")]
    Weight(u16),
    #[error("--vote-only needs --join, and --format-level 4 or higher")]
    VoteOnly,
    #[error("cannot read the secret {path}: {error}{advice}", path = path.display(), advice = access_advice(path, error))]
    Secret { path: PathBuf, error: io::Error },
}

impl Settings {
    /// A single server has a slot map only as a cluster of one.
    pub(super) fn is_cluster(&self) -> bool {
        self.cluster == Some(true) || self.core_ports == Some(true)
    }

    /// The configuration of the cluster, if the node is to belong to one.
    pub(super) fn cluster_config(&self) -> Result<Option<ClusterConfig>, ClusterSettingsError> {
        if !self.is_cluster() {
            return self.refuse_cluster_flags().map(|()| None);
        }
        let bind = self.bind().first().ip();
        let resp_port = self.resp_port();
        let port = match (self.cluster_port, resp_port) {
            (Some(port), _) => port,
            (None, 0) => 0,
            (None, resp_port) => resp_port
                .checked_add(CLUSTER_PORT_OFFSET)
                .ok_or(ClusterSettingsError::NoPort(resp_port))?,
        };
        let (announce_host, announce_port) = self.announced(bind)?;
        let join = self.joined()?;
        let expect = self.bootstrap_expect;
        if let Some(count) = expect
            && (!(1..=256).contains(&count) || join.is_empty())
        {
            return Err(ClusterSettingsError::Expect(count));
        }
        let replicas = self.replicas.unwrap_or(1);
        if replicas > REPLICAS_MAX {
            return Err(ClusterSettingsError::Replicas(replicas));
        }
        let layout = self.layout.map_or(Layout::Spread, Layout::from);
        if layout == Layout::Whole
            && self
                .format_level
                .is_some_and(|level| level < FormatLevel::LAYOUTS.number())
        {
            return Err(ClusterSettingsError::Layout(
                "needs --format-level 3 or higher",
            ));
        }
        if layout == Layout::Whole
            && self
                .databases
                .is_some_and(|count| count != WHOLE_DATABASES_COUNT)
        {
            return Err(ClusterSettingsError::Layout(
                "always has 16 databases; remove --databases",
            ));
        }
        let weight = self.weight.unwrap_or(1);
        if weight == 0 {
            return Err(ClusterSettingsError::Weight(weight));
        }
        if self.vote_only == Some(true)
            && (join.is_empty()
                || self
                    .format_level
                    .is_some_and(|level| level < FormatLevel::MEMORY.number()))
        {
            return Err(ClusterSettingsError::VoteOnly);
        }
        let zone = self.zone.clone().unwrap_or_default();
        let directory = self.node_dir.clone();
        Ok(Some(ClusterConfig {
            port,
            announce_host,
            announce_port,
            client_port: self.cluster_client_port,
            has_core_ports: self.core_ports == Some(true),
            join,
            bootstrap_expect: expect,
            replicas,
            layout,
            zone: Zone::new(&zone).map_err(|_| ClusterSettingsError::Zone(zone))?,
            weight,
            is_vote_only: self.vote_only == Some(true),
            directory: directory.unwrap_or_else(|| format!("fulmar-{resp_port}").into()),
            minority: match self.minority {
                None | Some(MinorityMode::Serve) => Minority::Serve,
                Some(MinorityMode::Refuse) => Minority::Refuse,
            },
            repeats_writes: self.unanswered_writes == Some(UnansweredWrites::Repeat),
            rebuild_delay: Duration::from_secs(self.rebuild_delay.unwrap_or(REBUILD_DELAY_SECONDS)),
            has_default_drain_timeout: self.drain_timeout.is_none(),
            drain_timeout: Duration::from_secs(
                self.drain_timeout.unwrap_or(DRAIN_TIMEOUT_SECONDS).into(),
            ),
            hang_timeout: Duration::from_secs(
                self.hang_timeout
                    .map_or(HANG_TIMEOUT_SECONDS, u32::from)
                    .into(),
            ),
            replica_lag_ms_max: self.max_replica_lag_ms.unwrap_or(REPLICA_LAG_MS_MAX),
            format_level: match self.format_level {
                None => FormatLevel::NEWEST,
                Some(level) => {
                    FormatLevel::new(level).ok_or(ClusterSettingsError::FormatLevel(level))?
                }
            },
            secret: self.secret()?,
        }))
    }

    /// Refuses flags that would have no effect.
    fn refuse_cluster_flags(&self) -> Result<(), ClusterSettingsError> {
        let given = [
            ("--cluster-port", self.cluster_port.is_some()),
            ("--cluster-client-port", self.cluster_client_port.is_some()),
            ("--join", self.join.is_some()),
            ("--bootstrap-expect", self.bootstrap_expect.is_some()),
            ("--replicas", self.replicas.is_some()),
            ("--layout", self.layout.is_some()),
            ("--announce", self.announce.is_some()),
            ("--zone", self.zone.is_some()),
            ("--weight", self.weight.is_some()),
            ("--vote-only", self.vote_only == Some(true)),
            ("--node-dir", self.node_dir.is_some()),
            ("--minority", self.minority.is_some()),
            ("--unanswered-writes", self.unanswered_writes.is_some()),
            ("--rebuild-delay", self.rebuild_delay.is_some()),
            ("--drain-timeout", self.drain_timeout.is_some()),
            ("--hang-timeout", self.hang_timeout.is_some()),
            ("--max-replica-lag-ms", self.max_replica_lag_ms.is_some()),
            ("--format-level", self.format_level.is_some()),
            ("--cluster-secret-file", self.cluster_secret_file.is_some()),
        ];
        match given.iter().find(|(_, is_given)| *is_given) {
            Some((flag, _)) => Err(ClusterSettingsError::NotACluster(flag)),
            None => Ok(()),
        }
    }

    fn announced(&self, bind: IpAddr) -> Result<(String, Option<u16>), ClusterSettingsError> {
        let Some(announce) = &self.announce else {
            if bind.is_unspecified() {
                return Err(ClusterSettingsError::NoAnnounce(bind));
            }
            return Ok((bind.to_string(), None));
        };
        let wrong = || ClusterSettingsError::Announce(announce.clone());
        if announce.parse::<IpAddr>().is_ok() {
            return Ok((announce.clone(), None));
        }
        let (host, port) = match announce.rsplit_once(':') {
            None => (announce.as_str(), None),
            Some((host, port)) => (host, Some(port.parse().map_err(|_| wrong())?)),
        };
        let host = host.trim_matches(['[', ']']);
        if host.is_empty() || host.bytes().any(|byte| byte.is_ascii_whitespace()) {
            return Err(wrong());
        }
        Ok((host.to_owned(), port))
    }

    fn joined(&self) -> Result<Vec<Endpoint>, ClusterSettingsError> {
        let parse = |text: &String| {
            text.trim()
                .parse()
                .map_err(|_| ClusterSettingsError::Join(text.clone()))
        };
        self.join.iter().flatten().map(parse).collect()
    }

    pub(super) fn secret(&self) -> Result<Vec<u8>, ClusterSettingsError> {
        let Some(path) = &self.cluster_secret_file else {
            return Ok(Vec::new());
        };
        let read = || {
            if fs::metadata(path)?.len() > SECRET_BYTES_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            fs::read(path)
        };
        let secret = read().map_err(|error| ClusterSettingsError::Secret {
            path: path.clone(),
            error,
        })?;
        Ok(secret.trim_ascii().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterSettingsError, Settings};

    fn cluster() -> Settings {
        Settings {
            cluster: Some(true),
            ..Settings::default()
        }
    }

    #[test]
    fn the_defaults_are_a_cluster_of_one() {
        let config = cluster().cluster_config().expect("valid").expect("on");
        assert_eq!(
            (config.port, config.replicas, config.weight),
            (16_379, 1, 1)
        );
        assert_eq!(config.announce_host, "127.0.0.1");
        assert!(config.join.is_empty() && config.secret.is_empty());
        assert!(
            Settings::default()
                .cluster_config()
                .expect("valid")
                .is_none()
        );
    }

    #[test]
    fn announced_addresses_take_hosts_and_ports() {
        for (text, host, port) in [
            ("cache-1", "cache-1", None),
            ("cache-1:7000", "cache-1", Some(7_000)),
            ("10.0.0.1:7000", "10.0.0.1", Some(7_000)),
            ("::1", "::1", None),
            ("[::1]:7000", "::1", Some(7_000)),
        ] {
            let settings = Settings {
                announce: Some(text.into()),
                ..cluster()
            };
            let config = settings.cluster_config().expect(text).expect("on");
            assert_eq!(
                (config.announce_host.as_str(), config.announce_port),
                (host, port)
            );
        }
    }

    #[test]
    fn settings_that_make_no_sense_are_refused() {
        let refused = |change: fn(&mut Settings)| {
            let mut settings = cluster();
            change(&mut settings);
            settings.cluster_config().expect_err("makes no sense")
        };
        use ClusterSettingsError as Error;
        let without = refused(|s| {
            s.cluster = None;
            s.weight = Some(2);
        });
        assert!(matches!(without, Error::NotACluster("--weight")));
        assert!(matches!(
            refused(|s| s.port = Some(60_000)),
            Error::NoPort(60_000)
        ));
        assert!(matches!(
            refused(|s| s.replicas = Some(4)),
            Error::Replicas(4)
        ));
        assert!(matches!(refused(|s| s.weight = Some(0)), Error::Weight(0)));
        assert!(matches!(
            refused(|s| s.bootstrap_expect = Some(3)),
            Error::Expect(3)
        ));
        assert!(matches!(
            refused(|s| s.join = Some(vec!["nohost".into()])),
            Error::Join(..)
        ));
        assert!(matches!(
            refused(|s| s.announce = Some("a b".into())),
            Error::Announce(_)
        ));
        assert!(matches!(
            refused(|s| s.zone = Some("z".repeat(33))),
            Error::Zone(_)
        ));
        let anywhere = refused(|s| s.bind = Some("0.0.0.0".parse().expect("an address")));
        assert!(matches!(anywhere, Error::NoAnnounce(_)));
    }
}
