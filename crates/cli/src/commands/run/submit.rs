//! Submits a workload: checks its Jobs, applies all other objects, then creates the Jobs.
//!
//! Jobs are always newly created, so an existing Job with the same name is an error.

use std::{collections::BTreeSet, pin::pin};

use piecework_client::path::escape;
use serde_json::{Value, json};

use super::{
    FAILED, REJECTED, RunRequest, Workload, dependencies,
    inputs::{self, CreatedChunk},
    preflight,
    progress::Progress,
    ttl,
};
use crate::{
    Context,
    client::append_query,
    commands::{
        apply::{apply_one, remove_resource_version},
        logs::format_selector,
        select::SelectedObject,
    },
    discovery::Resources,
    error::Failure,
    job::is_job,
    limits::{CLEANUP_TIMEOUT, INTERRUPTED_CREATION_TIMEOUT},
    options::Scope,
};

/// A Job created by this run.
#[derive(Debug, Clone)]
pub struct CreatedJob {
    pub object: SelectedObject,
    pub uid: String,
    /// The list path for the Job's Pods, with a label selector.
    pub pods_path: String,
    /// The list path for the Job's `FailedCreate` Events.
    pub failed_create_events_path: String,
    /// The list path for warning Events of all Pods in the namespace.
    pub pod_warnings_path: String,
    /// The Job as returned by the server.
    pub job: Value,
    /// A merge patch that restores the manifest's TTLs, if any was extended.
    pub original_ttl: Option<Value>,
}

impl CreatedJob {
    fn new(
        resources: &Resources,
        stored: Value,
        original_ttl: Option<Value>,
    ) -> Result<Self, Failure> {
        let [namespace, name, uid] = ["namespace", "name", "uid"]
            .map(|field| stored["metadata"][field].as_str().unwrap_or_default().to_owned());
        let selector = format_selector(&stored["spec"]["selector"])
            .unwrap_or_else(|| format!("batch.kubernetes.io/job-name={name}"));
        let root = format!("/api/v1/namespaces/{}", escape(&namespace));
        let events_path = |selector: &str| {
            append_query(&format!("{root}/events"), &[("fieldSelector", selector)])
        };
        let resource = resources.find_for_object(&stored)?.clone();
        Ok(Self {
            failed_create_events_path: events_path(&format!(
                "involvedObject.uid={uid},reason=FailedCreate"
            )),
            pod_warnings_path: events_path("involvedObject.kind=Pod,type=Warning"),
            pods_path: append_query(&format!("{root}/pods"), &[("labelSelector", &selector)]),
            object: SelectedObject { resource, namespace, name },
            uid,
            job: stored,
            original_ttl,
        })
    }

    /// Returns `true` if this Job owns `pod`. With `manualSelector`, unrelated Pods can have the
    /// same labels.
    pub fn owns(&self, pod: &Value) -> bool {
        pod["metadata"]["ownerReferences"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|owner| owner["uid"] == *self.uid)
    }
}

/// A failed submission, with the exit code for the process.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct RunError {
    pub message: String,
    pub exit_code: u8,
}

impl RunError {
    /// Creates an error with the exit code [`REJECTED`].
    pub fn rejected(message: impl Into<String>) -> Self {
        Failure::usage(message).into()
    }
}

impl From<Failure> for RunError {
    fn from(failure: Failure) -> Self {
        let exit_code = match &failure {
            Failure::Connection(_) | Failure::ClosedPipe => FAILED,
            Failure::Status(_)
                if failure.code() == 401 || failure.code() == 429 || failure.code() >= 500 =>
            {
                FAILED
            }
            _ => REJECTED,
        };
        let mut message = failure.to_string();
        // A single cause is already part of the message.
        for cause in Some(failure.causes()).filter(|causes| causes.len() > 1).into_iter().flatten()
        {
            message.push_str("\n  ");
            message.push_str(&cause);
        }
        Self { message, exit_code }
    }
}

/// Creates the objects of a workload, and remembers those that a failure must remove.
pub struct Submission<'a> {
    context: &'a Context,
    request: &'a RunRequest,
    progress: &'a Progress,
    chunks: Vec<CreatedChunk>,
    /// The Jobs that have been created so far.
    pub jobs: Vec<CreatedJob>,
}

impl<'a> Submission<'a> {
    /// Starts a submission that has created nothing.
    pub fn new(context: &'a Context, request: &'a RunRequest, progress: &'a Progress) -> Self {
        Self { context, request, progress, chunks: Vec::new(), jobs: Vec::new() }
    }

    /// Submits the workload, or returns `None` if interrupted.
    ///
    /// # Errors
    ///
    /// Fails if the server cannot run a Job as specified, or if a request fails.
    pub async fn submit(
        &mut self,
        workload: Workload,
        interrupt: impl Future,
    ) -> Result<Option<()>, RunError> {
        let mut interrupt = pin!(interrupt);
        let (resources, jobs) = tokio::select! {
            biased;
            _ = &mut interrupt => return Ok(None),
            prepared = self.prepare(workload) => prepared?,
        };
        for job in jobs {
            let mut creating = pin!(self.create_job(&resources, job));
            tokio::select! {
                biased;
                created = &mut creating => created?,
                _ = &mut interrupt => {
                    // The server may still create the Job, and the response is needed to delete it.
                    let _ = tokio::time::timeout(INTERRUPTED_CREATION_TIMEOUT, creating).await;
                    return Ok(None);
                }
            }
        }
        // The inputs disappear with the server, and patching them would delay the first output.
        if self.request.is_ephemeral_server {
            return Ok(Some(()));
        }
        tokio::select! {
            biased;
            set = inputs::set_owners(&self.context.client, &self.chunks, &self.jobs) => {
                Ok(Some(set?))
            }
            _ = interrupt => Ok(None),
        }
    }

    /// Checks the Jobs, creates everything else, and returns the Job manifests.
    async fn prepare(&mut self, workload: Workload) -> Result<(Resources, Vec<Value>), RunError> {
        let Self { context, request, .. } = *self;
        let (client, Workload { objects, caller }) = (&context.client, workload);
        let resources = Resources::discover(client).await?;
        if request.is_ephemeral_server {
            create_namespaces(context, request, &objects).await?;
        }
        let needs_dry_run = objects.len() > 1;
        let (mut jobs, others): (Vec<Value>, Vec<Value>) = objects.into_iter().partition(is_job);
        let creates_namespace = others.iter().any(|object| object["kind"] == "Namespace");
        for job in &mut jobs {
            job["metadata"]["namespace"] = json!(resolve_namespace(job, request));
            remove_resource_version(job);
            preflight::check(client, job, caller.as_ref(), request.is_ephemeral_server).await?;
            if needs_dry_run
                && let Err(failure) = self.post_job(&resources, job, "All").await
                && !(creates_namespace && matches!(failure.code(), 403 | 404))
            {
                return Err(describe_rejection(failure));
            }
        }
        for warning in dependencies::check(client, &jobs).await? {
            self.progress.print_note(&warning);
        }
        for object in others {
            if inputs::is_chunk(&object) {
                let namespace = resolve_namespace(&object, request);
                inputs::create(client, namespace, &object, &mut self.chunks).await?;
                continue;
            }
            let has_namespace = object["metadata"]["namespace"].is_string();
            let scope = Scope { namespace: (!has_namespace).then(|| request.namespace.clone()) };
            let (resource, outcome, stored) =
                apply_one(context, &resources, &scope, object, "Strict", "").await?;
            let name = stored["metadata"]["name"].as_str().unwrap_or_default();
            let outcome = format!("{outcome:?}").to_lowercase();
            self.progress.print_note(&format!("{}/{name} {outcome}", resource.full_singular()));
        }
        Ok((resources, jobs))
    }

    async fn create_job(&mut self, resources: &Resources, mut job: Value) -> Result<(), RunError> {
        let original_ttl = if self.request.detach { None } else { ttl::extend(&mut job) };
        let stored = self.post_job(resources, &job, "").await.map_err(describe_rejection)?;
        let created = CreatedJob::new(resources, stored, original_ttl)?;
        let server = self.request.server_url.as_ref().map(|url| format!(" on {url}"));
        let name = created.object.qualified_name();
        self.progress.print_note(&format!("{name} created{}", server.unwrap_or_default()));
        self.jobs.push(created);
        Ok(())
    }

    async fn post_job(
        &self,
        resources: &Resources,
        job: &Value,
        dry_run: &str,
    ) -> Result<Value, Failure> {
        let path = append_query(
            &resources.find_for_object(job)?.collection_path(job["metadata"]["namespace"].as_str()),
            &[
                ("fieldManager", "piecework-run"),
                ("fieldValidation", "Strict"),
                ("dryRun", dry_run),
            ],
        );
        self.context.client.post(&path, job).await
    }

    /// Deletes the Jobs and inputs of a partially submitted workload.
    pub async fn roll_back(&self) {
        for job in &self.jobs {
            if !self.clean_up(&job.object.qualified_name(), delete(self.context, job)).await {
                return;
            }
        }
        self.delete_inputs().await;
    }

    /// Deletes the input ConfigMaps, which may have no owner yet.
    pub async fn delete_inputs(&self) {
        for CreatedChunk { path, .. } in &self.chunks {
            if !self.clean_up(path, self.context.client.delete(path, &json!({}))).await {
                return;
            }
        }
    }

    /// Reports a failed deletion. Returns `false` if the server does not respond.
    async fn clean_up<T>(
        &self,
        name: &str,
        deletion: impl Future<Output = Result<T, Failure>>,
    ) -> bool {
        let result = tokio::time::timeout(CLEANUP_TIMEOUT, deletion).await;
        let reason = match &result {
            Ok(Err(failure)) if !failure.is_not_found() => failure.to_string(),
            Ok(_) => return true,
            Err(_) => "the request timed out".to_owned(),
        };
        self.progress.print_note(&format!("failed to delete {name}: {reason}"));
        result.is_ok()
    }
}

fn resolve_namespace<'a>(object: &'a Value, request: &'a RunRequest) -> &'a str {
    let own = object["metadata"]["namespace"].as_str();
    own.filter(|namespace| !namespace.is_empty()).unwrap_or(&request.namespace)
}

fn describe_rejection(failure: Failure) -> RunError {
    let exists = failure.code() == 409;
    let mut error = RunError::from(failure);
    if exists {
        error.message.push_str("; delete it first, or use a different name");
    }
    error
}

/// Creates the namespaces that the manifest uses, which an ephemeral server does not have yet.
async fn create_namespaces(
    context: &Context,
    request: &RunRequest,
    objects: &[Value],
) -> Result<(), Failure> {
    let named = objects.iter().filter_map(|object| object["metadata"]["namespace"].as_str());
    for name in named.chain([request.namespace.as_str()]).collect::<BTreeSet<&str>>() {
        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        match context.client.post("/api/v1/namespaces", &namespace).await {
            Err(failure) if failure.code() != 409 => return Err(failure),
            _ => {}
        }
    }
    Ok(())
}

/// Deletes the Job with foreground propagation and a UID precondition.
///
/// # Errors
///
/// Fails if the Job is missing or was recreated, or if the request fails.
pub async fn delete(context: &Context, created: &CreatedJob) -> Result<(), Failure> {
    let options = json!({
        "apiVersion": "v1",
        "kind": "DeleteOptions",
        "propagationPolicy": "Foreground",
        "preconditions": {"uid": created.uid},
    });
    context.client.delete(&created.object.path(), &options).await.map(drop)
}
