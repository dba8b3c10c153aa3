//! The one interface through which every command reads the results of a Job (ADR 0074).
//!
//! A [`JobSource`] lists and watches the rows of a Job's items, and reads the output of their
//! attempts. Behind it is one of three sources:
//!
//! | Source | Rows | Output of a finished attempt |
//! |---|---|---|
//! | A piecework server | Its history | Its history |
//! | A bucket, on Kubernetes | The records that the Pods write | The bucket |
//! | Any other Job on Kubernetes | The status of the Job and its Pods | The kubelet's log |
//!
//! The output of a running attempt always comes from its node.

mod chunk;
mod delivery;
mod input_lookup;
mod interface;
mod node_log;
mod pod_attempts;
mod pods;
mod reconnect;
mod records;
mod stored_output;
#[cfg(test)]
pub(crate) mod tests;
mod text;

use std::{future::pending, sync::Arc};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, JobRecord},
    items::{ItemIndexes, ItemRow, ItemRules, Parameters},
    transfer::find_bucket,
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_explain::text::neutralize;
use tokio::sync::oneshot;

pub use self::{
    chunk::{Chunk, Gap, Output},
    delivery::Stage,
    interface::{Changes, ReadOptions},
    reconnect::Patience,
    text::{count_lines, skip_lines},
};
pub(crate) use self::{input_lookup::InputLookup, reconnect::Reconnect};
use self::{interface::Source, pods::PodSource, records::RecordSource};
use crate::{
    history::{
        AttemptFilter, HistoryClient, ReaderLease, content::BUCKET_VARIABLE, identify_record,
    },
    object::fields::uses_batches,
};

/// Reads the items of one Job. Cheap to clone.
#[derive(Clone)]
pub struct JobSource {
    /// The Job as it was when the source was opened.
    pub job: Arc<Job>,
    pub rules: Arc<ItemRules>,
    /// Decodes the inputs of its attempts.
    pub parameters: Arc<Parameters>,
    source: Arc<dyn Source>,
    pods: Arc<PodSource>,
    history: Option<HistoryClient>,
    reconnect: Arc<Reconnect>,
}

impl JobSource {
    /// Chooses the source of `job`. `history` is what [`HistoryClient::discover`] has returned, and
    /// `is_active` is unset once the Job has finished or was deleted.
    ///
    /// # Errors
    ///
    /// Fails if the Job's items can only be read from a history, and `history` does not have it.
    pub async fn open(
        client: &ApiClient,
        history: Option<&HistoryClient>,
        job: &Job,
        is_active: bool,
        patience: Patience,
    ) -> Result<Self, Failure> {
        ensure_readable(history, job)?;
        let history = history.filter(|history| history.covers(job)).cloned();
        let reconnect = Arc::new(Reconnect::new(client, patience));
        let is_kubernetes = !reconnect.retry(|| client.is_piecework()).await?;
        let pods = Arc::new(PodSource::new(reconnect.clone(), job, is_active, is_kubernetes));
        let source: Arc<dyn Source> = match history.clone() {
            Some(history) => Arc::new(RecordSource::new(history, pods.clone())),
            None => pods.clone(),
        };
        Ok(Self {
            job: pods.job.clone(),
            rules: Arc::new(ItemRules::new(job.clone(), is_active)),
            parameters: Arc::new(Parameters::from_job(job)),
            source,
            pods,
            history,
            reconnect,
        })
    }

    /// Returns the rows of the first of `indexes`, in ascending order: as many as fit into a page.
    pub async fn list_rows(&self, indexes: &[u32]) -> Result<Vec<ItemRow>, Failure> {
        self.source.list_rows(indexes).await
    }

    /// Streams the rows that have attempts, and then each change until the Job has ended. A row can
    /// be repeated. With `with_running`, the changes also name the attempts that are running.
    pub fn watch_rows(&self, with_running: bool) -> Changes {
        self.source.clone().watch_rows(with_running)
    }

    /// Returns the attempts that are running. Call it before listing rows, so that an attempt that
    /// finishes in between is not missed.
    pub async fn list_running(&self) -> Result<Vec<Attempt>, Failure> {
        match self.pods.list_running().await {
            // Some users may read only the history.
            Err(failure) if failure.code() == 403 && self.history.is_some() => Ok(Vec::new()),
            running => running,
        }
    }

    /// Returns a set that includes every item with a failed attempt. It spares a reader of failures
    /// the rows of a large Job's other items.
    pub async fn find_failed_items(&self) -> ItemIndexes {
        let all = self.rules.indexes.clone();
        let Some(history) = self.history.as_ref().filter(|_| ItemRules::succeeds_once(&self.job))
        else {
            return all;
        };
        let filter = AttemptFilter { failed: true, ..AttemptFilter::default() };
        let failures = history.list_attempts(&self.identify_record(), &filter);
        let indexes = failures.map_ok(|entry| entry.attempt.index.unwrap_or(0));
        match indexes.try_collect::<Vec<_>>().await {
            Ok(indexes) => ItemIndexes::failed(&self.job).iter().chain(indexes).collect(),
            // Listing the rows waits for an outage, and reports any other failure.
            Err(_) => all,
        }
    }

    /// Reads the output of an attempt. Each byte comes once, however often the connection is lost.
    /// A [`Gap`] marks whatever cannot be delivered, or differs from the attempt's checksum. After
    /// [`Gap::Rotated`], bytes can repeat, because the log's offsets have changed.
    pub fn read_output(&self, entry: AttemptEntry, stage: Stage, options: ReadOptions) -> Output {
        let read = |entry, stage| {
            delivery::start(self.source.clone(), self.reconnect.clone(), entry, stage, options)
        };
        if !options.merges_streams {
            return read(entry, stage);
        }
        let is_followed = matches!(stage, Stage::Followed(_));
        let Some(tail) = options.tail_lines else {
            return text::merge_streams(read(entry, stage), is_followed);
        };
        // Reading twice needs no memory for the lines.
        let snapshot =
            if matches!(stage, Stage::Finished) { Stage::Finished } else { Stage::Running };
        let so_far = text::merge_streams(read(entry.clone(), snapshot), false);
        let all = text::merge_streams(read(entry, stage), is_followed);
        let last_lines = async move {
            text::skip_lines(all, text::count_lines(so_far).await.saturating_sub(tail))
        };
        stream::once(last_lines).flatten().boxed()
    }

    /// Follows a running attempt to its end, for a caller that does not watch the rows itself.
    pub fn follow_output(&self, attempt: Attempt, options: ReadOptions) -> Output {
        let (sender, row) = oneshot::channel();
        let id = attempt.id();
        let mut watch = self.watch_rows(false);
        let find_row = async move {
            while let Ok(Some(changes)) = watch.try_next().await {
                let mut entries = changes.items.into_iter().flat_map(|row| row.attempts);
                if let Some(entry) = entries.find(|entry| entry.attempt.id() == id) {
                    return drop(sender.send(entry));
                }
            }
        };
        let output = self.read_output(attempt.into(), Stage::Followed(row), options);
        output.take_until(find_row.then(|()| pending::<()>())).boxed()
    }

    /// Returns whether output outlasts its Pod. If not, a reader has to fetch it at once.
    pub fn stores_output(&self) -> bool {
        self.source.stores_output()
    }

    /// Returns whether the output of a running attempt is only a kubelet's copy of the exact output
    /// that will be stored.
    pub fn has_inexact_live_output(&self) -> bool {
        self.source.stores_output() && self.source.reads_kubelets()
    }

    /// Keeps the results from expiring while they are read, if the source can.
    pub async fn acquire_lease(&self) -> Option<ReaderLease> {
        self.history.as_ref()?.acquire_lease(&self.identify_record()).await
    }

    fn identify_record(&self) -> JobRecord {
        identify_record(
            &self.job.namespace().unwrap_or_default(),
            &self.job.uid().unwrap_or_default(),
        )
    }
}

/// Checks that the items of `job` can be read with `history`, or else from its Pods.
///
/// # Errors
///
/// Fails if its records are in a bucket that this process does not read, because its Pods would
/// give weaker results. Also fails if it runs batches on a server without a history.
pub fn ensure_readable(history: Option<&HistoryClient>, job: &Job) -> Result<(), Failure> {
    let name = job.name_any();
    let problem = match find_bucket(job) {
        _ if history.is_some_and(|history| history.covers(job)) => return Ok(()),
        Some(url) => format!(
            "the results of job/{name} are in a bucket; set {BUCKET_VARIABLE}={url} and its AWS_* \
             variables"
        ),
        None if uses_batches(job) => format!(
            "job/{name} runs batches, whose items only a history tells apart, and this server keeps \
             none; use `piecework submit`, and read the logs of its Pods with kubectl"
        ),
        None => return Ok(()),
    };
    Err(Failure::usage(neutralize(&problem)))
}
