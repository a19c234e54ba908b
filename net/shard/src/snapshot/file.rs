//! The frame of a snapshot's file. Integers are little-endian.
//!
//! ```text
//! header   "FULMARSN" | version u32 | id u64
//! block    stream u16 | length u32 | checksum u32 | records, or the summary in stream 65535
//! footer   bytes of the summary's block u64
//! ```
//! A checksum also covers the file's id and the block's number in its stream, so a block that is missing, repeated or
//! left over from another file is noticed.

use std::io;

use bytes::{Buf, BufMut};

use super::summary::Summary;

const MAGIC: [u8; 8] = *b"FULMARSN";

const HEADER_BYTES: u64 = 20;
const FOOTER_BYTES: u64 = 8;
pub(super) const BLOCK_HEADER_BYTES: usize = 10;
const SUMMARY_STREAM: u16 = u16::MAX;
/// No summary of 1,024 shards is longer.
const SUMMARY_BYTES_MAX: u64 = 128 << 20;
/// The most blocks of other streams that one call passes.
const SKIPPED_MAX: usize = 256;

/// The versions of the format. A file has the oldest that will do, so that a server can go back to an earlier release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// Release 0.2.
    Plain = 1,
    /// With dictionaries and compressed strings.
    Compressed,
    /// Also with the locations of strings on flash.
    Flash,
}

/// A file that is read.
pub trait ReadAt: Send + Sync {
    /// Its length.
    fn bytes_count(&self) -> u64;

    /// Fills `buffer` from an offset on. This may block.
    ///
    /// # Errors
    /// It can't be read, or ends before.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Has the bytes from an offset on read in the background. True once reading the first of them is unlikely to block.
    fn read_ahead(&self, _offset: u64) -> bool {
        true
    }
}

impl ReadAt for Vec<u8> {
    fn bytes_count(&self) -> u64 {
        self.len() as u64
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let rest = usize::try_from(offset).ok().and_then(|at| self.get(at..));
        io::Read::read_exact(&mut rest.unwrap_or_default(), buffer)
    }
}

/// Why a file can't be loaded.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say what they mean")]
pub enum Damage {
    #[error("it is not a snapshot of Fulmar")]
    Foreign,
    #[error("it has format version {0}, and this release reads up to {newest}", newest = Format::Flash as u32)]
    Newer(u32),
    #[error("its end is missing or damaged")]
    Truncated,
    #[error("it is damaged at byte {0}")]
    At(u64),
    #[error("it can't be read: {0}")]
    Unreadable(#[from] io::Error),
}

/// The first bytes of a file.
pub fn encode_header(id: u64, format: Format) -> Vec<u8> {
    [
        &MAGIC[..],
        &(format as u32).to_le_bytes(),
        &id.to_le_bytes(),
    ]
    .concat()
}

/// The id and the version of a file, which all versions have in the same place.
///
/// # Errors
/// It has no header.
pub fn read_id(file: &dyn ReadAt) -> Result<(u64, u32), Damage> {
    let mut header = vec![0; file.bytes_count().min(HEADER_BYTES).try_into().unwrap_or(0)];
    file.read_at(0, &mut header)?;
    match header.strip_prefix(&MAGIC) {
        Some(mut rest) if header.len() as u64 == HEADER_BYTES => {
            let version = rest.get_u32_le();
            Ok((rest.get_u64_le(), version))
        }
        None if !MAGIC.starts_with(&header) => Err(Damage::Foreign),
        _ => Err(Damage::Truncated),
    }
}

/// Names a block.
#[derive(Clone, Copy)]
pub(super) struct BlockId {
    pub(super) file: u64,
    pub(super) stream: u16,
    pub(super) number: u64,
}

impl BlockId {
    const fn of_summary(file: u64) -> Self {
        Self {
            file,
            stream: SUMMARY_STREAM,
            number: 0,
        }
    }

    fn checksum(self, payload: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        for number in [self.file, self.stream.into(), self.number] {
            hasher.update(&number.to_le_bytes());
        }
        hasher.update(payload);
        hasher.finalize()
    }

    /// Fills in the header, for which `block` has room at its start.
    pub(super) fn seal(self, block: &mut [u8]) {
        let (mut header, payload) = block.split_at_mut(BLOCK_HEADER_BYTES);
        header.put_u16_le(self.stream);
        header.put_u32_le(u32::try_from(payload.len()).expect("values are shorter"));
        header.put_u32_le(self.checksum(payload));
    }
}

impl Summary {
    /// The last bytes of the file with this id.
    pub fn seal(&self, id: u64) -> Vec<u8> {
        let mut out = vec![0; BLOCK_HEADER_BYTES];
        self.encode(&mut out);
        BlockId::of_summary(id).seal(&mut out);
        out.put_u64_le(out.len() as u64);
        out
    }
}

/// A file whose frame and summary are in order.
pub struct Contents {
    file: Box<dyn ReadAt>,
    id: u64,
    /// Where the blocks of the streams end.
    end: u64,
    /// Its summary.
    pub summary: Summary,
}

/// Reads the blocks of one stream.
#[derive(Clone)]
pub struct Blocks {
    offset: u64,
    next: BlockId,
    /// The number behind its last block.
    end: u64,
}

/// The stream, the length and the checksum of the block at `offset`, which must end by `end`.
fn read_block_header(file: &dyn ReadAt, offset: u64, end: u64) -> Result<(u16, u32, u32), Damage> {
    let mut bytes = [0; BLOCK_HEADER_BYTES];
    let room = end.saturating_sub(offset).checked_sub(bytes.len() as u64);
    let room = room.ok_or(Damage::At(offset))?;
    file.read_at(offset, &mut bytes)?;
    let bytes = &mut &bytes[..];
    let header = (bytes.get_u16_le(), bytes.get_u32_le(), bytes.get_u32_le());
    (u64::from(header.1) <= room)
        .then_some(header)
        .ok_or(Damage::At(offset))
}

fn read_payload(file: &dyn ReadAt, offset: u64, len: u32, out: &mut Vec<u8>) -> Result<(), Damage> {
    let more = (len as usize).saturating_sub(out.len());
    out.try_reserve_exact(more).or(Err(Damage::At(offset)))?;
    out.resize(len as usize, 0);
    Ok(file.read_at(offset + BLOCK_HEADER_BYTES as u64, out)?)
}

impl Contents {
    /// Reads the header and the summary.
    ///
    /// # Errors
    /// See [`Damage`].
    pub fn open(file: Box<dyn ReadAt>) -> Result<Self, Damage> {
        let (id, version) = read_id(&*file)?;
        let format = [Format::Plain, Format::Compressed, Format::Flash]
            .into_iter()
            .find(|&one| one as u32 == version)
            .ok_or(Damage::Newer(version))?;
        let (footer_at, mut footer) = (file.bytes_count() - FOOTER_BYTES, [0; 8]);
        file.read_at(footer_at, &mut footer)?;
        let read = || {
            let bytes_count = Some(u64::from_le_bytes(footer)).filter(|&n| n <= SUMMARY_BYTES_MAX);
            let end = (footer_at.checked_sub(bytes_count?)).filter(|&at| at >= HEADER_BYTES)?;
            let (stream, len, checksum) = read_block_header(&*file, end, footer_at).ok()?;
            let mut payload = Vec::new();
            read_payload(&*file, end, len, &mut payload).ok()?;
            let sum = BlockId::of_summary(id).checksum(&payload);
            ((stream, checksum) == (SUMMARY_STREAM, sum)).then_some(())?;
            Some((end, Summary::decode(&payload, format)?))
        };
        let (end, summary) = read().ok_or(Damage::Truncated)?;
        Ok(Self {
            file,
            id,
            end,
            summary,
        })
    }

    /// Its id.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The length of the file.
    pub fn bytes_count(&self) -> u64 {
        self.file.bytes_count()
    }

    /// A reader for each stream.
    pub fn streams(&self) -> impl Iterator<Item = Blocks> {
        (0..SUMMARY_STREAM)
            .zip(&self.summary.streams)
            .map(|(stream, summary)| Blocks {
                end: summary.blocks_count,
                offset: HEADER_BYTES,
                next: BlockId {
                    file: self.id,
                    stream,
                    number: 0,
                },
            })
    }
}

impl Blocks {
    /// How far it has come in the file.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// See [`ReadAt::read_ahead`].
    pub(super) fn read_ahead(&self, contents: &Contents) -> bool {
        contents.file.read_ahead(self.offset)
    }

    pub(super) fn is_over(&self) -> bool {
        self.next.number >= self.end
    }

    /// The number of its next block.
    pub(super) fn number(&self) -> u64 {
        self.next.number
    }

    /// Gives its blocks from a section on to another reader.
    pub(super) fn split_off(&mut self, section: &super::outline::Section) -> Self {
        Self {
            offset: section.offset,
            next: BlockId {
                number: section.block,
                ..self.next
            },
            end: std::mem::replace(&mut self.end, section.block),
        }
    }

    /// The number of its stream.
    pub fn stream(&self) -> usize {
        self.next.stream.into()
    }

    /// Reads the next block into `records`; false at the end. After many blocks of other streams it gives no records.
    ///
    /// # Errors
    /// A block is damaged or missing.
    pub fn next(&mut self, contents: &Contents, records: &mut Vec<u8>) -> Result<bool, Damage> {
        if self.is_over() {
            return Ok(false);
        }
        for _ in 0..SKIPPED_MAX {
            let (file, at) = (&*contents.file, self.offset);
            let (stream, len, checksum) = read_block_header(file, at, contents.end)?;
            self.offset += BLOCK_HEADER_BYTES as u64 + u64::from(len);
            if stream == self.next.stream {
                read_payload(file, at, len, records)?;
                let is_whole = self.next.checksum(records) == checksum;
                self.next.number += 1;
                return is_whole.then_some(true).ok_or(Damage::At(at));
            }
        }
        records.clear();
        Ok(true)
    }
}
