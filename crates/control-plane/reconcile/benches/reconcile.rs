//! Benchmarks `job::reconcile` on one core for a Job with many Pods, some of which just finished.
//!
//! Run it with `cargo bench -p piecework-reconcile`. It prints a table and writes
//! `target/bench/reconcile.json`.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::{fs, hint::black_box, sync::Arc, time::Instant};

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_reconcile::job::{Plan, Stage, TrackedState, reconcile};
use serde_json::{Value, json};

/// The server's allocator. Memory layout dominates the cost of reading Pods.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: usize = 30;
/// Number of just-finished Pods in every case. The rest are running.
const CHANGED: usize = 500;
const SIZES: [usize; 3] = [1_000, 10_000, 100_000];

fn main() {
    let mut rows = Vec::new();
    for (name, indexed) in [("fixed completions", false), ("Indexed", true)] {
        for pods in SIZES {
            let job = job(pods, indexed);
            let job_pods = shuffled_pods(pods, indexed);
            let state = TrackedState::default();
            let now = Timestamp::from_second(1_800_000_000).unwrap();
            let plan = reconcile(&job, &job_pods, &state, now);
            assert_eq!(
                count_finalized(&plan),
                CHANGED,
                "the plan must account for every finished Pod"
            );
            let mut times: Vec<f64> = (0..ROUNDS)
                .map(|_| {
                    let start = Instant::now();
                    black_box(reconcile(black_box(&job), black_box(&job_pods), &state, now));
                    start.elapsed().as_secs_f64() * 1000.0
                })
                .collect();
            times.sort_by(f64::total_cmp);
            rows.push((format!("{name}, {pods} Pods, {CHANGED} of them just ended"), pods, times));
        }
    }
    println!("| job::reconcile | median | min | p99 | per Pod |\n|---|---|---|---|---|");
    for (name, pods, times) in &rows {
        let median = times[times.len() / 2];
        let p99 = times[(times.len() - 1) * 99 / 100];
        println!(
            "| {name} | {median:.2} ms | {:.2} | {p99:.2} | {:.0} ns |",
            times[0],
            median * 1e6 / *pods as f64
        );
    }
    let rows: Vec<Value> = rows
        .iter()
        .map(|(name, _, times)| json!({"name": name, "unit": "ms", "values": times}))
        .collect();
    // The benchmark runs in its crate's directory.
    fs::create_dir_all("../../target/bench").unwrap();
    fs::write("../../target/bench/reconcile.json", serde_json::to_string_pretty(&rows).unwrap())
        .unwrap();
}

/// Counts the Pods whose finalizers the plan removes.
fn count_finalized(plan: &Plan) -> usize {
    plan.stages
        .iter()
        .map(|stage| if let Stage::RemoveFinalizers(pods) = stage { pods.len() } else { 0 })
        .sum()
}

fn job(pods: usize, indexed: bool) -> Job {
    let labels = json!({
        "batch.kubernetes.io/controller-uid": "job-uid",
        "batch.kubernetes.io/job-name": "big",
    });
    serde_json::from_value(json!({
        "metadata": {
            "name": "big",
            "namespace": "default",
            "uid": "job-uid",
            "resourceVersion": "7",
        },
        "spec": {
            "completions": pods,
            "parallelism": pods,
            "backoffLimit": 6,
            "completionMode": if indexed { "Indexed" } else { "NonIndexed" },
            "selector": {"matchLabels": {"batch.kubernetes.io/controller-uid": "job-uid"}},
            "template": {
                "metadata": {"labels": labels},
                "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]},
            },
        },
        "status": {
            "active": pods,
            "startTime": "2027-01-01T00:00:00Z",
            "uncountedTerminatedPods": {},
        },
    }))
    .unwrap()
}

/// Builds the Pods in shuffled order, as an informer cache returns them.
fn shuffled_pods(count: usize, indexed: bool) -> Vec<Arc<Pod>> {
    let mut pods = ordered_pods(count, indexed);
    let mut random: u64 = 20_261_125;
    for last in (1..pods.len()).rev() {
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        pods.swap(last, (random >> 33) as usize % (last + 1));
    }
    pods
}

fn ordered_pods(count: usize, indexed: bool) -> Vec<Arc<Pod>> {
    (0..count)
        .map(|number| {
            let finished = number % (count / CHANGED) == 0;
            let state = if finished {
                json!({"terminated": {"exitCode": 0, "finishedAt": "2027-01-01T00:01:00Z"}})
            } else {
                json!({"running": {}})
            };
            let annotations = if indexed {
                json!({"batch.kubernetes.io/job-completion-index": number.to_string()})
            } else {
                json!({})
            };
            let pod = json!({
                "metadata": {
                    "name": format!("big-{number}"),
                    "namespace": "default",
                    "uid": format!("pod-{number:08}"),
                    "resourceVersion": "9",
                    "creationTimestamp": "2027-01-01T00:00:00Z",
                    "finalizers": ["batch.kubernetes.io/job-tracking"],
                    "annotations": annotations,
                    "labels": {
                        "batch.kubernetes.io/controller-uid": "job-uid",
                        "batch.kubernetes.io/job-name": "big",
                        "job-name": "big",
                        "controller-uid": "job-uid",
                    },
                    "ownerReferences": [{
                        "apiVersion": "batch/v1",
                        "kind": "Job",
                        "name": "big",
                        "uid": "job-uid",
                        "controller": true,
                    }],
                },
                "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]},
                "status": {
                    "phase": if finished { "Succeeded" } else { "Running" },
                    "conditions": [{
                        "type": "Ready",
                        "status": if finished { "False" } else { "True" },
                        "lastTransitionTime": "2027-01-01T00:00:30Z",
                    }],
                    "containerStatuses": [{
                        "name": "c",
                        "image": "i",
                        "imageID": "",
                        "ready": !finished,
                        "restartCount": 0,
                        "state": state,
                    }],
                },
            });
            Arc::new(serde_json::from_value(pod).unwrap())
        })
        .collect()
}
