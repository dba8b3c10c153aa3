//! One CronJob after the other that has exactly one time due, and keeps no history: that time is run, and by one Job only. Every other one
//! has to replace a Job first.
//!
//! In: a client of a server that may die at any moment. Out: the first law that is broken. Never: a wait for the clock; a memory of its
//! own: the CronJob says how far it has got.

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

use crate::{wait::next, workload};

/// Apart from the Jobs that the ledger knows.
const NAMESPACE: &str = "due";
/// Leap days: no second time comes while a run lasts.
const SCHEDULE: &str = "0 0 29 2 *";
/// What a new CronJob is told of its last run. So it has missed a time.
const LAST_RUN: &str = "2020-02-29T00:00:00Z";
/// Leaves a file that is named after its Job, however many Pods that needs.
const SCRIPT: &str = "mkdir -p /evidence/$CRON_JOB; touch /evidence/$CRON_JOB/$JOB";

/// What became of the CronJob in one step.
pub enum Step {
    /// There was none.
    Absent,
    /// It is the server's turn since this revision.
    Waits(String),
    /// It has run, was audited, and is deleted.
    Ran,
}

/// Only when there is none. `number`: a new one each time. `replaces`: its last run has not ended, and has to go.
pub async fn create(client: &Client, number: usize, replaces: bool, evidence: &Path) -> Result<()> {
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace"});
    Api::<Namespace>::all(client.clone()).patch(NAMESPACE, &PatchParams::apply("crash"), &Patch::Apply(namespace)).await?;
    let name = format!("due-{number}");
    let template = workload::template(SCRIPT, evidence, &[("CRON_JOB", &name)]);
    let cron_job = serde_json::from_value(json!({"metadata": {"name": name}, "spec": {
        "schedule": SCHEDULE,
        "timeZone": "Etc/UTC",
        "concurrencyPolicy": if replaces { "Replace" } else { "Allow" },
        "successfulJobsHistoryLimit": 0,
        "jobTemplate": {"metadata": {"annotations": workload::short_backoff()}, "spec": {"backoffLimit": 1000, "template": template}},
    }}))?;
    api(client).create(&PostParams::default(), &cron_job).await?;
    Ok(())
}

/// Does what is the user's to do, without waiting.
pub async fn step(client: &Client, evidence: &Path) -> Result<Step> {
    let api = api(client);
    let list = api.list(&ListParams::default()).await?;
    let Some(cron_job) = list.items.first() else { return Ok(Step::Absent) };
    let (name, status) = (cron_job.name_any(), cron_job.status.clone().unwrap_or_default());
    if status.last_schedule_time.is_none() {
        let replaces = cron_job.spec.concurrency_policy.as_deref() == Some("Replace");
        let active = if replaces { vec![last_run(client, cron_job).await?] } else { Vec::new() };
        let patch = json!({"status": {"lastScheduleTime": LAST_RUN, "active": active}});
        api.patch_status(&name, &PatchParams::default(), &Patch::Merge(patch)).await?;
    }
    if status.last_successful_time.is_none() || status.active.iter().flatten().next().is_some() {
        return Ok(Step::Waits(list.metadata.resource_version.unwrap_or_default()));
    }
    ensure!(json!(status.last_schedule_time) != LAST_RUN, "CronJob {name} has run, and its time is still due: {}", json!(status));
    let jobs = fs::read_dir(evidence.join(&name)).with_context(|| format!("CronJob {name} has succeeded, and nothing ran"))?.count();
    ensure!(jobs == 1, "{jobs} Jobs have run the one time of CronJob {name}");
    let replaced = Api::<Job>::namespaced(client.clone(), NAMESPACE).get_opt(&name).await?;
    ensure!(replaced.is_none(), "CronJob {name} has run beside the Job that it had to replace: {}", json!(replaced));
    api.delete(&name, &DeleteParams::background()).await?;
    Ok(Step::Ran)
}

/// A Job of the CronJob, with its name, that never ends. Asked for again, it is the same one.
async fn last_run(client: &Client, cron_job: &CronJob) -> Result<ObjectReference> {
    let mut spec = json!(cron_job.spec.job_template.spec);
    spec["suspend"] = json!(true);
    let metadata = json!({"ownerReferences": [cron_job.controller_owner_ref(&())]});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec});
    let jobs = Api::<Job>::namespaced(client.clone(), NAMESPACE);
    Ok(jobs.patch(&cron_job.name_any(), &PatchParams::apply("crash"), &Patch::Apply(job)).await?.object_ref(&()))
}

/// Until none is left.
pub async fn finish(client: &Client, evidence: &Path) -> Result<()> {
    while let Step::Waits(revision) = step(client, evidence).await? {
        next(&api(client), &ListParams::default(), &revision).await.context("a CronJob does not run the time that is due")?;
    }
    Ok(())
}

pub fn api(client: &Client) -> Api<CronJob> {
    Api::namespaced(client.clone(), NAMESPACE)
}
