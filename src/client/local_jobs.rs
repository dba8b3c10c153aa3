//! The Jobs in a data directory's history, and the later submissions that reused their names.
//!
//! A submission is noted on this host because its server may be unreachable, may not be the chosen
//! one, or may have deleted the Job by the time the name is used.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::Context;
use http::{Method, Request, Response, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::{ResourceExt, client::Body};
use piecework_batch_api::{
    history::{JobOutcome, JobRecord, RecordMetadata},
    sweep::DIRECTORY_ANNOTATION,
};
use piecework_client::{
    clock::{Clock, SystemClock},
    untyped::describe_request_error,
};
use piecework_fs::{is_data_directory, private};
use piecework_history::{
    Archive, AttemptQuery, Origin, PageRequest, RecordQuery, Retention, Scope,
};
use piecework_images::engine::{Engine, EngineImage};
use piecework_jobs::{
    object::{fields::uses_host, requests::decode},
    sweep::{is_here, was_started_here},
};
use serde::{Deserialize, Serialize};
use tower::BoxError;

use super::print_warning;

const SUBMISSIONS_DIR: &str = "submissions";

/// The history of a data directory.
#[derive(Clone)]
pub struct LocalHistory {
    pub data_dir: PathBuf,
}

/// The sweep that a name means in the local history.
pub struct LocalJob {
    pub metadata: RecordMetadata,
    pub started_at: Timestamp,
    pub outcome: JobOutcome,
    /// The ID of the `piecework run` that started it, or `None` for the directory's server.
    pub run_id: Option<String>,
    /// Where it was started, if it is a command.
    pub directory: Option<String>,
    /// Whether it was made with `--host`.
    pub uses_host: bool,
}

/// A Job that this user created on a server.
#[derive(Serialize, Deserialize)]
pub struct Submission {
    pub server_url: String,
    pub uid: String,
    /// Where it was started, if it is a command.
    directory: Option<String>,
    /// By this host's clock.
    pub time: Timestamp,
}

impl LocalHistory {
    /// Returns `None` if the directory has no history, or is another user's.
    pub fn open(data_dir: &Path) -> Option<Self> {
        crate::data_dir::check(data_dir).ok()?;
        let has_history = is_data_directory(data_dir) && data_dir.join("history").is_dir();
        has_history.then(|| Self { data_dir: data_dir.into() })
    }

    /// Opens the archive. Unlike an in-process API server, this starts no threads.
    pub fn open_archive(&self) -> Archive {
        Archive::open(self.data_dir.join("history"), Retention::default())
    }

    /// Returns the namespaces in which local runs have used a name.
    pub fn list_namespaces(&self, name: &str) -> anyhow::Result<BTreeSet<String>> {
        let scope = Scope { namespace_uids: Some(Vec::new()), ..Scope::ALL };
        let query = RecordQuery { name: Some(name.into()), ..RecordQuery::default() };
        let records = self.open_archive().list_records(&scope, &query, |_| true)?.items;
        Ok(records.into_iter().map(|record| record.metadata.namespace).collect())
    }

    /// Looks up a name or UID.
    pub fn find_job(&self, namespace: &str, reference: &str) -> anyhow::Result<Option<LocalJob>> {
        let archive = self.open_archive();
        let scope = Scope { namespace: Some(namespace.into()), ..Scope::ALL };
        let Some(mut record) = archive.find_record(&scope, reference)? else { return Ok(None) };
        let find_newest = |query: RecordQuery, filter: fn(&JobRecord) -> bool| {
            let query =
                RecordQuery { page: PageRequest { limit: 1, continue_token: None }, ..query };
            let found = archive.list_records(&scope, &query, filter)?.items.pop();
            found.map_or(Ok(None), |found| archive.find_record(&scope, &found.metadata.uid))
        };
        if !is_here(record.directory.as_deref()) {
            let query = RecordQuery { name: Some(reference.into()), ..RecordQuery::default() };
            record = find_newest(query, was_started_here)?.unwrap_or(record);
        }
        let rerun_of = record.rerun_of.clone().or(Some(record.metadata.uid.clone()));
        let rerun = find_newest(RecordQuery { rerun_of, ..RecordQuery::default() }, |_| true)?;
        let newest = rerun.as_ref().unwrap_or(&record);
        Ok(Some(LocalJob {
            run_id: match archive.get_summary(&newest.metadata.uid)?.origin {
                Origin::Local(id) => Some(id),
                Origin::Namespace(_) => None,
            },
            directory: record.directory.clone(),
            started_at: record.find_precise_start().unwrap_or(record.metadata.creation_timestamp),
            uses_host: newest
                .job
                .as_ref()
                .is_some_and(|job| decode(job).is_ok_and(|job| uses_host(&job))),
            outcome: newest.outcome,
            metadata: record.metadata,
        }))
    }

    /// Returns the engine from which the first attempts of `job` took an image.
    pub fn find_engine(&self, job: &LocalJob) -> Option<Engine> {
        let archive = self.open_archive();
        let entries = archive.list_attempts(&job.metadata.uid, &AttemptQuery::default()).ok()?;
        let mut images = entries.items.iter().filter_map(|entry| entry.attempt.image.as_deref());
        images.find_map(EngineImage::parse).map(|image| image.engine)
    }

    /// Returns the last submission under the name of `job`, if it came after `job`.
    pub fn find_later_submission(&self, job: &LocalJob) -> anyhow::Result<Option<Submission>> {
        let path = self.build_submission_path(job);
        let describe = || format!("cannot read {}", path.display());
        let Some(text) = private::read(&path).with_context(describe)? else { return Ok(None) };
        let submission: Submission = serde_json::from_str(&text).with_context(describe)?;
        // A run with --no-history notes its own Job.
        let is_later = submission.time > job.started_at
            && submission.uid != job.metadata.uid
            && !is_nearer(job.directory.as_deref(), submission.directory.as_deref());
        Ok(is_later.then_some(submission))
    }

    /// Wraps `client` to note the Jobs that it creates, so that no command can forget to.
    pub fn track_submissions(self, client: kube::Client, server_url: String) -> kube::Client {
        let namespace = client.default_namespace().to_owned();
        let service = tower::service_fn(move |request| {
            let history = self.clone();
            let client = client.clone();
            let server_url = server_url.clone();
            async move {
                let is_submission = creates_job(&request);
                let response =
                    client.send(request).await.map_err(|error| describe_request_error(&error))?;
                if !is_submission || response.status() != StatusCode::CREATED {
                    return Ok::<_, BoxError>(response);
                }
                let (parts, body) = response.into_parts();
                let body = body.collect_bytes().await?;
                if let Err(error) = history.record(&body, server_url, client.default_namespace()) {
                    let path = history.data_dir.display();
                    print_warning(&format!("cannot note the new Job in {path}: {error:#}"));
                }
                Ok(Response::from_parts(parts, Body::from(body)))
            }
        });
        kube::Client::new(service, namespace)
    }

    fn record(
        &self,
        job: &[u8],
        server_url: String,
        default_namespace: &str,
    ) -> anyhow::Result<()> {
        let job: Job = decode(&serde_json::from_slice(job)?)?;
        let namespace = job.namespace().unwrap_or_default();
        let uid = job.uid().unwrap_or_default();
        let directory = job.annotations().get(DIRECTORY_ANNOTATION).cloned();
        let submission = Submission { server_url, uid, directory, time: SystemClock.now() };
        // Without --namespace, a name also refers to the local namespace `default`.
        let alias = (namespace == default_namespace && namespace != "default").then_some("default");
        for namespace in alias.into_iter().chain([&*namespace]) {
            if let Some(local) = self.find_job(namespace, &job.name_any())?
                && local.metadata.uid != submission.uid
            {
                private::make_directory(&self.data_dir.join(SUBMISSIONS_DIR))?;
                let text = serde_json::to_string(&submission)?;
                private::write(&self.build_submission_path(&local), &text)?;
            }
        }
        Ok(())
    }

    fn build_submission_path(&self, job: &LocalJob) -> PathBuf {
        let RecordMetadata { namespace, name, .. } = &job.metadata;
        self.data_dir.join(SUBMISSIONS_DIR).join(format!("{namespace}.{name}"))
    }
}

/// Returns whether a name means the Job from `directory`, even if that from `other` is later.
pub fn is_nearer(directory: Option<&str>, other: Option<&str>) -> bool {
    directory.is_some() && is_here(directory) && !is_here(other)
}

fn creates_job(request: &Request<Body>) -> bool {
    let uri = request.uri();
    request.method() == Method::POST
        && uri.path().starts_with("/apis/batch/")
        && uri.path().ends_with("/jobs")
        && !uri.query().is_some_and(|query| query.contains("dryRun=All"))
}
