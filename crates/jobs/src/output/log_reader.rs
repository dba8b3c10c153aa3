//! Reads one container attempt's output from its node, or from history if the Pod is gone.

use futures::{AsyncBufReadExt, AsyncReadExt, TryStreamExt};
use piecework_api::{
    history::{Attempt, AttemptEntry, JobRecord, OutputState},
    items::ItemIndexes,
    pod::LOG_GAP,
};
use piecework_client::{
    path::escape,
    untyped::{
        ApiClient, Failure, append_query,
        limits::{RECONNECT_ATTEMPTS, RECONNECT_DELAY},
    },
};
use piecework_logs::{LogLine, RecordSplitter, Stream};

use super::line_writer::{LineWriter, LogItem, OutputQueue};
use crate::{
    history::{AttemptFilter, HistoryClient},
    limits::{LOG_ATTEMPTS, LOG_RETRY_DELAY, MAX_LOG_LINE_BYTES},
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

/// Copies an attempt's output to the queue once, even if it has to be opened several times.
pub struct LogReader {
    source: LogSource,
    queue: OutputQueue,
    writer: LineWriter,
    /// Bytes of each stream read since the log was last opened.
    position: [u64; 2],
    /// Bytes of each stream passed to the writer.
    written: [u64; 2],
    has_gap: bool,
}

impl LogReader {
    /// Creates a reader that starts each line with `prefix`.
    pub fn new(source: LogSource, queue: OutputQueue, prefix: String) -> Self {
        let writer = LineWriter::new(queue.clone(), prefix);
        Self { source, queue, writer, position: [0; 2], written: [0; 2], has_gap: false }
    }

    /// Follows the log to its end. `is_previous` is set if the container has since been restarted.
    pub async fn follow(mut self, client: &ApiClient, is_previous: bool) {
        let mut result = self.read_with_retries(client, is_previous).await;
        if let Err(failure) = &result
            && let Ok(found @ 1..) = self.resume_from_history(client).await
            // A batch whose Pod still exists may run more items.
            && (failure.is_not_found() || found >= self.source.batch.len())
        {
            result = Ok(());
        }
        self.finish(result).await;
    }

    /// Copies archived output.
    pub async fn replay(mut self, history: &HistoryClient, entry: &AttemptEntry) {
        let result = self.read_archived(history, entry).await;
        self.finish(result).await;
    }

    async fn finish(self, result: Result<(), Failure>) {
        self.writer.finish().await;
        let Attempt { pod, container, .. } = &self.source.attempt;
        let subject = format!("pod/{pod}, container {container}");
        let note = match result {
            Err(failure) => format!("failed to read the log of {subject}: {failure}"),
            Ok(()) if self.has_gap => format!(
                "lines of {subject}, are missing: its log was rotated or removed before they were \
                 read"
            ),
            Ok(()) => return,
        };
        self.queue.send(LogItem::Incomplete(note)).await;
    }

    async fn read_with_retries(
        &mut self,
        client: &ApiClient,
        is_previous: bool,
    ) -> Result<(), Failure> {
        let LogSource { record, attempt: Attempt { pod, container, restart, .. }, .. } =
            &self.source;
        let namespace = escape(&record.metadata.namespace);
        let path = append_query(
            &format!("/api/v1/namespaces/{namespace}/pods/{}/log", escape(pod)),
            &[
                ("container", container),
                (if is_previous { "previous" } else { "follow" }, "true"),
                // The first restart is immediate and can race with this request.
                ("attempt", &restart.to_string()),
                ("whole", "true"),
                ("format", "cri"),
            ],
        );
        let mut tries = 1;
        loop {
            let written_before = self.written;
            let Err(failure) = self.read_live(client, &path).await else { return Ok(()) };
            tries = if self.written != written_before { 1 } else { tries + 1 };
            // Wait as long for a restarting server as the watches do.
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

    async fn read_live(&mut self, client: &ApiClient, path: &str) -> Result<(), Failure> {
        let describe =
            |error| Failure::Connection(format!("failed to read the log stream: {error}"));
        let mut stream = client.open_stream(path).await?;
        let mut first_line = Vec::new();
        let mut head = (&mut stream).take(MAX_LOG_LINE_BYTES as u64);
        head.read_until(b'\n', &mut first_line).await.map_err(describe)?;
        // Kubernetes ignores `format` and sends both streams as plain text.
        let timestamp = piecework_logs::parse(&first_line).and_then(|line| line.timestamp());
        let mut records = timestamp.map(|_| RecordSplitter::default());
        let mut stream = first_line.as_slice().chain(stream);
        self.position = [0; 2];
        loop {
            let chunk = stream.fill_buf().await.map_err(describe)?;
            match &mut records {
                _ if chunk.is_empty() => return Ok(()),
                Some(records) => records.push(chunk, |record| self.write(record)),
                None => self.write_plain(chunk),
            }
            let consumed = chunk.len();
            stream.consume_unpin(consumed);
            self.writer.flush().await;
        }
    }

    /// Returns the number of archived outputs, of which a batch has one for each item.
    async fn resume_from_history(&mut self, client: &ApiClient) -> Result<u32, Failure> {
        let Some(history) = HistoryClient::discover(client).await? else { return Ok(0) };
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
                    self.mark_gap();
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
        if entry.attempt.output != OutputState::Complete {
            self.mark_gap();
        }
        let mut output = history.open_output(&self.source.record, entry).await?;
        let mut records = RecordSplitter::default();
        while let Some(chunk) = output.next().await? {
            records.push(chunk, |record| self.write(record));
            self.writer.flush().await;
        }
        Ok(())
    }

    fn write_plain(&mut self, chunk: &[u8]) {
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            let line = piece.strip_suffix(b"\n");
            let content = line.unwrap_or(piece);
            self.write(LogLine {
                time: "",
                stream: Stream::Stdout,
                partial: line.is_none(),
                content,
            });
        }
    }

    fn write(&mut self, record: LogLine<'_>) {
        if record.content == LOG_GAP.as_bytes() {
            return self.mark_gap();
        }
        let stream = record.stream as usize;
        let (position, written) = (&mut self.position[stream], &mut self.written[stream]);
        let repeated = *written - *position;
        *position += record.content.len() as u64 + u64::from(!record.partial);
        if *position > *written {
            self.writer.push(record.stream, &record.content[repeated as usize..], !record.partial);
            *written = *position;
        }
    }

    /// After a gap, positions no longer identify what was written, so nothing more is skipped.
    fn mark_gap(&mut self) {
        self.has_gap = true;
        self.written = self.position;
    }
}
