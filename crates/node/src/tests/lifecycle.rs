//! Init containers, sidecars, probes, hooks and restart rules through the whole agent, with scripted containers.
#![allow(clippy::unwrap_used)]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::api::DeleteParams;
use piecework_scripted_runtime::{Behaviour, Outcome};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{House, is, phase};

/// An HTTP server that answers with the status it holds and remembers what it was asked.
struct Web {
    port: u16,
    status: Arc<Mutex<u16>>,
    asked: Arc<Mutex<Vec<String>>>,
}

impl Web {
    async fn new(status: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let web = Web { port: listener.local_addr().unwrap().port(), status: Arc::new(Mutex::new(status)), asked: Arc::default() };
        let (status, asked) = (Arc::clone(&web.status), Arc::clone(&web.asked));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = vec![0; 4096];
                let read = stream.read(&mut request).await.unwrap_or(0);
                let line = String::from_utf8_lossy(&request[..read]).lines().next().unwrap_or_default().to_owned();
                asked.lock().unwrap().push(line);
                let status = *status.lock().unwrap();
                let answer = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        });
        web
    }

    fn get(&self, path: &str) -> Value {
        json!({"httpGet": {"host": "127.0.0.1", "port": self.port, "path": path}})
    }

    fn probe(&self, extra: Value) -> Value {
        let mut probe = self.get("/healthy");
        probe["periodSeconds"] = json!(1);
        extra.as_object().unwrap().iter().for_each(|(key, value)| probe[key] = value.clone());
        probe
    }
}

fn container(name: &str, extra: Value) -> Value {
    let mut container = json!({"name": name, "image": "busybox", "command": ["x"]});
    extra.as_object().unwrap().iter().for_each(|(key, value)| container[key] = value.clone());
    container
}

fn condition(pod: &Pod, name: &str) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.is_some_and(|list| list.iter().any(|condition| condition.type_ == name && condition.status == "True"))
}

fn short(id: &str) -> String {
    id.split_once('_').unwrap().1.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_containers_then_a_sidecar_then_the_app_and_back() {
    let mut house = House::new().await;
    house.runtime.script("name:side", Behaviour::runs().on_term(Duration::ZERO, Outcome::Code(7)));
    house.runtime.script("name:app", Behaviour::runs());
    house.start_agent();
    let init = json!([container("first", json!({})), container("side", json!({"restartPolicy": "Always"})), container("last", json!({}))]);
    let spec = json!({"restartPolicy": "Never", "initContainers": init, "containers": [container("app", json!({}))]});
    let uid = house.create("p", spec).await.metadata.uid.unwrap();
    let pod = house.until("p", |pod| condition(pod, "Ready")).await;
    assert!(condition(&pod, "Initialized") && phase(&pod) == "Running");
    let starts: Vec<String> = house.runtime.starts().iter().map(|id| short(id)).collect();
    assert_eq!(starts, ["first_0", "side_0", "last_0", "app_0"]);
    // A sidecar that ends comes back; the Pod goes on.
    house.runtime.finish(&format!("{uid}_side_0"), Outcome::Code(1));
    house.until("p", |pod| pod.status.as_ref().unwrap().init_container_statuses.as_ref().unwrap()[1].restart_count == 1).await;
    house.runtime.finish(&format!("{uid}_app_0"), Outcome::Code(0));
    let pod = house.until("p", is("Succeeded")).await;
    let init = serde_json::to_value(pod.status.as_ref().unwrap().init_container_statuses.as_ref().unwrap()).unwrap();
    assert_eq!(init[1]["state"]["terminated"]["exitCode"], 7, "{init}");
    assert_eq!(house.runtime.signals().iter().map(|(id, _)| short(id)).collect::<Vec<_>>(), ["side_1"]);
    house.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_init_container_that_fails_ends_the_pod_or_is_tried_again() {
    let mut house = House::new().await;
    house.runtime.script("name:bad", Behaviour::ends(Duration::ZERO, Outcome::Code(3)));
    house.start_agent();
    let spec = |policy: &str| json!({"restartPolicy": policy, "initContainers": [container("bad", json!({}))]});
    house.create("never", spec("Never")).await;
    let pod = house.until("never", is("Failed")).await;
    assert!(!condition(&pod, "Initialized"));
    house.create("again", spec("OnFailure")).await;
    let waits = |pod: &Pod| {
        let status = pod.status.as_ref().and_then(|status| status.init_container_statuses.as_ref()?.first());
        status.is_some_and(|status| status.restart_count == 1 && status.state.as_ref().unwrap().waiting.is_some())
    };
    let pod = house.until("again", waits).await;
    assert_eq!(phase(&pod), "Pending");
    house.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_decide_readiness_and_life() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs());
    house.start_agent();
    let (ready, alive) = (Web::new(503).await, Web::new(200).await);
    let probes = json!({"readinessProbe": ready.probe(json!({})), "livenessProbe": alive.probe(json!({"failureThreshold": 1})),
                        "startupProbe": {"tcpSocket": {"host": "127.0.0.1", "port": alive.port}}});
    let spec = json!({"restartPolicy": "OnFailure", "containers": [container("app", probes)]});
    house.create("p", spec).await;
    let started = |pod: &Pod| {
        let status = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref()?.first().cloned());
        status.is_some_and(|status| status.started == Some(true))
    };
    let pod = house.until("p", started).await;
    assert!(!condition(&pod, "Ready"), "503 is not ready");
    *ready.status.lock().unwrap() = 200;
    house.until("p", |pod| condition(pod, "Ready")).await;
    *alive.status.lock().unwrap() = 500;
    let restarted = |pod: &Pod| pod.status.as_ref().unwrap().container_statuses.as_ref().unwrap()[0].restart_count == 1;
    let pod = house.until("p", restarted).await;
    assert_eq!(phase(&pod), "Running");
    house.stop_agent().await;
    let events = house.events("p").await;
    for wanted in [
        "Unhealthy: Readiness probe failed: HTTP probe failed with statuscode: 503",
        "Unhealthy: Liveness probe failed: HTTP probe failed with statuscode: 500",
        "Killing: Container app failed liveness probe, will be restarted",
    ] {
        assert!(events.iter().any(|event| event == wanted), "{wanted} is not in {events:#?}");
    }
    assert!(alive.asked.lock().unwrap().iter().any(|line| line == "GET /healthy HTTP/1.1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hooks_run_after_the_start_and_before_the_signal() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs());
    house.start_agent();
    let web = Web::new(200).await;
    let hooks = json!({"lifecycle": {"postStart": web.get("/started"), "preStop": web.get("/stopping"), "stopSignal": "SIGUSR1"}});
    let spec = json!({"restartPolicy": "Never", "os": {"name": "linux"}, "terminationGracePeriodSeconds": 1, "containers": [container("app", hooks)]});
    house.create("p", spec).await;
    house.until("p", is("Running")).await;
    assert_eq!(*web.asked.lock().unwrap(), ["GET /started HTTP/1.1"]);
    house.api().delete("p", &DeleteParams::default()).await.unwrap();
    house.until_gone("p").await;
    assert_eq!(*web.asked.lock().unwrap(), ["GET /started HTTP/1.1", "GET /stopping HTTP/1.1"]);
    let signals: Vec<i32> = house.runtime.signals().into_iter().map(|(_, signal)| signal).collect();
    assert_eq!(signals, [libc::SIGUSR1, libc::SIGKILL], "its own signal, which the script ignores");
    house.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_post_start_hook_ends_the_container() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs());
    house.start_agent();
    // Nothing listens there any more.
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
    let hook = json!({"lifecycle": {"postStart": {"httpGet": {"host": "127.0.0.1", "port": port}}}});
    house.create("p", json!({"restartPolicy": "Never", "containers": [container("app", hook)]})).await;
    house.until("p", is("Failed")).await;
    house.stop_agent().await;
    let events = house.events("p").await;
    assert!(events.iter().any(|event| event.starts_with("FailedPostStartHook: PostStartHook failed")), "{events:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_agent_gives_the_signal_only_once() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs().ignores_term());
    house.start_agent();
    let pod = house.create("p", json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 3})).await;
    house.until("p", is("Running")).await;
    let id = format!("{}_main_0", pod.metadata.uid.clone().unwrap());
    let signalled = house.runtime.clone();
    house.api().delete("p", &DeleteParams::default()).await.unwrap();
    signalled.signalled(&id).await;
    house.stop_agent().await;
    house.start_agent();
    house.until_gone("p").await;
    assert_eq!(house.runtime.signals(), [(id.clone(), libc::SIGTERM), (id, libc::SIGKILL)]);
    house.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_is_saved_after_its_pod_has_gone_goes_too() {
    let mut house = House::new().await;
    house.runtime.script_default(Behaviour::runs());
    house.start_agent();
    let pod = house.create("p", json!({"restartPolicy": "Never"})).await;
    house.until("p", is("Running")).await;
    let (record, logs) = (house.paths().record(pod.metadata.uid.as_ref().unwrap()), house.paths().pod_logs(&pod));
    std::fs::create_dir_all(&logs).unwrap();
    // A disk that takes as long as the test says: nobody can write into a pipe before it is read.
    let fifo = record.with_extension("fifo");
    nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
    house.api().delete("p", &DeleteParams::default()).await.unwrap();
    house.until_gone("p").await;
    // The last of a Pod's files to go.
    while logs.exists() {
        tokio::task::yield_now().await;
    }
    assert!(std::fs::read_to_string(&fifo).unwrap().contains("stopping_since"));
    house.stop_agent().await;
    assert!(!record.exists() && !fifo.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volumes_that_outlived_the_sandbox_of_an_ended_pod_are_removed() {
    let mut house = House::new().await;
    let pod = house.create("p", json!({"restartPolicy": "Never"})).await;
    let ended = kube::api::Patch::Merge(json!({"status": {"phase": "Succeeded"}}));
    house.api().patch_status("p", &Default::default(), &ended).await.unwrap();
    let volumes = house.paths().volumes(pod.metadata.uid.as_ref().unwrap());
    std::fs::create_dir_all(volumes.join("scratch")).unwrap();
    house.start_agent();
    while volumes.exists() {
        tokio::task::yield_now().await;
    }
    house.stop_agent().await;
    assert_eq!(phase(&house.api().get("p").await.unwrap()), "Succeeded");
}
