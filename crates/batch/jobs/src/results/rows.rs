//! Reads the rows of one Job: from the server for a command, and otherwise through an adapter that
//! joins the history, if there is one, with the Job's Pods.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream, Peekable},
};
use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::phase;
use piecework_batch_api::{
    attempts::{AttemptPhase, PodAttempt, PodItems, derive_attempts},
    history::{AttemptEntry, JobOutcome, OutputState},
    items::{ItemIndexes, ItemRow, ItemRules},
};
use piecework_client::untyped::{
    ApiClient, Failure, JSON, append_query, paging::list_pages, watcher::list,
};
use serde_json::Value;

use crate::{
    build::transfer,
    fields::{owns, uses_batches},
    history::{AttemptFilter, HistoryClient},
    output::{
        sources::JobSources,
        stream::{OutputStream, ReadOptions, open_archived, open_live},
    },
    requests::decode,
    status::is_false_success,
    sweep::{ExecutionReader, Share, ShareRows},
};

/// A position in the items of one Job.
pub(super) struct RowCursor {
    pub sources: JobSources,
    pub rules: ItemRules,
    pub rows: ShareRows,
    /// Set unless the server has the rows.
    pub adapter: Option<PodAdapter>,
}

impl RowCursor {
    pub async fn open(reader: &ExecutionReader, share: Share) -> Result<Self, Failure> {
        let sources = reader.locate_output(&share.execution).await?;
        let adapter = match sources.has_records() {
            true => None,
            false => Some(PodAdapter::open(&reader.client, &sources).await?),
        };
        let rules =
            ItemRules::new(sources.job.clone(), share.execution.outcome == JobOutcome::Active);
        Ok(Self { sources, rules, rows: ShareRows::new(share), adapter })
    }

    /// Returns the row of one of the share's items. `index` must increase from call to call.
    pub async fn read_row(&mut self, client: &ApiClient, index: u32) -> Result<ItemRow, Failure> {
        match &mut self.adapter {
            // Only the items of a Job with records can move.
            Some(adapter) => Ok(self.rules.build_row(index, adapter.read_item(Some(index)).await?)),
            None => self.rows.read(&HistoryClient::new(client), index).await,
        }
    }

    /// Opens the output of an attempt from one of the rows.
    pub async fn open_output(
        &self,
        client: &ApiClient,
        entry: &AttemptEntry,
    ) -> Result<OutputStream, Failure> {
        let options =
            ReadOptions { separate_streams: true, retain_rotated: true, ..ReadOptions::default() };
        let attempt = &entry.attempt;
        let is_only_in_log =
            !matches!(attempt.output, OutputState::Complete | OutputState::Truncated)
                && self
                    .adapter
                    .as_ref()
                    .is_some_and(|adapter| adapter.logs.contains(&attempt.id()));
        match &self.sources.archive {
            Some((history, record)) if !is_only_in_log => {
                open_archived(history, record, entry, options).await
            }
            _ => open_live(client, &self.sources.namespace, attempt, false, options).await,
        }
    }
}

/// Finds the attempts of a manifest, or of a Job on a server without records.
pub(super) struct PodAdapter {
    archived: Peekable<BoxStream<'static, Result<AttemptEntry, Failure>>>,
    /// The finished attempts of existing Pods, by index.
    live: BTreeMap<Option<u32>, Vec<PodAttempt>>,
    /// The IDs of those that are the current attempts of their containers.
    logs: BTreeSet<String>,
}

impl PodAdapter {
    async fn open(client: &ApiClient, sources: &JobSources) -> Result<Self, Failure> {
        // Pods come first, because an attempt is archived before its Pod is removed.
        let live = match list_live(client, sources).await {
            Err(failure) if failure.code() == 403 && sources.archive.is_some() => BTreeMap::new(),
            live => live?,
        };
        let filter = AttemptFilter::default();
        let archived = match (&sources.archive, ItemIndexes::from_job(&sources.job)) {
            (Some((history, record)), Some(_)) => history.list_outputs(record, &filter),
            // These are all held at once, so they must not include output.
            (Some((history, record)), None) => history.list_attempts(record, &filter),
            (None, _) => stream::empty().boxed(),
        };
        let current = live.values().flatten().filter(|live| !live.is_previous);
        let logs = current.map(|live| live.attempt.id()).collect();
        Ok(Self { archived: archived.peekable(), live, logs })
    }

    /// Returns the attempts of all containers of an item. `index` must increase from call to call.
    pub async fn read_item(&mut self, index: Option<u32>) -> Result<Vec<AttemptEntry>, Failure> {
        let mut entries = BTreeMap::new();
        let is_due = |next: &Result<AttemptEntry, Failure>| {
            !next.as_ref().is_ok_and(|entry| entry.attempt.index > index)
        };
        while let Some(entry) = Pin::new(&mut self.archived).next_if(is_due).await.transpose()? {
            if entry.attempt.index == index {
                entries.insert(entry.attempt.id(), entry);
            }
        }
        for PodAttempt { mut attempt, .. } in self.live.remove(&index).unwrap_or_default() {
            attempt.output = OutputState::Unreported;
            entries.entry(attempt.id()).or_insert(AttemptEntry { attempt, inline_output: None });
        }
        Ok(entries.into_values().collect())
    }
}

/// Returns the items that the Job's Pods are running. A Job without indexes has only the item 0.
pub(super) async fn list_running(
    client: &ApiClient,
    sources: &JobSources,
) -> Result<ItemIndexes, Failure> {
    let path =
        append_query(&sources.build_pods_path(), &[("fieldSelector", "status.phase=Running")]);
    let pods: Vec<Pod> =
        list(client, &path).await?.0.iter().map(decode).collect::<Result<_, _>>()?;
    let find_item = |pod: &Pod| match PodItems::from_pod(pod) {
        Some(batch) => batch.progress.find_interrupted(&batch.assignment.indexes),
        None => {
            let mut attempt = derive_attempts(pod).pop()?.attempt;
            transfer::identify_item(&sources.job, &mut attempt).then(|| attempt.index.unwrap_or(0))
        }
    };
    Ok(pods.iter().filter(|pod| owns(&sources.job, pod)).filter_map(find_item).collect())
}

async fn list_live(
    client: &ApiClient,
    sources: &JobSources,
) -> Result<BTreeMap<Option<u32>, Vec<PodAttempt>>, Failure> {
    let mut attempts = BTreeMap::<_, Vec<_>>::new();
    // Only the history has the exit codes and times of the items of a batch.
    if uses_batches(&sources.job) {
        return Ok(attempts);
    }
    let mut pages = list_pages::<Value>(client, &sources.build_pods_path(), JSON);
    while let Some(page) = pages.try_next().await? {
        for pod in page["items"].as_array().into_iter().flatten() {
            let pod: Pod = decode(pod)?;
            for mut live in derive_attempts(&pod) {
                if owns(&sources.job, &pod)
                    && matches!(live.phase, AttemptPhase::Exited | AttemptPhase::Previous)
                {
                    // A container can exit with 0 after its Pod's deadline.
                    live.attempt.failed |= phase(&pod) == "Failed" && !live.attempt.interrupted;
                    live.attempt.failed |= is_false_success(&sources.job, &pod);
                    attempts.entry(live.attempt.index).or_default().push(live);
                }
            }
        }
    }
    Ok(attempts)
}
