//! Runs the scenarios of `workloads.json` on Kubernetes and on piecework. The test acts as the
//! node: every Pod becomes ready unless its image is `broken`.
//!
//! A step changes `spec` or `image`, or makes a Pod `fail`. Both sides must then reach its `status`
//! and `objects`, and create and delete Pods in its `order`, if it has one. These are states of
//! rest, so no scenario depends on timing. The final Pods must be equal on both sides.

use std::{collections::BTreeMap, path::Path, time::Duration};

use futures::{
    StreamExt,
    future::join_all,
    stream::{BoxStream, SelectAll},
};
use kube::{
    Api, Client,
    api::{
        ApiResource, DynamicObject, GroupVersionKind, ListParams, Patch, WatchEvent, WatchParams,
    },
};
use piecework_fixture::{Server, kubernetes::Kubernetes};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::{build_client, difference, watch::watch};

/// Reports a stuck step with its state instead of hanging.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const DEPENDENT_KINDS: [&str; 4] =
    ["Pod", "ReplicaSet", "ControllerRevision", "PersistentVolumeClaim"];

/// Runs all scenarios on both sides.
pub async fn compare(upstream: &Kubernetes) {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let reference = run_all("Kubernetes", &upstream.kubeconfig()).await;
    let ours = run_all("piecework", &server.kubeconfig()).await;
    let differences = difference::compare(&reference, &ours);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Returns the final Pods of each scenario.
async fn run_all(side: &str, kubeconfig: &Path) -> Value {
    let client = build_client(kubeconfig).await;
    let scenarios: BTreeMap<String, Value> =
        serde_json::from_str(include_str!("workloads.json")).unwrap();
    let runs = scenarios.iter().map(async |(name, scenario)| {
        let mut run = Run::watch(&client, as_text(&scenario["kind"]), name).await;
        for (index, step) in scenario["steps"].as_array().unwrap().iter().enumerate() {
            run.apply(step).await;
            run.wait_for(step, &format!("step {index} of {name} on {side}")).await;
        }
        (name.clone(), run.pods().map(normalize_pod).collect())
    });
    Value::Object(join_all(runs).await.into_iter().collect())
}

/// One scenario on one side.
struct Run<'a> {
    client: &'a Client,
    kind: &'a str,
    name: &'a str,
    events: SelectAll<BoxStream<'static, WatchEvent<DynamicObject>>>,
    /// The generation of the latest write, or `None` before the workload is created.
    generation: Option<i64>,
    status: Value,
    /// The objects that the controllers created, by name.
    dependents: BTreeMap<String, Value>,
    /// The Pods created (`+ORDINAL`) and deleted (`-ORDINAL`) in the current step.
    order: Vec<String>,
}

impl<'a> Run<'a> {
    async fn watch(client: &'a Client, kind: &'a str, name: &'a str) -> Self {
        let mut events = SelectAll::new();
        let parameters = WatchParams::default().labels(&format!("scenario={name}"));
        for kind in DEPENDENT_KINDS.into_iter().filter(|other| *other != kind).chain([kind]) {
            // With Debian's etcd, kube-apiserver rejects a watch from version 0.
            let api = build_api(client, kind);
            let list = api.list(&ListParams::default().match_any()).await.unwrap();
            let version = list.metadata.resource_version.unwrap();
            events.push(watch(api, parameters.clone(), version));
        }
        let (generation, status, dependents, order) = Default::default();
        Run { client, kind, name, events, generation, status, dependents, order }
    }

    fn pods(&self) -> impl Iterator<Item = &Value> {
        self.dependents.values().filter(|object| object["kind"] == "Pod")
    }

    async fn apply(&mut self, step: &Value) {
        self.order.clear();
        if step["fail"] == true {
            let name = as_text(&self.pods().next().unwrap()["metadata"]["name"]);
            return self.set_phase(name, "Failed", "False").await;
        }
        let labels = json!({"scenario": self.name});
        let mut spec = step["spec"].clone();
        if let Some(image) = step.get("image") {
            spec["template"] = json!({
                "metadata": {"labels": labels},
                "spec": {"schedulerName": "none", "containers": [{"name": "c", "image": image}]},
            });
        }
        let api = build_api(self.client, self.kind);
        let stored = if self.generation.is_some() {
            api.patch(self.name, &Default::default(), &Patch::Merge(json!({"spec": spec}))).await
        } else {
            if self.kind != "ReplicationController" {
                spec["selector"] = json!({"matchLabels": labels});
            }
            let mut object = DynamicObject::new(self.name, &find_resource(self.kind))
                .data(json!({"spec": spec}));
            object.metadata.labels = serde_json::from_value(labels).unwrap();
            api.create(&Default::default(), &object).await
        };
        self.generation = stored.unwrap().metadata.generation;
    }

    async fn wait_for(&mut self, step: &Value, context: &str) {
        let deadline = Instant::now() + STEP_TIMEOUT;
        let expected = json!([step["status"], step["objects"], step["order"]]);
        loop {
            let mut objects: Vec<String> = self.dependents.values().map(format_object).collect();
            objects.sort();
            let order = step.get("order").map(|_| self.order.join(" "));
            let actual = json!([format_status(&self.status), objects, order]);
            if actual == expected && self.status["observedGeneration"].as_i64() >= self.generation {
                return;
            }
            match timeout_at(deadline, self.events.next()).await {
                Ok(event) => self.observe(event.unwrap()).await,
                Err(_) => panic!("{context}:\nexpected {expected}\n   found {actual}"),
            }
        }
    }

    async fn observe(&mut self, event: WatchEvent<DynamicObject>) {
        let (object, sign) = match event {
            WatchEvent::Added(object) => (json!(object), Some('+')),
            WatchEvent::Deleted(object) => (json!(object), Some('-')),
            WatchEvent::Modified(object) => (json!(object), None),
            WatchEvent::Bookmark(_) => return,
            WatchEvent::Error(error) => panic!("a watch of {} failed: {error:?}", self.name),
        };
        let name = as_text(&object["metadata"]["name"]).to_owned();
        if let Some(sign) = sign.filter(|_| object["kind"] == "Pod") {
            self.order.push(format!("{sign}{}", name.rsplit('-').next().unwrap()));
            if sign == '+' && read_image(&object) != "broken" {
                self.set_phase(&name, "Running", "True").await;
            }
        }
        if object["kind"] == self.kind {
            self.status = object["status"].clone();
        } else if sign == Some('-') {
            self.dependents.remove(&name);
        } else {
            self.dependents.insert(name, object);
        }
    }

    async fn set_phase(&self, pod: &str, phase: &str, ready: &str) {
        let conditions = json!([{"type": "Ready", "status": ready}]);
        let patch = Patch::Merge(json!({"status": {"phase": phase, "conditions": conditions}}));
        match build_api(self.client, "Pod").patch_status(pod, &Default::default(), &patch).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            result => drop(result.unwrap()),
        }
    }
}

fn find_resource(kind: &str) -> ApiResource {
    let is_core = matches!(kind, "Pod" | "PersistentVolumeClaim" | "ReplicationController");
    ApiResource::from_gvk(&GroupVersionKind::gvk(if is_core { "" } else { "apps" }, "v1", kind))
}

fn build_api(client: &Client, kind: &str) -> Api<DynamicObject> {
    Api::default_namespaced_with(client.clone(), &find_resource(kind))
}

fn as_text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn read_image(pod_or_template: &Value) -> &str {
    as_text(&pod_or_template["spec"]["containers"][0]["image"])
}

/// Formats ready and total replicas, the other non-zero counters and the true conditions.
fn format_status(status: &Value) -> String {
    let count = |field: &str| status[field].as_i64().unwrap_or(0);
    let mut words = vec![format!("{}/{}", count("readyReplicas"), count("replicas"))];
    for counter in ["available", "unavailable", "current", "updated", "fullyLabeled"] {
        let value = count(&format!("{counter}Replicas"));
        words.extend((value > 0).then(|| format!("{counter}={value}")));
    }
    for name in ["Available", "Progressing", "ReplicaFailure"] {
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        if conditions.any(|condition| condition["type"] == name && condition["status"] == "True") {
            words.push(name.to_owned());
        }
    }
    words.join(" ")
}

fn format_object(object: &Value) -> String {
    let metadata = &object["metadata"];
    let spec = &object["spec"];
    match as_text(&object["kind"]) {
        "Pod" if object["status"]["phase"] == "Failed" => "pod failed".to_owned(),
        "Pod" => {
            let ordinal = as_text(&metadata["labels"]["apps.kubernetes.io/pod-index"]);
            format!("pod{ordinal} {}", read_image(object))
        }
        "ReplicaSet" => {
            let revision = as_text(&metadata["annotations"]["deployment.kubernetes.io/revision"]);
            format!("rev{revision} {} x{}", read_image(&spec["template"]), spec["replicas"])
        }
        "ControllerRevision" => {
            format!("rev{} {}", object["revision"], read_image(&object["data"]["spec"]["template"]))
        }
        _ => {
            let owner = metadata["ownerReferences"][0]["kind"].as_str().unwrap_or("nobody");
            format!("{} of {owner}", as_text(&metadata["name"]))
        }
    }
}

/// Returns the metadata and spec without the name and the template hash, which is opaque.
fn normalize_pod(pod: &Value) -> Value {
    let mut metadata = pod["metadata"].clone();
    super::creates::remove_submitter(&mut metadata);
    (metadata["name"], metadata["managedFields"]) = (Value::Null, Value::Null);
    let mut text = json!({"metadata": metadata, "spec": pod["spec"]}).to_string();
    for label in ["pod-template-hash", "controller-revision-hash"] {
        if let Some(hash) = metadata["labels"][label].as_str() {
            text = text.replace(hash, "HASH");
        }
    }
    serde_json::from_str(&text).unwrap()
}
