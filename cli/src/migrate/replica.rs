//! A connection on which the source takes this program for its replica.

use std::io::{self, BufRead, ErrorKind, Read};
use std::time::Duration;

use fulmar_commands::rdb::{self, Damage, Record};

use super::pipeline::encode;
use super::{Done, Failure};
use crate::node::{Node, NodeError, REPLY_MAX};

const LINE_BYTES_MAX: u64 = 1_024;
/// Data of unknown length ends with the mark that announced it.
pub(super) const END_MARK_BYTES: usize = 40;

pub(super) struct Replica {
    pub(super) node: Node,
    /// The source's name for its history of writes, and how many bytes of that have been read.
    history: String,
    pub(super) offset: u64,
}

/// Returns it without its end, and its length with that.
fn read_line(input: &mut dyn BufRead) -> io::Result<(String, u64)> {
    let mut line = Vec::new();
    input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    match line.ends_with(b"\n") {
        true => Ok((
            String::from_utf8_lossy(line.trim_ascii_end()).into(),
            line.len() as u64,
        )),
        false if line.len() as u64 == LINE_BYTES_MAX => Err(ErrorKind::InvalidData.into()),
        false => Err(ErrorKind::UnexpectedEof.into()),
    }
}

/// While it prepares its data, a source sends empty lines.
fn next_line(node: &mut Node) -> Done<String> {
    loop {
        let (line, _) = read_line(node.input()).map_err(|error| node.failure(error))?;
        if let Some(text) = line.strip_prefix('-') {
            return Err(node.refused(text.to_owned()).into());
        } else if !line.is_empty() {
            return Ok(line);
        }
    }
}

/// Returns the first line of the answer.
fn synchronize(node: &mut Node, history: &str, offset: &str) -> Done<String> {
    // Valkey sends the deadlines of hash fields only to a replica that names a version with them.
    for words in [
        &["REPLCONF", "capa", "eof", "capa", "psync2"][..],
        &["REPLCONF", "version", "9.0.0"],
    ] {
        match node.query::<()>(words, REPLY_MAX) {
            Ok(()) | Err(NodeError::Refused { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    send(node, &["PSYNC", history, offset])?;
    next_line(node)
}

fn send(node: &mut Node, words: &[&str]) -> Done {
    let mut command = Vec::new();
    encode(
        &words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>(),
        &mut command,
    );
    Ok(node.send(&command)?)
}

impl Replica {
    /// Asks for all data.
    pub(super) fn begin(mut node: Node) -> Done<Self> {
        let line = synchronize(&mut node, "?", "-1")?;
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["+FULLRESYNC", history, offset, ..] => Ok(Self {
                history: history.to_owned(),
                offset: offset.parse().map_err(|_| node.unknown())?,
                node,
            }),
            _ => Err(node.unknown().into()),
        }
    }

    /// Goes on with a new connection. False if the source no longer has the writes since the last one.
    pub(super) fn resume(&mut self) -> Done<bool> {
        self.node = self.node.another(self.node.address())?;
        let line = synchronize(
            &mut self.node,
            &self.history,
            &(self.offset + 1).to_string(),
        )?;
        if let Some(history) = line.strip_prefix("+CONTINUE ") {
            history.clone_into(&mut self.history);
        }
        Ok(line.starts_with("+CONTINUE"))
    }

    pub(super) fn read_data(&mut self, take: &mut dyn FnMut(Record<'_>) -> Done) -> Done {
        let line = next_line(&mut self.node)?;
        let bytes_count = match line.strip_prefix('$') {
            Some(mark) if mark.starts_with("EOF:") => None,
            length => Some(
                length
                    .and_then(|text| text.parse().ok())
                    .ok_or_else(|| self.node.unknown())?,
            ),
        };
        match rdb::read(self.node.input(), bytes_count, take) {
            Err(Failure::Damage(Damage::Truncated(_) | Damage::Unreadable(_))) => {
                Err(self.loss("before all data was sent"))
            }
            Ok(()) if bytes_count.is_none() => {
                Ok(self.node.input().read_exact(&mut [0; END_MARK_BYTES])?)
            }
            other => other,
        }
    }

    pub(super) fn loss(&self, when: &str) -> Failure {
        Failure::Other(format!(
            "lost {} {when}. If it is still running, its log says why; raise --rate, or its client-output-buffer-limit for replicas",
            self.node.address()
        ))
    }

    /// Tells the source that all writes so far are applied.
    pub(super) fn acknowledge(&mut self) -> Done {
        send(
            &mut self.node,
            &["REPLCONF", "ACK", &self.offset.to_string()],
        )
    }

    /// The next command, unless none begins within `wait`.
    pub(super) fn next_command(&mut self, wait: Duration) -> Done<Option<Vec<Vec<u8>>>> {
        if !self.node.has_buffered_input() {
            self.node.set_wait(wait)?;
            let filled = self.node.input().fill_buf().map(drop);
            self.node.set_wait(REPLY_MAX)?;
            if filled.is_err_and(|error| {
                matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
            }) {
                return Ok(None);
            }
        }
        let (command, bytes_count) =
            read_command(self.node.input()).map_err(|error| self.node.failure(error))?;
        self.offset += bytes_count;
        Ok(Some(command))
    }
}

/// Returns it with its length.
pub(super) fn read_command(input: &mut dyn BufRead) -> io::Result<(Vec<Vec<u8>>, u64)> {
    let mut bytes_count = 0;
    let mut read_number = |mark: char, input: &mut dyn BufRead| -> io::Result<u64> {
        let (line, line_bytes) = read_line(input)?;
        bytes_count += line_bytes;
        let number = line
            .strip_prefix(mark)
            .and_then(|text| text.parse::<u32>().ok());
        Ok(number.ok_or(ErrorKind::InvalidData)?.into())
    };
    let mut command = Vec::new();
    for _ in 0..read_number('*', input)? {
        let (length, mut arg) = (read_number('$', input)?, Vec::new());
        input.take(length).read_to_end(&mut arg)?;
        input.read_exact(&mut [0; 2])?;
        command.push(arg);
    }
    let args_bytes: u64 = command.iter().map(|arg| arg.len() as u64 + 2).sum();
    Ok((command, bytes_count + args_bytes))
}
