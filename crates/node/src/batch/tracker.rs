//! Reports a batch's items to the history, many per request.
//!
//! Progress covers only items whose reports are delivered or spooled, so a client that sees an item
//! as finished can read its output.

use std::{
    io,
    path::{Path, PathBuf},
};

use piecework_api::{
    history::{Attempt, OutputState},
    items::batch::Progress,
};
use piecework_runtime::log_rotation::COMPRESSION_LEVEL;
use tokio::time::Instant;
use zstd::bulk::Compressor;

use super::{
    output::{ItemOutput, compress_stream},
    reader::JournalReader,
};
use crate::{
    history::{Report, reporter::Reporter},
    host::disk,
    limits::{BATCH_POLL_PERIOD, MAX_BATCH_REPORT_BYTES},
    logs::item::{ItemRecords, ItemSlice, save_ends},
};

/// An upper bound for the JSON of an attempt, without its input, message and output.
const ATTEMPT_BYTES: usize = 1536;

/// Follows the journal of one Pod.
pub struct BatchTracker {
    directory: PathBuf,
    /// `None` until the files have been opened.
    reader: Option<JournalReader>,
}

/// Consecutive finished items.
#[derive(Default)]
struct ItemPage {
    /// Items with their compressed output, for one request.
    inline: Vec<(Attempt, Vec<u8>)>,
    /// An item whose output needs a request of its own.
    large: Option<(Attempt, ItemOutput)>,
    has_more: bool,
}

impl BatchTracker {
    /// Creates a tracker for the files in `directory`, which need not exist yet.
    pub fn new(directory: PathBuf) -> Self {
        BatchTracker { directory, reader: None }
    }

    /// Reports newly finished items of a running container. It stops after a while even if more
    /// remain, so that progress keeps being published.
    pub async fn poll(&mut self, reporter: &Reporter, identity: &Report, log: &Path) {
        let deadline = Instant::now() + BATCH_POLL_PERIOD;
        while self.report_page(reporter, identity, log).await && Instant::now() < deadline {}
    }

    /// Reports all remaining items of a container that has ended. If none has started, reports the
    /// container itself with its `log`.
    ///
    /// `has_succeeded` is the result of an item that ended with the container. With `None`, the
    /// progress keeps showing it as running.
    pub async fn finish(
        &mut self,
        reporter: &Reporter,
        container: Report,
        has_succeeded: Option<bool>,
        log: PathBuf,
    ) {
        while self.report_page(reporter, &container, &log).await {}
        let (exit, path) = (container.attempt.clone(), log.clone());
        let interrupted = self.with_reader(move |reader| {
            if let Err(error) = save_ends(&path, &Vec::from_iter(reader.list_log_ends())) {
                tracing::debug!(log = %path.display(), %error, "failed to save the ends of items");
            }
            let interrupted = reader.read_interrupted(&exit);
            if let Some(result) = has_succeeded {
                reader.finish_running(result, exit.finished_at);
            }
            Ok(interrupted)
        });
        match interrupted.await.flatten() {
            Some(item) => self.report_alone(reporter, &container, item, &log).await,
            None if self.to_progress().count_finished() == 0 => {
                reporter.report(container, log).await;
            }
            None => {}
        }
    }

    /// Returns whether the runner may yet release items, for which idle slots would be waiting.
    pub fn may_release(&self) -> bool {
        self.reader.as_ref().is_some_and(JournalReader::may_release)
    }

    /// Summarizes the reported items.
    pub fn to_progress(&self) -> Progress {
        self.reader.as_ref().map(JournalReader::to_progress).unwrap_or_default()
    }

    /// Returns whether the journal may have further results.
    async fn report_page(&mut self, reporter: &Reporter, identity: &Report, log: &Path) -> bool {
        let shared = identity.attempt.clone();
        let page = self.with_reader(move |reader| read_page(reader, &shared)).await;
        let ItemPage { inline, large, has_more } = page.unwrap_or_default();
        reporter.report_many(identity, inline).await;
        if let Some(item) = large {
            self.report_alone(reporter, identity, item, log).await;
        }
        has_more
    }

    /// Takes the output from `log` if only that has all of it.
    async fn report_alone(
        &self,
        reporter: &Reporter,
        job: &Report,
        (attempt, output): (Attempt, ItemOutput),
        log: &Path,
    ) {
        let (directory, log) = (self.directory.clone(), log.to_owned());
        let open = move |attempt: &mut Attempt| {
            if attempt.output == OutputState::Truncated
                && let Some(index) = attempt.index
                && let Ok(item) = ItemSlice::open(&directory, &log, index)
                && let Ok(whole) = ItemRecords::open(&log, item).and_then(compress_stream)
            {
                attempt.output = OutputState::Complete;
                return whole;
            }
            output.open(attempt)
        };
        reporter.report_with(job.with_attempt(attempt), open).await;
    }

    /// Runs `read` on a blocking thread. After an error, the next call opens the files again.
    async fn with_reader<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&mut JournalReader) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let (reader, directory) = (self.reader.take(), self.directory.clone());
        let work = move || -> io::Result<_> {
            let mut reader = reader.map_or_else(|| JournalReader::open(&directory), Ok)?;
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
                tracing::warn!(%directory, %error, "failed to read the journal of a batch");
                None
            }
        }
    }
}

/// Reads the next page. The previous one must have been reported.
fn read_page(reader: &mut JournalReader, identity: &Attempt) -> io::Result<ItemPage> {
    reader.mark_reported();
    let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
    compressor.include_checksum(true)?;
    let (mut page, mut bytes) = (ItemPage::default(), 0);
    while !page.has_more
        && let Some((attempt, output)) = reader.read_finished(identity)
    {
        match output.compress_inline(&mut compressor) {
            Some(frame) => {
                // JSON escapes take up to six bytes, and base64 four for three.
                let text = attempt.message.len() + attempt.input.as_ref().map_or(0, String::len);
                bytes += ATTEMPT_BYTES + text * 6 + frame.len() * 4 / 3;
                page.inline.push((attempt, frame));
            }
            None => page.large = Some((attempt, output)),
        }
        page.has_more = page.large.is_some() || bytes >= MAX_BATCH_REPORT_BYTES;
    }
    Ok(page)
}
