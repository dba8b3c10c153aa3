//! Merges archived attempts with those of existing Pods, and copies their output to the printer.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, VecDeque},
};

use futures::{AsyncBufReadExt, TryStreamExt};
use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    attempts::{AttemptPhase, PodAttempt, PodItems, derive_attempts},
    history::{Attempt, AttemptEntry, OutputState},
    pod::phase,
};
use piecework_client::untyped::{Failure, append_query, limits::LIST_PAGE_SIZE};
use piecework_explain::text::count;
use piecework_jobs::{
    batch::decode, fields::owns, history::AttemptFilter, output::sources::JobSources,
};
use piecework_logs::{TextDecoder, TextOptions};

use super::printer::Printer;
use crate::{Context, commands::logs::build_log_path, options::LogsOptions};

/// Prints the attempts of one Job.
pub struct JobLogReader<'a> {
    pub context: &'a Context,
    pub sources: &'a JobSources,
    options: &'a LogsOptions,
    filter: AttemptFilter,
    text_options: TextOptions,
    printer: Printer<'a>,
    /// The IDs of the attempts that were printed.
    printed: RefCell<BTreeSet<String>>,
    /// How many items of each batch have been read, by the UID of its Pod.
    read_items: RefCell<BTreeMap<String, u32>>,
    read_errors: Cell<u64>,
}

impl<'a> JobLogReader<'a> {
    /// Creates a reader of the attempts that `options` select.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Rejected`] if the options are malformed or do not fit the Job.
    pub fn new(
        context: &'a Context,
        options: &'a LogsOptions,
        sources: &'a JobSources,
    ) -> Result<Self, Failure> {
        let filter = AttemptFilter {
            index: options.job.index,
            container: options.named_container().cloned(),
            failed: options.job.failed,
            ..AttemptFilter::default()
        };
        sources.validate(&filter)?;
        let since = match &options.since_time {
            Some(text) => Some(text.parse().map_err(|_| {
                Failure::Rejected(format!(
                    "invalid --since-time {text:?}: expected a time such as 2030-01-31T12:00:00Z"
                ))
            })?),
            None => options.since.and_then(|age| context.clock.now().checked_sub(age).ok()),
        };
        Ok(JobLogReader {
            context,
            sources,
            options,
            filter,
            text_options: TextOptions {
                since,
                timestamps: options.timestamps,
                ..Default::default()
            },
            printer: Printer::new(&context.terminal, options),
            printed: RefCell::default(),
            read_items: RefCell::default(),
            read_errors: Cell::default(),
        })
    }

    /// Prints, in index order, the attempts that were not printed before.
    ///
    /// # Errors
    ///
    /// Fails if the attempts cannot be listed or stdout is closed.
    pub async fn print_existing(&self, include_running: bool) -> Result<(), Failure> {
        // Pods come first, because an attempt is archived before its Pod is removed.
        let mut pending = self.list_live().await?;
        pending.retain(|live| include_running || live.phase != AttemptPhase::Running);
        if let Some((history, record)) = &self.sources.archive {
            let mut entries = history.list_outputs(record, &self.filter);
            while let Some(entry) = entries.try_next().await? {
                let attempt = &entry.attempt;
                let earlier = pending.partition_point(|live| live.attempt.index < attempt.index);
                for live in pending.drain(..earlier) {
                    self.print_live(&live).await?;
                }
                if !matches!(attempt.output, OutputState::Complete | OutputState::Truncated) {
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

    /// Prints the items of a batch that have finished since the last call. Whatever the history
    /// lacks for now is left to [`Self::print_existing`].
    ///
    /// # Errors
    ///
    /// Fails if stdout is closed.
    pub async fn print_finished_items(&self, pod: &Pod) -> Result<(), Failure> {
        let (Some((history, record)), Some(items)) =
            (&self.sources.archive, PodItems::from_pod(pod))
        else {
            return Ok(());
        };
        let (name, uid) = (pod.metadata.name.clone(), pod.metadata.uid.clone());
        let finished = items.progress.count_finished();
        let read =
            self.read_items.borrow_mut().insert(uid.unwrap_or_default(), finished).unwrap_or(0);
        if read >= finished {
            return Ok(());
        }
        let [min_index, max_index] =
            [read, finished - 1].map(|n| items.assignment.indexes.iter().nth(n as usize));
        let filter = AttemptFilter { min_index, max_index, pod: name, ..self.filter.clone() };
        let mut entries = history.list_outputs(record, &filter);
        while let Ok(Some(entry)) = entries.try_next().await {
            if entry.attempt.output != OutputState::Unreported {
                self.print_archived(&entry).await?;
            }
        }
        Ok(())
    }

    /// Points to the container's log if the selected item is still running in a batch.
    fn note_running_item(&self, pod: &Pod) {
        if let Some(index) = self.filter.index
            && owns(&self.sources.job, pod)
            && phase(pod) == "Running"
            && PodItems::from_pod(pod).is_some_and(|items| items.progress.running == Some(index))
        {
            self.warn(&format!(
                "item {index} is still running; see the end of `piecework logs pod/{}`",
                pod.metadata.name.as_deref().unwrap_or_default()
            ));
        }
    }

    /// Returns the selected attempts of `pod` that were not printed yet. The log of a batch has
    /// several items, so it is used only without history.
    pub fn select_unprinted(&self, pod: &Pod) -> Vec<PodAttempt> {
        let batch = PodItems::from_pod(pod).filter(|_| self.sources.archive.is_some());
        let mut attempts = derive_attempts(pod);
        attempts.retain(|live @ PodAttempt { attempt, .. }| {
            live.has_started()
                && owns(&self.sources.job, pod)
                && (attempt.failed || !self.filter.failed)
                && self.filter.index.is_none_or(|index| attempt.index == Some(index))
                && self.filter.container.as_ref().is_none_or(|name| attempt.container == *name)
                && batch.as_ref().is_none_or(|batch| attempt.container != batch.container)
                && !self.is_printed(attempt)
        });
        attempts
    }

    fn is_printed(&self, attempt: &Attempt) -> bool {
        self.printed.borrow().contains(&attempt.id())
    }

    /// Converts each page at once, because the Pods of a large Job would take too much memory.
    async fn list_live(&self) -> Result<VecDeque<PodAttempt>, Failure> {
        let (path, limit) = (self.sources.build_pods_path(), LIST_PAGE_SIZE.to_string());
        let (mut attempts, mut token) = (Vec::new(), String::new());
        loop {
            let path = append_query(&path, &[("limit", &limit), ("continue", &token)]);
            let page = match self.context.client.get(&path).await {
                Err(failure) if failure.code() == 403 && self.sources.archive.is_some() => {
                    self.warn(&format!("showing archived attempts only: {failure}"));
                    break;
                }
                page => page?,
            };
            for pod in page["items"].as_array().into_iter().flatten() {
                let pod = &decode(pod)?;
                self.note_running_item(pod);
                attempts.extend(self.select_unprinted(pod));
            }
            token = page["metadata"]["continue"].as_str().unwrap_or_default().to_owned();
            if token.is_empty() {
                break;
            }
        }
        attempts.sort_by_key(|live| (live.attempt.index, live.attempt.created_at));
        Ok(attempts.into())
    }

    async fn print_live(&self, live: &PodAttempt) -> Result<(), Failure> {
        let Some(failure) = self.try_print_live(live, false).await? else { return Ok(()) };
        self.printed.borrow_mut().insert(live.attempt.id());
        self.record_result(&live.attempt, Err(failure))
    }

    /// Prints an attempt from its Pod, unless it was printed before. If the log cannot be opened,
    /// returns the reason.
    ///
    /// # Errors
    ///
    /// Fails if stdout is closed.
    pub async fn try_print_live(
        &self,
        live: &PodAttempt,
        follow: bool,
    ) -> Result<Option<Failure>, Failure> {
        let attempt = &live.attempt;
        if self.is_printed(attempt) {
            return Ok(None);
        }
        let follow = follow && live.phase == AttemptPhase::Running;
        let options = LogsOptions {
            follow,
            previous: live.phase == AttemptPhase::Previous,
            ..self.options.clone()
        };
        let path =
            build_log_path(&self.sources.namespace, &attempt.pod, &attempt.container, &options);
        let path =
            append_query(&path, &[("attempt", &attempt.restart.to_string()), ("whole", "true")]);
        let mut source = match self.context.client.open_stream(&path).await {
            Ok(source) => source,
            Err(failure) => return Ok(Some(failure)),
        };
        self.printed.borrow_mut().insert(attempt.id());
        let mut writer = self.printer.start(attempt)?;
        let result = loop {
            let length = match source.fill_buf().await {
                Ok([]) => break Ok(()),
                Ok(text) => writer.write(text).map(|()| text.len())?,
                Err(error) => break Err(Failure::Connection(error.to_string())),
            };
            source.consume_unpin(length);
        };
        writer.finish()?;
        self.record_result(attempt, result).map(|()| None)
    }

    /// Prints an attempt from the history, unless it was printed before.
    ///
    /// # Errors
    ///
    /// Fails if stdout is closed.
    pub async fn print_archived(&self, entry: &AttemptEntry) -> Result<(), Failure> {
        if !self.printed.borrow_mut().insert(entry.attempt.id()) {
            return Ok(());
        }
        let mut writer = self.printer.start(&entry.attempt)?;
        let result = async {
            // Reading twice needs no memory for the lines.
            if let Some(tail) = self.options.tail.and_then(|tail| usize::try_from(tail).ok()) {
                writer.skip_lines(self.count_lines(entry).await?.saturating_sub(tail));
            }
            self.decode(entry, |text| writer.write(text)).await
        }
        .await;
        writer.finish()?;
        self.record_result(&entry.attempt, result)
    }

    async fn count_lines(&self, entry: &AttemptEntry) -> Result<usize, Failure> {
        let (mut lines, mut is_mid_line) = (0, false);
        self.decode(entry, |text| {
            lines += text.iter().filter(|byte| **byte == b'\n').count();
            is_mid_line = text.last().map_or(is_mid_line, |last| *last != b'\n');
            Ok(())
        })
        .await?;
        Ok(lines + usize::from(is_mid_line))
    }

    async fn decode(
        &self,
        entry: &AttemptEntry,
        mut visit: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Some((history, record)) = &self.sources.archive else { return Ok(()) };
        let mut output = history.open_output(record, entry).await?;
        let mut decoder = TextDecoder::new(self.text_options);
        while let Some(chunk) = output.next().await? {
            visit(&decoder.decode(chunk))?;
        }
        visit(&decoder.flush())
    }

    /// Reports an unreadable attempt, which must not hide the following ones.
    fn record_result(&self, attempt: &Attempt, result: Result<(), Failure>) -> Result<(), Failure> {
        match result {
            Ok(()) | Err(Failure::ClosedPipe | Failure::ClosedTerminal) => result,
            Err(failure) => {
                self.read_errors.set(self.read_errors.get() + 1);
                self.printer.warn(attempt, &format!("could not be read: {failure}"));
                Ok(())
            }
        }
    }

    fn warn(&self, message: &str) {
        self.context.terminal.write_stderr_line(&format!("Warning: {message}"));
    }

    /// Ends the output and reports attempts that are missing entirely.
    ///
    /// # Errors
    ///
    /// Fails if any output could not be read.
    pub fn finish(self) -> Result<(), Failure> {
        self.printer.finish()?;
        let name = &self.sources.name;
        match self.sources.archive.as_ref().map(|(_, record)| record.dropped.attempts) {
            Some(0) => {}
            Some(dropped) => self.warn(&format!(
                "retention dropped {} of job/{name} from the history",
                count(dropped, "attempt")
            )),
            None => self.warn(&format!(
                "no history of job/{name} is available, so only its existing Pods are shown"
            )),
        }
        if self.printed.borrow().is_empty() {
            if self.sources.archive.as_ref().is_some_and(|(_, record)| record.is_abandoned()) {
                return Err(Failure::usage(format!(
                    "no matching attempt of job/{name} is archived yet"
                )));
            }
            self.context
                .terminal
                .write_stderr_line(&format!("No matching attempts of job/{name}."));
        }
        match self.read_errors.get() {
            0 => Ok(()),
            errors => Err(Failure::usage(format!(
                "failed to read the output of {}",
                count(errors, "attempt")
            ))),
        }
    }
}
