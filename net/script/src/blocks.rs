//! The blocks of memory that Lua asks for. Small ones come from pages of one size class, others from the system's
//! allocator.
//!
//! That one would add half to the memory of small tables, unseen by a script's limit. And it would return their memory
//! megabytes at a time, which stops the core for a millisecond.
//!
//! ```text
//! chunk (one mapping):  | page | page | ... |
//! page:                 | header | blocks in use, and a list of free ones | never used |
//! ```
//!
//! 1. A page is aligned to its size, lies in a chunk that is mapped until `Blocks` is dropped, and starts with a valid
//!    [`Header`] unless it is in `spare` or `returned`.
//! 2. `with_room[class]` has exactly the pages of that class that are not full, each at the index `Header::slot`.
//! 3. A free block starts with the offset of the next one in its page, or 0.

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ptr::{self, NonNull};

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

/// The sizes of the classes are multiples of this, and so are the addresses of all blocks.
const STEP_BYTES: usize = 16;
/// The largest block in a page. A fuzzer's sanitizer sees mistakes only in blocks of the system's allocator.
const SMALL_BYTES_MAX: usize = if cfg!(fuzzing) { 0 } else { 1_024 };
/// The size of a page, unless the system's pages are larger.
const PAGE_BYTES_MIN: usize = 16 << 10;
const CHUNK_BYTES: usize = 2 << 20;
/// The most empty pages that stay resident.
const SPARE_MAX: usize = 16;

#[repr(align(16))]
struct Header {
    /// The offset of the first free block; 0 if there is none.
    free: Cell<usize>,
    /// The offset from which the page was never used.
    unused: Cell<usize>,
    blocks_count: Cell<usize>,
    slot: Cell<usize>,
}

/// The start of a page.
#[derive(Clone, Copy)]
struct Page(NonNull<u8>);

impl Page {
    fn header(&self) -> &Header {
        // SAFETY: pages that are used as such have one (1), and there are only shared references to it.
        unsafe { self.0.cast().as_ref() }
    }
}

pub(crate) struct Blocks {
    /// The memory of all large blocks, and of the pages that have small ones.
    pub(crate) bytes: usize,
    page_bytes: usize,
    with_room: [Vec<Page>; SMALL_BYTES_MAX / STEP_BYTES],
    spare: Vec<Page>,
    /// Empty pages that take no memory.
    returned: Vec<Page>,
    chunks: Vec<NonNull<u8>>,
}

impl Blocks {
    pub(crate) fn new() -> Self {
        Self {
            bytes: 0,
            page_bytes: rustix::param::page_size().max(PAGE_BYTES_MIN),
            with_room: [const { Vec::new() }; SMALL_BYTES_MAX / STEP_BYTES],
            spare: Vec::new(),
            returned: Vec::new(),
            chunks: Vec::new(),
        }
    }

    /// Creates, resizes or frees a block. A size of 0 stands for none.
    ///
    /// # Safety
    /// Unless `old_bytes` is 0, `block` must be an earlier result of that size that was not passed since.
    #[inline]
    pub(crate) unsafe fn resize(
        &mut self,
        block: *mut u8,
        old_bytes: usize,
        new_bytes: usize,
    ) -> *mut u8 {
        let (old_bytes, new_bytes) = (round(old_bytes), round(new_bytes));
        if old_bytes == new_bytes {
            return block;
        }
        if old_bytes.min(new_bytes) > SMALL_BYTES_MAX {
            self.bytes = self.bytes - old_bytes + new_bytes;
            // SAFETY: it is from the system's allocator, with this layout.
            let new = unsafe { alloc::realloc(block, layout(old_bytes), new_bytes) };
            return expect_memory(new, new_bytes).as_ptr();
        }
        let new = match new_bytes {
            0 => ptr::null_mut(),
            _ => self.allocate(new_bytes).as_ptr(),
        };
        if let Some(block) = NonNull::new(block).filter(|_| old_bytes > 0) {
            if new_bytes > 0 {
                // SAFETY: they are two blocks of at least this size.
                unsafe { ptr::copy_nonoverlapping(block.as_ptr(), new, old_bytes.min(new_bytes)) };
            }
            // SAFETY: the caller has promised that.
            unsafe { self.free(block, old_bytes) };
        }
        new
    }

    #[inline]
    fn allocate(&mut self, bytes: usize) -> NonNull<u8> {
        let Some(pages) = self.with_room.get(class_of(bytes)) else {
            self.bytes += bytes;
            // SAFETY: the size is not 0.
            return expect_memory(unsafe { alloc::alloc(layout(bytes)) }, bytes);
        };
        let page = pages
            .last()
            .copied()
            .unwrap_or_else(|| self.add_page(bytes));
        let header = page.header();
        let (free, unused) = (header.free.get(), header.unused.get());
        // SAFETY: the page is not full (2), so a block at this offset is inside it.
        let block = unsafe { page.0.add(if free == 0 { unused } else { free }) };
        match free {
            0 => header.unused.set(unused + bytes),
            // SAFETY: it is a free block (3).
            _ => header.free.set(unsafe { block.cast().read() }),
        }
        header.blocks_count.set(header.blocks_count.get() + 1);
        if self.is_full(header, bytes) {
            self.with_room[class_of(bytes)].pop();
        }
        block
    }

    /// # Safety
    /// The block must be in use, with this rounded size.
    #[inline]
    unsafe fn free(&mut self, block: NonNull<u8>, bytes: usize) {
        if bytes > SMALL_BYTES_MAX {
            self.bytes -= bytes;
            // SAFETY: it is from the system's allocator, with this layout.
            return unsafe { alloc::dealloc(block.as_ptr(), layout(bytes)) };
        }
        let offset = block.addr().get() & (self.page_bytes - 1);
        // SAFETY: pages are aligned to their size (1).
        let page = Page(unsafe { block.sub(offset) });
        let header = page.header();
        let was_full = self.is_full(header, bytes);
        let pages = &mut self.with_room[class_of(bytes)];
        if was_full {
            header.slot.set(pages.len());
            pages.push(page);
        }
        // SAFETY: nobody uses the block any more, and it is large and aligned enough (3).
        unsafe { block.cast().write(header.free.replace(offset)) };
        header.blocks_count.set(header.blocks_count.get() - 1);
        if header.blocks_count.get() == 0 {
            let slot = header.slot.get();
            pages[pages.len() - 1].header().slot.set(slot);
            pages.swap_remove(slot);
            self.remove_page(page);
        }
    }

    fn is_full(&self, header: &Header, block_bytes: usize) -> bool {
        header.free.get() == 0 && header.unused.get() + block_bytes > self.page_bytes
    }

    /// Adds a page to a class that has none with room.
    #[cold]
    fn add_page(&mut self, block_bytes: usize) -> Page {
        if self.spare.is_empty() && self.returned.is_empty() {
            self.add_chunk();
        }
        let page = self.spare.pop().or_else(|| self.returned.pop());
        let page = page.expect("a chunk has several");
        let header = Header {
            free: Cell::new(0),
            unused: Cell::new(size_of::<Header>()),
            blocks_count: Cell::new(0),
            slot: Cell::new(0),
        };
        // SAFETY: the page is mapped and aligned (1), and nobody uses it.
        unsafe { page.0.cast().write(header) };
        self.with_room[class_of(block_bytes)].push(page);
        self.bytes += self.page_bytes;
        page
    }

    #[cold]
    fn remove_page(&mut self, page: Page) {
        self.bytes -= self.page_bytes;
        if self.spare.len() < SPARE_MAX {
            return self.spare.push(page);
        }
        // SAFETY: the page is mapped and empty, and consists of whole pages of the system. If this fails, it only stays
        // resident.
        let _ = unsafe {
            madvise(
                page.0.as_ptr().cast(),
                self.page_bytes,
                Advice::LinuxDontNeed,
            )
        };
        self.returned.push(page);
    }

    fn add_chunk(&mut self) {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: it is a new mapping, at an address that the system chooses.
        let chunk =
            unsafe { mmap_anonymous(ptr::null_mut(), CHUNK_BYTES, access, MapFlags::PRIVATE) };
        let chunk = expect_memory(chunk.unwrap_or(ptr::null_mut()).cast(), CHUNK_BYTES);
        // SAFETY: it is that mapping. If this fails, it may only take more memory.
        let _ = unsafe { madvise(chunk.as_ptr().cast(), CHUNK_BYTES, Advice::LinuxNoHugepage) };
        self.chunks.push(chunk);
        let first = chunk.align_offset(self.page_bytes);
        for offset in (first..=CHUNK_BYTES - self.page_bytes).step_by(self.page_bytes) {
            // SAFETY: the offset is inside the chunk.
            self.returned.push(Page(unsafe { chunk.add(offset) }));
        }
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        for chunk in &self.chunks {
            // SAFETY: it is a mapping of this size, and Lua, which has used it, is closed.
            let _ = unsafe { munmap(chunk.as_ptr().cast(), CHUNK_BYTES) };
        }
    }
}

fn round(bytes: usize) -> usize {
    bytes.next_multiple_of(STEP_BYTES)
}

fn class_of(rounded_bytes: usize) -> usize {
    rounded_bytes / STEP_BYTES - 1
}

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, STEP_BYTES).expect("a script's limit is far lower")
}

/// Ends the process if the system had no memory, as other allocations do.
fn expect_memory(block: *mut u8, bytes: usize) -> NonNull<u8> {
    NonNull::new(block).unwrap_or_else(|| alloc::handle_alloc_error(layout(bytes)))
}

#[cfg(test)]
mod tests {
    use std::{ptr, slice};

    use super::Blocks;

    #[test]
    fn blocks_keep_their_bytes_and_all_memory_comes_back() {
        let (mut blocks, mut random) = (Blocks::new(), 1_usize);
        let mut slots = vec![(ptr::null_mut(), 0); 20_000];
        let mut resize = |blocks: &mut Blocks, number: usize, new_bytes: usize| {
            let (block, old_bytes) = slots[number];
            // SAFETY: it is the last result for this slot.
            let block = unsafe { blocks.resize(block, old_bytes, new_bytes) };
            slots[number] = (block, new_bytes);
            if new_bytes > 0 {
                let mark = number.to_le_bytes()[0];
                // SAFETY: the block has this size.
                let kept = unsafe { slice::from_raw_parts(block, old_bytes.min(new_bytes)) };
                assert!(kept.iter().all(|&byte| byte == mark));
                // SAFETY: the same.
                unsafe { block.write_bytes(mark, new_bytes) };
            }
        };
        for sizes_count in [2, 100, 1_500, 3, 1_100] {
            for _ in 0..60_000 {
                random = random.wrapping_mul(6_364_136_223_846_793_005) + 1;
                resize(
                    &mut blocks,
                    (random >> 20) % 20_000,
                    (random >> 40) % sizes_count,
                );
            }
        }
        assert!(
            (9 << 20..16 << 20).contains(&blocks.bytes),
            "{}",
            blocks.bytes
        );
        (0..20_000).for_each(|number| resize(&mut blocks, number, 0));
        assert_eq!(blocks.bytes, 0);
    }
}
