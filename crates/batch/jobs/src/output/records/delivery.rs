//! Delivers each byte of an attempt once, first from its journal and then from its record.

use futures::{TryFutureExt, TryStreamExt};
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, JobRecord, OutputState},
    items::{ItemChanges, ItemRow},
};
use piecework_client::untyped::{
    ApiClient, Failure, limits::RECONNECT_DELAY, watcher::OUTAGE_NOTICE_ATTEMPTS,
};
use piecework_logs::{Checksum, Stream};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    history::HistoryClient,
    limits::RECORD_IDLE_TIMEOUT,
    output::{
        line_writer::LineWriter,
        missing::{UNREADABLE, describe_gap},
        stream::{Chunk, Gap, ReadOptions, open_archived, open_live},
    },
    sweep::ShareRows,
};

/// The records of one Job. Requests are repeated until the server answers or refuses them.
#[derive(Clone)]
pub struct RecordSource {
    pub client: ApiClient,
    pub record: JobRecord,
}

impl RecordSource {
    pub(super) async fn watch(&self, cursor: &str, wait: bool) -> Result<ItemChanges, Failure> {
        let history = HistoryClient::new(&self.client);
        self.retry(|| history.watch_items(&self.record, cursor, wait)).await
    }

    pub(super) async fn list(&self, indexes: &[u32]) -> Result<Vec<ItemRow>, Failure> {
        let history = HistoryClient::new(&self.client);
        self.retry(|| history.list_items(&self.record, indexes.iter().copied())).await
    }

    pub(super) async fn read_row(
        &self,
        rows: &mut ShareRows,
        index: u32,
    ) -> Result<ItemRow, Failure> {
        let history = HistoryClient::new(&self.client);
        let mut failures = 0;
        loop {
            match limit_silence(rows.read(&history, index)).await {
                Err(failure) => self.pause_after(failure, &mut failures).await?,
                result => return result,
            }
        }
    }

    async fn retry<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, Failure> {
        let mut failures = 0;
        loop {
            match limit_silence(request()).await {
                Err(failure) => self.pause_after(failure, &mut failures).await?,
                result => return result,
            }
        }
    }

    /// Waits before a request is repeated, or returns a `failure` that would only recur.
    async fn pause_after(&self, failure: Failure, failures: &mut u32) -> Result<(), Failure> {
        if !failure.is_retryable() || failure.is_expired() {
            return Err(failure);
        }
        *failures += 1;
        if *failures == OUTAGE_NOTICE_ATTEMPTS {
            self.client.warn_once(&format!("waiting to read the Job's results: {failure}"));
        }
        sleep(RECONNECT_DELAY).await;
        Ok(())
    }
}

/// Turns a dead connection into an error.
async fn limit_silence<T>(step: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let result = timeout(RECORD_IDLE_TIMEOUT, step).await;
    result.unwrap_or_else(|_| Err(Failure::Connection("it does not respond".into())))
}

/// The part of an attempt's output that has been printed.
pub struct Delivery {
    lines: LineWriter,
    /// The only stream to print, if not both.
    stream: Option<Stream>,
    /// Whether the other stream has output.
    pub has_skipped: bool,
    checksum: Checksum,
}

impl Delivery {
    pub fn new(lines: LineWriter, stream: Option<Stream>) -> Self {
        Self { lines, stream, has_skipped: false, checksum: Checksum::default() }
    }

    /// Prints the rest from the record, and compares all that was printed with its checksum. An
    /// error continues "the output of ...".
    pub async fn complete(
        &mut self,
        source: &RecordSource,
        entry: &AttemptEntry,
    ) -> Result<(), String> {
        let expected = entry.attempt.checksum.as_ref();
        let mut failures = 0;
        let mut result = Ok(None);
        while expected != Some(&self.checksum.to_string()) {
            result = self.read_record(source, entry).await;
            let Err(failure) = result else { break };
            result = source.pause_after(failure, &mut failures).await.map(|()| None);
            if result.is_err() {
                break;
            }
        }
        self.lines.finish().await;
        match result {
            Err(failure) => Err(format!("{UNREADABLE}: {failure}")),
            Ok(Some(gap)) => Err(describe_gap(gap).to_owned()),
            Ok(None) if expected.is_some_and(|sum| *sum != self.checksum.to_string()) => {
                Err("differs from its record".to_owned())
            }
            Ok(None) => Ok(()),
        }
    }

    async fn read_record(
        &mut self,
        source: &RecordSource,
        entry: &AttemptEntry,
    ) -> Result<Option<Gap>, Failure> {
        let history = HistoryClient::new(&source.client);
        let options = ReadOptions { separate_streams: true, ..ReadOptions::default() };
        let mut output =
            limit_silence(open_archived(&history, &source.record, entry, options)).await?;
        let mut repeated = self.checksum.count_bytes();
        while let Some(chunk) = limit_silence(output.try_next()).await? {
            match chunk {
                Chunk::Gap(gap) => return Ok(Some(gap)),
                Chunk::Data(stream, bytes) => {
                    let known = repeated.min(bytes.len() as u64);
                    repeated -= known;
                    self.write(stream, &bytes[known as usize..]).await;
                }
            }
        }
        Ok(None)
    }

    /// Returns at the end of the item, or between two chunks once `stop` is closed.
    async fn read_journal(
        &mut self,
        source: &RecordSource,
        attempt: &Attempt,
        mut stop: watch::Receiver<()>,
    ) -> Result<(), Failure> {
        let namespace = &source.record.metadata.namespace;
        let mut confirmed = None;
        // Each request confirms what has arrived. Only a response without output is the end.
        while confirmed != Some(self.checksum.count_bytes()) {
            confirmed = Some(self.checksum.count_bytes());
            let options = ReadOptions {
                separate_streams: true,
                follow: true,
                item: Some(attempt.index.unwrap_or(0)),
                consume_after: confirmed,
                ..ReadOptions::default()
            };
            let open = open_live(&source.client, namespace, attempt, false, options);
            let mut output = Box::pin(open.try_flatten_stream());
            loop {
                let chunk = tokio::select! {
                    biased;
                    _ = stop.wait_for(|()| false) => return Ok(()),
                    chunk = limit_silence(output.try_next()) => chunk?,
                };
                let Some(Chunk::Data(stream, bytes)) = chunk else { break };
                self.write(stream, &bytes).await;
            }
        }
        self.lines.finish().await;
        Ok(())
    }

    async fn write(&mut self, stream: Stream, bytes: &[u8]) {
        self.checksum.update(stream, bytes);
        if self.stream.is_some_and(|only| only != stream) {
            self.has_skipped = true;
        } else if !bytes.is_empty() {
            self.lines.write(stream, bytes).await;
        }
    }
}

/// Prints a running attempt in the background, until it is completed or dropped.
pub struct JournalFollower {
    /// Changes when the record has arrived, and closes if that has the output.
    stop: watch::Sender<()>,
    task: JoinSet<Delivery>,
}

impl JournalFollower {
    pub fn start(source: RecordSource, mut delivery: Delivery, attempt: Attempt) -> Self {
        let (stop, mut stopped) = watch::channel(());
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Err(failure) = delivery.read_journal(&source, &attempt, stopped.clone()).await
            {
                delivery.lines.yield_turn();
                if failure.is_not_found()
                    || timeout(RECONNECT_DELAY, stopped.changed()).await.is_ok()
                {
                    break;
                }
            }
            delivery
        });
        Self { stop, task }
    }

    /// See [`Delivery::complete`].
    pub async fn complete(
        mut self,
        source: &RecordSource,
        entry: &AttemptEntry,
    ) -> Result<(), String> {
        // Output that was freed for lack of room is still on its way from the node.
        match entry.attempt.output {
            OutputState::Dropped => self.stop.send_replace(()),
            _ => drop(self.stop),
        }
        let delivery = self.task.join_next().await.and_then(Result::ok);
        delivery.ok_or(UNREADABLE)?.complete(source, entry).await
    }
}
