//! Gives the kernel the free parts of mimalloc's pages. After much work hundreds of them are kept by one small block each (ADR 0039).
//!
//! In: nothing. Out: memory. Never: a look into mimalloc, or a byte let go that is not ours: free blocks are asked for like any other.

use std::{cell::RefCell, ops::Range};

use nix::libc;

use crate::{
    allocator::{mi_free, mi_malloc},
    spare_blocks::Class,
};

/// Bytes of free blocks that a thread takes of each class of sizes, to let go of their pages.
const HOLE_BYTES_OF_A_CLASS: usize = 4 << 20;
// Blocks of so many bytes, one after the other, are of a new page: no used one has room any more.
const NEW_PAGE_BYTES: usize = 24 << 10;

/// Neighbouring blocks that are kept from everybody, because what mimalloc has written into them is gone.
struct Hole {
    first: *mut u8,
    blocks: usize,
    class: Class,
}

thread_local! {
    static HOLES: RefCell<Vec<Hole>> = const { RefCell::new(Vec::new()) };
}

/// In this thread's pages, and in those that no thread has. Takes some milliseconds for each MiB. Holes of the call before are given back,
/// and so are the pages that only they have kept.
pub fn punch() {
    drop(HOLES.take());
    crate::allocator::collect();
    // SAFETY: the function has no preconditions.
    let Ok(page_bytes) = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }) else { return };
    let mut holes = Vec::new();
    for class in Class::all() {
        let mut blocks = free_blocks(class);
        blocks.sort_unstable();
        for neighbours in blocks.chunk_by(|block, next| follows(*block, *next, class)) {
            let (pages, inside) = pages_within(neighbours[0].addr(), neighbours.len(), class.bytes(), page_bytes);
            give_back(neighbours[..inside.start].iter().chain(&neighbours[inside.end..]).copied());
            let Some(&first) = neighbours[inside.clone()].first() else { continue };
            // SAFETY: these pages hold nothing but our blocks, which nobody reads. Where it fails they stay.
            unsafe { libc::madvise(first.with_addr(pages.start).cast(), pages.len(), libc::MADV_DONTNEED) };
            holes.push(Hole { first, blocks: inside.len(), class });
        }
    }
    HOLES.set(holes);
}

/// mimalloc hands out all that its pages have before it begins a new one.
fn free_blocks(class: Class) -> Vec<*mut u8> {
    let (mut blocks, mut in_a_row) = (Vec::<*mut u8>::new(), 0);
    while blocks.len() * class.bytes() < HOLE_BYTES_OF_A_CLASS {
        let block = mi_malloc(class.bytes());
        if block.is_null() {
            break;
        }
        in_a_row = if blocks.last().is_some_and(|last| follows(*last, block, class)) { in_a_row + 1 } else { 1 };
        blocks.push(block);
        if in_a_row * class.bytes() >= NEW_PAGE_BYTES {
            give_back(blocks.drain(blocks.len() - in_a_row..));
            break;
        }
    }
    blocks
}

fn follows(block: *mut u8, next: *mut u8, class: Class) -> bool {
    block.addr() + class.bytes() == next.addr()
}

/// Of so many neighbours from this address on: the kernel's pages that they fill, and which of them reach into these.
fn pages_within(address: usize, blocks: usize, block_bytes: usize, page_bytes: usize) -> (Range<usize>, Range<usize>) {
    let pages = address.next_multiple_of(page_bytes)..(address + blocks * block_bytes) / page_bytes * page_bytes;
    if pages.is_empty() {
        return (0..0, 0..0);
    }
    let inside = (pages.start - address) / block_bytes..(pages.end - address).div_ceil(block_bytes);
    (pages, inside)
}

fn give_back(blocks: impl Iterator<Item = *mut u8>) {
    // SAFETY: all come from `free_blocks`, and each comes here once.
    blocks.for_each(|block| unsafe { mi_free(block) });
}

impl Drop for Hole {
    fn drop(&mut self) {
        give_back((0..self.blocks).map(|number| self.first.wrapping_add(number * self.class.bytes())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_that_are_all_ours_go() {
        for (address, blocks, bytes, pages, inside) in [
            (4096, 256, 16, 4096..8192, 0..256),
            (4112, 256, 16, 0..0, 0..0),
            (4096, 255, 16, 0..0, 0..0),
            (3000, 7, 1000, 4096..8192, 1..6),
            (4000, 2, 3072, 4096..8192, 0..2),
        ] {
            assert_eq!(pages_within(address, blocks, bytes, 4096), (pages, inside), "{address} {blocks} {bytes}");
        }
    }

    #[test]
    fn blocks_in_use_stay_as_they_are_between_holes() {
        let mut all: Vec<Option<Box<[u8; 48]>>> = (0..40_000).map(|_| Some(Box::new([7; 48]))).collect();
        all.iter_mut().enumerate().filter(|(number, _)| number % 500 != 0).for_each(|(_, block)| *block = None);
        for _ in 0..2 {
            punch();
            assert!(HOLES.with_borrow(|holes| holes.iter().any(|hole| hole.class.bytes() == 48)));
            let later: Vec<Box<[u8; 48]>> = (0..40_000).map(|_| Box::new([9; 48])).collect();
            assert!(all.iter().flatten().all(|block| **block == [7; 48]) && later.iter().all(|block| **block == [9; 48]));
        }
    }
}
