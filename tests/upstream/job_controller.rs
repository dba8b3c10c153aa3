//! The Jobs of `jobs.json` under upstream's controller and ours, each on upstream's API server and on ours. The test plays the node.
//!
//! In: Jobs, and the exit codes of their Pods. Out: a failure where a status or the Pods differ from those of upstream alone. Never: a Job
//! whose end depends on what is faster; more rights for our controller than `deploy/kubernetes` gives it.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use futures::{StreamExt, TryStreamExt, future::join_all};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Api, Client,
    api::{Patch, PatchParams, PostParams, WatchEvent, WatchParams},
};
use serde_json::{Value, json};

use crate::{
    client, difference,
    fixture::{PIECEWORK, Server, repository},
    kubernetes::{Kubernetes, Process},
};

const OURS: &str = "piecework.dev/job-controller";
const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// Nobody waits before he tries again a Pod that failed so long ago.
const LONG_AGO: &str = "2020-01-01T00:00:00Z";
/// Only so that a Job that never ends says who it is.
const PATIENCE: Duration = Duration::from_secs(240);

pub async fn compare(upstream: &Kubernetes) {
    let directory = tempfile::tempdir().unwrap();
    let whole = Server::start_in(&directory.path().join("whole"), &["--no-agent"]);
    let bare = Server::start_in(&directory.path().join("bare"), &["--no-agent", "--no-controllers"]);
    let _theirs = Process::component("kube-controller-manager", &bare.kubeconfig(), &["--controllers=job-controller"]);
    let log = directory.path().join("controllers.log");
    let _ours = our_controller(upstream, &log);

    let cases: BTreeMap<String, Value> = serde_json::from_str(include_str!("jobs.json")).unwrap();
    let run_all = async |side: &str, kubeconfig: &Path, managed_by: Option<&str>| {
        let client = client(kubeconfig).await;
        let runs = cases.iter().map(async |(name, case)| {
            let outcome = tokio::time::timeout(PATIENCE, run(&client, name, case, managed_by)).await;
            (name.clone(), outcome.unwrap_or_else(|_| panic!("{name} does not end with {side}")))
        });
        Value::Object(join_all(runs).await.into_iter().collect())
    };
    let reference = run_all("upstream alone", &upstream.kubeconfig(), None).await;
    for (name, case) in &cases {
        let conditions = reference[name]["status"]["conditions"].as_array().unwrap();
        assert_eq!(conditions.last().unwrap()["reason"], case["reason"], "{name} does not show what it is there for");
    }
    upstream.kubectl(&["delete", "jobs", "--all", "--cascade=foreground"]);
    let sides = [
        ("our controller on upstream's server", upstream.kubeconfig(), Some(OURS)),
        ("upstream's controller on our server", bare.kubeconfig(), None),
        ("piecework alone", whole.kubeconfig(), None),
    ];
    join_all(sides.map(async |(side, kubeconfig, managed_by)| {
        let differences = difference::between(&reference, &run_all(side, &kubeconfig, managed_by).await);
        assert!(differences.is_empty(), "{side}:\n{}", differences.join("\n"));
    }))
    .await;
    let log = fs::read_to_string(log).unwrap();
    assert!(!log.contains("WARN") && !log.contains("ERROR"), "{log}");
}

fn our_controller(upstream: &Kubernetes, log: &Path) -> Process {
    upstream.kubectl(&["apply", "--kustomize", repository().join("deploy/kubernetes").to_str().unwrap()]);
    let token = upstream.kubectl(&["create", "token", "piecework-controllers", "--namespace=piecework-system"]);
    let kubeconfig = upstream.access("controllers", json!({"token": token.trim()}));
    Process::start(Path::new(PIECEWORK), &["controllers", "--kubeconfig", kubeconfig.to_str().unwrap()], fs::File::create(log).unwrap())
}

/// Out: the last status, and the Pods as they were made, by index and attempt.
async fn run(client: &Client, name: &str, case: &Value, managed_by: Option<&str>) -> Value {
    let (jobs, pods) = (Api::<Job>::default_namespaced(client.clone()), Api::<Pod>::default_namespaced(client.clone()));
    let mut spec = case["spec"].clone();
    spec["managedBy"] = json!(managed_by);
    spec["template"] = json!({"spec": {"restartPolicy": "Never", "schedulerName": "none", "containers": [{"name": "c", "image": "i:1"}]}});
    let job = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
    let version = jobs.create(&PostParams::default(), &job).await.unwrap().metadata.resource_version.unwrap();
    let mut changes = jobs.watch(&WatchParams::default().fields(&format!("metadata.name={name}")), &version).await.unwrap().boxed();
    let mut made = pods.watch(&WatchParams::default().labels(&format!("job-name={name}")), &version).await.unwrap().boxed();
    let mut attempts: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    loop {
        tokio::select! {
            biased;
            event = made.try_next() => {
                let WatchEvent::Added(pod) = event.unwrap().unwrap() else { continue };
                let index = pod.metadata.annotations.as_ref().and_then(|all| all.get(INDEX)).map_or("any", String::as_str);
                let before = attempts.entry(index.to_owned()).or_default();
                // Without an exit code it runs for ever.
                if let Some(code) = case["exits"][index][before.len()].as_i64() {
                    end(&pods, &pod, code).await;
                }
                before.push(without_name(&pod));
            }
            event = changes.try_next() => {
                let WatchEvent::Modified(job) = event.unwrap().unwrap() else { continue };
                let mut status = json!(job.status);
                let Some(conditions) = status["conditions"].as_array_mut() else { continue };
                if conditions.iter().any(|condition| condition["type"] == "Complete" || condition["type"] == "Failed") {
                    conditions.iter_mut().for_each(without_names_of_pods);
                    // Which of the two watches tells first is open, so Pods that were never ended are not compared.
                    attempts.iter_mut().for_each(|(index, pods)| pods.truncate(case["exits"][index].as_array().map_or(0, Vec::len)));
                    attempts.retain(|_, pods| !pods.is_empty());
                    return json!({"status": status, "pods": attempts});
                }
            }
        }
    }
}

/// 137 stands for a Pod that was evicted.
async fn end(pods: &Api<Pod>, pod: &Pod, code: i64) {
    let conditions = (code == 137).then(|| json!([{"type": "DisruptionTarget", "status": "True"}]));
    let container = json!({"name": "c", "state": {"terminated": {"exitCode": code, "finishedAt": LONG_AGO}}});
    let phase = if code == 0 { "Succeeded" } else { "Failed" };
    let patch = json!({"status": {"phase": phase, "conditions": conditions, "containerStatuses": [container]}});
    pods.patch_status(pod.metadata.name.as_ref().unwrap(), &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
}

fn without_name(pod: &Pod) -> Value {
    let mut pod = pod.clone();
    (pod.metadata.name, pod.metadata.managed_fields) = (None, None);
    json!(pod)
}

fn without_names_of_pods(condition: &mut Value) {
    let words: Vec<&str> = condition["message"].as_str().unwrap().split(' ').filter(|word| !word.starts_with("default/")).collect();
    condition["message"] = words.join(" ").into();
}
