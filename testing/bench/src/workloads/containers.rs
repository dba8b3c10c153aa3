//! Real containers: a Job of many that end at once, and Jobs of one on an idle server.
//!
//! In: an image that has `true`. Out: a rate and latencies. Never: a container, a mount or a directory left behind; what a killed
//! measurement leaves, the next one in that directory removes.

use std::{path::Path, pin::pin};

use anyhow::{Context, anyhow};
use futures::{StreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use kube::{Api, api::PostParams};
use piecework::{
    client::kubeconfig::client_of,
    control_plane::{ControlPlane, config::Plan, store::StorePlan},
    data_dir::{
        self,
        ephemeral::{self, Ephemeral},
    },
    process::signals,
};
use piecework_images::{ImageStore, host};
use serde_json::json;
use tokio::{sync::watch, time::Instant};

use super::jobs::{wait_complete, wait_ready};
use crate::{
    cli::ContainersOptions,
    report::{Figure, quantile},
};

/// Seconds after which a Job of one container counts as one that cannot start.
const START_DEADLINE_SECONDS: i64 = 60;

pub async fn run(
    options: &ContainersOptions,
    work_dir: Option<&Path>,
    mut interrupted: watch::Receiver<bool>,
) -> anyhow::Result<Vec<Figure>> {
    // Also a terminal that is closed: containers would outlive this process.
    let mut interrupts = pin!(stream::select(stream::once(signals::raised(&mut interrupted)), signals::interrupts()?));
    let data = data_dir::prepare(options.data_dir.clone())?;
    let (images, host_image) = (data.join("images"), host::is_named(&options.image));
    let base = work_dir.unwrap_or(&data);
    ephemeral::collect_abandoned(base).await;
    let store = ImageStore::open(&images)?;
    if !host_image && store.get(&options.image).await?.is_none() {
        tokio::select! {
            biased;
            _ = interrupts.next() => return Err(anyhow!("interrupted")),
            pulled = store.pull(&options.image) => pulled.context("--image")?,
        };
    }
    let ephemeral = Ephemeral::new(base)?;
    let plan = Plan::short_lived(ephemeral.path().to_owned(), StorePlan::Embedded, piecework_controllers::Options::default());
    let mut house = ControlPlane::start(Plan { images, agent: true, host_image, ..plan }).await?;
    let kubeconfig = house.kubeconfig.clone();
    let figures = tokio::select! {
        biased;
        _ = interrupts.next() => Err(anyhow!("interrupted")),
        figures = measure(&kubeconfig, options) => figures,
        error = house.broken() => return Err(error),
    };
    house.stop(true).await?;
    ephemeral.remove()?;
    figures
}

async fn measure(kubeconfig: &Path, options: &ContainersOptions) -> anyhow::Result<Vec<Figure>> {
    let jobs: Api<Job> = Api::default_namespaced(client_of(kubeconfig).await?);
    let single = |name: String| job(&name, &options.image, &["true"], json!({"activeDeadlineSeconds": START_DEADLINE_SECONDS}));
    // The first container also makes the bridge and the rules of the packet filter.
    let hint = || format!("--image: does {} have the program `true`?", options.image);
    seconds_to_complete(&jobs, &single("first".into())?).await.with_context(hint)?;
    let mut latencies = Vec::new();
    for number in 0..options.single_jobs {
        latencies.push(1000.0 * seconds_to_complete(&jobs, &single(format!("single-{number}"))?).await?);
    }
    let mut what = format!("{} containers of one Job, {} at a time", options.containers, options.parallelism);
    if options.beside > 0 {
        let sleepers = job("sleepers", &options.image, &["sleep", "1000000"], json!({"parallelism": options.beside}))?;
        wait_ready(&jobs, &sleepers, options.beside.into()).await.context("--beside")?;
        what += &format!(", beside {} that sleep", options.beside);
    }
    let many = job("many", &options.image, &["true"], json!({"completions": options.containers, "parallelism": options.parallelism}))?;
    let rate = f64::from(options.containers) / seconds_to_complete(&jobs, &many).await?;
    Ok(vec![
        Figure::new("a Job of one container, create to Complete: median", quantile(&mut latencies, 0.5), "ms"),
        Figure::new("a Job of one container, create to Complete: 99th of a hundred", quantile(&mut latencies, 0.99), "ms"),
        Figure::new(format!("{what}: rate"), rate, "/s"),
    ])
}

/// `spec` without its template. The first Pod that fails ends the measurement.
fn job(name: &str, image: &str, command: &[&str], mut spec: serde_json::Value) -> anyhow::Result<Job> {
    let container = json!({"name": "main", "image": image, "imagePullPolicy": "IfNotPresent", "command": command});
    spec["template"] = json!({"spec": {"restartPolicy": "Never", "containers": [container]}});
    spec["backoffLimit"] = 0.into();
    Ok(serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec}))?)
}

async fn seconds_to_complete(jobs: &Api<Job>, job: &Job) -> anyhow::Result<f64> {
    let begun = Instant::now();
    let created = jobs.create(&PostParams::default(), job).await?;
    wait_complete(jobs, created).await?;
    Ok(begun.elapsed().as_secs_f64())
}
