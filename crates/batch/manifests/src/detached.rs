//! Submits a manifest for the dashboard, with structured errors. Nothing here reads local files.

use std::future::pending;

use k8s_openapi::api::batch::v1::Job;
use piecework_client::untyped::{ApiClient, Failure, discovery::Resources};
use piecework_explain::{Blocker, Cause};
use piecework_jobs::submit::{inputs, request::SubmitRequest, submission::Submission};

use crate::{
    check::rejection::{Creator, read_message},
    definitions,
    document::Document,
    error::RunError,
    manifests::Manifests,
    read::parse,
    rollout::Rollout,
    selection::{self, Selection},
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
    let request = SubmitRequest { namespace: namespace.into(), detach: true, ..Default::default() };
    Ok(create(client, &request, Manifests { documents, ..Manifests::default() }, is_dry_run)
        .await?)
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
    mut manifests: Manifests,
    is_dry_run: bool,
) -> Result<Vec<Job>, RunError> {
    let reporter = client.reporter();
    let mut submission = Submission::new(client, request).await?;
    let mut rollout = Rollout::default();
    let stages = rollout.prepare(&mut submission, &mut manifests, reporter).await?;
    if is_dry_run {
        reporter.report("The manifest is valid. Nothing was created.");
        return Ok(Vec::new());
    }
    for stage in &stages {
        let submitting = async {
            let documents = &manifests.documents;
            rollout.submit(&mut submission, documents, stage, pending::<()>(), reporter).await?;
            Ok(rollout.delete_hooks(&submission, stage, reporter).await?)
        };
        if let Err(error) = submitting.await {
            submission.roll_back(reporter).await;
            rollout.services.remove(client, reporter).await;
            return Err(error);
        }
    }
    // Only the last stage of a detached run has Jobs.
    Ok(submission.jobs.iter().map(|created| created.job.clone()).collect())
}
