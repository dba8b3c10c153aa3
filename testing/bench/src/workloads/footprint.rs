//! Measures idle memory, CPU usage and store size, both on a new server and after many finished
//! Jobs and their Pods have been deleted.

use std::time::Duration;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Api,
    api::{DeleteParams, ListParams},
};
use piecework_store::HISTORY_AGE;
use tokio::time::{Instant, sleep};

use super::jobs;
use crate::{
    cli::JobsOptions,
    cluster::BenchCluster,
    report::Measurement,
    usage::{read_self_cpu_time, read_self_memory_mib},
};

/// The length of one idle measurement.
const IDLE_WINDOW: Duration = Duration::from_secs(60);
/// Additional time for a new server to renew its watches and run its other periodic tasks. That
/// pages in 1 or 2 MiB of code, regardless of any Jobs.
const WARMUP: Duration = Duration::from_secs(120);
/// Consecutive measurement windows. The server frees the Jobs' memory in the first and their
/// history in the third, and is idle in the others.
const PHASES: [(Duration, &str); 4] = [
    (IDLE_WINDOW, "a minute later"),
    (IDLE_WINDOW, "two minutes later"),
    (HISTORY_AGE.saturating_sub(IDLE_WINDOW), "after history expiry"),
    (IDLE_WINDOW, "a minute after history expiry"),
];
/// The number of Jobs deleted per request.
const DELETE_BATCH_SIZE: u32 = 2000;

/// Measures idle usage, runs and deletes the Jobs, and measures again in each of the `PHASES`.
pub async fn run(
    cluster: &BenchCluster,
    options: &JobsOptions,
) -> anyhow::Result<Vec<Measurement>> {
    let label = format!("{} finished Jobs deleted", options.jobs);
    let before = IdleUsage::measure(IDLE_WINDOW).await;
    let settled = IdleUsage::measure(WARMUP).await;
    let mut measurements = jobs::run_many_jobs(cluster, options).await?;
    let start = Instant::now();
    delete_all(cluster.connect().await?).await?;
    measurements.push(Measurement::new(
        format!("{label}: until their Pods are gone"),
        start.elapsed().as_secs_f64(),
        "s",
    ));
    measurements
        .extend(before.to_measurements(&label, "before the Jobs, server and simulated nodes"));
    measurements.extend(settled.to_measurements(&label, "before the Jobs, warmed up"));
    for (pause, phase) in PHASES {
        let after = IdleUsage::measure(pause).await;
        measurements.extend(after.to_measurements(&label, phase));
        for (idle, baseline) in
            [(&before, "before the Jobs"), (&settled, "before the Jobs, warmed up")]
        {
            measurements.push(Measurement::new(
                format!("{label}: RSS {phase} / {baseline}"),
                after.memory / idle.memory,
                "x",
            ));
            measurements.push(Measurement::new(
                format!("{label}: CPU {phase} / {baseline}"),
                after.cpu_percent / idle.cpu_percent,
                "x",
            ));
        }
        measurements.extend(
            cluster.read_store_mib().map(|size| {
                Measurement::new(format!("{label}: database size {phase}"), size, "MiB")
            }),
        );
    }
    Ok(measurements)
}

/// This process's resource usage over an idle window.
struct IdleUsage {
    /// Percent of one core.
    cpu_percent: f64,
    /// RSS in MiB.
    memory: f64,
    /// In MiB. More stable than RSS, which depends on how much code the kernel has mapped.
    anonymous_memory: f64,
}

impl IdleUsage {
    async fn measure(pause: Duration) -> Self {
        let before = read_self_cpu_time();
        sleep(pause).await;
        let cpu_percent =
            read_self_cpu_time().saturating_sub(before).div_duration_f64(pause) * 100.0;
        IdleUsage {
            cpu_percent,
            memory: read_self_memory_mib("VmRSS"),
            anonymous_memory: read_self_memory_mib("RssAnon"),
        }
    }

    fn to_measurements(&self, label: &str, phase: &str) -> [Measurement; 3] {
        [
            Measurement::new(format!("{label}: RSS {phase}"), self.memory, "MiB"),
            Measurement::new(
                format!("{label}: anonymous memory {phase}"),
                self.anonymous_memory,
                "MiB",
            ),
            Measurement::new(format!("{label}: CPU {phase}"), self.cpu_percent, "% of a core"),
        ]
    }
}

async fn delete_all(client: kube::Client) -> anyhow::Result<()> {
    let jobs = Api::<Job>::default_namespaced(client.clone());
    let pods = Api::<Pod>::default_namespaced(client);
    let probe = ListParams::default().limit(1);
    let batch = ListParams::default().limit(DELETE_BATCH_SIZE);
    while !jobs.list_metadata(&probe).await?.items.is_empty() {
        // kube omits `limit` from delete requests.
        let mut request = kube::core::Request::new(jobs.resource_url()).list(&batch)?;
        *request.method_mut() = http::Method::DELETE;
        *request.body_mut() = serde_json::to_vec(&DeleteParams::background())?;
        jobs.clone().into_client().request_text(request).await?;
    }
    while !pods.list_metadata(&probe).await?.items.is_empty() {
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
