//! Reads one container attempt's output from its node, or from history if the Pod is gone.

use futures::TryStreamExt;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, JobRecord},
    items::ItemIndexes,
};
use piecework_client::untyped::{
    ApiClient, Failure,
    limits::{RECONNECT_ATTEMPTS, RECONNECT_DELAY},
};
use tokio::sync::{SemaphorePermit, watch};

use super::{
    checksum::LogHasher,
    destination::PodState,
    line_writer::{LineWriter, OutputQueue},
    missing::describe_gap,
    spool::SpooledOutput,
    stream::{Chunk, Gap, OutputStream, ReadOptions, open_archived, open_live},
};
use crate::{
    history::{AttemptFilter, HistoryClient},
    limits::{LOG_ATTEMPTS, LOG_RETRY_DELAY},
};

/// Identifies a container attempt.
#[derive(Clone)]
pub struct LogSource {
    /// Names the Job's namespace and UID.
    pub record: JobRecord,
    pub attempt: Attempt,
    /// The items whose outputs make up the log. Empty unless the container runs a batch.
    pub batch: ItemIndexes,
}

impl LogSource {
    /// Returns whether a later status of the Pod may have the log's checksum.
    pub fn awaits_checksum(&self) -> bool {
        self.attempt.reports_checksum && self.attempt.exit_code.is_none()
    }

    /// Selects the container's attempts in the history.
    pub fn build_filter(&self) -> AttemptFilter {
        AttemptFilter {
            min_index: self.batch.iter().next(),
            max_index: self.batch.last(),
            pod: Some(self.attempt.pod.clone()),
            container: Some(self.attempt.container.clone()),
            ..AttemptFilter::default()
        }
    }
}

/// Where a [`LogReader`] writes.
pub enum LogSink<'a> {
    Lines(&'a mut LineWriter),
    /// The queue is only told that the reader is active.
    Spool(&'a mut SpooledOutput, &'a OutputQueue),
}

/// Copies an attempt's output to a sink once, even if it has to be opened several times.
pub struct LogReader<'a> {
    source: &'a LogSource,
    sink: LogSink<'a>,
    /// Bytes of each stream read since the log was last opened.
    position: [u64; 2],
    /// Bytes of each stream passed to the sink.
    written: [u64; 2],
    gap: Option<Gap>,
    /// Set if the checksum is known only after the log has been read.
    hasher: Option<LogHasher>,
}

impl<'a> LogReader<'a> {
    /// Creates a reader. The caller finishes the sink.
    pub fn new(source: &'a LogSource, sink: LogSink<'a>) -> Self {
        let hasher = source.awaits_checksum().then(LogHasher::default);
        Self { source, sink, position: [0; 2], written: [0; 2], gap: None, hasher }
    }

    /// Follows the log to its end, and returns a message if a part is missing. `is_previous` is set
    /// if the container has since been restarted. `permit` is held while the log is open.
    pub async fn follow(
        mut self,
        client: &ApiClient,
        is_previous: bool,
        permit: SemaphorePermit<'_>,
        pod: &mut watch::Receiver<PodState>,
    ) -> Option<String> {
        let mut result = self.read_with_retries(client, is_previous).await;
        if let Err(failure) = &result
            && let Ok(found @ 1..) = self.resume_from_history(client).await
            // A batch whose Pod still exists may run more items.
            && (failure.is_not_found() || found >= self.count_expected_items(pod))
        {
            result = Ok(());
        }
        // Updates of Pods pause while too many logs wait for a permit.
        drop(permit);
        if let Some(hasher) = self.hasher.take() {
            while pod.changed().await.is_ok() {}
            let expected = pod.borrow().log_checksum.clone();
            self.gap = expected.and_then(|expected| hasher.find_damage(&expected)).or(self.gap);
        }
        let attempt = &self.source.attempt;
        self.describe_problem(attempt.index.filter(|_| self.source.batch.is_empty()), result)
    }

    /// Returns the most items that the log can hold. `pod` closes when the Pod has ended.
    fn count_expected_items(&self, pod: &watch::Receiver<PodState>) -> u32 {
        let has_ended = pod.has_changed().is_err();
        let state = pod.borrow();
        match state.progress.count_finished() {
            finished @ 1.. if has_ended && state.progress.running.is_none() => finished,
            _ => self.source.batch.len().saturating_sub(state.progress.released.len()),
        }
    }

    /// Copies archived output, and returns a message if a part is missing.
    pub async fn replay(mut self, history: &HistoryClient, entry: &AttemptEntry) -> Option<String> {
        let result = self.read_archived(history, entry).await;
        self.describe_problem(entry.attempt.index, result)
    }

    fn describe_problem(&self, index: Option<u32>, result: Result<(), Failure>) -> Option<String> {
        if result.is_ok() && self.gap.is_none() {
            return None;
        }
        let Attempt { pod, container, .. } = &self.source.attempt;
        let item = index.map(|index| format!("item {index} in ")).unwrap_or_default();
        let subject = format!("{item}pod/{pod}, container {container}");
        Some(match result {
            Err(failure) => format!("failed to read the log of {subject}: {failure}"),
            Ok(()) => format!("the output of {subject}, {}", describe_gap(self.gap?)),
        })
    }

    async fn read_with_retries(
        &mut self,
        client: &ApiClient,
        is_previous: bool,
    ) -> Result<(), Failure> {
        let mut tries = 1;
        loop {
            let written_before = self.written;
            let Err(failure) = self.read_live(client, is_previous).await else {
                return Ok(());
            };
            // The watches wait through an outage of the server too.
            let is_outage = matches!(failure, Failure::Connection(_));
            tries = if self.written != written_before || is_outage { 1 } else { tries + 1 };
            let (max_tries, pause) = if failure.is_retryable() {
                (RECONNECT_ATTEMPTS, RECONNECT_DELAY)
            } else {
                (LOG_ATTEMPTS, LOG_RETRY_DELAY)
            };
            if failure.is_not_found() || tries > max_tries {
                return Err(failure);
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn read_live(&mut self, client: &ApiClient, is_previous: bool) -> Result<(), Failure> {
        let namespace = &self.source.record.metadata.namespace;
        let attempt = &self.source.attempt;
        let options = ReadOptions {
            separate_streams: true,
            follow: true,
            retain_rotated: true,
            ..ReadOptions::default()
        };
        let output = open_live(client, namespace, attempt, is_previous, options).await?;
        self.position = [0; 2];
        self.copy(output).await
    }

    /// Returns the number of archived outputs, of which a batch has one for each item.
    async fn resume_from_history(&mut self, client: &ApiClient) -> Result<u32, Failure> {
        let Some(history) = HistoryClient::discover_on_server(client).await? else { return Ok(0) };
        let mut entries = history.list_outputs(&self.source.record, &self.source.build_filter());
        let mut found = 0;
        self.position = [0; 2];
        while let Some(entry) = entries.try_next().await? {
            if entry.attempt.restart == self.source.attempt.restart {
                if self
                    .source
                    .batch
                    .iter()
                    .nth(found as usize)
                    .is_some_and(|next| entry.attempt.index != Some(next))
                {
                    self.mark_gap(Gap::Unreported);
                }
                self.read_archived(&history, &entry).await?;
                found += 1;
            }
        }
        Ok(found)
    }

    async fn read_archived(
        &mut self,
        history: &HistoryClient,
        entry: &AttemptEntry,
    ) -> Result<(), Failure> {
        let options = ReadOptions { separate_streams: true, ..ReadOptions::default() };
        let output = open_archived(history, &self.source.record, entry, options).await?;
        self.copy(output).await
    }

    /// Skips the bytes that an earlier read has written.
    async fn copy(&mut self, mut output: OutputStream) -> Result<(), Failure> {
        while let Some(chunk) = output.try_next().await? {
            let (stream, bytes) = match chunk {
                Chunk::Data(stream, bytes) => (stream, bytes),
                Chunk::Gap(gap) => {
                    self.mark_gap(gap);
                    continue;
                }
            };
            let position = &mut self.position[stream as usize];
            let written = &mut self.written[stream as usize];
            let repeated = *written - *position;
            *position += bytes.len() as u64;
            if *position > *written {
                *written = *position;
                let bytes = &bytes[repeated as usize..];
                self.hasher.iter_mut().for_each(|hasher| hasher.update(bytes));
                match &mut self.sink {
                    LogSink::Lines(lines) => lines.write(stream, bytes).await,
                    LogSink::Spool(output, queue) => {
                        output.write(stream, bytes).await;
                        queue.report_activity();
                    }
                }
            }
        }
        Ok(())
    }

    /// After a gap, positions no longer identify what was written, so nothing more is skipped.
    fn mark_gap(&mut self, gap: Gap) {
        self.gap = Some(gap);
        self.written = self.position;
    }
}
