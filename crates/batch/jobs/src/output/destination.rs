//! Sends an attempt's output either to the queue as it is written, or to the collator as a whole.

use std::sync::Arc;

use piecework_batch_api::{
    history::{Attempt, AttemptEntry, ContainerRole},
    items::{Parameters, batch::Progress},
    launcher::LogChecksum,
};
use piecework_client::untyped::ApiClient;
use tokio::sync::{Semaphore, mpsc, watch};

use super::{
    collator::{AttemptOutput, Ending},
    line_writer::{LineWriter, LogItem, OutputQueue},
    log_reader::{LogReader, LogSink, LogSource},
    prefix::PrefixStyle,
    spool::{Spool, SpooledOutput},
};
use crate::history::HistoryClient;

/// What a Pod's readers need from its status. Its channel closes when no update can follow.
#[derive(Clone, Default)]
pub struct PodState {
    /// Empty unless the Pod runs a batch.
    pub progress: Progress,
    pub ending: Ending,
    pub log_checksum: Option<LogChecksum>,
}

/// The way to a collator, which finishes when all clones are dropped.
#[derive(Clone)]
pub struct CollatorHandle {
    pub attempts: mpsc::Sender<AttemptOutput>,
    pub spool: Arc<Spool>,
    /// Whether the Job repeats failed items.
    pub has_retries: bool,
}

/// Where the output of a Job goes.
pub struct Destination {
    pub queue: OutputQueue,
    pub style: PrefixStyle,
    pub parameters: Arc<Parameters>,
    pub uses_batches: bool,
    /// Unset if output is printed as it is written.
    pub collator: Option<CollatorHandle>,
}

impl Destination {
    /// Returns the collator if the output of `attempt` goes there.
    pub fn find_collator(&self, attempt: &Attempt) -> Option<&CollatorHandle> {
        self.collator.as_ref().filter(|_| attempt.container_role == ContainerRole::Main)
    }

    /// Copies the archived output of one item.
    pub async fn replay(&self, history: &HistoryClient, source: &LogSource, entry: &AttemptEntry) {
        if let Some(collator) = self.find_collator(&entry.attempt) {
            return collator
                .send(self.spool_archived(collator, history, source, entry).await)
                .await;
        }
        let prefix = self.style.format_item(&entry.attempt, &self.parameters);
        let mut lines = LineWriter::new(self.queue.clone(), prefix);
        let reader = LogReader::new(source, LogSink::Lines(&mut lines));
        let problem = reader.replay(history, entry).await;
        self.finish_lines(lines, problem).await;
    }

    /// Reads the archived output of one item for `collator`, without sending it.
    async fn spool_archived(
        &self,
        collator: &CollatorHandle,
        history: &HistoryClient,
        source: &LogSource,
        entry: &AttemptEntry,
    ) -> AttemptOutput {
        let attempt = &entry.attempt;
        let prefix = self.style.format_item(attempt, &self.parameters);
        let mut whole = collator.start_output(attempt, prefix);
        let sink = LogSink::Spool(&mut whole.output, &self.queue);
        whole.problem = LogReader::new(source, sink).replay(history, entry).await;
        whole.output.finish().await;
        whole.ending = Ending::from_archived(attempt);
        self.queue.report_activity();
        whole
    }

    /// Copies a container's log, holding one of `permits` while it is open. `is_previous` is set if
    /// the container has since been restarted.
    pub async fn follow(
        &self,
        client: &ApiClient,
        permits: &Semaphore,
        source: &LogSource,
        is_previous: bool,
        mut pod: watch::Receiver<PodState>,
    ) {
        let attempt = &source.attempt;
        let permit = permits.acquire().await.expect("the semaphore is never closed");
        let prefix = if self.uses_batches {
            self.style.format(attempt, None)
        } else {
            self.style.format_item(attempt, &self.parameters)
        };
        let Some(collator) = self.find_collator(attempt) else {
            let mut lines = LineWriter::new(self.queue.clone(), prefix);
            let reader = LogReader::new(source, LogSink::Lines(&mut lines));
            let problem = Box::pin(reader.follow(client, is_previous, permit, &mut pod)).await;
            return self.finish_lines(lines, problem).await;
        };
        let mut whole = collator.start_output(attempt, prefix);
        let reader = LogReader::new(source, LogSink::Spool(&mut whole.output, &self.queue));
        whole.problem = Box::pin(reader.follow(client, is_previous, permit, &mut pod)).await;
        whole.output.finish().await;
        while pod.changed().await.is_ok() {}
        let PodState { progress, ending, .. } = pod.borrow().clone();
        if !source.batch.is_empty() {
            return collator.send_batch(attempt, whole, &progress).await;
        }
        whole.ending = ending;
        if matches!(ending, Ending::Unconfirmed | Ending::Interrupted) {
            let history = HistoryClient::new(client);
            let id = attempt.id();
            if let Ok(entry) = history.get_attempt(&source.record, &id).await {
                whole.ending = Ending::from_archived(&entry.attempt);
            }
        }
        collator.send(whole).await;
    }

    async fn finish_lines(&self, mut lines: LineWriter, problem: Option<String>) {
        lines.finish().await;
        if let Some(problem) = problem {
            self.queue.send(LogItem::Incomplete(problem)).await;
        }
    }
}

impl CollatorHandle {
    /// Creates the empty output of an attempt whose ending is not known yet.
    pub fn start_output(&self, attempt: &Attempt, prefix: String) -> AttemptOutput {
        AttemptOutput {
            index: attempt.index.unwrap_or(0),
            created_at: attempt.created_at,
            ending: Ending::Interrupted,
            prefix,
            output: SpooledOutput::new(self.spool.clone()),
            problem: None,
        }
    }

    /// Passes a finished output to the collator.
    pub async fn send(&self, output: AttemptOutput) {
        // The collator is dropped together with the reader tasks.
        let _ = self.attempts.send(output).await;
    }

    /// Without a history, a batch's log is read as a whole, and one item stands for all of it.
    async fn send_batch(&self, container: &Attempt, mut log: AttemptOutput, progress: &Progress) {
        let Progress { succeeded, failed, running, .. } = progress;
        if !succeeded.is_empty() && (running.is_some() || (self.has_retries && !failed.is_empty()))
        {
            log.problem = Some(format!(
                "the output of pod/{} includes attempts that were not their item's last; use a \
                 server that keeps history, or remove --batch",
                container.pod
            ));
        }
        let mut items = Vec::from_iter(succeeded.iter().map(|index| (index, Ending::Succeeded)));
        items.extend(failed.iter().map(|index| (index, Ending::Failed)));
        if items.is_empty() {
            return self.send(log).await;
        }
        for (index, ending) in items {
            self.send(AttemptOutput { index, ending, ..log }).await;
            log = self.start_output(container, String::new());
        }
    }
}
