//! `fulmar import`.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use clap::Args;
use fulmar::login::Login;

use super::follower::Follower;
use super::loader::Loader;
use super::losses::Losses;
use super::mirror::Mirror;
use super::pipeline::Pipeline;
use super::progress::Progress;
use super::remote::Remote;
use super::replica::Replica;
use super::sources::{RESHARDED, Sources, refuse_open_slots};
use super::{Done, Failure, clock, files, memcached, scan};
use crate::node::NodeError;
use crate::size::Size;
use crate::tool::{Ending, Target};

#[derive(Args)]
pub(crate) struct Import {
    /// A Redis or Valkey RDB file or AOF directory, or Fulmar snapshots. Files may be gzipped; use - for stdin
    #[arg(value_name = "FILE", required_unless_present = "from")]
    file: Vec<PathBuf>,
    /// Server to copy from, or any node of a cluster: redis://HOST:PORT, optionally with USER:PASSWORD@. Use rediss:// for
    /// TLS, and memcached://HOST:PORT,... for memcached
    #[arg(
        long,
        value_name = "URL",
        env = "FULMAR_IMPORT_FROM",
        hide_env_values = true,
        conflicts_with = "file"
    )]
    from: Option<String>,
    /// CA certificates used to verify the source (PEM); with memcached://, this turns TLS on [default: the system's]
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    from_ca_cert_file: Option<PathBuf>,
    /// Client certificate presented to the source (PEM)
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with = "file",
        requires = "from_key_file"
    )]
    from_cert_file: Option<PathBuf>,
    /// Private key for the client certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "from_cert_file")]
    from_key_file: Option<PathBuf>,
    /// Keep applying the source's writes until Ctrl-C or SIGTERM; does not work with memcached
    #[arg(long, conflicts_with = "file")]
    follow: bool,
    /// Use SCAN and DUMP even if the source allows PSYNC, so that the source does not fork
    #[arg(long, conflicts_with = "file")]
    scan: bool,
    /// Maximum number of bytes to copy per second; 0 for no limit. Does not limit the writes that --follow receives through PSYNC
    #[arg(long, value_name = "SIZE", default_value = "100MiB")]
    rate: Size,
    #[command(flatten)]
    target: Target,
}

impl Import {
    pub(crate) fn run(self) -> Done<Ending> {
        let (progress, import) = (Progress::new(self.rate), Arc::new(self));
        let mut target = Pipeline::new(import.target.connect()?)?;
        let losses = Losses::read(&mut target.node);
        clock::set_by(&mut target)?;
        drop(target);
        if import.follow && scan::count(&mut Pipeline::to_all_keys(import.target.connect()?)?)? > 0
        {
            errln!(
                "fulmar: the target is not empty; its keys stay unless the source has them, names them in a write, or flushes or swaps their database"
            );
        }
        let ending = if !import.file.is_empty() {
            let import = Arc::clone(&import);
            progress.watch(vec![move |progress: &Progress| {
                files::copy(&import.file, &mut import.loader(progress)?, progress)
            }])
        } else if let Some(list) =
            (import.from.as_deref()).and_then(|url| url.strip_prefix(memcached::SCHEME))
        {
            if import.follow {
                return Err(Failure::Other(
                    "--follow does not work with memcached; remove it to copy the keys once"
                        .to_owned(),
                ));
            }
            let job = |url: String| {
                let import = Arc::clone(&import);
                move |progress: &Progress| import.copy_memcached(&url, progress)
            };
            progress.watch(memcached::servers(list).into_iter().map(job).collect())
        } else {
            import.copy_servers(&progress)
        };
        match progress.report("imported", ending)? {
            Ending::Interrupted => Ok(Ending::Interrupted),
            _ if losses.report(&mut import.target.connect()?) => Ok(Ending::Unwell),
            _ if progress.is_still_written.load(Relaxed) => {
                errln!(
                    "fulmar: clients are still writing to the source, and the target lacks their last writes"
                );
                Ok(Ending::Unwell)
            }
            ending => Ok(ending),
        }
    }

    fn loader<'p>(&self, progress: &'p Progress) -> Done<Loader<'p>> {
        Ok(Loader::new(
            Pipeline::to_all_keys(self.target.connect()?)?,
            progress,
        ))
    }

    fn source_login(&self) -> Login {
        Login {
            tls_ca_cert_file: self.from_ca_cert_file.clone(),
            tls_cert_file: self.from_cert_file.clone(),
            tls_key_file: self.from_key_file.clone(),
            ..Login::default()
        }
    }

    fn copy_memcached(&self, url: &str, progress: &Progress) -> Done {
        let login = Login {
            tls: self.from_ca_cert_file.is_some(),
            ..self.source_login()
        };
        memcached::Source::connect(url, login)?
            .copy_to(Pipeline::to_all_keys(self.target.connect()?)?, progress)
    }

    fn source(&self) -> Remote<'_> {
        Remote {
            flag: "--from",
            url: self.from.as_deref().unwrap_or_default(),
            login: self.source_login(),
        }
    }

    fn sources(&self) -> Done<Sources> {
        Sources::ask(Pipeline::new(self.source().connect()?)?)
    }

    fn copy_servers(self: &Arc<Self>, progress: &Arc<Progress>) -> Done<Ending> {
        let sources = self.sources()?;
        let (is_cluster, is_fulmar) = (sources.is_cluster, sources.is_fulmar);
        let job = |address: String| {
            let import = Arc::clone(self);
            move |progress: &Progress| import.copy_server(&address, is_cluster, is_fulmar, progress)
        };
        let ending = progress.watch(sources.addresses().into_iter().map(job).collect())?;
        // The scan and the mirror have watched a cluster of Fulmar, and its first node may be gone.
        if matches!(ending, Ending::Well) && !(is_cluster && is_fulmar) {
            self.sources()?.confirm(&sources, self.follow, progress)?;
            // A follower sees each key that moves.
            for address in sources
                .addresses()
                .iter()
                .filter(|_| is_cluster && !self.follow)
            {
                refuse_open_slots(Pipeline::new(self.source().connect_to(address)?)?)?;
            }
        }
        Ok(ending)
    }

    fn copy_server(
        &self,
        address: &str,
        is_cluster: bool,
        is_fulmar: bool,
        progress: &Progress,
    ) -> Done {
        let open = if is_fulmar {
            Pipeline::to_source
        } else {
            Pipeline::to_redis_source
        };
        let (mut source, mut loader) = (
            open(self.source().connect_to(address)?)?,
            self.loader(progress)?,
        );
        loader.target.require_other_than(&mut source)?;
        progress
            .total_count
            .fetch_add(scan::count(&mut source)?, Relaxed);
        let copied = match (!self.scan && !is_fulmar)
            .then(|| Replica::begin(self.source().connect_to(address)?))
        {
            Some(Ok(replica)) if self.follow => {
                Follower::new(replica, loader, is_cluster, progress).run()
            }
            Some(Ok(mut replica)) => loader.load(|take| replica.read_data(take)),
            None | Some(Err(Failure::Node(NodeError::Refused { .. }))) => match self.follow {
                true => Mirror::begin(source, loader, progress).and_then(Mirror::run),
                false => scan::copy(source, loader, progress),
            },
            Some(Err(failure)) => Err(failure),
        };
        copied.map_err(|failure| match failure {
            Failure::Node(NodeError::Refused {
                address: from,
                text,
            }) if from == address && (text.starts_with("MOVED ") || text.starts_with("ASK ")) => {
                Failure::Other(RESHARDED.to_owned())
            }
            other => other.about(format!("the data of {address}")),
        })
    }
}
