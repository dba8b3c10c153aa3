//! Small blocks that a thread has freed and will ask for again.
//!
//! In: blocks with the size that they were asked for. Out: the one that was freed last, of the same class of sizes. Never: more than
//! `SPARE_BYTES_OF_A_CLASS`; any for a thread that has not asked to keep some; an allocation or a lock of its own.
//!
//! mimalloc hands out all other blocks of a page before it comes back to a freed one, and these have left the processor's caches by then.

use std::{cell::Cell, ptr::NonNull};

/// Bytes of the largest block that a thread keeps for itself.
pub const LARGEST_SPARE_BLOCK: usize = 4 << 10;
/// Bytes of freed blocks that a thread keeps of each class of sizes, until it is idle.
pub const SPARE_BYTES_OF_A_CLASS: usize = 32 << 10;

// All blocks are aligned so.
pub const ALIGNMENT: usize = 16;
const CLASSES: usize = Class::search(LARGEST_SPARE_BLOCK) + 1;

/// Sizes that share their blocks: in steps of 16 bytes up to 128, then four for each doubling, as mimalloc's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Class(u8);

impl Class {
    /// None: too large.
    #[inline]
    pub fn of(size: usize) -> Option<Class> {
        static BY_STEPS: [u8; LARGEST_SPARE_BLOCK / ALIGNMENT + 1] = {
            let (mut table, mut steps) = ([0; _], 0);
            while steps < table.len() {
                table[steps] = Class::search(steps * ALIGNMENT) as u8;
                steps += 1;
            }
            table
        };
        BY_STEPS.get(size.div_ceil(ALIGNMENT)).copied().map(Class)
    }

    /// The smallest first.
    pub fn all() -> impl Iterator<Item = Class> {
        (0..).map(Class).take(CLASSES)
    }

    /// What each of its blocks has room for.
    #[inline]
    pub const fn bytes(self) -> usize {
        match self.0 as usize {
            class @ ..4 => (class + 1) * ALIGNMENT,
            class => (5 + class % 4) << (3 + class / 4),
        }
    }

    const fn search(size: usize) -> usize {
        let mut class = 0;
        while Class(class).bytes() < size {
            class += 1;
        }
        class as usize
    }
}

type Link = Option<NonNull<u8>>;

/// The blocks of one class. Each begins with the link to the next.
struct Stack {
    top: Cell<Link>,
    /// How many more it takes.
    room: Cell<usize>,
}

thread_local! {
    // Without a destructor, so that it is there whenever the thread allocates.
    static STACKS: [Stack; CLASSES] = const { [const { Stack { top: Cell::new(None), room: Cell::new(0) } }; CLASSES] };
}

/// The block that this thread has put away last.
#[inline]
pub fn take(class: Class) -> Option<NonNull<u8>> {
    STACKS.with(|stacks| {
        let stack = stacks.get(usize::from(class.0))?;
        let block = stack.top.get()?;
        // SAFETY: `put` has written a link there, and nobody has had the block since.
        stack.top.set(unsafe { block.cast::<Link>().read() });
        stack.room.set(stack.room.get() + 1);
        Some(block)
    })
}

/// Out: whether the block was kept. If not, it is still the caller's.
///
/// # Safety
/// It has the bytes of its class and `ALIGNMENT`, and nobody uses it any more.
#[inline]
#[must_use]
pub unsafe fn put(class: Class, block: NonNull<u8>) -> bool {
    STACKS.with(|stacks| {
        let Some(stack) = stacks.get(usize::from(class.0)).filter(|stack| stack.room.get() > 0) else { return false };
        // SAFETY: by the caller's word there is room for a link.
        unsafe { block.cast::<Link>().write(stack.top.replace(Some(block))) };
        stack.room.set(stack.room.get() - 1);
        true
    })
}

/// Hands over all blocks that this thread has. From now on it keeps so many bytes of each class.
pub fn reset(bytes_of_a_class: usize, mut free: impl FnMut(NonNull<u8>)) {
    for class in Class::all() {
        std::iter::from_fn(|| take(class)).for_each(&mut free);
        STACKS.with(|stacks| stacks[usize::from(class.0)].room.set(bytes_of_a_class / class.bytes()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_size_has_the_smallest_class_with_room_for_it() {
        for size in 1..=LARGEST_SPARE_BLOCK {
            let class = Class::of(size).expect("a small size");
            assert!(class.bytes() >= size && class.bytes().is_multiple_of(ALIGNMENT), "{size}");
            assert!(class.0 == 0 || Class(class.0 - 1).bytes() < size, "{size}");
        }
        assert_eq!([LARGEST_SPARE_BLOCK + 1, usize::MAX].map(Class::of), [None; 2]);
    }

    #[test]
    fn a_thread_keeps_as_many_as_it_has_asked_to() {
        // Nothing is allocated meanwhile: the allocator would take these for its own.
        let mut room = [[0_u128; 4]; 3];
        let blocks = room.each_mut().map(|block| NonNull::from(block).cast());
        let class = Class::of(size_of::<[u128; 4]>()).expect("a small size");
        // SAFETY: they are large enough, and all are out again before anything else happens.
        let offer = || blocks.map(|block| unsafe { put(class, block) });
        let unasked = offer();
        reset(2 * class.bytes(), |_| {});
        let (first, taken, mut handed_over) = (offer(), take(class), None);
        reset(0, |block| handed_over = Some(block));
        assert_eq!((unasked, first, offer()), ([false; 3], [true, true, false], [false; 3]));
        assert_eq!((taken, handed_over), (Some(blocks[1]), Some(blocks[0])));
    }
}
