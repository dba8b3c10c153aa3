//! Reads a finished Job, its reruns and its inputs from a server or its history, to run it again.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use futures::{TryStreamExt, future::LocalBoxFuture};
use piecework_api::{
    history::{ContainerRole, JobOutcome, JobRecord},
    items::{INPUTS_LABEL, ItemIndexes, LINES_KEY},
};
use piecework_client::path::escape;
use serde_json::{Value, json};

use super::{
    RunError, RunRequest, Workload,
    outcome::determine_outcome,
    workload::{draw_name_suffix, read_on_thread},
};
use crate::{
    Context,
    error::Failure,
    history::{AttemptFilter, HistoryClient, identify_record, parse_job},
    job::{
        self, ExecutionOptions, references,
        rerun::{self, Portion},
    },
    manifest,
    watcher::list,
};

/// What to run again, and with which changes.
#[derive(Debug, Clone, Args)]
pub struct RerunSelection {
    /// The Job, as NAME or job/NAME. It may have been deleted.
    #[arg(value_parser = parse_job)]
    pub job: String,
    /// Run only the items that have not succeeded in the Job or its reruns.
    #[arg(long)]
    pub failed: bool,
    /// Apply the Secrets, ConfigMaps, claims and other objects in this manifest first, skipping its
    /// Jobs and CronJobs; may be repeated.
    #[arg(short, long, value_name = "FILE")]
    pub filename: Vec<String>,
    #[command(flatten)]
    pub changes: ExecutionOptions,
}

/// Builds the rerun. Prints a message and returns `None` if no item is left.
///
/// # Errors
///
/// Fails if the Job is unknown or unfinished, or if something that it needs is unavailable.
pub fn prepare_rerun<'a>(
    client: kube::Client,
    selection: &'a RerunSelection,
    request: &'a RunRequest,
) -> LocalBoxFuture<'a, Result<Option<Workload>, RunError>> {
    Box::pin(async move {
        prepare(&Context::new(client), selection, request).await.map_err(|failure| {
            let hint = request.not_found_hint.as_ref().filter(|_| failure.is_not_found());
            let mut error = RunError::from(failure);
            error.message.extend(hint.map(|hint| format!("\n{hint}")));
            error
        })
    })
}

pub(super) async fn prepare(
    context: &Context,
    selection: &RerunSelection,
    request: &RunRequest,
) -> Result<Option<Workload>, Failure> {
    let source = JobSource::open(context, &request.namespace).await?;
    let earlier = source.find(&selection.job).await?;
    earlier.ensure_finished()?;
    let reruns = source.list_reruns(rerun::find_original_uid(&earlier.job)).await?;
    let number = |found: &FoundJob| u64::from(rerun::split_name(&found.job).1);
    let mut portion = Portion::All;
    if selection.failed {
        let mut later = Vec::new();
        for found in reruns.iter().filter(|found| number(found) > number(&earlier)) {
            found.ensure_finished()?;
            later.push(found.job.clone());
        }
        let Some(remaining) = rerun::find_remaining(&earlier.job, &later) else {
            let name = earlier.job["metadata"]["name"].as_str().unwrap_or_default();
            let note = format!("nothing to rerun: every item of job/{name} has succeeded");
            context.terminal.write_stderr_line(&note);
            return Ok(None);
        };
        portion = remaining;
    }
    let name = (reruns.iter().map(number).max().unwrap_or(0) + 1..)
        .map(|number| rerun::format_name(&earlier.job, number))
        .find(|name| source.live.iter().all(|job| job["metadata"]["name"] != *name))
        .unwrap_or_default();
    let job = rerun::build(&earlier.job, &name, &portion, &selection.changes, draw_name_suffix())?;
    let mut objects = read_supplied(selection.filename.clone()).await?;
    if request.is_ephemeral_server {
        let missing = references::find_missing(&job, &objects);
        if !missing.is_empty() {
            return Err(Failure::usage(format!(
                "job/{} needs {}, which history does not keep; pass a manifest with -f FILE",
                selection.job,
                missing.join(", ")
            )));
        }
    }
    objects.extend(source.copy_inputs(&earlier.job, &job).await?);
    objects.push(job);
    Ok(Some(Workload::from_objects(objects, false)))
}

async fn read_supplied(files: Vec<String>) -> Result<Vec<Value>, Failure> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let mut objects = read_on_thread(move || manifest::read_all(&files)).await?;
    objects.retain(|object| {
        object["apiVersion"] != "batch/v1" && object["metadata"]["labels"][INPUTS_LABEL].is_null()
    });
    Ok(objects)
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
    context: &'a Context,
    namespace: &'a str,
    live: Vec<Value>,
    history: Option<HistoryClient>,
}

impl<'a> JobSource<'a> {
    async fn open(context: &'a Context, namespace: &'a str) -> Result<Self, Failure> {
        let path = format!("/apis/batch/v1/namespaces/{}/jobs", escape(namespace));
        let (live, _) = list(&context.client, &path).await?;
        let history = HistoryClient::discover(&context.client).await?;
        Ok(Self { context, namespace, live, history })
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
                        self.context.terminal.write_stderr_line(&format!(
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
                Err(failure) => self.context.terminal.write_stderr_line(&format!(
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
        let (Some(old), Some(new)) = (job::find_inputs(earlier), job::find_inputs(rerun)) else {
            return Ok(Vec::new());
        };
        let items = rerun::list_items(rerun).unwrap_or_default();
        let mut copies = Vec::new();
        for chunk in BTreeSet::from_iter(items.iter().filter_map(|index| old.find_chunk(index))) {
            let object = self.read_chunk(earlier, &old.chunk_name(chunk), chunk).await?;
            let lines = object["data"][LINES_KEY].as_str().unwrap_or_default();
            copies.push(job::encode(&new.build_chunk(chunk, lines.to_owned()))?);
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
        self.context.client.get(&path).await
    }
}

/// Adds the archived successes to the status of each unfinished Job in the store of a killed run.
/// Returns the UID of each Job, or of its original if it is a rerun.
///
/// # Errors
///
/// Fails if a request fails.
pub fn recount_successes(
    client: kube::Client,
) -> LocalBoxFuture<'static, Result<Vec<String>, RunError>> {
    Box::pin(async move {
        let client = Context::new(client).client;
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
pub(super) async fn add_archived_successes(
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
