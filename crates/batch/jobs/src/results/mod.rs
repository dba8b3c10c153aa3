//! Reads one result for each item of a sweep, in index order.

pub mod collect;
mod completions;
pub mod fields;
pub mod gpu_fit;
pub mod output;
pub mod source;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use futures::StreamExt;
use k8s_openapi::api::batch::v1::Job;
use piecework_api::index_set::Position;
pub use piecework_batch_api::items::ItemOutcome;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, ContainerRole},
    items::{InputChunk, ItemIndexes, ItemRow},
};
use piecework_client::untyped::{ApiClient, Failure};
pub use piecework_logs::Stream;
use piecework_snapshot::uncollected::STRAY_FILES_REASON;

use self::{
    completions::{Completion, number_completions},
    fields::{FieldScanner, LatestFields},
};
use crate::{
    command::portability::MERGED_STREAMS_NOTE,
    object::{
        access::{main_container, pod_spec},
        fields::find_inputs,
    },
    results::{
        output::missing::MissingOutput,
        source::{Chunk, Gap, Output, Patience, ReadOptions, Stage},
    },
    submit::image::ImageVersions,
    suggestion::suggest_for,
    sweep::{Sweep, SweepJob, SweepRows, SweepRun},
    verdict::version::Versions,
};

/// One item, without its output.
pub struct ItemResult {
    /// The item index. The completions of a non-indexed Job are numbered from 0.
    pub index: u32,
    pub outcome: ItemOutcome,
    /// The number of known attempts that started in its run.
    pub attempts: usize,
    chosen: Option<(AttemptEntry, Arc<SweepJob>)>,
}

impl ItemResult {
    fn new(index: u32, outcome: ItemOutcome) -> Self {
        Self { index, outcome, attempts: 0, chosen: None }
    }

    fn from_row(index: u32, job: Arc<SweepJob>, mut row: ItemRow) -> Self {
        let attempts = count_attempts(&job, &row);
        let chosen = row.chosen.and_then(|chosen| row.attempts.drain(..).nth(chosen));
        Self { index, outcome: row.outcome, attempts, chosen: chosen.map(|entry| (entry, job)) }
    }

    /// Returns the successful attempt if the item has succeeded, and otherwise the last one.
    pub fn attempt(&self) -> Option<&Attempt> {
        self.chosen.as_ref().map(|(entry, _)| &entry.attempt)
    }

    /// Returns the warning of a success that has left files which were not collected.
    pub fn find_stray_files(&self) -> Option<&str> {
        let success = self.attempt().filter(|_| self.outcome == ItemOutcome::Succeeded)?;
        // The item's own termination message follows the line that explains the reason.
        success.message.lines().next().filter(|_| success.reason == STRAY_FILES_REASON)
    }

    /// Returns the run that ran [`Self::attempt`].
    pub fn find_run(&self) -> Option<&SweepRun> {
        self.chosen.as_ref().map(|(_, job)| &job.part.run)
    }
}

/// Counts how often the Job's first container has started for an item.
fn count_attempts(job: &SweepJob, row: &ItemRow) -> usize {
    let main = &main_container(&job.source.job).name;
    let is_counted = |attempt: &Attempt| {
        attempt.container == *main
            && attempt.container_role == ContainerRole::Main
            && (attempt.started_at.is_some() || attempt.exit_code.is_some())
    };
    row.attempts.iter().filter(|entry| is_counted(&entry.attempt)).count()
}

/// Yields the items of a sweep, and keeps track of those without a whole result.
pub struct ResultReader {
    pub sweep: Sweep,
    /// The Job of its newest run.
    pub job: Job,
    /// The indexes of all items.
    pub indexes: ItemIndexes,
    rows: SweepRows,
    /// The items that were running at the start, with the attempt of the first container if that was.
    running: BTreeMap<u32, Option<Attempt>>,
    /// Whether an item so far has not succeeded.
    has_remaining: bool,
    position: Position,
    /// The remaining items of a manifest without indexes, and the attempts of all of them.
    completions: Option<(VecDeque<Completion>, usize)>,
    /// The number of the input chunk that was read last, and its lines unless that failed.
    chunk: Option<(usize, Option<InputChunk>)>,
    missing: MissingOutput,
    images: ImageVersions,
    versions: Versions,
}

impl ResultReader {
    /// Reads the sweep of the Job with a UID, as of that Job if it is a rerun.
    ///
    /// # Errors
    ///
    /// Fails if there is no such Job, or if a request fails.
    pub async fn open(
        client: &ApiClient,
        namespace: &str,
        uid: &str,
        patience: Patience,
    ) -> Result<Self, Failure> {
        Self::from_sweep(Sweep::find(client, namespace, uid).await?, patience).await
    }

    /// Like [`Self::open`], for a sweep that has been read.
    pub async fn from_sweep(sweep: Sweep, patience: Patience) -> Result<Self, Failure> {
        let client = &sweep.reader.client;
        let (mut indexes, parts) = sweep.read_parts().await?;
        let mut rows = sweep.open_rows(&parts, patience).await?;
        let job = sweep.newest.job.clone();
        let mut missing = MissingOutput::default();
        if sweep.newest.is_active() {
            let name = sweep.name();
            let wait = suggest_for(client, &job, &["wait", &format!("job/{name}")]);
            missing.notes.push(format!("job/{name} has not finished; wait with `{wait}`"));
        }
        if sweep.reader.history.is_none() {
            client.report(MERGED_STREAMS_NOTE);
        }
        if let [first, _, ..] = &pod_spec(&job).containers[..] {
            client.report(&format!("Using the output of the first container, {:?}.", first.name));
        }
        let mut running = BTreeMap::<u32, Option<Attempt>>::new();
        if let Some(source) = rows.find_active() {
            for attempt in source.list_running().await? {
                let main = running.entry(attempt.index.unwrap_or(0)).or_default();
                if attempt.container == main_container(&job).name {
                    *main = Some(attempt);
                }
            }
        }
        let mut completions = None;
        if rows.iter_jobs().any(|job| job.source.rules.counts_pods) {
            let all = rows.read(0).await?;
            let attempts = all.iter().map(|(job, row)| count_attempts(job, row)).sum();
            let (total, numbered) = number_completions(&sweep.newest, all);
            indexes = ItemIndexes::from_count(total);
            completions = Some((numbered.into(), attempts));
        }
        if sweep.status().items > Some(indexes.len().into()) {
            missing.notes.push("its last run lists fewer items than it counts".to_owned());
        }
        Ok(Self {
            sweep,
            job,
            indexes,
            rows,
            running,
            has_remaining: false,
            position: Position(0),
            completions,
            chunk: None,
            missing,
            images: ImageVersions::default(),
            versions: Versions::default(),
        })
    }

    /// Returns the next item, or `None` after the last.
    pub async fn next_item(&mut self) -> Result<Option<ItemResult>, Failure> {
        let Some(index) = self.indexes.nth(self.position) else { return Ok(None) };
        self.position.0 += 1;
        let item = self.read_item(index).await?;
        if let Some(attempt) = item.attempt() {
            self.images.add(&self.job, attempt);
        }
        self.has_remaining |= item.outcome != ItemOutcome::Succeeded;
        let index = Some(index);
        match item.outcome {
            ItemOutcome::Succeeded if item.chosen.is_some() => {}
            ItemOutcome::Succeeded => self.missing.add_unrecorded(index),
            ItemOutcome::Failed => self.missing.add(index, "is missing: failed"),
            ItemOutcome::Pending => self.missing.add(index, "is missing: not finished yet"),
            ItemOutcome::Stopped => self.missing.add(index, "is missing: stopped"),
            ItemOutcome::Cancelled => self.missing.add(index, "is missing: cancelled"),
            ItemOutcome::NotStarted if self.sweep.reader.history.is_none() => {
                self.missing.add(index, "is missing: never started, or its Pod is gone");
            }
            ItemOutcome::NotStarted => self.missing.add(index, "is missing: never started"),
        }
        Ok(Some(item))
    }

    async fn read_item(&mut self, index: u32) -> Result<ItemResult, Failure> {
        let newest = &self.sweep.newest;
        let unstarted =
            if newest.is_active() { ItemOutcome::Pending } else { ItemOutcome::NotStarted };
        let Some((completions, attempts)) = &mut self.completions else {
            return Ok(match self.rows.read(index).await?.pop() {
                Some((job, row)) => ItemResult::from_row(index, job, row),
                // Its record is gone.
                None if newest.continuation.has_only_successes() => {
                    ItemResult::new(index, ItemOutcome::Succeeded)
                }
                None => ItemResult::new(index, unstarted),
            });
        };
        let mut item = match completions.pop_front() {
            Some(Some((job, row))) => ItemResult::from_row(index, job, row),
            Some(None) => ItemResult::new(index, ItemOutcome::Succeeded),
            None => ItemResult::new(index, unstarted),
        };
        if newest.is_active() && item.outcome != ItemOutcome::Succeeded {
            item.outcome = ItemOutcome::Pending;
        }
        // A failure belongs to no particular completion, unless there is only one.
        if self.indexes.len() == 1 {
            item.attempts = *attempts;
        }
        Ok(item)
    }

    /// Returns whether a pending item is known to be running.
    pub fn is_running(&self, item: &ItemResult) -> bool {
        item.outcome == ItemOutcome::Pending && self.running.contains_key(&item.index)
    }

    /// Returns a short digest of what an item has run. One that was stopped has no record of that.
    pub fn describe_version(&mut self, item: &ItemResult) -> Option<String> {
        let has_ended = matches!(item.outcome, ItemOutcome::Succeeded | ItemOutcome::Failed);
        Some(self.versions.describe(item.find_run().filter(|_| has_ended)?, item.attempt()?))
    }

    /// Returns an item's input line. `None` if the Job has no inputs, or if the line cannot be
    /// read, which [`Self::finish`] reports.
    pub async fn read_input(&mut self, item: &ItemResult) -> Option<String> {
        // Another list may encode the same values differently.
        if let Some(run) = item.find_run()
            && run.continuation.list == self.sweep.newest.continuation.list
            && let Some(input) = item.attempt().and_then(|attempt| attempt.input.clone())
        {
            return Some(input);
        }
        let inputs = find_inputs(&self.sweep.newest.job)?;
        let number = inputs.find_chunk(item.index)?;
        if self.chunk.as_ref().is_none_or(|(last, _)| *last != number) {
            let lines = self.sweep.reader.read_chunk(&self.sweep.newest, &inputs, number).await;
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
        let (ItemOutcome::Succeeded, Some((entry, job))) = (item.outcome, &item.chosen) else {
            return Ok(false);
        };
        let mut output =
            job.source.read_output(entry.clone(), Stage::Finished, ReadOptions::default());
        let mut first_gap = None;
        while let Some(chunk) = output.next().await {
            match chunk {
                Chunk::Data(stream, bytes) => write(stream, &bytes)?,
                Chunk::Gap(gap) => first_gap = first_gap.or(Some(gap)),
            }
        }
        if let Some(gap) = first_gap {
            self.missing.add_lost(Some(item.index), gap);
        }
        Ok(first_gap.is_none())
    }

    /// Returns the latest fields of an item that has not succeeded: those of its running attempt, or
    /// else of its last. They are no result, so nothing here affects [`Self::finish`].
    ///
    /// # Errors
    ///
    /// Fails if a request does, of which the client has been warned.
    pub async fn read_latest_fields(&self, item: &ItemResult) -> Result<Option<FieldScanner>, Gap> {
        let Some(mut output) = self.open_unfinished(item) else { return Ok(None) };
        let mut fields = LatestFields::default();
        while let Some(chunk) = output.next().await {
            match chunk {
                Chunk::Data(Stream::Stdout, bytes) => fields.feed(&bytes),
                Chunk::Data(Stream::Stderr, _) => {}
                Chunk::Gap(gap) if gap.is_failure() => return Err(gap),
                // Later fields may have been in the gap.
                Chunk::Gap(_) => fields = LatestFields::default(),
            }
        }
        Ok(fields.finish())
    }

    fn open_unfinished(&self, item: &ItemResult) -> Option<Output> {
        let options = ReadOptions::default();
        if self.is_running(item) {
            let attempt = self.running.get(&item.index)?.clone()?;
            return Some(self.rows.find_active()?.read_output(
                attempt.into(),
                Stage::Running,
                options,
            ));
        }
        let (entry, job) =
            item.chosen.as_ref().filter(|_| item.outcome != ItemOutcome::Succeeded)?;
        let is_main = entry.attempt.container == main_container(&job.source.job).name;
        is_main.then(|| job.source.read_output(entry.clone(), Stage::Finished, options))
    }

    /// Lets retention remove the results again.
    pub async fn release(&mut self) {
        self.rows.release().await;
    }

    /// Checks the items that were read.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Incomplete`] if a Job is unfinished or an item has no whole result.
    pub fn finish(mut self) -> Result<(), Failure> {
        let client = &self.sweep.reader.client;
        let name = self.sweep.name();
        if let Some(warning) = self.images.describe_mixture(&self.job) {
            client.report(&warning);
        }
        if self.has_remaining && !self.sweep.newest.is_active() {
            self.missing.notes.extend(self.sweep.newest.abandonment.clone());
            let why = suggest_for(client, &self.job, &["why", name]);
            let rerun = suggest_for(client, &self.job, &["rerun", name, "--failed"]);
            self.missing.notes.push(format!("try `{why}`, then `{rerun}`"));
        }
        self.missing.ensure_empty(client, &self.job)
    }
}
