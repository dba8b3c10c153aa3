//! `submit` and `rerun` for the dashboard, with structured errors. Nothing here reads local files.

use std::future::pending;

use k8s_openapi::api::batch::v1::Job;
use piecework_client::untyped::{ApiClient, Failure, discovery::Resources};
use piecework_explain::{Blocker, Cause};
use piecework_jobs::{
    command::{
        caller::Caller,
        spec::{CommandSpec, ExecutionSpec},
    },
    submit::{inputs, request::SubmitRequest, rerun::RerunSpec},
    sweep::ItemSelection,
};

use crate::{
    check::rejection::{Creator, read_message},
    definitions,
    document::Document,
    error::RunError,
    read::parse,
    rerun,
    selection::{self, Selection},
    stages::plan_stages,
    submission::Submission,
    workload::Workload,
};

/// Stands for the file name in messages.
const SOURCE: &str = "manifest";

/// A failed submission.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// The objects are invalid, and none was created.
    #[error("the manifest is invalid")]
    Invalid(Vec<Problem>),
    /// A request or check failed before anything was created.
    #[error(transparent)]
    Request(#[from] Failure),
    /// The objects are valid, but could not all be created.
    #[error(transparent)]
    Submission(#[from] RunError),
}

/// A mistake in a manifest.
#[derive(Debug)]
pub struct Problem {
    pub field: Option<String>,
    /// Starts at 1.
    pub line: Option<usize>,
    pub message: String,
}

impl Problem {
    fn from_blocker(document: &Document, blocker: Blocker) -> Self {
        let mut message = format!("{}: {}", document.title(), blocker.message);
        if let Cause::Misspelled { suggestion: Some(name) } = &blocker.cause {
            message += &format!("; did you mean {name}?");
        } else if let (Cause::Rejected, Some(remedy)) = (&blocker.cause, &blocker.remedy) {
            message += &format!("; {}", remedy.help);
        }
        let line = document.origin.locate(&blocker.field).map(|location| location.line);
        Self { field: Some(blocker.field).filter(|field| !field.is_empty()), line, message }
    }
}

/// Creates the objects in `text` and returns the Jobs.
///
/// # Errors
///
/// Fails if there is no Job or CronJob, or if the server rejects an object.
pub async fn submit_manifest(
    client: &ApiClient,
    namespace: &str,
    text: &str,
    is_dry_run: bool,
) -> Result<Vec<Job>, SubmitError> {
    let parsed = parse(SOURCE, text);
    if !parsed.errors.is_empty() {
        let problems = parsed.errors.into_iter().map(|error| Problem {
            field: None,
            line: Some(error.location.line),
            message: error.message,
        });
        return Err(SubmitError::Invalid(problems.collect()));
    }
    let Selection { documents, notes, .. } =
        selection::select(parsed.documents, &Default::default(), true)?;
    notes.iter().for_each(|note| client.warn(note));
    validate(client, namespace, &documents).await?;
    if !documents.iter().any(|document| matches!(document.kind(), "Job" | "CronJob")) {
        let message = "the manifest contains no Job or CronJob; add one, or use `piecework apply`";
        return Err(Failure::usage(message).into());
    }
    let workload = Workload { documents, ..Workload::default() };
    create(client, &build_request(namespace), workload, is_dry_run).await
}

/// Runs the Job with the name or UID `job` again, with the variables of `caller`. Returns the new
/// Job, unless no item is left.
///
/// # Errors
///
/// Fails if the Job is unknown or unfinished, or if the server rejects the new one.
pub async fn submit_rerun(
    client: &ApiClient,
    namespace: &str,
    job: &str,
    failed_only: bool,
    changes: ExecutionSpec,
    caller: Option<Caller>,
) -> Result<Vec<Job>, SubmitError> {
    let mut request = SubmitRequest { caller, ..build_request(namespace) };
    let selection = if failed_only { ItemSelection::Unsuccessful } else { ItemSelection::All };
    let changes = CommandSpec { execution: changes, ..CommandSpec::default() };
    let spec = RerunSpec { job: job.to_owned(), selection, changes };
    let Some(workload) = rerun::prepare(client, &spec, Vec::new(), &mut request).await? else {
        return Ok(Vec::new());
    };
    validate(client, namespace, &workload.documents).await?;
    create(client, &request, workload, false).await
}

fn build_request(namespace: &str) -> SubmitRequest {
    SubmitRequest { namespace: namespace.to_owned(), detach: true, ..Default::default() }
}

/// Sends every object as a dry run.
async fn validate(
    client: &ApiClient,
    namespace: &str,
    documents: &[Document],
) -> Result<(), SubmitError> {
    let resources = Resources::discover(client).await?;
    let creator = Creator { client, resources, namespace, documents };
    let mut problems = Vec::new();
    for document in documents.iter().filter(|document| !inputs::is_chunk(&document.object)) {
        let (stored, mut blockers) = creator.create(document, true).await?;
        let target = document.namespace().unwrap_or(namespace);
        let awaits_namespace = document.kind() != "Namespace"
            && documents.iter().any(|other| other.kind() == "Namespace" && other.name() == target);
        // `create` ignores the rejections that depend on the user or on other objects.
        if stored.is_none()
            && blockers.is_empty()
            && definitions::find(documents, &document.object).is_none()
            && let Err(failure) = creator.send(document, "Strict", true).await
        {
            match failure.code() {
                403 | 404 if awaits_namespace => {}
                403 => return Err(failure.into()),
                code => {
                    let field = if code == 409 { "metadata.name" } else { "metadata.namespace" };
                    blockers.push(Blocker::new(Cause::Rejected, field, read_message(&failure)));
                }
            }
        }
        problems.extend(blockers.into_iter().map(|found| Problem::from_blocker(document, found)));
    }
    problems.sort_by_key(|problem| problem.line);
    if problems.is_empty() { Ok(()) } else { Err(SubmitError::Invalid(problems)) }
}

async fn create(
    client: &ApiClient,
    request: &SubmitRequest,
    mut workload: Workload,
    is_dry_run: bool,
) -> Result<Vec<Job>, SubmitError> {
    let stages = plan_stages(&workload.documents, request)?;
    let reporter = client.reporter();
    let mut submission = Submission::prepare(client, request, &mut workload, reporter).await?;
    if is_dry_run {
        reporter.report("The manifest is valid. Nothing was created.");
        return Ok(Vec::new());
    }
    for stage in &stages {
        let submitting = submission.submit(&workload.documents, stage, pending::<()>(), reporter);
        if let Err(error) = submitting.await {
            submission.roll_back(reporter).await;
            submission.services.remove(client, reporter).await;
            return Err(error.into());
        }
    }
    // Only the last stage of a detached run has Jobs.
    Ok(submission.jobs.iter().map(|created| created.job.clone()).collect())
}
