//! Measures real containers on a server with a durable store and a history.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, ensure};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Api,
    api::{DeleteParams, ListParams},
};
use piecework_fixture::repository;
use serde_json::{Value, json};
use tokio::{
    process::Command,
    time::{Instant, sleep, timeout},
};

use super::{
    Sample, Side,
    results::Metric,
    testbed::{POLL_INTERVAL, Testbed, read_stdout, wait_until_idle},
};
use crate::{directories::create_memory_dir, peers, workloads::jobs::time_job};

const TASKS: u32 = 20_000;
const PODS: u32 = 500;
const PARALLELISM: u32 = 8;
/// The number of tasks whose archived output is read back. That takes one command each.
const SAMPLED_OUTPUTS: u32 = 10;
/// The time for a trial's Pods to be deleted, which includes their grace period.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Writes to the root filesystem and a volume, connects to a Service and logs a line.
const POD_SCRIPT: &str = r"echo scratch > /tmp/scratch
echo result > /data/result
nc $KUBERNETES_SERVICE_HOST $KUBERNETES_SERVICE_PORT -e true
echo done";

/// Returns the interpreter for which `scripts/setup bench` installs HyperQueue.
pub fn find_hyperqueue_python() -> PathBuf {
    repository().join("target/hyperqueue/bin/python")
}

/// Measures the rate of `echo` tasks in batches or, as the reference, on HyperQueue.
pub(super) async fn measure_tasks(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let count = testbed.scale(TASKS);
    let seconds = match side {
        Side::Subject => {
            run_on_new_host(testbed, async |host| host.time_tasks(count).await).await?
        }
        Side::Reference => testbed.supervise(time_hyperqueue(count)).await?,
    };
    let metric =
        Metric { name: "tiny tasks in containers", unit: "tasks/s", against: "HyperQueue" };
    Ok(vec![(metric, f64::from(count) / seconds)])
}

/// Measures the rate of Pods that run [`POD_SCRIPT`] under a memory limit.
pub(super) async fn measure_pods(testbed: &Testbed) -> anyhow::Result<Sample> {
    let count = testbed.scale(PODS);
    let seconds =
        run_on_new_host(testbed, async |host| host.time_pods("pods", count).await).await?;
    let metric = Metric { name: "realistic Pods", unit: "Pods/s", against: "" };
    Ok(vec![(metric, f64::from(count) / seconds)])
}

async fn time_hyperqueue(count: u32) -> anyhow::Result<f64> {
    let directory = create_memory_dir()?;
    let mut command = Command::from(peers::build_isolated_command(&find_hyperqueue_python()));
    command
        .arg(peers::find_script("hyperqueue"))
        .args([count.to_string(), PARALLELISM.to_string()])
        .arg(directory.path());
    let output = read_stdout(&mut command).await?;
    let seconds = output.lines().last().unwrap_or_default().parse();
    seconds.with_context(|| format!("unexpected output from HyperQueue: {output}"))
}

/// Runs `work` on a new server that has the busybox image, then removes all containers.
async fn run_on_new_host(
    testbed: &Testbed,
    work: impl AsyncFnOnce(&Host) -> anyhow::Result<f64>,
) -> anyhow::Result<f64> {
    let layout = testbed.busybox_layout().await?;
    let server = testbed.start_server(&[])?;
    let jobs = Api::default_namespaced(server.process.connect().await?);
    let host = Host { testbed, data_dir: server.directory.path(), jobs };
    let trial = async {
        read_stdout(host.build_command(&["image", "import"]).arg(layout)).await?;
        // The first Pod also creates the bridge and the nftables rules.
        host.time_pods("warm-up", 1).await?;
        wait_until_idle(&[server.process.pid()]).await;
        work(&host).await
    };
    let seconds = testbed.supervise(trial).await;
    // Containers would outlive the server.
    let cleanup = timeout(CLEANUP_TIMEOUT, host.delete_jobs()).await;
    let seconds = seconds?;
    cleanup.context("the trial's Pods were not deleted")??;
    Ok(seconds)
}

/// A server with a node agent.
struct Host<'a> {
    testbed: &'a Testbed,
    data_dir: &'a Path,
    jobs: Api<Job>,
}

impl Host<'_> {
    /// Returns the seconds that `piecework run` takes for `count` tasks, each of which prints its
    /// index.
    async fn time_tasks(&self, count: u32) -> anyhow::Result<f64> {
        let inputs = tempfile::NamedTempFile::new()?;
        fs::write(&inputs, (0..count).map(|index| index.to_string() + "\n").collect::<String>())?;
        let mut command = self.build_command(&["run", "--attach", "--name=tasks", "--batch=auto"]);
        command
            .args(["--image=busybox", "--parallelism", &PARALLELISM.to_string(), "--each-line"])
            .arg(inputs.path())
            .args(["--", "/bin/busybox", "echo", "{}"]);
        let start = Instant::now();
        let output = read_stdout(&mut command).await?;
        let seconds = start.elapsed().as_secs_f64();

        let printed = output.lines().map(|line| line.parse().ok());
        ensure!(is_permutation(printed, count), "`run` did not print each task's output once");
        let attempts = self.read_attempts(&["history", "tasks"], "attempts", count).await?;
        let archived = attempts.iter().map(|attempt| attempt["index"].as_u64());
        ensure!(is_permutation(archived, count), "the history does not have each task once");
        for index in (0..count).step_by(count.div_ceil(SAMPLED_OUTPUTS) as usize) {
            let arguments = ["logs", "job/tasks", "--index", &index.to_string()];
            let text = &self.read_attempts(&arguments, "items", 1).await?[0]["text"];
            ensure!(*text == format!("{index}\n"), "the archived output of task {index} is {text}");
        }
        Ok(seconds)
    }

    /// Returns the seconds from creating a Job of `count` Pods until it is Complete.
    async fn time_pods(&self, name: &str, count: u32) -> anyhow::Result<f64> {
        let pod = json!({
            "restartPolicy": "Never",
            "volumes": [{"name": "data", "emptyDir": {}}],
            "containers": [{
                "name": "main",
                "image": "busybox",
                "imagePullPolicy": "IfNotPresent",
                "command": ["sh", "-ec", POD_SCRIPT],
                "resources": {"limits": {"memory": "64Mi"}},
                "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            }],
        });
        let job = json!({
            "metadata": {"name": name},
            "spec": {
                "completions": count,
                "parallelism": PARALLELISM,
                "backoffLimit": 0,
                "template": {"spec": pod},
            },
        });
        let seconds = time_job(&self.jobs, &serde_json::from_value(job)?).await?;
        let arguments = ["logs", &format!("job/{name}"), "--all"];
        for attempt in self.read_attempts(&arguments, "items", count).await? {
            ensure!(attempt["text"] == "done\n", "a Pod has unexpected output: {attempt}");
        }
        Ok(seconds)
    }

    /// Returns the attempts in `field` of a command's JSON output. There must be `count`, each with
    /// exit code 0 and its complete output.
    async fn read_attempts(
        &self,
        arguments: &[&str],
        field: &str,
        count: u32,
    ) -> anyhow::Result<Vec<Value>> {
        let output = read_stdout(self.build_command(arguments).arg("--output=json")).await?;
        let attempts: Vec<Value> =
            serde_json::from_value(serde_json::from_str::<Value>(&output)?[field].take())?;
        let found = attempts.len();
        ensure!(found == count as usize, "{arguments:?} shows {found} of {count} attempts");
        for attempt in &attempts {
            let has_output =
                attempt["output"] == "Complete" && attempt["outputBytes"].as_u64() > Some(0);
            ensure!(attempt["exitCode"] == 0 && has_output, "unexpected attempt: {attempt}");
        }
        Ok(attempts)
    }

    async fn delete_jobs(&self) -> anyhow::Result<()> {
        self.jobs.delete_collection(&DeleteParams::background(), &ListParams::default()).await?;
        let pods = Api::<Pod>::default_namespaced(self.jobs.clone().into_client());
        while !pods.list_metadata(&ListParams::default().limit(1)).await?.items.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn build_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.testbed.build_command();
        command.args(arguments).arg("--data-dir").arg(self.data_dir);
        command
    }
}

/// Returns whether `indexes` has each number below `count` exactly once, and nothing else.
fn is_permutation(indexes: impl Iterator<Item = Option<u64>>, count: u32) -> bool {
    let mut indexes: Vec<_> = indexes.collect();
    indexes.sort_unstable();
    indexes.into_iter().eq((0..u64::from(count)).map(Some))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_missing_repeated_and_garbled_tasks() {
        let check = |text: &str| is_permutation(text.split(' ').map(|word| word.parse().ok()), 3);
        assert!(check("2 0 1"));
        for text in ["0 1", "0 1 1", "0 1 2 2", "0 1 2 x"] {
            assert!(!check(text), "{text}");
        }
    }
}
