//! Streams a container's output from its rotated CRI log files.
//!
//! Chunks go through a bounded channel, which applies the client's backpressure.

use std::{future::Future, io, path::Path};

use bytes::Bytes;
use piecework_api::pod::{LOG_GAP, LOG_LOSS};
use piecework_logs::{Format, TextDecoder, cri::MAX_CONTENT_BYTES};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{
    backlog::{Backlog, RetentionBudget},
    options::LogOptions,
    segments::SegmentReader,
    tail::find_start,
    watch::LogWatch,
};
use crate::limits::{LOG_FOLLOW_PERIOD, LOG_RETAIN_PERIOD, LOG_STALL_TIMEOUT};

/// Sends the log to `output`. When following, continues until `exited` resolves and everything has
/// been read. Stops early if the receiver is dropped. `budget` limits the files retained for
/// [`LogOptions::whole`]. The line [`LOG_GAP`] stands for requested output that was deleted, and
/// the last line is [`LOG_LOSS`] if some could not be written.
pub async fn send_log(
    path: &Path,
    options: &LogOptions,
    budget: &RetentionBudget,
    exited: impl Future<Output = ()> + Send,
    output: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    send_watched(path, options, budget, LogWatch::new(path), exited, output).await
}

/// Implements [`send_log`] with the given watch.
pub(super) async fn send_watched(
    path: &Path,
    options: &LogOptions,
    budget: &RetentionBudget,
    watch: LogWatch,
    exited: impl Future<Output = ()> + Send,
    output: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    let owned_path = path.to_owned();
    let owned_options = options.clone();
    let start =
        tokio::task::spawn_blocking(move || find_start(&owned_path, &owned_options)).await??;
    let mut segment = SegmentReader::new(start.segment, start.position.offset).await?;
    let budget = (options.whole && options.follow).then_some(budget);
    let mut reader = LogReader {
        output,
        backlog: Backlog::new(path, segment.id),
        budget,
        watch,
        next_scan: Instant::now(),
    };
    let mut decoder = TextDecoder::new(options.to_text_options());
    decoder.skip_lines(start.position.lines);
    decoder.skip_bytes(options.offset);
    // A header for each line can make a multiline record 40 times as large.
    let adds_headers = options.timestamps || options.format == Format::Cri;
    let step = if adds_headers { MAX_CONTENT_BYTES } else { usize::MAX };
    let mut has_gap = start.is_truncated;
    let mut has_exited = false;
    if segment.id.number < start.last_number {
        reader.backlog.refill().await?;
    }

    tokio::pin!(exited);
    loop {
        let next_read = Instant::now() + LOG_FOLLOW_PERIOD;
        if std::mem::take(&mut has_gap) && !reader.send(decoder.mark_gap(LOG_GAP)).await? {
            return Ok(());
        }
        while let Some(chunk) = segment.read().await? {
            for part in chunk.chunks(step) {
                if !reader.send(decoder.decode(part)).await? || decoder.is_at_limit() {
                    return Ok(());
                }
            }
        }
        let follows = options.follow;
        if let Some(next) = reader.backlog.next() {
            has_gap = next.id.number > segment.id.number + 1;

            segment = SegmentReader::new(next, 0).await?;
            continue;
        }
        // A newer segment means that this one is complete. Read it to the end once more before
        // moving on.
        let expects_more =
            segment.id.number < start.last_number || (follows && segment.is_compressed);
        if (follows || expects_more) && reader.backlog.refill().await? {
            continue;
        }
        if expects_more {
            // The log was deleted while it was being read.
            return reader.send(decoder.mark_gap(LOG_GAP)).await.map(drop);
        }
        // Flush partial lines even when following, as upstream does: a progress bar is one line
        // that may take hours.
        let rest = decoder.flush();
        let may_wait = rest.is_empty();
        if !reader.send(rest).await? || decoder.is_at_limit() {
            return Ok(());
        }
        if has_exited || !follows {
            if decoder.is_skipping() {
                reader.send(decoder.mark_gap(LOG_GAP)).await?;
            }
            if segment.has_lost_output(path).await {
                reader.send(decoder.mark_gap(LOG_LOSS)).await?;
            }
            return Ok(());
        }
        if !may_wait {
            continue;
        }
        let changed = async {
            sleep_until(next_read).await;
            reader.watch.changed().await
        };
        tokio::select! {
                    biased;
                    () = output.closed() => return Ok(()),
                    result = changed => result?,
        // Loop once more to read output written before the exit.
                    () = &mut exited => has_exited = true,
                }
    }
}

/// A log client and its unread segments.
struct LogReader<'a> {
    output: &'a mpsc::Sender<io::Result<Bytes>>,
    backlog: Backlog<'a>,
    /// `None` if no files are retained for this client.
    budget: Option<&'a RetentionBudget>,
    watch: LogWatch,
    next_scan: Instant,
}

impl LogReader<'_> {
    /// Sends a chunk and returns `false` if the client is gone. Waiting consumes watch events, so
    /// the caller must read the file again afterwards.
    async fn send(&mut self, chunk: Vec<u8>) -> io::Result<bool> {
        if chunk.is_empty() {
            return Ok(true);
        }
        let mut sending = std::pin::pin!(self.output.send(Ok(chunk.into())));
        let Some(budget) = self.budget else { return Ok(sending.await.is_ok()) };
        let stall_deadline = Instant::now() + LOG_STALL_TIMEOUT;
        // This outlives each iteration, so that a notification during a scan is not lost.
        let mut preempted = std::pin::pin!(async {
            sleep_until(stall_deadline).await;
            budget.exhausted.notified().await;
        });
        loop {
            let changed = async {
                sleep_until(self.next_scan).await;
                self.watch.changed().await
            };
            tokio::select! {
                biased;
                () = &mut preempted => break,
                result = changed => result?,
                sent = &mut sending => return Ok(sent.is_ok()),
            }
            if !self.backlog.retain_new(budget).await && Instant::now() < stall_deadline {
                budget.exhausted.notify_waiters();
            }
            self.next_scan = Instant::now() + LOG_RETAIN_PERIOD;
        }
        self.backlog.release_retained();
        Ok(sending.await.is_ok())
    }
}

/// Returns the last `lines` lines of a log for a termination message, truncated to `limit` bytes at
/// a character boundary.
pub async fn read_last_bytes(path: &Path, lines: u64, limit: usize) -> io::Result<String> {
    let options = LogOptions { tail_lines: Some(lines), ..LogOptions::default() };
    let (sender, mut receiver) = mpsc::channel(1);
    let sending =
        async move { send_log(path, &options, &RetentionBudget::new(0), async {}, &sender).await };
    let mut last: Vec<u8> = Vec::new();
    let receiving = async {
        while let Some(chunk) = receiver.recv().await {
            last.extend_from_slice(&chunk?);
            last.drain(..last.len().saturating_sub(limit));
        }
        Ok(())
    };
    futures::future::try_join(sending, receiving).await?;
    let start = last.iter().position(|byte| byte & 0xC0 != 0x80).unwrap_or(last.len());
    Ok(String::from_utf8_lossy(&last[start..]).into_owned())
}
