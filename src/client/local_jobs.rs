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
use piecework_batch_api::{history::JobOutcome, sweep::DIRECTORY_ANNOTATION};
use piecework_client::{
    clock::{Clock, SystemClock},
    untyped::describe_request_error,
};
use piecework_fs::{is_data_directory, private};
use piecework_history::{
    Archive, AttemptQuery, JobSnapshot, Origin, PageRequest, RecordQuery, Retention, Scope,
};
use piecework_images::engine::{Engine, EngineImage};
use piecework_jobs::{
    names::{Candidate, Directory, Place, Resolved},
    object::{fields::uses_host, requests::decode},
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

/// The newest run of a sweep in the local history.
pub struct LocalJob {
    pub uid: String,
    pub is_active: bool,
    /// The ID of the `piecework run` that started it, or `None` for the directory's server.
    pub run_id: Option<String>,
    /// Whether it was made from options.
    pub is_command: bool,
}

/// A Job that this user created on a server.
#[derive(Serialize, Deserialize)]
struct Submission {
    server_url: String,
    uid: String,
    /// Where it was started, if it is a command.
    directory: Option<String>,
    /// By this host's clock.
    time: Timestamp,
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

    /// Names the history in a message.
    pub fn describe(&self) -> String {
        format!("in the local history ({})", self.data_dir.display())
    }

    /// Returns the namespaces in which local runs have used a name.
    pub fn list_namespaces(&self, name: &str) -> anyhow::Result<BTreeSet<String>> {
        let scope = Scope { namespace_uids: Some(Vec::new()), ..Scope::ALL };
        let query = RecordQuery { name: Some(name.into()), ..RecordQuery::default() };
        let records = self.open_archive().list_records(&scope, &query, |_| true)?.items;
        Ok(records.into_iter().map(|record| record.metadata.namespace).collect())
    }

    /// Returns the newest run of the sweep to which `job` belongs.
    pub fn read_newest(&self, job: &Resolved) -> anyhow::Result<LocalJob> {
        let archive = self.open_archive();
        let rerun_of = archive.get_summary(&job.uid)?.record.rerun_of.or(Some(job.uid.clone()));
        let page = PageRequest { limit: 1, continue_token: None };
        let query = RecordQuery { rerun_of, page, ..RecordQuery::default() };
        let rerun = archive.list_records(&Scope::ALL, &query, |_| true)?.items.pop();
        let uid = rerun.map_or(job.uid.clone(), |rerun| rerun.metadata.uid);
        let JobSnapshot { record, origin, .. } = archive.get_summary(&uid)?;
        Ok(LocalJob {
            uid,
            is_active: record.outcome == JobOutcome::Active,
            run_id: match origin {
                Origin::Local(id) => Some(id),
                Origin::Namespace(_) => None,
            },
            is_command: record.directory.is_some(),
        })
    }

    /// Returns whether `job` was made with `--host`.
    pub fn uses_host(&self, job: &LocalJob) -> bool {
        let record = self.open_archive().find_record(&Scope::ALL, &job.uid).ok().flatten();
        let manifest = record.and_then(|record| record.job);
        manifest.is_some_and(|job| decode(&job).is_ok_and(|job| uses_host(&job)))
    }

    /// Returns the engine from which the first attempts of `job` took an image.
    pub fn find_engine(&self, job: &Resolved) -> Option<Engine> {
        let entries = self.open_archive().list_attempts(&job.uid, &AttemptQuery::default()).ok()?;
        let mut images = entries.items.iter().filter_map(|entry| entry.attempt.image.as_deref());
        images.find_map(EngineImage::parse).map(|image| image.engine)
    }

    /// Returns the last submission under the name of a local `job`.
    pub fn find_submission(&self, job: &Resolved) -> anyhow::Result<Option<Candidate>> {
        let path = self.build_submission_path(&job.namespace, &job.name);
        let describe = || format!("cannot read {}", path.display());
        let Some(text) = private::read(&path).with_context(describe)? else { return Ok(None) };
        let Submission { server_url, uid, directory, time } =
            serde_json::from_str(&text).with_context(describe)?;
        Ok(Some(Candidate {
            target: Resolved { uid, ..job.clone() },
            place: Place::Submitted(server_url),
            directory: Directory::new(directory.as_deref()),
            start: time..=time,
            yields_to_jobs: false,
        }))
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
            let scope = Scope { namespace: Some(namespace.into()), ..Scope::ALL };
            if let Some(local) = self.open_archive().find_record(&scope, &job.name_any())?
                && local.metadata.uid != submission.uid
            {
                private::make_directory(&self.data_dir.join(SUBMISSIONS_DIR))?;
                let text = serde_json::to_string(&submission)?;
                private::write(&self.build_submission_path(namespace, &job.name_any()), &text)?;
            }
        }
        Ok(())
    }

    fn build_submission_path(&self, namespace: &str, name: &str) -> PathBuf {
        self.data_dir.join(SUBMISSIONS_DIR).join(format!("{namespace}.{name}"))
    }
}

fn creates_job(request: &Request<Body>) -> bool {
    let uri = request.uri();
    request.method() == Method::POST
        && uri.path().starts_with("/apis/batch/")
        && uri.path().ends_with("/jobs")
        && !uri.query().is_some_and(|query| query.contains("dryRun=All"))
}
