//! Starts a CronJob's Job now, subject to its concurrency policy.
//!
//! Triggered Jobs are numbered. Simultaneous triggers choose the same name, so only one creation
//! succeeds, and the others apply the policy again.

use futures::TryStreamExt;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use kube::ResourceExt;
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, watcher},
};
use piecework_reconcile::cron::trigger::{build_job, find_active_jobs, parse_number};
use serde_json::Value;

use crate::{
    control::ensure_not_held,
    history::{HistoryClient, bucket::save_new},
    limits::TRIGGER_ATTEMPTS,
    names::schedule::format_record_selector,
    object::{fields::encode, requests},
};

/// Creates a Job from the CronJob `name` and returns it.
///
/// # Errors
///
/// Fails if a hold or the concurrency policy forbids it, or if a request fails.
pub async fn start_job(client: &ApiClient, namespace: &str, name: &str) -> Result<Value, Failure> {
    let cron_job = requests::get_cron_job(client, namespace, name).await?;
    ensure_not_held(&format!("cronjob/{name}"), &cron_job.metadata)?;
    let history = HistoryClient::discover(&client.silence()).await?;
    // The history is read before the Jobs are listed, so that simultaneous triggers still choose
    // the same name.
    let last_number = match &history {
        Some(history) => find_last_number(history, namespace, name).await,
        None => None,
    };
    let run = ManualRun { client, namespace, cron_job, last_number: last_number.unwrap_or(0) };
    if run.policy() != "Allow" && history.is_none() {
        client.warn("this server may start a scheduled run while the triggered Job is active");
    }
    let mut attempt = 1;
    loop {
        match run.start().await {
            Err(failure) if failure.code() == 409 && attempt < TRIGGER_ATTEMPTS => attempt += 1,
            result => return result,
        }
    }
}

/// Returns the number of the last triggered run on record. An unreadable history prevents no run.
async fn find_last_number(history: &HistoryClient, namespace: &str, name: &str) -> Option<u32> {
    let mut runs = history.list(Some(namespace), "", &format_record_selector(name));
    loop {
        if let Some(number) = parse_number(name, &runs.try_next().await.ok()??.metadata.name) {
            return Some(number);
        }
    }
}

struct ManualRun<'a> {
    client: &'a ApiClient,
    namespace: &'a str,
    cron_job: CronJob,
    /// A deleted run keeps its number, because its name still selects its record.
    last_number: u32,
}

impl ManualRun<'_> {
    fn policy(&self) -> &str {
        self.cron_job.spec.concurrency_policy.as_deref().unwrap_or("Allow")
    }

    async fn start(&self) -> Result<Value, Failure> {
        let client = self.client;
        let path = namespace_path::<Job>(self.namespace);
        let jobs = self.list_jobs().await?;
        self.check_forbidden(&jobs)?;
        let job = build_job(&self.cron_job, &jobs, self.last_number);
        let stored = client.post(&path, &encode(&job)?).await?;
        let created = save_new(client, requests::decode(&stored)?).await;
        match self.policy() {
            // Deleting last keeps the active Job if the new one is rejected, and leaves no moment
            // at which another trigger sees no Job.
            "Replace" => {
                for job in find_active_jobs(&self.cron_job, &jobs) {
                    self.delete(job).await?;
                    self.client.report(&format!("replaced job/{}", job.name_any()));
                }
            }
            // A scheduled run may have started since the first list.
            "Forbid" => {
                let mut others = self.list_jobs().await?;
                others.retain(|job| job.metadata.uid != created.metadata.uid);
                if let Err(failure) = self.check_forbidden(&others) {
                    self.delete(&created).await?;
                    return Err(failure);
                }
            }
            _ => {}
        }
        Ok(stored)
    }

    fn check_forbidden(&self, jobs: &[Job]) -> Result<(), Failure> {
        match find_active_jobs(&self.cron_job, jobs).next() {
            Some(job) if self.policy() == "Forbid" => Err(Failure::usage(format!(
                "job/{} is still active and the CronJob's concurrencyPolicy is Forbid; wait for \
                 that Job or cancel it",
                job.name_any()
            ))),
            _ => Ok(()),
        }
    }

    async fn list_jobs(&self) -> Result<Vec<Job>, Failure> {
        let path = namespace_path::<Job>(self.namespace);
        watcher::list(self.client, &path).await?.0.iter().map(requests::decode).collect()
    }

    async fn delete(&self, job: &Job) -> Result<(), Failure> {
        match requests::delete_job(self.client, job).await {
            Err(failure) if !matches!(failure.code(), 404 | 409) => Err(failure),
            _ => Ok(()),
        }
    }
}
