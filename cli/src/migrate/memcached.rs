//! Copies the items of a memcached 1.6, with their flags and times to live.

use std::io::{BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fulmar::login::Login;

use super::pipeline::Pipeline;
use super::progress::Progress;
use super::{Done, Failure, unix_ms};
use crate::node::{Node, NodeError, REPLY_MAX};

pub(super) const SCHEME: &str = "memcached://";
const PORT: u16 = 11_211;
/// So many values are in memory at a time.
pub(super) const KEYS_PER_STEP: usize = 100;
/// How long and how often a server is asked again whose crawler has other work.
const BUSY_MAX: Duration = Duration::from_mins(10);
const BUSY_GAP: Duration = Duration::from_millis(200);
const LINE_BYTES_MAX: u64 = 4_096;
/// A greater number is a Unix time.
const RELATIVE_SECONDS_MAX: i64 = 30 * 24 * 60 * 60;

pub(super) struct Source(Node);

pub(super) struct Item {
    pub(super) key: Vec<u8>,
    /// For `ms`.
    pub(super) flags: String,
    pub(super) value: Vec<u8>,
}

/// One URL for each server of `USER:PASSWORD@HOST:PORT,HOST:PORT`, in the form that [`Login`] reads.
pub(super) fn servers(list: &str) -> Vec<String> {
    let (user, hosts) = list.split_at(list.rfind('@').map_or(0, |at| at + 1));
    let url = |host: &str| match host.rsplit(']').next().is_some_and(|end| end.contains(':')) {
        true => format!("redis://{user}{host}"),
        false => format!("redis://{user}{host}:{PORT}"),
    };
    hosts.trim_end_matches('/').split(',').map(url).collect()
}

impl Source {
    pub(super) fn connect(url: &str, mut login: Login) -> Done<Self> {
        let wrong = |_| {
            NodeError::Login(format!(
                "--from: expected {SCHEME}[USER:PASSWORD@]HOST:PORT,..."
            ))
        };
        let address = login.take_from(url).map_err(wrong)?;
        let token = (login.credentials()).map(|(user, password)| format!("{user} {password}"));
        login.password = None;
        let mut source = Self(Node::connect(&address, &login)?);
        source.0.set_wait(REPLY_MAX)?;
        source.0.send(b"mn\r\n")?;
        // Any other server would store the password as an item.
        if let (true, Some(token)) = (source.line()?.ends_with("unauthenticated"), token) {
            (source.0).send(format!("set login 0 1 {}\r\n{token}\r\n", token.len()).as_bytes())?;
            let line = source.line()?;
            if line != "STORED" {
                return Err(source.refusal(line));
            }
        }
        Ok(source)
    }

    pub(super) fn copy_to(mut self, mut target: Pipeline, progress: &Progress) -> Done {
        // The list waits in a file, since the server's crawler holds locks while it waits for a slow reader.
        let mut file = tempfile::tempfile()?;
        self.list(&mut BufWriter::new(&file), progress)?;
        file.rewind()?;
        let mut names = BufReader::new(file).lines();
        loop {
            let decode = |name: String| percent_encoding::percent_decode_str(&name).collect();
            let keys: Vec<Vec<u8>> = (names
                .by_ref()
                .take(KEYS_PER_STEP)
                .map(|name| name.map(decode)))
            .collect::<Result<_, _>>()?;
            if keys.is_empty() {
                return Ok(());
            }
            if progress.is_ending.load(Relaxed) {
                return Err(Failure::Interrupted);
            }
            let items = self.fetch(keys, progress)?;
            progress.pace(
                items
                    .iter()
                    .map(|item| item.key.len() + item.value.len())
                    .sum(),
            );
            store(&items, &mut target, progress)?;
        }
    }

    fn list(&mut self, out: &mut impl Write, progress: &Progress) -> Done {
        // The lists of `all` miss items that move between them.
        const LIST: &[u8] = b"lru_crawler metadump hash\r\n";
        let started = Instant::now();
        self.0.send(LIST)?;
        loop {
            let line = self.line()?;
            match line
                .strip_prefix("key=")
                .and_then(|rest| rest.split(' ').next())
            {
                Some(name) => writeln!(out, "{name}")?,
                None if line == "END" => return Ok(out.flush()?),
                None if progress.is_ending.load(Relaxed) => return Err(Failure::Interrupted),
                None if (line.starts_with("BUSY") || line.contains("locked try again"))
                    && started.elapsed() < BUSY_MAX =>
                {
                    std::thread::sleep(BUSY_GAP);
                    self.0.send(LIST)?;
                    continue;
                }
                None => {
                    return Err(self.refusal(format!("{line} (to `lru_crawler metadump hash`)")));
                }
            }
            progress.total_count.fetch_add(1, Relaxed);
        }
    }

    fn fetch(&mut self, keys: Vec<Vec<u8>>, progress: &Progress) -> Done<Vec<Item>> {
        let requests: Vec<_> = keys
            .iter()
            .map(|key| request("mg", key, "v f t c u"))
            .collect();
        self.0.send(&requests.concat())?;
        let (mut items, mut returned) = (Vec::new(), Vec::new());
        for key in keys {
            let line = self.line()?;
            let flag = |letter| {
                line.split(' ')
                    .skip(2)
                    .find_map(|word| word.strip_prefix(letter))
            };
            let value = match line.split(' ').collect::<Vec<_>>()[..] {
                ["VA", length, ..] => Some(self.value(length)?),
                ["EN"] => None,
                // Such as a long key that needs base64.
                ["CLIENT_ERROR", ..] if key.iter().any(|&byte| byte <= b' ') => {
                    progress.leave_out(&key, "memcached can't be asked for such keys");
                    continue;
                }
                _ => return Err(self.refusal(line)),
            };
            if let (Some(_), Some(version)) = (flag('W'), flag('c')) {
                // This read was chosen to compute a stale item. A client of the source must be.
                returned.push(request("md", &key, &format!("I C{version}")));
            }
            progress.read_count.fetch_add(1, Relaxed);
            let is_fresh =
                |value: &Vec<u8>| flag('X').is_none() && (flag('Z').is_none() || !value.is_empty());
            let expiry = match flag('t').and_then(|seconds| seconds.parse().ok()) {
                Some(-1) => Some(0),
                Some(seconds @ 1..=RELATIVE_SECONDS_MAX) => Some(seconds),
                Some(seconds @ 1..) => Some(unix_ms() / 1_000 + seconds),
                _ => None,
            };
            match (value.filter(is_fresh), expiry, flag('f')) {
                (Some(value), Some(expiry), Some(flags)) => items.push(Item {
                    key,
                    flags: format!("F{flags} T{expiry}"),
                    value,
                }),
                _ => _ = progress.expired_count.fetch_add(1, Relaxed),
            }
        }
        self.0.send(&returned.concat())?;
        returned.iter().try_for_each(|_| self.line().map(drop))?;
        Ok(items)
    }

    fn line(&mut self) -> Done<String> {
        let mut line = Vec::new();
        let read = self
            .0
            .input()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line);
        read.map_err(|error| self.0.failure(error))?;
        match line.last() {
            Some(b'\n') => Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned()),
            None => Err(self
                .0
                .failure(std::io::ErrorKind::UnexpectedEof.into())
                .into()),
            _ => Err(self.0.unknown().into()),
        }
    }

    fn value(&mut self, length: &str) -> Done<Vec<u8>> {
        let (length, mut value): (u32, _) =
            (length.parse().map_err(|_| self.0.unknown())?, Vec::new());
        let read = self.0.input().take(length.into()).read_to_end(&mut value);
        read.map_err(|error| self.0.failure(error))?;
        self.line()?;
        Ok(value)
    }

    fn refusal(&self, text: String) -> Failure {
        let address = self.0.address().to_owned();
        NodeError::Refused { address, text }.into()
    }
}

fn request(verb: &str, key: &[u8], flags: &str) -> Vec<u8> {
    match key.iter().all(|&byte| byte > b' ') {
        true => [verb.as_bytes(), b" ", key, b" ", flags.as_bytes(), b"\r\n"].concat(),
        false => format!("{verb} {} b {flags}\r\n", STANDARD.encode(key)).into(),
    }
}

pub(super) fn store(items: &[Item], target: &mut Pipeline, progress: &Progress) -> Done {
    fn args(item: &Item) -> [&[u8]; 5] {
        [
            b"MCSET",
            &item.key,
            b"ms",
            item.flags.as_bytes(),
            &item.value,
        ]
    }
    items.iter().try_for_each(|item| target.push(&args(item)))?;
    for (item, reply) in items.iter().zip(target.finish()?) {
        match target.lasting_error(&args(item), &reply)? {
            Some(error) => progress.leave_out(&item.key, &error),
            None => _ = progress.copied_count.fetch_add(1, Relaxed),
        }
    }
    Ok(())
}
