//! Reads one result for each item of a Job, in index order and across its reruns.
//!
//! The status of a Job decides whether an item has succeeded. Attempts only supply the output.

mod attempts;

use std::collections::VecDeque;

use futures::{TryStreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_api::{
    history::Attempt,
    index_set::Position,
    items::{InputChunk, ItemIndexes},
    launcher::marks_log_start,
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_logs::Stream;

use self::attempts::{AttemptCursor, FoundAttempt};
use crate::{
    access::{job_spec, job_status, main_container, pod_spec},
    batch::decode,
    build::portability::MERGED_STREAMS_NOTE,
    fields::{find_inputs, uses_batches},
    image::ImageVersions,
    output::{
        missing::{MissingOutput, NOT_RECORDED, UNREADABLE, describe_gap},
        stream::Chunk,
    },
    rerun::JobSource,
};

/// What became of an item in a Job and its reruns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemOutcome {
    Succeeded,
    Failed,
    /// It is waiting or running.
    Pending,
    /// The Job ended while the item was running.
    Stopped,
    /// The Job ended before the item started.
    NotStarted,
}

/// One item, without its output.
pub struct ItemResult {
    /// The item index. The completions of a non-indexed Job are numbered from 0.
    pub index: u32,
    pub outcome: ItemOutcome,
    /// The number of known attempts that started.
    pub attempts: usize,
    chosen: Option<FoundAttempt>,
}

impl ItemResult {
    /// Returns the successful attempt if the item has succeeded, and otherwise the last one.
    pub fn attempt(&self) -> Option<&Attempt> {
        self.chosen.as_ref().map(|found| &found.entry.attempt)
    }
}

/// Yields the items of a Job, and keeps track of those without a whole result.
pub struct ResultReader<'a> {
    /// The Job that was named.
    pub job: Job,
    /// The indexes of all items.
    pub indexes: ItemIndexes,
    client: &'a ApiClient,
    source: JobSource<'a>,
    /// The Job and its later reruns, oldest first.
    cursors: Vec<AttemptCursor>,
    is_active: bool,
    /// Whether an item so far has not succeeded.
    has_remaining: bool,
    /// Whether the result of a successful item is gone.
    has_lost: bool,
    position: Position,
    /// The remaining items of a non-indexed Job that have succeeded or have an attempt.
    completions: VecDeque<ItemResult>,
    /// The number of the input chunk that was read last, and its lines unless that failed.
    chunk: Option<(usize, Option<InputChunk>)>,
    missing: MissingOutput,
    images: ImageVersions,
}

impl<'a> ResultReader<'a> {
    /// Looks up a Job's name or UID, and its later reruns.
    ///
    /// # Errors
    ///
    /// Fails if there is no such Job, or if a request fails.
    pub async fn open(
        client: &'a ApiClient,
        namespace: &'a str,
        reference: &str,
    ) -> Result<Self, Failure> {
        let source = JobSource::open(client, namespace).await?;
        let named = source.find(reference).await?;
        let reruns = source.list_reruns(named.original_uid()).await?;
        let (job, number) = (named.job.clone(), named.number());
        let (mut cursors, mut missing, mut is_active) =
            (Vec::new(), MissingOutput::default(), false);
        let later = reruns.into_iter().filter(|rerun| rerun.number() > number);
        for found in std::iter::once(named).chain(later) {
            let sources = source.locate_output(found.job).await;
            let name = &sources.name;
            if found.is_active {
                is_active = true;
                missing.notes.push(format!(
                    "job/{name} has not finished; wait with `piecework wait job/{name}`"
                ));
            }
            if sources.archive.is_none() && uses_batches(&sources.job) {
                client.report(&format!(
                    "Warning: job/{name} runs batches, whose items only the history tells apart; \
                     try `piecework logs job/{name} --all`"
                ));
            }
            cursors.push(AttemptCursor::open(client, sources).await?);
        }
        if !source.has_history() {
            client.report(MERGED_STREAMS_NOTE);
            if !marks_log_start(main_container(&job)) {
                client.report(
                    "Warning: this Job does not mark the start of its logs, so a log that its \
                     node has rotated looks whole",
                );
            }
        }
        if let [first, _, ..] = &pod_spec(&job).containers[..] {
            client.report(&format!("Using the output of the first container, {:?}.", first.name));
        }
        let mut reader = Self {
            indexes: ItemIndexes::default(),
            job,
            client,
            source,
            cursors,
            is_active,
            has_remaining: false,
            has_lost: false,
            position: Position(0),
            completions: VecDeque::new(),
            chunk: None,
            missing,
            images: ImageVersions::default(),
        };
        reader.indexes = match ItemIndexes::from_job(&reader.job) {
            Some(indexes) => indexes,
            None => reader.number_completions().await?,
        };
        Ok(reader)
    }

    /// Returns the next item, or `None` after the last.
    ///
    /// # Errors
    ///
    /// Fails if the attempts cannot be listed.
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
            ItemOutcome::NotStarted => "is missing: never started",
        };
        self.has_lost |= item.outcome == ItemOutcome::Succeeded;
        self.missing.add(Some(index), problem);
        Ok(Some(item))
    }

    async fn read_item(&mut self, index: u32) -> Result<ItemResult, Failure> {
        let (mut attempts, mut success, mut last, mut has_failed) = (0, None, None, false);
        for cursor in &mut self.cursors {
            let mut found = cursor.read_item(Some(index)).await?;
            attempts += found.iter().filter(|found| found.has_started()).count();
            has_failed |= cursor.failed.contains(index);
            if cursor.completed.contains(index) {
                success = Some(found.into_iter().rfind(|found| found.is_success));
            } else {
                last = found.pop().or(last);
            }
        }
        let (outcome, chosen) = match success {
            Some(chosen) => (ItemOutcome::Succeeded, chosen),
            None if has_failed => (ItemOutcome::Failed, last),
            None => (self.classify_unfinished(last.as_ref()), last),
        };
        Ok(ItemResult { index, outcome, attempts, chosen })
    }

    /// Returns the outcome of an item that no status lists.
    fn classify_unfinished(&self, last: Option<&FoundAttempt>) -> ItemOutcome {
        match last.map(|found| &found.entry.attempt) {
            _ if self.is_active => ItemOutcome::Pending,
            Some(attempt) if attempt.failed => ItemOutcome::Failed,
            Some(attempt) if attempt.started_at.is_some() => ItemOutcome::Stopped,
            _ => ItemOutcome::NotStarted,
        }
    }

    /// Makes items of the newest successes of a non-indexed Job, followed by its newest other
    /// attempts. Returns the indexes.
    async fn number_completions(&mut self) -> Result<ItemIndexes, Failure> {
        let (mut successes, mut others) = (Vec::new(), Vec::new());
        let (mut attempts, mut last_succeeded) = (0, 1);
        for cursor in &mut self.cursors {
            let found = cursor.read_item(None).await?;
            attempts += found.iter().filter(|found| found.has_started()).count();
            let (mut good, bad): (Vec<_>, Vec<_>) = found.into_iter().partition(|a| a.is_success);
            let succeeded = job_status(&cursor.sources.job).succeeded.unwrap_or(0);
            let counted = Vec::from_iter((0..succeeded).map(|_| good.pop()));
            successes.extend(counted.into_iter().rev());
            others.extend(bad);
            if succeeded > 0 {
                last_succeeded = succeeded;
            }
        }
        // Each successful Pod of a work queue has a result.
        let total = job_spec(&self.job).completions.unwrap_or(last_succeeded).unsigned_abs();
        let surplus = successes.len().saturating_sub(total as usize);
        let successes = successes.drain(surplus..).map(|chosen| (ItemOutcome::Succeeded, chosen));
        let others = others
            .into_iter()
            .rev()
            .map(|last| (self.classify_unfinished(Some(&last)), Some(last)));
        // A failure belongs to no particular completion, unless there is only one.
        let attempts = if total == 1 { attempts } else { 1 };
        self.completions = successes
            .chain(others)
            .map(|(outcome, chosen)| ItemResult { index: 0, outcome, attempts, chosen })
            .collect();
        Ok(ItemIndexes::from_count(total))
    }

    /// Returns an item's input line. `None` if the Job has no inputs, or if the line cannot be
    /// read, which [`Self::finish`] reports.
    pub async fn read_input(&mut self, item: &ItemResult) -> Option<String> {
        if let Some(input) = item.attempt().and_then(|attempt| attempt.input.clone()) {
            return Some(input);
        }
        let inputs = find_inputs(&self.job)?;
        let number = inputs.find_chunk(item.index)?;
        if self.chunk.as_ref().is_none_or(|(last, _)| *last != number) {
            let object =
                self.source.read_chunk(&self.job, &inputs.chunk_name(number), number).await;
            let lines = object.and_then(|object| {
                let lines = inputs.decode_chunk(number, &decode(&object)?);
                lines.map_err(|error| Failure::usage(error.to_string()))
            });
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
        let (ItemOutcome::Succeeded, Some(found)) = (item.outcome, &item.chosen) else {
            return Ok(false);
        };
        let mut output = stream::iter([found.open(self.client).await]).try_flatten();
        let mut problem = None;
        loop {
            match output.try_next().await {
                Ok(Some(Chunk::Data(stream, bytes))) => write(stream, &bytes)?,
                Ok(Some(Chunk::Gap(gap))) => {
                    self.has_lost = true;
                    problem = Some(describe_gap(gap));
                }
                Ok(None) => break,
                Err(failure) => {
                    let index = item.index;
                    self.client.report(&format!("Warning: cannot read item {index}: {failure}"));
                    problem = Some(UNREADABLE);
                    break;
                }
            }
        }
        if let Some(problem) = problem {
            self.missing.add(Some(item.index), problem);
        }
        Ok(problem.is_none())
    }

    /// Checks the items that were read.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Incomplete`] if a Job is unfinished or an item has no whole result.
    pub fn finish(mut self) -> Result<(), Failure> {
        let name = self.job.name_any();
        if let Some(warning) = self.images.describe_mixture(&self.job) {
            self.client.report(&warning);
        }
        if self.has_remaining && !self.is_active {
            self.missing.notes.push(format!(
                "try `piecework why {name}`, then `piecework rerun {name} --failed`"
            ));
        }
        if self.has_lost {
            self.missing.notes.push(format!(
                "`rerun --failed` skips items that succeeded; if their output is not on an \
                 unreachable node or server, `piecework rerun {name}` runs all items again"
            ));
        }
        self.missing.ensure_empty(&name)
    }
}
