//! Reads one result for each item of a sweep, in index order.

pub mod fields;
mod rows;

use std::collections::VecDeque;

use futures::{TryStreamExt, stream};
use k8s_openapi::api::batch::v1::Job;

use piecework_api::index_set::Position;
pub use piecework_batch_api::items::ItemOutcome;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, JobOutcome},
    items::{InputChunk, ItemIndexes},
};
use piecework_client::untyped::{ApiClient, Failure};
pub use piecework_logs::Stream;

use self::rows::{RowCursor, list_running};
use crate::{
    access::{job_spec, job_status, pod_spec},
    build::portability::MERGED_STREAMS_NOTE,
    fields::{find_inputs, uses_batches},
    image::ImageVersions,
    lease::ReaderLease,
    output::{
        checksum::UNVERIFIED_WARNING,
        missing::{MissingOutput, NOT_RECORDED, describe_failure, describe_gap},
        stream::Chunk,
    },
    sweep::{Execution, Sweep},
};

/// An attempt, and the position of its Job among the reruns.
type FoundAttempt = (AttemptEntry, usize);

fn has_started(entry: &AttemptEntry) -> bool {
    entry.attempt.started_at.is_some() || entry.attempt.exit_code.is_some()
}

/// One item, without its output.
pub struct ItemResult {
    /// The item index. The completions of a non-indexed Job are numbered from 0.
    pub index: u32,
    pub outcome: ItemOutcome,
    /// The number of known attempts that started in its execution.
    pub attempts: usize,
    chosen: Option<FoundAttempt>,
}

impl ItemResult {
    /// Returns the successful attempt if the item has succeeded, and otherwise the last one.
    pub fn attempt(&self) -> Option<&Attempt> {
        self.chosen.as_ref().map(|(entry, _)| &entry.attempt)
    }
}

/// Yields the items of a Job, and keeps track of those without a whole result.
pub struct ResultReader<'a> {
    pub sweep: Sweep,
    /// The Job of its newest execution.
    pub job: Job,
    /// The indexes of all items.
    pub indexes: ItemIndexes,
    client: &'a ApiClient,
    /// The execution that has all input lines.
    listing: Execution,
    /// The executions that have results, oldest first.
    cursors: Vec<RowCursor>,
    leases: Vec<ReaderLease>,
    is_active: bool,
    /// The items that were running at the start.
    running: ItemIndexes,
    /// Whether an item so far has not succeeded.
    has_remaining: bool,
    /// Set until the reader has warned about a kubelet's log without a checksum.
    expects_checksums: bool,

    position: Position,
    /// The remaining items of a non-indexed Job that have succeeded or have an attempt.
    completions: VecDeque<ItemResult>,
    /// The number of the input chunk that was read last, and its lines unless that failed.
    chunk: Option<(usize, Option<InputChunk>)>,
    missing: MissingOutput,
    images: ImageVersions,
}

impl<'a> ResultReader<'a> {
    /// Looks up a name or UID with [`Sweep::find`].
    ///
    /// # Errors
    ///
    /// Fails if there is no such Job, or if a request fails.
    pub async fn open(
        client: &'a ApiClient,
        namespace: &'a str,
        reference: &str,
    ) -> Result<Self, Failure> {
        let sweep = Sweep::find(client, namespace, reference).await?;
        let (indexes, shares) = sweep.read_shares().await?;
        let job = sweep.newest.job.clone();
        let is_indexed = ItemIndexes::from_job(&job).is_some();
        let is_active = sweep.newest.outcome == JobOutcome::Active;
        let mut cursors = Vec::new();
        let mut leases = Vec::new();
        let mut missing = MissingOutput::default();
        if is_active {
            let name = sweep.name();
            missing.notes.push(format!(
                "job/{name} has not finished; wait with `piecework wait job/{name}`"
            ));
        }
        for share in
            shares.into_iter().rev().filter(|share| !is_indexed || !share.indexes.is_empty())
        {
            let cursor = RowCursor::open(&sweep.reader, share).await?;
            let sources = &cursor.sources;
            let name = &cursor.sources.name;
            if let Some((_, record)) = &sources.archive {
                leases.push(ReaderLease::acquire(client, record).await);
            }
            if sources.archive.is_none() && uses_batches(&sources.job) {
                client.report(&format!(
                    "Warning: job/{name} runs batches, whose items only the history tells apart; \
                     try `piecework logs job/{name} --all`"
                ));
            }
            cursors.push(cursor);
        }
        if sweep.reader.history.is_none() {
            client.report(MERGED_STREAMS_NOTE);
        }
        if let [first, _, ..] = &pod_spec(&job).containers[..] {
            client.report(&format!("Using the output of the first container, {:?}.", first.name));
        }
        let running = match cursors.last().filter(|_| is_active) {
            // Without access to Pods, the items count as pending.
            Some(newest) => list_running(client, &newest.sources).await.unwrap_or_default(),
            None => ItemIndexes::default(),
        };
        let reads_logs = cursors.iter().any(|cursor| cursor.sources.archive.is_none());
        let mut reader = Self {
            expects_checksums: reads_logs && !client.is_piecework().await?,
            listing: sweep.newest.clone(),
            sweep,
            indexes,
            job,
            client,
            cursors,
            leases,
            is_active,
            running,
            has_remaining: false,

            position: Position(0),
            completions: VecDeque::new(),
            chunk: None,
            missing,
            images: ImageVersions::default(),
        };
        if !is_indexed && reader.cursors.iter().any(|cursor| cursor.adapter.is_some()) {
            reader.indexes = reader.number_completions().await?;
        }
        if reader.sweep.status().items > Some(reader.indexes.len().into()) {
            reader.missing.notes.push("its last run lists fewer items than it counts".to_owned());
        }
        Ok(reader)
    }

    /// Returns the next item, or `None` after the last.
    pub async fn next_item(&mut self) -> Result<Option<ItemResult>, Failure> {
        let Some(index) = self.indexes.nth(self.position) else { return Ok(None) };
        self.position.0 += 1;
        let item = match self.completions.pop_front() {
            Some(item) => ItemResult { index, ..item },
            None => self.read_item(index).await?,
        };
        if let Some(attempt) = item.attempt() {
            self.images.add(&self.job, attempt);
        }
        self.has_remaining |= item.outcome != ItemOutcome::Succeeded;
        let problem = match item.outcome {
            ItemOutcome::Succeeded if item.chosen.is_some() => return Ok(Some(item)),
            ItemOutcome::Succeeded => NOT_RECORDED,
            ItemOutcome::Failed => "is missing: failed",
            ItemOutcome::Pending => "is missing: not finished yet",
            ItemOutcome::Stopped => "is missing: stopped",
            ItemOutcome::Cancelled => "is missing: cancelled",
            ItemOutcome::NotStarted => "is missing: never started",
        };
        match item.outcome {
            ItemOutcome::Succeeded => self.missing.add_lost(Some(index), problem),
            _ => self.missing.add(Some(index), problem),
        }
        Ok(Some(item))
    }

    async fn read_item(&mut self, index: u32) -> Result<ItemResult, Failure> {
        let is_indexed = job_spec(&self.job).completion_mode.as_deref() == Some("Indexed");
        let owner =
            self.cursors.iter().position(|cursor| cursor.rows.share.indexes.contains(index));
        let place = &self.sweep.newest.place;
        let outcome = match owner {
            // The attempts of a manifest without indexes have been numbered.
            Some(position) if is_indexed || self.cursors[position].adapter.is_none() => {
                let mut row = self.cursors[position].read_row(self.client, index).await?;
                let attempts = row.attempts.iter().filter(|entry| has_started(entry)).count();
                let chosen = row.chosen.and_then(|chosen| row.attempts.drain(..).nth(chosen));
                let chosen = chosen.map(|entry| (entry, position));
                return Ok(ItemResult { index, outcome: row.outcome, attempts, chosen });
            }
            // Its record is gone.
            None if is_indexed && place.has_only_successes() => ItemOutcome::Succeeded,
            _ if self.is_active => ItemOutcome::Pending,
            _ => ItemOutcome::NotStarted,
        };
        Ok(ItemResult { index, outcome, attempts: 0, chosen: None })
    }

    /// Returns whether a pending item is known to be running.
    pub fn is_running(&self, item: &ItemResult) -> bool {
        item.outcome == ItemOutcome::Pending && self.running.contains(item.index)
    }

    /// Returns the execution that ran [`ItemResult::attempt`].
    pub fn find_execution(&self, item: &ItemResult) -> Option<&Execution> {
        Some(&self.cursors[item.chosen.as_ref()?.1].rows.share.execution)
    }

    /// Makes items of the newest successes of a non-indexed Job, followed by its newest other
    /// attempts. Returns the indexes.
    async fn number_completions(&mut self) -> Result<ItemIndexes, Failure> {
        let mut successes = Vec::new();
        let mut others = Vec::new();
        let mut attempts = 0;
        let mut last_succeeded = 1;
        for (position, cursor) in self.cursors.iter_mut().enumerate() {
            let Some(adapter) = &mut cursor.adapter else { continue };
            let mut good = Vec::new();
            for (entry, is_success) in cursor.rules.select(adapter.read_item(None).await?) {
                attempts += usize::from(has_started(&entry));
                if is_success {
                    good.push((entry, position));
                } else {
                    let outcome = cursor.rules.classify_unfinished(Some(&entry.attempt));
                    others.push((outcome, Some((entry, position))));
                }
            }
            let succeeded = job_status(&cursor.sources.job).succeeded.unwrap_or(0);
            let counted = Vec::from_iter((0..succeeded).map(|_| good.pop()));
            successes.extend(counted.into_iter().rev());

            if succeeded > 0 {
                last_succeeded = succeeded;
            }
        }
        // Each successful Pod of a work queue has a result.
        let total = job_spec(&self.listing.job)
            .completions
            .unwrap_or(last_succeeded)
            .unsigned_abs()
            .saturating_add(self.listing.place.succeeded);
        let surplus = successes.len().saturating_sub(total as usize);
        let successes = successes.drain(surplus..).map(|chosen| (ItemOutcome::Succeeded, chosen));

        // A failure belongs to no particular completion, unless there is only one.
        let attempts = if total == 1 { attempts } else { 1 };
        self.completions = successes
            .chain(others.into_iter().rev())
            .map(|(outcome, chosen)| ItemResult { index: 0, outcome, attempts, chosen })
            .collect();
        Ok(ItemIndexes::from_count(total))
    }

    /// Returns an item's input line. `None` if the Job has no inputs, or if the line cannot be
    /// read, which [`Self::finish`] reports.
    pub async fn read_input(&mut self, item: &ItemResult) -> Option<String> {
        // Another list may encode the same values differently.
        if let Some(execution) = self.find_execution(item)
            && execution.place.list == self.listing.place.list
            && let Some(input) = item.attempt().and_then(|attempt| attempt.input.clone())
        {
            return Some(input);
        }
        let inputs = find_inputs(&self.listing.job)?;
        let number = inputs.find_chunk(item.index)?;
        if self.chunk.as_ref().is_none_or(|(last, _)| *last != number) {
            let lines = self.sweep.reader.read_chunk(&self.listing, &inputs, number).await;
            if let Err(failure) = &lines {
                let note = format!("cannot read the input of item {}: {failure}", item.index);
                self.missing.notes.push(note);
            }
            self.chunk = Some((number, lines.ok()));
        }
        self.chunk.as_ref()?.1.as_ref()?.line(item.index).map(str::to_owned)
    }

    /// Passes the output of an item's successful attempt, if any, to `write` in pieces. Returns
    /// whether that was a whole result.
    ///
    /// # Errors
    ///
    /// Fails only if `write` does.
    pub async fn copy_output(
        &mut self,
        item: &ItemResult,
        mut write: impl FnMut(Stream, &[u8]) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        let (ItemOutcome::Succeeded, Some((entry, position))) = (item.outcome, &item.chosen) else {
            return Ok(false);
        };
        if self.cursors[*position].sources.archive.is_none()
            && entry.attempt.log_checksum.is_none()
            && std::mem::take(&mut self.expects_checksums)
        {
            self.client.report(UNVERIFIED_WARNING);
        }
        let output = self.cursors[*position].open_output(self.client, entry).await;
        let mut output = stream::iter([output]).try_flatten();
        let mut problem = None;
        loop {
            match output.try_next().await {
                Ok(Some(Chunk::Data(stream, bytes))) => write(stream, &bytes)?,
                Ok(Some(Chunk::Gap(gap))) => problem = Some(describe_gap(gap)),
                Ok(None) => break,
                Err(failure) => {
                    let index = item.index;
                    self.client.report(&format!("Warning: cannot read item {index}: {failure}"));
                    problem = Some(describe_failure(&failure));
                    break;
                }
            }
        }
        if let Some(problem) = problem {
            self.missing.add_lost(Some(item.index), problem);
        }
        Ok(problem.is_none())
    }

    /// Tells the server that the results are no longer owed to this reader.
    pub async fn release(&mut self) {
        futures::future::join_all(self.leases.drain(..).map(ReaderLease::release)).await;
    }

    /// Checks the items that were read.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Incomplete`] if a Job is unfinished or an item has no whole result.
    pub fn finish(mut self) -> Result<(), Failure> {
        let name = self.sweep.name();
        if let Some(warning) = self.images.describe_mixture(&self.job) {
            self.client.report(&warning);
        }
        if self.has_remaining && !self.is_active {
            self.missing.notes.push(format!(
                "try `piecework why {name}`, then `piecework rerun {name} --failed`"
            ));
        }
        self.missing.ensure_empty(self.client, &self.job)
    }
}
