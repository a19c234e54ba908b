//! `fulmar export`.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use clap::{Args, ValueEnum};
use fulmar::login::Login;
use fulmar_commands::rdb::{Dialect, Entry, Writer, Written};

use super::files::is_standard;
use super::loader::Loader;
use super::losses::Losses;
use super::mirror::Mirror;
use super::pipeline::Pipeline;
use super::progress::Progress;
use super::remote::Remote;
use super::scan::LARGE_BYTES;
use super::{Done, Failure, IS_STDOUT_TAKEN, clock, scan};
use crate::size::Size;
use crate::tool::{Ending, Target};

#[derive(Args)]
pub(crate) struct Export {
    /// File to write; it appears only when it is complete. Use - for stdout
    #[arg(value_name = "FILE", required_unless_present = "to")]
    file: Option<PathBuf>,
    /// Running Redis, Valkey or Fulmar to copy the keys to: redis://HOST:PORT, optionally with USER:PASSWORD@, or rediss:// for TLS
    #[arg(
        long,
        value_name = "URL",
        env = "FULMAR_EXPORT_TO",
        hide_env_values = true,
        conflicts_with = "file"
    )]
    to: Option<String>,
    /// CA certificates used to verify the --to server (PEM) [default: the system's]
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    to_ca_cert_file: Option<PathBuf>,
    /// Client certificate presented to the --to server (PEM)
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with = "file",
        requires = "to_key_file"
    )]
    to_cert_file: Option<PathBuf>,
    /// Private key for the client certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "to_cert_file")]
    to_key_file: Option<PathBuf>,
    /// Keep the --to server up to date until Ctrl-C or SIGTERM, then report whether it is safe to switch clients to that server. The --to server must be empty at the start
    #[arg(long, conflicts_with = "file")]
    follow: bool,
    /// Oldest server version that must be able to load the file
    #[arg(long, value_enum, default_value = "redis-7.0", conflicts_with = "to")]
    format: Format,
    /// Maximum number of bytes to read per second; 0 for no limit
    #[arg(long, value_name = "SIZE", default_value = "100MiB")]
    rate: Size,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    /// Also loads in any version of Valkey; hash fields lose their own TTLs
    #[value(name = "redis-7.0")]
    Common,
    /// Keeps the TTLs of hash fields; Valkey can't load the file
    #[value(name = "redis-7.4")]
    Redis,
    /// Keeps the TTLs of hash fields; Redis can't load the file
    #[value(name = "valkey-9")]
    Valkey,
}

impl Export {
    pub(crate) fn run(mut self) -> Done<Ending> {
        match self.file.take() {
            Some(file) => self.copy_to_file(file),
            None => self.copy_to_server(),
        }
    }

    fn remote(&self) -> Remote<'_> {
        let login = Login {
            tls_ca_cert_file: self.to_ca_cert_file.clone(),
            tls_cert_file: self.to_cert_file.clone(),
            tls_key_file: self.to_key_file.clone(),
            ..Login::default()
        };
        Remote {
            flag: "--to",
            url: self.to.as_deref().unwrap_or_default(),
            login,
        }
    }

    fn copy_to_server(&self) -> Done<Ending> {
        let mut source = Pipeline::to_source(self.target.connect()?)?;
        let mut target = Pipeline::to_all_keys(self.remote().connect()?)?;
        target.require_other_than(&mut source)?;
        clock::set_by(&mut target)?;
        let (address, follows) = (target.node.address().to_owned(), self.follow);
        if follows && scan::count(&mut target)? > 0 {
            return Err(Failure::Other(format!(
                "{address} has keys, but --follow needs an empty target; flush it first"
            )));
        }
        let (progress, losses) = (Progress::new(self.rate), Losses::read(&mut target.node));
        progress
            .total_count
            .store(scan::count(&mut source)?, Relaxed);
        let ending = progress.watch(vec![move |progress: &Progress| {
            let loader = Loader::new(target, progress);
            match follows {
                true => Mirror::begin(source, loader, progress)?.run(),
                false => scan::copy(source, loader, progress),
            }
        }]);
        let ending = progress.report("exported", ending)?;
        if let Ending::Interrupted = ending {
            return Ok(ending);
        }
        let has_lost = losses.report(&mut self.remote().connect()?);
        let (ending, verdict) = if progress.is_still_written.load(Relaxed) {
            (
                Ending::Unwell,
                format!(
                    "do not switch: clients are still writing, and {address} lacks their last writes"
                ),
            )
        } else if has_lost || matches!(ending, Ending::Unwell) {
            (
                Ending::Unwell,
                format!("switch only if {address} does not need the data listed above"),
            )
        } else {
            (
                ending,
                format!("{address} has all writes: it is safe to switch"),
            )
        };
        if follows {
            say!("{verdict}");
        }
        Ok(ending)
    }

    fn copy_to_file(self, file: PathBuf) -> Done<Ending> {
        let is_piped = is_standard(&file);
        IS_STDOUT_TAKEN.store(is_piped, Relaxed);
        if is_piped && io::stdout().is_terminal() {
            return Err(Failure::Other(
                "stdout is a terminal; redirect it".to_owned(),
            ));
        } else if !is_piped && fs::metadata(&file).is_ok_and(|there| !there.is_file()) {
            return Err(Failure::Other(format!(
                "{} is not an ordinary file",
                file.display()
            )));
        }
        // Or the rename would replace a symbolic link, and leave its target outdated.
        let file = if is_piped { file } else { follow_links(file)? };
        let mut aside = file.clone().into_os_string();
        aside.push(format!(".{}.new", std::process::id()));
        let (progress, aside) = (Progress::new(self.rate), Arc::<Path>::from(aside.as_ref()));
        let (losses, export) = (Losses::read(&mut self.target.connect()?), Arc::new(self));
        let (written, own) = (Arc::clone(&aside), Arc::clone(&export));
        let job = move |progress: &Progress| {
            let result = match is_piped {
                true => own.write(io::stdout().lock(), progress),
                false => own.write_file(&file, &written, progress),
            };
            result.map_err(|failure| failure.about(file.display()))
        };
        let ending = progress.watch(vec![job]);
        let _ = fs::remove_file(aside);
        match ending? {
            Ending::Interrupted => Ok(Ending::Interrupted),
            ending => {
                // The file is whole, whatever became of the keys since.
                let _ = export
                    .target
                    .connect()
                    .map(|mut node| losses.report(&mut node));
                progress.report("exported", Ok(ending))
            }
        }
    }

    fn write_file(&self, path: &Path, aside: &Path, progress: &Progress) -> Done {
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(aside)?;
        self.write(&file, progress)?;
        file.sync_all()?;
        fs::rename(aside, path)?;
        // Not every directory can be read and synced.
        let _ = File::open(absolute(path)?.with_file_name("")).and_then(|folder| folder.sync_all());
        Ok(())
    }

    fn write(&self, out: impl Write, progress: &Progress) -> Done {
        let mut server = Pipeline::to_source(self.target.connect()?)?;
        clock::set_by(&mut server)?;
        let dialect = match self.format {
            Format::Common => Dialect::Common,
            Format::Redis => Dialect::Redis,
            Format::Valkey => Dialect::Valkey,
        };
        let libraries: Vec<u8> = scan::ask(&mut server, &[b"FUNCTION", b"DUMP"])?;
        let mut writer = Writer::new(BufWriter::new(out), dialect, &libraries)?;
        progress
            .total_count
            .store(scan::count(&mut server)?, Relaxed);
        let add = |entry: &Entry, payload: &[u8]| {
            if progress.is_ending.load(Relaxed) {
                return Err(Failure::Interrupted);
            }
            progress.pace(entry.key.len() + payload.len());
            let written = writer.add(entry, payload)?;
            if written == Written::WithoutFieldDeadlines {
                progress.leave_out(
                    &entry.key,
                    "only the TTLs of their fields; --format redis-7.4 or valkey-9 keeps them",
                );
            }
            for count in [&progress.read_count, &progress.copied_count] {
                count.fetch_add((written != Written::Before).into(), Relaxed);
            }
            Ok(())
        };
        scan::refuse_swaps(&mut server, |server| read_keys(server, progress, add))?;
        Ok(writer.finish()?)
    }
}

/// The file that a path leads to, which need not exist.
fn follow_links(mut path: PathBuf) -> Done<PathBuf> {
    const LINKS_MAX: usize = 40;
    for _ in 0..LINKS_MAX {
        match fs::read_link(&path) {
            Ok(target) => path = path.parent().unwrap_or(&path).join(target),
            Err(_) => return Ok(path),
        }
    }
    Err(Failure::Other(format!(
        "{} is in a loop of symbolic links",
        path.display()
    )))
}

/// Calls `take` with each key and its payload. Large ones come last and one at a time, which bounds the memory here.
fn read_keys(
    server: &mut Pipeline,
    progress: &Progress,
    mut take: impl FnMut(&Entry, &[u8]) -> Done,
) -> Done {
    let mut read = |server: &mut Pipeline, keys: &[Vec<u8>], sizes: &[usize]| -> Done<usize> {
        let values = scan::dump(server, keys, sizes, progress)?;
        (values.iter()).try_for_each(|(entry, payload)| take(entry, payload))?;
        Ok(values.len())
    };
    let mut large = BTreeSet::new();
    scan::list(server, progress, |server, keys| {
        let (sizes, mut small) = (scan::sizes_of(server, &keys)?, (Vec::new(), Vec::new()));
        for (key, bytes) in keys.into_iter().zip(sizes) {
            match bytes {
                LARGE_BYTES.. => _ = large.insert((server.database(), key)),
                _ => small.extend([(key, bytes)]),
            }
        }
        read(server, &small.0, &small.1).map(drop)
    })?;
    for (database, key) in large {
        if !server.select(database)?
            || read(server, std::slice::from_ref(&key), &[LARGE_BYTES])? == 0
        {
            progress.leave_out(
                &key,
                "they are large keys, which are exported last, and were gone or unreadable by then",
            );
        }
    }
    Ok(())
}
