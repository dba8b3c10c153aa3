//! A test cluster with an API server, all controllers and a scripted node agent.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::Request,
    http::{Method, StatusCode},
    response::{IntoResponse, Response},
};
use futures::TryStreamExt;
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Event, Node, Pod},
};
use kube::{
    Client, Resource,
    api::{DeleteParams, ListParams, PostParams, Preconditions, WatchEvent, WatchParams},
};
use piecework_apiserver::{ApiServer, Identity, Options, pki::Pki};
use piecework_client::{
    Api,
    clock::SystemClock,
    informer::{Delta, Informer},
    patch::{Patch, patch_status},
};
use piecework_codec::Codec;
use piecework_controllers::metrics::Metrics;
use piecework_store::{EmbeddedOptions, EmbeddedStore};
use serde_json::{Value, json};
use tokio::{sync::mpsc, task::JoinSet};
use tower::ServiceExt;

/// Timeout for every wait in these tests.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The Pod annotation that sets its exit code. Without it, the Pod runs until it is deleted.
pub const EXIT_CODE_ANNOTATION: &str = "test/exit";
/// A node without an agent, whose Pods never change status.
pub const SILENT_NODE: &str = "silent";

pub struct TestCluster {
    pub client: Client,
    router: Router,
    /// The controllers' client, which may inject faults.
    controllers_client: Client,
    controllers: JoinSet<()>,
    /// Preserved across controller restarts.
    pub metrics: Arc<Metrics>,
    _agent: JoinSet<()>,
    _directory: tempfile::TempDir,
}

impl TestCluster {
    pub async fn start() -> TestCluster {
        TestCluster::start_with(None).await
    }

    /// Fails one in `every` controller writes, alternating between before and after it takes
    /// effect.
    pub async fn with_faults(every: usize) -> TestCluster {
        let cluster = TestCluster::start_with(Some(every)).await;
        cluster.add_node("node-1", "8").await;
        cluster
    }

    async fn start_with(faults: Option<usize>) -> TestCluster {
        let directory = tempfile::tempdir().unwrap();
        let store =
            EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default())
                .unwrap();
        let pki = Pki::open(directory.path()).unwrap();
        let kubelet_client =
            pki.build_client_config("system:apiserver", &["system:masters"]).unwrap();
        let server = ApiServer::new(Options {
            store,
            advertise: "127.0.0.1:6443".into(),
            kubelet_client,
            token_key: pki.load_token_key().unwrap(),
        })
        .await
        .unwrap();
        let admin = Identity::new("admin", &["system:masters"]);
        let router = server.in_process_router(admin);
        let client = Client::new(router.clone(), "default");
        let controllers_client = faults.map_or_else(
            || client.clone(),
            |every| Client::new(inject_faults(router.clone(), every), "default"),
        );
        let mut agents = JoinSet::new();
        agents.spawn(run_agent(client.clone()));
        let mut cluster = TestCluster {
            client,
            router,
            controllers_client,
            controllers: JoinSet::new(),
            metrics: Arc::default(),
            _agent: agents,
            _directory: directory,
        };
        cluster.restart_controllers();
        cluster
    }

    /// Aborts the controllers immediately.
    pub fn stop_controllers(&mut self) {
        self.controllers = JoinSet::new();
    }

    pub fn restart_controllers(&mut self) {
        self.stop_controllers();
        // Disable backoff, which is tested in `piecework-reconcile`.
        let options = piecework_controllers::Options {
            job_backoff_cap: Duration::ZERO,
            metrics: self.metrics.clone(),
            ..Default::default()
        };
        self.controllers.spawn(piecework_controllers::run(
            self.controllers_client.clone(),
            Arc::new(SystemClock),
            options,
        ));
    }

    /// Fails controller requests for `path` with 504 without applying them. The receiver gets one
    /// message per request.
    pub fn inject_timeouts(&mut self, path: &'static str) -> mpsc::UnboundedReceiver<()> {
        let (router, (sender, receiver)) = (self.router.clone(), mpsc::unbounded_channel());
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let router = router.clone();
            let sender = sender.clone();
            async move {
                if request.uri().path() != path {
                    return router.oneshot(request.map(axum::body::Body::new)).await;
                }
                let _ = sender.send(());
                Ok(StatusCode::GATEWAY_TIMEOUT.into_response())
            }
        });
        self.controllers_client = Client::new(service, "default");
        self.restart_controllers();
        receiver
    }

    /// Restarts the controllers, and never answers their requests whose URI `matches`.
    pub fn inject_hangs(&mut self, matches: fn(&str) -> bool) {
        let router = self.router.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let router = router.clone();
            let hangs = matches(&request.uri().to_string());
            async move {
                if hangs {
                    std::future::pending::<()>().await;
                }
                router.oneshot(request.map(axum::body::Body::new)).await
            }
        });
        self.controllers_client = Client::new(service, "default");
        self.restart_controllers();
    }

    pub async fn with_node() -> TestCluster {
        let cluster = TestCluster::start().await;
        cluster.add_node("node-1", "8").await;
        cluster
    }

    pub async fn add_node(&self, name: &str, cpu: &str) {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = piecework_codec::from_value(json!({"metadata": {"name": name}})).unwrap();
        nodes.create(&PostParams::default(), &node).await.unwrap();
        let status = json!({
            "status": {
                "allocatable": {"cpu": cpu, "memory": "16Gi", "pods": "1000"},
                "capacity": {"cpu": cpu, "memory": "16Gi", "pods": "1000"},
                "conditions": [{
                    "type": "Ready",
                    "status": "True",
                    "reason": "KubeletReady",
                    "message": "",
                    "lastHeartbeatTime": "2026-01-01T00:00:00Z",
                    "lastTransitionTime": "2026-01-01T00:00:00Z",
                }],
            },
        });
        patch_status::<Node>(&nodes, name, "test", &Patch::Merge(status)).await.unwrap();
    }

    pub fn jobs(&self) -> Api<Job> {
        Api::namespaced(self.client.clone(), "default")
    }

    pub fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone(), "default")
    }

    pub async fn create_job(&self, job: Value) -> Job {
        self.jobs()
            .create(&PostParams::default(), &piecework_codec::from_value(job).unwrap())
            .await
            .unwrap()
    }

    /// Waits until the Job satisfies `condition`.
    pub async fn wait_for_job(&self, name: &str, condition: impl Fn(&Job) -> bool) -> Job {
        wait_for_object(&self.jobs(), name, condition).await
    }

    /// Waits until the Pods satisfy `condition`.
    pub async fn wait_for_pods(&self, condition: impl Fn(&[Pod]) -> bool) -> Vec<Pod> {
        let objects = wait_for_list(&self.pods(), |pods: &BTreeMap<String, Pod>| {
            condition(&pods.values().cloned().collect::<Vec<_>>())
        })
        .await;
        objects.into_values().collect()
    }

    /// Waits for an Event with this reason and returns its message.
    pub async fn wait_for_event(&self, reason: &str) -> String {
        let events: Api<Event> = Api::namespaced(self.client.clone(), "default");
        let has_reason = |event: &Event| event.reason.as_deref() == Some(reason);
        let objects = wait_for_list(&events, |events: &BTreeMap<String, Event>| {
            events.values().any(has_reason)
        })
        .await;
        objects.into_values().find(has_reason).and_then(|event| event.message).unwrap()
    }
}

/// Builds a single-container Job. `overrides` is merged into its spec.
pub fn job(name: &str, exit: Option<i32>, overrides: Value) -> Value {
    let annotations =
        exit.map(|code| json!({EXIT_CODE_ANNOTATION: code.to_string()})).unwrap_or(json!({}));
    let mut job = json!({
        "metadata": {"name": name},
        "spec": {
            "template": {
                "metadata": {"annotations": annotations},
                "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "perl"}]},
            },
        },
    });
    for (key, value) in overrides.as_object().into_iter().flatten() {
        job["spec"][key] = value.clone();
    }
    job
}

pub fn list_true_conditions(job: &Job) -> Vec<String> {
    let status = job.status.clone().unwrap_or_default();
    status
        .conditions
        .unwrap_or_default()
        .into_iter()
        .filter(|condition| condition.status == "True")
        .map(|condition| condition.type_)
        .collect()
}

pub fn is_finished(job: &Job) -> bool {
    list_true_conditions(job)
        .iter()
        .any(|condition| condition == "Complete" || condition == "Failed")
}

pub async fn wait_for_object<K>(api: &Api<K>, name: &str, condition: impl Fn(&K) -> bool) -> K
where
    K: Resource<DynamicType = ()> + Clone + Debug + Codec,
{
    let mut objects = wait_for_list(api, |current: &BTreeMap<String, K>| {
        current.get(name).is_some_and(&condition)
    })
    .await;
    objects.remove(name).unwrap()
}

/// Lists and watches until the collection satisfies `condition`.
pub async fn wait_for_list<K>(
    api: &Api<K>,
    condition: impl Fn(&BTreeMap<String, K>) -> bool,
) -> BTreeMap<String, K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + Codec,
{
    let name = |object: &K| object.meta().name.clone().unwrap_or_default();
    let list = api.list(&ListParams::default()).await.unwrap();
    let mut objects: BTreeMap<String, K> =
        list.items.into_iter().map(|object| (name(&object), object)).collect();
    let version = list.metadata.resource_version.unwrap();
    let mut changes = std::pin::pin!(api.watch(&WatchParams::default(), &version).await.unwrap());
    while !condition(&objects) {
        let change = tokio::time::timeout(TIMEOUT, changes.try_next()).await;
        match change
            .unwrap_or_else(|_| panic!("timed out waiting for the condition: {objects:#?}"))
            .unwrap()
        {
            Some(WatchEvent::Added(object) | WatchEvent::Modified(object)) => {
                objects.insert(name(&object), object);
            }
            Some(WatchEvent::Deleted(object)) => drop(objects.remove(&name(&object))),
            Some(WatchEvent::Bookmark(_)) => {}
            other => panic!("the watch ended: {other:?}"),
        }
    }
    objects
}

/// Starts bound Pods, finishes them with their annotated exit code, and terminates deleted ones.
async fn run_agent(client: Client) {
    let (mut informer, _cache) =
        Informer::<Pod>::new(Api::all(client.clone()), ListParams::default());
    let (sender, mut changed) = mpsc::unbounded_channel();
    informer.add_handler(move |delta: &Delta<Pod>| {
        if !matches!(delta, Delta::Deleted(_)) {
            let _ = sender.send(delta.object().clone());
        }
    });
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        informer.run().await;
    });
    while let Some(pod) = changed.recv().await {
        advance_pod(&client, &pod).await;
    }
}

async fn advance_pod(client: &Client, pod: &Pod) {
    if matches!(pod.spec.as_ref().unwrap().node_name.as_deref(), None | Some(SILENT_NODE)) {
        return;
    }
    let name = pod.metadata.name.as_deref().unwrap();
    let api: Api<Pod> = Api::namespaced(client.clone(), pod.metadata.namespace.as_deref().unwrap());
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
    let exit = pod
        .metadata
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.get(EXIT_CODE_ANNOTATION))
        .map(|code| code.parse::<i32>().unwrap());
    let deleting = pod.metadata.deletion_timestamp.is_some();
    let status = match (phase, deleting, exit) {
        ("Succeeded" | "Failed", true, _) => {
            let uid = Preconditions { uid: pod.metadata.uid.clone(), resource_version: None };
            let _ = api
                .delete(
                    name,
                    &DeleteParams {
                        grace_period_seconds: Some(0),
                        preconditions: Some(uid),
                        ..DeleteParams::default()
                    },
                )
                .await;
            return;
        }
        ("Succeeded" | "Failed", false, _) => return,
        (_, true, _) => terminal_status(143),
        ("Pending", false, _) => {
            json!({
                "phase": "Running",
                "conditions": [{"type": "Ready", "status": "True"}],
                "containerStatuses": [
                    container_status("running", json!({"startedAt": "2026-01-01T00:00:00Z"}), true)
                ],
            })
        }
        (_, false, Some(code)) => terminal_status(code),
        (_, false, None) => return,
    };
    // The Pod may have been deleted.
    let _ = patch_status::<Pod>(&api, name, "agent", &Patch::Strategic(json!({"status": status})))
        .await;
}

fn terminal_status(code: i32) -> Value {
    let reason = if code == 0 { "Completed" } else { "Error" };
    let terminated = json!({
        "exitCode": code,
        "reason": reason,
        "startedAt": "2026-01-01T00:00:00Z",
        "finishedAt": "2026-01-01T00:00:01Z",
    });
    json!({
        "phase": if code == 0 { "Succeeded" } else { "Failed" },
        "conditions": [{"type": "Ready", "status": "False"}],
        "containerStatuses": [container_status("terminated", terminated, false)],
    })
}

fn container_status(state: &str, detail: Value, ready: bool) -> Value {
    json!({
        "name": "c",
        "image": "perl",
        "imageID": "",
        "ready": ready,
        "restartCount": 0,
        "state": {"$patch": "replace", state: detail},
    })
}

fn inject_faults(
    router: Router,
    every: usize,
) -> impl tower::Service<Request<kube::client::Body>, Response = Response, Error = !, Future: Send> + Clone
{
    let writes = Arc::new(AtomicUsize::new(0));
    tower::service_fn(move |request: Request<kube::client::Body>| {
        let router = router.clone();
        let writes = writes.clone();
        async move {
            let event = request.uri().path().ends_with("/events");
            let number = if request.method() == Method::GET || event {
                1
            } else {
                writes.fetch_add(1, Ordering::Relaxed) + 1
            };
            // The controller takes a plain 500 to mean that the Pod was not created.
            let lost_status = if request.uri().path().ends_with("/pods") {
                StatusCode::GATEWAY_TIMEOUT
            } else {
                StatusCode::INTERNAL_SERVER_ERROR
            };
            let fails = number.is_multiple_of(every);
            if fails && (number / every).is_multiple_of(2) {
                return Ok((StatusCode::SERVICE_UNAVAILABLE, "injected failure").into_response());
            }
            let response = router.oneshot(request.map(axum::body::Body::new)).await?;
            Ok(if fails { (lost_status, "response lost").into_response() } else { response })
        }
    })
}
