//! Reads the items of a batch from history as they finish, each on its own.
//!
//! The Pod's log supplies those that the history lacks. A slow item is also copied from there while
//! it runs, in case its output outgrows what the node keeps.

use futures::TryStreamExt;
use piecework_api::{
    history::{Attempt, AttemptEntry, OutputState},
    items::batch::Assignment,
};
use piecework_client::untyped::{ApiClient, Failure, limits::RECONNECT_DELAY};
use piecework_explain::text::count;
use tokio::{
    sync::{Semaphore, watch},
    time::timeout,
};

use super::{
    collator::{AttemptOutput, Ending},
    destination::{Destination, PodState},
    line_writer::LogItem,
    log_reader::{LogReader, LogSink, LogSource},
};
use crate::{
    history::{AttemptFilter, HistoryClient},
    limits::{ITEM_FOLLOW_DELAY, LOG_ATTEMPTS, MAX_LOG_STREAMS},
};

/// Copies the output of one Pod's items to a destination, once and in order.
pub struct ItemReader {
    client: ApiClient,
    source: LogSource,
    assignment: Assignment,
    destination: Destination,
    pod: watch::Receiver<PodState>,
    /// The position in the batch of the next item to print.
    next: u32,
    printed: u32,
    /// The lowest index for which the Pod's log is still worth trying.
    first_untried: u32,
}

impl ItemReader {
    /// Creates a reader of the items in `assignment`.
    pub fn new(
        client: ApiClient,
        source: LogSource,
        assignment: Assignment,
        destination: Destination,
        pod: watch::Receiver<PodState>,
    ) -> Self {
        Self { client, source, assignment, destination, pod, next: 0, printed: 0, first_untried: 0 }
    }

    /// Prints items as the Pod shows them finished, and the rest when its channel closes.
    /// If the server keeps no history, follows the container's log instead.
    ///
    /// Holds one of `permits` only while reading. Running items get at most half of them, so that
    /// slow batches do not block others.
    pub async fn follow(mut self, permits: &Semaphore) {
        let mut permit = permits.acquire().await;
        if let Ok(None) = HistoryClient::discover(&self.client).await {
            drop(permit);
            let Self { client, source, destination, pod, .. } = self;
            return destination.follow(&client, permits, &source, false, pod).await;
        }
        let history = HistoryClient::new(&self.client);
        let mut retries = 0;
        let expected = loop {
            drop(permit);
            let change = timeout(ITEM_FOLLOW_DELAY, self.pod.changed()).await;
            let (has_ended, is_slow) = (matches!(change, Ok(Err(_))), change.is_err());
            permit = permits.acquire().await;
            let progress = self.pod.borrow_and_update().progress.clone();
            let expected = progress.count_finished();
            // The final read reports an error that persists.
            let readable = self.read(&history, expected, false).await.is_ok().then_some(&history);
            let follows_running = is_slow
                && progress.running.is_some()
                && permits.available_permits() >= MAX_LOG_STREAMS / 2;
            while self.next < expected + u32::from(follows_running)
                && Box::pin(self.print_next_from_log(readable)).await
            {}
            if has_ended && (self.next >= expected || retries == LOG_ATTEMPTS) {
                break expected;
            } else if has_ended {
                retries += 1;
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        };
        let result = self.read(&history, expected, true).await;
        let has_result = matches!(self.pod.borrow().ending, Ending::Succeeded | Ending::Failed);
        let cause = match result {
            _ if self.printed >= expected && (result.is_ok() || has_result) => return,
            Ok(()) => format!("history lacks {}", count((expected - self.printed).into(), "item")),
            Err(failure) => failure.to_string(),
        };
        let note = format!("failed to read the output of pod/{}: {cause}", self.source.attempt.pod);
        self.destination.queue.send(LogItem::Incomplete(note)).await;
    }

    /// Prints an archived item, from the Pod's log if only that has all of its output. `logged`
    /// is that copy, if it has been read already.
    async fn print(
        &mut self,
        history: &HistoryClient,
        entry: &AttemptEntry,
        mut logged: Option<AttemptOutput>,
    ) {
        let Some(collator) = self.destination.collator.clone() else {
            return self.destination.replay(history, &self.source, entry).await;
        };
        let mut whole =
            self.destination.spool_archived(&collator, history, &self.source, entry).await;
        if whole.problem.is_some() && logged.is_none() {
            logged = Box::pin(self.read_log(&entry.attempt)).await;
        }
        if let Some(mut other) = logged {
            if whole.problem.take().is_some() {
                std::mem::swap(&mut whole.output, &mut other.output);
            }
            other.output.discard().await;
        }
        collator.send(whole).await;
    }

    /// Prints the next item once it has ended. Returns `false` if the Pod's log cannot supply it.
    async fn print_next_from_log(&mut self, history: Option<&HistoryClient>) -> bool {
        let Some(item) = self.assignment.items().nth(self.next as usize) else { return false };
        let (index, input, position) = (item.index, item.input.map(str::to_owned), self.next);
        let attempt = Attempt { index: Some(index), input, ..self.source.attempt.clone() };
        let Some(mut whole) = self.read_log(&attempt).await else { return false };
        // The clone leaves these updates unseen for the caller.
        let mut pod = self.pod.clone();
        let has_finished = |state: &PodState| state.progress.count_finished() > position;
        let has_succeeded =
            pod.wait_for(has_finished).await.map(|state| state.progress.succeeded.contains(index));
        whole.ending = match has_succeeded {
            Ok(true) => Ending::Succeeded,
            Ok(false) => Ending::Failed,
            Err(_) => Ending::Interrupted,
        };
        self.next += 1;
        self.printed += u32::from(has_succeeded.is_ok());
        if let Some(history) = history
            && let Ok(entry) = history.get_attempt(&self.source.record, &attempt.id()).await
        {
            self.print(history, &entry, Some(whole)).await;
        } else if let Some(collator) = &self.destination.collator {
            collator.send(whole).await;
        }
        true
    }

    /// Returns an item's output if the Pod's log has all of it. That needs a collator, because
    /// lines that have been printed cannot be taken back.
    async fn read_log(&mut self, attempt: &Attempt) -> Option<AttemptOutput> {
        let Destination { collator, queue, style, parameters, .. } = &self.destination;
        let index = attempt.index.filter(|index| *index >= self.first_untried)?;
        let mut whole =
            collator.as_ref()?.start_output(attempt, style.format_item(attempt, parameters));
        let reader = LogReader::new(&self.source, LogSink::Spool(&mut whole.output, queue));
        let result = reader.follow_item(&self.client, index).await;
        self.first_untried = if result.is_ok() { index.saturating_add(1) } else { u32::MAX };
        whole.output.finish().await;
        queue.report_activity();
        result.ok()?.then_some(whole)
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
            self.print(history, &entry, None).await;
            self.next = position + 1;
            self.printed += u32::from(position < finished);
        }
        Ok(())
    }
}
