//! Flags and variables go before the file.

use super::Settings;

impl Settings {
    pub(super) fn or(self, file: Self) -> Self {
        // The two are one setting, given in either way.
        let (requirepass, requirepass_file) = match (self.requirepass, self.requirepass_file) {
            (None, None) => (file.requirepass, file.requirepass_file),
            given => given,
        };
        Self {
            config: self.config,
            bind: self.bind.or(file.bind),
            port: self.port.or(file.port),
            open_sentinel: self.open_sentinel.or(file.open_sentinel),
            replication_info: self.replication_info.or(file.replication_info),
            sentinel_port: self.sentinel_port.or(file.sentinel_port),
            sentinel_names: self.sentinel_names.or(file.sentinel_names),
            unix_socket: self.unix_socket.or(file.unix_socket),
            memcached_port: self.memcached_port.or(file.memcached_port),
            memcached_unix_socket: self.memcached_unix_socket.or(file.memcached_unix_socket),
            unix_socket_perm: self.unix_socket_perm.or(file.unix_socket_perm),
            requirepass,
            requirepass_file,
            aclfile: self.aclfile.or(file.aclfile),
            tls_port: self.tls_port.or(file.tls_port),
            tls_http_port: self.tls_http_port.or(file.tls_http_port),
            tls_memcached_port: self.tls_memcached_port.or(file.tls_memcached_port),
            tls_cert_file: self.tls_cert_file.or(file.tls_cert_file),
            tls_key_file: self.tls_key_file.or(file.tls_key_file),
            tls_ca_cert_file: self.tls_ca_cert_file.or(file.tls_ca_cert_file),
            tls_auth_clients: self.tls_auth_clients.or(file.tls_auth_clients),
            tls_auth_clients_user: self.tls_auth_clients_user.or(file.tls_auth_clients_user),
            tls_cluster: self.tls_cluster.or(file.tls_cluster),
            tls_replication: self.tls_replication.or(file.tls_replication),
            protected_mode: self.protected_mode.or(file.protected_mode),
            open_metrics: self.open_metrics.or(file.open_metrics),
            http_port: self.http_port.or(file.http_port),
            http_hosts: self.http_hosts.or(file.http_hosts),
            shards: self.shards.or(file.shards),
            cpus: self.cpus.or(file.cpus),
            max_memory: self.max_memory.or(file.max_memory),
            databases: self.databases.or(file.databases),
            max_value_size: self.max_value_size.or(file.max_value_size),
            return_memory_after: self.return_memory_after.or(file.return_memory_after),
            client_output_buffer_limit: self
                .client_output_buffer_limit
                .or(file.client_output_buffer_limit),
            maxclients: self.maxclients.or(file.maxclients),
            dispatch: self.dispatch.or(file.dispatch),
            io: self.io.or(file.io),
            eviction: self.eviction.or(file.eviction),
            shares: self.shares.or(file.shares),
            compression: self.compression.or(file.compression),
            compression_exempt: self.compression_exempt.or(file.compression_exempt),
            flash_dir: self.flash_dir.or(file.flash_dir),
            flash_size: self.flash_size.or(file.flash_size),
            flash_write_limit: self.flash_write_limit.or(file.flash_write_limit),
            snapshot_dir: self.snapshot_dir.or(file.snapshot_dir),
            snapshot_every: self.snapshot_every.or(file.snapshot_every),
            snapshot_max_age: self.snapshot_max_age.or(file.snapshot_max_age),
            serve_while_loading: self.serve_while_loading.or(file.serve_while_loading),
            sampling: self.sampling.or(file.sampling),
            prefix_separators: self.prefix_separators.or(file.prefix_separators),
            hot_key_rps: self.hot_key_rps.or(file.hot_key_rps),
            hot_copy_ms: self.hot_copy_ms.or(file.hot_copy_ms),
            timeout: self.timeout.or(file.timeout),
            notify_keyspace_events: self.notify_keyspace_events.or(file.notify_keyspace_events),
            slowlog_log_slower_than: self
                .slowlog_log_slower_than
                .or(file.slowlog_log_slower_than),
            slowlog_max_len: self.slowlog_max_len.or(file.slowlog_max_len),
            latency_monitor_threshold: self
                .latency_monitor_threshold
                .or(file.latency_monitor_threshold),
            busy_reply_threshold: self.busy_reply_threshold.or(file.busy_reply_threshold),
            script_time_limit: self.script_time_limit.or(file.script_time_limit),
            tracking_table_max_keys: self
                .tracking_table_max_keys
                .or(file.tracking_table_max_keys),
            pubsub_output_buffer_limit: self
                .pubsub_output_buffer_limit
                .or(file.pubsub_output_buffer_limit),
            log_format: self.log_format.or(file.log_format),
            log_level: self.log_level.or(file.log_level),
            no_tcp: self.no_tcp.or(file.no_tcp),
            cluster: self.cluster.or(file.cluster),
            cluster_port: self.cluster_port.or(file.cluster_port),
            cluster_client_port: self.cluster_client_port.or(file.cluster_client_port),
            core_ports: self.core_ports.or(file.core_ports),
            join: self.join.or(file.join),
            bootstrap_expect: self.bootstrap_expect.or(file.bootstrap_expect),
            replicas: self.replicas.or(file.replicas),
            layout: self.layout.or(file.layout),
            announce: self.announce.or(file.announce),
            zone: self.zone.or(file.zone),
            weight: self.weight.or(file.weight),
            vote_only: self.vote_only.or(file.vote_only),
            node_dir: self.node_dir.or(file.node_dir),
            minority: self.minority.or(file.minority),
            unanswered_writes: self.unanswered_writes.or(file.unanswered_writes),
            rebuild_delay: self.rebuild_delay.or(file.rebuild_delay),
            drain_timeout: self.drain_timeout.or(file.drain_timeout),
            hang_timeout: self.hang_timeout.or(file.hang_timeout),
            max_replica_lag_ms: self.max_replica_lag_ms.or(file.max_replica_lag_ms),
            format_level: self.format_level.or(file.format_level),
            cluster_secret_file: self.cluster_secret_file.or(file.cluster_secret_file),
        }
    }
}
