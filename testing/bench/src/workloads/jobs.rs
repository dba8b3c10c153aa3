//! Jobs from creation to Complete.
//!
//! In: a fleet. Out: times and rates. Never: reads how far a Job is by polling: it watches, as a user would.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context, bail};
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Pod, ResourceQuota},
};
use kube::{
    Api,
    api::{PostParams, WatchEvent, WatchParams},
};
use serde_json::json;
use tokio::{task::JoinSet, time::Instant};

use crate::{
    cli::{JobOptions, JobsOptions},
    cluster::{Fleet, IMAGE},
    report::Figure,
    usage::{own_cpu_time, own_memory_mib},
};

/// What the names of the many Jobs begin with.
const ONE_OF_MANY: &str = "many-";

pub fn job(name: &str, completions: i32, parallelism: i32, mode: &str) -> anyhow::Result<Job> {
    Ok(serde_json::from_value(json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
        "spec": {"completions": completions, "parallelism": parallelism, "completionMode": mode, "template": {"spec": {
            "restartPolicy": "Never", "containers": [{"name": "main", "image": IMAGE, "command": ["true"]}]}}}
    }))?)
}

/// Whether the Job is Complete; an error when it failed.
fn is_complete(job: &Job) -> anyhow::Result<bool> {
    let conditions = job.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let holds = |name: &str| conditions.iter().any(|condition| condition.type_ == name && condition.status == "True");
    if holds("Failed") {
        bail!("Job {} failed: {conditions:?}", job.metadata.name.as_deref().unwrap_or_default());
    }
    Ok(holds("Complete"))
}

/// Follows a Job that has just been created until it is complete.
pub async fn wait_complete(jobs: &Api<Job>, created: Job) -> anyhow::Result<()> {
    follow_one(jobs, created, &mut is_complete).await
}

/// Creates a Job, and returns when so many of its Pods are ready.
pub async fn wait_ready(jobs: &Api<Job>, job: &Job, pods: i32) -> anyhow::Result<()> {
    let created = jobs.create(&PostParams::default(), job).await?;
    follow_one(jobs, created, &mut |job| Ok(is_complete(job)? || job.status.as_ref().and_then(|status| status.ready) == Some(pods))).await
}

type IsDone<'a> = &'a mut (dyn FnMut(&Job) -> anyhow::Result<bool> + Send);

/// Somebody else's Job in the namespace neither ends the measurement nor fails it.
async fn follow_one(jobs: &Api<Job>, created: Job, is_done: IsDone<'_>) -> anyhow::Result<()> {
    let (uid, version) = (created.metadata.uid, created.metadata.resource_version.unwrap_or_default());
    follow(jobs, version, 1, &mut |job| Ok(job.metadata.uid == uid && is_done(job)?)).await
}

/// Until `wanted` Jobs were done. `is_done` sees every version of them.
async fn follow(jobs: &Api<Job>, mut version: String, wanted: usize, is_done: IsDone<'_>) -> anyhow::Result<()> {
    let mut complete: BTreeMap<String, ()> = BTreeMap::new();
    loop {
        let mut events = jobs.watch(&WatchParams::default(), &version).await?.boxed();
        while let Some(event) = events.try_next().await? {
            if let WatchEvent::Error(status) = &event {
                bail!("the watch of Jobs has ended: {}", status.message);
            }
            let (WatchEvent::Added(job) | WatchEvent::Modified(job)) = event else { continue };
            version = job.metadata.resource_version.clone().unwrap_or_default();
            if is_done(&job)? {
                complete.insert(job.metadata.name.unwrap_or_default(), ());
                if complete.len() == wanted {
                    return Ok(());
                }
            }
        }
    }
}

/// Returns when all Pods of a Job were told that no node is for them.
async fn crowd(jobs: &Api<Job>, pods: u32) -> anyhow::Result<()> {
    let size = i32::try_from(pods).context("--behind: too many Pods")?;
    let mut job = job("crowd", size, size, "NonIndexed")?;
    let template = job.spec.as_mut().and_then(|spec| spec.template.spec.as_mut()).expect("the Job has just been made");
    template.node_selector = Some([("bench.piecework.dev/nowhere".into(), "true".into())].into());
    let mut version = jobs.create(&PostParams::default(), &job).await?.metadata.resource_version.unwrap_or_default();
    let (api, mut told) = (Api::<Pod>::default_namespaced(jobs.clone().into_client()), BTreeSet::new());
    loop {
        let mut events = api.watch(&WatchParams::default().labels("job-name=crowd"), &version).await?.boxed();
        while let Some(event) = events.try_next().await? {
            if let WatchEvent::Error(status) = &event {
                bail!("the watch of Pods has ended: {}", status.message);
            }
            let WatchEvent::Modified(pod) = event else { continue };
            version = pod.metadata.resource_version.clone().unwrap_or_default();
            if piecework_api::pod::condition(&pod, "PodScheduled").is_some()
                && told.insert(pod.metadata.name)
                && told.len() == pods as usize
            {
                return Ok(());
            }
        }
    }
}

pub async fn one(fleet: &Fleet, options: &JobOptions) -> anyhow::Result<Vec<Figure>> {
    let jobs: Api<Job> = Api::default_namespaced(fleet.client().await?);
    let job = job("one", options.completions, options.parallelism, "Indexed")?;
    if options.quota {
        let quota = json!({"metadata": {"name": "all"}, "spec": {"hard": {"pods": options.completions.to_string()}}});
        let quotas: Api<ResourceQuota> = Api::default_namespaced(fleet.client().await?);
        quotas.create(&PostParams::default(), &serde_json::from_value(quota)?).await?;
    }
    if let Some(pods) = options.behind.filter(|pods| *pods > 0) {
        crowd(&jobs, pods).await?;
    }
    let (mut largest_status, mut peak_halfway) = (0, None);
    let mut look = |job: &Job| {
        largest_status = largest_status.max(serde_json::to_vec(&job.status).map_or(0, |text| text.len()));
        if job.status.as_ref().and_then(|status| status.succeeded) >= Some(options.completions / 2) {
            peak_halfway.get_or_insert_with(|| own_memory_mib("VmHWM"));
        }
        is_complete(job)
    };
    let (begun, used_before) = (Instant::now(), own_cpu_time());
    let created = jobs.create(&PostParams::default(), &job).await?;
    follow_one(&jobs, created, &mut look).await?;
    let (time, used) = (begun.elapsed(), own_cpu_time().saturating_sub(used_before));
    let status = jobs.get_status("one").await?.status.unwrap_or_default();
    if status.succeeded != Some(options.completions) {
        bail!("counted {:?} of {}", status.succeeded, options.completions);
    }
    let behind = options.behind.map(|pods| format!(", behind {pods} that fit nowhere")).unwrap_or_default();
    let under = if options.quota { ", under a quota" } else { &behind };
    let what = format!("one Indexed Job, {} completions, parallelism {}{under}", options.completions, options.parallelism);
    let mut figures = vec![
        Figure::new(format!("{what}: create to Complete"), time.as_secs_f64(), "s"),
        Figure::new(format!("{what}: rate"), rate(f64::from(options.completions), time), "Pods/s"),
        Figure::new(format!("{what}: largest status"), largest_status as f64, "bytes"),
    ];
    if fleet.is_in_this_process() {
        figures.extend([
            Figure::new(format!("{what}: processor time for each Pod"), 1000.0 / rate(f64::from(options.completions), used), "ms"),
            Figure::new(format!("{what}: peak RSS of the first half"), peak_halfway.unwrap_or_default(), "MiB"),
            Figure::new(format!("{what}: peak RSS, server and simulated nodes"), own_memory_mib("VmHWM"), "MiB"),
            Figure::new(format!("{what}: anonymous memory at the end"), own_memory_mib("RssAnon"), "MiB"),
        ]);
    }
    Ok(figures)
}

pub async fn many(fleet: &Fleet, options: &JobsOptions) -> anyhow::Result<Vec<Figure>> {
    let watching: Api<Job> = Api::default_namespaced(fleet.client().await?);
    let version = watching.list(&Default::default()).await?.metadata.resource_version.unwrap_or_default();
    let wanted = usize::try_from(options.jobs).context("too many Jobs")?;
    let begun = Instant::now();
    let mut is_done = |job: &Job| Ok(job.metadata.name.as_ref().is_some_and(|name| name.starts_with(ONE_OF_MANY)) && is_complete(job)?);
    let done = tokio::spawn(async move { follow(&watching, version, wanted, &mut is_done).await });
    let mut clients = JoinSet::new();
    for client in 0..options.clients {
        let jobs: Api<Job> = Api::default_namespaced(fleet.client().await?);
        let (total, step) = (options.jobs, usize::try_from(options.clients.max(1)).context("too many clients")?);
        clients.spawn(async move {
            for number in (client..total).step_by(step) {
                jobs.create(&PostParams::default(), &job(&format!("{ONE_OF_MANY}{number}"), 1, 1, "NonIndexed")?).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(client) = clients.join_next().await {
        client.context("a client")??;
    }
    let submitted = begun.elapsed();
    done.await.context("the watcher")??;
    let time = begun.elapsed();
    let what = format!("{} Jobs of one Pod by {} clients", options.jobs, options.clients);
    let mut figures = vec![
        Figure::new(format!("{what}: all submitted"), submitted.as_secs_f64(), "s"),
        Figure::new(format!("{what}: all Complete"), time.as_secs_f64(), "s"),
        Figure::new(format!("{what}: rate"), rate(f64::from(options.jobs), time), "Jobs/s"),
    ];
    if fleet.is_in_this_process() {
        figures.push(Figure::new(format!("{what}: peak RSS, server and simulated nodes"), own_memory_mib("VmHWM"), "MiB"));
        figures.push(Figure::new(format!("{what}: anonymous memory at the end"), own_memory_mib("RssAnon"), "MiB"));
    }
    Ok(figures)
}

fn rate(count: f64, time: Duration) -> f64 {
    count / time.as_secs_f64().max(f64::EPSILON)
}
