//! The source of a Job that has a history, on a piecework server or in a bucket.
//!
//! The history has every finished item of a command. A manifest's Pods do not wait for it, so for
//! those the Pods supply whatever it lacks (ADR 0044).

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use kube::ResourceExt;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, JobRecord, NODE_LOST_REASON},
    items::{ItemChanges, ItemIndexes, ItemOutcome, ItemRow, waits_for_records},
};
use piecework_client::untyped::Failure;
use tokio::time::{Instant, sleep_until};

use super::{
    chunk::{ChunkStream, Offset},
    interface::{Changes, OutputRequest, Source},
    pods::PodSource,
    stored_output,
};
use crate::{
    history::{HistoryClient, identify_record},
    limits::{MAX_UNPACED_ROWS, RECORD_POLL_PERIOD},
    object::access::{main_container, pod_spec},
    suggestion::suggest_for,
};

pub(super) struct RecordSource {
    history: HistoryClient,
    record: JobRecord,
    pods: Arc<PodSource>,
    /// Whether an item is done only once the history has it.
    has_every_attempt: bool,
}

impl RecordSource {
    pub fn new(history: HistoryClient, pods: Arc<PodSource>) -> Self {
        let record = identify_record(&pods.node.namespace, &pods.job.uid().unwrap_or_default());
        Self { history, record, has_every_attempt: waits_for_records(&pods.job), pods }
    }

    /// Sends a request to the history, and waits through an outage. Returns `None` if the server
    /// responds that the history has failed, and the Pods can take its place.
    async fn request<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        send: impl Fn() -> F,
    ) -> Result<Option<T>, Failure> {
        let name = self.pods.job.name_any();
        let send_once = || async {
            match send().await {
                Err(failure) if !self.has_every_attempt && failure.code() >= 403 => {
                    self.pods.reconnect.client.warn_once(&format!(
                        "no history of job/{name} is available, so only its existing Pods are \
                         shown: {failure}"
                    ));
                    Ok(None)
                }
                response => response.map(Some),
            }
        };
        self.pods.reconnect.retry(send_once).await.map_err(|failure| {
            let hint = match failure.code() {
                0 | 401 => return failure,
                404 => format!(
                    "; try `{}`",
                    suggest_for(&self.pods.reconnect.client, &self.pods.job, &["rerun", &name])
                ),
                _ => String::new(),
            };
            Failure::Incomplete(format!("cannot read the records of job/{name}: {failure}{hint}"))
        })
    }

    /// Returns the rows of the history, with the attempts that only the Pods have.
    async fn merge_rows(&self, indexes: &[u32]) -> Result<Vec<ItemRow>, Failure> {
        // Pods come first, because an attempt is recorded before its Pod is removed.
        let from_pods = match self.has_every_attempt {
            true => Ok(Vec::new()),
            false => self.pods.list_rows(indexes).await,
        };
        let list = || self.history.list_items(&self.record, indexes);
        let Some(mut rows) = self.request(list).await? else { return from_pods };
        let from_pods = match from_pods {
            // Some users may read only the history.
            Err(failure) if failure.code() == 403 => Vec::new(),
            rows => rows?,
        };
        for (row, from_pods) in rows.iter_mut().zip(from_pods) {
            let recorded = BTreeSet::from_iter(row.attempts.iter().map(|entry| entry.attempt.id()));
            let unrecorded =
                from_pods.attempts.into_iter().filter(|AttemptEntry { attempt, .. }| {
                    attempt.exit_code.is_some() && !recorded.contains(&attempt.id())
                });
            self.pods.complete_row(row, unrecorded);
        }
        Ok(rows)
    }

    /// Returns whether a runner writes the attempt's output to a journal.
    fn has_journal(&self, attempt: &Attempt) -> bool {
        let main = main_container(&self.pods.job);
        self.has_every_attempt
            && !self.reads_kubelets()
            && attempt.container == main.name
            && main.tty != Some(true)
            && pod_spec(&self.pods.job).restart_policy.as_deref() == Some("Never")
    }

    async fn open_on_node(&self, request: &OutputRequest) -> Result<ChunkStream, Failure> {
        match self.has_journal(&request.entry.attempt) {
            true => self.pods.node.open_journal(request).await,
            false => self.pods.node.open_log(request).await,
        }
    }

    /// Returns an attempt that was found in a Pod, if the history has it by now.
    async fn find_recorded(&self, attempt: &Attempt) -> Option<AttemptEntry> {
        let rows =
            self.history.list_items(&self.record, &[attempt.index.unwrap_or(0)]).await.ok()?;
        rows.into_iter().flat_map(|row| row.attempts).find(|one| one.attempt.id() == attempt.id())
    }
}

#[async_trait]
impl Source for RecordSource {
    async fn list_rows(&self, indexes: &[u32]) -> Result<Vec<ItemRow>, Failure> {
        let rows = self.merge_rows(indexes).await?;
        // The Pod of such an item can have ended after the Pods were listed.
        let lacks_failure =
            rows.iter().any(|row| row.outcome == ItemOutcome::Failed && row.attempts.is_empty());
        if lacks_failure && !self.has_every_attempt && self.pods.refresh().await.is_ok() {
            return self.merge_rows(indexes).await;
        }
        Ok(rows)
    }

    fn watch_rows(self: Arc<Self>, with_running: bool) -> Changes {
        let watch = RowWatch {
            pods: match with_running {
                true => self.pods.clone().watch_running(),
                false => stream::pending().boxed(),
            },
            running: Vec::new(),
            cursor: String::new(),
            next_read: Instant::now(),
            unseen_rows: ItemIndexes::from_job(&self.pods.job).map_or(1, |all| all.len() as usize),
            source: self,
        };
        let responses = stream::unfold(Some(watch), |watch| async move {
            let mut watch = watch?;
            let Some(result) = watch.next().await.transpose() else {
                return Some((watch.source.pods.clone().watch_rows(true), None));
            };
            let continues = result.as_ref().is_ok_and(|last| !last.has_ended || last.has_more);
            Some((stream::iter([result]).boxed(), continues.then_some(watch)))
        });
        responses.flatten().boxed()
    }

    async fn open_output(&self, request: &OutputRequest) -> Result<ChunkStream, Failure> {
        let attempt = &request.entry.attempt;
        if request.is_running || attempt.is_from_pod {
            return match self.open_on_node(request).await {
                Err(failure) if failure.is_not_found() && !request.follows => {
                    let entry = self.find_recorded(attempt).await.ok_or(failure)?;
                    let request = OutputRequest { entry, ..request.clone() };
                    stored_output::open(&self.history, &self.record, &self.pods.reconnect, &request)
                }
                response => response,
            };
        }
        // If a command's record lacks the output, only a reader that has followed it can get more.
        let may_be_on_node = !attempt.output.is_stored()
            && attempt.reason != NODE_LOST_REASON
            && (!self.has_every_attempt || request.offset != Offset::default());
        if may_be_on_node {
            // An offset in a kubelet's log means nothing in the stored output.
            let can_switch = !self.reads_kubelets() || request.offset == Offset::default();
            match self.open_on_node(request).await {
                Err(failure) if failure.code() != 0 && can_switch => {}
                response => return response,
            }
        }
        stored_output::open(&self.history, &self.record, &self.pods.reconnect, request)
    }

    fn stores_output(&self) -> bool {
        true
    }

    fn reads_kubelets(&self) -> bool {
        self.pods.node.are_kubelets
    }
}

/// A watch is a series of requests, each of which can be repeated.
struct RowWatch {
    source: Arc<RecordSource>,
    pods: BoxStream<'static, Vec<Attempt>>,
    /// Running attempts that have not been passed on yet.
    running: Vec<Attempt>,
    cursor: String,
    next_read: Instant,
    /// How many more rows must arrive before all items can have finished.
    unseen_rows: usize,
}

impl RowWatch {
    /// Returns `None` if the Pods have to take the history's place.
    async fn next(&mut self) -> Result<Option<ItemChanges>, Failure> {
        let source = &self.source;
        let response = loop {
            // The items before a running one must be printed first, so those are read at once.
            let may_wait = self.running.is_empty() && !self.cursor.is_empty();
            let (cursor, next_read) = (&self.cursor, self.next_read);
            let read = async move {
                if may_wait && next_read > Instant::now() {
                    sleep_until(next_read).await;
                }
                source
                    .request(|| source.history.watch_items(&source.record, cursor, may_wait))
                    .await
            };
            tokio::select! {
                biased;
                Some(attempts) = self.pods.next(), if may_wait => self.running = attempts,
                response = read => break response?,
            }
        };
        let Some(mut changes) = response else { return Ok(None) };
        self.cursor = std::mem::take(&mut changes.cursor);
        self.unseen_rows = self.unseen_rows.saturating_sub(changes.items.len());
        if !changes.has_more {
            changes.running = std::mem::take(&mut self.running);
            // A pause lets one request cover many items, but it must not delay the end.
            if self.unseen_rows > MAX_UNPACED_ROWS {
                self.next_read = Instant::now() + RECORD_POLL_PERIOD;
            }
            if changes.has_ended && !source.has_every_attempt {
                source.pods.refresh().await?;
                // Some users may read only the history.
                let in_pods = match source.pods.list_finished_items().await {
                    Err(failure) if failure.code() == 403 => ItemIndexes::default(),
                    indexes => indexes?,
                };
                let decided = ItemIndexes::parse(&changes.decided).unwrap_or_default();
                changes.decided =
                    ItemIndexes::from_iter(decided.iter().chain(in_pods.iter())).to_string();
            }
        }
        Ok(Some(changes))
    }
}
