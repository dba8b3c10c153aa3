//! A cluster of a given size that a test drives step by step, with all auditors enabled.

use std::{sync::Arc, time::Duration};

use piecework_controllers::SchedulingOrder;
use piecework_scripted_runtime::ScriptedExit;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    audit::{JOBS, PODS},
    faults::Faults,
    fixture::Fixture,
    journal::Journal,
    simulation::Simulation,
    workload::PlannedJob,
};

/// The run times of ordinary Pods. They differ, so that a node never drains by chance.
pub const RUN_TIMES_MS: [u64; 4] = [13_100, 17_300, 19_700, 23_900];
/// The run time of Pods that only exit through [`Scenario::finish`].
pub const UNTIL_FINISHED_MS: [u64; 1] = [86_400_000];
/// How many simulated seconds a test waits for something that should happen.
pub const TIMEOUT_SECONDS: u32 = 120;

/// The cluster of a scenario. Every node has devices.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    /// Determines latencies, run times and generated names.
    pub seed: u64,
    pub nodes: usize,
    pub max_pods: u32,
    pub order: SchedulingOrder,
}

impl Layout {
    /// Returns a single node in the default order, limited only by its devices.
    pub fn new(seed: u64) -> Self {
        Layout { seed, nodes: 1, max_pods: 110, order: SchedulingOrder::default() }
    }

    /// Starts the cluster without random faults, and runs `test` on it. The variable
    /// `SCENARIO_SEED` is added to the seed.
    pub fn run<T>(mut self, test: impl AsyncFnOnce(&mut Scenario) -> T) -> T {
        self.seed += std::env::var("SCENARIO_SEED").map_or(0, |seed| seed.parse::<u64>().unwrap());
        println!("{self:?}");
        let fixture = Arc::new(Fixture::new().unwrap());
        crate::build_runtime().block_on(async {
            let faults = Faults::new(self.seed, Some(Arc::default()));
            let mut simulation =
                Simulation::new(self.seed, fixture, faults, Journal::default()).unwrap();
            simulation.cluster.reconfigure(self.nodes, self.max_pods, self.order).unwrap();
            simulation.start_all().await.unwrap();
            let mut scenario = Scenario { simulation };
            scenario.advance(5).await;
            test(&mut scenario).await
        })
    }
}

/// A running cluster. Jobs are identified by the name of their container.
pub struct Scenario {
    pub simulation: Simulation,
}

impl Scenario {
    pub async fn create_namespace(&self, name: &str, weight: f64) {
        self.simulation.users.create_namespace(name, weight).await.unwrap();
    }

    pub async fn submit(&self, job: PlannedJob) {
        for host in self.simulation.cluster.hosts() {
            host.set_script(&job.container, job.script.clone());
        }
        self.simulation
            .users
            .in_namespace(job.namespace())
            .create_job(&job.manifest)
            .await
            .unwrap();
    }

    pub async fn advance(&mut self, seconds: u64) {
        self.simulation.audit_until(Instant::now() + Duration::from_secs(seconds)).await.unwrap();
    }

    /// Returns whether `condition` holds within [`TIMEOUT_SECONDS`]. It is evaluated every second.
    #[must_use]
    pub async fn wait_until(&mut self, mut condition: impl FnMut(&Self) -> bool) -> bool {
        for _ in 0..TIMEOUT_SECONDS {
            self.advance(1).await;
            if condition(self) {
                return true;
            }
        }
        false
    }

    pub async fn wait_for_running(&mut self, name: &str, count: usize) {
        let is_reached = self.wait_until(|scenario| scenario.count_running(name) == count).await;
        assert!(is_reached, "{name} does not have {count} running Pods");
    }

    pub fn count_running(&self, name: &str) -> usize {
        let running = self.simulation.cluster.hosts().flat_map(|host| host.list_running());
        running.filter(|spec| spec.name == name).count()
    }

    pub fn count_started(&self, name: &str) -> usize {
        let starts = self.simulation.cluster.hosts().flat_map(|host| host.starts());
        starts.filter(|start| start.container == name).count()
    }

    /// Returns the Job's stored Pods.
    pub fn list_pods(&self, name: &str) -> Vec<&Value> {
        let pods = self.simulation.audit.list(PODS);
        pods.filter(|pod| pod["spec"]["containers"][0]["name"] == name).collect()
    }

    /// Makes the Job's running containers succeed.
    pub fn finish(&self, name: &str) {
        for host in self.simulation.cluster.hosts() {
            for spec in host.list_running().iter().filter(|spec| spec.name == name) {
                host.scripted.finish(&spec.id, ScriptedExit::Code(0));
            }
        }
    }

    /// Asserts that no Pod has failed, as one that an agent rejects would.
    pub fn assert_no_failures(&self) {
        for job in self.simulation.audit.list(JOBS) {
            assert_eq!(job["status"]["failed"].as_u64().unwrap_or(0), 0, "{job}");
        }
    }
}

impl Drop for Scenario {
    /// Prints the unfinished and failed Pods, which the test runner shows after a failure.
    fn drop(&mut self) {
        let pods = self.simulation.audit.list(PODS);
        for pod in pods.filter(|pod| pod["status"]["phase"] != "Succeeded") {
            let name = &pod["metadata"]["name"];
            let status = &pod["status"];
            let message = status.get("message").unwrap_or(&status["conditions"][0]["message"]);
            println!("{name} {} {message}", status["phase"]);
        }
    }
}

/// Returns a Job whose `count` Pods all run at once and wait for [`Scenario::finish`].
pub fn build_group(namespace: &str, name: &str, count: usize) -> PlannedJob {
    let mut job = PlannedJob::new(namespace, name, &UNTIL_FINISHED_MS);
    job.manifest["spec"]["completions"] = json!(count);
    job.manifest["spec"]["parallelism"] = json!(count);
    job
}

/// Returns a Job that replaces its Pods for longer than any scenario lasts.
pub fn build_stream(namespace: &str, name: &str, parallelism: usize) -> PlannedJob {
    let mut job = PlannedJob::new(namespace, name, &RUN_TIMES_MS);
    job.manifest["spec"]["completions"] = json!(100_000);
    job.manifest["spec"]["parallelism"] = json!(parallelism);
    job
}
