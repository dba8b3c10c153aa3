//! Hands the items of a plan to the slots of a runner, in order and each once.

use std::{
    cell::Cell,
    fs::File,
    io::{self, Seek, SeekFrom},
};

use rustix::fs::{MemfdFlags, memfd_create};

use crate::{
    journal::{Frame, JournalWriter},
    plan::Plan,
};

/// The positions from 1 on. Position 0 belongs to the first slot.
pub struct ItemQueue {
    length: usize,
    slots: usize,
    /// How many have been taken, unless there are several slots.
    taken: Cell<usize>,
    /// An empty file whose offset is that number. Forks share it, and a seek is atomic.
    shared: Option<File>,
}

impl ItemQueue {
    pub fn new(plan: &Plan) -> io::Result<Self> {
        let shared = (plan.slots > 1).then(|| memfd_create("queue", MemfdFlags::CLOEXEC));
        let shared = shared.transpose()?.map(File::from);
        Ok(Self { length: plan.items.len(), slots: plan.slots, taken: Cell::new(0), shared })
    }

    pub fn is_empty(&self) -> io::Result<bool> {
        Ok(self.advance(0)?.is_none())
    }

    /// Returns the position of the next item, which no other slot gets.
    pub fn take(&self) -> io::Result<Option<usize>> {
        self.advance(1)
    }

    /// Returns whether as many items have been taken as there are slots.
    pub fn has_filled_slots(&self) -> io::Result<bool> {
        Ok(self.advance(0)?.is_none_or(|position| position >= self.slots))
    }

    /// Leaves the items that no slot has taken to other Pods.
    pub fn release(&self, journal: &mut JournalWriter) -> io::Result<()> {
        let Some(position) = self.advance(self.length)? else { return Ok(()) };
        journal.append(&Frame::Release { position: Some(position as u32) })
    }

    fn advance(&self, count: usize) -> io::Result<Option<usize>> {
        let taken = match self.shared.as_ref() {
            Some(mut file) => file.seek(SeekFrom::Current(count as i64))? as usize - count,
            None => self.taken.replace(self.taken.get() + count),
        };
        Ok(Some(taken + 1).filter(|position| *position < self.length))
    }
}
