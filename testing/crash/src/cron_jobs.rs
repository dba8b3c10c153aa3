//! CronJobs of every minute beside the other work: each keeps to its minute and to its limits.
//!
//! In: a client, a random choice. Out: CronJobs that come, change and go; the first law that is broken. Never: a Job of its own (the
//! CronJobs make them).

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
    Rng,
    rngs::StdRng,
    seq::{IndexedRandom, IteratorRandom},
};
use serde_json::json;

use crate::audit;

const NAMESPACE: &str = "cron";
/// CronJobs that exist at the same time.
const COUNT: usize = 12;
/// A Job of this minute is there so long after its begin at the latest; the machine is busy all the time.
const LATEST: SignedDuration = SignedDuration::from_secs(90);

pub struct CronJobs {
    api: Api<CronJob>,
    jobs: Api<Job>,
    created: usize,
}

impl CronJobs {
    pub async fn begin(client: &Client) -> Result<Self> {
        let namespace: Namespace = serde_json::from_value(json!({"metadata": {"name": NAMESPACE}}))?;
        Api::all(client.clone()).create(&PostParams::default(), &namespace).await?;
        let (api, jobs) = (Api::namespaced(client.clone(), NAMESPACE), Api::namespaced(client.clone(), NAMESPACE));
        Ok(CronJobs { api, jobs, created: 0 })
    }

    /// Looks at all of them; then one may go, one may be suspended or go on, and new ones come.
    pub async fn look(&mut self, random: &mut StdRng) -> Result<()> {
        let there = self.api.list(&ListParams::default()).await?.items;
        let jobs = self.jobs.list(&ListParams::default()).await?.items;
        for cron_job in &there {
            holds(cron_job, &jobs, now())
                .with_context(|| format!("CronJob {}: {}", cron_job.name_any(), json!([cron_job.spec, cron_job.status])))?;
        }
        if let Some(cron_job) = there.iter().choose(random).filter(|_| random.random_bool(0.2)) {
            let suspended = cron_job.spec.suspend.unwrap_or(false);
            let change = json!({"spec": {"suspend": !suspended}});
            self.api.patch(&cron_job.name_any(), &PatchParams::default(), &Patch::Merge(change)).await?;
        }
        let mut count = there.len();
        if let Some(cron_job) = there.iter().choose(random).filter(|_| count == COUNT && random.random_bool(0.1)) {
            self.api.delete(&cron_job.name_any(), &DeleteParams::default()).await?;
            count -= 1;
        }
        for _ in count..COUNT {
            self.created += 1;
            self.api.create(&PostParams::default(), &cron_job(self.created, random)?).await?;
        }
        Ok(())
    }

    /// With their Jobs and Pods.
    pub async fn end(self) -> Result<()> {
        self.api.delete_collection(&DeleteParams::background(), &ListParams::default()).await?;
        Ok(())
    }
}

#[allow(clippy::disallowed_methods)] // What is looked at is a real server, which has the real time.
fn now() -> Timestamp {
    Timestamp::now()
}

fn cron_job(number: usize, random: &mut StdRng) -> Result<CronJob> {
    let policy = *["Allow", "Forbid", "Replace"].choose(random).unwrap_or(&"Allow");
    // The longest is still there when the next minute comes.
    let command = *["true", "sleep 20", "sleep 70", "exit 3"].choose(random).unwrap_or(&"true");
    let mut job = json!({"backoffLimit": 1, "template": {"spec": {
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "main", "image": "busybox", "imagePullPolicy": "IfNotPresent", "command": ["sh", "-c", command]}],
    }}});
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

/// One that runs has been scheduled in the last minute, and does not keep more ended Jobs than it may.
fn holds(cron_job: &CronJob, jobs: &[Job], now: Timestamp) -> Result<()> {
    let spec = &cron_job.spec;
    let status = cron_job.status.clone().unwrap_or_default();
    let changed = cron_job.metadata.managed_fields.iter().flatten().filter_map(|entry| entry.time.as_ref()).map(|time| time.0).max();
    let known = [changed, cron_job.metadata.creation_timestamp.as_ref().map(|time| time.0), status.last_schedule_time.map(|time| time.0)];
    let last = known.into_iter().flatten().max().unwrap_or(now);
    // While a Job of `Forbid` runs, its CronJob lets the minutes pass.
    let waits = spec.suspend == Some(true) || spec.concurrency_policy.as_deref() == Some("Forbid");
    let late = now.duration_since(last) > LATEST + SignedDuration::from_mins(1);
    ensure!(waits || !late, "nothing was scheduled since {last}");
    let mut ended: BTreeMap<bool, i32> = BTreeMap::new();
    let own = jobs.iter().filter(|job| job.owner_references().iter().any(|owner| Some(&owner.uid) == cron_job.metadata.uid.as_ref()));
    for job in own.filter(|job| audit::has_ended(job) && job.metadata.deletion_timestamp.is_none()) {
        *ended.entry(job.status.as_ref().is_some_and(|status| status.completion_time.is_some())).or_default() += 1;
    }
    let limits = [(true, spec.successful_jobs_history_limit), (false, spec.failed_jobs_history_limit)];
    for (succeeded, limit) in limits {
        let kept = ended.get(&succeeded).copied().unwrap_or(0);
        // One that has ended in this very moment is not cleaned up yet; several can end at once.
        let most = limit.unwrap_or(3) + 2;
        ensure!(kept <= most, "{kept} Jobs are kept that have {}", if succeeded { "succeeded" } else { "failed" });
    }
    Ok(())
}
