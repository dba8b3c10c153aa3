//! Measures the latency and throughput of real containers that run `true`.
//!
//! Containers, mounts and directories are removed afterwards, or by the next run if this one is
//! killed.

use std::{path::Path, pin::pin};

use anyhow::{Context, anyhow};
use futures::{StreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use kube::Api;
use piecework::{
    client::kubeconfig::load_client,
    control_plane::{
        ControlPlane, config::ControlPlaneConfig, history::HistoryConfig, store::StoreConfig,
    },
    data_dir::{
        self,
        ephemeral::{self, EphemeralDir},
    },
    process::signals,
};
use piecework_apiserver::HistoryMode;
use piecework_images::{ImageStore, host};
use serde_json::json;
use tokio::sync::watch;

use super::jobs::{time_job, wait_ready};
use crate::{
    cli::ContainersOptions,
    report::{Measurement, quantile},
};

/// The time after which a single-container Job is considered unable to start.
const START_DEADLINE_SECONDS: i64 = 60;

/// Runs one round on a temporary control plane with a real node agent.
///
/// # Errors
///
/// Fails if the image cannot be pulled, the control plane or a Job fails, or the run is
/// interrupted.
pub async fn run(
    options: &ContainersOptions,
    work_dir: Option<&Path>,
    mut interrupted: watch::Receiver<bool>,
) -> anyhow::Result<Vec<Measurement>> {
    // Also handle SIGHUP, or containers would outlive this process when its terminal closes.
    let mut interrupts = pin!(stream::select(
        stream::once(signals::wait_for_shutdown(&mut interrupted)),
        signals::listen_for_interrupts()?.map(drop)
    ));
    let data = data_dir::prepare(options.data_dir.clone())?;
    let image_dir = data.join("images");
    let host_image = host::is_host_image(&options.image);
    let base = work_dir.unwrap_or(&data);
    ephemeral::collect_abandoned(base, &HistoryConfig::new(base, HistoryMode::Temporary)).await;
    let store = ImageStore::open(&image_dir)?;
    if !host_image && store.get(&options.image).await?.is_none() {
        tokio::select! {
            biased;
            _ = interrupts.next() => return Err(anyhow!("interrupted")),
            pulled = store.pull(&options.image) => pulled.context("--image")?,
        };
    }
    let ephemeral = EphemeralDir::new(base)?;
    let config = ControlPlaneConfig::ephemeral(
        ephemeral.path().to_owned(),
        StoreConfig::Embedded,
        piecework_controllers::Options::default(),
    );
    let mut control_plane = ControlPlane::start(ControlPlaneConfig {
        image_dir,
        run_agent: true,
        // Unlike a temporary server, a permanent one syncs before it starts a container.
        lifetime: Default::default(),
        history: (!options.no_history)
            .then(|| HistoryConfig::new(ephemeral.path(), HistoryMode::Server)),
        host_image,
        ..config
    })
    .await?;
    let kubeconfig = control_plane.kubeconfig.clone();
    let measurements = tokio::select! {
        biased;
        _ = interrupts.next() => Err(anyhow!("interrupted")),
        measurements = measure(&kubeconfig, options) => measurements,
        error = control_plane.wait_for_failure() => return Err(error),
    };
    control_plane.stop(true).await?;
    ephemeral.remove()?;
    measurements
}

async fn measure(
    kubeconfig: &Path,
    options: &ContainersOptions,
) -> anyhow::Result<Vec<Measurement>> {
    let jobs: Api<Job> = Api::default_namespaced(load_client(kubeconfig).await?);
    let build_single_job = |name: String| {
        build_job(
            &name,
            &options.image,
            &["true"],
            json!({"activeDeadlineSeconds": START_DEADLINE_SECONDS}),
        )
    };
    // Warm up: the first container also creates the bridge and the nftables rules.
    let hint = || format!("--image: does {} contain the `true` command?", options.image);
    time_job(&jobs, &build_single_job("first".into())?).await.with_context(hint)?;
    let mut latencies = Vec::new();
    for number in 0..options.single_jobs {
        latencies
            .push(1000.0 * time_job(&jobs, &build_single_job(format!("single-{number}"))?).await?);
    }
    let mut label =
        format!("{} containers of one Job, {} at a time", options.containers, options.parallelism);
    if options.beside > 0 {
        let sleepers = build_job(
            "sleepers",
            &options.image,
            &["sleep", "1000000"],
            json!({"parallelism": options.beside}),
        )?;
        wait_ready(&jobs, &sleepers, options.beside.into()).await.context("--beside")?;
        label += &format!(", with {} idle containers", options.beside);
    }
    let many = build_job(
        "many",
        &options.image,
        &["true"],
        json!({"completions": options.containers, "parallelism": options.parallelism}),
    )?;
    let rate = f64::from(options.containers) / time_job(&jobs, &many).await?;
    Ok(vec![
        Measurement::new(
            "single-container Job, create to Complete: median",
            quantile(&mut latencies, 0.5),
            "ms",
        ),
        Measurement::new(
            "single-container Job, create to Complete: p99",
            quantile(&mut latencies, 0.99),
            "ms",
        ),
        Measurement::new(format!("{label}: rate"), rate, "/s"),
    ])
}

/// Builds a Job by adding a template to `spec`. It has no retries, so any Pod failure aborts the
/// benchmark.
fn build_job(
    name: &str,
    image: &str,
    command: &[&str],
    mut spec: serde_json::Value,
) -> anyhow::Result<Job> {
    let container = json!({
        "name": "main",
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": command,
    });
    spec["template"] = json!({"spec": {"restartPolicy": "Never", "containers": [container]}});
    spec["backoffLimit"] = 0.into();
    Ok(serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec}))?)
}
