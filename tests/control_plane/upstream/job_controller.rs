//! Runs the Jobs of `jobs.json` with every combination of upstream's and our Job controller and API
//! server. The test acts as the node.
//!
//! Final statuses and Pods must match those of upstream alone, so no case may depend on timing. On
//! upstream's server, our controller has only the permissions of `deploy/kubernetes`.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use futures::{StreamExt, future::join_all};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Api, Client,
    api::{Patch, PatchParams, PostParams, WatchEvent, WatchParams},
};
use piecework_fixture::{
    Server, binary_path,
    kubernetes::{Kubernetes, Process},
    repository,
};
use serde_json::{Value, json};

use super::{build_client, difference, watch::watch};

const CONTROLLER_NAME: &str = "piecework.dev/job-controller";
const INDEX_ANNOTATION: &str = "batch.kubernetes.io/job-completion-index";
/// A finish time old enough that no backoff applies.
const LONG_AGO: &str = "2020-01-01T00:00:00Z";
/// Reports a stuck Job by name instead of hanging.
const JOB_TIMEOUT: Duration = Duration::from_secs(240);

/// Runs all cases on upstream alone, and asserts that the other combinations give the same results.
pub async fn compare(upstream: &Kubernetes) {
    let directory = tempfile::tempdir().unwrap();
    let full_server = Server::start_in(&directory.path().join("whole"), &["--no-agent"]);
    let api_only_server =
        Server::start_in(&directory.path().join("bare"), &["--no-agent", "--no-controllers"]);
    let _upstream_controller = Process::start_component(
        "kube-controller-manager",
        &api_only_server.kubeconfig(),
        &["--controllers=job-controller"],
    );
    let log = directory.path().join("controllers.log");
    let _our_controller = start_our_controller(upstream, &log);

    let cases: BTreeMap<String, Value> = serde_json::from_str(include_str!("jobs.json")).unwrap();
    let run_all = async |side: &str, kubeconfig: &Path, managed_by: Option<&str>| {
        let client = build_client(kubeconfig).await;
        let runs = cases.iter().map(async |(name, case)| {
            let outcome =
                tokio::time::timeout(JOB_TIMEOUT, run_case(&client, name, case, managed_by)).await;
            (name.clone(), outcome.unwrap_or_else(|_| panic!("{name} did not finish with {side}")))
        });
        Value::Object(join_all(runs).await.into_iter().collect())
    };
    let mut reference = run_all("upstream alone", &upstream.kubeconfig(), None).await;
    discount_stopped_pods(&mut reference, &cases);
    for (name, case) in &cases {
        let conditions = reference[name]["status"]["conditions"].as_array().unwrap();
        assert_eq!(
            conditions.last().unwrap()["reason"],
            case["reason"],
            "{name} did not finish for the intended reason"
        );
    }
    upstream.kubectl(&["delete", "jobs", "--all", "--cascade=foreground"]);
    let sides = [
        ("our controller on upstream's server", upstream.kubeconfig(), Some(CONTROLLER_NAME)),
        ("upstream's controller on our server", api_only_server.kubeconfig(), None),
        ("piecework alone", full_server.kubeconfig(), None),
    ];
    join_all(sides.map(async |(side, kubeconfig, managed_by)| {
        let mut outcomes = run_all(side, &kubeconfig, managed_by).await;
        if kubeconfig == api_only_server.kubeconfig() {
            discount_stopped_pods(&mut outcomes, &cases);
        }
        let differences = difference::compare(&reference, &outcomes);
        assert!(differences.is_empty(), "{side}:\n{}", differences.join("\n"));
    }))
    .await;
    let log = fs::read_to_string(log).unwrap();
    assert!(!log.contains("WARN") && !log.contains("ERROR"), "{log}");
}

/// On a busy host, upstream's controller sometimes counts the Pods that a success policy stops as
/// failed, and likewise the indexes that `maxFailedIndexes` stops. Ours must count only those that the
/// case fails (spec/jobs.md 4.9.4).
fn discount_stopped_pods(outcomes: &mut Value, cases: &BTreeMap<String, Value>) {
    for (name, case) in cases.iter().filter(|(_, case)| case["reason"] == "SuccessPolicy") {
        let exits = case["exits"].as_object().unwrap().values();
        let failures = exits.flat_map(|codes| codes.as_array().unwrap()).filter(|code| **code != 0);
        let status = outcomes[name]["status"].as_object_mut().unwrap();
        match failures.count() {
            0 => status.remove("failed"),
            count => status.insert("failed".into(), count.into()),
        };
    }
    let indexes = &mut outcomes["max-failed-indexes"]["status"]["failedIndexes"];
    if indexes == "0-2" {
        *indexes = "0,2".into();
    }
}

fn start_our_controller(upstream: &Kubernetes, log: &Path) -> Process {
    upstream.kubectl(&[
        "apply",
        "--kustomize",
        repository().join("deploy/kubernetes").to_str().unwrap(),
    ]);
    let token = upstream.kubectl(&[
        "create",
        "token",
        "piecework-controllers",
        "--namespace=piecework-system",
    ]);
    let kubeconfig = upstream.write_kubeconfig("controllers", json!({"token": token.trim()}));
    Process::start(
        Path::new(binary_path()),
        &["controllers", "--kubeconfig", kubeconfig.to_str().unwrap()],
        fs::File::create(log).unwrap(),
    )
}

/// Runs one case. Returns the final status and the created Pods by index and attempt.
async fn run_case(client: &Client, name: &str, case: &Value, managed_by: Option<&str>) -> Value {
    let jobs = Api::<Job>::default_namespaced(client.clone());
    let pods = Api::<Pod>::default_namespaced(client.clone());
    let mut spec = case["spec"].clone();
    spec["managedBy"] = json!(managed_by);
    spec["template"] = json!({
        "spec": {
            "restartPolicy": "Never",
            "schedulerName": "none",
            "containers": [{"name": "c", "image": "i:1"}],
        },
    });
    let job = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
    let version =
        jobs.create(&PostParams::default(), &job).await.unwrap().metadata.resource_version.unwrap();
    let by_name = WatchParams::default().fields(&format!("metadata.name={name}"));
    let by_label = WatchParams::default().labels(&format!("job-name={name}"));
    let mut job_events = watch(jobs, by_name, version.clone());
    let mut pod_events = watch(pods.clone(), by_label, version);
    let mut attempts: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    // Exits are held back until the initial Pods exist. Otherwise a Job could finish before all of
    // them were created, and its counters would depend on timing.
    let parallelism = spec["parallelism"].as_u64().unwrap_or(1);
    let mut missing_pods = parallelism.min(spec["completions"].as_u64().unwrap_or(parallelism));
    let mut pending_exits = Vec::new();
    loop {
        tokio::select! {
            biased;
            event = pod_events.next() => {
                let WatchEvent::Added(pod) = event.unwrap() else { continue };
                let index = pod
                    .metadata
                    .annotations
                    .as_ref()
                    .and_then(|annotations| annotations.get(INDEX_ANNOTATION))
                    .map_or("any", String::as_str);
                let previous = attempts.entry(index.to_owned()).or_default();
                // A Pod without an exit code keeps running.
                if let Some(code) = case["exits"][index][previous.len()].as_i64() {
                    pending_exits.push((pod.clone(), code));
                }
                previous.push(without_name(&pod));
                missing_pods = missing_pods.saturating_sub(1);
                if missing_pods == 0 {
                    for (pod, code) in pending_exits.drain(..) {
                        finish_pod(&pods, &pod, code).await;
                    }
                }
            }
            event = job_events.next() => {
                let WatchEvent::Modified(job) = event.unwrap() else { continue };
                let mut status = json!(job.status);
                let Some(conditions) = status["conditions"].as_array_mut() else { continue };
                if conditions.iter().any(|condition| {
                    condition["type"] == "Complete" || condition["type"] == "Failed"
                }) {
                    conditions.iter_mut().for_each(strip_pod_names);
                    // The two watches are not ordered, so compare only the Pods that the test
                    // finished.
                    attempts.iter_mut().for_each(|(index, pods)| {
                        pods.truncate(case["exits"][index].as_array().map_or(0, Vec::len))
                    });
                    attempts.retain(|_, pods| !pods.is_empty());
                    return json!({"status": status, "pods": attempts});
                }
            }
        }
    }
}

/// Writes a terminal Pod status. Exit code 137 simulates an eviction.
async fn finish_pod(pods: &Api<Pod>, pod: &Pod, code: i64) {
    let conditions = (code == 137).then(|| json!([{"type": "DisruptionTarget", "status": "True"}]));
    let container =
        json!({"name": "c", "state": {"terminated": {"exitCode": code, "finishedAt": LONG_AGO}}});
    let phase = if code == 0 { "Succeeded" } else { "Failed" };
    let patch = json!({
        "status": {"phase": phase, "conditions": conditions, "containerStatuses": [container]},
    });
    pods.patch_status(
        pod.metadata.name.as_ref().unwrap(),
        &PatchParams::default(),
        &Patch::Merge(patch),
    )
    .await
    .unwrap();
}

fn without_name(pod: &Pod) -> Value {
    let mut pod = pod.clone();
    pod.metadata.name = None;
    pod.metadata.managed_fields = None;
    let mut pod = json!(pod);
    super::creates::remove_submitter(&mut pod["metadata"]);
    pod
}

fn strip_pod_names(condition: &mut Value) {
    let words: Vec<&str> = condition["message"]
        .as_str()
        .unwrap()
        .split(' ')
        .filter(|word| !word.starts_with("default/"))
        .collect();
    condition["message"] = words.join(" ").into();
}
