//! A generated week on two nodes with eight GPUs each, which four members keep saturated.
//!
//! 70% of the Jobs need one GPU, 20% two and 10% eight. Run times are log-uniform from five minutes
//! to eight hours. Half of the Jobs have a timeout, of 1.2 to 3 times their run time.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use serde_json::json;

use crate::{ClusterState, Memory, SchedulingDecision, Snapshot, pods::PlacedPod, schedule, tests};

const GPU: &str = "example.com/gpu";
const NODES: [&str; 2] = ["a", "b"];
const GPUS_PER_NODE: i64 = 8;
const WEIGHTS: [i64; 4] = [1, 1, 2, 3];
/// The number of Jobs that each member keeps waiting.
const BACKLOG: usize = 8;
const HOUR: i64 = 3600;
const WEEK: i64 = 7 * 24 * HOUR;

/// A Job with one Pod. Times are in seconds.
struct Job {
    pod: Arc<Pod>,
    member: usize,
    gpus: i64,
    created: i64,
    run_time: i64,
}

/// A member's sequence of Jobs, which does not depend on the scheduler.
struct JobSource {
    member: usize,
    state: u64,
}

impl JobSource {
    /// Returns a number from 0 to 1, from Knuth's linear congruential generator.
    fn draw(&mut self) -> f64 {
        self.state = self.state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        self.state as f64 / u64::MAX as f64
    }

    fn create(&mut self, now: i64) -> Job {
        let gpus = match self.draw() {
            ..0.7 => 1,
            0.7..0.9 => 2,
            _ => 8,
        };
        let run_time = 300.0 * 96f64.powf(self.draw());
        let timeout = (self.draw() < 0.5).then(|| (run_time * (1.2 + 1.8 * self.draw())) as i64);
        let name = format!("{:016x}", self.state);
        let patch = json!({
            "metadata": {
                "namespace": self.member.to_string(),
                "uid": name,
                "creationTimestamp": Timestamp::from_second(now).unwrap().to_string(),
            },
            "spec": {
                "restartPolicy": "Never",
                "activeDeadlineSeconds": timeout,
                "containers": [{"name": "c", "resources": {"requests": {GPU: gpus.to_string()}}}],
            },
        });
        let pod = tests::pod(&name, "0", "0", patch);
        Job { pod, member: self.member, gpus, created: now, run_time: run_time as i64 }
    }
}

#[derive(Debug)]
struct Outcome {
    /// The time for which GPUs were free on a node on which a waiting Job would have fitted.
    idle_gpu_hours: i64,
    /// Includes the Jobs that still wait at the end.
    longest_wait_hours: i64,
    /// The largest relative deviation of a member's GPU hours from their weight.
    share_error: f64,
}

fn build_namespace(member: usize) -> Arc<Namespace> {
    let annotations = json!({"piecework.dev/share-weight": WEIGHTS[member].to_string()});
    let metadata = json!({"name": member.to_string(), "annotations": annotations});
    Arc::new(piecework_codec::from_value(json!({"metadata": metadata})).unwrap())
}

fn simulate(seed: u64) -> Outcome {
    let gpus = json!({"status": {"allocatable": {GPU: GPUS_PER_NODE.to_string()}}});
    let nodes = NODES.map(|name| tests::node(name, "64", "512Gi", 110, gpus.clone()));
    let namespaces = &Vec::from_iter((0..WEIGHTS.len()).map(build_namespace));
    let mut sources = Vec::from_iter(
        (0..WEIGHTS.len()).map(|member| JobSource { member, state: seed * 100 + member as u64 }),
    );
    let mut waiting = Vec::from_iter(
        (0..BACKLOG * WEIGHTS.len()).map(|index| sources[index % WEIGHTS.len()].create(0)),
    );
    let mut running: Vec<(i64, Job, Arc<PlacedPod>)> = Vec::new();
    let (mut cluster, mut memory) = (ClusterState::new(&nodes, &[]), Memory::default());
    let (mut second, mut idle, mut longest_wait, mut used) = (0, 0, 0, [0; WEIGHTS.len()]);
    while second < WEEK {
        let now = Timestamp::from_second(second).unwrap();
        memory.record_usage(&Snapshot { now, cluster: &cluster, ..Snapshot::default() });
        for (.., placed) in running.extract_if(.., |(end, ..)| *end <= second) {
            cluster.remove_pod(&placed);
            memory.record_end(placed, now);
        }
        let pending = &Vec::from_iter(waiting.iter().map(|job| job.pod.clone()));
        let snapshot =
            Snapshot { now, cluster: &cluster, pending, namespaces, ..Snapshot::default() };
        let mut next = WEEK;
        for decision in schedule(&snapshot, &mut memory) {
            let SchedulingDecision::Bind { pod, node } = decision else { continue };
            let slot = waiting.iter_mut().find(|job| Arc::ptr_eq(&job.pod, &pod)).unwrap();
            let job = std::mem::replace(slot, sources[slot.member].create(second));
            let placed = Arc::new(PlacedPod::new(node, pod));
            cluster.add_pod(&placed);
            running.push((second + job.run_time, job, placed));
            next = second;
        }
        assert!(memory.list_overdue_backfill(now).is_empty(), "a Job within its timeout is lost");
        next = memory.find_next_round(now).map_or(next, |time| next.min(time.as_second()));
        next = running.iter().map(|(end, ..)| *end).fold(next, i64::min);
        for node in NODES {
            let mut free = GPUS_PER_NODE;
            for (_, job, _) in running.iter().filter(|(.., placed)| placed.node == node) {
                free -= job.gpus;
                used[job.member] += job.gpus * (next - second);
            }
            if waiting.iter().any(|job| job.gpus <= free) {
                idle += free * (next - second);
            }
        }
        longest_wait = waiting.iter().map(|job| next - job.created).fold(longest_wait, i64::max);
        second = next;
    }
    let per_weight = used.iter().sum::<i64>() as f64 / WEIGHTS.iter().sum::<i64>() as f64;
    let ratios = used.iter().zip(WEIGHTS).map(|(used, weight)| (used / weight) as f64 / per_weight);
    Outcome {
        idle_gpu_hours: idle / HOUR,
        longest_wait_hours: longest_wait / HOUR,
        share_error: ratios.map(|ratio| (ratio - 1.0).abs()).fold(0.0, f64::max),
    }
}

/// `WEEK_SEED` selects another week.
#[test]
fn week_is_shared_by_weight_without_starvation() {
    let outcome = simulate(std::env::var("WEEK_SEED").map_or(1, |seed| seed.parse().unwrap()));
    println!("{outcome:?}");
    assert!(outcome.share_error <= 0.1);
    assert!(outcome.longest_wait_hours <= 96);
    assert!(outcome.idle_gpu_hours <= 480);
}
