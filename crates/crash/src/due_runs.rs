//! One CronJob after the other that has exactly one time due, and keeps no history: that time is run, and by one Job only.
//!
//! In: a client of a server that may die at any moment. Out: the first law that is broken. Never: a wait for the clock; a memory of its
//! own: the CronJob says how far it has got.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::{batch::v1::CronJob, core::v1::Namespace};
use kube::{
    Api, Client, ResourceExt,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
};
use serde_json::json;

use crate::{news::next, workload};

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

/// Only when there is none. `number`: a new one each time.
pub async fn create(client: &Client, number: usize, evidence: &Path) -> Result<()> {
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace"});
    Api::<Namespace>::all(client.clone()).patch(NAMESPACE, &PatchParams::apply("crash"), &Patch::Apply(namespace)).await?;
    let name = format!("due-{number}");
    let template = workload::template(SCRIPT, evidence, &[("CRON_JOB", &name)]);
    let cron_job = serde_json::from_value(json!({"metadata": {"name": name}, "spec": {
        "schedule": SCHEDULE,
        "timeZone": "Etc/UTC",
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
        api.patch_status(&name, &PatchParams::default(), &Patch::Merge(json!({"status": {"lastScheduleTime": LAST_RUN}}))).await?;
    }
    if status.last_successful_time.is_none() || status.active.iter().flatten().next().is_some() {
        return Ok(Step::Waits(list.metadata.resource_version.unwrap_or_default()));
    }
    ensure!(json!(status.last_schedule_time) != LAST_RUN, "CronJob {name} has run, and its time is still due: {}", json!(status));
    let jobs = fs::read_dir(evidence.join(&name)).with_context(|| format!("CronJob {name} has succeeded, and nothing ran"))?.count();
    ensure!(jobs == 1, "{jobs} Jobs have run the one time of CronJob {name}");
    api.delete(&name, &DeleteParams::background()).await?;
    Ok(Step::Ran)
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
