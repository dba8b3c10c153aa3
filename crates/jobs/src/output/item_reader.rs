//! Reads the items of a batch from history as they finish, each on its own.
//!
//! The container's log cannot serve this purpose, because it does not show where an item begins.

use futures::TryStreamExt;
use piecework_api::history::OutputState;
use piecework_client::untyped::{ApiClient, Failure, limits::RECONNECT_DELAY};
use piecework_explain::text::count;
use tokio::sync::{Semaphore, watch};

use super::{
    destination::{Destination, PodState},
    line_writer::LogItem,
    log_reader::LogSource,
};
use crate::{
    history::{AttemptFilter, HistoryClient},
    limits::LOG_ATTEMPTS,
};

/// Copies the output of one Pod's items to a destination, once and in order.
pub struct ItemReader {
    source: LogSource,
    destination: Destination,
    /// The position in the batch of the next item to print.
    next: u32,
    printed: u32,
}

impl ItemReader {
    /// Creates a reader of the items in `source.batch`.
    pub fn new(source: LogSource, destination: Destination) -> Self {
        Self { source, destination, next: 0, printed: 0 }
    }

    /// Prints items as `pod` shows them finished, and the rest when that channel closes.
    /// If the server keeps no history, follows the container's log instead.
    ///
    /// Holds one of `permits` only while reading, so that a slow batch does not block others.
    pub async fn follow(
        mut self,
        client: &ApiClient,
        permits: &Semaphore,
        mut pod: watch::Receiver<PodState>,
    ) {
        let mut permit = permits.acquire().await;
        if let Ok(None) = HistoryClient::discover(client).await {
            drop(permit);
            return self.destination.follow(client, permits, &self.source, false, pod).await;
        }
        let history = HistoryClient::new(client);
        let mut retries = 0;
        let expected = loop {
            drop(permit);
            let has_ended = pod.changed().await.is_err();
            permit = permits.acquire().await;
            let expected = pod.borrow_and_update().progress.count_finished();
            // The final read reports an error that persists.
            let _ = self.read(&history, expected, false).await;
            if has_ended && (self.next >= expected || retries == LOG_ATTEMPTS) {
                break expected;
            } else if has_ended {
                retries += 1;
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        };
        let cause = match self.read(&history, expected, true).await {
            Ok(()) if self.printed >= expected => return,
            Ok(()) => format!("history lacks {}", count((expected - self.printed).into(), "item")),
            Err(failure) => failure.to_string(),
        };
        let note = format!("failed to read the output of pod/{}: {cause}", self.source.attempt.pod);
        self.destination.queue.send(LogItem::Incomplete(note)).await;
    }

    /// Prints the first `finished` items, up to one that its node has yet to report. The final read
    /// skips those, and includes an item that was interrupted.
    async fn read(
        &mut self,
        history: &HistoryClient,
        finished: u32,
        is_final: bool,
    ) -> Result<(), Failure> {
        let batch = &self.source.batch;
        let end = if is_final { batch.len() } else { finished };
        if self.next >= end {
            return Ok(());
        }
        let filter = AttemptFilter {
            min_index: batch.iter().nth(self.next as usize),
            max_index: batch.iter().nth(end as usize - 1),
            ..self.source.build_filter()
        };
        let mut entries = history.list_outputs(&self.source.record, &filter);
        while let Some(entry) = entries.try_next().await? {
            let attempt = &entry.attempt;
            let Some(position) = attempt.index.and_then(|index| batch.position(index)) else {
                continue;
            };
            let position = position.0.cast_unsigned();
            if attempt.output == OutputState::Unreported || (!is_final && position != self.next) {
                continue;
            }
            self.destination.replay(history, &self.source, &entry).await;
            self.next = position + 1;
            self.printed += u32::from(position < finished);
        }
        Ok(())
    }
}
