//! The queue of log files that a reader has yet to read.
//!
//! An open file stays readable after the shim deletes it. Such files use disk space that is not
//! charged to any Pod, so they are limited by a node-wide budget.

use std::{collections::VecDeque, io, path::Path, sync::Arc};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::segments::{self, Segment, SegmentId};

/// Node-wide budget of files retained for lagging readers.
pub struct RetentionBudget {
    files: Arc<Semaphore>,
    /// Notifies stalled readers when an active reader finds the budget exhausted.
    pub(super) exhausted: Notify,
}

impl RetentionBudget {
    /// Creates a budget that allows `files` retained files at a time.
    pub fn new(files: usize) -> Self {
        RetentionBudget { files: Arc::new(Semaphore::new(files)), exhausted: Notify::new() }
    }

    pub(super) fn available(&self) -> usize {
        self.files.available_permits()
    }
}

/// Open log segments that follow the one being read, oldest first.
pub struct Backlog<'a> {
    path: &'a Path,
    segments: VecDeque<(Segment, Option<OwnedSemaphorePermit>)>,
    /// The segment being read.
    current: SegmentId,
    /// The last queued segment, or `current` if the queue is empty.
    newest: SegmentId,
}

impl<'a> Backlog<'a> {
    /// Creates an empty backlog for a reader of the segment `current`.
    pub fn new(path: &'a Path, current: SegmentId) -> Self {
        Backlog { path, segments: VecDeque::new(), current, newest: current }
    }

    /// Dequeues the oldest segment and makes it the current one.
    pub fn next(&mut self) -> Option<Segment> {
        let (segment, _) = self.segments.pop_front()?;
        self.current = segment.id;
        Some(segment)
    }

    /// Opens new segments for a reader that has caught up. Returns `true` if any are queued.
    pub async fn refill(&mut self) -> io::Result<bool> {
        segments::open_after(self.path, self.newest)
            .await?
            .into_iter()
            .for_each(|segment| self.push(segment, None));
        Ok(!self.segments.is_empty())
    }

    /// Opens new segments for a lagging reader. Returns `false` if the budget did not cover all of
    /// them.
    pub async fn retain_new(&mut self, budget: &RetentionBudget) -> bool {
        // Ignore errors: `refill` reports a persistent one after the queued segments have been
        // read.
        if budget.available() == 0 {
            return segments::is_last(self.path, self.newest).await.unwrap_or(true);
        }
        for segment in segments::open_after(self.path, self.newest).await.unwrap_or_default() {
            let Ok(permit) = Arc::clone(&budget.files).try_acquire_owned() else { return false };
            self.push(segment, Some(permit));
        }
        true
    }

    /// Closes the segments that count against the budget. They are reopened later if they still
    /// exist.
    pub fn release_retained(&mut self) {
        self.segments.retain(|(_, permit)| permit.is_none());
        self.newest = self.segments.back().map_or(self.current, |(segment, _)| segment.id);
    }

    fn push(&mut self, segment: Segment, permit: Option<OwnedSemaphorePermit>) {
        self.newest = segment.id;
        self.segments.push_back((segment, permit));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bytes::Bytes;
    use piecework_api::pod::LOG_GAP;
    use tokio::sync::mpsc;

    use super::{
        super::{
            options::LogOptions,
            stream::send_watched,
            tests::{LOG, next_chunk, rotate, write},
            watch::LogWatch,
        },
        *,
    };
    use crate::limits::{LOG_POLL_PERIOD, LOG_STALL_TIMEOUT};

    #[tokio::test(start_paused = true)]
    async fn stalled_reader_yields_budget_to_active_reader() {
        // (how long the first reader has stalled when the second needs the budget, which readers
        // see a gap)
        for (pause, expected) in
            [(LOG_POLL_PERIOD, [false, true]), (LOG_STALL_TIMEOUT, [true, false])]
        {
            let budget = Arc::new(RetentionBudget::new(1));
            let mut followers = Vec::new();
            for pause in [pause, LOG_POLL_PERIOD] {
                let directory = tempfile::tempdir().unwrap();
                let path = directory.path().join("0.log");
                write(&path, LOG);
                let (sender, receiver) = mpsc::channel(1);
                sender.try_send(Ok(Bytes::new())).unwrap();
                let followed = path.clone();
                let budget = Arc::clone(&budget);
                let options = LogOptions { follow: true, whole: true, ..LogOptions::default() };
                tokio::spawn(async move {
                    // Polls, because the paused clock does not wait for inotify.
                    let watch = LogWatch::new(&followed.join("missing/0.log"));
                    send_watched(&followed, &options, &budget, watch, async {}, &sender).await
                });
                for number in [1, 2, 3] {
                    tokio::time::sleep(LOG_POLL_PERIOD * 4).await;
                    rotate(&path, number);
                    write(&path, LOG);
                }
                for name in ["0.log.1", "0.log.2"] {
                    std::fs::remove_file(directory.path().join(name)).unwrap();
                }
                tokio::time::sleep(pause).await;
                followers.push((directory, receiver));
            }
            for ((_directory, mut receiver), has_gap) in followers.into_iter().zip(expected) {
                let mut text = String::new();
                while let Some(chunk) = next_chunk(&mut receiver).await {
                    text += &chunk;
                }
                assert_eq!(
                    (text.contains(LOG_GAP), text.matches("four").count()),
                    (has_gap, if has_gap { 3 } else { 4 }),
                    "{pause:?}"
                );
            }
        }
    }
}
