//! Reports the items in a journal to the history, many per request.
//!
//! A command's items count only once the history has acknowledged them. Until then they stay in the
//! journal. Those of a manifest can go to the spool instead.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use piecework_batch_api::{
    history::{Attempt, OutputState},
    items::batch::Progress,
};
use piecework_client::clock::{Clock, SystemClock};
use piecework_runner::journal::HeaderField;
use piecework_runtime::log_rotation::COMPRESSION_LEVEL;
use tokio::time::Instant;
use zstd::bulk::Compressor;

use super::{output::ItemOutput, reader::JournalReader};
use crate::{
    batch::history::{Report, RequestError, output::Output, reporter::Reporter},
    devices::meter::GpuSamples,
    host::disk,
    limits::{BATCH_POLL_PERIOD, CONSUMER_TIMEOUT, MAX_BATCH_REPORT_BYTES},
    pod::fault::{UNRECORDED_MESSAGE, UNRECORDED_REASON},
};

/// An upper bound for the JSON of an attempt, without its input, message and output.
const ATTEMPT_BYTES: usize = 1536;
const PAUSED_MESSAGE: &str = "the output of running items fills the storage budget, until some of \
    it is read or its item ends";

/// What a journal holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JournalKind {
    SingleCommand,
    Batch,
}

/// Follows the journal of one Pod. After an error, a method can be called again.
pub struct BatchTracker {
    directory: PathBuf,
    kind: JournalKind,
    /// `None` until the files have been opened.
    reader: Option<JournalReader>,
    /// Items that have been read but not acknowledged.
    page: Option<ItemPage>,
    progress: Progress,
    /// When the container was first seen to have ended.
    ended_at: Option<Instant>,
    clock: Arc<dyn Clock>,
    gpu_samples: GpuSamples,
}

/// Finished items.
#[derive(Default)]
struct ItemPage {
    /// Items with their compressed output, for one request.
    inline: Vec<(Attempt, Vec<u8>)>,
    /// An item whose output needs a request of its own.
    large: Option<(Attempt, ItemOutput)>,
    has_more: bool,
}

impl ItemPage {
    async fn store(&mut self, reporter: &Reporter, job: &Report) -> Result<(), RequestError> {
        if !self.inline.is_empty() {
            reporter.store_many(job, &self.inline).await?;
            self.inline.clear();
        }
        if let Some(item) = self.large.clone() {
            report_alone(reporter, job, item).await?;
        }
        Ok(())
    }
}

impl BatchTracker {
    /// Creates a tracker for the files in `directory`, which need not exist yet.
    pub fn new(directory: PathBuf, kind: JournalKind) -> Self {
        BatchTracker {
            directory,
            kind,
            reader: None,
            page: None,
            progress: Progress::default(),
            ended_at: None,
            clock: Arc::new(SystemClock),
            gpu_samples: GpuSamples::default(),
        }
    }

    /// Reports the times of `clock` instead of real ones.
    pub fn with_clock(self, clock: Arc<dyn Clock>) -> Self {
        BatchTracker { clock, ..self }
    }

    /// Gives each item the peak of the samples that were taken while it ran.
    pub fn with_gpu_samples(self, gpu_samples: GpuSamples) -> Self {
        BatchTracker { gpu_samples, ..self }
    }

    /// Reports newly finished items of a running container. It stops after a while even if more
    /// remain, so that progress keeps being published. Returns whether the runner waits for room.
    ///
    /// # Errors
    ///
    /// Fails if the history does not acknowledge the items.
    pub async fn poll(
        &mut self,
        reporter: &Reporter,
        identity: &Report,
    ) -> Result<bool, RequestError> {
        let deadline = Instant::now() + BATCH_POLL_PERIOD;
        // A single item is reported only at its end, because its reader can free output until then.
        while self.kind == JournalKind::Batch
            && self.report_page(reporter, identity).await?
            && Instant::now() < deadline
        {}
        let read = |reader: &mut JournalReader| {
            Ok([HeaderField::Waiting, HeaderField::Paused].map(|field| reader.has_flag(field)))
        };
        match self.with_reader(read).await.unwrap_or_default() {
            [true, true] => Err(RequestError::NoRoom(PAUSED_MESSAGE.into())),
            [is_waiting, _] => Ok(is_waiting),
        }
    }

    /// Reports all remaining items of a container that has ended. If none has started, reports the
    /// container itself with its `log`. Returns `false` if the journal lacks its end, as it
    /// can after a power failure.
    ///
    /// `has_succeeded` is the result of an item that ended with the container. With `None`, the
    /// progress keeps showing it as running.
    ///
    /// # Errors
    ///
    /// Fails if the history does not acknowledge the items.
    pub async fn finish(
        &mut self,
        reporter: &Reporter,
        container: &Report,
        has_succeeded: Option<bool>,
        log: &Path,
    ) -> Result<bool, RequestError> {
        while self.report_page(reporter, container).await? {}
        if self.lacks_end(&container.attempt) {
            return Ok(false);
        }
        let mut last = self.read_last(container).await;
        if last.iter().any(|(attempt, output)| self.awaits_reader(attempt, output)) {
            return Err(RequestError::Transient("its reader has not received all of it".into()));
        }
        if last.is_empty() && self.progress.count_finished() == 0 {
            reporter.report(container.clone(), log.to_owned()).await;
        }
        while !last.is_empty() {
            let fill = move || {
                let mut rest = last.into_iter();
                fill_page(&mut rest).map(|page| (page, Vec::from_iter(rest)))
            };
            let filled = disk::run_blocking(fill).await.flatten();
            let (mut page, rest) =
                filled.map_err(|error| RequestError::Transient(error.to_string()))?;
            page.store(reporter, container).await?;
            last = rest;
        }
        if let Some((reader, result)) = self.reader.as_mut().zip(has_succeeded) {
            reader.finish_running(result, container.attempt.finished_at);
            self.progress = reader.to_progress();
        }
        Ok(true)
    }

    async fn read_last(&mut self, container: &Report) -> Vec<(Attempt, ItemOutput)> {
        let exit = container.attempt.clone();
        self.with_reader(move |reader| Ok(reader.read_last(&exit))).await.unwrap_or_default()
    }

    /// Returns whether the journal must stay for a `run` that is still reading it. If output was
    /// freed for lack of room, no record will have it, so the journal has the only copy of the rest.
    fn awaits_reader(&mut self, attempt: &Attempt, output: &ItemOutput) -> bool {
        attempt.output == OutputState::Dropped
            && attempt.has_succeeded()
            && output.journal.get(HeaderField::Delivered) == 0
            && self.ended_at.get_or_insert_with(Instant::now).elapsed() < CONSUMER_TIMEOUT
    }

    /// A runner that exits by itself has written the last frame.
    fn lacks_end(&self, container: &Attempt) -> bool {
        if container.has_succeeded() {
            return !self.reader.as_ref().is_some_and(JournalReader::has_ended);
        }
        let has_error = container.reason == "Error" && matches!(container.exit_code, Some(1..128));
        has_error && self.reader.as_ref().is_some_and(|reader| reader.count_open_slots() > 0)
    }

    /// Returns whether every item before the one that ended with the container is acknowledged.
    pub fn has_reported_finished_items(&self) -> bool {
        self.page.is_none()
    }

    /// Reports that the current item has no result, and will run again.
    pub async fn abandon(&self, reporter: &Reporter, mut container: Report) {
        let attempt = &mut container.attempt;
        if !attempt.interrupted {
            attempt.reason = UNRECORDED_REASON.into();
            attempt.message = UNRECORDED_MESSAGE.into();
            attempt.mark_interrupted();
        }
        self.report_without_output(reporter, container).await;
    }

    /// Reports the current item without waiting for room in the history. Its output goes to the
    /// spool, if the disk has room for it.
    pub async fn spool_last(&mut self, reporter: &Reporter, container: Report) {
        // The items of several slots never fail with their container.
        let last = self.read_last(&container).await.pop();
        let Some((attempt, output)) =
            last.filter(|(_, output)| reporter.can_spool(output.frames.end - output.frames.start))
        else {
            return self.report_without_output(reporter, container).await;
        };
        let open = move |attempt: &mut Attempt| {
            output.open().unwrap_or_else(|_| {
                attempt.output = OutputState::Lost;
                Output::EMPTY
            })
        };
        reporter.report_with(container.with_attempt(attempt), open).await;
    }

    /// Reports the end of the container as that of the current items, whose output is lost.
    async fn report_without_output(&self, reporter: &Reporter, mut container: Report) {
        let attempt = &mut container.attempt;
        attempt.output = OutputState::Lost;
        if self.kind != JournalKind::Batch {
            return reporter.report_with(container, |_| Output::EMPTY).await;
        }
        attempt.input = None;
        // The container's peak can be that of an earlier item.
        attempt.peak_gpu_memory_bytes = None;
        attempt.gpu_memory_total_bytes = None;
        for index in Vec::from_iter(self.progress.running.iter()) {
            container.attempt.index = Some(index);
            reporter.report_with(container.clone(), |_| Output::EMPTY).await;
        }
    }

    /// Returns whether a slot can become free while its Pod goes on.
    pub fn has_several_busy_slots(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.count_open_slots() > 1)
    }

    /// Returns whether the runner may yet release items, for which idle slots would be waiting.
    pub fn may_release(&self) -> bool {
        self.reader.as_ref().is_some_and(JournalReader::may_release)
    }

    /// Summarizes the acknowledged items, unless the Pod's status has no progress.
    pub fn to_progress(&self) -> Option<Progress> {
        (self.kind == JournalKind::Batch).then(|| self.progress.clone())
    }

    /// Returns whether the journal may have further results.
    async fn report_page(
        &mut self,
        reporter: &Reporter,
        identity: &Report,
    ) -> Result<bool, RequestError> {
        // The journal has grown while an earlier page was waiting.
        let is_repeated = self.page.is_some();
        if !is_repeated {
            let shared = identity.attempt.clone();
            let read = move |reader: &mut JournalReader| {
                fill_page(&mut std::iter::from_fn(|| reader.read_finished(&shared)))
            };
            self.page = self.with_reader(read).await;
        }
        let Some(page) = &mut self.page else { return Ok(false) };
        let has_items = is_repeated || !page.inline.is_empty() || page.large.is_some();
        page.store(reporter, identity).await?;
        let has_more = page.has_more || is_repeated;
        self.page = None;
        if let Some(reader) = &self.reader {
            self.progress = reader.to_progress();
        }
        if has_items {
            let acknowledge = |reader: &mut JournalReader| {
                reader.acknowledge();
                Ok(())
            };
            self.with_reader(acknowledge).await;
        }
        Ok(has_more)
    }

    /// Runs `read` on a blocking thread. After an error, the next call opens the files again.
    async fn with_reader<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&mut JournalReader) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let reader = self.reader.take();
        let directory = self.directory.clone();
        let is_batch = self.kind == JournalKind::Batch;
        let clock = Arc::clone(&self.clock);
        let gpu_samples = self.gpu_samples.clone();
        let work = move || -> io::Result<_> {
            let mut reader =
                reader.map_or_else(|| JournalReader::open(&directory, is_batch), Ok)?;
            reader.clock = clock;
            reader.gpu_samples = gpu_samples;
            Ok((read(&mut reader)?, reader))
        };
        match disk::run_blocking(work).await.ok()? {
            Ok((value, reader)) => {
                self.reader = Some(reader);
                Some(value)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                let directory = self.directory.display();
                tracing::warn!(%directory, %error, "failed to read the journal of a Pod");
                None
            }
        }
    }
}

async fn report_alone(
    reporter: &Reporter,
    job: &Report,
    (mut attempt, output): (Attempt, ItemOutput),
) -> Result<(), RequestError> {
    let report = job.with_attempt(attempt.clone());
    let journal = output.journal.clone();
    let bytes = output.frames.end - output.frames.start;
    match reporter.store(&report, bytes, move || output.open()).await {
        Err(RequestError::NoRoom(_)) if journal.get(HeaderField::Delivered) == 1 => {
            attempt.output = OutputState::Dropped;
            reporter.store_many(job, &[(attempt, Vec::new())]).await
        }
        result => result,
    }
}

fn fill_page(items: &mut impl Iterator<Item = (Attempt, ItemOutput)>) -> io::Result<ItemPage> {
    let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
    compressor.include_checksum(true)?;
    let mut page = ItemPage::default();
    let mut bytes = 0;
    while !page.has_more
        && let Some((attempt, output)) = items.next()
    {
        match output.compress_inline(&mut compressor) {
            Some(frame) => {
                // JSON escapes take up to six bytes, and base64 four for three.
                let text = attempt.message.len()
                    + attempt.named_files.len()
                    + attempt.input.as_ref().map_or(0, String::len);
                bytes += ATTEMPT_BYTES + text * 6 + frame.len() * 4 / 3;
                page.inline.push((attempt, frame));
            }
            None => page.large = Some((attempt, output)),
        }
        page.has_more = page.large.is_some() || bytes >= MAX_BATCH_REPORT_BYTES;
    }
    // The slots were read one after the other.
    page.inline.sort_by_key(|(attempt, _)| attempt.finished_at);
    Ok(page)
}
