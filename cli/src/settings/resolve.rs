//! Checks the settings, and fills in the defaults.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use fulmar_server::machine::{Granted, parse_cpus};
use fulmar_server::{
    Bind, Config, DATABASES_COUNT_MAX, Dispatch, Eviction, HOT_COPY_MS_MAX, Io, MemcachedConfig,
    SHARD_BYTES_MIN, UnixSocket, base_bytes_max,
};

use super::choices::ReplicationInfo;
use super::choices::{DispatchMode, IoChoice, Switch};
use super::password::Secret;
use super::permissions::Permissions;
use super::reload::{Tunable, by_name};
use super::{Settings, SettingsError, defaults, file};
use crate::log::{self, Log};
use crate::size::Size;

const PORT: u16 = 6_379;
const HTTP_PORT: u16 = 8_379;
const SENTINEL_NAME: &str = "mymaster";
const PREFIX_SEPARATORS: &str = ":/|{}";
const HOT_KEY_RPS: u32 = 1_000;
const HOT_COPY_MS: u16 = 250;
/// In seconds.
const RETURN_MEMORY_AFTER: u32 = 10;
const CLIENTS_MAX: usize = 10_000;
const DATABASES: u8 = 16;
const VALUE_BYTES_MAX: usize = 64 << 20;
/// By default, a client that does not read its replies may buffer the memory limit divided by this.
const CLIENT_BUFFER_DIVISOR: u64 = 4;

impl Settings {
    /// Combines these settings with those of the file and the defaults.
    ///
    /// # Errors
    /// See [`SettingsError`].
    pub(crate) fn resolve(&self) -> Result<Config, SettingsError> {
        let settings = self.with_file()?;
        let granted = Granted::read();
        let mut cpus = settings.cpus(&granted)?;
        if settings.cpus.is_none() && granted.cpu_quota.is_some() {
            defaults::begin_anywhere(&mut cpus);
        }
        let shards = settings
            .shards
            .unwrap_or_else(|| defaults::shards(&granted, cpus.len(), settings.max_memory).0);
        if !(1..=defaults::SHARDS_MAX).contains(&shards) {
            return Err(SettingsError::ShardsCount(shards));
        }
        let Tunable {
            clients_max,
            hot_key_rps,
            hot_copy_ms,
            http_hosts,
            log_level: _,
            password,
            eviction,
            shares,
            memory_max: _,
            parameters,
            named: _,
        } = settings.tunable()?;
        let (value_size, databases) = (settings.value_size()?, settings.databases()?);
        let has_tcp = settings.no_tcp != Some(true);
        let http_port = (settings.http_port).unwrap_or(if has_tcp { HTTP_PORT } else { 0 });
        settings.check_no_tcp()?;
        let memory_bytes_max = settings.memory_bytes_max(&granted, shards)?;
        let client_buffer = (settings.client_output_buffer_limit).filter(|size| size.0 > 0);
        let client_buffer = client_buffer.unwrap_or(Size(memory_bytes_max / CLIENT_BUFFER_DIVISOR));
        let return_after = settings.return_memory_after.unwrap_or(RETURN_MEMORY_AFTER);
        let config = Config {
            bind: settings.bind(),
            port: settings.resp_port(),
            has_tcp,
            sentinel_port: settings.sentinel_port.filter(|&port| port != 0),
            sentinel_names: (settings.sentinel_names.clone())
                .unwrap_or_else(|| vec![SENTINEL_NAME.to_owned()]),
            is_sentinel_open: settings.is_sentinel_open()?,
            has_redis_roles: settings.replication_info == Some(ReplicationInfo::Redis),
            unix_socket: settings.socket_at(settings.unix_socket.as_ref())?,
            memcached: MemcachedConfig {
                port: settings.memcached_port.filter(|&port| port != 0),
                tls_port: settings.tls_memcached_port.filter(|&port| port != 0),
                unix_socket: settings.socket_at(settings.memcached_unix_socket.as_ref())?,
            },
            http_port: (http_port != 0).then_some(http_port),
            http_hosts,
            password,
            users_file: settings.aclfile.clone(),
            tls: settings.tls()?,
            are_metrics_open: settings.open_metrics == Some(true),
            is_protected: settings.protected_mode == Some(Switch::Yes),
            shards,
            cpus,
            are_pinned: settings.cpus.is_some(),
            databases: if settings.is_cluster() { 1 } else { databases },
            memory_bytes_max,
            value_bytes_max: usize::try_from(value_size.0).expect("at most 512 MiB"),
            return_after_ms: (return_after != 0).then(|| u64::from(return_after) * 1_000),
            client_buffer_bytes_max: usize::try_from(client_buffer.0).unwrap_or(usize::MAX),
            clients_max,
            cluster: settings.cluster_config()?,
            snapshots: settings.snapshot_config()?,
            flash: settings.flash_config()?,
            dispatch: match settings.dispatch {
                None | Some(DispatchMode::Borrow) => Dispatch::Borrow,
                Some(DispatchMode::Message) => Dispatch::Message,
            },
            io: match settings.io {
                None | Some(IoChoice::Auto) => None,
                Some(IoChoice::Uring) => Some(Io::Uring),
                Some(IoChoice::Epoll) => Some(Io::Epoll),
            },
            prefix_separators: settings.prefix_separators()?,
            compression_exempt: settings
                .compression_exempt
                .iter()
                .flatten()
                .map(|prefix| prefix.trim().to_owned())
                .filter(|prefix| !prefix.is_empty())
                .collect(),
            hot_key_rps,
            hot_copy_ms,
            eviction,
            parameters: parameters.into_values().collect(),
            shares,
            file: None,
            log: None,
        };
        config.check_shares().map_err(SettingsError::Shares)?;
        Ok(config)
    }

    /// The path of the configuration file, absolute.
    ///
    /// # Errors
    /// The working directory can't be determined.
    pub(crate) fn file(&self) -> io::Result<Option<PathBuf>> {
        self.config.as_ref().map(absolute).transpose()
    }

    /// Adds the line number to an error about a setting that came from the configuration file.
    pub(crate) fn locate(&self, error: SettingsError) -> SettingsError {
        match &self.config {
            Some(path) => file::locate(self, path, error),
            None => error,
        }
    }

    /// Starts the log that these settings describe.
    pub(crate) fn start_log(&self) -> Arc<Log> {
        log::start(
            self.log_format.unwrap_or_default(),
            log::level(self.log_level),
        )
    }

    /// The address at which clients on the same machine reach a server with these settings.
    ///
    /// # Errors
    /// The configuration file can't be read.
    pub(crate) fn local_address(&self) -> Result<SocketAddr, SettingsError> {
        let settings = self.with_file()?;
        let ip = match settings.bind().first().ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            ip => ip,
        };
        Ok(SocketAddr::new(ip, settings.resp_port()))
    }

    pub(super) fn value_size(&self) -> Result<Size, SettingsError> {
        let size = self.max_value_size.unwrap_or(Size(VALUE_BYTES_MAX as u64));
        (1..=512 << 20)
            .contains(&size.0)
            .then_some(size)
            .ok_or(SettingsError::ValueSize(size))
    }

    pub(super) fn databases(&self) -> Result<u8, SettingsError> {
        let count = self.databases.unwrap_or(DATABASES);
        (1..=DATABASES_COUNT_MAX)
            .contains(&count)
            .then_some(count)
            .ok_or(SettingsError::DatabasesCount(count))
    }

    fn is_sentinel_open(&self) -> Result<bool, SettingsError> {
        let is_shared =
            [None, Some(0), Some(self.resp_port()), self.tls_port].contains(&self.sentinel_port);
        match self.open_sentinel == Some(true) && is_shared {
            true => Err(SettingsError::OpenSentinel),
            false => Ok(self.open_sentinel == Some(true)),
        }
    }

    fn check_no_tcp(&self) -> Result<(), SettingsError> {
        let ports = [
            self.port,
            self.http_port,
            self.memcached_port,
            self.sentinel_port,
            self.tls_port,
            self.tls_http_port,
            self.tls_memcached_port,
        ];
        let wants_port = self.is_cluster() || ports.into_iter().flatten().any(|port| port != 0);
        let has_socket = self.unix_socket.is_some() || self.memcached_unix_socket.is_some();
        if self.no_tcp == Some(true) && (wants_port || !has_socket) {
            Err(SettingsError::NoTcp)
        } else {
            Ok(())
        }
    }

    /// The RESP port. As in redis.conf, 0 disables the plaintext port if there is a TLS port.
    pub(super) fn resp_port(&self) -> u16 {
        match (self.port.unwrap_or(PORT), self.tls_port) {
            (0, Some(tls_port)) => tls_port,
            (port, _) => port,
        }
    }

    /// These settings, with the missing ones taken from the configuration file.
    ///
    /// # Errors
    /// The file is invalid.
    pub(crate) fn with_file(&self) -> Result<Self, SettingsError> {
        let Some(path) = &self.config else {
            return Ok(self.clone());
        };
        let mut settings = self.clone().or(file::read(path)?);
        settings.config = None;
        Ok(settings)
    }

    /// Takes over what pipes such as `<(command)` provide, since they would be empty at the next reading.
    ///
    /// # Errors
    /// What they provide is invalid.
    pub(crate) fn read_pipes(&mut self) -> Result<(), SettingsError> {
        if self.config.as_deref().is_some_and(is_pipe) {
            *self = self.with_file()?;
        }
        if self.requirepass_file.as_deref().is_some_and(is_pipe) {
            self.requirepass = self.password_text()?.map(Secret);
            self.requirepass_file = None;
        }
        Ok(())
    }

    /// The settings that can change while the server runs.
    pub(super) fn tunable(&self) -> Result<Tunable, SettingsError> {
        let clients_max = self.maxclients.unwrap_or(CLIENTS_MAX);
        if clients_max == 0 {
            return Err(SettingsError::NoClients);
        }
        let hot_copy_ms = self.hot_copy_ms.unwrap_or(HOT_COPY_MS);
        if hot_copy_ms > HOT_COPY_MS_MAX {
            return Err(SettingsError::HotCopyMs(hot_copy_ms));
        }
        let rules = self
            .shares
            .iter()
            .flatten()
            .map(|rule| rule.trim())
            .filter(|rule| !rule.is_empty());
        let rules = rules.map(|rule| {
            rule.parse()
                .map_err(|reason| SettingsError::Shares(format!("in {rule:?}: {reason}")))
        });
        Ok(Tunable {
            shares: rules.collect::<Result<_, _>>()?,
            clients_max,
            hot_key_rps: self.hot_key_rps.unwrap_or(HOT_KEY_RPS),
            hot_copy_ms,
            http_hosts: self.http_hosts.clone().unwrap_or_default(),
            log_level: log::level(self.log_level),
            password: self.password()?,
            memory_max: self.max_memory,
            parameters: self.parameters()?,
            eviction: self.eviction.map_or_default(Eviction::from),
            named: (by_name(self).into_iter())
                .filter_map(|(name, value)| (!value.is_null()).then_some(name))
                .collect(),
        })
    }

    fn prefix_separators(&self) -> Result<Option<String>, SettingsError> {
        let separators = self
            .prefix_separators
            .as_deref()
            .unwrap_or(PREFIX_SEPARATORS);
        match separators.is_ascii() {
            true => Ok((self.sampling != Some(Switch::No)).then(|| separators.to_owned())),
            false => Err(SettingsError::Separators),
        }
    }

    pub(super) fn bind(&self) -> Bind {
        let bind = self.bind.clone();
        bind.unwrap_or_else(|| Ipv4Addr::LOCALHOST.into())
    }

    fn socket_at(&self, path: Option<&PathBuf>) -> Result<Option<UnixSocket>, SettingsError> {
        let mode = self.unix_socket_perm.map(|Permissions(mode)| mode);
        if mode.is_some() && self.unix_socket.is_none() && self.memcached_unix_socket.is_none() {
            return Err(SettingsError::NoUnixSocket);
        }
        Ok(path.cloned().map(|path| UnixSocket { path, mode }))
    }

    fn cpus(&self, granted: &Granted) -> Result<Vec<usize>, SettingsError> {
        let allowed = granted.cpus.clone();
        let Some(list) = &self.cpus else {
            return Ok(allowed);
        };
        let cpus = parse_cpus(list).ok_or_else(|| SettingsError::CpuList(list.clone()))?;
        match cpus.iter().find(|cpu| !allowed.contains(cpu)) {
            Some(&cpu) => Err(SettingsError::CpuForbidden { cpu, allowed }),
            None => Ok(cpus),
        }
    }

    fn memory_bytes_max(&self, granted: &Granted, shards: u16) -> Result<u64, SettingsError> {
        let limit = self
            .max_memory
            .unwrap_or_else(|| defaults::max_memory(granted, shards).0);
        let least = Size(u64::from(shards) * SHARD_BYTES_MIN);
        if limit.0 < least.0 {
            return Err(SettingsError::MemoryTooSmall {
                limit,
                least,
                shards,
            });
        }
        // Exceeding a cgroup limit is not an error: that limit can be raised later, and the cache may never fill up.
        if limit.0 > granted.memory_bytes && !granted.is_memory_of_group {
            return Err(SettingsError::MemoryTooLarge {
                limit,
                memory: defaults::memory(granted),
            });
        }
        let base = Size(base_bytes_max(shards));
        if limit.0.saturating_add(base.0) > granted.memory_bytes {
            tracing::warn!(
                "the memory limit of {limit} plus the server's own {base} exceed {}, so the system may kill \
                 this process; grant it more memory, or lower --max-memory",
                defaults::memory(granted)
            );
        }
        Ok(limit.0)
    }
}

pub(crate) fn is_pipe(path: &Path) -> bool {
    path.metadata().is_ok_and(|one| one.file_type().is_fifo())
}
