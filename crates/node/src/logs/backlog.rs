//! The files of a log that a reader has yet to read. One that is open stays readable when the shim removes it.
//!
//! In: the files at the reader's beginning, and those that come. Out: the same in order. Never: more files kept for readers that are
//! behind than the node allows: they take room on the disk that no Pod is charged for.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::parts::{self, Part};

pub struct Backlog<'a> {
    path: &'a Path,
    parts: VecDeque<(Part, Option<OwnedSemaphorePermit>)>,
    /// Inode of the last of them, or of the one that is being read.
    newest: u64,
}

impl<'a> Backlog<'a> {
    /// `following`: what comes after `first`, which is being read.
    pub fn new(path: &'a Path, first: &Part, following: VecDeque<Part>) -> Self {
        let newest = following.back().unwrap_or(first).inode;
        Backlog { path, parts: following.into_iter().map(|part| (part, None)).collect(), newest }
    }

    pub fn next(&mut self) -> Option<Part> {
        self.parts.pop_front().map(|(part, _)| part)
    }

    /// For a reader that has read all: opens what is there. Out: whether there was any.
    pub async fn refill(&mut self) -> io::Result<bool> {
        parts::after(self.path, self.newest).await?.into_iter().for_each(|part| self.push(part, None));
        Ok(!self.parts.is_empty())
    }

    /// For a reader that is behind: opens what has come, one file for each permit of `room`.
    pub async fn keep(&mut self, room: &Arc<Semaphore>) {
        if room.available_permits() == 0 {
            return;
        }
        // A fault that lasts is told by `refill`, after all that is here was read.
        for part in parts::after(self.path, self.newest).await.unwrap_or_default() {
            let Ok(permit) = Arc::clone(room).try_acquire_owned() else { return };
            self.push(part, Some(permit));
        }
    }

    fn push(&mut self, part: Part, permit: Option<OwnedSemaphorePermit>) {
        self.newest = part.inode;
        self.parts.push_back((part, permit));
    }
}
