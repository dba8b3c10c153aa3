//! Prints each item's log as one unit, once it is known to be that of the last attempt. This is for
//! commands without records, as on Kubernetes.
//!
//! Attempts and the Job's status arrive in any order. A success is final at once, and a failure
//! when the status agrees and all retries have arrived. Other cases are decided when the run ends.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_api::pod::{condition, phase};
use piecework_batch_api::{
    history::Attempt,
    items::{ItemIndexes, Position},
};
use piecework_logs::Stream;
use tokio::sync::{mpsc, watch};

use super::{
    line_writer::{LineWriter, LogItem, OutputQueue},
    spool::SpooledOutput,
};
use crate::{access::job_spec, status::find_main_state};

/// How an attempt ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Ending {
    Succeeded,
    /// It used one of the item's tries.
    Failed,
    /// It exited with 0 while it was being stopped. The Job's status tells whether that counts.
    Unconfirmed,
    /// It was stopped, or its end is unknown.
    #[default]
    Interrupted,
}

impl Ending {
    /// Classifies a Pod that runs one item.
    pub fn from_pod(pod: &Pod) -> Self {
        let is_stopped = pod.metadata.deletion_timestamp.is_some()
            || condition(pod, "DisruptionTarget").is_some_and(|found| found.status == "True");
        let exit = find_main_state(pod).and_then(|state| state.terminated.as_ref());
        match (phase(pod), is_stopped) {
            ("Succeeded", false) => Self::Succeeded,
            ("Failed", false) => Self::Failed,
            _ if exit.is_some_and(|exit| exit.exit_code == 0) => Self::Unconfirmed,
            _ => Self::Interrupted,
        }
    }

    /// Classifies an attempt from the history.
    pub fn from_archived(attempt: &Attempt) -> Self {
        match attempt.exit_code {
            _ if attempt.has_succeeded() => Self::Succeeded,
            _ if attempt.failed => Self::Failed,
            Some(0) => Self::Unconfirmed,
            _ => Self::Interrupted,
        }
    }
}

/// The output of an attempt that has ended.
pub struct AttemptOutput {
    pub index: u32,
    /// When its Pod was created.
    pub created_at: Timestamp,
    pub ending: Ending,
    pub prefix: String,
    pub output: SpooledOutput,
    /// Why the output is not whole.
    pub problem: Option<String>,
}

/// Chooses and orders the outputs of one Indexed Job.
pub struct Collator {
    queue: OutputQueue,
    keep_order: bool,
    items: ItemIndexes,
    retries: i32,
    failed: ItemIndexes,
    /// The latest attempt and the number of failures of each item that may have a later attempt.
    undecided: BTreeMap<u32, (AttemptOutput, i32)>,
    /// By position, whether an item's last attempt has been chosen.
    decided: Vec<bool>,
    /// Last attempts that wait for earlier items.
    waiting: BTreeMap<u32, AttemptOutput>,
    printed: i32,
    incomplete: Vec<u32>,
}

impl Collator {
    /// Creates a collator that prints items as they finish, or with `keep_order` by index.
    pub fn new(job: &Job, queue: OutputQueue, keep_order: bool) -> Self {
        Self {
            queue,
            keep_order,
            items: ItemIndexes::from_job(job).unwrap_or_default(),
            retries: job_spec(job).backoff_limit_per_index.unwrap_or(0),
            failed: ItemIndexes::default(),
            undecided: BTreeMap::new(),
            decided: Vec::new(),
            waiting: BTreeMap::new(),
            printed: 0,
            incomplete: Vec::new(),
        }
    }

    /// Prints until `attempts` closes. Returns the items whose output is missing or not whole.
    pub async fn run(
        mut self,
        mut attempts: mpsc::Receiver<AttemptOutput>,
        mut job: watch::Receiver<Job>,
    ) -> Vec<u32> {
        loop {
            tokio::select! {
                biased;
                Ok(()) = job.changed() => {
                    self.failed = ItemIndexes::failed(&job.borrow_and_update());
                    let indexes = Vec::from_iter(self.undecided.keys().copied());
                    for index in indexes {
                        self.accept_if_last(index).await;
                    }
                }
                attempt = attempts.recv() => match attempt {
                    Some(attempt) => self.add(attempt).await,
                    None => break,
                },
            }
        }
        self.failed = ItemIndexes::failed(&job.borrow());
        let completed = ItemIndexes::completed(&job.borrow());
        while let Some((index, (attempt, _))) = self.undecided.pop_first() {
            let is_confirmed = attempt.ending == Ending::Unconfirmed && completed.contains(index);
            if is_confirmed || self.failed.contains(index) {
                self.accept(attempt).await;
            } else {
                self.discard(attempt).await;
            }
        }
        while let Some((_, attempt)) = self.waiting.pop_first() {
            self.print(attempt).await;
        }
        let mut missing = std::mem::take(&mut self.incomplete);
        missing.extend(completed.iter().filter(|index| !self.is_decided(*index)));
        missing
    }

    fn is_decided(&self, index: u32) -> bool {
        self.items.position(index).is_none_or(|at| self.decided.get(at.0 as usize) == Some(&true))
    }

    async fn add(&mut self, mut attempt: AttemptOutput) {
        let index = attempt.index;
        if self.is_decided(index) {
            return self.discard(attempt).await;
        }
        let mut failures = i32::from(attempt.ending == Ending::Failed);
        if let Some((mut other, earlier_failures)) = self.undecided.remove(&index) {
            if attempt.ending != Ending::Succeeded && other.created_at > attempt.created_at {
                std::mem::swap(&mut attempt, &mut other);
            }
            failures += earlier_failures;
            self.discard(other).await;
        }
        self.undecided.insert(index, (attempt, failures));
        self.accept_if_last(index).await;
    }

    async fn accept_if_last(&mut self, index: u32) {
        let is_last = self.undecided.get(&index).is_some_and(|(attempt, failures)| {
            attempt.ending == Ending::Succeeded
                || (*failures > self.retries && self.failed.contains(index))
        });
        if is_last && let Some((attempt, _)) = self.undecided.remove(&index) {
            self.accept(attempt).await;
        }
    }

    async fn accept(&mut self, attempt: AttemptOutput) {
        if let Some(Position(position)) = self.items.position(attempt.index) {
            self.decided.resize(self.decided.len().max(position as usize + 1), false);
            self.decided[position as usize] = true;
        }
        if !self.keep_order {
            return self.print(attempt).await;
        }
        self.waiting.insert(attempt.index, attempt);
        while let Some(next) = self.items.nth(Position(self.printed))
            && let Some(attempt) = self.waiting.remove(&next)
        {
            self.print(attempt).await;
        }
    }

    async fn print(&mut self, mut attempt: AttemptOutput) {
        self.printed += 1;
        self.copy(&mut attempt, Stream::Stdout).await;
        self.copy(&mut attempt, Stream::Stderr).await;
        if let Some(problem) = attempt.problem.or(attempt.output.describe_error()) {
            self.incomplete.push(attempt.index);
            self.queue.send(LogItem::Incomplete(problem)).await;
        }
    }

    /// Prints only stderr, which tells why the item had to run again.
    async fn discard(&self, mut attempt: AttemptOutput) {
        // Reading frees the disk space.
        while attempt.output.read(Stream::Stdout).await.is_some() {
            self.queue.report_activity();
        }
        self.copy(&mut attempt, Stream::Stderr).await;
    }

    async fn copy(&self, attempt: &mut AttemptOutput, stream: Stream) {
        let mut lines = LineWriter::alone(self.queue.clone(), attempt.prefix.clone());
        while let Some(bytes) = attempt.output.read(stream).await {
            lines.write(stream, &bytes).await;
        }
        lines.finish().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::{Ending::*, *};
    use crate::output::spool::Spool;

    /// Collates attempts, given as index, creation time and ending, of a Job whose status is ahead
    /// of them: items 0 and 1 have succeeded, and 2 has failed. Returns stdout and missing items.
    async fn collate(keep_order: bool, attempts: &[(u32, i64, Ending)]) -> (String, Vec<u32>) {
        let job: Job = crate::requests::decode(&json!({
            "spec": {
                "completionMode": "Indexed",
                "completions": 4,
                "backoffLimitPerIndex": 1,
                "template": {},
            },
            "status": {"completedIndexes": "0,1", "failedIndexes": "2"},
        }))
        .unwrap();
        let ((queue, mut printed), (sender, receiver)) = (mpsc::channel(99), mpsc::channel(99));
        for &(index, second, ending) in attempts {
            let mut output = SpooledOutput::new(Arc::new(Spool::new(0)));
            output.write(Stream::Stdout, format!("{index}@{second} ").as_bytes()).await;
            let created_at = Timestamp::from_second(second).unwrap();
            let prefix = String::new();
            let attempt =
                AttemptOutput { index, created_at, ending, prefix, output, problem: None };
            assert!(sender.try_send(attempt).is_ok());
        }
        drop(sender);
        let collator = Collator::new(&job, OutputQueue::new(queue, [false; 2], false), keep_order);
        let (status, updates) = watch::channel(Job::default());
        status.send_replace(job);
        let missing = collator.run(receiver, updates).await;
        let mut stdout = Vec::new();
        while let Ok(item) = printed.try_recv() {
            if let LogItem::Output(Stream::Stdout, bytes) = item {
                stdout.extend(bytes);
            }
        }
        (String::from_utf8(stdout).unwrap(), missing)
    }

    #[tokio::test]
    async fn prints_only_the_last_attempt_whatever_the_order_of_arrival() {
        let attempts = [
            (2, 2, Failed),
            (2, 1, Failed),
            (1, 1, Unconfirmed),
            (1, 2, Succeeded),
            (0, 2, Succeeded),
            (0, 1, Failed),
            (3, 1, Unconfirmed),
        ];
        assert_eq!(collate(false, &attempts).await, ("2@2 1@2 0@2 ".to_owned(), vec![]));
        assert_eq!(collate(true, &attempts).await, ("0@2 1@2 2@2 ".to_owned(), vec![]));
    }

    #[tokio::test]
    async fn names_a_completed_item_whose_success_never_arrived() {
        let attempts = [(0, 1, Interrupted), (1, 1, Unconfirmed)];
        assert_eq!(collate(true, &attempts).await, ("1@1 ".to_owned(), vec![0]));
    }
}
