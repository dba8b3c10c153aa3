//! The allocator of the whole process: which library a block comes from.
//!
//! In: sizes and alignments. Out: blocks. Never: a state of its own: a block's size says whose it is.
//!
//! Objects are trees of small blocks, which mimalloc is made for.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    ops::RangeInclusive,
};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Sizes that the C library serves. mimalloc gives nothing of a page back while one block of it is in use, and has pages for each size and
/// thread: of 32 KiB (.cargo/config.toml), but for these of 256 KiB and more.
const MIDDLE_SIZES: RangeInclusive<usize> = (4 << 10) + 1..=512 << 10;

// Of mimalloc's own interface, which the crate shows only in part.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut u8;
    safe fn mi_collect(force: bool);
    safe fn mi_thread_set_in_threadpool();
}

struct Allocator;

fn is_middle(size: usize) -> bool {
    MIDDLE_SIZES.contains(&size)
}

// SAFETY: callers name the size that a block was asked for, so it goes back to the library that it came from.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match layout.size() {
            size if is_middle(size) => unsafe { System.alloc(layout) },
            // All its blocks are aligned so. To ask for it leads those above 1 KiB a slow way.
            size if layout.align() <= align_of::<usize>() => mi_malloc(size),
            _ => unsafe { MiMalloc.alloc(layout) },
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { if is_middle(layout.size()) { System.alloc_zeroed(layout) } else { MiMalloc.alloc_zeroed(layout) } }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { if is_middle(layout.size()) { System.dealloc(block, layout) } else { MiMalloc.dealloc(block, layout) } }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match (is_middle(layout.size()), is_middle(size)) {
            (false, false) => unsafe { MiMalloc.realloc(block, layout, size) },
            (true, true) => unsafe { System.realloc(block, layout, size) },
            _ => unsafe {
                let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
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

/// From now on this thread takes few half-empty pages for its own, and leaves the others to everybody. A worker that computes aside hands
/// its tasks to another thread for good, and what is freed later in the pages that it owns would serve nobody.
pub fn share_pages() {
    mi_thread_set_in_threadpool();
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
        let sizes = [1, 24, least - 1, least, most, most + 1];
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
    }
}
