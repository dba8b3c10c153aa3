//! Runs every-minute CronJobs during a soak test.
//!
//! CronJobs are created, suspended and deleted at random. Each must keep to its schedule and its
//! history limits.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    batch::v1::{CronJob, Job},
    core::v1::Namespace,
};
use kube::{
    Api, Client, ResourceExt,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
};
use rand::{
    RngExt,
    rngs::StdRng,
    seq::{IndexedRandom, IteratorRandom},
};
use serde_json::json;

use crate::audit;

const NAMESPACE: &str = "cron";
/// Number of concurrent CronJobs.
const CRON_JOB_COUNT: usize = 12;
/// The longest allowed delay after a scheduled time. Generous because the host is under constant
/// load.
const MAX_SCHEDULE_DELAY: SignedDuration = SignedDuration::from_secs(90);

/// The CronJobs of a soak run.
pub struct CronJobs {
    api: Api<CronJob>,
    jobs: Api<Job>,
    created: usize,
}

impl CronJobs {
    /// Creates the namespace for the CronJobs.
    pub async fn new(client: &Client) -> Result<Self> {
        let namespace: Namespace =
            serde_json::from_value(json!({"metadata": {"name": NAMESPACE}}))?;
        Api::all(client.clone()).create(&PostParams::default(), &namespace).await?;
        let api = Api::namespaced(client.clone(), NAMESPACE);
        let jobs = Api::namespaced(client.clone(), NAMESPACE);
        Ok(CronJobs { api, jobs, created: 0 })
    }

    /// Checks every CronJob, randomly suspends, resumes or deletes one, and creates replacements.
    ///
    /// # Errors
    ///
    /// Fails if a request fails or an invariant is violated.
    pub async fn step(&mut self, random: &mut StdRng) -> Result<()> {
        let existing = self.api.list(&ListParams::default()).await?.items;
        let jobs = self.jobs.list(&ListParams::default()).await?.items;
        for cron_job in &existing {
            check_invariants(cron_job, &jobs, now()).with_context(|| {
                format!(
                    "CronJob {}: {}",
                    cron_job.name_any(),
                    json!([cron_job.spec, cron_job.status])
                )
            })?;
        }
        if let Some(cron_job) = existing.iter().choose(random).filter(|_| random.random_bool(0.2)) {
            let suspended = cron_job.spec.suspend.unwrap_or(false);
            let change = json!({"spec": {"suspend": !suspended}});
            self.api
                .patch(&cron_job.name_any(), &PatchParams::default(), &Patch::Merge(change))
                .await?;
        }
        let mut count = existing.len();
        if let Some(cron_job) = existing
            .iter()
            .choose(random)
            .filter(|_| count == CRON_JOB_COUNT && random.random_bool(0.1))
        {
            self.api.delete(&cron_job.name_any(), &DeleteParams::default()).await?;
            count -= 1;
        }
        for _ in count..CRON_JOB_COUNT {
            self.created += 1;
            self.api
                .create(&PostParams::default(), &generate_cron_job(self.created, random)?)
                .await?;
        }
        Ok(())
    }

    /// Deletes all CronJobs with their Jobs and Pods.
    pub async fn delete_all(self) -> Result<()> {
        self.api.delete_collection(&DeleteParams::background(), &ListParams::default()).await?;
        Ok(())
    }
}

#[allow(clippy::disallowed_methods)] // The server under test uses the wall clock.
fn now() -> Timestamp {
    Timestamp::now()
}

fn generate_cron_job(number: usize, random: &mut StdRng) -> Result<CronJob> {
    let policy = *["Allow", "Forbid", "Replace"].choose(random).unwrap_or(&"Allow");
    // The longest command overlaps the next scheduled time.
    let command = *["true", "sleep 20", "sleep 70", "exit 3"].choose(random).unwrap_or(&"true");
    let mut job = json!({
        "backoffLimit": 1,
        "template": {
            "spec": {
                "restartPolicy": "Never",
                "terminationGracePeriodSeconds": 1,
                "containers": [{
                    "name": "main",
                    "image": "busybox",
                    "imagePullPolicy": "IfNotPresent",
                    "command": ["sh", "-c", command],
                }],
            },
        },
    });
    if random.random_bool(0.3) {
        job["ttlSecondsAfterFinished"] = json!(5);
    }
    Ok(serde_json::from_value(json!({"metadata": {"name": format!("cron-{number}")}, "spec": {
        "schedule": "* * * * *",
        "concurrencyPolicy": policy,
        "successfulJobsHistoryLimit": random.random_range(0..3),
        "failedJobsHistoryLimit": random.random_range(0..3),
        "jobTemplate": {"spec": job},
    }}))?)
}

/// Checks that an active CronJob was scheduled recently and respects its history limits.
fn check_invariants(cron_job: &CronJob, jobs: &[Job], now: Timestamp) -> Result<()> {
    let spec = &cron_job.spec;
    let status = cron_job.status.clone().unwrap_or_default();
    let changed = cron_job
        .metadata
        .managed_fields
        .iter()
        .flatten()
        .filter_map(|entry| entry.time.as_ref())
        .map(|time| time.0)
        .max();
    let timestamps = [
        changed,
        cron_job.metadata.creation_timestamp.as_ref().map(|time| time.0),
        status.last_schedule_time.map(|time| time.0),
    ];
    let last = timestamps.into_iter().flatten().max().unwrap_or(now);
    // With `Forbid`, scheduled times are skipped while a Job is running.
    let may_skip =
        spec.suspend == Some(true) || spec.concurrency_policy.as_deref() == Some("Forbid");
    let late = now.duration_since(last) > MAX_SCHEDULE_DELAY + SignedDuration::from_mins(1);
    ensure!(may_skip || !late, "no Job was scheduled since {last}");
    let mut finished: BTreeMap<bool, i32> = BTreeMap::new();
    let owned = jobs.iter().filter(|job| {
        job.owner_references()
            .iter()
            .any(|owner| Some(&owner.uid) == cron_job.metadata.uid.as_ref())
    });
    for job in
        owned.filter(|job| audit::is_finished(job) && job.metadata.deletion_timestamp.is_none())
    {
        *finished
            .entry(job.status.as_ref().is_some_and(|status| status.completion_time.is_some()))
            .or_default() += 1;
    }
    let limits =
        [(true, spec.successful_jobs_history_limit), (false, spec.failed_jobs_history_limit)];
    for (succeeded, limit) in limits {
        let kept = finished.get(&succeeded).copied().unwrap_or(0);
        // Allow for Jobs that have just finished and are not cleaned up yet.
        let max_kept = limit.unwrap_or(3) + 2;
        ensure!(
            kept <= max_kept,
            "{kept} {} Jobs exceed the history limit",
            if succeeded { "succeeded" } else { "failed" }
        );
    }
    Ok(())
}
