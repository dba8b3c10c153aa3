//! Submits a manifest: applies all other objects, then creates the Jobs.
//!
//! Jobs are always newly created, so an existing Job with the same name is an error.

use std::{collections::BTreeSet, pin::pin};

use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::{FAILED, REJECTED, RunRequest, progress::Progress, ttl};
use crate::{
    Context,
    client::append_query,
    commands::{
        apply::{apply_one, remove_resource_version},
        logs::format_selector,
        select::SelectedObject,
    },
    discovery::{Resource, Resources},
    error::Failure,
    limits::{CLEANUP_TIMEOUT, INTERRUPTED_CREATION_TIMEOUT},
    manifest,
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
    /// The manifest's TTL in seconds, if it was extended.
    pub original_ttl: Option<u64>,
}

impl CreatedJob {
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
#[derive(Debug)]
pub struct SubmitError {
    pub message: String,
    pub exit_code: u8,
}

impl From<Failure> for SubmitError {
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

/// Submits the manifest, or returns `None` if interrupted.
///
/// Each Job is added to `jobs` as soon as it exists, so that the caller can roll back.
///
/// # Errors
///
/// Fails if the manifest is unreadable or contains no Job, or if a request fails.
pub async fn submit(
    context: &Context,
    request: &RunRequest,
    jobs: &mut Vec<CreatedJob>,
    progress: &Progress,
    interrupt: impl Future,
) -> Result<Option<()>, SubmitError> {
    let mut interrupt = pin!(interrupt);
    let (resources, job_manifests) = tokio::select! {
        biased;
        _ = &mut interrupt => return Ok(None),
        prepared = prepare(context, request, progress) => prepared?,
    };
    let pods = resources.find("pods")?.clone();
    for object in job_manifests {
        let resource = resources.find_for_object(&object)?.clone();
        let mut creating =
            pin!(create_job(context, &resource, &pods, object, &request.namespace, jobs, progress));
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
    Ok(Some(()))
}

/// Applies everything except the Jobs, and returns the Job manifests.
async fn prepare(
    context: &Context,
    request: &RunRequest,
    progress: &Progress,
) -> Result<(Resources, Vec<Value>), SubmitError> {
    let objects = read_manifest(&request.file).await?;
    let is_job = |object: &Value| {
        object["kind"] == "Job"
            && object["apiVersion"].as_str().is_some_and(|v| v.starts_with("batch/"))
    };
    if !objects.iter().any(is_job) {
        let kinds: BTreeSet<&str> =
            objects.iter().filter_map(|object| object["kind"].as_str()).collect();
        let found = if kinds.is_empty() {
            String::new()
        } else {
            format!(" (found {})", Vec::from_iter(kinds).join(", "))
        };
        return Err(Failure::usage(format!(
            "{}: the manifest contains no Job{found}; `run` requires at least one",
            request.file
        ))
        .into());
    }
    let resources = Resources::discover(&context.client).await?;
    if request.is_ephemeral_server {
        create_namespaces(context, request, &objects).await?;
    }
    let (job_manifests, others): (Vec<Value>, Vec<Value>) = objects.into_iter().partition(is_job);
    for object in others {
        let has_namespace = object["metadata"]["namespace"].is_string();
        let scope = Scope { namespace: (!has_namespace).then(|| request.namespace.clone()) };
        let (resource, outcome, stored) =
            apply_one(context, &resources, &scope, object, "Strict", "").await?;
        let name = stored["metadata"]["name"].as_str().unwrap_or_default();
        progress.print_note(&format!(
            "{}/{name} {}",
            resource.full_singular(),
            format!("{outcome:?}").to_lowercase()
        ));
    }
    Ok((resources, job_manifests))
}

/// Reads the manifest on a separate thread, so that a blocked pipe or terminal does not delay an
/// interrupt.
async fn read_manifest(file: &str) -> Result<Vec<Value>, Failure> {
    let files = [file.to_owned()];
    let (sender, receiver) = oneshot::channel();
    // Avoid `spawn_blocking`, because the runtime waits for those threads at shutdown.
    std::thread::spawn(move || {
        let _ = sender.send(manifest::read_all(&files));
    });
    receiver
        .await
        .unwrap_or_else(|_| Err(Failure::usage(format!("failed to read manifest {file}"))))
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

async fn create_job(
    context: &Context,
    resource: &Resource,
    pods: &Resource,
    mut job: Value,
    default_namespace: &str,
    jobs: &mut Vec<CreatedJob>,
    progress: &Progress,
) -> Result<(), SubmitError> {
    let namespace = job["metadata"]["namespace"]
        .as_str()
        .filter(|n| !n.is_empty())
        .unwrap_or(default_namespace)
        .to_string();
    job["metadata"]["namespace"] = json!(namespace);
    remove_resource_version(&mut job);
    let original_ttl = ttl::extend(&mut job);
    let path = append_query(
        &resource.collection_path(Some(&namespace)),
        &[("fieldManager", "piecework-run"), ("fieldValidation", "Strict")],
    );
    let stored = context.client.post(&path, &job).await.map_err(|failure| {
        let exists = failure.code() == 409;
        let mut error = SubmitError::from(failure);
        if exists {
            error.message.push_str("; delete it first, or use a different name");
        }
        error
    })?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    let object = SelectedObject {
        resource: resource.clone(),
        namespace: namespace.clone(),
        name: text(&stored["metadata"]["name"]),
    };
    let selector = format_selector(&stored["spec"]["selector"])
        .unwrap_or_else(|| format!("batch.kubernetes.io/job-name={}", object.name));
    progress.print_note(&format!("{} created", object.qualified_name()));
    let uid = text(&stored["metadata"]["uid"]);
    let events_path = |selector: &str| {
        append_query(
            &format!("/api/v1/namespaces/{namespace}/events"),
            &[("fieldSelector", selector)],
        )
    };
    jobs.push(CreatedJob {
        failed_create_events_path: events_path(&format!(
            "involvedObject.uid={uid},reason=FailedCreate"
        )),
        pod_warnings_path: events_path("involvedObject.kind=Pod,type=Warning"),
        uid,
        pods_path: append_query(
            &pods.collection_path(Some(&namespace)),
            &[("labelSelector", &selector)],
        ),
        object,
        job: stored,
        original_ttl,
    });
    Ok(())
}

/// Deletes the Jobs of a partially submitted manifest.
pub async fn roll_back(context: &Context, jobs: &[CreatedJob]) {
    for created in jobs {
        let report = |reason: &str| {
            context.terminal.write_stderr_line(&format!(
                "failed to delete {}: {reason}",
                created.object.qualified_name()
            ))
        };
        match tokio::time::timeout(CLEANUP_TIMEOUT, delete(context, created)).await {
            Ok(Err(failure)) if !failure.is_not_found() => report(&failure.to_string()),
            Ok(_) => {}
            Err(_) => return report("the request timed out"),
        }
    }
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
