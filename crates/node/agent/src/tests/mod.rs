//! Tests the agent against an in-process API server and a scripted runtime.
#![allow(clippy::unwrap_used)]

mod lifecycle;

use std::{path::Path, sync::Arc};

use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{ConfigMap, Event, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret},
};
use kube::api::{DeleteParams, ListParams, LogParams, Patch, PatchParams, PostParams};
use piecework_apiserver::{ApiServer, Identity, pki::Pki};
use piecework_client::{
    Api,
    clock::{Clock, SystemClock},
    informer::{Cache, Delta, Informer},
};
use piecework_images::ImageStore;
use piecework_runtime::Runtime;
use piecework_scripted_runtime::{Behaviour, ScriptedExit, ScriptedRuntime};
use piecework_store::embedded::{EmbeddedOptions, EmbeddedStore};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
};

use crate::{Housekeeping, Options, limits::DEFAULT_MAX_PODS, run};

const NODE: &str = "node-1";
/// The namespace for all test objects.
const NAMESPACE: &str = "default";

/// The agent's shutdown sender and task.
type RunningAgent = (watch::Sender<bool>, JoinHandle<Result<(), crate::Error>>);

struct TestCluster {
    directory: TempDir,
    client: kube::Client,
    pki: Pki,
    runtime: ScriptedRuntime,
    images: ImageStore,
    pods: Cache<Pod>,
    changes: mpsc::UnboundedReceiver<Delta<Pod>>,
    agent: Option<RunningAgent>,
}

impl TestCluster {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let pki = Pki::open(&directory.path().join("pki")).unwrap();
        let store =
            EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default())
                .unwrap();
        let kubelet_client =
            pki.build_client_config("kube-apiserver", &["system:masters"]).unwrap();
        let options = piecework_apiserver::Options {
            store,
            advertise: "127.0.0.1:1".into(),
            kubelet_client,
            token_key: pki.load_token_key().unwrap(),
        };
        let server = ApiServer::new(options).await.unwrap();
        server.publish_root_ca(&pki.ca_pem).await.unwrap();
        let identity = Identity::new("test", &["system:masters"]);
        let client = kube::Client::new(server.in_process_router(identity), NAMESPACE);
        let images = ImageStore::open(&directory.path().join("images")).unwrap();
        write_image_layout(&directory.path().join("layout"));
        images.import(&directory.path().join("layout"), Some("busybox")).await.unwrap();
        let (mut informer, pods) =
            Informer::new(Api::<Pod>::all(client.clone()), ListParams::default());
        let (sender, changes) = mpsc::unbounded_channel();
        informer.add_handler(move |delta| drop(sender.send(delta.clone())));
        tokio::spawn(informer.run());
        pods.synced().await;
        let runtime = ScriptedRuntime::new(SystemClock.now());
        TestCluster { directory, client, pki, runtime, images, pods, changes, agent: None }
    }

    fn start_agent(&mut self) {
        let tls = self.pki.build_agent_config(&["127.0.0.1".into(), NODE.into()]).unwrap();
        let options = Options {
            node_name: NODE.into(),
            data_dir: self.directory.path().join("node"),
            runner_cache: None,
            cluster: None,
            tls,
            registration: Default::default(),
            registered: None,
            max_pods: DEFAULT_MAX_PODS,
            devices: crate::DeviceConfig::default(),
            housekeeping: Some(Housekeeping { files_in_memory: false, ..Housekeeping::default() }),
            host_shutdown: Default::default(),
            holds: Default::default(),
            restart_delay_cap: None,
        };
        let (stop, stopped) = watch::channel(false);
        let runtime = Arc::new(self.runtime.clone());
        let task = tokio::spawn(run(
            options,
            self.client.clone(),
            runtime,
            self.images.clone(),
            Arc::new(SystemClock),
            stopped,
        ));
        self.agent = Some((stop, task));
    }

    async fn stop_agent(&mut self) {
        let (stop, task) = self.agent.take().unwrap();
        stop.send(true).unwrap();
        task.await.unwrap().unwrap();
    }

    fn api(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone(), NAMESPACE)
    }

    async fn create(&self, name: &str, spec: Value) -> Pod {
        let mut spec = spec;
        spec["nodeName"] = json!(NODE);
        if spec["containers"].is_null() {
            spec["containers"] = json!([{"name": "main", "image": "busybox", "command": ["true"]}]);
        }
        let pod =
            piecework_codec::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
        self.api().create(&PostParams::default(), &pod).await.unwrap()
    }

    /// Waits until the Pod satisfies `predicate`.
    async fn wait_for(&mut self, name: &str, predicate: impl Fn(&Pod) -> bool) -> Arc<Pod> {
        let key = format!("{NAMESPACE}/{name}");
        loop {
            if let Some(pod) = self.pods.get(&key).filter(|pod| predicate(pod)) {
                return pod;
            }
            self.changes.recv().await.unwrap();
        }
    }

    async fn wait_for_removal(&mut self, name: &str) {
        while self.pods.get(&format!("{NAMESPACE}/{name}")).is_some() {
            self.changes.recv().await.unwrap();
        }
    }

    /// Returns the Pod's Events as `Reason: message`. Stop the agent first to flush them.
    async fn list_events(&self, pod: &str) -> Vec<String> {
        let events = Api::<Event>::namespaced(self.client.clone(), NAMESPACE)
            .list(&ListParams::default())
            .await
            .unwrap();
        let matching = events
            .items
            .into_iter()
            .filter(|event| event.involved_object.name.as_deref() == Some(pod));
        matching
            .map(|event| {
                format!(
                    "{}: {}",
                    event.reason.unwrap_or_default(),
                    event.message.unwrap_or_default()
                )
            })
            .collect()
    }

    /// Streams the reason of each Event as it is written.
    fn watch_event_reasons(&self) -> mpsc::UnboundedReceiver<String> {
        let (mut events, _) = Informer::new(
            Api::<Event>::namespaced(self.client.clone(), NAMESPACE),
            ListParams::default(),
        );
        let (sender, reasons) = mpsc::unbounded_channel();
        events.add_handler(move |delta| {
            let _ = sender.send(delta.object().reason.clone().unwrap_or_default());
        });
        tokio::spawn(events.run());
        reasons
    }

    fn config_maps(&self) -> Api<ConfigMap> {
        Api::namespaced(self.client.clone(), NAMESPACE)
    }

    /// Creates a ConfigMap with the single key `k`.
    async fn create_config_map(&self, name: &str) {
        let map =
            piecework_codec::from_value(json!({"metadata": {"name": name}, "data": {"k": "v"}}))
                .unwrap();
        self.config_maps().create(&PostParams::default(), &map).await.unwrap();
    }

    fn paths(&self) -> crate::host::paths::Paths {
        crate::host::paths::Paths::new(self.directory.path().join("node"))
    }

    fn logs(&self, pod: &Pod) -> std::path::PathBuf {
        self.paths().pod_logs(pod)
    }
}

fn phase(pod: &Pod) -> &str {
    crate::pod::spec::phase(pod)
}

fn has_phase(expected: &str) -> impl Fn(&Pod) -> bool + '_ {
    move |pod| phase(pod) == expected
}

fn first_container_status(pod: &Pod) -> Value {
    serde_json::to_value(&pod.status.as_ref().unwrap().container_statuses.as_ref().unwrap()[0])
        .unwrap()
}

fn is_waiting(reason: &str) -> impl Fn(&Pod) -> bool + '_ {
    move |pod| {
        pod.status.as_ref().is_some_and(|status| status.container_statuses.is_some())
            && first_container_status(pod)["state"]["waiting"]["reason"] == reason
    }
}

/// Writes an OCI layout for an image with one empty layer.
fn write_image_layout(root: &Path) {
    let blobs = root.join("blobs/sha256");
    std::fs::create_dir_all(&blobs).unwrap();
    let put = |bytes: &[u8]| {
        let digest = piecework_content::Digest::of(bytes).hex();
        std::fs::write(blobs.join(&digest), bytes).unwrap();
        (format!("sha256:{digest}"), bytes.len())
    };
    let (layer, layer_size) = put(&[0; 1024]);
    let config = json!({
        "architecture": "amd64",
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": ["sh"]},
        "rootfs": {"type": "layers", "diff_ids": [layer]},
    });
    let (config, config_size) = put(config.to_string().as_bytes());
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": {
            "mediaType": "application/vnd.oci.image.config.v1+json",
            "digest": config,
            "size": config_size,
        },
        "layers": [{
            "mediaType": "application/vnd.oci.image.layer.v1.tar",
            "digest": layer,
            "size": layer_size,
        }],
    });
    let (manifest, manifest_size) = put(manifest.to_string().as_bytes());
    let index = json!({
        "schemaVersion": 2,
        "manifests": [{
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "digest": manifest,
            "size": manifest_size,
        }],
    });
    std::fs::write(root.join("index.json"), index.to_string()).unwrap();
    std::fs::write(root.join("oci-layout"), r#"{"imageLayoutVersion": "1.0.0"}"#).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runs_pod_to_completion() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script(
        "name:fails",
        Behaviour::exit_after(std::time::Duration::ZERO, ScriptedExit::Code(7)),
    );
    cluster.start_agent();
    let created = cluster.create("ok", json!({"restartPolicy": "Never"})).await;
    let pod = cluster.wait_for("ok", has_phase("Succeeded")).await;
    assert_eq!(first_container_status(&pod)["state"]["terminated"]["reason"], "Completed");
    assert_eq!(first_container_status(&pod)["imageID"].as_str().unwrap().len(), 71);
    let uid = created.metadata.uid.clone().unwrap();
    assert_eq!(cluster.runtime.starts(), [format!("{uid}_main_0")]);
    cluster
        .create(
            "bad",
            json!({
                "restartPolicy": "Never",
                "containers": [{"name": "fails", "image": "busybox", "command": ["false"]}],
            }),
        )
        .await;
    let bad = cluster.wait_for("bad", has_phase("Failed")).await;
    assert_eq!(first_container_status(&bad)["state"]["terminated"]["exitCode"], 7);

    // The Node, its Lease and the Pod's Events exist.
    let node = Api::<Node>::all(cluster.client.clone()).get(NODE).await.unwrap();
    let status = node.status.unwrap();
    let capacity = status.capacity.unwrap();
    assert_eq!(
        piecework_api::quantity::Quantity::parse(&capacity["pods"].0).unwrap().value(),
        1000
    );
    assert!(status.daemon_endpoints.is_some());
    assert!(
        status
            .conditions
            .unwrap()
            .iter()
            .any(|condition| condition.type_ == "Ready" && condition.status == "True")
    );
    cluster.stop_agent().await;
    let lease = Api::<Lease>::namespaced(cluster.client.clone(), "kube-node-lease")
        .get(NODE)
        .await
        .unwrap();
    assert_eq!(lease.spec.unwrap().lease_duration_seconds, Some(40));
    let events = Api::<Event>::namespaced(cluster.client.clone(), NAMESPACE)
        .list(&ListParams::default())
        .await
        .unwrap();
    let mut reasons: Vec<String> = events
        .items
        .into_iter()
        .filter(|event| event.involved_object.uid.as_ref() == Some(&uid))
        .map(|event| event.reason.unwrap())
        .collect();
    reasons.sort();
    assert_eq!(reasons, ["Created", "Pulled", "Started"]);
}

/// spec/jobs.md 9.5: a Pod that sets `nodeName` directly may not match the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_pod_with_mismatched_node_selector() {
    let mut cluster = TestCluster::new().await;
    cluster.start_agent();
    cluster
        .create("elsewhere", json!({"restartPolicy": "Never", "nodeSelector": {"disk": "ssd"}}))
        .await;
    let pod = cluster.wait_for("elsewhere", has_phase("Failed")).await;
    assert_eq!(pod.status.as_ref().unwrap().reason.as_deref(), Some("NodeAffinity"));
    cluster
        .create(
            "here",
            json!({"restartPolicy": "Never", "nodeSelector": {"kubernetes.io/hostname": NODE}}),
        )
        .await;
    cluster.wait_for("here", has_phase("Succeeded")).await;
    assert_eq!(cluster.runtime.starts().len(), 1);
    cluster.stop_agent().await;
}

/// Directly bound Pods also bypass the scheduler's host port check.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_pod_keeps_its_host_port() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever());
    cluster.start_agent();
    let port = json!({"containerPort": 53, "hostPort": 53, "protocol": "UDP"});
    let spec = || {
        json!({
            "restartPolicy": "Never",
            "containers": [{"name": "main", "image": "busybox", "ports": [port]}],
        })
    };
    cluster.create("p2", spec()).await;
    cluster.wait_for("p2", has_phase("Running")).await;
    cluster.create("p3", spec()).await;
    let rejected = cluster.wait_for("p3", has_phase("Failed")).await;
    assert_eq!(rejected.status.as_ref().unwrap().reason.as_deref(), Some("NodePorts"));
    cluster.stop_agent().await;
    // This Pod comes first in the restarted agent's list.
    cluster.create("p1", spec()).await;
    cluster.start_agent();
    cluster.wait_for("p1", has_phase("Failed")).await;
    cluster.wait_for("p2", has_phase("Running")).await;
    assert_eq!(cluster.runtime.starts().len(), 1);
    cluster.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_logs_until_pod_is_deleted() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever());
    cluster.start_agent();
    cluster.create("p", json!({"restartPolicy": "Never"})).await;
    let pod = cluster.wait_for("p", has_phase("Running")).await;
    let id = format!("{}_main_0", pod.metadata.uid.as_deref().unwrap());
    let log = cluster.runtime.spec(&id).unwrap().log_path;
    std::fs::create_dir_all(log.parent().unwrap()).unwrap();
    std::fs::write(&log, "2024-01-01T00:00:01Z stdout F 3.14\n").unwrap();
    assert_eq!(cluster.api().logs("p", &LogParams::default()).await.unwrap(), "3.14\n");
    let followed = {
        let api = cluster.api();
        tokio::spawn(async move {
            api.logs("p", &LogParams { follow: true, ..LogParams::default() }).await
        })
    };
    cluster.runtime.finish(&id, ScriptedExit::Code(0));
    assert_eq!(followed.await.unwrap().unwrap(), "3.14\n");
    let pod = cluster.wait_for("p", has_phase("Succeeded")).await;
    assert_eq!(cluster.api().logs("p", &LogParams::default()).await.unwrap(), "3.14\n");
    cluster.api().delete("p", &DeleteParams::default()).await.unwrap();
    cluster.wait_for_removal("p").await;
    // Stopping the agent waits for pending removals.
    cluster.stop_agent().await;
    cluster.start_agent();
    cluster.create("next", json!({"restartPolicy": "Never"})).await;
    cluster.wait_for("next", has_phase("Running")).await;
    cluster.stop_agent().await;
    assert!(!cluster.logs(&pod).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_sends_sigterm_then_sigkill_then_cleans_up() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever().ignores_term());
    cluster.start_agent();
    let pod = cluster
        .create("stubborn", json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 1}))
        .await;
    cluster.wait_for("stubborn", has_phase("Running")).await;
    cluster.api().delete("stubborn", &DeleteParams::default()).await.unwrap();
    cluster.wait_for("stubborn", has_phase("Failed")).await;
    cluster.wait_for_removal("stubborn").await;
    let id = format!("{}_main_0", pod.metadata.uid.unwrap());
    assert_eq!(cluster.runtime.signals(), [(id.clone(), libc::SIGTERM), (id, libc::SIGKILL)]);
    assert!(cluster.runtime.list().await.unwrap().is_empty());
    cluster.stop_agent().await;
}

#[tokio::test]
async fn reports_container_that_survives_sigkill() {
    let mut cluster = TestCluster::new().await;
    let mut reasons = cluster.watch_event_reasons();
    cluster.runtime.script_default(
        Behaviour::run_forever().ignores_term().with_kill_delay(crate::limits::KILL_TIMEOUT * 100),
    );
    cluster.start_agent();
    cluster
        .create("stuck", json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 0}))
        .await;
    cluster.wait_for("stuck", has_phase("Running")).await;
    cluster.api().delete("stuck", &DeleteParams::default().grace_period(1)).await.unwrap();
    while cluster.runtime.signals().iter().all(|(_, signal)| *signal != libc::SIGKILL) {
        tokio::task::yield_now().await;
    }
    tokio::time::pause();
    tokio::time::advance(crate::limits::KILL_TIMEOUT).await;
    tokio::time::resume();
    while reasons.recv().await.unwrap() != "FailedKillPod" {}
    cluster.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_agent_recovers_pod_state() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever());
    cluster.start_agent();
    for name in ["goes-on", "ends", "vanishes"] {
        cluster.create(name, json!({"restartPolicy": "Never"})).await;
        cluster.wait_for(name, has_phase("Running")).await;
    }
    cluster.stop_agent().await;
    assert_eq!(cluster.runtime.running().len(), 3, "containers outlive the agent");
    let id = |pod: &Pod| format!("{}_main_0", pod.metadata.uid.as_deref().unwrap());
    let exiting = cluster.wait_for("ends", |_| true).await;
    cluster.runtime.finish(&id(&exiting), ScriptedExit::Message(3, "why".into()));
    cluster.api().delete("vanishes", &DeleteParams::default().grace_period(0)).await.unwrap();
    cluster.wait_for_removal("vanishes").await;

    cluster.start_agent();
    let failed = cluster.wait_for("ends", has_phase("Failed")).await;
    assert_eq!(first_container_status(&failed)["state"]["terminated"]["exitCode"], 3);
    assert_eq!(first_container_status(&failed)["state"]["terminated"]["message"], "why");
    let still_running = cluster.wait_for("goes-on", has_phase("Running")).await;
    cluster.runtime.finish(&id(&still_running), ScriptedExit::Code(0));
    cluster.wait_for("goes-on", has_phase("Succeeded")).await;
    assert_eq!(cluster.runtime.starts().len(), 3, "nothing ran twice");
    cluster.stop_agent().await;
    crate::drain(&cluster.runtime).await.unwrap();
    assert!(cluster.runtime.list().await.unwrap().is_empty());
}

/// `FallbackToLogsOnError` works even if the container exits while no agent is running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_termination_message_survives_agent_restart() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever());
    cluster.start_agent();
    let container = |name: &str| {
        json!({
            "name": name,
            "image": "busybox",
            "terminationMessagePolicy": "FallbackToLogsOnError",
        })
    };
    cluster.create(
        "talks",
        json!({"restartPolicy": "Never", "containers": [container("ends"), container("stays")]})
    ).await;
    let pod = cluster.wait_for("talks", has_phase("Running")).await;
    let id = |name: &str| format!("{}_{name}_0", pod.metadata.uid.as_deref().unwrap());
    cluster.stop_agent().await;
    let log = cluster.runtime.spec(&id("ends")).unwrap().log_path;
    std::fs::create_dir_all(log.parent().unwrap()).unwrap();
    std::fs::write(log, "2024-01-01T00:00:01Z stdout F last words\n").unwrap();
    cluster.runtime.finish(&id("ends"), ScriptedExit::Code(3));

    cluster.start_agent();
    let pod = cluster
        .wait_for("talks", |pod| first_container_status(pod)["state"]["terminated"].is_object())
        .await;
    assert_eq!(first_container_status(&pod)["state"]["terminated"]["message"], "last words\n");
    // Another restart preserves the reported message.
    cluster.stop_agent().await;
    cluster.runtime.finish(&id("stays"), ScriptedExit::Code(0));
    cluster.start_agent();
    let pod = cluster.wait_for("talks", has_phase("Failed")).await;
    assert_eq!(first_container_status(&pod)["state"]["terminated"]["message"], "last words\n");
    cluster.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failures_restart_in_place_and_back_off() {
    let mut cluster = TestCluster::new().await;
    cluster
        .runtime
        .script_default(Behaviour::exit_after(std::time::Duration::ZERO, ScriptedExit::Code(1)));
    cluster.start_agent();
    cluster.create("again", json!({"restartPolicy": "OnFailure"})).await;
    let pod = cluster.wait_for("again", is_waiting("CrashLoopBackOff")).await;
    assert_eq!(
        (phase(&pod), first_container_status(&pod)["restartCount"].as_i64()),
        ("Running", Some(1))
    );
    assert_eq!(first_container_status(&pod)["lastState"]["terminated"]["exitCode"], 1);
    assert_eq!(cluster.runtime.starts().len(), 2);
    cluster.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_and_retries_missing_dependencies() {
    let mut cluster = TestCluster::new().await;
    cluster.start_agent();
    let container = |extra: Value| {
        let mut container = json!({"name": "main", "image": "busybox", "command": ["true"]});
        extra.as_object().unwrap().iter().for_each(|(key, value)| container[key] = value.clone());
        json!({"restartPolicy": "Never", "containers": [container]})
    };
    let cases = [
        (
            "never",
            json!({"image": "absent", "imagePullPolicy": "Never"}),
            "ErrImageNeverPull",
            "pull policy of Never",
        ),
        (
            "invalid",
            json!({"image": "not/A/Name:::"}),
            "InvalidImageName",
            "couldn't parse image name",
        ),
        (
            "root",
            json!({"securityContext": {"runAsNonRoot": true}}),
            "CreateContainerConfigError",
            "will run as root",
        ),
        (
            "secret",
            json!({
                "env": [{"name": "V", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}],
            }),
            "CreateContainerConfigError",
            "secret \"s\" not found",
        ),
    ];
    for (name, extra, reason, message) in cases {
        cluster.create(name, container(extra)).await;
        let pod = cluster.wait_for(name, is_waiting(reason)).await;
        assert!(
            first_container_status(&pod)["state"]["waiting"]["message"]
                .as_str()
                .unwrap()
                .contains(message),
            "{}",
            first_container_status(&pod)
        );
        assert_eq!(phase(&pod), "Pending");
    }
    assert!(cluster.runtime.starts().is_empty());
    // A corrected image is tried immediately.
    let corrected = json!({"spec": {"containers": [{"name": "main", "image": "busybox"}]}});
    cluster
        .api()
        .patch("invalid", &PatchParams::default(), &Patch::Strategic(corrected))
        .await
        .unwrap();
    cluster.wait_for("invalid", has_phase("Succeeded")).await;
    // An agent restart retries waiting Pods immediately.
    cluster.stop_agent().await;
    let secret: Secret =
        piecework_codec::from_value(json!({"metadata": {"name": "s"}, "stringData": {"k": "v"}}))
            .unwrap();
    Api::<Secret>::namespaced(cluster.client.clone(), NAMESPACE)
        .create(&PostParams::default(), &secret)
        .await
        .unwrap();
    cluster.runtime.script_default(Behaviour::run_forever());
    cluster.start_agent();
    let pod = cluster.wait_for("secret", has_phase("Running")).await;
    let specification =
        cluster.runtime.spec(&format!("{}_main_0", pod.metadata.uid.as_deref().unwrap())).unwrap();
    assert_eq!(
        specification.env,
        [("PATH".to_owned(), "/bin".to_owned()), ("V".to_owned(), "v".to_owned())]
    );
    cluster.stop_agent().await;
}

/// Written volume files survive the deletion of their source and an agent restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn container_restarts_after_volume_source_is_deleted() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever());
    cluster.start_agent();
    cluster.create_config_map("gone").await;
    let container = json!({
        "name": "main",
        "image": "busybox",
        "volumeMounts": [{"name": "v", "mountPath": "/v"}],
    });
    let volume = json!({"name": "v", "configMap": {"name": "gone"}});
    cluster
        .create(
            "again",
            json!({"restartPolicy": "OnFailure", "containers": [container], "volumes": [volume]}),
        )
        .await;
    let pod = cluster.wait_for("again", has_phase("Running")).await;
    cluster.config_maps().delete("gone", &DeleteParams::default()).await.unwrap();
    cluster.stop_agent().await;
    let id = |attempt: u32| format!("{}_main_{attempt}", pod.metadata.uid.as_deref().unwrap());
    cluster.runtime.finish(&id(0), ScriptedExit::Code(1));

    cluster.start_agent();
    cluster
        .wait_for("again", |pod| {
            first_container_status(pod)["restartCount"] == 1
                && first_container_status(pod)["state"]["running"].is_object()
        })
        .await;
    let mounts = cluster.runtime.spec(&id(1)).unwrap().mounts;
    let mount = mounts.iter().find(|mount| mount.target == "/v").unwrap();
    assert_eq!(std::fs::read_to_string(mount.source.join("k")).unwrap(), "v");
    cluster.stop_agent().await;
}

/// As upstream, a container waits for all of its Pod's volumes, even those that it does not mount.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_wait_for_all_pod_volumes() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script("name:late", Behaviour::run_forever());
    let mut reasons = cluster.watch_event_reasons();
    cluster.start_agent();
    let early = json!({"name": "early", "image": "busybox"});
    let late = json!({
        "name": "late",
        "image": "busybox",
        "volumeMounts": [{"name": "v", "mountPath": "/v"}],
    });
    let volume = json!({"name": "v", "configMap": {"name": "late"}});
    cluster
        .create(
            "p",
            json!({
                "restartPolicy": "Never",
                "initContainers": [early],
                "containers": [late],
                "volumes": [volume],
            }),
        )
        .await;
    while reasons.recv().await.unwrap() != "FailedMount" {}
    cluster.stop_agent().await;
    assert!(cluster.runtime.starts().is_empty());
    let missing =
        "FailedMount: MountVolume.SetUp failed for volume \"v\" : configmap \"late\" not found";
    assert!(cluster.list_events("p").await.iter().any(|event| event == missing));

    // An agent restart retries waiting Pods immediately.
    cluster.create_config_map("late").await;
    cluster.start_agent();
    cluster.wait_for("p", has_phase("Running")).await;
    assert_eq!(cluster.runtime.starts().len(), 2);
    cluster.stop_agent().await;
}

/// As upstream, a Pod that cannot start yet does not contact the registry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn image_pull_waits_for_volumes() {
    let mut cluster = TestCluster::new().await;
    let mut reasons = cluster.watch_event_reasons();
    cluster.start_agent();
    let container = json!({
        "name": "main",
        "image": "registry.invalid/absent",
        "volumeMounts": [{"name": "v", "mountPath": "/v"}],
    });
    let volume = json!({"name": "v", "configMap": {"name": "late"}});
    cluster
        .create(
            "p",
            json!({"restartPolicy": "Never", "containers": [container], "volumes": [volume]}),
        )
        .await;
    assert_eq!(reasons.recv().await.unwrap(), "FailedMount");
    cluster.create_config_map("late").await;
    while reasons.recv().await.unwrap() != "Pulling" {}
    cluster.stop_agent().await;
}

/// A claim can name any volume, including one that belongs to another claim.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claim_mounts_only_its_bound_volume() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever());
    let mut reasons = cluster.watch_event_reasons();
    let volumes = Api::<PersistentVolume>::all(cluster.client.clone());
    let claims = Api::<PersistentVolumeClaim>::namespaced(cluster.client.clone(), NAMESPACE);
    let size = json!({"storage": "1Gi"});
    let modes = json!(["ReadWriteOnce"]);
    let volume = json!({
        "metadata": {"name": "payroll"},
        "spec": {
            "capacity": size,
            "accessModes": modes,
            "hostPath": {"path": cluster.directory.path().join("payroll")},
            "claimRef": {"namespace": "other", "name": "data", "uid": "1"},
        },
    });
    volumes
        .create(&PostParams::default(), &piecework_codec::from_value(volume).unwrap())
        .await
        .unwrap();
    let spec =
        json!({"accessModes": modes, "resources": {"requests": size}, "volumeName": "payroll"});
    let claim =
        piecework_codec::from_value(json!({"metadata": {"name": "mine"}, "spec": spec})).unwrap();
    let claim = claims.create(&PostParams::default(), &claim).await.unwrap();
    cluster.start_agent();
    let container = json!({
        "name": "main",
        "image": "busybox",
        "volumeMounts": [{"name": "v", "mountPath": "/v"}],
    });
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "mine"}});
    cluster
        .create(
            "p",
            json!({"restartPolicy": "Never", "containers": [container], "volumes": [volume]}),
        )
        .await;
    while reasons.recv().await.unwrap() != "FailedMount" {}
    cluster.stop_agent().await;
    assert!(cluster.runtime.starts().is_empty());
    let events = cluster.list_events("p").await;
    assert!(
        events
            .iter()
            .any(|event| event.ends_with(": error processing PVC default/mine: PVC is not bound")),
        "{events:#?}"
    );

    let bound = json!({
        "spec": {"claimRef": {"namespace": NAMESPACE, "name": "mine", "uid": claim.metadata.uid}},
    });
    volumes.patch("payroll", &PatchParams::default(), &Patch::Merge(bound)).await.unwrap();
    let status = json!({"status": {"phase": "Bound"}});
    claims.patch_status("mine", &PatchParams::default(), &Patch::Merge(status)).await.unwrap();
    cluster.start_agent();
    cluster.wait_for("p", has_phase("Running")).await;
    cluster.stop_agent().await;
}
