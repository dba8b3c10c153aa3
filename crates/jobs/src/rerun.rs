//! Reads a finished Job, its reruns and its inputs from a server or its history, to run it again.

use std::collections::{BTreeMap, BTreeSet};

use futures::{TryStreamExt, future::LocalBoxFuture};
use piecework_api::{
    history::{ContainerRole, JobOutcome, JobRecord},
    items::{ItemIndexes, LINES_KEY},
};
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure, watcher::list},
};
use serde_json::{Value, json};

use crate::{
    build::{
        command::draw_name_suffix,
        rerun::{self, Portion},
        spec::ExecutionSpec,
    },
    fields,
    history::{AttemptFilter, HistoryClient, identify_record},
    status::determine_outcome,
};

/// What to run again, and with which changes.
#[derive(Debug, Clone)]
pub struct RerunSpec {
    /// The name or UID of a Job, which may have been deleted.
    pub job: String,
    /// Selects only the items that have not succeeded in the Job or its reruns.
    pub failed_only: bool,
    pub changes: ExecutionSpec,
}

/// A Job that repeats an earlier one, and has not been created yet.
pub struct Rerun<'a> {
    pub job: Value,
    earlier: Value,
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
/// Fails if the Job is unknown or unfinished, or if the changes make it invalid.
pub async fn plan<'a>(
    client: &'a ApiClient,
    namespace: &'a str,
    spec: &RerunSpec,
) -> Result<Option<Rerun<'a>>, Failure> {
    let source = JobSource::open(client, namespace).await?;
    let earlier = source.find(&spec.job).await?;
    earlier.ensure_finished()?;
    let reruns = source.list_reruns(rerun::find_original_uid(&earlier.job)).await?;
    let number = |found: &FoundJob| u64::from(rerun::split_name(&found.job).1);
    let mut portion = Portion::All;
    if spec.failed_only {
        let mut later = Vec::new();
        for found in reruns.iter().filter(|found| number(found) > number(&earlier)) {
            found.ensure_finished()?;
            later.push(found.job.clone());
        }
        let Some(remaining) = rerun::find_remaining(&earlier.job, &later) else {
            let name = earlier.job["metadata"]["name"].as_str().unwrap_or_default();
            let note = format!("nothing to rerun: every item of job/{name} has succeeded");
            client.report(&note);
            return Ok(None);
        };
        portion = remaining;
    }
    let name = (reruns.iter().map(number).max().unwrap_or(0) + 1..)
        .map(|number| rerun::format_name(&earlier.job, number))
        .find(|name| source.live.iter().all(|job| job["metadata"]["name"] != *name))
        .unwrap_or_default();
    let job = rerun::build(&earlier.job, &name, &portion, &spec.changes, draw_name_suffix())?;
    Ok(Some(Rerun { job, earlier: earlier.job, source }))
}

/// A Job from the API or from history.
struct FoundJob {
    job: Value,
    is_active: bool,
}

impl FoundJob {
    fn from_live(job: &Value) -> Self {
        Self { job: job.clone(), is_active: determine_outcome(job).is_none() }
    }

    fn ensure_finished(&self) -> Result<(), Failure> {
        if !self.is_active {
            return Ok(());
        }
        let name = self.job["metadata"]["name"].as_str().unwrap_or_default();
        Err(Failure::usage(format!(
            "job/{name} has not finished; wait with `piecework wait job/{name}`, or stop it with \
             `piecework cancel {name}`"
        )))
    }
}

/// The existing and the recorded Jobs of a namespace.
struct JobSource<'a> {
    client: &'a ApiClient,
    namespace: &'a str,
    live: Vec<Value>,
    history: Option<HistoryClient>,
}

impl<'a> JobSource<'a> {
    async fn open(client: &'a ApiClient, namespace: &'a str) -> Result<Self, Failure> {
        let path = format!("/apis/batch/v1/namespaces/{}/jobs", escape(namespace));
        let (live, _) = list(client, &path).await?;
        let history = HistoryClient::discover(client).await?;
        Ok(Self { client, namespace, live, history })
    }

    async fn find(&self, reference: &str) -> Result<FoundJob, Failure> {
        let matches =
            |job: &&Value| ["name", "uid"].iter().any(|f| job["metadata"][f] == reference);
        match (self.live.iter().find(matches), &self.history) {
            (Some(job), _) => Ok(FoundJob::from_live(job)),
            (None, Some(history)) => {
                let mut record = history.get(self.namespace, reference).await?;
                let mut job = record.job.take().filter(Value::is_object).ok_or_else(|| {
                    Failure::usage(format!(
                        "history has no manifest of job/{reference}; submit it again"
                    ))
                })?;
                if record.outcome == JobOutcome::Interrupted {
                    add_archived_successes(history, &record, &mut job).await?;
                    if record.dropped.attempts > 0 {
                        self.client.report(&format!(
                            "Warning: retention dropped attempts of job/{}, so items that \
                             succeeded may run again",
                            record.metadata.name
                        ));
                    }
                }
                Ok(FoundJob { job, is_active: record.outcome == JobOutcome::Active })
            }
            (None, None) => Err(Failure::usage(format!(
                "job/{reference} was not found, and this server keeps no history; list Jobs with \
                 `piecework get jobs`"
            ))),
        }
    }

    async fn list_reruns(&self, original_uid: &str) -> Result<Vec<FoundJob>, Failure> {
        let mut uids: BTreeSet<String> = self
            .live
            .iter()
            .filter(|job| rerun::find_original_uid(job) == original_uid)
            .filter_map(|job| job["metadata"]["uid"].as_str().map(str::to_owned))
            .filter(|uid| uid != original_uid)
            .collect();
        if let Some(history) = &self.history {
            let records =
                history.list(Some(self.namespace), "", &format!("rerunOf={original_uid}"));
            match records.map_ok(|record| record.metadata.uid).try_collect::<Vec<_>>().await {
                Ok(recorded) => uids.extend(recorded),
                Err(failure) => self.client.report(&format!(
                    "Warning: deleted reruns are not taken into account: {failure}"
                )),
            }
        }
        let mut reruns = Vec::new();
        for uid in uids {
            reruns.push(self.find(&uid).await?);
        }
        Ok(reruns)
    }

    /// Returns copies of the input ConfigMaps that hold the items of `rerun`.
    async fn copy_inputs(&self, earlier: &Value, rerun: &Value) -> Result<Vec<Value>, Failure> {
        let (Some(old), Some(new)) = (fields::find_inputs(earlier), fields::find_inputs(rerun))
        else {
            return Ok(Vec::new());
        };
        let items = rerun::list_items(rerun).unwrap_or_default();
        let mut copies = Vec::new();
        for chunk in BTreeSet::from_iter(items.iter().filter_map(|index| old.find_chunk(index))) {
            let object = self.read_chunk(earlier, &old.chunk_name(chunk), chunk).await?;
            let lines = object["data"][LINES_KEY].as_str().unwrap_or_default();
            copies.push(fields::encode(&new.build_chunk(chunk, lines.to_owned()))?);
        }
        Ok(copies)
    }

    /// Prefers history, because a newer Job may have reused the ConfigMap's name.
    async fn read_chunk(&self, job: &Value, name: &str, chunk: usize) -> Result<Value, Failure> {
        let uid = job["metadata"]["uid"].as_str().unwrap_or_default();
        if let Some(history) = &self.history {
            let archived = history.get_inputs(&identify_record(self.namespace, uid), chunk).await;
            if archived.is_ok() || self.live.iter().all(|job| job["metadata"]["uid"] != uid) {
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
        let (mut jobs, _) = list(&client, "/apis/batch/v1/jobs").await?;
        for job in jobs.iter_mut().filter(|job| determine_outcome(job).is_none()) {
            let [namespace, name, uid] = ["namespace", "name", "uid"]
                .map(|field| job["metadata"][field].as_str().unwrap_or_default().to_owned());
            match add_archived_successes(&history, &identify_record(&namespace, &uid), job).await {
                // The record was purged.
                Err(failure) if failure.is_not_found() => continue,
                result => result?,
            }
            let path = format!("/apis/batch/v1/namespaces/{namespace}/jobs/{name}/status");
            client.merge_patch(&path, &json!({"status": job["status"]})).await?;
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
    job: &mut Value,
) -> Result<(), Failure> {
    let containers = job["spec"]["template"]["spec"]["containers"].as_array().map_or(0, Vec::len);
    let items = rerun::list_items(job).unwrap_or_default();
    let recorded = job["status"]["completedIndexes"].as_str().unwrap_or_default();
    let mut positions = Vec::from_iter(ItemIndexes::parse(recorded).unwrap_or_default().iter());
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
    let status = &mut job["status"];
    status["succeeded"] = status["succeeded"].as_u64().unwrap_or(0).max(succeeded).into();
    status["completedIndexes"] = ItemIndexes::from_iter(positions).to_string().into();
    Ok(())
}
