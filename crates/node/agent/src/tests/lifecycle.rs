//! Agent-level tests of init containers, sidecars, probes, hooks and restart rules, using scripted
//! containers.
#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Pod;
use kube::api::DeleteParams;
use parking_lot::Mutex;
use piecework_scripted_runtime::{Behaviour, ScriptedExit};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::{TestCluster, has_phase, phase};

/// An HTTP server that responds with a configurable status and records request lines.
struct TestHttpServer {
    port: u16,
    status: Arc<Mutex<u16>>,
    requests: Arc<Mutex<Vec<String>>>,
}

impl TestHttpServer {
    async fn new(status: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = TestHttpServer {
            port: listener.local_addr().unwrap().port(),
            status: Arc::new(Mutex::new(status)),
            requests: Arc::default(),
        };
        let status = Arc::clone(&server.status);
        let requests = Arc::clone(&server.requests);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = vec![0; 4096];
                let read = stream.read(&mut request).await.unwrap_or(0);
                let line = String::from_utf8_lossy(&request[..read])
                    .lines()
                    .next()
                    .unwrap_or_default()
                    .to_owned();
                requests.lock().push(line);
                let status = *status.lock();
                let response = format!(
                    "HTTP/1.1 {status} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
                );
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        server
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

fn has_condition(pod: &Pod, name: &str) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.is_some_and(|list| {
        list.iter().any(|condition| condition.type_ == name && condition.status == "True")
    })
}

fn strip_uid(id: &str) -> String {
    id.split_once('_').unwrap().1.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_start_in_order_and_sidecar_stops_last() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script(
        "name:side",
        Behaviour::run_forever().on_term(Duration::ZERO, ScriptedExit::Code(7)),
    );
    cluster.runtime.script("name:app", Behaviour::run_forever());
    cluster.start_agent();
    let init = json!([
        container("first", json!({})),
        container("side", json!({"restartPolicy": "Always"})),
        container("last", json!({}))
    ]);
    let spec = json!({
        "restartPolicy": "Never",
        "initContainers": init,
        "containers": [container("app", json!({}))],
    });
    let uid = cluster.create("p", spec).await.metadata.uid.unwrap();
    let pod = cluster.wait_for("p", |pod| has_condition(pod, "Ready")).await;
    assert!(has_condition(&pod, "Initialized") && phase(&pod) == "Running");
    let starts: Vec<String> = cluster.runtime.starts().iter().map(|id| strip_uid(id)).collect();
    assert_eq!(starts, ["first_0", "side_0", "last_0", "app_0"]);
    // An exited sidecar restarts while the Pod keeps running.
    cluster.runtime.finish(&format!("{uid}_side_0"), ScriptedExit::Code(1));
    cluster
        .wait_for("p", |pod| {
            pod.status.as_ref().unwrap().init_container_statuses.as_ref().unwrap()[1].restart_count
                == 1
        })
        .await;
    cluster.runtime.finish(&format!("{uid}_app_0"), ScriptedExit::Code(0));
    let pod = cluster.wait_for("p", has_phase("Succeeded")).await;
    let init = serde_json::to_value(
        pod.status.as_ref().unwrap().init_container_statuses.as_ref().unwrap(),
    )
    .unwrap();
    assert_eq!(init[1]["state"]["terminated"]["exitCode"], 7, "{init}");
    assert_eq!(
        cluster.runtime.signals().iter().map(|(id, _)| strip_uid(id)).collect::<Vec<_>>(),
        ["side_1"]
    );
    cluster.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_init_container_follows_restart_policy() {
    let mut cluster = TestCluster::new().await;
    cluster
        .runtime
        .script("name:bad", Behaviour::exit_after(Duration::ZERO, ScriptedExit::Code(3)));
    cluster.start_agent();
    let spec = |policy: &str| {
        json!({
            "restartPolicy": policy,
            "initContainers": [container("bad", json!({}))],
        })
    };
    cluster.create("never", spec("Never")).await;
    let pod = cluster.wait_for("never", has_phase("Failed")).await;
    assert!(!has_condition(&pod, "Initialized"));
    cluster.create("again", spec("OnFailure")).await;
    let is_in_backoff = |pod: &Pod| {
        let status =
            pod.status.as_ref().and_then(|status| status.init_container_statuses.as_ref()?.first());
        status.is_some_and(|status| {
            status.restart_count == 1 && status.state.as_ref().unwrap().waiting.is_some()
        })
    };
    let pod = cluster.wait_for("again", is_in_backoff).await;
    assert_eq!(phase(&pod), "Pending");
    cluster.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_control_readiness_and_restarts() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever());
    cluster.start_agent();
    let ready = TestHttpServer::new(503).await;
    let alive = TestHttpServer::new(200).await;
    let probes = json!({
        "readinessProbe": ready.probe(json!({})),
        "livenessProbe": alive.probe(json!({"failureThreshold": 1})),
        "startupProbe": {"tcpSocket": {"host": "127.0.0.1", "port": alive.port}},
    });
    let spec = json!({"restartPolicy": "OnFailure", "containers": [container("app", probes)]});
    cluster.create("p", spec).await;
    let started = |pod: &Pod| {
        let status = pod
            .status
            .as_ref()
            .and_then(|status| status.container_statuses.as_ref()?.first().cloned());
        status.is_some_and(|status| status.started == Some(true))
    };
    let pod = cluster.wait_for("p", started).await;
    assert!(!has_condition(&pod, "Ready"), "503 is not ready");
    *ready.status.lock() = 200;
    cluster.wait_for("p", |pod| has_condition(pod, "Ready")).await;
    *alive.status.lock() = 500;
    let restarted = |pod: &Pod| {
        pod.status.as_ref().unwrap().container_statuses.as_ref().unwrap()[0].restart_count == 1
    };
    let pod = cluster.wait_for("p", restarted).await;
    assert_eq!(phase(&pod), "Running");
    cluster.stop_agent().await;
    let events = cluster.list_events("p").await;
    for expected in [
        "Unhealthy: Readiness probe failed: HTTP probe failed with statuscode: 503",
        "Unhealthy: Liveness probe failed: HTTP probe failed with statuscode: 500",
        "Killing: Container app failed liveness probe, will be restarted",
    ] {
        assert!(events.iter().any(|event| event == expected), "{expected} is not in {events:#?}");
    }
    assert!(alive.requests.lock().iter().any(|line| line == "GET /healthy HTTP/1.1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hooks_run_after_the_start_and_before_the_signal() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever());
    cluster.start_agent();
    let server = TestHttpServer::new(200).await;
    let hooks = json!({
        "lifecycle": {
            "postStart": server.get("/started"),
            "preStop": server.get("/stopping"),
            "stopSignal": "SIGUSR1",
        },
    });
    let spec = json!({
        "restartPolicy": "Never",
        "os": {"name": "linux"},
        "terminationGracePeriodSeconds": 1,
        "containers": [container("app", hooks)],
    });
    cluster.create("p", spec).await;
    cluster.wait_for("p", has_phase("Running")).await;
    assert_eq!(*server.requests.lock(), ["GET /started HTTP/1.1"]);
    cluster.api().delete("p", &DeleteParams::default()).await.unwrap();
    cluster.wait_for_removal("p").await;
    assert_eq!(*server.requests.lock(), ["GET /started HTTP/1.1", "GET /stopping HTTP/1.1"]);
    let signals: Vec<i32> =
        cluster.runtime.signals().into_iter().map(|(_, signal)| signal).collect();
    assert_eq!(
        signals,
        [libc::SIGUSR1, libc::SIGKILL],
        "the script ignores the custom stop signal"
    );
    cluster.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_post_start_hook_ends_the_container() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever());
    cluster.start_agent();
    // A closed port.
    let port = piecework_harness::reserve_port();
    let hook =
        json!({"lifecycle": {"postStart": {"httpGet": {"host": "127.0.0.1", "port": port}}}});
    cluster
        .create("p", json!({"restartPolicy": "Never", "containers": [container("app", hook)]}))
        .await;
    cluster.wait_for("p", has_phase("Failed")).await;
    cluster.stop_agent().await;
    let events = cluster.list_events("p").await;
    assert!(
        events.iter().any(|event| event.starts_with("FailedPostStartHook: PostStartHook failed")),
        "{events:#?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stop_signal_is_not_repeated_after_agent_restart() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever().ignores_term());
    cluster.start_agent();
    let pod = cluster
        .create("p", json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 3}))
        .await;
    cluster.wait_for("p", has_phase("Running")).await;
    let id = format!("{}_main_0", pod.metadata.uid.clone().unwrap());
    let signalled = cluster.runtime.clone();
    cluster.api().delete("p", &DeleteParams::default()).await.unwrap();
    signalled.wait_for_signal(&id).await;
    cluster.stop_agent().await;
    cluster.start_agent();
    cluster.wait_for_removal("p").await;
    assert_eq!(cluster.runtime.signals(), [(id.clone(), libc::SIGTERM), (id, libc::SIGKILL)]);
    cluster.stop_agent().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_written_after_pod_removal_is_cleaned_up() {
    let mut cluster = TestCluster::new().await;
    cluster.runtime.script_default(Behaviour::run_forever());
    cluster.start_agent();
    let pod = cluster.create("p", json!({"restartPolicy": "Never"})).await;
    cluster.wait_for("p", has_phase("Running")).await;
    let record = cluster.paths().record(pod.metadata.uid.as_ref().unwrap());
    let logs = cluster.paths().pod_logs(&pod);
    std::fs::create_dir_all(&logs).unwrap();
    // Simulate a slow disk: writing to the FIFO blocks until the test reads it.
    let fifo = record.with_extension("fifo");
    nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
    cluster.api().delete("p", &DeleteParams::default()).await.unwrap();
    cluster.wait_for_removal("p").await;
    // Logs are removed last.
    while logs.exists() {
        tokio::task::yield_now().await;
    }
    assert!(std::fs::read_to_string(&fifo).unwrap().contains("stopping_since"));
    cluster.stop_agent().await;
    assert!(!record.exists() && !fifo.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volumes_that_outlived_the_sandbox_of_an_ended_pod_are_removed() {
    let mut cluster = TestCluster::new().await;
    let pod = cluster.create("p", json!({"restartPolicy": "Never"})).await;
    let patch = kube::api::Patch::Merge(json!({"status": {"phase": "Succeeded"}}));
    cluster.api().patch_status("p", &Default::default(), &patch).await.unwrap();
    let volumes = cluster.paths().volumes(pod.metadata.uid.as_ref().unwrap());
    std::fs::create_dir_all(volumes.join("scratch")).unwrap();
    cluster.start_agent();
    while volumes.exists() {
        tokio::task::yield_now().await;
    }
    cluster.stop_agent().await;
    assert_eq!(phase(&cluster.api().get("p").await.unwrap()), "Succeeded");
}
