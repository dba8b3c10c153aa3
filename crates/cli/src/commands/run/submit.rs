//! Submits a workload: checks all its Jobs, then creates one stage at a time.
//!
//! Jobs are always newly created, so an existing Job with the same name is an error.

use std::{
    collections::BTreeSet,
    pin::{Pin, pin},
};

use piecework_client::path::escape;
use serde_json::{Value, json};

use super::{
    FAILED, INTERRUPTED, REJECTED, RunRequest, Workload, dependencies,
    inputs::{self, CreatedInput},
    preflight,
    progress::Progress,
    services::{Services, is_service},
    stages::Stage,
    ttl,
};
use crate::{
    Context,
    client::append_query,
    commands::{
        apply::{ApplyOutcome, apply_one, remove_resource_version},
        logs::format_selector,
        select::SelectedObject,
    },
    discovery::Resources,
    error::Failure,
    job::{host, is_job, reads_stdin, rerun::find_original_uid},
    limits::{CLEANUP_TIMEOUT, INTERRUPTED_CREATION_TIMEOUT},
    manifest::Document,
    options::Scope,
    three_way_merge::LAST_APPLIED,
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

    /// Returns the API path of one of the Job's Pods.
    pub fn pod_path(&self, pod: &Value) -> String {
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        format!("/api/v1/namespaces/{}/pods/{}", escape(&self.object.namespace), escape(name))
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

/// Creates the objects of a workload, and remembers those that must be removed.
pub struct Submission<'a> {
    context: &'a Context,
    request: &'a RunRequest,
    resources: Resources,
    inputs: Vec<CreatedInput>,
    /// The Jobs of all stages so far.
    all_jobs: Vec<CreatedJob>,
    /// The Jobs of the current stage that have been created.
    pub jobs: Vec<CreatedJob>,
    pub services: Services,
}

impl Drop for Submission<'_> {
    /// Publishes the UIDs however the run ends, even if it is cancelled.
    fn drop(&mut self) {
        let uids = self.all_jobs.iter().map(|created| find_original_uid(&created.job).to_owned());
        self.request.original_uids.get_or_init(|| uids.collect());
    }
}

impl<'a> Submission<'a> {
    /// Checks and completes the Jobs of all stages. On a running server, this creates nothing.
    ///
    /// # Errors
    ///
    /// Fails if the server cannot run a Job as specified, or if a request fails.
    pub async fn prepare(
        context: &'a Context,
        request: &'a RunRequest,
        workload: &mut Workload,
        progress: &Progress,
    ) -> Result<Self, RunError> {
        let (client, Workload { documents, is_generated, .. }) = (&context.client, workload);
        let submission = Self {
            context,
            request,
            resources: Resources::discover(client).await?,
            inputs: Vec::new(),
            all_jobs: Vec::new(),
            jobs: Vec::new(),
            services: Services::default(),
        };
        if request.is_ephemeral_server {
            create_namespaces(context, request, documents).await?;
        }
        let needs_dry_run = documents.len() > 1;
        let creates_namespace = documents.iter().any(|document| document.kind() == "Namespace");
        let mut jobs = Vec::new();
        for job in documents.iter_mut().map(|d| &mut d.object).filter(|object| is_job(object)) {
            job["metadata"]["namespace"] = json!(resolve_namespace(job, request));
            if request.detach && reads_stdin(job) {
                return Err(RunError::rejected(
                    "this command reads standard input, so it must be followed; use `piecework run \
                     --attach` or `piecework rerun`",
                ));
            }
            remove_resource_version(job);
            let caller = request.caller.as_ref().filter(|caller| {
                *is_generated || host::runs_as(job, caller) || request.is_ephemeral_server
            });
            if let Some(warning) =
                preflight::check(client, job, caller, request.is_ephemeral_server).await?
            {
                progress.print_note(&warning);
            }
            if needs_dry_run
                && let Err(failure) = submission.post(job, "All").await
                && !(creates_namespace && matches!(failure.code(), 403 | 404))
            {
                return Err(describe_rejection(failure));
            }
            jobs.push(job.clone());
        }
        for warning in dependencies::check(client, &jobs).await? {
            progress.print_note(&warning);
        }
        Ok(submission)
    }

    /// Applies the objects of `stage`, waits for the services and creates the Jobs.
    ///
    /// # Errors
    ///
    /// Fails if a request fails, or with the exit code [`INTERRUPTED`].
    pub async fn submit(
        &mut self,
        documents: &[Document],
        stage: &Stage,
        interrupt: impl Future,
        progress: &Progress,
    ) -> Result<(), RunError> {
        let mut interrupt = pin!(interrupt);
        self.jobs.clear();
        for &index in &stage.objects {
            let applying = self.apply(&documents[index], progress);
            finish_creation(applying, interrupt.as_mut()).await?;
        }
        let waiting = self.services.wait_until_ready(self.context, stage.is_pre_install, progress);
        unless_interrupted(waiting, interrupt.as_mut()).await?;
        for &index in &stage.jobs {
            let creating = self.create_job(documents[index].object.clone(), progress);
            finish_creation(creating, interrupt.as_mut()).await?;
        }
        // The inputs disappear with the server, and patching them would delay the first output.
        if self.request.is_ephemeral_server {
            return Ok(());
        }
        let setting = inputs::set_owners(&self.context.client, &self.inputs, &self.all_jobs);
        unless_interrupted(setting, interrupt).await
    }

    async fn apply(&mut self, document: &Document, progress: &Progress) -> Result<(), RunError> {
        let Self { context, request, .. } = *self;
        let mut object = document.object.clone();
        let namespace = resolve_namespace(&document.object, request);
        if inputs::is_chunk(&object) {
            return Ok(inputs::create(&context.client, namespace, &object, &mut self.inputs).await?);
        }
        let mut remark = "";
        if request.is_ephemeral_server && document.kind() == "CronJob" && object["spec"].is_object()
        {
            object["spec"]["suspend"] = true.into();
            remark = " and suspended: a temporary server runs no schedules";
        }
        let (resource, outcome, stored) = if object["metadata"]["name"].is_string() {
            let scope = Scope { namespace: Some(namespace.to_owned()) };
            apply_one(context, &self.resources, &scope, object, "Strict", "").await?
        } else {
            let resource = self.resources.find_for_object(&object)?.clone();
            (resource, ApplyOutcome::Created, self.post(&object, "").await?)
        };
        let name = stored["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let applied = SelectedObject { resource, namespace: namespace.to_owned(), name };
        let verb = format!("{outcome:?}").to_lowercase();
        progress.print_note(&format!("{} {verb}{remark}", applied.qualified_name()));
        if is_service(&stored) {
            self.services.add(applied, stored, outcome == ApplyOutcome::Created);
        }
        Ok(())
    }

    async fn create_job(&mut self, mut job: Value, progress: &Progress) -> Result<(), RunError> {
        let (client, caller) = (&self.context.client, self.request.caller.as_ref());
        inputs::create_environment(client, &mut job, caller, &mut self.inputs).await?;
        let original_ttl = if self.request.detach { None } else { ttl::extend(&mut job) };
        let stored = self.post(&job, "").await.map_err(describe_rejection)?;
        let created = CreatedJob::new(&self.resources, stored, original_ttl)?;
        let server = self.request.server_url.as_ref().map(|url| format!(" on {url}"));
        let name = created.object.qualified_name();
        progress.print_note(&format!("{name} created{}", server.unwrap_or_default()));
        self.all_jobs.push(created.clone());
        self.jobs.push(created);
        Ok(())
    }

    async fn post(&self, object: &Value, dry_run: &str) -> Result<Value, Failure> {
        let namespace = resolve_namespace(object, self.request);
        let path = append_query(
            &self.resources.find_for_object(object)?.collection_path(Some(namespace)),
            &[
                ("fieldManager", "piecework-run"),
                ("fieldValidation", "Strict"),
                ("dryRun", dry_run),
            ],
        );
        self.context.client.post(&path, object).await
    }

    /// Deletes the inputs and the Jobs of the current stage.
    pub async fn roll_back(&self, progress: &Progress) {
        for job in &self.jobs {
            if !clean_up(&job.object.qualified_name(), delete(self.context, job), progress).await {
                return;
            }
        }
        self.delete_inputs(progress).await;
    }

    /// Deletes the inputs, which may have no owner yet.
    pub async fn delete_inputs(&self, progress: &Progress) {
        for CreatedInput { path, .. } in &self.inputs {
            if !clean_up(path, self.context.client.delete(path, &json!({})), progress).await {
                return;
            }
        }
    }
}

/// Reports a failed deletion. Returns `false` if the server does not respond.
async fn clean_up<T>(
    name: &str,
    deletion: impl Future<Output = Result<T, Failure>>,
    progress: &Progress,
) -> bool {
    let result = tokio::time::timeout(CLEANUP_TIMEOUT, deletion).await;
    let reason = match &result {
        Ok(Err(failure)) if !failure.is_not_found() => failure.to_string(),
        Ok(_) => return true,
        Err(_) => "the request timed out".to_owned(),
    };
    progress.print_note(&format!("failed to delete {name}: {reason}"));
    result.is_ok()
}

/// Runs `work` until `interrupt` completes.
///
/// # Errors
///
/// Returns the error of `work`, or one with the exit code [`INTERRUPTED`].
pub async fn unless_interrupted<T>(
    work: impl Future<Output = Result<T, impl Into<RunError>>>,
    interrupt: impl Future,
) -> Result<T, RunError> {
    tokio::select! {
        biased;
        result = work => result.map_err(Into::into),
        _ = interrupt => Err(RunError { message: "interrupted".into(), exit_code: INTERRUPTED }),
    }
}

/// After an interrupt, the server may still create the object, and deleting it needs the response.
async fn finish_creation(
    creating: impl Future<Output = Result<(), RunError>>,
    interrupt: Pin<&mut impl Future>,
) -> Result<(), RunError> {
    let mut creating = pin!(creating);
    let result = unless_interrupted(&mut creating, interrupt).await;
    if result.as_ref().is_err_and(|error| error.exit_code == INTERRUPTED) {
        let _ = tokio::time::timeout(INTERRUPTED_CREATION_TIMEOUT, creating).await;
    }
    result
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
    documents: &[Document],
) -> Result<(), Failure> {
    let named = documents.iter().filter_map(Document::namespace);
    for name in named.chain([request.namespace.as_str()]).collect::<BTreeSet<&str>>() {
        // The annotation avoids a warning when the manifest's own Namespace is applied.
        let metadata = json!({"name": name, "annotations": {LAST_APPLIED: "{}"}});
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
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
