//! `fulmar export`.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use clap::{Args, ValueEnum};
use fulmar_commands::rdb::{Dialect, Entry, Writer, Written};
use redis::FromRedisValue;

use super::files::is_standard;
use super::losses::Losses;
use super::pipeline::{Pipeline, is_passing};
use super::progress::Progress;
use super::{Done, Failure, IS_STDOUT_TAKEN, scan};
use crate::size::Size;
use crate::tool::{Ending, Target};

#[derive(Args)]
pub(crate) struct Export {
    /// File to write; it appears only when it is complete. - for stdout
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Oldest server that is to load the file
    #[arg(long, value_enum, default_value = "redis-7.0")]
    format: Format,
    /// Maximum number of bytes to read a second; 0 for no limit
    #[arg(long, value_name = "SIZE", default_value = "100MiB")]
    rate: Size,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    /// Any Valkey loads it, too; hash fields lose their own TTLs
    #[value(name = "redis-7.0")]
    Common,
    /// With the TTLs of hash fields; Valkey does not load it
    #[value(name = "redis-7.4")]
    Redis,
    /// With the TTLs of hash fields; Redis does not load it
    #[value(name = "valkey-9")]
    Valkey,
}

impl Export {
    pub(crate) fn run(self) -> Done<Ending> {
        let is_piped = is_standard(&self.file);
        IS_STDOUT_TAKEN.store(is_piped, Relaxed);
        if is_piped && io::stdout().is_terminal() {
            return Err(Failure::Other(
                "stdout is a terminal; redirect it".to_owned(),
            ));
        } else if !is_piped && fs::metadata(&self.file).is_ok_and(|there| !there.is_file()) {
            return Err(Failure::Other(format!(
                "{} is not an ordinary file",
                self.file.display()
            )));
        }
        let mut aside = self.file.clone().into_os_string();
        aside.push(format!(".{}.new", std::process::id()));
        let (progress, aside) = (Progress::new(self.rate), Arc::<Path>::from(aside.as_ref()));
        let (losses, export) = (Losses::read(&self.target)?, Arc::new(self));
        let (written, own) = (Arc::clone(&aside), Arc::clone(&export));
        let job = move |progress: &Progress| {
            let result = match is_piped {
                true => own.write(io::stdout().lock(), progress),
                false => own.write_file(&written, progress),
            };
            result.map_err(|failure| failure.about(own.file.display()))
        };
        let ending = progress.watch(vec![job]);
        let _ = fs::remove_file(aside);
        match ending? {
            Ending::Interrupted => Ok(Ending::Interrupted),
            ending => {
                // The file is whole, whatever became of the keys since.
                let _ = losses.report(&export.target);
                progress.report("exported", Ok(ending))
            }
        }
    }

    fn write_file(&self, aside: &Path, progress: &Progress) -> Done {
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(aside)?;
        self.write(&file, progress)?;
        file.sync_all()?;
        Ok(fs::rename(aside, &self.file)?)
    }

    fn write(&self, out: impl Write, progress: &Progress) -> Done {
        let mut server = Pipeline::to_all_keys(self.target.connect()?)?;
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
        read_keys(&mut server, progress, |entry, payload| {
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
        })?;
        Ok(writer.finish()?.flush()?)
    }
}

/// Calls `take` with each key and its payload. Large ones come last and one at a time, which bounds the memory here.
fn read_keys(
    server: &mut Pipeline,
    progress: &Progress,
    mut take: impl FnMut(&Entry, &[u8]) -> Done,
) -> Done {
    // The export must not change the order of eviction.
    server.call(&[b"CLIENT", b"NO-TOUCH", b"ON"], is_passing)?;
    let mut read = |server: &mut Pipeline, keys: &[Vec<u8>]| -> Done<usize> {
        let values = scan::dump(server, keys, progress)?;
        (values.iter()).try_for_each(|(entry, payload)| take(entry, payload))?;
        Ok(values.len())
    };
    let mut large = BTreeSet::new();
    scan::list(server, progress, |server, keys| {
        (keys.iter()).try_for_each(|key| server.push(&[b"MEMORY", b"USAGE", key]))?;
        let mut small = Vec::new();
        for (key, reply) in keys.into_iter().zip(server.finish()?) {
            match usize::from_redis_value(reply) {
                Ok(scan::LARGE_BYTES..) => _ = large.insert((server.database(), key)),
                _ => small.push(key),
            }
        }
        read(server, &small).map(drop)
    })?;
    for (database, key) in large {
        if !server.select(database)? || read(server, std::slice::from_ref(&key))? == 0 {
            progress.leave_out(
                &key,
                "they are large, and were gone or unreadable by their turn",
            );
        }
    }
    Ok(())
}
