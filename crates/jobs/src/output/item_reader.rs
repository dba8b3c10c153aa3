//! Reads the items of a batch from history as they finish, each on its own.
//!
//! The container's log does not show where an item begins, so it only supplies the rest of a batch
//! for which the history has no room.

use futures::TryStreamExt;
use piecework_api::{
    history::{AttemptEntry, OutputState},
    items::{ItemIndexes, batch::Progress},
};
use piecework_client::untyped::{ApiClient, Failure, limits::RECONNECT_DELAY};
use piecework_explain::text::count;
use tokio::sync::{Semaphore, watch};

use super::{
    collator::Ending,
    destination::{Destination, PodState},
    line_writer::LogItem,
    log_reader::{LogReader, LogSink, LogSource},
    prefix::PrefixStyle,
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
    /// The printed bytes of each stream, while the container's log can supply the rest.
    offsets: Option<[u64; 2]>,
}

impl ItemReader {
    /// Creates a reader of the items in `source.batch`.
    pub fn new(source: LogSource, destination: Destination) -> Self {
        // Items that are printed as one unit would have one prefix.
        let offsets = (destination.style == PrefixStyle::None).then_some([0; 2]);
        Self { source, destination, next: 0, printed: 0, offsets }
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
                let state = pod.borrow().clone();
                if Box::pin(self.print_rest_from_log(client, state)).await {
                    return;
                }
                retries += 1;
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        };
        self.offsets = None;
        let cause = match self.read(&history, expected, true).await {
            Ok(()) if self.printed >= expected => return,
            Ok(()) => format!("history lacks {}", count((expected - self.printed).into(), "item")),
            Err(failure) => failure.to_string(),
        };
        let note = format!("failed to read the output of pod/{}: {cause}", self.source.attempt.pod);
        self.destination.queue.send(LogItem::Incomplete(note)).await;
    }

    /// Prints an item. Returns `false` instead if a part is missing that the log may still have.
    async fn print(&mut self, history: &HistoryClient, entry: &AttemptEntry) -> bool {
        let Self { source, destination, offsets, .. } = self;
        let (Some(offsets), Some(collator)) = (offsets, &destination.collator) else {
            destination.replay(history, source, entry).await;
            return true;
        };
        if entry.attempt.output == OutputState::Truncated {
            return false;
        }
        let mut whole = collator.start_output(&entry.attempt, String::new());
        let reader = LogReader::new(source, LogSink::Spool(&mut whole.output, &destination.queue));
        let Some([stdout, stderr]) = reader.try_replay(history, entry).await else { return false };
        *offsets = [offsets[0] + stdout, offsets[1] + stderr];
        whole.output.finish().await;
        whole.ending = Ending::from_archived(&entry.attempt);
        destination.queue.report_activity();
        collator.send(whole).await;
        true
    }

    /// Tries once to print the remaining items of an ended Pod as one unit. That needs a whole log
    /// in which each attempt is its item's last, and no other item that must come between them.
    async fn print_rest_from_log(&mut self, client: &ApiClient, pod: PodState) -> bool {
        let Self { source, destination, offsets, next, .. } = self;
        let (Some(offsets), Some(collator)) = (offsets.take(), &destination.collator) else {
            return false;
        };
        let Some(first) = source.batch.iter().nth(*next as usize) else { return false };
        let earlier = ItemIndexes::from_count(first);
        let rest = Progress {
            succeeded: pod.progress.succeeded.difference(&earlier),
            failed: pod.progress.failed.difference(&earlier),
            ..pod.progress
        };
        let last = rest.succeeded.last().max(rest.failed.last()).unwrap_or(first);
        let has_gaps = last - first >= rest.count_finished();
        if !matches!(pod.ending, Ending::Succeeded | Ending::Failed)
            || rest.running.is_some()
            || (collator.keep_order && has_gaps)
            || (collator.has_retries && !rest.failed.is_empty())
        {
            return false;
        }
        let mut log = collator.start_output(&source.attempt, String::new());
        let reader = LogReader::new(source, LogSink::Spool(&mut log.output, &destination.queue));
        if !reader.read_from(client, offsets).await {
            return false;
        }
        log.output.finish().await;
        collator.send_batch(&source.attempt, log, &rest).await;
        true
    }

    /// Prints the first `finished` items, up to one that its node has yet to report. The final read
    /// skips those, and includes an item that was interrupted.
    async fn read(
        &mut self,
        history: &HistoryClient,
        finished: u32,
        is_final: bool,
    ) -> Result<(), Failure> {
        let batch = self.source.batch.clone();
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
            if !self.print(history, &entry).await {
                break;
            }
            self.next = position + 1;
            self.printed += u32::from(position < finished);
        }
        Ok(())
    }
}
