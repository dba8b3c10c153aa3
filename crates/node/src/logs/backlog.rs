//! The files of a log that a reader has yet to read. One that is open stays readable when the shim removes it.
//!
//! In: the files at the reader's beginning, and those that come. Out: the same in order. Never: more files kept for readers that are
//! behind than the node allows: they take room on the disk that no Pod is charged for.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::segments::{self, Part};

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
        segments::after(self.path, self.newest).await?.into_iter().for_each(|part| self.push(part, None));
        Ok(!self.parts.is_empty())
    }

    /// For a reader that is behind: opens what has come. Out: whether there was room for all of it.
    pub async fn keep(&mut self, room: &Room) -> bool {
        // A fault that lasts is told by `refill`, after all that is here was read.
        if room.free() == 0 {
            return segments::is_last(self.path, self.newest).await.unwrap_or(true);
        }
        for part in segments::after(self.path, self.newest).await.unwrap_or_default() {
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bytes::Bytes;
    use piecework_api::pod::LOG_GAP;
    use tokio::sync::mpsc;

    use super::super::options::LogOptions;
    use super::super::stream::send_watched;
    use super::super::tests::{LOG, next, rotate, write};
    use super::*;
    use crate::limits::{LOG_PERIOD, LOG_STALL_PATIENCE};

    #[tokio::test(start_paused = true)]
    async fn who_has_stopped_reading_leaves_the_room_to_who_goes_on() {
        // (how long the first has read nothing when the second needs the room, who of them misses a file)
        for (pause, wanted) in [(LOG_PERIOD, [false, true]), (LOG_STALL_PATIENCE, [true, false])] {
            let (room, mut followers) = (Arc::new(Room::new(1)), Vec::new());
            for pause in [pause, LOG_PERIOD] {
                let directory = tempfile::tempdir().unwrap();
                let path = directory.path().join("0.log");
                write(&path, LOG);
                let (sender, receiver) = mpsc::channel(1);
                sender.try_send(Ok(Bytes::new())).unwrap();
                let (followed, room) = (path.clone(), Arc::clone(&room));
                let options = LogOptions { follow: true, whole: true, ..LogOptions::default() };
                tokio::spawn(async move { send_watched(&followed, &options, &room, None, async {}, &sender).await });
                for number in [1, 2, 3] {
                    tokio::time::sleep(LOG_PERIOD * 4).await;
                    rotate(&path, number);
                    write(&path, LOG);
                }
                for name in ["0.log.1", "0.log.2"] {
                    std::fs::remove_file(directory.path().join(name)).unwrap();
                }
                tokio::time::sleep(pause).await;
                followers.push((directory, receiver));
            }
            for ((_directory, mut receiver), misses) in followers.into_iter().zip(wanted) {
                let mut text = String::new();
                while let Some(chunk) = next(&mut receiver).await {
                    text += &chunk;
                }
                assert_eq!((text.contains(LOG_GAP), text.matches("four").count()), (misses, if misses { 3 } else { 4 }), "{pause:?}");
            }
        }
    }
}
