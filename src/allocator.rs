//! The allocator of the whole process: which library a block comes from.
//!
//! In: sizes and alignments. Out: blocks. Never: a record of blocks in use: a block's layout says whose it is.
//!
//! Objects are trees of small blocks, which mimalloc is made for.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    ops::RangeInclusive,
    ptr::NonNull,
};

use mimalloc::MiMalloc;

use crate::spare_blocks::{self, Class, LARGEST_SPARE_BLOCK, SPARE_BYTES_OF_A_CLASS};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Sizes that the C library serves. mimalloc gives nothing of a page back while one block of it is in use, and has pages for each size and
/// thread: of 32 KiB (.cargo/config.toml), but for these of 256 KiB and more.
const MIDDLE_SIZES: RangeInclusive<usize> = LARGEST_SPARE_BLOCK + 1..=512 << 10;

// Of mimalloc's own interface, which the crate shows only in part.
unsafe extern "C" {
    pub safe fn mi_malloc(size: usize) -> *mut u8;
    pub fn mi_free(block: *mut u8);
    safe fn mi_collect(force: bool);
    safe fn mi_thread_set_in_threadpool();
}

struct Allocator;

/// Where a block comes from.
#[derive(Clone, Copy, PartialEq)]
enum Source {
    /// The thread's spare blocks, or else mimalloc.
    Spare(Class),
    Library,
    Mimalloc,
}

impl Source {
    #[inline]
    fn of(layout: Layout) -> Source {
        match Class::of(layout.size()) {
            Some(class) if layout.align() <= spare_blocks::ALIGNMENT => Source::Spare(class),
            _ if MIDDLE_SIZES.contains(&layout.size()) => Source::Library,
            _ => Source::Mimalloc,
        }
    }
}

// SAFETY: callers name the layout that a block was asked for, so it goes back to where it came from.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match Source::of(layout) {
            // mimalloc aligns these by itself. To ask for it leads those above 1 KiB a slow way.
            Source::Spare(class) => spare_blocks::take(class).map_or_else(|| mi_malloc(class.bytes()), NonNull::as_ptr),
            Source::Library => unsafe { System.alloc(layout) },
            Source::Mimalloc => unsafe { MiMalloc.alloc(layout) },
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match Source::of(layout) {
            Source::Spare(_) => unsafe {
                let block = self.alloc(layout);
                if !block.is_null() {
                    block.write_bytes(0, layout.size());
                }
                block
            },
            Source::Library => unsafe { System.alloc_zeroed(layout) },
            Source::Mimalloc => unsafe { MiMalloc.alloc_zeroed(layout) },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match Source::of(layout) {
            Source::Spare(class) if unsafe { spare_blocks::put(class, NonNull::new_unchecked(block)) } => {}
            Source::Library => unsafe { System.dealloc(block, layout) },
            Source::Spare(_) | Source::Mimalloc => unsafe { mi_free(block) },
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let wanted = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        match Some(Source::of(layout)).filter(|source| *source == Source::of(wanted)) {
            Some(Source::Spare(_)) => block,
            Some(Source::Library) => unsafe { System.realloc(block, layout, size) },
            Some(Source::Mimalloc) => unsafe { MiMalloc.realloc(block, layout, size) },
            None => unsafe {
                let new = self.alloc(wanted);
                if !new.is_null() {
                    new.copy_from_nonoverlapping(block, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                new
            },
        }
    }
}

/// For the beginning of the process. The C library would make a heap for every few threads, and [`trim`] reaches the end of the first only.
pub fn one_heap_for_all_threads() {
    #[cfg(target_env = "gnu")]
    // SAFETY: no other thread exists that could allocate meanwhile.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
}

/// For the beginning of a thread of the runtime. It keeps spare blocks. And it takes few half-empty pages for its own: a worker that
/// computes aside hands its tasks to another thread for good, and what is freed later in the pages that it owns would serve nobody.
pub fn thread_begins() {
    mi_thread_set_in_threadpool();
    keep_spare(SPARE_BYTES_OF_A_CLASS);
}

/// Whoever has called [`thread_begins`] has to call this, or its spare blocks are lost.
pub fn thread_ends() {
    keep_spare(0);
}

fn keep_spare(bytes_of_a_class: usize) {
    // SAFETY: spare blocks are mimalloc's, and nobody else has them.
    spare_blocks::reset(bytes_of_a_class, |block| unsafe { mi_free(block.as_ptr()) });
}

/// For a thread of the runtime. It may sleep for hours, and each spare block would keep a page meanwhile.
pub fn thread_rests() {
    keep_spare(SPARE_BYTES_OF_A_CLASS);
}

/// Gives the kernel what is free of this thread's small blocks.
pub fn collect() {
    mi_collect(true);
}

/// The same for the C library, which SQLite allocates from too: by itself it keeps what lies between blocks that are in use.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the function has no preconditions; it touches only memory that is free.
    unsafe {
        nix::libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_content_and_alignment_from_any_size_to_any_other() {
        let (least, most) = MIDDLE_SIZES.into_inner();
        let sizes = [1, 17, 24, 129, 160, least - 1, least, most, most + 1];
        thread_begins();
        for (from, to) in sizes.into_iter().flat_map(|from| sizes.map(|to| (from, to))) {
            for align in [1, 8, 16, 4096] {
                let layout = |size| Layout::from_size_align(size, align).expect("a power of two");
                // SAFETY: each block is used within its size, and freed once.
                unsafe {
                    let old = ALLOCATOR.alloc(layout(from));
                    old.write_bytes(7, from);
                    let new = ALLOCATOR.realloc(old, layout(from), to);
                    assert_eq!((old.addr() % align, new.addr() % align, *new, *new.add(from.min(to) - 1)), (0, 0, 7, 7), "{from} {to}");
                    ALLOCATOR.dealloc(new, layout(to));
                }
            }
        }
        thread_ends();
    }

    #[test]
    fn a_spare_block_comes_back_first_and_cleared_if_that_is_asked() {
        let layout = Layout::new::<[u8; 100]>();
        thread_begins();
        // SAFETY: as above.
        unsafe {
            let blocks = [(); 2].map(|()| ALLOCATOR.alloc(layout));
            for block in blocks {
                block.write_bytes(7, layout.size());
                ALLOCATOR.dealloc(block, layout);
            }
            let again = ALLOCATOR.alloc_zeroed(layout);
            assert_eq!((again, again.cast::<[u8; 100]>().read()), (blocks[1], [0; 100]));
            ALLOCATOR.dealloc(again, layout);
        }
        thread_ends();
        assert_eq!(Class::of(layout.size()).and_then(spare_blocks::take), None);
    }
}
