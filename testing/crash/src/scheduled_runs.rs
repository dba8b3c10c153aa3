//! Verifies that exactly one Job runs for a CronJob's scheduled time.
//!
//! CronJobs are created one at a time, each with a missed schedule and no history, so nothing waits
//! for the clock. Every second one must first replace an active Job. Progress is read from the
//! CronJob's status, so the server may crash at any time.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::{
    batch::v1::{CronJob, Job},
    core::v1::{Namespace, ObjectReference},
};
use kube::{
    Api, Client, Resource, ResourceExt,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
};
use serde_json::json;

use crate::{wait::wait_for_event, workload};

/// Keeps these Jobs separate from those in the ledger.
const NAMESPACE: &str = "due";
/// Leap days only, so that no second time becomes due during a run.
const SCHEDULE: &str = "0 0 29 2 *";
/// The `lastScheduleTime` given to a new CronJob, so that it has missed a run.
const LAST_RUN: &str = "2020-02-29T00:00:00Z";
/// Creates one file per Job, regardless of how many Pods the Job needs.
const SCRIPT: &str = "mkdir -p /evidence/$CRON_JOB; touch /evidence/$CRON_JOB/$JOB";

/// The state of the CronJob after a step.
pub enum CronJobProgress {
    /// No CronJob exists.
    Absent,
    /// Waiting for the server to act after this revision.
    Waiting(String),
    /// The CronJob ran and was audited and deleted.
    Completed,
}

/// Creates the next CronJob; no other may exist. `number` must be unique. With `replaces`, the
/// CronJob gets an active Job to replace.
pub async fn create(client: &Client, number: usize, replaces: bool, evidence: &Path) -> Result<()> {
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace"});
    Api::<Namespace>::all(client.clone())
        .patch(NAMESPACE, &PatchParams::apply("crash"), &Patch::Apply(namespace))
        .await?;
    let name = format!("due-{number}");
    let template = workload::build_pod_template(SCRIPT, evidence, &[("CRON_JOB", &name)]);
    let cron_job = serde_json::from_value(json!({
        "metadata": {"name": name},
        "spec": {
            "schedule": SCHEDULE,
            "timeZone": "Etc/UTC",
            "concurrencyPolicy": if replaces { "Replace" } else { "Allow" },
            "successfulJobsHistoryLimit": 0,
            "jobTemplate": {
                "metadata": {"annotations": workload::short_backoff_annotations()},
                "spec": {"backoffLimit": 1000, "template": template},
            },
        },
    }))?;
    api(client).create(&PostParams::default(), &cron_job).await?;
    Ok(())
}

/// Performs the client's next step without waiting for the server.
///
/// # Errors
///
/// Fails if a request fails or an invariant is violated.
pub async fn step(client: &Client, evidence: &Path) -> Result<CronJobProgress> {
    let api = api(client);
    let list = api.list(&ListParams::default()).await?;
    let Some(cron_job) = list.items.first() else { return Ok(CronJobProgress::Absent) };
    let name = cron_job.name_any();
    let status = cron_job.status.clone().unwrap_or_default();
    if status.last_schedule_time.is_none() {
        let replaces = cron_job.spec.concurrency_policy.as_deref() == Some("Replace");
        let active =
            if replaces { vec![apply_previous_job(client, cron_job).await?] } else { Vec::new() };
        let patch = json!({"status": {"lastScheduleTime": LAST_RUN, "active": active}});
        api.patch_status(&name, &PatchParams::default(), &Patch::Merge(patch)).await?;
    }
    if status.last_successful_time.is_none() || status.active.iter().flatten().next().is_some() {
        return Ok(CronJobProgress::Waiting(list.metadata.resource_version.unwrap_or_default()));
    }
    ensure!(
        json!(status.last_schedule_time) != LAST_RUN,
        "CronJob {name} ran but lastScheduleTime did not advance: {}",
        json!(status)
    );
    let jobs = fs::read_dir(evidence.join(&name))
        .with_context(|| format!("CronJob {name} succeeded but no container ran"))?
        .count();
    ensure!(jobs == 1, "{jobs} Jobs ran for one scheduled time of CronJob {name}");
    let replaced = Api::<Job>::namespaced(client.clone(), NAMESPACE).get_opt(&name).await?;
    ensure!(
        replaced.is_none(),
        "CronJob {name} did not replace its active Job: {}",
        json!(replaced)
    );
    api.delete(&name, &DeleteParams::background()).await?;
    Ok(CronJobProgress::Completed)
}

/// Creates a suspended Job that is owned by the CronJob and named after it. Idempotent.
async fn apply_previous_job(client: &Client, cron_job: &CronJob) -> Result<ObjectReference> {
    let mut spec = json!(cron_job.spec.job_template.spec);
    spec["suspend"] = json!(true);
    let metadata = json!({"ownerReferences": [cron_job.controller_owner_ref(&())]});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec});
    let jobs = Api::<Job>::namespaced(client.clone(), NAMESPACE);
    Ok(jobs
        .patch(&cron_job.name_any(), &PatchParams::apply("crash"), &Patch::Apply(job))
        .await?
        .object_ref(&()))
}

/// Drives the current CronJob, if any, to completion.
///
/// # Errors
///
/// Fails on a timeout or if a step fails.
pub async fn finish(client: &Client, evidence: &Path) -> Result<()> {
    while let CronJobProgress::Waiting(revision) = step(client, evidence).await? {
        wait_for_event(&api(client), &ListParams::default(), &revision)
            .await
            .context("a CronJob did not run its missed schedule")?;
    }
    Ok(())
}

/// Returns the CronJob API for this module's namespace.
pub fn api(client: &Client) -> Api<CronJob> {
    Api::namespaced(client.clone(), NAMESPACE)
}
