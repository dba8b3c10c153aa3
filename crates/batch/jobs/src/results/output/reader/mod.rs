//! The one reader of output: it decides which attempts are printed, in which order, and what is
//! missing. It sees only rows, and so treats every Job alike.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::ready,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use piecework_batch_api::{
    attempts::{is_command, is_injected},
    history::{Attempt, AttemptEntry, ContainerRole, OutputState},
    items::{ItemChanges, ItemIndexes, ItemOutcome, ItemRow, Parameters, Position},
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_logs::Stream;
use tokio::{sync::oneshot, task::JoinSet};

use super::{missing::MissingOutput, spool::Spool};
use crate::{
    history::ReaderLease,
    limits::{ITEM_PAGE_ROWS, MAX_LOG_STREAMS, SPOOL_MEMORY_BYTES},
    object::access::job_status,
    results::source::{Chunk, Gap, JobSource, Output, ReadOptions, Stage},
    sweep::SweepRows,
};

/// When output is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputOrder {
    /// Each item as a whole when it has finished. Only its last attempt has stdout.
    Finished,
    /// The same, by index.
    Input,
    /// Each line of each attempt when it is written.
    Live,
}

/// The attempts to print. The default selects all that are the work of the Job.
#[derive(Debug, Clone, Default)]
pub struct AttemptSelection {
    /// Items of the sweep.
    pub indexes: Option<ItemIndexes>,
    pub containers: Option<Vec<String>>,
    pub only_failed: bool,
    /// Leaves out the Pods that the Job's Pods have created.
    pub skips_children: bool,
}

impl AttemptSelection {
    fn has_item(&self, index: u32) -> bool {
        self.indexes.as_ref().is_none_or(|indexes| indexes.contains(index))
    }

    fn has_attempt(&self, attempt: &Attempt) -> bool {
        let is_child = attempt.container_role == ContainerRole::Child;
        attempt.container_role != ContainerRole::Service
            && (attempt.failed || !self.only_failed)
            && self.containers.as_ref().is_none_or(|names| names.contains(&attempt.container))
            && !(is_child && (self.skips_children || self.indexes.is_some()))
    }
}

/// Where an [`OutputReader`] prints.
#[async_trait]
pub trait OutputSink: Send + Sync {
    /// Prints output of `attempt`, whose index is that of the sweep and whose input `parameters`
    /// decodes. Calls overlap while running attempts are followed.
    ///
    /// # Errors
    ///
    /// Fails if the destination is closed, which ends the reader.
    async fn write(
        &self,
        attempt: &Attempt,
        parameters: &Parameters,
        output: Output,
    ) -> Result<(), Failure>;

    /// Sees each change of a followed Job before its output is printed.
    async fn observe(&self, _changes: &ItemChanges) {}

    /// Sees the final row of an item after its output is printed.
    async fn finish_item(&self, _row: &ItemRow, _parameters: &Parameters) {}
}

/// What the task that follows a running attempt has made of its output.
enum Followed {
    Printed(Option<Gap>),
    Saved(Output),
}

/// Prints each selected attempt of a sweep once.
pub struct OutputReader {
    sink: Arc<dyn OutputSink>,
    order: OutputOrder,
    selection: AttemptSelection,
    options: ReadOptions,
    /// The items that are printed completely, and whether each has succeeded.
    done: BTreeMap<u32, bool>,
    /// The IDs of the printed attempts of the other items.
    printed: BTreeMap<u32, BTreeSet<String>>,
    /// Items with a final outcome, whose rows are read again when it is their turn.
    ready: BTreeSet<u32>,
    /// Running attempts that are not followed yet, by ID.
    waiting: BTreeMap<String, Attempt>,
    /// The item of each followed attempt, and the channel for its row. By attempt ID.
    followed: BTreeMap<String, (Option<u32>, oneshot::Sender<AttemptEntry>)>,
    /// A task ends only after its channel is used or closed, or if the sink fails.
    tasks: JoinSet<Result<(Option<u32>, Followed), Failure>>,
    /// Output that waits for its turn, because the source does not store it. By attempt ID.
    saved: BTreeMap<String, Output>,
    spool: Arc<Spool>,
    lease: Option<ReaderLease>,
    missing: MissingOutput,
    /// The gaps of attempts that were cut off. They do not matter if the item succeeds later.
    tentative_gaps: Vec<(Option<u32>, Gap)>,
}

impl OutputReader {
    /// Creates a reader. `client` takes its warnings.
    pub fn new(
        client: &ApiClient,
        sink: Arc<dyn OutputSink>,
        order: OutputOrder,
        selection: AttemptSelection,
        options: ReadOptions,
    ) -> Self {
        Self {
            sink,
            order,
            selection,
            options,
            done: BTreeMap::new(),
            printed: BTreeMap::new(),
            ready: BTreeSet::new(),
            waiting: BTreeMap::new(),
            followed: BTreeMap::new(),
            tasks: JoinSet::new(),
            saved: BTreeMap::new(),
            spool: Arc::new(Spool::new(client, SPOOL_MEMORY_BYTES)),
            lease: None,
            missing: MissingOutput::default(),
            tentative_gaps: Vec::new(),
        }
    }

    /// Prints the attempts that exist now, by item. If the caller `will_follow` the newest Job,
    /// running attempts and output that is still on its way are left to [`Self::follow`].
    ///
    /// # Errors
    ///
    /// Fails if the rows cannot be read, or if the sink does.
    pub async fn print_existing(
        &mut self,
        rows: &mut SweepRows,
        will_follow: bool,
    ) -> Result<(), Failure> {
        let mut running = BTreeMap::<u32, Vec<Attempt>>::new();
        if let Some(newest) = rows.find_active().filter(|_| !will_follow) {
            for attempt in newest.list_running().await? {
                running.entry(attempt.index.unwrap_or(0)).or_default().push(attempt);
            }
        }
        for index in rows.list_indexes().iter() {
            for (job, row) in rows.read(index).await? {
                let source = &job.source;
                // Each Job of a manifest without indexes has its own item 0.
                self.done.remove(&index);
                let is_followed = will_follow && source.rules.is_active;
                let running = running.get(&index).filter(|_| source.rules.is_active);
                self.print_attempts(source, &row, !is_followed || is_final(&row)).await?;
                for attempt in running.into_iter().flatten() {
                    if self.mark_printed(index, attempt) {
                        let entry = attempt.clone().into();
                        let output = source.read_output(entry, Stage::Running, self.options);
                        let gap = write(&*self.sink, source, attempt, output).await?;
                        self.note_gap(attempt.index, attempt, gap);
                    }
                }
                if !is_followed || is_final(&row) {
                    self.finish_item(source, &row).await;
                }
            }
        }
        Ok(())
    }

    /// Prints one finished attempt, whatever the selection.
    ///
    /// # Errors
    ///
    /// Fails if the sink does.
    pub async fn print_attempt(
        &mut self,
        source: &JobSource,
        entry: &AttemptEntry,
    ) -> Result<(), Failure> {
        let output = source.read_output(entry.clone(), Stage::Finished, self.options);
        let gap = write(&*self.sink, source, &entry.attempt, output).await?;
        self.note_gap(entry.attempt.index, &entry.attempt, gap);
        Ok(())
    }

    /// Prints the attempts of a Job until it has ended, or until `stop` resolves. The results of
    /// the `earlier` Jobs of its sweep come first, unless the order is that of the input.
    ///
    /// # Errors
    ///
    /// Fails if the rows cannot be read, or if the sink does.
    pub async fn follow(
        &mut self,
        source: &JobSource,
        earlier: &mut SweepRows,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        self.lease = source.acquire_lease().await;
        let mut earlier =
            EarlierResults { remaining: earlier.list_indexes().iter().collect(), rows: earlier };
        let result = self.follow_changes(source, &mut earlier, stop).await;
        if let Some(lease) = self.lease.take() {
            lease.release().await;
        }
        result
    }

    async fn follow_changes(
        &mut self,
        source: &JobSource,
        earlier: &mut EarlierResults<'_>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        // A consumer must have the exact bytes, because the history may then drop its own.
        let is_inexact = self.options.consumes && source.has_inexact_live_output();
        let follows_running =
            (self.order == OutputOrder::Live && !is_inexact) || !source.stores_output();
        let mut watch = std::pin::pin!(source.watch_rows(follows_running).take_until(stop));
        let mut has_ended = false;
        while !has_ended {
            let next = source.rules.indexes.nth(Position(self.done.len() as i32));
            let end = next.filter(|_| self.order == OutputOrder::Input);
            self.print_earlier(earlier, end.unwrap_or(u32::MAX)).await?;
            let changes = tokio::select! {
                biased;
                Some(Ok(Err(failure))) = self.tasks.join_next() => return Err(failure),
                changes = watch.try_next() => changes?,
            };
            let Some(changes) = changes else {
                // The watch was stopped, perhaps just before it would have shown an attempt.
                self.ready.extend(source.rules.indexes.iter().take(ITEM_PAGE_ROWS));
                break;
            };
            self.sink.observe(&changes).await;
            for row in &changes.items {
                self.observe(source, earlier, row, false).await?;
            }
            if !changes.has_more {
                has_ended = changes.has_ended;
                let decided = ItemIndexes::parse(&changes.decided).unwrap_or_default();
                self.ready.extend(decided.iter().filter(|index| !self.done.contains_key(index)));
            }
            if !has_ended {
                self.print_ready(source, earlier, false).await?;
                self.follow_running(source, changes.running);
            }
        }
        self.ready.extend(self.printed.keys());
        self.ready.extend(self.followed.values().map(|(index, _)| index.unwrap_or(0)));
        self.print_ready(source, earlier, true).await?;
        self.print_earlier(earlier, u32::MAX).await?;
        // These attempts have outlived their Job, and get a moment to finish.
        self.followed.clear();
        while let Some(result) = self.tasks.join_next().await {
            if let (index, Followed::Printed(Some(gap))) = result.expect("no task panics")? {
                self.tentative_gaps.push((index, gap));
            }
        }
        Ok(())
    }

    /// Prints what a row allows. Once the Job `has_ended`, that is all of it.
    async fn observe(
        &mut self,
        source: &JobSource,
        earlier: &mut EarlierResults<'_>,
        row: &ItemRow,
        has_ended: bool,
    ) -> Result<(), Failure> {
        self.ready.remove(&row.index);
        if self.done.contains_key(&row.index) || !self.selection.has_item(row.index) {
            return Ok(());
        }
        if has_ended || (is_final(row) && self.is_due(source, row.index, self.done.len())) {
            self.print_earlier(earlier, row.index).await?;
            self.print_attempts(source, row, true).await?;
            self.finish_item(source, row).await;
            return Ok(());
        }
        if is_final(row) {
            self.ready.insert(row.index);
        }
        // Even the stderr of an earlier attempt must not overtake the items before a finished one.
        let may_print = !is_final(row) || !source.stores_output();
        if may_print { self.print_attempts(source, row, false).await } else { Ok(()) }
    }

    /// Returns whether an item may follow `count` printed ones.
    fn is_due(&self, source: &JobSource, index: u32, count: usize) -> bool {
        self.order != OutputOrder::Input
            || source.rules.indexes.nth(Position(count as i32)) == Some(index)
    }

    async fn print_ready(
        &mut self,
        source: &JobSource,
        earlier: &mut EarlierResults<'_>,
        has_ended: bool,
    ) -> Result<(), Failure> {
        self.ready.retain(|index| self.selection.has_item(*index));
        loop {
            let turns = self.ready.iter().zip(self.done.len()..);
            let due = turns
                .take_while(|(index, count)| has_ended || self.is_due(source, **index, *count));
            let due = Vec::from_iter(due.map(|(index, _)| *index).take(ITEM_PAGE_ROWS));
            if due.is_empty() {
                return Ok(());
            }
            for row in source.list_rows(&due).await? {
                self.observe(source, earlier, &row, has_ended).await?;
            }
        }
    }

    /// Prints the new attempts of an item. Unless the order is live, only the attempt that stands
    /// for the item has stdout. The stderr of the others tells why the item had to run again.
    async fn print_attempts(
        &mut self,
        source: &JobSource,
        row: &ItemRow,
        is_final: bool,
    ) -> Result<(), Failure> {
        let is_live = self.order == OutputOrder::Live;
        let has_result = matches!(row.outcome, ItemOutcome::Succeeded | ItemOutcome::Failed);
        self.printed.entry(row.index).or_default();
        for (position, entry) in row.attempts.iter().enumerate() {
            let attempt = &entry.attempt;
            let is_child = attempt.container_role == ContainerRole::Child;
            if !is_child && is_injected(&source.job, &attempt.container) {
                continue;
            }
            let is_chosen = row.chosen == Some(position);
            let is_main = attempt.container_role == ContainerRole::Main;
            let may_be_result = !is_live && is_main && (is_chosen || attempt.has_succeeded());
            // A node can deliver the output after the attempt.
            if !is_final && (may_be_result || attempt.output == OutputState::Unreported) {
                self.save(source, row.index, entry).await?;
                continue;
            }
            if !self.mark_printed(row.index, attempt) {
                continue;
            }
            let shown = Attempt { index: attempt.index.map(|_| row.index), ..attempt.clone() };
            let needs_stdout = is_live || !is_main || (is_chosen && has_result);
            let gap = match self.finish_following(source, entry).await? {
                Followed::Printed(gap) => gap,
                Followed::Saved(output) if is_live => {
                    write(&*self.sink, source, &shown, output).await?
                }
                Followed::Saved(output) => {
                    self.print_whole(source, entry, &shown, output, needs_stdout).await?
                }
            };
            self.note_gap(shown.index, attempt, gap.filter(|_| needs_stdout));
        }
        Ok(())
    }

    /// Returns `true` if the attempt is selected, and has not been printed before.
    fn mark_printed(&mut self, index: u32, attempt: &Attempt) -> bool {
        self.selection.has_attempt(attempt)
            && self.printed.entry(index).or_default().insert(attempt.id())
    }

    /// Fetches output that has to wait for its turn, if it would be lost with its Pod.
    async fn save(
        &mut self,
        source: &JobSource,
        index: u32,
        entry: &AttemptEntry,
    ) -> Result<(), Failure> {
        if source.stores_output() {
            return Ok(());
        }
        let id = entry.attempt.id();
        if !self.saved.contains_key(&id)
            && !self.printed[&index].contains(&id)
            && let Followed::Saved(output) = self.finish_following(source, entry).await?
        {
            self.saved.insert(id, self.spool.clone().save(output).await);
        }
        Ok(())
    }

    /// Lets the task that follows an attempt complete it. Any other attempt is opened.
    async fn finish_following(
        &mut self,
        source: &JobSource,
        entry: &AttemptEntry,
    ) -> Result<Followed, Failure> {
        let id = entry.attempt.id();
        self.waiting.remove(&id);
        if let Some((_, row)) = self.followed.remove(&id) {
            // If the task has ended early, the result below says why.
            let _ = row.send(entry.clone());
            let result = self.tasks.join_next().await.and_then(Result::ok);
            return Ok(result.expect("each followed attempt has a task, and none panics")?.1);
        }
        let open = || source.read_output(entry.clone(), Stage::Finished, self.options);
        Ok(Followed::Saved(self.saved.remove(&id).unwrap_or_else(open)))
    }

    /// Prints stdout and then stderr. Reading the attempt twice needs no room for a copy.
    async fn print_whole(
        &mut self,
        source: &JobSource,
        entry: &AttemptEntry,
        shown: &Attempt,
        mut output: Output,
        needs_stdout: bool,
    ) -> Result<Option<Gap>, Failure> {
        let has_stderr = Arc::new(AtomicBool::new(false));
        if !needs_stdout && !is_command(&source.job.metadata) {
            // A container's stdout is a log too, which tells why it had to run again.
            let log = output.map(|chunk| match chunk {
                Chunk::Data(_, bytes) => Chunk::Data(Stream::Stderr, bytes),
                gap => gap,
            });
            return write(&*self.sink, source, shown, log.boxed()).await;
        } else if needs_stdout {
            let stdout = select_stream(output, Stream::Stdout, has_stderr.clone());
            let gap = write(&*self.sink, source, shown, stdout).await?;
            if gap.is_some() || !has_stderr.load(Ordering::Relaxed) {
                return Ok(gap);
            }
            output = source.read_output(entry.clone(), Stage::Finished, self.options);
        }
        write(&*self.sink, source, shown, select_stream(output, Stream::Stderr, Arc::default()))
            .await
    }

    fn note_gap(&mut self, index: Option<u32>, attempt: &Attempt, gap: Option<Gap>) {
        match gap {
            Some(gap) if attempt.has_succeeded() => self.missing.add_lost(index, gap),
            Some(gap) if attempt.interrupted || gap == Gap::Unreported => {
                self.tentative_gaps.push((index, gap));
            }
            Some(gap) => self.missing.add(index, gap.describe()),
            None => {}
        }
    }

    async fn finish_item(&mut self, source: &JobSource, row: &ItemRow) {
        let index = (!source.rules.counts_pods).then_some(row.index);
        let has_failed_pod = source.rules.counts_pods && job_status(&source.job).failed > Some(0);
        let has_lost_failure =
            (row.outcome == ItemOutcome::Failed || has_failed_pod) && row.attempts.is_empty();
        let lost_successes = if self.selection.only_failed { 0 } else { row.unrecorded };
        (0..lost_successes).for_each(|_| self.missing.add_unrecorded(index));
        if has_lost_failure && self.selection.containers.is_none() {
            self.missing.add(index, MissingOutput::NOT_RECORDED);
        }
        self.printed.remove(&row.index);
        self.done.insert(row.index, row.outcome == ItemOutcome::Succeeded);
        if let Some(lease) = self.lease.as_ref().filter(|_| self.options.consumes)
            && !self.missing.has_lost(row.index)
        {
            lease.mark_delivered(row.index);
        }
        self.sink.finish_item(row, &source.parameters).await;
    }

    /// Starts to read running attempts in the background, as far as there is room. The others wait,
    /// and are printed when they finish at the latest.
    fn follow_running(&mut self, source: &JobSource, running: Vec<Attempt>) {
        self.waiting.extend(running.into_iter().map(|attempt| (attempt.id(), attempt)));
        while self.followed.len() < MAX_LOG_STREAMS
            && let Some((id, attempt)) = self.waiting.pop_first()
        {
            let index = attempt.index.unwrap_or(0);
            let is_known = self.done.contains_key(&index)
                || self.printed.get(&index).is_some_and(|printed| printed.contains(&id))
                || self.followed.contains_key(&id)
                || self.saved.contains_key(&id);
            if is_known || !self.selection.has_item(index) || !self.selection.has_attempt(&attempt)
            {
                continue;
            }
            let (sender, row) = oneshot::channel();
            self.followed.insert(id, (attempt.index, sender));
            let output =
                source.read_output(attempt.clone().into(), Stage::Followed(row), self.options);
            let spool = (self.order != OutputOrder::Live).then(|| self.spool.clone());
            let sink = self.sink.clone();
            let source = source.clone();
            self.tasks.spawn(async move {
                let followed = match spool {
                    Some(spool) => Followed::Saved(spool.save(output).await),
                    None => Followed::Printed(write(&*sink, &source, &attempt, output).await?),
                };
                Ok((attempt.index, followed))
            });
        }
    }

    /// Prints the earlier results whose indexes are below `end`.
    async fn print_earlier(
        &mut self,
        earlier: &mut EarlierResults<'_>,
        end: u32,
    ) -> Result<(), Failure> {
        while let Some(index) = earlier.remaining.pop_front_if(|index| *index < end) {
            for (job, row) in earlier.rows.read(index).await? {
                let Some(entry) = row.find_chosen().filter(|one| one.attempt.has_succeeded())
                else {
                    self.missing.add_unrecorded(Some(index));
                    continue;
                };
                let shown =
                    Attempt { index: entry.attempt.index.map(|_| index), ..entry.attempt.clone() };
                let output = job.source.read_output(entry.clone(), Stage::Finished, self.options);
                let gap = self.print_whole(&job.source, entry, &shown, output, true).await?;
                self.note_gap(shown.index, &entry.attempt, gap);
            }
        }
        Ok(())
    }

    /// Returns what could not be printed.
    pub fn finish(mut self) -> MissingOutput {
        for (index, gap) in self.tentative_gaps {
            if self.done.get(&index.unwrap_or(0)) != Some(&true) {
                self.missing.add(index, gap.describe());
            }
        }
        self.missing
    }
}

/// The results that a resumed run takes from earlier Jobs, and has yet to print.
struct EarlierResults<'a> {
    rows: &'a mut SweepRows,
    remaining: VecDeque<u32>,
}

/// Returns whether a row will not change. The status can count a success before its output arrives.
fn is_final(row: &ItemRow) -> bool {
    match row.outcome {
        ItemOutcome::Pending => false,
        ItemOutcome::Succeeded => {
            row.find_chosen().is_some_and(|entry| entry.attempt.output != OutputState::Unreported)
        }
        _ => true,
    }
}

/// Passes output to the sink, and returns its first gap.
async fn write(
    sink: &dyn OutputSink,
    source: &JobSource,
    attempt: &Attempt,
    output: Output,
) -> Result<Option<Gap>, Failure> {
    let first_gap = Arc::new(OnceLock::new());
    let found = first_gap.clone();
    let output = output.inspect(move |chunk| {
        if let Chunk::Gap(gap) = chunk {
            found.get_or_init(|| *gap);
        }
    });
    sink.write(attempt, &source.parameters, output.boxed()).await?;
    Ok(first_gap.get().copied())
}

/// Leaves out the other stream, and sets `has_other` if that has output.
fn select_stream(output: Output, wanted: Stream, has_other: Arc<AtomicBool>) -> Output {
    let is_wanted = move |chunk: &Chunk| {
        let is_other = matches!(chunk, Chunk::Data(stream, _) if *stream != wanted);
        has_other.fetch_or(is_other, Ordering::Relaxed);
        ready(!is_other)
    };
    output.filter(is_wanted).boxed()
}
