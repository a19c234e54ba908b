//! `fulmar import`.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use clap::Args;
use fulmar_commands::rdb::{self, Record};
use redis::Value;

use super::follower::Follower;
use super::loader::Loader;
use super::mirror::Mirror;
use super::pipeline::Pipeline;
use super::progress::Progress;
use super::replica::Replica;
use super::tracking::Tracking;
use super::{Done, Failure, info_field, memcached, scan};
use crate::login::Login;
use crate::node::{Node, NodeError, REPLY_MAX};
use crate::size::Size;
use crate::tool::{Ending, Target};

#[derive(Args)]
pub(crate) struct Import {
    /// RDB file of Redis 6 to 8 or Valkey
    #[arg(value_name = "FILE", required_unless_present = "from")]
    file: Option<PathBuf>,
    /// Running server, or any node of a cluster: redis://HOST:PORT, perhaps with USER:PASSWORD@, or rediss:// for TLS;
    /// or memcached://HOST:PORT,...
    #[arg(
        long,
        value_name = "URL",
        env = "FULMAR_IMPORT_FROM",
        hide_env_values = true,
        conflicts_with = "file"
    )]
    from: Option<String>,
    /// CA certificates used to verify the source (PEM)
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    from_ca_cert_file: Option<PathBuf>,
    /// Keep applying the source's writes until Ctrl-C or SIGTERM
    #[arg(long, conflicts_with = "file")]
    follow: bool,
    /// Read the source by SCAN and DUMP even if it allows PSYNC, so that it does not fork
    #[arg(long, conflicts_with = "file")]
    scan: bool,
    /// Maximum number of bytes to copy a second; 0 for no limit. Writes that are followed by PSYNC never wait
    #[arg(long, value_name = "SIZE", default_value = "100MiB")]
    rate: Size,
    #[command(flatten)]
    target: Target,
}

impl Import {
    pub(crate) fn run(self) -> Done<Ending> {
        let (progress, import) = (Progress::new(self.rate), Arc::new(self));
        let (watcher, evicted_count) = (Arc::clone(&import), import.evicted_count()?);
        if import.follow && scan::count(&mut Pipeline::new(import.target.connect()?)?)? > 0 {
            eprintln!(
                "fulmar: the target is not empty; its keys stay unless the source has or writes them"
            );
        }
        let ending = if let Some(path) = import.file.clone() {
            progress.watch(vec![move |progress: &Progress| {
                (import.copy_file(&path, progress)).map_err(|failure| failure.about(path.display()))
            }])
        } else if let Some(list) =
            (import.from.as_deref()).and_then(|url| url.strip_prefix(memcached::SCHEME))
        {
            if import.follow {
                return Err(Failure::Other(
                    "memcached has no stream of writes to --follow".to_owned(),
                ));
            }
            let job = |url: String| {
                let import = Arc::clone(&import);
                move |progress: &Progress| import.copy_memcached(&url, progress)
            };
            progress.watch(memcached::servers(list).into_iter().map(job).collect())
        } else {
            let (sources, is_cluster) = import.sources()?;
            let job = |url: String| {
                let import = Arc::clone(&import);
                move |progress: &Progress| import.copy_server(&url, is_cluster, progress)
            };
            match progress.watch(sources.iter().cloned().map(job).collect()) {
                Ok(Ending::Well) if is_cluster && import.sources().is_ok_and(|(now, _)| now != sources) => Err(Failure::Other(
                    "the source cluster has other primaries now, so keys may be missing; flush the target, and begin again".to_owned(),
                )),
                ending => ending,
            }
        };
        let evicted_count =
            (watcher.evicted_count()).map_or(0, |count| count.saturating_sub(evicted_count));
        match progress.report("imported", ending)? {
            Ending::Well if evicted_count > 0 => {
                println!("the target is full: its node has evicted {evicted_count} keys meanwhile");
                Ok(Ending::Unwell)
            }
            ending => Ok(ending),
        }
    }

    /// Of the target's node; 0 if it does not tell.
    fn evicted_count(&self) -> Done<u64> {
        let info = self
            .target
            .connect()?
            .query::<String>(&["INFO", "stats"], REPLY_MAX);
        Ok((info.ok())
            .and_then(|info| info_field(&info, "evicted_keys")?.parse().ok())
            .unwrap_or(0))
    }

    fn loader<'p>(&self, progress: &'p Progress) -> Done<Loader<'p>> {
        Ok(Loader::new(
            Pipeline::new(self.target.connect()?)?,
            progress,
        ))
    }

    /// An ordinary file is checked first, so that nothing of a damaged one is stored.
    fn copy_file(&self, path: &Path, progress: &Progress) -> Done {
        let (file, mut loader) = (File::open(path)?, self.loader(progress)?);
        let metadata = file.metadata()?;
        let (mut input, bytes_count) = (
            BufReader::new(file),
            metadata.is_file().then_some(metadata.len()),
        );
        if bytes_count.is_some() {
            rdb::read(&mut input, bytes_count, &mut |record| -> Done {
                progress
                    .total_count
                    .fetch_add(matches!(record, Record::Key(_)).into(), Relaxed);
                Ok(())
            })?;
            input.rewind()?;
        }
        loader.load(|take| rdb::read(&mut input, bytes_count, take))?;
        if !input.fill_buf()?.is_empty() {
            progress.leave_out(
                path.as_os_str().as_encoded_bytes(),
                "what follows the RDB data, such as the commands of an append-only file",
            );
        }
        Ok(())
    }

    fn copy_memcached(&self, url: &str, progress: &Progress) -> Done {
        let login = Login {
            tls: self.from_ca_cert_file.is_some(),
            tls_ca_cert_file: self.from_ca_cert_file.clone(),
            ..Login::default()
        };
        memcached::Source::connect(url, login)?
            .copy_to(Pipeline::new(self.target.connect()?)?, progress)
    }

    /// Connects to the source, or to another node of its cluster.
    fn connect(&self, address: &str) -> Done<Node> {
        let mut login = Login {
            tls_ca_cert_file: self.from_ca_cert_file.clone(),
            ..Login::default()
        };
        login
            .take_from(self.from.as_deref().unwrap_or_default())
            .map_err(NodeError::Login)?;
        Node::connect(address, &login).map_err(|error| match error {
            NodeError::Address(address) => Failure::Other(format!(
                "--from {address}: expected a host that resolves, and a port"
            )),
            other => other.into(),
        })
    }

    /// The servers that have the source's keys, and whether they are a cluster. Any node of Fulmar serves all keys.
    fn sources(&self) -> Done<(Vec<String>, bool)> {
        let mut first = Pipeline::new(self.connect(self.from.as_deref().unwrap_or_default())?)?;
        let (info, address): (String, _) = (
            scan::ask(&mut first, &[b"INFO"])?,
            first.node.address().to_owned(),
        );
        let is_cluster = info_field(&info, "cluster_enabled") == Some("1");
        let is_fulmar = info_field(&info, "fulmar_version").is_some();
        // A node reports the changes to its own keys only.
        if is_fulmar && is_cluster && self.follow {
            return Err(Failure::Other(
                "a cluster of Fulmar can't be followed; let the new nodes join it, and the old ones leave".to_owned(),
            ));
        }
        if is_fulmar || !is_cluster {
            return Ok((vec![address], false));
        }
        let primary = |range: Vec<Value>| match range.get(2)?.as_sequence()? {
            [host, Value::Int(port), ..] => Some(
                match redis::from_redis_value_ref::<String>(host).unwrap_or_default() {
                    // A node that has never met another does not know its own address.
                    host if host.is_empty() => format!("{}:{port}", address.rsplit_once(':')?.0),
                    host if host.contains(':') => format!("[{host}]:{port}"),
                    host => format!("{host}:{port}"),
                },
            ),
            _ => None,
        };
        let ranges: Vec<Vec<Value>> = scan::ask(&mut first, &[b"CLUSTER", b"SLOTS"])?;
        let all: Option<Vec<_>> = ranges.into_iter().map(primary).collect();
        let mut all = all
            .filter(|all| !all.is_empty())
            .ok_or_else(|| first.node.unknown())?;
        all.sort();
        all.dedup();
        Ok((all, true))
    }

    fn copy_server(&self, address: &str, is_cluster: bool, progress: &Progress) -> Done {
        let (mut source, mut loader) = (
            Pipeline::new(self.connect(address)?)?,
            self.loader(progress)?,
        );
        progress
            .total_count
            .fetch_add(scan::count(&mut source)?, Relaxed);
        let copied = match (!self.scan).then(|| Replica::begin(self.connect(address)?)) {
            Some(Ok(replica)) if self.follow => {
                Follower::new(replica, loader, is_cluster, progress).run()
            }
            Some(Ok(mut replica)) => loader.load(|take| replica.read_data(take)),
            None | Some(Err(Failure::Node(NodeError::Refused { .. }))) => match self.follow {
                true => follow_by_scan(source, loader, progress),
                false => copy_by_scan(source, loader, progress),
            },
            Some(Err(failure)) => Err(failure),
        };
        copied.map_err(|failure| failure.about(format!("the data of {address}")))
    }
}

fn follow_by_scan(source: Pipeline, loader: Loader<'_>, progress: &Progress) -> Done {
    match Tracking::begin(source.another()?.node) {
        Err(Failure::Node(refusal @ NodeError::Refused { .. })) => Err(Failure::Other(format!(
            "--follow needs PSYNC or CLIENT TRACKING, but {refusal}; without --follow the keys are copied once"
        ))),
        tracking => Mirror::new(source, tracking?, loader, progress).run(),
    }
}

fn copy_by_scan(mut source: Pipeline, mut loader: Loader<'_>, progress: &Progress) -> Done {
    scan::copy_libraries(&mut source, &mut loader)?;
    loader.load(|take| {
        scan::scan(&mut source, progress, &mut |entry, payload| {
            rdb::read_payload((entry, payload), take)
        })
    })
}
