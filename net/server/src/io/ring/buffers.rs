//! The buffers that the kernel fills with received bytes.
//!
//! One allocation holds the ring of entries, which is shared with the kernel and page aligned, and the
//! buffers behind it. The kernel takes entries from the head, and we add them at the tail.
//!
//! So the kernel uses all buffers in turn, which costs least if they fit into the core's cache: a SET of 100
//! kB needed a third more CPU with 4 MiB of buffers than with 1 MiB. Each buffer is large, so that a long
//! value needs few of them. Only some buffers are used at first, and more if the kernel runs out of them.

use std::io;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU16, Ordering};

use fulmar_node::host::BufferId;
use io_uring::types::BufRingEntry;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

/// The number of buffers of one core; the kernel requires a power of two.
pub(super) const BUFFERS_COUNT: u16 = 64;
/// At least this many are in use.
const USED_COUNT_MIN: usize = 16;
/// After this many receives, a buffer beyond that minimum is taken out of use.
const RECEIVES_PER_BUFFER: u32 = 1_024;
/// Size of one buffer.
const BUFFER_BYTES: usize = 64 * 1_024;
/// The id of the only group of buffers.
pub(super) const BUFFER_GROUP: u16 = 0;

/// The largest pages of any supported machine. Each buffer must have its own, so that they can be returned.
const PAGE_BYTES: usize = 64 * 1_024;
const ENTRIES_BYTES: usize =
    (BUFFERS_COUNT as usize * size_of::<BufRingEntry>()).next_multiple_of(PAGE_BYTES);
const TOTAL_BYTES: usize = ENTRIES_BYTES + BUFFERS_COUNT as usize * BUFFER_BYTES;

const _: () = assert!(BUFFERS_COUNT.is_power_of_two());
const _: () = assert!(BUFFER_BYTES.is_multiple_of(PAGE_BYTES));
const _: () = assert!(BUFFER_BYTES <= u32::MAX as usize);

/// Owns the memory of the ring and its buffers.
pub(super) struct BufferRing {
    memory: NonNull<u8>,
    tail: u16,
    /// Buffers that are not in use.
    put_by: Vec<BufferId>,
    receives_count: u32,
}

impl BufferRing {
    /// Reserves 4 MiB, which become resident as they are used.
    pub(super) fn new() -> io::Result<Self> {
        // The allocator would write zeros to all of it, since it must be aligned to a page.
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, so nothing is replaced.
        let memory = unsafe {
            mmap_anonymous(std::ptr::null_mut(), TOTAL_BYTES, access, MapFlags::PRIVATE)
        }?;
        let memory = NonNull::new(memory.cast()).ok_or(io::ErrorKind::OutOfMemory)?;
        let mut ring = Self {
            memory,
            tail: 0,
            put_by: (0..BUFFERS_COUNT).map(BufferId).collect(),
            receives_count: 0,
        };
        ring.use_more(USED_COUNT_MIN);
        Ok(ring)
    }

    pub(super) fn entries_address(&self) -> u64 {
        self.memory.as_ptr().addr() as u64
    }

    /// The first `bytes_count` bytes of a buffer that the kernel has filled.
    pub(super) fn bytes(&self, id: BufferId, bytes_count: usize) -> &[u8] {
        assert!(bytes_count <= BUFFER_BYTES);
        let start = self.buffer(id);
        // SAFETY: the bytes are inside the buffer and were initialized with zeros. The kernel does not write
        // them before `recycle`, which needs `&mut self`.
        unsafe { std::slice::from_raw_parts(start, bytes_count) }
    }

    pub(super) fn recycle(&mut self, id: BufferId) {
        self.receives_count += 1;
        if self.receives_count >= RECEIVES_PER_BUFFER {
            self.receives_count = 0;
            if self.used_count() > USED_COUNT_MIN {
                return self.set_aside(id);
            }
        }
        self.add(id);
        self.publish();
    }

    /// The kernel has run out of buffers, so twice as many are used from now on.
    pub(super) fn note_starved(&mut self) {
        self.use_more(self.used_count());
    }

    /// Takes a buffer out of use, and returns its pages. Otherwise all buffers would become resident, one burst after another.
    #[cold]
    fn set_aside(&mut self, id: BufferId) {
        let start = self.buffer(id).cast();
        // SAFETY: the buffer is in the allocation, and the kernel does not have it. Its bytes read as zeros afterwards.
        let _ = unsafe { madvise(start, BUFFER_BYTES, Advice::LinuxDontNeed) };
        self.put_by.push(id);
    }

    fn used_count(&self) -> usize {
        usize::from(BUFFERS_COUNT) - self.put_by.len()
    }

    fn use_more(&mut self, count: usize) {
        let left = self.put_by.len().saturating_sub(count);
        for id in self.put_by.split_off(left) {
            self.add(id);
        }
        self.publish();
    }

    fn buffer(&self, id: BufferId) -> *mut u8 {
        assert!(id.0 < BUFFERS_COUNT);
        let offset = ENTRIES_BYTES + usize::from(id.0) * BUFFER_BYTES;
        // SAFETY: the offset is inside the allocation, since the id is valid.
        unsafe { self.memory.as_ptr().add(offset) }
    }

    fn add(&mut self, id: BufferId) {
        let address = self.buffer(id).addr() as u64;
        let place = usize::from(self.tail & (BUFFERS_COUNT - 1));
        let entries = self.memory.cast::<BufRingEntry>().as_ptr();
        // SAFETY: `place` is less than the number of entries, which are at the start of the allocation.
        let entry = unsafe { entries.add(place) };
        // SAFETY: it is aligned, inside the allocation, and not used by the kernel before `publish`.
        let entry = unsafe { &mut *entry };
        entry.set_addr(address);
        entry.set_len(u32::try_from(BUFFER_BYTES).expect("asserted above"));
        entry.set_bid(id.0);
        self.tail = self.tail.wrapping_add(1);
    }

    fn publish(&mut self) {
        let entries = self.memory.cast::<BufRingEntry>().as_ptr();
        // SAFETY: the pointer is to the start of the registered entries.
        let tail = unsafe { BufRingEntry::tail(entries) };
        // SAFETY: it is aligned and valid, and the kernel only reads it.
        let tail = unsafe { AtomicU16::from_ptr(tail.cast_mut()) };
        tail.store(self.tail, Ordering::Release);
    }
}

impl Drop for BufferRing {
    fn drop(&mut self) {
        // SAFETY: it was mapped in `new` with the same length. The kernel does not use it any more, since
        // the ring is closed with nothing in flight.
        let _ = unsafe { munmap(self.memory.as_ptr().cast(), TOTAL_BYTES) };
    }
}

#[cfg(test)]
mod tests {
    use fulmar_node::host::BufferId;

    use super::{BUFFER_BYTES, BUFFERS_COUNT, BufferRing, RECEIVES_PER_BUFFER, USED_COUNT_MIN};

    #[test]
    fn as_many_are_in_use_as_are_needed() {
        let mut ring = BufferRing::new().expect("memory");
        assert_eq!(ring.used_count(), USED_COUNT_MIN);
        ring.note_starved();
        assert_eq!(ring.used_count(), 2 * USED_COUNT_MIN);
        (0..10).for_each(|_| ring.note_starved());
        assert_eq!(ring.used_count(), usize::from(BUFFERS_COUNT));
        let receives_count = usize::from(BUFFERS_COUNT) * RECEIVES_PER_BUFFER as usize;
        for id in { 0..BUFFERS_COUNT }
            .map(BufferId)
            .cycle()
            .take(receives_count)
        {
            if !ring.put_by.contains(&id) {
                ring.recycle(id);
            }
        }
        assert!(ring.used_count() < usize::from(BUFFERS_COUNT) / 2);
        assert!(ring.used_count() >= USED_COUNT_MIN);
    }

    #[test]
    fn a_buffer_that_is_taken_out_of_use_gives_its_pages_back() {
        let (mut ring, id) = (
            BufferRing::new().expect("memory"),
            BufferId(BUFFERS_COUNT - 1),
        );
        ring.note_starved();
        // SAFETY: the buffer is in the allocation, and no kernel has this ring.
        unsafe { ring.buffer(id).write_bytes(7, BUFFER_BYTES) };
        (0..RECEIVES_PER_BUFFER).for_each(|_| ring.recycle(id));
        assert_eq!(ring.bytes(id, BUFFER_BYTES), [0; BUFFER_BYTES]);
    }
}
