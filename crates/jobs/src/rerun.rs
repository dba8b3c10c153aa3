//! Reads a finished Job, its reruns and its inputs from a server or its history, to run it again.

use std::collections::{BTreeMap, BTreeSet};

use futures::{TryStreamExt, future::LocalBoxFuture};
use k8s_openapi::api::batch::v1::{Job, JobStatus};
use kube::ResourceExt;
use parking_lot::Mutex;
use piecework_api::{
    custom_owner::CustomOwner,
    extensions::restore_original_ttls,
    gang::disrupts_all,
    history::{ContainerRole, JobOutcome, JobRecord},
    index_set::{CompletionIndexes, Position},
    items::{ItemIndexes, LINES_KEY},
};
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure, append_query, watcher::list},
};
use piecework_explain::text::neutralize;
use piecework_reconcile::{job::conditions::is_finished, ownership};
use serde_json::{Value, json};

use crate::{
    access::{job_spec, pod_spec},
    batch::{decode, job_path, jobs_path},
    build::{
        command::draw_name_suffix,
        rerun::{self, Portion, RERUN_OF_LABEL},
        spec::ExecutionSpec,
    },
    fields,
    history::{AttemptFilter, HistoryClient, identify_record},
    manifest::write_job,
    output::sources::{JobSources, find_record},
};

/// What to run again, and with which changes.
#[derive(Debug, Clone)]
pub struct RerunSpec {
    /// The name or UID of a Job, which may have been deleted.
    pub job: String,
    /// Selects only the items that have not succeeded in the Job or its reruns.
    pub failed_only: bool,
    /// Selects exactly these items instead.
    pub indexes: Option<ItemIndexes>,
    /// Runs the current version of this image instead of the one that the Job ran.
    pub image: Option<String>,
    pub changes: ExecutionSpec,
}

/// A Job that repeats an earlier one, and has not been created yet.
pub struct Rerun<'a> {
    /// The new Job, including any fields of the earlier one that are unknown to this version.
    pub manifest: Value,
    job: Job,
    /// The Job that it repeats.
    pub earlier: Job,
    source: JobSource<'a>,
}

impl Rerun<'_> {
    /// Returns copies of the input ConfigMaps that hold the new Job's items.
    ///
    /// # Errors
    ///
    /// Fails if an input of the earlier Job cannot be read.
    pub async fn copy_inputs(&self) -> Result<Vec<Value>, Failure> {
        self.source.copy_inputs(&self.earlier, &self.job).await
    }
}

/// Builds a rerun. Reports a note and returns `None` if no item is left.
///
/// # Errors
///
/// Fails if the Job is unknown, unfinished or an operator's, or if the changes make it invalid.
pub async fn plan<'a>(
    client: &'a ApiClient,
    namespace: &'a str,
    spec: &RerunSpec,
) -> Result<Option<Rerun<'a>>, Failure> {
    let source = JobSource::open(client, namespace).await?;
    let earlier = source.find(&spec.job).await?;
    if let Some(owner) = CustomOwner::from_metadata(&earlier.job.metadata) {
        // A copy would have the labels and host names of its owner's Jobs without being one.
        return Err(Failure::usage(neutralize(&format!(
            "cannot rerun job/{}: it is part of {owner}, whose operator would not manage a copy; \
             create that object again instead",
            earlier.job.name_any()
        ))));
    }
    earlier.ensure_finished()?;
    let reruns = source.list_reruns(earlier.original_uid()).await?;
    let mut portion = Portion::All;
    if let Some(indexes) = &spec.indexes {
        portion = rerun::select_items(&earlier.job, indexes)?;
    } else if spec.failed_only {
        let mut later = Vec::new();
        for found in reruns.iter().filter(|found| found.number() > earlier.number()) {
            found.ensure_finished()?;
            later.push(found.job.clone());
        }
        let Some(remaining) = rerun::find_remaining(&earlier.job, &later) else {
            let name = earlier.job.name_any();
            let note = format!("nothing to rerun: every item of job/{name} has succeeded");
            client.report(&note);
            return Ok(None);
        };
        portion = remaining;
    }
    let mut number = reruns.iter().map(FoundJob::number).max().unwrap_or(0) + 1;
    while source.get_live(&rerun::format_name(&earlier.job, number)).await?.is_some() {
        number += 1;
    }
    let name = rerun::format_name(&earlier.job, number);
    let mut job = rerun::build(&earlier.job, &name, &portion, &spec.changes, draw_name_suffix())?;
    crate::image::choose_for_rerun(client, &mut job, spec.image.as_deref())?;
    let mut manifest = earlier.manifest;
    write_job(&mut manifest, &job)?;
    Ok(Some(Rerun { manifest, job, earlier: earlier.job, source }))
}

/// Returns the Job with this name or UID, which may have been deleted.
///
/// # Errors
///
/// Fails if there is no such Job, or if a request fails.
pub async fn find_job(
    client: &ApiClient,
    namespace: &str,
    reference: &str,
) -> Result<Job, Failure> {
    Ok(JobSource::open(client, namespace).await?.find(reference).await?.job)
}

/// A Job from the API or from history.
pub(crate) struct FoundJob {
    pub job: Job,
    manifest: Value,
    pub is_active: bool,
}

impl FoundJob {
    fn new(mut manifest: Value) -> Result<Self, Failure> {
        restore_original_ttls(&mut manifest);
        let job = decode(&manifest)?;
        Ok(Self { is_active: !is_finished(&job), job, manifest })
    }

    /// Returns the rerun number, which is 0 for an original.
    pub fn number(&self) -> u64 {
        rerun::split_name(&self.job).1.into()
    }

    pub fn original_uid(&self) -> &str {
        rerun::find_original_uid(&self.job)
    }

    fn ensure_finished(&self) -> Result<(), Failure> {
        if !self.is_active {
            return Ok(());
        }
        let name = self.job.name_any();
        Err(Failure::usage(format!(
            "job/{name} has not finished; wait with `piecework wait job/{name}`, or stop it with \
             `piecework cancel {name}`"
        )))
    }
}

/// The existing and the recorded Jobs of a namespace.
pub(crate) struct JobSource<'a> {
    client: &'a ApiClient,
    namespace: &'a str,
    /// The Jobs that were found to exist, by UID.
    live: Mutex<BTreeMap<String, Job>>,
    history: Option<HistoryClient>,
}

impl<'a> JobSource<'a> {
    pub async fn open(client: &'a ApiClient, namespace: &'a str) -> Result<Self, Failure> {
        let history = HistoryClient::discover(client).await?;
        Ok(Self { client, namespace, live: Mutex::default(), history })
    }

    pub fn has_history(&self) -> bool {
        self.history.is_some()
    }

    fn is_live(&self, uid: &str) -> bool {
        self.live.lock().contains_key(uid)
    }

    fn add_live(&self, manifest: Value) -> Result<FoundJob, Failure> {
        let found = FoundJob::new(manifest)?;
        self.live.lock().insert(found.job.uid().unwrap_or_default(), found.job.clone());
        Ok(found)
    }

    async fn get_live(&self, name: &str) -> Result<Option<Value>, Failure> {
        match self.client.get(&job_path(self.namespace, name)).await {
            Err(failure) if failure.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }

    async fn find_live(&self, reference: &str) -> Result<Option<Value>, Failure> {
        let named = self.get_live(reference).await?;
        let is_uid = reference.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
        if named.is_some() || !is_uid {
            return Ok(named);
        }
        let has_uid = |job: &Value| job["metadata"]["uid"] == reference;
        if let Some(history) = &self.history
            && let Ok(record) = history.get(self.namespace, reference).await
        {
            return Ok(self.get_live(&record.metadata.name).await?.filter(has_uid));
        }
        // The API cannot select by UID.
        let (jobs, _) = list(self.client, &jobs_path(self.namespace)).await?;
        Ok(jobs.into_iter().find(has_uid))
    }

    pub async fn find(&self, reference: &str) -> Result<FoundJob, Failure> {
        match (self.find_live(reference).await?, &self.history) {
            (Some(manifest), _) => self.add_live(manifest),
            (None, Some(history)) => {
                let mut record = history.get(self.namespace, reference).await?;
                let manifest = record.job.take().filter(Value::is_object).ok_or_else(|| {
                    Failure::usage(format!(
                        "history has no manifest of job/{reference}; submit it again"
                    ))
                })?;
                let mut found = FoundJob::new(manifest)?;
                if record.outcome == JobOutcome::Interrupted {
                    add_archived_successes(history, &record, &mut found.job).await?;
                    if record.dropped.attempts > 0 {
                        self.client.report(&format!(
                            "Warning: retention dropped attempts of job/{}, so items that \
                             succeeded may count as unfinished",
                            record.metadata.name
                        ));
                    }
                }
                Ok(FoundJob { is_active: record.outcome == JobOutcome::Active, ..found })
            }
            (None, None) => Err(Failure::usage(format!(
                "job/{reference} was not found, and this server keeps no history; list Jobs with \
                 `piecework get jobs`"
            ))),
        }
    }

    /// Returns the reruns in the order of their numbers.
    pub async fn list_reruns(&self, original_uid: &str) -> Result<Vec<FoundJob>, Failure> {
        let selector = format!("{RERUN_OF_LABEL}={original_uid}");
        let path = append_query(&jobs_path(self.namespace), &[("labelSelector", &selector)]);
        let mut reruns = Vec::new();
        for manifest in list(self.client, &path).await?.0 {
            reruns.push(self.add_live(manifest)?);
        }
        if let Some(history) = &self.history {
            // If a failure were ignored, an older result could pass for the newest.
            let mut records =
                history.list(Some(self.namespace), "", &format!("rerunOf={original_uid}"));
            while let Some(uid) = records.try_next().await?.map(|record| record.metadata.uid) {
                if reruns.iter().all(|found| ownership::uid(&found.job.metadata) != uid) {
                    reruns.push(self.find(&uid).await?);
                }
            }
        } else {
            reruns.extend(self.find_unlabelled_reruns().await?);
        }
        reruns.retain(|found| found.original_uid() == original_uid);
        reruns.sort_by_key(FoundJob::number);
        Ok(reruns)
    }

    /// Looks for the reruns of earlier versions, under the names that follow the oldest known Job.
    async fn find_unlabelled_reruns(&self) -> Result<Vec<FoundJob>, Failure> {
        let oldest = self.live.lock().values().min_by_key(|job| rerun::split_name(job).1).cloned();
        let Some(oldest) = oldest else { return Ok(Vec::new()) };
        let mut number = u64::from(rerun::split_name(&oldest).1) + 1;
        let mut reruns = Vec::new();
        while let Some(manifest) = self.get_live(&rerun::format_name(&oldest, number)).await? {
            if manifest["metadata"]["labels"][RERUN_OF_LABEL].is_null() {
                reruns.push(self.add_live(manifest)?);
            }
            number += 1;
        }
        Ok(reruns)
    }

    pub async fn locate_output(&self, job: Job) -> Result<JobSources, Failure> {
        let uid = ownership::uid(&job.metadata);
        let mut archive = None;
        if let Some(history) = &self.history {
            archive = find_record(history, &job).await?.map(|record| (history.clone(), record));
        }
        let (name, is_named_job) = (job.name_any(), self.is_live(uid));
        Ok(JobSources { namespace: self.namespace.into(), name, job, is_named_job, archive })
    }

    /// Returns copies of the input ConfigMaps that hold the items of `rerun`.
    async fn copy_inputs(&self, earlier: &Job, rerun: &Job) -> Result<Vec<Value>, Failure> {
        let (Some(old), Some(new)) = (fields::find_inputs(earlier), fields::find_inputs(rerun))
        else {
            return Ok(Vec::new());
        };
        let items = ItemIndexes::from_job(rerun).unwrap_or_default();
        let mut copies = Vec::new();
        for chunk in BTreeSet::from_iter(items.iter().filter_map(|index| old.find_chunk(index))) {
            let object = self.read_chunk(earlier, &old.chunk_name(chunk), chunk).await?;
            let lines = object["data"][LINES_KEY].as_str().unwrap_or_default();
            copies.push(fields::encode(&new.build_chunk(chunk, lines.to_owned()))?);
        }
        Ok(copies)
    }

    /// Prefers history, because a newer Job may have reused the ConfigMap's name.
    pub async fn read_chunk(&self, job: &Job, name: &str, chunk: usize) -> Result<Value, Failure> {
        let uid = ownership::uid(&job.metadata);
        if let Some(history) = &self.history {
            let archived = history.get_inputs(&identify_record(self.namespace, uid), chunk).await;
            if archived.is_ok() || !self.is_live(uid) {
                return archived;
            }
        }
        let path = format!("/api/v1/namespaces/{}/configmaps/{name}", escape(self.namespace));
        self.client.get(&path).await
    }
}

/// Adds the archived successes to the status of each unfinished Job in the store of a killed run.
/// Returns the UID of each Job, or of its original if it is a rerun.
///
/// # Errors
///
/// Fails if a request fails.
pub fn recount_successes(
    client: ApiClient,
) -> LocalBoxFuture<'static, Result<Vec<String>, Failure>> {
    Box::pin(async move {
        let Some(history) = HistoryClient::discover(&client).await? else { return Ok(Vec::new()) };
        let (jobs, _) = list(&client, "/apis/batch/v1/jobs").await?;
        let mut jobs: Vec<Job> = jobs.iter().map(decode).collect::<Result<_, _>>()?;
        for job in jobs.iter_mut().filter(|job| !is_finished(job)) {
            let [namespace, name, uid] = [job.namespace(), job.metadata.name.clone(), job.uid()]
                .map(Option::unwrap_or_default);
            match add_archived_successes(&history, &identify_record(&namespace, &uid), job).await {
                // The record was purged.
                Err(failure) if failure.is_not_found() => continue,
                result => result?,
            }
            let path = format!("/apis/batch/v1/namespaces/{namespace}/jobs/{name}/status");
            client.merge_patch(&path, &json!({"status": fields::encode(job)?["status"]})).await?;
        }
        Ok(jobs.iter().map(|job| rerun::find_original_uid(job).to_owned()).collect())
    })
}

/// Updates the status from the attempts, because the last status of an interrupted Job lags behind.
///
/// # Errors
///
/// Fails if the attempts cannot be listed.
pub async fn add_archived_successes(
    history: &HistoryClient,
    record: &JobRecord,
    job: &mut Job,
) -> Result<(), Failure> {
    if disrupts_all(job_spec(job)) {
        // The successes may belong to different attempts of the gang.
        return Ok(());
    }
    let containers = pod_spec(job).containers.len();
    let items = ItemIndexes::from_job(job).unwrap_or_default();
    let mut positions = Vec::new();
    let (mut succeeded, mut partly_succeeded) = (0, BTreeMap::new());
    let mut attempts = history.list_attempts(record, &AttemptFilter::default());
    while let Some(attempt) = attempts.try_next().await?.map(|entry| entry.attempt) {
        if !attempt.has_succeeded() || attempt.container_role != ContainerRole::Main {
            continue;
        }
        let key = (attempt.pod_uid, attempt.index);
        let count = partly_succeeded.remove(&key).unwrap_or(0) + 1;
        if count < containers {
            partly_succeeded.insert(key, count);
        } else {
            succeeded += 1;
            positions.extend(attempt.index.and_then(|index| items.position(index)));
        }
    }
    add_successes(job.status.get_or_insert_default(), succeeded, positions);
    Ok(())
}

fn add_successes(status: &mut JobStatus, succeeded: i32, positions: Vec<Position>) {
    let recorded = status.completed_indexes.as_deref().unwrap_or_default();
    let completed = CompletionIndexes::parse(recorded, i32::MAX)
        .union(positions.into_iter().map(|position| position.0));
    status.succeeded = status.succeeded.max(Some(succeeded));
    status.completed_indexes = Some(completed.to_string());
}

#[cfg(test)]
mod tests {
    use axum::http::{StatusCode, Uri};
    use piecework_api::{history::GROUP, items::RERUN_OF_ANNOTATION};
    use piecework_client::untyped::Silent;

    use super::*;

    const UID: &str = "11111111-1111-1111-1111-111111111111";

    /// Serves a Job, an unlabelled and a labelled rerun, and an undecodable Job. Requests to the
    /// API group `broken_group` fail.
    fn serve(broken_group: &'static str, may_list_all: bool) -> ApiClient {
        let respond = move |uri: Uri| async move {
            let mark = json!({RERUN_OF_ANNOTATION: UID});
            let jobs = [
                json!({"name": "a", "uid": UID}),
                json!({"name": "a-rerun-1", "uid": "2", "annotations": mark}),
                json!({"name": "a-rerun-2", "uid": "3", "annotations": mark, "labels": mark}),
                json!({"name": "b", "uid": "4", "generation": "many"}),
            ]
            .map(|metadata| json!({"metadata": metadata}));
            let list = |items: &[Value]| {
                json!({
                    "apiVersion": "batch/v1", "kind": "JobList", "metadata": {}, "items": items,
                })
            };
            let body = match uri.path().rsplit('/').next().unwrap() {
                "apis" => Some(json!({"groups": [{"name": broken_group}]})),
                "jobs" if uri.to_string().contains("labelSelector") => Some(list(&jobs[2..3])),
                "jobs" => may_list_all.then(|| list(&jobs)),
                name => jobs.iter().find(|job| job["metadata"]["name"] == name).cloned(),
            };
            let missing = json!({"kind": "Status", "reason": "NotFound", "code": 404});
            match body {
                Some(body) => (StatusCode::OK, body.to_string()),
                None => (StatusCode::NOT_FOUND, missing.to_string()),
            }
        };
        let router: axum::Router = axum::Router::new().fallback(respond);
        ApiClient::new(kube::Client::new(router, "default"), Silent)
    }

    #[tokio::test]
    async fn finds_reruns_without_listing_all_jobs() {
        let client = serve("other", false);
        let source = JobSource::open(&client, "default").await.unwrap();
        assert_eq!(source.find("a").await.unwrap().original_uid(), UID);
        let reruns = source.list_reruns(UID).await.unwrap();
        assert_eq!(Vec::from_iter(reruns.iter().map(FoundJob::number)), [1, 2]);
    }

    #[tokio::test]
    async fn an_undecodable_job_does_not_affect_a_lookup_by_uid() {
        let client = serve("other", true);
        assert_eq!(find_job(&client, "default", UID).await.unwrap().name_any(), "a");
        assert!(find_job(&client, "default", "b").await.is_err());
    }

    #[tokio::test]
    async fn unreadable_records_of_reruns_are_an_error() {
        let client = serve(GROUP, false);
        let source = JobSource::open(&client, "default").await.unwrap();
        assert!(source.list_reruns(UID).await.is_err());
    }

    /// The API rejects the steps of item indexes, such as `0-6:2`.
    #[test]
    fn evenly_spaced_successes_are_written_without_a_step() {
        let mut status = JobStatus { completed_indexes: Some("0".into()), ..JobStatus::default() };
        add_successes(&mut status, 4, [6, 0, 2, 4].map(Position).into());
        assert_eq!(status.completed_indexes.as_deref(), Some("0,2,4,6"));
        assert_eq!(status.succeeded, Some(4));
    }
}
