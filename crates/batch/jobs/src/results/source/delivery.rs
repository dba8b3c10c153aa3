//! Delivers each byte of an attempt's output once, over any number of connections, and verifies it.
//!
//! A running attempt is read from its node. When it has finished, its record supplies whatever is
//! still missing, and the checksum.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryFutureExt, TryStreamExt, future::OptionFuture, stream};
use piecework_batch_api::{
    history::{AttemptEntry, ContainerRole, NODE_LOST_REASON, OutputState},
    launcher::LogChecksum,
};
use piecework_client::untyped::{
    Failure, limit_silence, limits::RECONNECT_DELAY, watcher::OUTAGE_NOTICE_ATTEMPTS,
};
use piecework_content::Hasher;
use piecework_logs::Checksum;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    chunk::{Chunk, ChunkStream, Gap, Offset, Output},
    interface::{OutputRequest, ReadOptions, Source},
    reconnect::{Patience, Reconnect},
};
use crate::limits::{LOG_DRAIN_TIMEOUT, READ_SILENCE_TIMEOUT};

const UNVERIFIED_WARNING: &str = "the output is unverified, and Kubernetes can cut or change a \
    log. Only a command in an image with `sh` and the basic utilities reports a checksum, and only \
    if no background process keeps its output open; see docs/guide/kubernetes.md";

/// How far an attempt has come, and how much of its output to read.
pub enum Stage {
    /// All of a finished attempt.
    Finished,
    /// What a running attempt has written so far.
    Running,
    /// All of a running attempt. The caller sends the attempt when a row has it, or closes the
    /// channel if the Job ends first.
    Followed(oneshot::Receiver<AttemptEntry>),
}

#[derive(Clone, Copy)]
enum Phase {
    /// Reading from the node as the attempt writes.
    Following,
    /// Waiting for the attempt's row, which tells whether anything is missing.
    AwaitingRow,
    /// Reading from the offset to the present end.
    Completing,
    Done,
}

struct Delivery {
    source: Arc<dyn Source>,
    reconnect: Arc<Reconnect>,
    phase: Phase,
    /// The next request. Its offset is what has been delivered.
    request: OutputRequest,
    /// `None` until that request is sent.
    response: Option<ChunkStream>,
    /// Set until the row of a followed attempt has arrived.
    row: Option<oneshot::Receiver<AttemptEntry>>,
    /// When to stop following an attempt that has outlived its Job.
    deadline: Option<Instant>,
    /// Whether the node's stream has reached its end.
    has_followed_to_end: bool,
    /// How many requests to follow the attempt have failed since the node last sent something.
    failures: u32,
    has_gap: bool,
    checksum: Checksum,
    /// Used only if a launcher reports the SHA-256 of the log.
    sha256: Hasher,
}

/// Returns the output of an attempt. Nothing is requested until it is polled.
pub(super) fn start(
    source: Arc<dyn Source>,
    reconnect: Arc<Reconnect>,
    entry: AttemptEntry,
    stage: Stage,
    options: ReadOptions,
) -> Output {
    let is_running = !matches!(stage, Stage::Finished);
    let row = if let Stage::Followed(row) = stage { Some(row) } else { None };
    let attempt = &entry.attempt;
    let has_started = attempt.started_at.is_some() || attempt.exit_code.is_some();
    let has_output = has_started || attempt.output_bytes > 0 || attempt.output == OutputState::Lost;
    let phase = match row {
        Some(_) => Phase::Following,
        None if !has_output => Phase::Done,
        None => Phase::Completing,
    };
    let follows = row.is_some();
    let delivery = Box::new(Delivery {
        source,
        reconnect,
        phase,
        request: OutputRequest { entry, is_running, follows, offset: Offset::default(), options },
        response: None,
        row,
        deadline: None,
        has_followed_to_end: false,
        failures: 0,
        has_gap: false,
        checksum: Checksum::default(),
        sha256: Hasher::new(),
    });
    stream::unfold(delivery, |mut delivery| async move {
        loop {
            let chunk = match delivery.phase {
                Phase::Following => delivery.follow().await,
                Phase::AwaitingRow => delivery.await_row().await,
                Phase::Completing => delivery.complete().await,
                Phase::Done => return None,
            };
            if let Some(chunk) = chunk {
                return Some((chunk, delivery));
            }
        }
    })
    .boxed()
}

/// The method of each phase takes one step, which may produce a chunk.
impl Delivery {
    async fn follow(&mut self) -> Option<Chunk> {
        let mut response = self.response.take().unwrap_or_else(|| self.send(Duration::ZERO));
        // Without a heartbeat, silence is suspicious only once the container has exited.
        let may_be_quiet = self.source.reads_kubelets() && self.row.is_some();
        let limit = if may_be_quiet { Duration::MAX } else { READ_SILENCE_TIMEOUT };
        let result = tokio::select! {
            biased;
            Some(row) = OptionFuture::from(self.row.as_mut()) => {
                self.accept_row(row.ok());
                match self.needs_node() {
                    true => self.response = Some(response),
                    false => self.phase = Phase::AwaitingRow,
                }
                return None;
            }
            Some(()) = OptionFuture::from(self.deadline.map(sleep_until)) => {
                self.phase = Phase::AwaitingRow;
                return None;
            }
            result = limit_silence(limit, response.try_next()) => result.flatten(),
        };
        match result {
            Ok(Some(chunk)) => {
                self.response = Some(response);
                self.failures = 0;
                return self.advance(chunk);
            }
            Err(failure) if self.row.is_some() && !failure.is_not_found() => {
                self.failures += 1;
                if self.failures == OUTAGE_NOTICE_ATTEMPTS {
                    let warning = format!("waiting to read the Job's live output: {failure}");
                    self.reconnect.client.warn_once(&warning);
                }
                self.response = Some(self.send(RECONNECT_DELAY));
            }
            end => {
                self.has_followed_to_end = end.is_ok();
                self.phase = Phase::AwaitingRow;
            }
        }
        None
    }

    fn accept_row(&mut self, entry: Option<AttemptEntry>) {
        self.row = None;
        let Some(mut entry) = entry else {
            self.deadline = Some(Instant::now() + LOG_DRAIN_TIMEOUT);
            return;
        };
        let is_inexact = self.source.reads_kubelets() && self.source.stores_output();
        if is_inexact && self.request.offset != Offset::default() {
            // An offset in the kubelet's copy means nothing in the record, so stay with the copy.
            entry.attempt.checksum = None;
            entry.attempt.output = OutputState::Unreported;
        }
        self.request.entry = entry;
        self.request.is_running = false;
    }

    /// Returns whether the node can have more of the output than the history. That is so for a log,
    /// whose stored copy may lack its beginning, and for output that was freed to make room.
    fn needs_node(&self) -> bool {
        let attempt = &self.request.entry.attempt;
        attempt.reason != NODE_LOST_REASON
            && (attempt.checksum.is_none() || attempt.output == OutputState::Dropped)
    }

    async fn await_row(&mut self) -> Option<Chunk> {
        if let Some(row) = &mut self.row {
            // A kubelet can end a stream although its container is still running.
            let may_be_early = self.has_followed_to_end && self.source.reads_kubelets();
            let limit = if may_be_early { READ_SILENCE_TIMEOUT } else { Duration::MAX };
            let Ok(row) = timeout(limit, row).await else {
                self.has_followed_to_end = false;
                self.phase = Phase::Following;
                return None;
            };
            self.accept_row(row.ok());
        }
        self.phase = Phase::Done;
        if self.request.is_running {
            return (!self.has_followed_to_end).then_some(Chunk::Gap(Gap::Unreported));
        }
        // A kubelet does not say if a stream ends early or has skipped a rotated file. Reading the
        // log again shows the first, and often the second.
        let is_trusted = self.has_followed_to_end && !self.source.reads_kubelets();
        if !self.compare_with_checksum().unwrap_or(is_trusted) {
            self.request.follows = false;
            self.phase = Phase::Completing;
        }
        None
    }

    async fn complete(&mut self) -> Option<Chunk> {
        let mut response = self.response.take().unwrap_or_else(|| self.send(Duration::ZERO));
        let attempt = &self.request.entry.attempt;
        let is_stored =
            !self.request.is_running && !attempt.is_from_pod && attempt.output.is_stored();
        // The reader of stored output replaces a silent connection itself, without starting again.
        let limit = if is_stored { Duration::MAX } else { READ_SILENCE_TIMEOUT };
        let failure = match limit_silence(limit, response.try_next()).await.flatten() {
            Ok(Some(chunk)) => {
                self.response = Some(response);
                let chunk = self.advance(chunk)?;
                self.has_followed_to_end = false;
                self.reconnect.note_success();
                return Some(chunk);
            }
            Ok(None) => return self.finish(),
            // The Pod may have been removed since, which says nothing about its log.
            Err(failure)
                if failure.is_not_found()
                    && self.has_followed_to_end
                    && self.compare_with_checksum().is_none() =>
            {
                return self.finish();
            }
            Err(failure) => failure,
        };
        let attempt = &self.request.entry.attempt;
        // A history comes back after an outage, but a node may not.
        let limit = if is_stored { Patience::Endless } else { Patience::Brief };
        let failure = self.reconnect.pause_after(failure, limit).await.err()?;
        let item = attempt.index.map(|index| format!("item {index} in ")).unwrap_or_default();
        let subject = format!("{item}pod/{}, container {}", attempt.pod, attempt.container);
        self.reconnect.client.warn_once(&format!("cannot read the output of {subject}: {failure}"));
        self.phase = Phase::Done;
        Some(Chunk::Gap(if is_temporary(&failure) { Gap::Unavailable } else { Gap::Unreadable }))
    }

    fn finish(&mut self) -> Option<Chunk> {
        self.phase = Phase::Done;
        let attempt = &self.request.entry.attempt;
        match self.compare_with_checksum() {
            Some(false) if self.has_gap && attempt.log_checksum.is_none() => None,
            Some(false) if attempt.log_checksum.is_some() => Some(Chunk::Gap(Gap::Altered)),
            Some(false) => Some(Chunk::Gap(Gap::Mismatch)),
            Some(true) => None,
            None => {
                let is_result =
                    attempt.container_role == ContainerRole::Main && attempt.has_succeeded();
                let is_only_copy = self.source.reads_kubelets() && !self.source.stores_output();
                if is_result && is_only_copy && self.request.options.is_exact() {
                    self.reconnect.client.warn_once(UNVERIFIED_WARNING);
                }
                None
            }
        }
    }

    /// Returns a response whose request is sent when it is first polled, after `delay`.
    fn send(&self, delay: Duration) -> ChunkStream {
        let source = self.source.clone();
        let request = self.request.clone();
        let open = async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            source.open_output(&request).await
        };
        open.try_flatten_stream().boxed()
    }

    /// Counts a chunk as delivered, and returns it unless it is empty.
    fn advance(&mut self, chunk: Chunk) -> Option<Chunk> {
        match &chunk {
            Chunk::Data(_, bytes) if bytes.is_empty() => return None,
            Chunk::Data(stream, bytes) => {
                self.request.offset[*stream as usize] += bytes.len() as u64;
                self.checksum.update(*stream, bytes);
                if self.request.entry.attempt.reports_checksum {
                    self.sha256.update(bytes);
                }
            }
            _ => self.has_gap = true,
        }
        Some(chunk)
    }

    /// Returns whether the bytes so far are the whole output, or `None` if nothing can tell.
    fn compare_with_checksum(&self) -> Option<bool> {
        let attempt = self.request.options.is_exact().then_some(&self.request.entry.attempt)?;
        if let Some(LogChecksum { bytes, sha256 }) = &attempt.log_checksum {
            let actual = self.sha256.clone().finish().hex();
            return Some(*bytes == self.checksum.count_bytes() && *sha256 == actual);
        }
        Some(*attempt.checksum.as_ref()? == self.checksum.to_string())
    }
}

fn is_temporary(failure: &Failure) -> bool {
    failure.is_retryable() && !failure.is_expired()
}
