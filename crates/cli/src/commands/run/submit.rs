//! The manifest's way to the server: everything else is applied, then the Jobs are created.
//!
//! In: a request. Out: the created Jobs, or a refusal with the fields that are wrong. Never: takes over a Job that was there before.

use super::progress::Progress;
use super::{FAILED, REFUSED, Request, ttl};
use crate::client::with_query;
use crate::commands::apply::{apply_one, without_version};
use crate::commands::logs::selector_text;
use crate::commands::select::Selected;
use crate::discovery::{Resource, Resources};
use crate::error::Failure;
use crate::limits::{CLEARING_UP_TIMEOUT, INTERRUPTED_CREATION_TIMEOUT};
use crate::options::Scope;
use crate::{Context, manifest};
use serde_json::{Value, json};
use std::{collections::BTreeSet, pin::pin};
use tokio::sync::oneshot;

/// A Job that this run made.
#[derive(Debug, Clone)]
pub struct Created {
    pub object: Selected,
    pub uid: String,
    /// The path of its Pods, selected by labels.
    pub pods: String,
    /// The path of the Events that say why Pods of it could not be created.
    pub refusals: String,
    /// The path of the warnings about all Pods of its namespace.
    pub warnings: String,
    /// As it was answered.
    pub job: Value,
    /// In seconds, where it was lengthened.
    pub own_time_to_live: Option<u64>,
}

impl Created {
    /// With `manualSelector`, Pods of others may have the same labels.
    pub fn owns(&self, pod: &Value) -> bool {
        pod["metadata"]["ownerReferences"].as_array().into_iter().flatten().any(|owner| owner["uid"] == *self.uid)
    }
}

/// Why nothing runs.
#[derive(Debug)]
pub struct Refusal {
    pub text: String,
    pub exit_code: u8,
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        let exit_code = match &failure {
            Failure::Connection(_) | Failure::ClosedPipe => FAILED,
            Failure::Status(_) if failure.code() == 401 || failure.code() == 429 || failure.code() >= 500 => FAILED,
            _ => REFUSED,
        };
        let mut text = failure.to_string();
        // A single cause is in the message already.
        for cause in Some(failure.causes()).filter(|causes| causes.len() > 1).into_iter().flatten() {
            text.push_str("\n  ");
            text.push_str(&cause);
        }
        Self { text, exit_code }
    }
}

/// Jobs are added to `jobs` as soon as they exist, so that an interrupted submission can be undone. None: it was interrupted.
pub async fn submit(
    context: &Context,
    request: &Request,
    jobs: &mut Vec<Created>,
    progress: &Progress,
    interrupt: impl Future,
) -> Result<Option<()>, Refusal> {
    let mut interrupt = pin!(interrupt);
    let (resources, wanted) = tokio::select! {
        biased;
        _ = &mut interrupt => return Ok(None),
        prepared = prepare(context, request, progress) => prepared?,
    };
    let pods = resources.find("pods")?.clone();
    for object in wanted {
        let resource = resources.of_object(&object)?.clone();
        let mut creating = pin!(create(context, &resource, &pods, object, &request.namespace, jobs, progress));
        tokio::select! {
            biased;
            created = &mut creating => created?,
            _ = &mut interrupt => {
                // The server may make it all the same, and only its answer says what is to be deleted.
                let _ = tokio::time::timeout(INTERRUPTED_CREATION_TIMEOUT, creating).await;
                return Ok(None);
            }
        }
    }
    Ok(Some(()))
}

/// Applies all but the Jobs. Out: these.
async fn prepare(context: &Context, request: &Request, progress: &Progress) -> Result<(Resources, Vec<Value>), Refusal> {
    let objects = read(&request.file).await?;
    let is_job = |object: &Value| object["kind"] == "Job" && object["apiVersion"].as_str().is_some_and(|v| v.starts_with("batch/"));
    if !objects.iter().any(is_job) {
        let kinds: BTreeSet<&str> = objects.iter().filter_map(|object| object["kind"].as_str()).collect();
        let found = if kinds.is_empty() { String::new() } else { format!(" but {}", Vec::from_iter(kinds).join(", ")) };
        return Err(Failure::usage(format!("{}: there is no Job in the manifest{found}; run needs at least one", request.file)).into());
    }
    let resources = Resources::discover(&context.server).await?;
    if request.is_own_server {
        make_namespaces(context, request, &objects).await?;
    }
    let (wanted, others): (Vec<Value>, Vec<Value>) = objects.into_iter().partition(is_job);
    for object in others {
        let own = object["metadata"]["namespace"].is_string();
        let scope = Scope { namespace: (!own).then(|| request.namespace.clone()) };
        let (resource, outcome, stored) = apply_one(context, &resources, &scope, object, "Strict", "").await?;
        let name = stored["metadata"]["name"].as_str().unwrap_or_default();
        progress.note(&format!("{}/{name} {}", resource.full_singular(), format!("{outcome:?}").to_lowercase()));
    }
    Ok((resources, wanted))
}

/// A manifest from a pipe or a keyboard may come late, or never, and an interrupt does not wait for it.
async fn read(file: &str) -> Result<Vec<Value>, Failure> {
    let files = [file.to_owned()];
    let (sender, receiver) = oneshot::channel();
    // Not one of the runtime's threads: it waits for these before the process ends.
    std::thread::spawn(move || {
        let _ = sender.send(manifest::read_all(&files));
    });
    receiver.await.unwrap_or_else(|_| Err(Failure::usage(format!("{file} could not be read to its end"))))
}

/// A server that lives as long as this run has no namespaces but its own.
async fn make_namespaces(context: &Context, request: &Request, objects: &[Value]) -> Result<(), Failure> {
    let named = objects.iter().filter_map(|object| object["metadata"]["namespace"].as_str());
    for name in named.chain([request.namespace.as_str()]).collect::<BTreeSet<&str>>() {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        match context.server.post("/api/v1/namespaces", &namespace).await {
            Err(failure) if failure.code() != 409 => return Err(failure),
            _ => {}
        }
    }
    Ok(())
}

async fn create(
    context: &Context,
    resource: &Resource,
    pods: &Resource,
    mut job: Value,
    default_namespace: &str,
    jobs: &mut Vec<Created>,
    progress: &Progress,
) -> Result<(), Refusal> {
    let namespace = job["metadata"]["namespace"].as_str().filter(|n| !n.is_empty()).unwrap_or(default_namespace).to_string();
    job["metadata"]["namespace"] = json!(namespace);
    without_version(&mut job);
    let own_time_to_live = ttl::lengthen(&mut job);
    let path = with_query(&resource.collection(Some(&namespace)), &[("fieldManager", "piecework-run"), ("fieldValidation", "Strict")]);
    let stored = context.server.post(&path, &job).await.map_err(|failure| {
        let exists = failure.code() == 409;
        let mut refusal = Refusal::from(failure);
        if exists {
            refusal.text.push_str("; delete it first, or give this one another name");
        }
        refusal
    })?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    let object = Selected { resource: resource.clone(), namespace: namespace.clone(), name: text(&stored["metadata"]["name"]) };
    let selector = selector_text(&stored["spec"]["selector"]).unwrap_or_else(|| format!("batch.kubernetes.io/job-name={}", object.name));
    progress.note(&format!("{} created", object.title()));
    let uid = text(&stored["metadata"]["uid"]);
    let events = |selector: &str| with_query(&format!("/api/v1/namespaces/{namespace}/events"), &[("fieldSelector", selector)]);
    jobs.push(Created {
        refusals: events(&format!("involvedObject.uid={uid},reason=FailedCreate")),
        warnings: events("involvedObject.kind=Pod,type=Warning"),
        uid,
        pods: with_query(&pods.collection(Some(&namespace)), &[("labelSelector", &selector)]),
        object,
        job: stored,
        own_time_to_live,
    });
    Ok(())
}

/// Deletes the Jobs of a manifest that was refused half-way.
pub async fn withdraw(context: &Context, jobs: &[Created]) {
    for created in jobs {
        let stays = |why: &str| context.terminal.error(&format!("{} could not be deleted: {why}", created.object.title()));
        match tokio::time::timeout(CLEARING_UP_TIMEOUT, delete(context, created)).await {
            Ok(Err(failure)) if !failure.is_not_found() => stays(&failure.to_string()),
            Ok(_) => {}
            Err(_) => return stays("the server does not answer"),
        }
    }
}

/// Deletes exactly this Job; its Pods go first.
pub async fn delete(context: &Context, created: &Created) -> Result<(), Failure> {
    let options =
        json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Foreground", "preconditions": {"uid": created.uid}});
    context.server.delete(&created.object.path(), &options).await.map(drop)
}
