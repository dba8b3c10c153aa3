//! Measures one Indexed Job on simulated nodes: with many nodes, on etcd, and on Kubernetes.

use std::path::Path;

use anyhow::ensure;
use k8s_openapi::api::{batch::v1::Job, core::v1::Node};
use kube::{Api, api::ListParams};
use piecework::client::kubeconfig::load_client;
use piecework_client::throttle::with_limits;
use piecework_fixture::{etcd::Etcd, kubernetes::Kubernetes};
use tokio::time::sleep;

use super::{
    Sample, Side,
    results::Metric,
    testbed::{POLL_INTERVAL, Testbed, sum_cpu_seconds, wait_until_idle},
};
use crate::{
    nodes::{FailedWrites, UNLIMITED_PODS},
    usage::read_memory_mib,
    workloads::jobs::{build_job, time_job},
};

const PARALLELISM: i32 = 500;
const FEW_NODES: u32 = 4;
const MANY_NODES: u32 = 1000;

/// What a Job has cost the processes of a control plane.
struct JobCost {
    pods_per_second: f64,
    cpu_millis_per_pod: f64,
    anonymous_mib: f64,
}

/// Measures the server's CPU time per Pod with many nodes or, as the reference, with few. Fails
/// if a status update or a heartbeat does.
pub(super) async fn measure_nodes(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let nodes = match side {
        Side::Subject => testbed.scale(MANY_NODES),
        Side::Reference => FEW_NODES,
    };
    let server = testbed.start_server(&["--no-agent"])?;
    let process = &server.process;
    let nodes = server.connect_nodes(nodes).await?;
    let failures = FailedWrites::default();
    let nodes = nodes.into_iter().map(|client| failures.observe(client)).collect();
    let cost =
        run_job(testbed, &process.kubeconfig, &[process.pid()], nodes, 5000, Some(&failures))
            .await?;
    let metric = Metric { name: "1,000 nodes: server's CPU", unit: "ms/Pod", against: "4 nodes" };
    Ok(vec![(metric, cost.cpu_millis_per_pod)])
}

/// Measures the throughput of a server whose store is one etcd member on the same disk.
pub(super) async fn measure_etcd(testbed: &Testbed) -> anyhow::Result<Sample> {
    let etcd = Etcd::start_in(testbed.create_dir()?, 1, None);
    let store = format!("--store=etcd={}", etcd.urls().join(","));
    let server = testbed.start_server(&["--no-agent", &store])?;
    let processes = [etcd.processes(), vec![server.process.pid()]].concat();
    let nodes = server.connect_nodes(FEW_NODES).await?;
    let cost = run_job(testbed, &server.process.kubeconfig, &processes, nodes, 3000, None).await?;
    let metric = |name, unit| Metric { name, unit, against: "" };
    Ok(vec![
        (metric("etcd: rate", "Pods/s"), cost.pods_per_second),
        (metric("etcd: CPU of server and etcd", "ms/Pod"), cost.cpu_millis_per_pod),
    ])
}

/// Measures the server or, as the reference, upstream's control plane without client rate limits.
pub(super) async fn measure_kubernetes(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let (server, upstream);
    let (kubeconfig, processes) = match side {
        Side::Subject => {
            server = testbed.start_server(&["--no-agent"])?;
            (server.process.kubeconfig.clone(), vec![server.process.pid()])
        }
        Side::Reference => {
            upstream = Kubernetes::start(Etcd::start_in(testbed.create_dir()?, 1, None));
            (upstream.kubeconfig(), upstream.processes())
        }
    };
    // On both sides, the nodes use the administrator's credentials.
    let mut nodes = Vec::new();
    for _ in 0..FEW_NODES {
        nodes.push(with_limits(load_client(&kubeconfig).await?));
    }
    let cost = run_job(testbed, &kubeconfig, &processes, nodes, 1000, None).await?;
    let metric = |name, unit| Metric { name, unit, against: "Kubernetes" };
    Ok(vec![
        (metric("control plane: rate", "Pods/s"), cost.pods_per_second),
        (metric("control plane: CPU", "ms/Pod"), cost.cpu_millis_per_pod),
        (metric("control plane: anonymous memory", "MiB"), cost.anonymous_mib),
    ])
}

/// Runs a Job on the control plane that consists of `processes`. `completions` is not yet scaled.
async fn run_job(
    testbed: &Testbed,
    kubeconfig: &Path,
    processes: &[u32],
    nodes: Vec<kube::Client>,
    completions: u32,
    failures: Option<&FailedWrites>,
) -> anyhow::Result<JobCost> {
    let completions = i32::try_from(testbed.scale(completions))?;
    let client = load_client(kubeconfig).await?;
    let jobs = Api::<Job>::default_namespaced(client.clone());
    let work = async {
        wait_until_untainted(&Api::all(client)).await?;
        time_job(&jobs, &build_job("warm-up", 1, 1, "Indexed")?).await?;
        wait_until_idle(processes).await;
        let job = build_job("measured", completions, PARALLELISM, "Indexed")?;
        let before = sum_cpu_seconds(processes);
        let seconds = time_job(&jobs, &job).await?;
        let cpu_seconds = sum_cpu_seconds(processes) - before;
        let status = jobs.get("measured").await?.status.unwrap_or_default();
        ensure!(
            status.succeeded == Some(completions) && status.failed.unwrap_or(0) == 0,
            "expected {completions} successes and no failure, but the Job reports {status:?}"
        );
        failures.map(FailedWrites::ensure_none).transpose()?;
        Ok(JobCost {
            pods_per_second: f64::from(completions) / seconds,
            cpu_millis_per_pod: 1000.0 * cpu_seconds / f64::from(completions),
            anonymous_mib: processes.iter().map(|pid| read_memory_mib(*pid, "RssAnon")).sum(),
        })
    };
    testbed.run_with_nodes(nodes, UNLIMITED_PODS, work).await
}

/// Waits until the node controller has removed the `not-ready` taint of every new Node.
async fn wait_until_untainted(nodes: &Api<Node>) -> anyhow::Result<()> {
    let is_tainted = |node: Node| node.spec.and_then(|spec| spec.taints?.pop()).is_some();
    while nodes.list(&ListParams::default()).await?.into_iter().any(is_tainted) {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
