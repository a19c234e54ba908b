//! A node's directory. It has a lock, and a file with two slots that are written in turn.
//!
//! ```text
//! slot: magic 8 B | crc32 u32 of what follows | length u32 | number u64 | state    (little-endian)
//! ```
//! A new state overwrites the older one in place and is synced. The file keeps about the same size, so a
//! journaling file system has only these bytes to commit, while a rename would wait for the writes of other
//! processes. A crash during a write damages a slot whose state was not yet reported as written; the other
//! slot is then valid. If the disk itself lost the newest state, this looks the same, so it is logged.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use fulmar_cluster::topology::TOPOLOGY_BYTES_MAX;
use rustix::fs::{FlockOperation, flock};

const FILE_NAME: &str = "node.state";
/// The members' addresses.
const MEMBERS_NAME: &str = "members";
const MEMBERS_BYTES_MAX: u64 = 1 << 17;
/// Locked by the process that uses the directory.
const LOCK_NAME: &str = "node.lock";
/// Longest state: a topology, a vote for another one, and the node's identity.
const STATE_BYTES_MAX: usize = 1 << 20;
/// The distance between the slots.
const PLACE_BYTES: usize = STATE_BYTES_MAX + 4096;
const _: () = assert!(2 * TOPOLOGY_BYTES_MAX + 256 <= STATE_BYTES_MAX);
const _: () =
    assert!(PLACE_BYTES.is_multiple_of(4096) && PLACE_BYTES >= HEADER_BYTES + STATE_BYTES_MAX);
/// Identifies the format and its version.
const MAGIC: &[u8; 8] = b"FULMARs\x01";
const HEADER_BYTES: usize = 24;
/// The checksum ends here, and covers all that follows.
const COVERED_FROM: usize = 12;

/// A directory that this process has locked.
pub(crate) struct Directory {
    path: PathBuf,
    /// The number of the newest state; 0: there is none.
    newest: u64,
    /// Closing it releases the lock.
    _lock: File,
}

/// The content of a slot.
enum Place {
    Blank,
    /// It was not written by this version.
    Foreign,
    /// It was not written completely.
    Damaged,
    State(u64, Vec<u8>),
}

impl Directory {
    /// Creates the directory and its file if necessary, and locks it.
    ///
    /// # Errors
    /// `WouldBlock` if another process uses it.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        let lock = File::create(path.join(LOCK_NAME))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        let mut options = OpenOptions::new();
        options
            .create(true)
            .append(true)
            .open(path.join(FILE_NAME))?;
        File::open(path)?.sync_all()?;
        Ok(Self {
            path: path.to_owned(),
            newest: 0,
            _lock: lock,
        })
    }

    /// The newest stored state, if there is one.
    ///
    /// # Errors
    /// Those of reading, and `InvalidData` if the file has another format, or both states are damaged.
    pub(crate) fn load(&mut self) -> io::Result<Option<Vec<u8>>> {
        let file = File::open(self.path.join(FILE_NAME))?;
        // A process that was killed may have written a state without syncing it. Sync it now, since the next
        // state overwrites the other one.
        file.sync_data()?;
        let mut bytes = Vec::new();
        file.take(2 * PLACE_BYTES as u64).read_to_end(&mut bytes)?;
        let (first, second) = bytes.split_at(bytes.len().min(PLACE_BYTES));
        let places = [Place::decode(first), Place::decode(second)];
        if places
            .iter()
            .any(|place| matches!(place, Place::Foreign | Place::Damaged))
        {
            tracing::warn!(path = %self.path.display(), "one of the two saved states in the node directory is damaged");
        }
        if let [Place::Blank | Place::Damaged, Place::Blank] = places {
            // Before its first state is stored, a node sends nothing to others.
            return Ok(None);
        }
        let states = places.into_iter().filter_map(|place| match place {
            Place::State(number, state) => Some((number, state)),
            _ => None,
        });
        let newest = states.max_by_key(|(number, _)| *number);
        let (number, state) = newest.ok_or(io::ErrorKind::InvalidData)?;
        self.newest = number;
        Ok(Some(state))
    }

    /// Stores a state, after a call of [`load`](Self::load). It is on the disk when this returns.
    ///
    /// # Errors
    /// Those of writing, and `InvalidInput` if the state is too long. The previous state is still valid then.
    pub(crate) fn store(&mut self, state: &[u8]) -> io::Result<()> {
        if state.len() > STATE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let number = self.newest + 1;
        let mut bytes = Vec::with_capacity(HEADER_BYTES + state.len());
        bytes.put_slice(MAGIC);
        bytes.put_u32_le(0);
        bytes.put_u32_le(u32::try_from(state.len()).expect("checked above"));
        bytes.put_u64_le(number);
        bytes.put_slice(state);
        let checksum = crc32fast::hash(&bytes[COVERED_FROM..]);
        bytes[MAGIC.len()..COVERED_FROM].copy_from_slice(&checksum.to_le_bytes());
        let file = OpenOptions::new()
            .write(true)
            .open(self.path.join(FILE_NAME))?;
        file.write_all_at(&bytes, (number - 1) % 2 * PLACE_BYTES as u64)?;
        file.sync_data()?;
        self.newest = number;
        Ok(())
    }

    /// The text of the file with the members' addresses; empty if it can't be read.
    pub(crate) fn remembered(&self) -> String {
        let mut bytes = Vec::new();
        let file = File::open(self.path.join(MEMBERS_NAME));
        let _ = file.and_then(|file| file.take(MEMBERS_BYTES_MAX).read_to_end(&mut bytes));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Replaces the file with the members' addresses. A torn one would lose only hints, so it is written in place,
    /// and votes don't wait for a rename.
    pub(crate) fn remember(&self, members: &str) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false);
        let file = options.open(self.path.join(MEMBERS_NAME))?;
        file.write_all_at(members.as_bytes(), 0)?;
        file.set_len(members.len() as u64)?;
        file.sync_data()
    }
}

impl Place {
    fn decode(bytes: &[u8]) -> Self {
        let header = &bytes[..bytes.len().min(HEADER_BYTES)];
        if header.iter().all(|&byte| byte == 0) {
            return Self::Blank;
        }
        // The header is within one sector, which is written as a whole or not at all.
        let Some(mut fields) = header
            .strip_prefix(MAGIC)
            .filter(|_| header.len() == HEADER_BYTES)
        else {
            return Self::Foreign;
        };
        let (checksum, length, number) = (
            fields.get_u32_le(),
            fields.get_u32_le() as usize,
            fields.get_u64_le(),
        );
        if length > STATE_BYTES_MAX {
            return Self::Foreign;
        }
        match bytes.get(COVERED_FROM..HEADER_BYTES + length) {
            Some(covered) if crc32fast::hash(covered) == checksum => {
                Self::State(number, bytes[HEADER_BYTES..HEADER_BYTES + length].to_vec())
            }
            _ => Self::Damaged,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs::{self, OpenOptions};
    use std::io::ErrorKind;
    use std::os::unix::fs::FileExt;
    use std::path::Path;

    use super::{Directory, FILE_NAME, HEADER_BYTES, PLACE_BYTES, STATE_BYTES_MAX};

    /// Puts something in the way of the file, or takes it away again.
    pub(crate) fn obstruct(folder: &Path, is_obstructed: bool) {
        let (file, aside) = (folder.join(FILE_NAME), folder.join("aside"));
        if is_obstructed {
            fs::rename(&file, aside).expect("moved");
            fs::create_dir(file).expect("made");
        } else {
            fs::remove_dir(&file).expect("removed");
            fs::rename(aside, file).expect("moved back");
        }
    }

    fn loaded(folder: &Path) -> Result<Option<Vec<u8>>, ErrorKind> {
        let mut directory = Directory::open(folder).expect("free");
        directory.load().map_err(|error| error.kind())
    }

    #[test]
    fn one_process_has_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let _first = Directory::open(folder.path()).expect("free");
        let second = Directory::open(folder.path()).err().expect("it is locked");
        assert_eq!(second.kind(), ErrorKind::WouldBlock);
    }

    #[test]
    fn the_newest_state_is_loaded() {
        let folder = tempfile::tempdir().expect("a folder");
        assert_eq!(loaded(folder.path()), Ok(None));
        for count in [1usize, 5_000, 0, 3, STATE_BYTES_MAX, 2] {
            let state = vec![7; count];
            let mut directory = Directory::open(folder.path()).expect("free");
            directory.load().expect("readable");
            directory.store(&state).expect("written");
            directory.store(&state).expect("written over the other one");
            directory.store(&state).expect("and again");
            drop(directory);
            assert_eq!(loaded(folder.path()), Ok(Some(state)));
        }
        let mut directory = Directory::open(folder.path()).expect("free");
        directory.load().expect("readable");
        let error = directory.store(&vec![0; STATE_BYTES_MAX + 1]);
        let _ = error.expect_err("too long");
        drop(directory);
        assert_eq!(loaded(folder.path()), Ok(Some(vec![7; 2])));
    }

    /// However much of a state a crash leaves: the one before it is there, and the next ones can be stored.
    #[test]
    fn a_state_that_was_cut_off_does_not_count() {
        let states: [&[u8]; 3] = [b"the first", b"the second state", b"the third"];
        for before in 0..3 {
            for cut in (HEADER_BYTES..HEADER_BYTES + states[before].len()).chain([0]) {
                let folder = tempfile::tempdir().expect("a folder");
                let mut directory = Directory::open(folder.path()).expect("free");
                for state in &states[..=before] {
                    directory.store(state).expect("written");
                }
                drop(directory);
                let place = (before % 2 * PLACE_BYTES) as u64;
                let path = folder.path().join(FILE_NAME);
                let file = OpenOptions::new().write(true).open(path).expect("there");
                let rest = vec![0; HEADER_BYTES + states[before].len() - cut];
                file.write_all_at(&rest, place + cut as u64)
                    .expect("written");
                let expected = before.checked_sub(1).map(|last| states[last].to_vec());
                let mut directory = Directory::open(folder.path()).expect("free");
                assert_eq!(
                    directory.load().expect("readable"),
                    expected,
                    "{before} {cut}"
                );
                directory.store(b"after it").expect("written");
                drop(directory);
                assert_eq!(loaded(folder.path()), Ok(Some(b"after it".to_vec())));
            }
        }
    }

    #[test]
    fn what_is_damaged_or_not_a_state_is_told() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join(FILE_NAME), b"of something else").expect("written");
        assert_eq!(loaded(folder.path()), Err(ErrorKind::InvalidData));
        fs::remove_file(folder.path().join(FILE_NAME)).expect("removed");
        let mut directory = Directory::open(folder.path()).expect("free");
        directory.store(b"one").expect("written");
        directory.store(b"two").expect("written");
        drop(directory);
        let path = folder.path().join(FILE_NAME);
        let file = OpenOptions::new().write(true).open(path).expect("there");
        for place in [0, PLACE_BYTES] {
            file.write_all_at(b"x", (place + HEADER_BYTES) as u64)
                .expect("written");
        }
        assert_eq!(loaded(folder.path()), Err(ErrorKind::InvalidData));
    }

    #[test]
    fn a_state_that_cannot_be_stored_leaves_the_last() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut directory = Directory::open(folder.path()).expect("free");
        directory.store(b"old").expect("written");
        obstruct(folder.path(), true);
        let _ = directory
            .store(b"new")
            .expect_err("something is in the way");
        obstruct(folder.path(), false);
        assert_eq!(directory.load().expect("readable"), Some(b"old".to_vec()));
    }
}
