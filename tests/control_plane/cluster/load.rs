//! Jobs with known outcomes, which do not depend on failures or on where and how often a Pod runs.

use k8s_openapi::api::batch::v1::Job;
use kube::{
    Api, Client,
    api::{DeleteParams, PostParams},
};
use piecework_sim::random::Random;
use serde_json::{Value, json};

/// Highest parallelism of a Job.
pub const MAX_PARALLELISM: i64 = 4;

/// A Job and its expected result.
pub struct JobCase {
    pub name: String,
    manifest: Value,
    /// The expected terminal condition and its reason.
    outcome: (&'static str, &'static str),
    /// The expected status fields.
    status: Value,
}

/// Builds a Job whose Pods sleep briefly and then run `script`.
fn job(name: &str, spec: Value, restart_policy: &str, script: &str) -> Value {
    let toleration = |reason: &str| {
        json!({
            "key": format!("node.kubernetes.io/{reason}"),
            "operator": "Exists",
            "effect": "NoExecute",
            "tolerationSeconds": 1,
        })
    };
    let mut job = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": name,
            "annotations": {
                "piecework.dev/backoff-base": "100ms",
                "piecework.dev/backoff-cap": "1s",
            },
        },
        "spec": {
            "backoffLimit": 100,
            "template": {
                "spec": {
                    "restartPolicy": restart_policy,
                    "terminationGracePeriodSeconds": 1,
                    "tolerations": [toleration("unreachable"), toleration("not-ready")],
                    "containers": [{
                        "name": "main",
                        "image": "busybox",
                        "command": [
                            "sh",
                            "-c",
                            format!("sleep $(($$ % 2)).$((RANDOM % 10)); {script}")
                        ],
                        "env": [{
                            "name": "FAILURES",
                            "valueFrom": {
                                "fieldRef": {
                                    "fieldPath": "metadata.annotations['batch.kubernetes.io/job-index-failure-count']",
                                },
                            },
                        }],
                    }],
                },
            },
        },
    });
    for (field, value) in spec.as_object().into_iter().flatten() {
        job["spec"][field] = value.clone();
    }
    job
}

/// Builds a failure policy that ignores disruptions before applying `rule`.
fn build_failure_policy(rule: Value) -> Value {
    let disrupted = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]});
    json!({"rules": [disrupted, rule]})
}

const DONE: (&str, &str) = ("Complete", "CompletionsReached");

/// Generates the Jobs of one schedule. `seed` determines their sizes and name suffix.
pub fn generate_jobs(seed: u64) -> Vec<JobCase> {
    let mut random = Random::new(seed, "load", 0);
    let mut draw_size =
        || (random.between(6, 12) as i64, random.between(2, MAX_PARALLELISM as u64) as i64);
    let case = |name: &str, manifest, outcome, status| JobCase {
        name: format!("{name}-{seed}"),
        manifest,
        outcome,
        status,
    };
    let name = |name: &str| format!("{name}-{seed}");

    let (completions, parallelism) = draw_size();
    let plain = job(
        &name("plain"),
        json!({"completions": completions, "parallelism": parallelism}),
        "Never",
        "exit 0",
    );
    let mut jobs = vec![case("plain", plain, DONE, json!({"succeeded": completions}))];

    let (completions, parallelism) = draw_size();
    let indexed = json!({
        "completionMode": "Indexed",
        "completions": completions,
        "parallelism": parallelism,
    });
    let all_indexes = format!("0-{}", completions - 1);
    let manifest = job(&name("indexed"), indexed.clone(), "OnFailure", "exit 0");
    jobs.push(case(
        "indexed",
        manifest,
        DONE,
        json!({"succeeded": completions, "completedIndexes": all_indexes}),
    ));

    // Each index fails once. Node failures are not counted.
    let mut spec = indexed.clone();
    spec["backoffLimitPerIndex"] = json!(1);
    spec["podFailurePolicy"] = build_failure_policy(
        json!({"action": "Count", "onExitCodes": {"operator": "In", "values": [3]}}),
    );
    let manifest = job(&name("again"), spec.clone(), "Never", "[ \"$FAILURES\" = 1 ] || exit 3");
    jobs.push(case(
        "again",
        manifest,
        DONE,
        json!({"succeeded": completions, "completedIndexes": all_indexes, "failedIndexes": ""}),
    ));

    // One index always fails.
    let manifest =
        job(&name("one-fails"), spec, "Never", "[ $JOB_COMPLETION_INDEX != 2 ] || exit 3");
    let other_indexes = format!("0,1,3-{}", completions - 1);
    jobs.push(case(
        "one-fails",
        manifest,
        ("Failed", "FailedIndexes"),
        json!({"completedIndexes": other_indexes, "failedIndexes": "2"}),
    ));

    // One exit code fails the whole Job.
    let mut spec = indexed;
    spec["podFailurePolicy"] = build_failure_policy(
        json!({"action": "FailJob", "onExitCodes": {"operator": "In", "values": [7]}}),
    );
    let manifest = job(&name("refused"), spec, "Never", "[ $JOB_COMPLETION_INDEX != 1 ] || exit 7");
    jobs.push(case("refused", manifest, ("Failed", "PodFailurePolicy"), json!({})));
    jobs
}

fn api(client: &Client) -> Api<Job> {
    Api::default_namespaced(client.clone())
}

/// Creates the Jobs.
pub async fn create(client: &Client, jobs: &[JobCase]) {
    for job in jobs {
        api(client)
            .create(&PostParams::default(), &serde_json::from_value(job.manifest.clone()).unwrap())
            .await
            .unwrap();
    }
}

/// Deletes the Jobs with background propagation.
pub async fn delete(client: &Client, jobs: &[JobCase]) {
    for job in jobs {
        api(client).delete(&job.name, &DeleteParams::background()).await.unwrap();
    }
}

/// Checks the Jobs' outcomes as reported by one server.
///
/// # Errors
///
/// Fails if a Job cannot be read or has an unexpected condition or status.
pub async fn check(client: &Client, jobs: &[JobCase]) -> Result<(), String> {
    for case in jobs {
        let job = api(client).get_status(&case.name).await.map_err(|error| error.to_string())?;
        let status = serde_json::to_value(job.status).unwrap();
        let (outcome, reason) = case.outcome;
        let has_condition = status["conditions"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|condition| condition["type"] == outcome && condition["reason"] == reason);
        let has_status = case
            .status
            .as_object()
            .into_iter()
            .flatten()
            .all(|(field, value)| status[field] == *value);
        if !has_condition || !has_status {
            return Err(format!(
                "{} should be {outcome} because of {reason}, with {}: {status}",
                case.name, case.status
            ));
        }
    }
    Ok(())
}
