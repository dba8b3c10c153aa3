//! Measures Jobs from creation to completion, tracking their progress with watches.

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
    cluster::BenchCluster,
    nodes::IMAGE,
    report::Measurement,
    usage::{read_self_cpu_time, read_self_memory_mib},
};

/// The name prefix of the Jobs in `run_many_jobs`.
const JOB_NAME_PREFIX: &str = "many-";

/// Builds a Job for the simulated nodes. `mode` is its `completionMode`.
///
/// # Errors
///
/// Fails if the manifest does not deserialize as a Job.
pub fn build_job(
    name: &str,
    completions: i32,
    parallelism: i32,
    mode: &str,
) -> anyhow::Result<Job> {
    Ok(serde_json::from_value(json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name},
        "spec": {
            "completions": completions,
            "parallelism": parallelism,
            "completionMode": mode,
            "template": {
                "spec": {
                    "restartPolicy": "Never",
                    "containers": [{"name": "main", "image": IMAGE, "command": ["true"]}],
                },
            },
        },
    }))?)
}

/// Returns whether the Job is Complete.
///
/// # Errors
///
/// Fails if the Job has failed.
pub fn is_complete(job: &Job) -> anyhow::Result<bool> {
    let conditions =
        job.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let has_condition = |name: &str| {
        conditions.iter().any(|condition| condition.type_ == name && condition.status == "True")
    };
    if has_condition("Failed") {
        bail!("Job {} failed: {conditions:?}", job.metadata.name.as_deref().unwrap_or_default());
    }
    Ok(has_condition("Complete"))
}

/// Waits for a newly created Job to complete.
pub async fn wait_complete(jobs: &Api<Job>, created: Job) -> anyhow::Result<()> {
    watch_job(jobs, created, &mut is_complete).await
}

/// Creates a Job and returns the seconds until it is Complete.
pub async fn time_job(jobs: &Api<Job>, job: &Job) -> anyhow::Result<f64> {
    let start = Instant::now();
    let created = jobs.create(&PostParams::default(), job).await?;
    wait_complete(jobs, created).await?;
    Ok(start.elapsed().as_secs_f64())
}

/// Creates a Job and waits until `pods` of its Pods are ready.
pub async fn wait_ready(jobs: &Api<Job>, job: &Job, pods: i32) -> anyhow::Result<()> {
    let created = jobs.create(&PostParams::default(), job).await?;
    watch_job(jobs, created, &mut |job| {
        Ok(is_complete(job)? || job.status.as_ref().and_then(|status| status.ready) == Some(pods))
    })
    .await
}

type IsDone<'a> = &'a mut (dyn FnMut(&Job) -> anyhow::Result<bool> + Send);

/// Watches one Job until `is_done`, ignoring other Jobs in the namespace.
async fn watch_job(jobs: &Api<Job>, created: Job, is_done: IsDone<'_>) -> anyhow::Result<()> {
    let uid = created.metadata.uid;
    let version = created.metadata.resource_version.unwrap_or_default();
    watch_until_done(jobs, version, 1, &mut |job| Ok(job.metadata.uid == uid && is_done(job)?))
        .await
}

/// Watches until `count` Jobs are done. `is_done` is called for every version of each.
pub async fn watch_until_done(
    jobs: &Api<Job>,
    mut version: String,
    count: usize,
    is_done: IsDone<'_>,
) -> anyhow::Result<()> {
    let mut complete: BTreeMap<String, ()> = BTreeMap::new();
    loop {
        let mut events = jobs.watch(&WatchParams::default(), &version).await?.boxed();
        while let Some(event) = events.try_next().await? {
            if let WatchEvent::Error(status) = &event {
                bail!("the Job watch failed: {}", status.message);
            }
            let (WatchEvent::Added(job) | WatchEvent::Modified(job)) = event else { continue };
            version = job.metadata.resource_version.clone().unwrap_or_default();
            if is_done(&job)? {
                complete.insert(job.metadata.name.unwrap_or_default(), ());
                if complete.len() == count {
                    return Ok(());
                }
            }
        }
    }
}

/// Creates a Job that matches no node, and waits until all its Pods are marked unschedulable.
async fn create_unschedulable_pods(jobs: &Api<Job>, pods: u32) -> anyhow::Result<()> {
    let size = i32::try_from(pods).context("--behind: too many Pods")?;
    let mut job = build_job("backlog", size, size, "NonIndexed")?;
    let template = job
        .spec
        .as_mut()
        .and_then(|spec| spec.template.spec.as_mut())
        .expect("`build_job` sets a Pod template");
    template.node_selector = Some([("bench.piecework.dev/nowhere".into(), "true".into())].into());
    let mut version = jobs
        .create(&PostParams::default(), &job)
        .await?
        .metadata
        .resource_version
        .unwrap_or_default();
    let api = Api::<Pod>::default_namespaced(jobs.clone().into_client());
    let mut unschedulable = BTreeSet::new();
    loop {
        let mut events =
            api.watch(&WatchParams::default().labels("job-name=backlog"), &version).await?.boxed();
        while let Some(event) = events.try_next().await? {
            if let WatchEvent::Error(status) = &event {
                bail!("the Pod watch failed: {}", status.message);
            }
            let WatchEvent::Modified(pod) = event else { continue };
            version = pod.metadata.resource_version.clone().unwrap_or_default();
            if piecework_api::pod::condition(&pod, "PodScheduled").is_some()
                && unschedulable.insert(pod.metadata.name)
                && unschedulable.len() == pods as usize
            {
                return Ok(());
            }
        }
    }
}

/// Measures one Indexed Job.
///
/// # Errors
///
/// Fails if a request or the Job fails, or if the Job reports the wrong number of succeeded Pods.
pub async fn run_indexed_job(
    cluster: &BenchCluster,
    options: &JobOptions,
) -> anyhow::Result<Vec<Measurement>> {
    let jobs: Api<Job> = Api::default_namespaced(cluster.connect().await?);
    let job = build_job("one", options.completions, options.parallelism, "Indexed")?;
    if options.quota {
        let quota = json!({
            "metadata": {"name": "all"},
            "spec": {"hard": {"pods": options.completions.to_string()}},
        });
        let quotas: Api<ResourceQuota> = Api::default_namespaced(cluster.connect().await?);
        quotas.create(&PostParams::default(), &serde_json::from_value(quota)?).await?;
    }
    if let Some(pods) = options.behind.filter(|pods| *pods > 0) {
        create_unschedulable_pods(&jobs, pods).await?;
    }
    let mut largest_status = 0;
    let mut peak_halfway = None;
    let mut observe = |job: &Job| {
        largest_status =
            largest_status.max(serde_json::to_vec(&job.status).map_or(0, |text| text.len()));
        if job.status.as_ref().and_then(|status| status.succeeded) >= Some(options.completions / 2)
        {
            peak_halfway.get_or_insert_with(|| read_self_memory_mib("VmHWM"));
        }
        is_complete(job)
    };
    let start = Instant::now();
    let cpu_time_before = read_self_cpu_time();
    let created = jobs.create(&PostParams::default(), &job).await?;
    watch_job(&jobs, created, &mut observe).await?;
    let elapsed = start.elapsed();
    let cpu_time = read_self_cpu_time().saturating_sub(cpu_time_before);
    let status = jobs.get_status("one").await?.status.unwrap_or_default();
    if status.succeeded != Some(options.completions) {
        bail!(
            "the Job reports {:?} succeeded Pods, expected {}",
            status.succeeded,
            options.completions
        );
    }
    let behind = options
        .behind
        .map(|pods| format!(", behind {pods} unschedulable Pods"))
        .unwrap_or_default();
    let suffix = if options.quota { ", under a quota" } else { &behind };
    let label = format!(
        "one Indexed Job, {} completions, parallelism {}{suffix}",
        options.completions, options.parallelism
    );
    let mut measurements = vec![
        Measurement::new(format!("{label}: create to Complete"), elapsed.as_secs_f64(), "s"),
        Measurement::new(
            format!("{label}: rate"),
            compute_rate(f64::from(options.completions), elapsed),
            "Pods/s",
        ),
        Measurement::new(format!("{label}: largest status"), largest_status as f64, "bytes"),
    ];
    if cluster.is_in_this_process() {
        measurements.extend([
            Measurement::new(
                format!("{label}: CPU time per Pod"),
                1000.0 / compute_rate(f64::from(options.completions), cpu_time),
                "ms",
            ),
            Measurement::new(
                format!("{label}: peak RSS of the first half"),
                peak_halfway.unwrap_or_default(),
                "MiB",
            ),
            Measurement::new(
                format!("{label}: peak RSS, server and simulated nodes"),
                read_self_memory_mib("VmHWM"),
                "MiB",
            ),
            Measurement::new(
                format!("{label}: anonymous memory at the end"),
                read_self_memory_mib("RssAnon"),
                "MiB",
            ),
        ]);
    }
    Ok(measurements)
}

/// Measures many single-Pod Jobs submitted by concurrent clients.
pub async fn run_many_jobs(
    cluster: &BenchCluster,
    options: &JobsOptions,
) -> anyhow::Result<Vec<Measurement>> {
    let watch_api: Api<Job> = Api::default_namespaced(cluster.connect().await?);
    let version =
        watch_api.list(&Default::default()).await?.metadata.resource_version.unwrap_or_default();
    let count = usize::try_from(options.jobs).context("too many Jobs")?;
    let start = Instant::now();
    let mut is_done = |job: &Job| {
        Ok(job.metadata.name.as_ref().is_some_and(|name| name.starts_with(JOB_NAME_PREFIX))
            && is_complete(job)?)
    };
    let watch_task =
        tokio::spawn(
            async move { watch_until_done(&watch_api, version, count, &mut is_done).await },
        );
    let mut clients = JoinSet::new();
    for client in 0..options.clients {
        let jobs: Api<Job> = Api::default_namespaced(cluster.connect().await?);
        let total = options.jobs;
        let step = usize::try_from(options.clients.max(1)).context("too many clients")?;
        clients.spawn(async move {
            for number in (client..total).step_by(step) {
                jobs.create(
                    &PostParams::default(),
                    &build_job(&format!("{JOB_NAME_PREFIX}{number}"), 1, 1, "NonIndexed")?,
                )
                .await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(client) = clients.join_next().await {
        client.context("a client task panicked")??;
    }
    let submitted = start.elapsed();
    watch_task.await.context("the watch task panicked")??;
    let elapsed = start.elapsed();
    let label = format!("{} Jobs of one Pod by {} clients", options.jobs, options.clients);
    let mut measurements = vec![
        Measurement::new(format!("{label}: all submitted"), submitted.as_secs_f64(), "s"),
        Measurement::new(format!("{label}: all Complete"), elapsed.as_secs_f64(), "s"),
        Measurement::new(
            format!("{label}: rate"),
            compute_rate(f64::from(options.jobs), elapsed),
            "Jobs/s",
        ),
    ];
    if cluster.is_in_this_process() {
        measurements.push(Measurement::new(
            format!("{label}: peak RSS, server and simulated nodes"),
            read_self_memory_mib("VmHWM"),
            "MiB",
        ));
        measurements.push(Measurement::new(
            format!("{label}: anonymous memory at the end"),
            read_self_memory_mib("RssAnon"),
            "MiB",
        ));
    }
    Ok(measurements)
}

fn compute_rate(count: f64, time: Duration) -> f64 {
    count / time.as_secs_f64().max(f64::EPSILON)
}
