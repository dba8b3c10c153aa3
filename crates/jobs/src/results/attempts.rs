//! Reads the attempts of one Job item by item, from its history and its Pods.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    sync::Arc,
};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream, Peekable},
};
use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    attempts::{AttemptPhase, PodAttempt, derive_attempts},
    history::{AttemptEntry, ContainerRole, OutputState},
    items::ItemIndexes,
    pod::phase,
};
use piecework_client::untyped::{ApiClient, Failure, JSON, paging::list_pages};
use serde_json::Value;

use crate::{
    access::{main_container, pod_spec},
    batch::decode,
    fields::{owns, uses_batches},
    history::AttemptFilter,
    output::{
        missing::explains_success,
        sources::JobSources,
        stream::{OutputStream, ReadOptions, open_archived, open_live},
    },
    status::is_false_success,
};

/// An attempt of a Job's first container, and where its output is.
#[derive(Clone)]
pub(super) struct FoundAttempt {
    pub entry: AttemptEntry,
    /// Whether every main container of its Pod has succeeded.
    pub is_success: bool,
    /// Whether it is the current attempt of an existing Pod.
    has_log: bool,
    sources: Arc<JobSources>,
}

impl FoundAttempt {
    pub fn has_started(&self) -> bool {
        self.entry.attempt.started_at.is_some() || self.entry.attempt.exit_code.is_some()
    }

    pub async fn open(&self, client: &ApiClient) -> Result<OutputStream, Failure> {
        let options =
            ReadOptions { separate_streams: true, retain_rotated: true, ..ReadOptions::default() };
        let attempt = &self.entry.attempt;
        let needs_log = !matches!(attempt.output, OutputState::Complete | OutputState::Truncated);
        if needs_log && uses_batches(&self.sources.job) {
            let options = ReadOptions { item: attempt.index, ..options };
            let log = open_live(client, &self.sources.namespace, attempt, false, options).await;
            // Without the Pod, the history says why the output is missing.
            if log.is_ok() {
                return log;
            }
        }
        match &self.sources.archive {
            Some((history, record)) if !(needs_log && self.has_log) => {
                open_archived(history, record, &self.entry, options).await
            }
            _ => open_live(client, &self.sources.namespace, attempt, false, options).await,
        }
    }
}

/// A position in the attempts of one Job.
pub(super) struct AttemptCursor {
    pub sources: Arc<JobSources>,
    pub completed: ItemIndexes,
    pub failed: ItemIndexes,
    archived: Peekable<BoxStream<'static, Result<AttemptEntry, Failure>>>,
    /// The finished attempts of existing Pods, by index.
    live: BTreeMap<Option<u32>, Vec<PodAttempt>>,
}

impl AttemptCursor {
    pub async fn open(client: &ApiClient, sources: JobSources) -> Result<Self, Failure> {
        // Pods come first, because an attempt is archived before its Pod is removed.
        let live = match list_live(client, &sources).await {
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
        Ok(Self {
            completed: ItemIndexes::completed(&sources.job),
            failed: ItemIndexes::failed(&sources.job),
            sources: Arc::new(sources),
            archived: archived.peekable(),
            live,
        })
    }

    /// Returns the attempts of an item, oldest first. `index` must increase from call to call.
    pub async fn read_item(&mut self, index: Option<u32>) -> Result<Vec<FoundAttempt>, Failure> {
        let mut entries = BTreeMap::new();
        let is_due = |next: &Result<AttemptEntry, Failure>| {
            !next.as_ref().is_ok_and(|entry| entry.attempt.index > index)
        };
        while let Some(entry) = Pin::new(&mut self.archived).next_if(is_due).await.transpose()? {
            if entry.attempt.index == index {
                entries.insert(entry.attempt.id(), (entry, false));
            }
        }
        for live in self.live.remove(&index).unwrap_or_default() {
            let mut entry = AttemptEntry { attempt: live.attempt, inline_output: None };
            entry.attempt.output = OutputState::Unreported;
            entries.entry(entry.attempt.id()).or_insert((entry, false)).1 = !live.is_previous;
        }
        let job = &self.sources.job;
        let succeeded: BTreeSet<(String, String)> = entries
            .values()
            .filter(|(entry, _)| explains_success(job, &entry.attempt))
            .map(|(entry, _)| (entry.attempt.pod_uid.clone(), entry.attempt.container.clone()))
            .collect();
        let mut found = Vec::new();
        for (entry, has_log) in entries.into_values() {
            let attempt = &entry.attempt;
            if attempt.container_role == ContainerRole::Main
                && attempt.container == main_container(job).name
            {
                let is_success = explains_success(job, attempt)
                    && pod_spec(job).containers.iter().all(|container| {
                        succeeded.contains(&(attempt.pod_uid.clone(), container.name.clone()))
                    });
                let sources = self.sources.clone();
                found.push(FoundAttempt { entry, is_success, has_log, sources });
            }
        }
        found.sort_by_key(|found| {
            let attempt = &found.entry.attempt;
            (attempt.created_at, attempt.finished_at, attempt.restart)
        });
        Ok(found)
    }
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
