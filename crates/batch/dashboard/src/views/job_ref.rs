//! Resolves the name or UID in a request path to a Job and its record.

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::history::{JobOutcome, JobRecord};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_explain::JobSnapshot;
use piecework_jobs::{
    history::HistoryClient,
    object::requests,
    results::source::{JobSource, Patience},
};
use piecework_reconcile::{job::conditions::is_finished, ownership};

use super::{job_row::JobRow, warnings::Warnings};
use crate::{ApiError, Gateway};

/// The length of a UUID, which is the format of UIDs.
const UID_LENGTH: usize = 36;

/// A Job that exists, is recorded in the history, or both.
pub struct ResolvedJob {
    pub namespace: String,
    pub name: String,
    /// The Job, or its last recorded state.
    pub job: Job,
    /// The Job exists only in the history. Another Job may have its name.
    pub archived: bool,
    /// `None` if there is no record that the user can read. The record's `job` is unset.
    pub archive: Option<(HistoryClient, JobRecord)>,
    /// Why `archive` is missing.
    pub warnings: Vec<String>,
}

impl ResolvedJob {
    /// Returns a snapshot of only the Job and its record.
    pub(super) fn to_snapshot(&self) -> JobSnapshot {
        JobSnapshot {
            job: self.job.clone(),
            is_archived: self.archived,
            record: self.archive.as_ref().map(|(_, record)| record.clone()),
            ..JobSnapshot::default()
        }
    }

    pub(super) fn summarize(&self) -> JobRow {
        JobRow::from_snapshot(&self.to_snapshot())
    }

    /// Opens the source of its results. It does not wait for an outage, because a browser retries.
    pub(super) async fn open_source(&self, client: &ApiClient) -> Result<JobSource, Failure> {
        let is_active = match &self.archive {
            Some((_, record)) if self.archived => record.outcome == JobOutcome::Active,
            _ => !is_finished(&self.job),
        };
        let history = self.archive.as_ref().map(|(history, _)| history);
        JobSource::open(client, history, &self.job, is_active, Patience::None).await
    }

    fn new(job: Job) -> Self {
        Self {
            namespace: job.metadata.namespace.clone().unwrap_or_default(),
            name: job.metadata.name.clone().unwrap_or_default(),
            job,
            archived: false,
            archive: None,
            warnings: Vec::new(),
        }
    }
}

/// Finds a Job by name or UID. A name selects the existing Job, or else the newest record.
///
/// # Errors
///
/// Fails if there is neither a Job nor a record, or if the user cannot read Jobs.
pub async fn resolve(
    gateway: &Gateway,
    namespace: &str,
    reference: &str,
) -> Result<ResolvedJob, ApiError> {
    resolve_with(gateway, &gateway.api(), namespace, reference).await
}

/// Like [`resolve`], for a caller that collects the server's warnings from `client`.
///
/// # Errors
///
/// See [`resolve`].
pub async fn resolve_with(
    gateway: &Gateway,
    client: &ApiClient,
    namespace: &str,
    reference: &str,
) -> Result<ResolvedJob, ApiError> {
    let named = find_job(client, namespace, reference).await?;
    let history = HistoryClient::discover(client).await?;
    let has_history = history.is_some();
    // Without a history, the request fails as it does for a Job without a record.
    let history = history.unwrap_or_else(|| HistoryClient::on_server(client));
    let key = named.as_ref().map_or(reference, |job| ownership::uid(&job.metadata));
    let failure = match history.get(namespace, key).await {
        Ok(mut record) => {
            let live = match named {
                None => find_job(client, namespace, &record.metadata.name).await?,
                job => job,
            };
            let live = live.filter(|job| ownership::uid(&job.metadata) == record.metadata.uid);
            let archived = live.is_none();
            let manifest = record.job.take().unwrap_or_default();
            let job = live.map_or_else(|| requests::decode(&manifest), Ok)?;
            let archive = Some((history, record));
            return Ok(ResolvedJob { archived, archive, ..ResolvedJob::new(job) });
        }
        Err(failure) => failure,
    };
    let live = match named {
        None => find_by_uid(gateway, client, namespace, reference).await?,
        job => job,
    };
    match live {
        Some(job) => {
            let mut warnings = Warnings::default();
            warnings.add_history_failure(has_history.then(|| failure.into()));
            Ok(ResolvedJob { warnings: warnings.0, ..ResolvedJob::new(job) })
        }
        None if has_history && failure.is_retryable() => Err(failure.into()),
        None => {
            let mut message = format!("Job {reference} was not found in namespace {namespace}");
            for gap in failure.causes() {
                message = format!("{message}; {gap}");
            }
            Err(ApiError::not_found(message))
        }
    }
}

/// Gets a Job by name, if it exists.
pub(crate) async fn find_job(
    client: &ApiClient,
    namespace: &str,
    name: &str,
) -> Result<Option<Job>, ApiError> {
    match requests::get_job(client, namespace, name).await {
        Err(failure) if failure.is_not_found() => Ok(None),
        job => Ok(Some(job?)),
    }
}

/// Uses the cache, because the API cannot select Jobs by UID.
async fn find_by_uid(
    gateway: &Gateway,
    client: &ApiClient,
    namespace: &str,
    uid: &str,
) -> Result<Option<Job>, ApiError> {
    if uid.len() != UID_LENGTH {
        return Ok(None);
    }
    let jobs = gateway.caches.list_jobs(client, Some(namespace)).await?;
    let Some(entry) = jobs.iter().find(|entry| entry.row.uid == uid) else { return Ok(None) };
    let job = find_job(client, namespace, &entry.row.run_name).await?;
    Ok(job.filter(|job| ownership::uid(&job.metadata) == uid))
}
