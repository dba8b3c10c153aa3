//! Reads one Job of a sweep from the server or from its history.

use std::collections::BTreeMap;

use futures::{TryStreamExt, future::LocalBoxFuture};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobStatus};
use kube::ResourceExt;
use parking_lot::Mutex;
use piecework_api::{
    gang::disrupts_all,
    index_set::{CompletionIndexes, Position},
};
use piecework_batch_api::{
    extensions::restore_original_ttls,
    history::{ContainerRole, JobOutcome, JobRecord},
    items::{InputChunk, Inputs, ItemIndexes, ItemRules},
    sweep::{COMMAND_LINE_ANNOTATION, Continuation, DIRECTORY_ANNOTATION, find_original_uid},
    transfer::BUCKET_ANNOTATION,
};
use piecework_client::{
    path::{cluster_path, escape, namespace_path, object_path},
    untyped::{ApiClient, Failure, watcher::list},
};
use piecework_reconcile::{job::conditions::is_finished, ownership};
use serde_json::{Value, json};

use crate::{
    history::{AttemptFilter, HistoryClient, bucket::count_items, identify_record},
    names::JobName,
    object::{
        access::{find_annotation, job_spec, pod_spec},
        fields,
        requests::decode,
        status::determine_outcome,
    },
};

/// One Job of a sweep.
#[derive(Debug, Clone)]
pub struct SweepRun {
    /// The Job, or its last recorded state.
    pub job: Job,
    /// The same, including any fields that this version does not know.
    pub manifest: Value,
    pub continuation: Continuation,
    /// The outcome of this Job alone.
    pub outcome: JobOutcome,
    pub finished_at: Option<Timestamp>,
    /// Unset if only the history has the Job.
    pub exists: bool,
    /// Says what the history lacks, if the Job's `piecework run` was killed.
    pub abandonment: Option<String>,
}

impl SweepRun {
    pub(super) fn decode(mut manifest: Value) -> Result<Self, Failure> {
        restore_original_ttls(&mut manifest);
        let job = decode(&manifest)?;
        let end = determine_outcome(&job);
        let outcome = end.map_or(JobOutcome::Active, |(outcome, _)| outcome);
        let finished_at = end.and_then(|(_, found)| Some(found.last_transition_time.as_ref()?.0));
        let continuation = Continuation::from_job(&job);
        Ok(Self {
            continuation,
            job,
            manifest,
            outcome,
            finished_at,
            exists: true,
            abandonment: None,
        })
    }

    /// Returns whether further items can finish.
    pub fn is_active(&self) -> bool {
        self.outcome == JobOutcome::Active
    }

    /// Returns the UID of this Job.
    pub fn uid(&self) -> &str {
        ownership::uid(&self.job.metadata)
    }

    /// Returns the directory in which a command was started.
    pub fn directory(&self) -> Option<&str> {
        find_annotation(&self.job, DIRECTORY_ANNOTATION)
    }

    /// Returns a command as it was typed.
    pub fn command_line(&self) -> Option<&str> {
        find_annotation(&self.job, COMMAND_LINE_ANNOTATION)
    }

    /// Returns just enough of the Job's record to request its subresources.
    pub fn identify_record(&self) -> JobRecord {
        identify_record(&self.job.namespace().unwrap_or_default(), self.uid())
    }
}

/// Reads the existing and the recorded Jobs of a namespace.
pub struct RunReader {
    pub client: ApiClient,
    pub namespace: String,
    pub history: Option<HistoryClient>,
    /// The Jobs that were found to exist, by UID, which the API cannot select.
    existing: Mutex<BTreeMap<String, SweepRun>>,
}

impl RunReader {
    pub(super) fn new(client: &ApiClient, namespace: &str, history: Option<HistoryClient>) -> Self {
        let client = client.clone();
        let namespace = namespace.to_owned();
        Self { client, namespace, history, existing: Mutex::default() }
    }

    pub(super) async fn add_existing(&self, mut manifest: Value) -> Result<SweepRun, Failure> {
        if manifest["metadata"]["annotations"].get(BUCKET_ANNOTATION).is_some() {
            // The manifest stays untyped, so that it keeps the fields that this version does not know.
            let mut counted = fields::encode(&count_items(&self.client, decode(&manifest)?).await)?;
            manifest["spec"]["completions"] = counted["spec"]["completions"].take();
            manifest["status"] = counted["status"].take();
        }
        let run = SweepRun::decode(manifest)?;
        self.existing.lock().insert(run.uid().to_owned(), run.clone());
        Ok(run)
    }

    pub(super) async fn get_existing(&self, name: &str) -> Result<SweepRun, Failure> {
        self.add_existing(self.client.get(&object_path::<Job>(&self.namespace, name)).await?).await
    }

    /// Returns the Job with this UID, or the last one of this name.
    ///
    /// # Errors
    ///
    /// Fails if a request fails, with a 404 if there is neither a Job nor a record.
    pub async fn get(&self, reference: &str) -> Result<SweepRun, Failure> {
        if let Some(known) = self.existing.lock().get(reference) {
            return Ok(known.clone());
        }
        let mut missing = match self.get_existing(reference).await {
            Err(failure) if matches!(failure.code(), 403 | 404) => failure,
            run => return run,
        };
        if let Some(history) = &self.history {
            match history.get(&self.namespace, reference).await {
                Err(failure) if failure.code() == 403 => {}
                Err(failure) if failure.is_not_found() => missing = failure,
                record => return Box::pin(self.decode_record(history, record?)).await,
            }
        }
        if !JobName::of_job(reference).is_uid() {
            return Err(missing);
        }
        let (jobs, _) = list(&self.client, &namespace_path::<Job>(&self.namespace)).await?;
        let manifest = jobs.into_iter().find(|job| job["metadata"]["uid"] == reference);
        self.add_existing(manifest.ok_or(missing)?).await
    }

    async fn decode_record(
        &self,
        history: &HistoryClient,
        mut record: JobRecord,
    ) -> Result<SweepRun, Failure> {
        let name = record.metadata.name.clone();
        if record.deleted_at.is_none()
            && let Ok(run) = self.get_existing(&name).await
            && run.uid() == record.metadata.uid
        {
            return Ok(run);
        }
        let manifest = record.job.take().filter(Value::is_object).ok_or_else(|| {
            Failure::usage(format!("history has no manifest of job/{name}; submit it again"))
        })?;
        let mut run = SweepRun::decode(manifest)?;
        if record.outcome == JobOutcome::Interrupted && !record.succeeds_once {
            add_archived_successes(history, &record, &mut run.job).await?;
        }
        let abandonment = record.describe_abandonment();
        let finished_at = record.finished_at.or(record.deleted_at);
        Ok(SweepRun { outcome: record.outcome, finished_at, exists: false, abandonment, ..run })
    }

    /// Reads a chunk of the `inputs` of a run.
    ///
    /// # Errors
    ///
    /// Fails if it is gone or malformed.
    pub async fn read_chunk(
        &self,
        run: &SweepRun,
        inputs: &Inputs,
        number: usize,
    ) -> Result<InputChunk, Failure> {
        // The history comes first, because a newer Job may have reused the ConfigMap's name.
        let archived = match &self.history {
            Some(history) => Some(history.get_inputs(&run.identify_record(), number).await),
            None => None,
        };
        let object = match archived.filter(|result| result.is_ok() || !run.exists) {
            Some(object) => object?,
            None => {
                let namespace = escape(&self.namespace);
                let name = inputs.chunk_name(number);
                self.client
                    .get(&format!("/api/v1/namespaces/{namespace}/configmaps/{name}"))
                    .await?
            }
        };
        let chunk = inputs.decode_chunk(number, &decode(&object)?);
        chunk.map_err(|error| Failure::usage(error.to_string()))
    }

    /// Returns all input lines of a run, by index.
    ///
    /// # Errors
    ///
    /// Fails if a chunk is gone or malformed.
    pub async fn read_lines(&self, run: &SweepRun) -> Result<Vec<String>, Failure> {
        let mut lines = Vec::new();
        let Some(inputs) = fields::find_inputs(&run.job) else { return Ok(lines) };
        for number in 0..inputs.chunk_count() {
            let chunk = self.read_chunk(run, &inputs, number).await?;
            lines.extend(chunk.text().split_terminator('\n').map(str::to_owned));
        }
        Ok(lines)
    }
}

/// Adds the archived successes to the status of each unfinished Job in the store of a killed run.
/// Returns the UID of each Job, or of its original if it is a rerun.
pub fn recount_successes(
    client: ApiClient,
) -> LocalBoxFuture<'static, Result<Vec<String>, Failure>> {
    Box::pin(async move {
        let Some(history) = HistoryClient::discover(&client).await? else { return Ok(Vec::new()) };
        let (jobs, _) = list(&client, &cluster_path::<Job>()).await?;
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
        Ok(jobs.iter().map(|job| find_original_uid(job).to_owned()).collect())
    })
}

/// Updates the status from the attempts, because the last status of an interrupted Job lags behind.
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
    if ItemRules::succeeds_once(job) {
        let succeeded = history.summarize_items(record, false).await?.list_succeeded();
        let positions = succeeded.iter().filter_map(|index| items.position(index)).collect();
        add_successes(job.status.get_or_insert_default(), succeeded.len().cast_signed(), positions);
        return Ok(());
    }
    let mut positions = Vec::new();
    let mut succeeded = 0;
    let mut partly_succeeded = BTreeMap::new();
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
    use super::*;

    /// The API rejects the steps of item indexes, such as `0-6:2`.
    #[test]
    fn evenly_spaced_successes_are_written_without_a_step() {
        let mut status = JobStatus { completed_indexes: Some("0".into()), ..JobStatus::default() };
        add_successes(&mut status, 4, [6, 0, 2, 4].map(Position).into());
        assert_eq!(status.completed_indexes.as_deref(), Some("0,2,4,6"));
        assert_eq!(status.succeeded, Some(4));
    }
}
