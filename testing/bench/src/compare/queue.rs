//! Measures how long a user waits for an answer from a server with many waiting Jobs.

use std::{fs, process::Stdio};

use anyhow::{Context, ensure};
use http::{Request, header};
use http_body_util::BodyExt;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use k8s_openapi::api::batch::v1::Job;
use kube::Api;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    time::Instant,
};

use super::{
    Sample, Side,
    backlog::{Backlog, NODES, PODS_PER_NODE},
    results::Metric,
    testbed::{Testbed, TrialServer, read_stdout, wait_until_idle},
};
use crate::{
    nodes::{ENDLESS_CONTAINER, SimulatedNodes},
    workloads::jobs::{build_job, wait_ready},
};

/// A server whose nodes are full, and the Jobs that wait for them. Trials only read, so they share
/// it.
pub(super) struct Queue {
    pub nodes: SimulatedNodes,
    server: TrialServer,
    length: u32,
}

impl Queue {
    /// Starts a server with 20,000 waiting Jobs or, as the reference, with 200.
    pub async fn fill(testbed: &Testbed, side: Side) -> anyhow::Result<Self> {
        let length = testbed.scale(if side == Side::Subject { 20_000 } else { 200 });
        let server = testbed.start_server(&["--no-agent"])?;
        let nodes =
            SimulatedNodes::start(server.connect_nodes(NODES).await?, PODS_PER_NODE).await?;
        occupy_nodes(&Api::default_namespaced(server.process.connect().await?)).await?;
        Backlog::connect(&server.process).await?.create_jobs(0..length).await?;
        Ok(Queue { nodes, server, length })
    }

    /// Asks each question once.
    pub async fn measure(&self, testbed: &Testbed) -> anyhow::Result<Sample> {
        let last = format!("waiting-{}", self.length - 1);
        let why = self.time_command(testbed, &["why", &last], "is waiting").await?;
        // `queue` lists 20 of them.
        let rest = match self.length.saturating_sub(20) {
            0 => last.clone(),
            omitted => format!("and {omitted} more Job"),
        };
        let queue = self.time_command(testbed, &["queue"], &rest).await?;
        let history = self.time_command(testbed, &["history"], "waiting-").await?;
        let dashboard = self.time_dashboard(testbed).await?;
        let memory = self.measure_listing(testbed).await?;
        let metric = |name| Metric { name, unit: "ms", against: "200 Jobs" };
        Ok(vec![
            (metric("20,000 waiting Jobs: why"), 1000.0 * why),
            (metric("20,000 waiting Jobs: queue"), 1000.0 * queue),
            (metric("20,000 waiting Jobs: history"), 1000.0 * history),
            (metric("20,000 waiting Jobs: dashboard's queue"), 1000.0 * dashboard),
            (Metric { unit: "MiB", ..metric("20,000 waiting Jobs: memory of get jobs") }, memory),
        ])
    }

    /// Returns the peak memory of `get jobs` in MiB. A direct child would inherit our own peak.
    async fn measure_listing(&self, testbed: &Testbed) -> anyhow::Result<f64> {
        let report = self.server.directory.path().join("peak-kib");
        let mut command = Command::new("time");
        command.args(["--format=%M", "--output"]).arg(&report).arg(&testbed.program);
        command.args(["get", "jobs", "--kubeconfig"]).arg(&self.server.process.kubeconfig);
        let table = read_stdout(command.env("PIECEWORK_CONFIG", "/dev/null")).await?;
        let count = table.matches("waiting-").count();
        ensure!(count == self.length as usize, "`get jobs` listed {count} waiting Jobs");
        Ok(fs::read_to_string(report)?.trim().parse::<f64>()? / 1024.0)
    }

    /// Returns the seconds that a command takes. Its output must contain `expected`.
    async fn time_command(
        &self,
        testbed: &Testbed,
        arguments: &[&str],
        expected: &str,
    ) -> anyhow::Result<f64> {
        wait_until_idle(&[self.server.process.pid()]).await;
        let start = Instant::now();
        let output = read_stdout(&mut self.build_command(testbed, arguments)).await?;
        let seconds = start.elapsed().as_secs_f64();
        ensure!(output.contains(expected), "{arguments:?} did not print {expected:?}: {output}");
        Ok(seconds)
    }

    /// Returns the seconds that a new dashboard, which has cached nothing, takes to send the queue.
    async fn time_dashboard(&self, testbed: &Testbed) -> anyhow::Result<f64> {
        let mut command = self.build_command(testbed, &["ui", "--print-url"]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut dashboard = command.kill_on_drop(true).spawn()?;
        let stdout = dashboard.stdout.as_mut().context("stdout is not a pipe")?;
        let link = BufReader::new(stdout).lines().next_line().await?.unwrap_or_default();
        let (origin, code) = link.split_once("/#code=").context("`ui` printed no link")?;
        let login = Request::post(format!("{origin}/ui/api/login"))
            .header(header::CONTENT_TYPE, "application/json")
            .body(json!({"code": code}).to_string())?;
        let session: Value = serde_json::from_str(&send(login).await?)?;
        let token = session["token"].as_str().context("the dashboard sent no token")?;
        let request = Request::get(format!("{origin}/ui/api/queue"))
            .header(header::AUTHORIZATION, format!("Bearer {token}"))
            .body(String::new())?;

        wait_until_idle(&[self.server.process.pid()]).await;
        let start = Instant::now();
        let view = send(request).await?;
        let seconds = start.elapsed().as_secs_f64();
        dashboard.kill().await?;
        ensure!(view.contains("\"waiting-"), "the dashboard lists no waiting Job: {view}");
        Ok(seconds)
    }

    fn build_command(&self, testbed: &Testbed, arguments: &[&str]) -> Command {
        let mut command = testbed.build_command();
        command.args(arguments).arg("--kubeconfig").arg(&self.server.process.kubeconfig);
        command
    }
}

/// Fills every node with Pods that outlast the benchmark.
async fn occupy_nodes(jobs: &Api<Job>) -> anyhow::Result<()> {
    let pods = i32::try_from(NODES * PODS_PER_NODE)?;
    let mut job = serde_json::to_value(build_job("running", pods, pods, "Indexed")?)?;
    job["spec"]["template"]["spec"]["containers"][0]["name"] = json!(ENDLESS_CONTAINER);
    wait_ready(jobs, &serde_json::from_value(job)?, pods).await
}

/// Returns the body of a successful response.
async fn send(request: Request<String>) -> anyhow::Result<String> {
    let client = Client::builder(TokioExecutor::new()).build_http::<String>();
    let (head, body) = client.request(request).await?.into_parts();
    let body = String::from_utf8(body.collect().await?.to_bytes().to_vec())?;
    ensure!(head.status.is_success(), "the dashboard answered {}: {body}", head.status);
    Ok(body)
}
