//! Merges archived attempts with those of existing Pods, and copies their output to a sink.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::ready,
    sync::{Arc, OnceLock},
};

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_api::pod::has_terminated;
use piecework_batch_api::{
    attempts::{AttemptPhase, PodAttempt, PodItems, derive_attempts, identify_pod},
    history::{Attempt, AttemptEntry, OutputState},
    items::ItemIndexes,
    sweep::Continuation,
    transfer::find_bucket,
};
use piecework_client::untyped::{ApiClient, Failure, JSON, paging::list_pages};
use piecework_explain::text::count;
use piecework_reconcile::job::conditions::{find_true, is_finished};
use serde_json::Value;

use super::{
    input_lookup::InputLookup,
    missing::{MissingOutput, NOT_RECORDED, SeenAttempts, describe_failure, describe_gap},
    sources::JobSources,
    stream::{Chunk, Gap, OutputStream, ReadOptions, open_archived, open_live},
};
use crate::{
    access::{job_status, main_container},
    build::transfer,
    fields::{has_terminal, owns, uses_batches},
    history::AttemptFilter,
    limits::MAX_LOG_STREAMS,
    requests::decode,
    sweep::Share,
    watch::watch,
};

/// The destination of a [`JobLogReader`].
pub trait AttemptSink {
    /// Consumes an attempt's output, and returns the error with which it ends, if any. Fails if the
    /// destination is closed. Calls overlap while a Job is followed.
    fn write(
        &self,
        attempt: &Attempt,
        output: OutputStream,
    ) -> impl Future<Output = Result<Option<Failure>, Failure>>;

    /// Reports that an attempt's output could not be opened or read to its end.
    fn report_unreadable(&self, attempt: &Attempt, failure: &Failure);

    /// Ends the output.
    fn finish(&self) -> Result<(), Failure>;
}

/// Where an item of a sweep is read.
struct SweepItem {
    index: u32,
    reader: usize,
    /// Its index in that reader's Job, and its position among that Job's items.
    own_index: u32,
    position: usize,
}

/// Passes each attempt of one Job to a sink, once.
pub struct JobLogReader<'a, S> {
    client: &'a ApiClient,
    sources: &'a JobSources,
    filter: AttemptFilter,
    options: ReadOptions,
    sink: &'a S,
    inputs: InputLookup,
    /// The sweep's index for each of the Job's that still counts. `None` if the Job is read alone.
    sweep_indexes: Option<BTreeMap<u32, u32>>,
    /// The IDs of the attempts that were printed.
    printed: RefCell<BTreeSet<String>>,
    /// How many items of each batch have been read, by the UID of its Pod.
    read_items: RefCell<BTreeMap<String, u32>>,

    /// The last observed state of the Job.
    job: RefCell<Job>,
    seen: RefCell<SeenAttempts>,
    missing: RefCell<MissingOutput>,
}

impl<'a, S: AttemptSink> JobLogReader<'a, S> {
    /// Creates a reader of the attempts that `filter` selects by index, container and failure.
    /// With a `share`, it reads only those items, and shows them under the indexes of the sweep.
    pub fn new(
        client: &'a ApiClient,
        sources: &'a JobSources,
        share: Option<&Share>,
        filter: AttemptFilter,
        options: ReadOptions,
        sink: &'a S,
    ) -> Self {
        let share = share.filter(|_| ItemIndexes::from_job(&sources.job).is_some());
        let sweep_indexes = share.map(|share| {
            share.indexes.iter().map(|index| (share.find_own_index(index), index)).collect()
        });
        Self {
            client,
            sources,
            filter,
            options,
            sink,
            sweep_indexes,
            inputs: InputLookup::new(&sources.job),
            printed: RefCell::default(),
            read_items: RefCell::default(),

            job: RefCell::new(sources.job.clone()),
            seen: RefCell::default(),
            missing: RefCell::default(),
        }
    }

    /// Like [`Self::print_existing`], for the executions of a sweep, in the order of its items.
    pub async fn print_sweep(readers: &[Self], include_running: bool) -> Result<(), Failure> {
        let mut items = Vec::new();
        let mut live = BTreeMap::new();
        for (number, reader) in readers.iter().enumerate() {
            let (Some(indexes), None) = (&reader.sweep_indexes, reader.filter.index) else {
                reader.print_existing(include_running).await?;
                continue;
            };
            live.insert(number, reader.list_live(include_running).await?);
            let all = ItemIndexes::from_job(&reader.sources.job).unwrap_or_default();
            items.extend(all.iter().enumerate().filter_map(|(position, own_index)| {
                Some(SweepItem {
                    index: *indexes.get(&own_index)?,
                    reader: number,
                    own_index,
                    position,
                })
            }));
        }
        items.sort_by_key(|item| item.index);
        // Neighbours in both the sweep and their execution share a request.
        for run in items.chunk_by(|a, b| a.reader == b.reader && a.position + 1 == b.position) {
            let (reader, live) = (&readers[run[0].reader], live.entry(run[0].reader).or_default());
            let min_index = Some(run[0].own_index);
            let max_index = run.last().map(|last| last.own_index);
            let start = live.partition_point(|live| live.attempt.index < min_index);
            let end = live.partition_point(|live| live.attempt.index <= max_index);
            let filter = AttemptFilter { min_index, max_index, ..reader.filter.clone() };
            reader.print_merged(live.drain(start..end).collect(), &filter).await?;
        }
        Ok(())
    }

    /// Prints, in index order, the attempts that were not printed before.
    pub async fn print_existing(&self, include_running: bool) -> Result<(), Failure> {
        // Pods come first, because an attempt is archived before its Pod is removed.
        self.print_merged(self.list_live(include_running).await?, &self.filter).await
    }

    async fn print_merged(
        &self,
        mut pending: VecDeque<PodAttempt>,
        filter: &AttemptFilter,
    ) -> Result<(), Failure> {
        if let Some((history, record)) = &self.sources.archive {
            let mut entries = history.list_outputs(record, filter);
            while let Some(entry) = entries.try_next().await? {
                let attempt = &entry.attempt;
                let earlier = pending.partition_point(|live| live.attempt.index < attempt.index);
                for live in pending.drain(..earlier) {
                    self.print_live(&live).await?;
                }
                if !matches!(attempt.output, OutputState::Complete | OutputState::Truncated)
                    && !self.sources.has_records()
                {
                    let mut same_item =
                        pending.iter().take_while(|live| live.attempt.index == attempt.index);
                    let is_same =
                        |other: &Attempt| other.pod == attempt.pod && other.id() == attempt.id();
                    if let Some(live) = same_item.find(|live| is_same(&live.attempt)) {
                        self.try_print_live(live, false).await?;
                    }
                }
                self.print_archived(&entry).await?;
            }
        }
        for live in pending {
            self.print_live(&live).await?;
        }
        Ok(())
    }

    /// Prints lines until the Job ends, from up to `MAX_LOG_STREAMS` containers at a time. The
    /// items before the last of a batch are printed when they finish.
    pub async fn follow(&self) -> Result<(), Failure> {
        let changes = watch(self.client, &self.sources.build_pods_path());
        let mut changes = changes.take_until(Box::pin(self.wait_for_end()));
        let mut seen = BTreeSet::new();
        changes
            .by_ref()
            .and_then(|change| async move {
                let mut attempts = Vec::new();
                for pod in &change.into_existing() {
                    attempts.extend(self.select_unprinted(pod, self.filter.index.is_none()));
                    self.print_finished_items(pod).await?;
                }
                Ok(stream::iter(attempts).map(Ok::<_, Failure>))
            })
            .try_flatten()
            .try_filter(|live| ready(seen.insert(live.attempt.id())))
            // The caller looks in the history for logs that could not be opened.
            .try_for_each_concurrent(MAX_LOG_STREAMS, async |live| {
                self.try_print_live(&live, true).await.map(drop)
            })
            .await?;
        changes.take_result().unwrap_or(Ok(()))
    }

    async fn wait_for_end(&self) -> Result<(), Failure> {
        let is_same = |job: &Job| job.metadata.uid == self.sources.job.metadata.uid;
        let mut changes = watch(self.client, &self.sources.build_watch_path());
        while let Some(job) = changes
            .try_next()
            .await?
            .and_then(|jobs| jobs.into_existing().into_iter().find(is_same))
        {
            self.job.replace(job);
            if is_finished(&self.job.borrow()) {
                break;
            }
        }
        Ok(())
    }

    /// Prints the items of a Pod that have finished since the last call. Whatever the history
    /// lacks for now is left to [`Self::print_existing`].
    async fn print_finished_items(&self, pod: &Pod) -> Result<(), Failure> {
        let Some((history, record)) = &self.sources.archive else { return Ok(()) };
        let items = PodItems::from_pod(pod);
        let name = pod.metadata.name.clone();
        let uid = pod.metadata.uid.clone();
        let finished = match &items {
            Some(items) => items.progress.count_finished(),
            None => (self.sources.has_records() && has_terminated(pod)).into(),
        };
        let read =
            self.read_items.borrow_mut().insert(uid.unwrap_or_default(), finished).unwrap_or(0);
        if read >= finished {
            return Ok(());
        }
        let [min_index, max_index] = [read, finished - 1].map(|n| match &items {
            Some(items) => items.assignment.indexes.iter().nth(n as usize),
            None => identify_pod(pod).index.filter(|_| find_bucket(&self.sources.job).is_none()),
        });
        let filter = AttemptFilter { min_index, max_index, pod: name, ..self.filter.clone() };
        let mut entries = history.list_outputs(record, &filter);
        while let Ok(Some(entry)) = entries.try_next().await {
            if entry.attempt.output != OutputState::Unreported {
                self.print_archived(&entry).await?;
            }
        }
        Ok(())
    }

    /// Returns the selected attempts of `pod` that were not printed yet. With history, a batch
    /// contributes only its running item. `only_last` omits one that later items could overtake.
    fn select_unprinted(&self, pod: &Pod, only_last: bool) -> Vec<PodAttempt> {
        let batch = PodItems::from_pod(pod).filter(|_| self.sources.archive.is_some());
        let mut attempts = derive_attempts(pod);
        attempts.retain_mut(|live| transfer::identify_item(&self.sources.job, &mut live.attempt));
        self.note_attempts(pod, &attempts);
        if let Some(PodItems { assignment, progress, container }) = &batch {
            let current = progress.find_interrupted(&assignment.indexes);
            let is_last = !progress.released.is_empty() || current == assignment.indexes.last();
            let current = current.filter(|_| is_last || !only_last);
            let item = assignment.items().find(|item| Some(item.index) == current);
            attempts.retain_mut(|PodAttempt { attempt, phase, .. }| {
                if attempt.container != *container {
                    return true;
                }
                attempt.index = current;
                attempt.input = item.and_then(|item| item.input).map(str::to_owned);
                item.is_some() && *phase == AttemptPhase::Running && attempt.restart == 0
            });
        }
        attempts.retain(|live @ PodAttempt { attempt, .. }| {
            live.has_started()
                && (live.phase == AttemptPhase::Running || !self.sources.has_records())
                && owns(&self.sources.job, pod)
                && (attempt.failed || !self.filter.failed)
                && self.filter.index.is_none_or(|index| attempt.index == Some(index))
                && self.filter.container.as_ref().is_none_or(|name| attempt.container == *name)
                && !self.is_printed(attempt)
        });
        attempts
    }

    /// Notes the attempts whose output the logs of `pod` provide.
    fn note_attempts(&self, pod: &Pod, attempts: &[PodAttempt]) {
        let job = &self.sources.job;
        let mut seen = self.seen.borrow_mut();
        match PodItems::from_pod(pod) {
            _ if !owns(job, pod) || self.sources.has_records() => {}
            None => attempts.iter().for_each(|live| seen.add(job, &live.attempt)),
            Some(_) if self.sources.archive.is_some() => {}
            Some(items) => {
                let reached = items.progress.count_finished() as usize
                    + usize::from(
                        items.progress.find_interrupted(&items.assignment.indexes).is_some(),
                    );
                for index in items.assignment.indexes.iter().take(reached) {
                    seen.add_item(Some(index), items.progress.succeeded.contains(index));
                }
            }
        }
    }

    fn is_printed(&self, attempt: &Attempt) -> bool {
        self.printed.borrow().contains(&attempt.id())
    }

    /// Converts each page at once, because the Pods of a large Job would take too much memory.
    async fn list_live(&self, include_running: bool) -> Result<VecDeque<PodAttempt>, Failure> {
        let mut pages = list_pages::<Value>(self.client, &self.sources.build_pods_path(), JSON);
        let mut attempts = Vec::new();
        while let Some(page) = pages.next().await {
            let page = match page {
                Err(failure) if failure.code() == 403 && self.sources.archive.is_some() => {
                    self.warn(&format!("showing archived attempts only: {failure}"));
                    break;
                }
                page => page?,
            };
            for pod in page["items"].as_array().into_iter().flatten() {
                let pod = &decode(pod)?;
                attempts.extend(self.select_unprinted(pod, false));
            }
        }
        attempts.retain(|live| include_running || live.phase != AttemptPhase::Running);
        attempts.sort_by_key(|live| (live.attempt.index, live.attempt.created_at));
        Ok(attempts.into())
    }

    async fn print_live(&self, live: &PodAttempt) -> Result<(), Failure> {
        let Some(failure) = self.try_print_live(live, false).await? else { return Ok(()) };
        // A journal is removed once its items are recorded.
        if let Some((history, record)) = &self.sources.archive
            && let Ok(entry) = history.get_attempt(record, &live.attempt.id()).await
        {
            return self.print_archived(&entry).await;
        }
        self.printed.borrow_mut().insert(live.attempt.id());
        self.record_failure(&live.attempt, &failure);
        Ok(())
    }

    /// Prints an attempt from its Pod, unless it was printed before. If the log cannot be opened,
    /// returns the reason.
    async fn try_print_live(
        &self,
        live: &PodAttempt,
        follow: bool,
    ) -> Result<Option<Failure>, Failure> {
        let attempt = &live.attempt;
        if self.is_printed(attempt) {
            return Ok(None);
        }
        let follow = follow && live.phase == AttemptPhase::Running;
        let job = &self.sources.job;
        let has_journal = attempt.container == main_container(job).name
            && self.sources.archive.is_some()
            && find_bucket(job).is_none()
            && (uses_batches(job) || (self.sources.has_records() && !has_terminal(job)));
        let item = has_journal.then(|| attempt.index.unwrap_or(0));
        let options = ReadOptions { follow, item, ..self.options };
        let is_previous = live.is_previous;
        match open_live(self.client, &self.sources.namespace, attempt, is_previous, options).await {
            Ok(output) => {
                // An item of a batch may have come from the history in the meantime.
                if !self.printed.borrow_mut().insert(attempt.id()) {
                    return Ok(None);
                }
                let mut attempt = attempt.clone();
                if !uses_batches(&self.sources.job) {
                    self.inputs.complete(self.client, &mut attempt).await;
                }
                self.copy(&attempt, output).await.map(|()| None)
            }
            Err(failure) => Ok(Some(failure)),
        }
    }

    /// Prints an attempt from the history, unless it was printed before.
    pub async fn print_archived(&self, entry: &AttemptEntry) -> Result<(), Failure> {
        self.seen.borrow_mut().add(&self.sources.job, &entry.attempt);

        if !self.printed.borrow_mut().insert(entry.attempt.id()) {
            return Ok(());
        }
        let Some((history, record)) = &self.sources.archive else { return Ok(()) };
        let output = open_archived(history, record, entry, self.options).await;
        self.copy(&entry.attempt, stream::iter([output]).try_flatten().boxed()).await
    }

    async fn copy(&self, attempt: &Attempt, output: OutputStream) -> Result<(), Failure> {
        let first_gap = Arc::new(OnceLock::new());
        let found = Arc::clone(&first_gap);
        let output = output.inspect_ok(move |chunk| {
            if let Chunk::Gap(gap) = chunk {
                found.get_or_init(|| *gap);
            }
        });
        if let Some(failure) = self.sink.write(&self.renumber(attempt), output.boxed()).await? {
            self.record_failure(attempt, &failure);
        } else if let Some(&gap) = first_gap.get()
            && !self.is_harmless(attempt, gap)
        {
            self.note_problem(attempt, describe_gap(gap));
        }
        Ok(())
    }

    /// Returns whether the gap is in an attempt that never ran, or in one that was cut off and
    /// whose work has succeeded since.
    fn is_harmless(&self, attempt: &Attempt, gap: Gap) -> bool {
        if attempt.has_succeeded() || !(gap == Gap::Unreported || attempt.interrupted) {
            return false;
        }
        let job = self.job.borrow();
        attempt.started_at.is_none()
            || match attempt.index {
                Some(index) => ItemIndexes::completed(&job).contains(index),
                None => find_true(job_status(&job), "Complete").is_some(),
            }
    }

    /// Reports an unreadable attempt, which must not hide the following ones.
    fn record_failure(&self, attempt: &Attempt, failure: &Failure) {
        self.note_problem(attempt, describe_failure(failure));
        self.sink.report_unreadable(&self.renumber(attempt), failure);
    }

    /// Returns the sweep's index for one of the Job's, or `None` if that no longer counts.
    fn translate(&self, index: Option<u32>) -> Option<u32> {
        self.sweep_indexes.as_ref().map_or(index, |indexes| indexes.get(&index?).copied())
    }

    fn renumber(&self, attempt: &Attempt) -> Attempt {
        Attempt { index: self.translate(attempt.index), ..attempt.clone() }
    }

    fn note_problem(&self, attempt: &Attempt, problem: &'static str) {
        match attempt.has_succeeded() {
            true => self.missing.borrow_mut().add_lost(self.translate(attempt.index), problem),
            false => self.missing.borrow_mut().add(self.translate(attempt.index), problem),
        }
    }

    fn warn(&self, message: &str) {
        self.client.report(&format!("Warning: {message}"));
    }

    /// Notes the selected attempts that the Job's status or record counts but that were not found.
    /// Call it after the last [`Self::print_existing`].
    pub fn compare_with_status(&self) {
        let name = &self.sources.name;
        let mut missing = self.missing.borrow_mut();
        for index in self.seen.borrow().find_missing(&self.job.borrow(), &self.filter) {
            if self.sweep_indexes.is_none() || self.translate(index).is_some() {
                missing.add(self.translate(index), NOT_RECORDED);
            }
        }
        let Some((_, record)) = &self.sources.archive else {
            return self.warn(&format!(
                "no history of job/{name} is available, so only its existing Pods are shown"
            ));
        };
        if record.dropped.attempts > 0 {
            let dropped = count(record.dropped.attempts, "attempt");
            let note = format!("retention dropped {dropped} of job/{name} from the history");
            if self.filter.index.is_some() || self.filter.failed || self.sweep_indexes.is_some() {
                self.warn(&note);
            } else {
                missing.notes.push(note);
            }
        }
        if record.is_abandoned()
            && (self.filter.index.is_none() || self.printed.borrow().is_empty())
        {
            missing.notes.push("its run was killed, and the next run archives the rest".into());
        }
    }

    /// Ends the output of `readers`, which share their sink. `unrecorded` are the selected items
    /// that none of them has.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Incomplete`] if any output is missing. Fails if the sink is closed.
    pub fn finish(readers: &[Self], unrecorded: &ItemIndexes) -> Result<(), Failure> {
        let Some(first) = readers.first() else { return Ok(()) };
        first.sink.finish()?;
        let mut missing = MissingOutput::default();
        readers.iter().for_each(|reader| missing.merge(reader.missing.take()));
        unrecorded.iter().for_each(|index| missing.add_lost(Some(index), NOT_RECORDED));
        missing.ensure_empty(first.client, &first.sources.job)?;
        if readers.iter().all(|reader| reader.printed.borrow().is_empty()) {
            let name = Continuation::from_job(&first.sources.job).name;
            first.client.report(&format!("No matching attempts of job/{name}."));
        }
        Ok(())
    }
}
