//! Writes a file from the payloads of Fulmar's DUMP.

use std::collections::HashSet;
use std::io::{self, Write};

use crc::{Digest, Table};
use xxhash_rust::xxh3::xxh3_128;

use super::{DATABASE, DEADLINE_MS, END, Entry, IDLE_TIME};
use crate::arguments::Parsed;
use crate::data::dump::collections::for_each_timed_field;
use crate::data::dump::forms::{HASH, SORTED_SET, STREAMS, TIMED_HASH, VALKEY_TIMED_HASH};
use crate::data::dump::payload::{CHECKSUM, open, unseal, write_number, write_text};

/// Who is to load a file. The servers differ in how they store the deadlines of hash fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Redis 7.0 or later and any Valkey. Fields lose their deadlines.
    Common,
    /// The same servers, unless a field has a deadline: then only Redis 7.4 or later.
    Oldest,
    /// Redis 7.4 or later.
    Redis,
    /// Valkey 9 or later.
    Valkey,
}

/// What has become of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// It is in the file.
    Whole,
    /// The same, but its fields have no deadlines there.
    WithoutFieldDeadlines,
    /// It was there already. Redis refuses a file that has a key twice.
    Before,
}

/// A file that is being written.
pub struct Writer<W> {
    out: W,
    dialect: Dialect,
    checksum: Digest<'static, u64, Table<16>>,
    database: Option<u64>,
    /// The hashes of all keys with their databases.
    written: HashSet<u128>,
}

fn invalid<E>(_: E) -> io::Error {
    io::Error::other("the server has dumped a value in a form that Fulmar does not write")
}

impl<W: Write> Writer<W> {
    /// Begins a file with the payload of FUNCTION DUMP.
    ///
    /// # Errors
    /// Of `out`, or the payload is not valid.
    pub fn new(out: W, dialect: Dialect, libraries: &[u8]) -> io::Result<Self> {
        let mut writer = Self {
            out,
            dialect,
            checksum: CHECKSUM.digest(),
            database: None,
            written: HashSet::new(),
        };
        writer.write(match dialect {
            Dialect::Common | Dialect::Oldest => b"REDIS0010",
            Dialect::Redis => b"REDIS0012",
            Dialect::Valkey => b"VALKEY080",
        })?;
        writer.write(unseal(libraries).map_err(invalid)?)?;
        Ok(writer)
    }

    /// Appends bytes, such as the further parts of a value.
    ///
    /// # Errors
    /// Of the output.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.update(bytes);
        self.out.write_all(bytes)
    }

    /// Adds a key with the payload of its DUMP.
    ///
    /// # Errors
    /// Of the output, or the payload is not valid.
    pub fn add(&mut self, entry: &Entry, payload: &[u8]) -> io::Result<Written> {
        let (form, content) = open(payload, &mut crate::data::steps::AtOnce).map_err(invalid)?;
        self.add_content(entry, form, content)
    }

    /// The same for an opened payload. Unless the dialect converts it, `content` may be only its first part.
    ///
    /// # Errors
    /// Of the output, or the form is not known.
    pub fn add_content(&mut self, entry: &Entry, form: u8, content: &[u8]) -> io::Result<Written> {
        if !self
            .written
            .insert(xxh3_128(&entry.key) ^ u128::from(entry.database))
        {
            return Ok(Written::Before);
        }
        let mut head = Vec::new();
        if self.database.replace(entry.database) != Some(entry.database) {
            head.push(DATABASE);
            write_number(entry.database, &mut head);
        }
        if let Some(unix_ms) = entry.deadline {
            head.extend([DEADLINE_MS].into_iter().chain(unix_ms.to_le_bytes()));
        }
        if let Some(seconds) = entry.idle_seconds {
            head.push(IDLE_TIME);
            write_number(seconds, &mut head);
        }
        let new_form = match (form, self.dialect) {
            (TIMED_HASH, Dialect::Common) => HASH,
            (TIMED_HASH, Dialect::Valkey) => VALKEY_TIMED_HASH,
            _ if form <= SORTED_SET || form == STREAMS[1] || form == TIMED_HASH => form,
            _ => return Err(invalid(form)),
        };
        head.push(new_form);
        write_text(&entry.key, &mut head);
        self.write(&head)?;
        match new_form == form {
            true => self.write(content)?,
            false => self.write(&convert_hash(content, new_form).map_err(invalid)?)?,
        }
        Ok(match (form, new_form) {
            (TIMED_HASH, HASH) => Written::WithoutFieldDeadlines,
            _ => Written::Whole,
        })
    }

    /// Ends the file.
    ///
    /// # Errors
    /// Of the output.
    pub fn finish(&mut self) -> io::Result<()> {
        self.write(&[END])?;
        self.out
            .write_all(&self.checksum.clone().finalize().to_le_bytes())?;
        self.out.flush()
    }
}

impl Writer<Vec<u8>> {
    /// What is written. The caller may take it.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    /// None of the keys so far will be added again.
    pub fn forget_keys(&mut self) {
        self.written = HashSet::new();
    }

    /// Its memory.
    pub fn heap_bytes(&self) -> usize {
        self.out.capacity() + self.written.capacity() * size_of::<u128>()
    }
}

fn convert_hash(mut content: &[u8], form: u8) -> Parsed<Vec<u8>> {
    let (mut out, mut fields, mut count) = (Vec::new(), Vec::new(), 0);
    for_each_timed_field(
        TIMED_HASH,
        &mut content,
        &mut |_, _| Ok(()),
        |name, value, unix_ms| {
            write_text(name, &mut fields);
            write_text(value, &mut fields);
            if form == VALKEY_TIMED_HASH {
                fields.extend(if unix_ms > 0 { unix_ms } else { -1 }.to_le_bytes());
            }
            count += 1;
            Ok(())
        },
    )?;
    write_number(count, &mut out);
    out.append(&mut fields);
    Ok(out)
}
