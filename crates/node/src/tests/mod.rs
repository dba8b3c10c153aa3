//! The whole agent against the real API server in this process, with a runtime that runs scripts instead of processes.
#![allow(clippy::unwrap_used)]

mod lifecycle;

use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Event, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret};
use kube::api::{DeleteParams, ListParams, LogParams, Patch, PatchParams, PostParams};
use piecework_apiserver::pki::Pki;
use piecework_apiserver::{ApiServer, Identity};
use piecework_client::Api;
use piecework_client::clock::{Clock, SystemClock};
use piecework_client::informer::{Cache, Delta, Informer};
use piecework_images::ImageStore;
use piecework_runtime::Runtime;
use piecework_scripted_runtime::{Behaviour, Outcome, ScriptedRuntime};
use piecework_store::embedded::{EmbeddedOptions, EmbeddedStore};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::{Housekeeping, Options, limits::DEFAULT_MAX_PODS, run};

const NODE: &str = "node-1";
/// What the seed's clusters have; created on first use.
const NAMESPACE: &str = "default";

/// How to stop it, and its task.
type RunningAgent = (watch::Sender<bool>, JoinHandle<Result<(), crate::Error>>);

struct House {
    directory: TempDir,
    client: kube::Client,
    pki: Pki,
    runtime: ScriptedRuntime,
    images: ImageStore,
    pods: Cache<Pod>,
    changes: mpsc::UnboundedReceiver<Delta<Pod>>,
    agent: Option<RunningAgent>,
}

impl House {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let pki = Pki::open(&directory.path().join("pki")).unwrap();
        let store = EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default()).unwrap();
        let kubelet_client = pki.client_config("kube-apiserver", &["system:masters"]).unwrap();
        let options =
            piecework_apiserver::Options { store, advertise: "127.0.0.1:1".into(), kubelet_client, token_key: pki.token_key().unwrap() };
        let server = ApiServer::new(options).await.unwrap();
        server.publish_root_ca(&pki.ca_pem).await.unwrap();
        let identity = Identity::new("test", &["system:masters"]);
        let client = kube::Client::new(server.in_process(identity), NAMESPACE);
        let images = ImageStore::open(&directory.path().join("images")).unwrap();
        image_layout(&directory.path().join("layout"));
        images.import(&directory.path().join("layout"), Some("busybox")).await.unwrap();
        let (mut informer, pods) = Informer::new(Api::<Pod>::all(client.clone()), ListParams::default());
        let (sender, changes) = mpsc::unbounded_channel();
        informer.add_handler(move |delta| drop(sender.send(delta.clone())));
        tokio::spawn(informer.run());
        pods.synced().await;
        let runtime = ScriptedRuntime::new(SystemClock.now());
        House { directory, client, pki, runtime, images, pods, changes, agent: None }
    }

    fn start_agent(&mut self) {
        let tls = self.pki.agent_config(&["127.0.0.1".into(), NODE.into()]).unwrap();
        let options = Options {
            node_name: NODE.into(),
            data_dir: self.directory.path().join("node"),
            cluster: None,
            tls,
            registration: Default::default(),
            registered: None,
            max_pods: DEFAULT_MAX_PODS,
            housekeeping: Some(Housekeeping { files_in_memory: false, ..Housekeeping::default() }),
            host_shutdown: Default::default(),
        };
        let (stop, stopped) = watch::channel(false);
        let runtime = Arc::new(self.runtime.clone());
        let task = tokio::spawn(run(options, self.client.clone(), runtime, self.images.clone(), Arc::new(SystemClock), stopped));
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
        let pod = piecework_codec::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
        self.api().create(&PostParams::default(), &pod).await.unwrap()
    }

    /// Waits until the Pod is as wanted.
    async fn until(&mut self, name: &str, wanted: impl Fn(&Pod) -> bool) -> Arc<Pod> {
        let key = format!("{NAMESPACE}/{name}");
        loop {
            if let Some(pod) = self.pods.get(&key).filter(|pod| wanted(pod)) {
                return pod;
            }
            self.changes.recv().await.unwrap();
        }
    }

    async fn until_gone(&mut self, name: &str) {
        while self.pods.get(&format!("{NAMESPACE}/{name}")).is_some() {
            self.changes.recv().await.unwrap();
        }
    }

    /// `Reason: message` of every Event about the Pod. The agent writes the last ones when it stops.
    async fn events(&self, pod: &str) -> Vec<String> {
        let events = Api::<Event>::namespaced(self.client.clone(), NAMESPACE).list(&ListParams::default()).await.unwrap();
        let about = events.items.into_iter().filter(|event| event.involved_object.name.as_deref() == Some(pod));
        about.map(|event| format!("{}: {}", event.reason.unwrap_or_default(), event.message.unwrap_or_default())).collect()
    }

    /// The reason of every Event from now on, as it is written.
    fn reasons(&self) -> mpsc::UnboundedReceiver<String> {
        let (mut events, _) = Informer::new(Api::<Event>::namespaced(self.client.clone(), NAMESPACE), ListParams::default());
        let (sender, reasons) = mpsc::unbounded_channel();
        events.add_handler(move |delta| drop(sender.send(delta.object().reason.clone().unwrap_or_default())));
        tokio::spawn(events.run());
        reasons
    }

    fn config_maps(&self) -> Api<ConfigMap> {
        Api::namespaced(self.client.clone(), NAMESPACE)
    }

    /// With one key, `k`.
    async fn create_config_map(&self, name: &str) {
        let map = piecework_codec::from_value(json!({"metadata": {"name": name}, "data": {"k": "v"}})).unwrap();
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

fn is(wanted: &str) -> impl Fn(&Pod) -> bool + '_ {
    move |pod| phase(pod) == wanted
}

fn state(pod: &Pod) -> Value {
    serde_json::to_value(&pod.status.as_ref().unwrap().container_statuses.as_ref().unwrap()[0]).unwrap()
}

fn waits_for(reason: &str) -> impl Fn(&Pod) -> bool + '_ {
    move |pod| {
        pod.status.as_ref().is_some_and(|status| status.container_statuses.is_some()) && state(pod)["state"]["waiting"]["reason"] == reason
    }
}

/// An image with one empty layer.
fn image_layout(root: &Path) {
    let blobs = root.join("blobs/sha256");
    std::fs::create_dir_all(&blobs).unwrap();
    let put = |bytes: &[u8]| {
        let digest = hex::encode(Sha256::digest(bytes));
        std::fs::write(blobs.join(&digest), bytes).unwrap();
        (format!("sha256:{digest}"), bytes.len())
    };
    let (layer, layer_size) = put(&[0; 1024]);
    let config = json!({"architecture": "amd64", "os": "linux", "config": {"Env": ["PATH=/bin"], "Cmd": ["sh"]},
                        "rootfs": {"type": "layers", "diff_ids": [layer]}});
    let (config, config_size) = put(config.to_string().as_bytes());
    let manifest = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": config, "size": config_size},
        "layers": [{"mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": layer, "size": layer_size}]});
    let (manifest, manifest_size) = put(manifest.to_string().as_bytes());
    let index = json!({"schemaVersion": 2, "manifests": [
        {"mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": manifest, "size": manifest_size}]});
    std::fs::write(root.join("index.json"), index.to_string()).unwrap();
    std::fs::write(root.join("oci-layout"), r#"{"imageLayoutVersion": "1.0.0"}"#).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_runs_to_its_end() {
    let mut house = House::new().await;
    house.runtime.script("name:fails", Behaviour::ends(std::time::Duration::ZERO, Outcome::Code(7)));
    house.start_agent();
    let created = house.create("ok", json!({"restartPolicy": "Never"})).await;
    let pod = house.until("ok", is("Succeeded")).await;
    assert_eq!(state(&pod)["state"]["terminated"]["reason"], "Completed");
    assert_eq!(state(&pod)["imageID"].as_str().unwrap().len(), 71);
    let uid = created.metadata.uid.clone().unwrap();
    assert_eq!(house.runtime.starts(), [format!("{uid}_main_0")]);
    house
        .create("bad", json!({"restartPolicy": "Never", "containers": [{"name": "fails", "image": "busybox", "command": ["false"]}]}))
        .await;
    let bad = house.until("bad", is("Failed")).await;
    assert_eq!(state(&bad)["state"]["terminated"]["exitCode"], 7);

    // Node and Lease are there, and so is the Pod's story.
    let node = Api::<Node>::all(house.client.clone()).get(NODE).await.unwrap();
    let status = node.status.unwrap();
    let capacity = status.capacity.unwrap();
    assert_eq!(piecework_api::quantity::Quantity::parse(&capacity["pods"].0).unwrap().value(), 1000);
    assert!(status.daemon_endpoints.is_some());
    assert!(status.conditions.unwrap().iter().any(|condition| condition.type_ == "Ready" && condition.status == "True"));
    house.stop_agent().await;
    let lease = Api::<Lease>::namespaced(house.client.clone(), "kube-node-lease").get(NODE).await.unwrap();
    assert_eq!(lease.spec.unwrap().lease_duration_seconds, Some(40));
    let events = Api::<Event>::namespaced(house.client.clone(), NAMESPACE).list(&ListParams::default()).await.unwrap();
    let mut reasons: Vec<String> = events
        .items
        .into_iter()
        .filter(|event| event.involved_object.uid.as_ref() == Some(&uid))
        .map(|event| event.reason.unwrap())
        .collect();
    reasons.sort();
    assert_eq!(reasons, ["Created", "Pulled", "Started"]);
}

/// spec/jobs.md 9.5: whoever names the node of a Pod himself can be wrong about it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_that_belongs_elsewhere_is_refused() {
    let mut house = House::new().await;
    house.start_agent();
    house.create("elsewhere", json!({"restartPolicy": "Never", "nodeSelector": {"disk": "ssd"}})).await;
    let pod = house.until("elsewhere", is("Failed")).await;
    assert_eq!(pod.status.as_ref().unwrap().reason.as_deref(), Some("NodeAffinity"));
    house.create("here", json!({"restartPolicy": "Never", "nodeSelector": {"kubernetes.io/hostname": NODE}})).await;
    house.until("here", is("Succeeded")).await;
    assert_eq!(house.runtime.starts().len(), 1);
    house.stop_agent().await;
}

/// Nor has he asked anybody for its ports.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_of_the_machine_stays_with_the_pod_that_has_it() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs());
    house.start_agent();
    let port = json!({"containerPort": 53, "hostPort": 53, "protocol": "UDP"});
    let spec = || json!({"restartPolicy": "Never", "containers": [{"name": "main", "image": "busybox", "ports": [port]}]});
    house.create("p2", spec()).await;
    house.until("p2", is("Running")).await;
    house.create("p3", spec()).await;
    let refused = house.until("p3", is("Failed")).await;
    assert_eq!(refused.status.as_ref().unwrap().reason.as_deref(), Some("NodePorts"));
    house.stop_agent().await;
    // The next agent hears of this one first.
    house.create("p1", spec()).await;
    house.start_agent();
    house.until("p1", is("Failed")).await;
    house.until("p2", is("Running")).await;
    assert_eq!(house.runtime.starts().len(), 1);
    house.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_come_through_the_api_server_and_stay_until_the_pod_is_gone() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs());
    house.start_agent();
    house.create("p", json!({"restartPolicy": "Never"})).await;
    let pod = house.until("p", is("Running")).await;
    let id = format!("{}_main_0", pod.metadata.uid.as_deref().unwrap());
    let log = house.runtime.spec(&id).unwrap().log_path;
    std::fs::create_dir_all(log.parent().unwrap()).unwrap();
    std::fs::write(&log, "2024-01-01T00:00:01Z stdout F 3.14\n").unwrap();
    assert_eq!(house.api().logs("p", &LogParams::default()).await.unwrap(), "3.14\n");
    let followed = {
        let api = house.api();
        tokio::spawn(async move { api.logs("p", &LogParams { follow: true, ..LogParams::default() }).await })
    };
    house.runtime.finish(&id, Outcome::Code(0));
    assert_eq!(followed.await.unwrap().unwrap(), "3.14\n");
    let pod = house.until("p", is("Succeeded")).await;
    assert_eq!(house.api().logs("p", &LogParams::default()).await.unwrap(), "3.14\n");
    house.api().delete("p", &DeleteParams::default()).await.unwrap();
    house.until_gone("p").await;
    // Stopping waits for what is being removed.
    house.stop_agent().await;
    house.start_agent();
    house.create("next", json!({"restartPolicy": "Never"})).await;
    house.until("next", is("Running")).await;
    house.stop_agent().await;
    assert!(!house.logs(&pod).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_asks_then_kills_then_removes() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs().ignores_term());
    house.start_agent();
    let pod = house.create("stubborn", json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 1})).await;
    house.until("stubborn", is("Running")).await;
    house.api().delete("stubborn", &DeleteParams::default()).await.unwrap();
    house.until("stubborn", is("Failed")).await;
    house.until_gone("stubborn").await;
    let id = format!("{}_main_0", pod.metadata.uid.unwrap());
    assert_eq!(house.runtime.signals(), [(id.clone(), libc::SIGTERM), (id, libc::SIGKILL)]);
    assert!(house.runtime.list().await.unwrap().is_empty());
    house.stop_agent().await;
}

#[tokio::test]
async fn a_container_that_outlives_its_killing_is_told_of() {
    let mut house = House::new().await;
    let mut reasons = house.reasons();
    house.runtime.script_default(Behaviour::runs().ignores_term().outlives_kill(crate::limits::KILL_PATIENCE * 100));
    house.start_agent();
    house.create("stuck", json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 0})).await;
    house.until("stuck", is("Running")).await;
    house.api().delete("stuck", &DeleteParams::default().grace_period(1)).await.unwrap();
    while house.runtime.signals().iter().all(|(_, signal)| *signal != libc::SIGKILL) {
        tokio::task::yield_now().await;
    }
    tokio::time::pause();
    tokio::time::advance(crate::limits::KILL_PATIENCE).await;
    tokio::time::resume();
    while reasons.recv().await.unwrap() != "FailedKillPod" {}
    house.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_comes_back_finds_everything_again() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs());
    house.start_agent();
    for name in ["goes-on", "ends", "vanishes"] {
        house.create(name, json!({"restartPolicy": "Never"})).await;
        house.until(name, is("Running")).await;
    }
    house.stop_agent().await;
    assert_eq!(house.runtime.running().len(), 3, "containers outlive the agent");
    let id = |pod: &Pod| format!("{}_main_0", pod.metadata.uid.as_deref().unwrap());
    let ends = house.until("ends", |_| true).await;
    house.runtime.finish(&id(&ends), Outcome::Message(3, "why".into()));
    house.api().delete("vanishes", &DeleteParams::default().grace_period(0)).await.unwrap();
    house.until_gone("vanishes").await;

    house.start_agent();
    let ended = house.until("ends", is("Failed")).await;
    assert_eq!(state(&ended)["state"]["terminated"]["exitCode"], 3);
    assert_eq!(state(&ended)["state"]["terminated"]["message"], "why");
    let goes_on = house.until("goes-on", is("Running")).await;
    house.runtime.finish(&id(&goes_on), Outcome::Code(0));
    house.until("goes-on", is("Succeeded")).await;
    assert_eq!(house.runtime.starts().len(), 3, "nothing ran twice");
    house.stop_agent().await;
    crate::drain(&house.runtime).await.unwrap();
    assert!(house.runtime.list().await.unwrap().is_empty());
}

/// What a container printed last can be its termination message, also for an agent that did not see its end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_from_logs_outlive_the_agent() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs());
    house.start_agent();
    let container = |name: &str| json!({"name": name, "image": "busybox", "terminationMessagePolicy": "FallbackToLogsOnError"});
    house.create("talks", json!({"restartPolicy": "Never", "containers": [container("ends"), container("stays")]})).await;
    let pod = house.until("talks", is("Running")).await;
    let id = |name: &str| format!("{}_{name}_0", pod.metadata.uid.as_deref().unwrap());
    house.stop_agent().await;
    let log = house.runtime.spec(&id("ends")).unwrap().log_path;
    std::fs::create_dir_all(log.parent().unwrap()).unwrap();
    std::fs::write(log, "2024-01-01T00:00:01Z stdout F last words\n").unwrap();
    house.runtime.finish(&id("ends"), Outcome::Code(3));

    house.start_agent();
    let pod = house.until("talks", |pod| state(pod)["state"]["terminated"].is_object()).await;
    assert_eq!(state(&pod)["state"]["terminated"]["message"], "last words\n");
    // The next agent finds it told, and tells the same.
    house.stop_agent().await;
    house.runtime.finish(&id("stays"), Outcome::Code(0));
    house.start_agent();
    let pod = house.until("talks", is("Failed")).await;
    assert_eq!(state(&pod)["state"]["terminated"]["message"], "last words\n");
    house.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failures_restart_in_place_and_back_off() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::ends(std::time::Duration::ZERO, Outcome::Code(1)));
    house.start_agent();
    house.create("again", json!({"restartPolicy": "OnFailure"})).await;
    let pod = house.until("again", waits_for("CrashLoopBackOff")).await;
    assert_eq!((phase(&pod), state(&pod)["restartCount"].as_i64()), ("Running", Some(1)));
    assert_eq!(state(&pod)["lastState"]["terminated"]["exitCode"], 1);
    assert_eq!(house.runtime.starts().len(), 2);
    house.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_missing_is_named_and_waited_for() {
    let mut house = House::new().await;
    house.start_agent();
    let container = |extra: Value| {
        let mut container = json!({"name": "main", "image": "busybox", "command": ["true"]});
        extra.as_object().unwrap().iter().for_each(|(key, value)| container[key] = value.clone());
        json!({"restartPolicy": "Never", "containers": [container]})
    };
    let cases = [
        ("never", json!({"image": "absent", "imagePullPolicy": "Never"}), "ErrImageNeverPull", "pull policy of Never"),
        ("invalid", json!({"image": "not/A/Name:::"}), "InvalidImageName", "couldn't parse image name"),
        ("root", json!({"securityContext": {"runAsNonRoot": true}}), "CreateContainerConfigError", "will run as root"),
        (
            "secret",
            json!({"env": [{"name": "V", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]}),
            "CreateContainerConfigError",
            "secret \"s\" not found",
        ),
    ];
    for (name, extra, reason, message) in cases {
        house.create(name, container(extra)).await;
        let pod = house.until(name, waits_for(reason)).await;
        assert!(state(&pod)["state"]["waiting"]["message"].as_str().unwrap().contains(message), "{}", state(&pod));
        assert_eq!(phase(&pod), "Pending");
    }
    assert!(house.runtime.starts().is_empty());
    // Another image is tried at once, whatever was wrong with the last one.
    let corrected = json!({"spec": {"containers": [{"name": "main", "image": "busybox"}]}});
    house.api().patch("invalid", &PatchParams::default(), &Patch::Strategic(corrected)).await.unwrap();
    house.until("invalid", is("Succeeded")).await;
    // A restart of the agent tries at once what waited.
    house.stop_agent().await;
    let secret: Secret = piecework_codec::from_value(json!({"metadata": {"name": "s"}, "stringData": {"k": "v"}})).unwrap();
    Api::<Secret>::namespaced(house.client.clone(), NAMESPACE).create(&PostParams::default(), &secret).await.unwrap();
    house.runtime.script_default(Behaviour::runs());
    house.start_agent();
    let pod = house.until("secret", is("Running")).await;
    let specification = house.runtime.spec(&format!("{}_main_0", pod.metadata.uid.as_deref().unwrap())).unwrap();
    assert_eq!(specification.env, [("PATH".to_owned(), "/bin".to_owned()), ("V".to_owned(), "v".to_owned())]);
    house.stop_agent().await;
}

/// What was mounted stays mounted, whatever has become of its source, and also for the next agent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_does_not_miss_what_its_volumes_were_made_of() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs());
    house.start_agent();
    house.create_config_map("gone").await;
    let container = json!({"name": "main", "image": "busybox", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let volume = json!({"name": "v", "configMap": {"name": "gone"}});
    house.create("again", json!({"restartPolicy": "OnFailure", "containers": [container], "volumes": [volume]})).await;
    let pod = house.until("again", is("Running")).await;
    house.config_maps().delete("gone", &DeleteParams::default()).await.unwrap();
    house.stop_agent().await;
    let id = |attempt: u32| format!("{}_main_{attempt}", pod.metadata.uid.as_deref().unwrap());
    house.runtime.finish(&id(0), Outcome::Code(1));

    house.start_agent();
    house.until("again", |pod| state(pod)["restartCount"] == 1 && state(pod)["state"]["running"].is_object()).await;
    let mounts = house.runtime.spec(&id(1)).unwrap().mounts;
    let mount = mounts.iter().find(|mount| mount.target == "/v").unwrap();
    assert_eq!(std::fs::read_to_string(mount.source.join("k")).unwrap(), "v");
    house.stop_agent().await;
}

/// As upstream: also a container that needs none of them waits for all volumes of its Pod.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_starts_before_the_volumes_of_all_containers_are_there() {
    let mut house = House::new().await;
    house.runtime.script("name:late", Behaviour::runs());
    let mut reasons = house.reasons();
    house.start_agent();
    let early = json!({"name": "early", "image": "busybox"});
    let late = json!({"name": "late", "image": "busybox", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let volume = json!({"name": "v", "configMap": {"name": "late"}});
    house.create("p", json!({"restartPolicy": "Never", "initContainers": [early], "containers": [late], "volumes": [volume]})).await;
    while reasons.recv().await.unwrap() != "FailedMount" {}
    house.stop_agent().await;
    assert!(house.runtime.starts().is_empty());
    let missing = "FailedMount: MountVolume.SetUp failed for volume \"v\" : configmap \"late\" not found";
    assert!(house.events("p").await.iter().any(|event| event == missing));

    // A restart of the agent tries at once what waited.
    house.create_config_map("late").await;
    house.start_agent();
    house.until("p", is("Running")).await;
    assert_eq!(house.runtime.starts().len(), 2);
    house.stop_agent().await;
}

/// As upstream: a Pod that cannot begin yet takes nothing from a registry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_pulled_before_the_volumes_are_there() {
    let mut house = House::new().await;
    let mut reasons = house.reasons();
    house.start_agent();
    let container = json!({"name": "main", "image": "registry.invalid/absent", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let volume = json!({"name": "v", "configMap": {"name": "late"}});
    house.create("p", json!({"restartPolicy": "Never", "containers": [container], "volumes": [volume]})).await;
    assert_eq!(reasons.recv().await.unwrap(), "FailedMount");
    house.create_config_map("late").await;
    while reasons.recv().await.unwrap() != "Pulling" {}
    house.stop_agent().await;
}

/// Anybody can write the name of anybody's volume into a claim.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_gives_only_a_volume_that_is_bound_to_it() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs());
    let mut reasons = house.reasons();
    let volumes = Api::<PersistentVolume>::all(house.client.clone());
    let claims = Api::<PersistentVolumeClaim>::namespaced(house.client.clone(), NAMESPACE);
    let (size, modes) = (json!({"storage": "1Gi"}), json!(["ReadWriteOnce"]));
    let volume = json!({"metadata": {"name": "payroll"}, "spec": {
        "capacity": size, "accessModes": modes, "hostPath": {"path": house.directory.path().join("payroll")},
        "claimRef": {"namespace": "other", "name": "data", "uid": "1"},
    }});
    volumes.create(&PostParams::default(), &piecework_codec::from_value(volume).unwrap()).await.unwrap();
    let spec = json!({"accessModes": modes, "resources": {"requests": size}, "volumeName": "payroll"});
    let claim = piecework_codec::from_value(json!({"metadata": {"name": "mine"}, "spec": spec})).unwrap();
    let claim = claims.create(&PostParams::default(), &claim).await.unwrap();
    house.start_agent();
    let container = json!({"name": "main", "image": "busybox", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "mine"}});
    house.create("p", json!({"restartPolicy": "Never", "containers": [container], "volumes": [volume]})).await;
    while reasons.recv().await.unwrap() != "FailedMount" {}
    house.stop_agent().await;
    assert!(house.runtime.starts().is_empty());
    let events = house.events("p").await;
    assert!(events.iter().any(|event| event.ends_with(": error processing PVC default/mine: PVC is not bound")), "{events:#?}");

    let bound = json!({"spec": {"claimRef": {"namespace": NAMESPACE, "name": "mine", "uid": claim.metadata.uid}}});
    volumes.patch("payroll", &PatchParams::default(), &Patch::Merge(bound)).await.unwrap();
    let status = json!({"status": {"phase": "Bound"}});
    claims.patch_status("mine", &PatchParams::default(), &Patch::Merge(status)).await.unwrap();
    house.start_agent();
    house.until("p", is("Running")).await;
    house.stop_agent().await;
}
