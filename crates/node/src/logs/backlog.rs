//! The files of a log that a reader has yet to read. One that is open stays readable when the shim removes it.
//!
//! In: the files at the reader's beginning, and those that come. Out: the same in order. Never: more files kept for readers that are
//! behind than the node allows: they take room on the disk that no Pod is charged for.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::parts::{self, Part};

/// How many more files may be kept, for all readers of a node together.
pub struct Room {
    files: Arc<Semaphore>,
    /// Told when a reader that goes on finds none. Those who have stopped listen.
    pub(super) wanted: Notify,
}

impl Room {
    pub fn new(files: usize) -> Self {
        Room { files: Arc::new(Semaphore::new(files)), wanted: Notify::new() }
    }

    pub(super) fn free(&self) -> usize {
        self.files.available_permits()
    }
}

pub struct Backlog<'a> {
    path: &'a Path,
    parts: VecDeque<(Part, Option<OwnedSemaphorePermit>)>,
    /// Inode of the one that is being read.
    begun: u64,
    /// Inode of the last of `parts`, or else `begun`.
    newest: u64,
}

impl<'a> Backlog<'a> {
    /// `following`: what comes after `first`, which is being read.
    pub fn new(path: &'a Path, first: &Part, following: VecDeque<Part>) -> Self {
        let newest = following.back().unwrap_or(first).inode;
        Backlog { path, parts: following.into_iter().map(|part| (part, None)).collect(), begun: first.inode, newest }
    }

    pub fn next(&mut self) -> Option<Part> {
        let (part, _) = self.parts.pop_front()?;
        self.begun = part.inode;
        Some(part)
    }

    /// For a reader that has read all: opens what is there. Out: whether there was any.
    pub async fn refill(&mut self) -> io::Result<bool> {
        parts::after(self.path, self.newest).await?.into_iter().for_each(|part| self.push(part, None));
        Ok(!self.parts.is_empty())
    }

    /// For a reader that is behind: opens what has come. Out: whether there was room for all of it.
    pub async fn keep(&mut self, room: &Room) -> bool {
        // A fault that lasts is told by `refill`, after all that is here was read.
        if room.free() == 0 {
            return parts::is_last(self.path, self.newest).await.unwrap_or(true);
        }
        for part in parts::after(self.path, self.newest).await.unwrap_or_default() {
            let Ok(permit) = Arc::clone(&room.files).try_acquire_owned() else { return false };
            self.push(part, Some(permit));
        }
        true
    }

    /// Closes the files that take room. Those of them that are still there later are opened again.
    pub fn give_up(&mut self) {
        self.parts.retain(|(_, permit)| permit.is_none());
        self.newest = self.parts.back().map_or(self.begun, |(part, _)| part.inode);
    }

    fn push(&mut self, part: Part, permit: Option<OwnedSemaphorePermit>) {
        self.newest = part.inode;
        self.parts.push_back((part, permit));
    }
}
