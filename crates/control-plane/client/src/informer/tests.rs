//! Informer tests for deltas, indexes and watch recovery.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{sync::mpsc, time::Instant};

use super::*;
use crate::{
    fake_server::{FakeServer, Fault, RecordedRequest},
    untyped::limits::LIST_PAGE_SIZE,
};

fn pod(name: &str, uid: &str, node: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "ns", "uid": uid},
        "spec": {"nodeName": node, "containers": []},
    })
}

fn index_by_node(pod: &Pod) -> Vec<String> {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
    node.into_iter().collect()
}

fn describe(delta: &Delta<Pod>) -> String {
    let text = |pod: &Pod| {
        format!("{}@{}", pod.metadata.name.as_deref().unwrap(), index_by_node(pod).join(""))
    };
    match delta {
        Delta::Added(new) => format!("+{}", text(new)),
        Delta::Updated { old, new } => format!("{}>{}", text(old), text(new)),
        Delta::Deleted(old) => format!("-{}", text(old)),
    }
}

struct Fixture {
    server: FakeServer,
    cache: Cache<Pod>,
    deltas: mpsc::UnboundedReceiver<String>,
    task: tokio::task::JoinHandle<!>,
}

impl Fixture {
    fn start(server: FakeServer) -> Self {
        let api: Api<Pod> = Api::all(server.client());
        let (mut informer, cache) = Informer::new(api, ListParams::default());
        let (sender, deltas) = mpsc::unbounded_channel();
        informer.add_index("node", index_by_node);
        informer.add_handler({
            let cache = cache.clone();
            move |delta| {
                // The cache is updated before handlers run.
                let cached = cache.get(&object_key(&delta.object().metadata));
                match delta {
                    Delta::Added(new) | Delta::Updated { new, .. } => {
                        assert_eq!(cached.unwrap().metadata.uid, new.metadata.uid);
                    }
                    Delta::Deleted(old) => {
                        assert!(
                            cached.is_none_or(|cached| cached.metadata.uid != old.metadata.uid)
                        );
                    }
                }
                sender.send(describe(delta)).unwrap();
            }
        });
        Fixture { server, cache, deltas, task: tokio::spawn(informer.run()) }
    }

    /// Starts a server with two Pods and a synced informer.
    async fn with_two_pods() -> Self {
        let server = FakeServer::default();
        server.put("pods", pod("b", "ub", "n1"));
        server.put("pods", pod("a", "ua", "n1"));
        let mut fixture = Fixture::start(server);
        fixture.cache.synced().await;
        fixture.expect(&["+a@n1", "+b@n1"]).await;
        fixture
    }

    async fn expect(&mut self, expected: &[&str]) {
        for expected in expected {
            assert_eq!(self.deltas.recv().await.unwrap(), *expected);
        }
        assert!(self.deltas.try_recv().is_err(), "more deltas than {expected:?}");
    }

    /// Waits until the server has received `times` list or watch requests.
    async fn wait_for_requests(&self, verb: &str, times: usize) {
        self.server.wait_until(|requests| count_requests(requests, verb) >= times).await;
    }

    fn count(&self, verb: &str) -> usize {
        count_requests(&self.server.requests(), verb)
    }

    fn keys(&self) -> Vec<String> {
        self.cache.list().iter().map(|pod| object_key(&pod.metadata)).collect()
    }
}

fn count_requests(requests: &[RecordedRequest], verb: &str) -> usize {
    let watches = verb == "watch";
    requests.iter().filter(|request| request.query.contains("watch=true") == watches).count()
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn lists_then_watches() {
    let mut fixture = Fixture::with_two_pods().await;
    assert!(fixture.cache.synced().now_or_never().is_some());
    assert_eq!(fixture.keys(), ["ns/a", "ns/b"]);
    fixture.server.put("pods", pod("a", "ua", "n2"));
    fixture.server.put("pods", pod("c", "uc", "n2"));
    fixture.server.delete("pods", "ns/b");
    fixture.expect(&["a@n1>a@n2", "+c@n2", "-b@n1"]).await;
    assert_eq!(fixture.keys(), ["ns/a", "ns/c"]);
    assert!(fixture.cache.get("ns/b").is_none());
    let pods_on = |node: &str| -> Vec<String> {
        let pods = fixture.cache.by_index("node", node);
        pods.iter().map(|pod| object_key(&pod.metadata)).collect()
    };
    assert_eq!(pods_on("n1"), Vec::<String>::new());
    assert_eq!(pods_on("n2"), ["ns/a", "ns/c"]);
    assert_eq!(fixture.cache.by_indexes([("node", "n2"), ("node", "n1")]).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn unknown_index_panics() {
    let fixture = Fixture::with_two_pods().await;
    let cache = fixture.cache.clone();
    let result =
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| cache.by_index("job", "x")));
    assert!(result.is_err());
}

/// Changes made during a disruption arrive once and in order, from history or a relist.
#[tokio::test(start_paused = true)]
async fn recovers_from_watch_disruptions() {
    type Disruption = fn(&FakeServer);
    // (name, disruption, expects a relist)
    let rows: Vec<(&str, Disruption, bool)> = vec![
        ("closed cleanly", |server| server.close_watches(), false),
        ("broken", |server| server.break_watches(), false),
        (
            "closed immediately",
            |server| {
                server.fail_next("watch", Fault::CloseImmediately);
                server.close_watches();
            },
            false,
        ),
        (
            "request lost",
            |server| {
                server.fail_next("watch", Fault::LoseRequest);
                server.close_watches();
            },
            false,
        ),
        (
            "response lost",
            |server| {
                server.fail_next("watch", Fault::LoseResponse);
                server.close_watches();
            },
            false,
        ),
        (
            "no response",
            |server| {
                server.fail_next("watch", Fault::Hang);
                server.close_watches();
            },
            false,
        ),
        (
            "server error",
            |server| {
                server.fail_next("watch", Fault::Reject(500, "InternalError"));
                server.close_watches();
            },
            false,
        ),
        (
            "too many requests",
            |server| {
                server.fail_next("watch", Fault::Reject(429, "TooManyRequests"));
                server.close_watches();
            },
            false,
        ),
        (
            "410 as the response",
            |server| {
                server.fail_next("watch", Fault::Reject(410, "Expired"));
                server.close_watches();
            },
            true,
        ),
        ("410 as an event", |server| server.expire_history(), true),
        (
            "410 and lists fail",
            |server| {
                server.fail_next("list", Fault::Reject(500, "InternalError"));
                server.fail_next("list", Fault::Hang);
                server.fail_next("list", Fault::LoseResponse);
                server.expire_history();
            },
            true,
        ),
    ];
    for (name, disrupt, is_relist) in rows {
        let mut fixture = Fixture::with_two_pods().await;
        fixture.wait_for_requests("watch", 1).await;
        let lists = fixture.count("list");
        disrupt(&fixture.server);
        // These changes happen while the watch is down.
        fixture.server.put("pods", pod("a", "ua", "n2"));
        fixture.server.delete("pods", "ns/b");
        fixture.server.put("pods", pod("c", "uc", "n3"));
        if is_relist {
            // A relist reports deletions first, then other changes by key.
            fixture.expect(&["-b@n1", "a@n1>a@n2", "+c@n3"]).await;
            assert!(fixture.count("list") > lists, "{name}");
        } else {
            fixture.expect(&["a@n1>a@n2", "-b@n1", "+c@n3"]).await;
            assert_eq!(fixture.count("list"), lists, "{name}");
        }
        assert_eq!(fixture.keys(), ["ns/a", "ns/c"], "{name}");
        // The watch works again.
        fixture.server.delete("pods", "ns/c");
        fixture.expect(&["-c@n3"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn relist_detects_recreated_object() {
    let mut fixture = Fixture::with_two_pods().await;
    fixture.wait_for_requests("watch", 1).await;
    fixture.server.close_watches();
    fixture.server.delete("pods", "ns/a");
    fixture.server.put("pods", pod("a", "another", "n9"));
    fixture.server.expire_history();
    fixture.expect(&["-a@n1", "+a@n9"]).await;
    assert_eq!(fixture.cache.by_index("node", "n9").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn unchanged_relist_emits_no_deltas() {
    let mut fixture = Fixture::with_two_pods().await;
    fixture.wait_for_requests("watch", 1).await;
    fixture.server.expire_history();
    fixture.wait_for_requests("watch", 2).await;
    fixture.server.put("pods", pod("z", "uz", "n1"));
    fixture.expect(&["+z@n1"]).await;
}

#[tokio::test(start_paused = true)]
async fn resumes_after_bookmark_without_relist() {
    let mut fixture = Fixture::with_two_pods().await;
    fixture.wait_for_requests("watch", 1).await;
    // Writes to other kinds advance the resource version.
    for number in 0..5 {
        fixture.server.put("configmaps", json!({"metadata": {"name": format!("c{number}")}}));
    }
    fixture.server.send_bookmark("pods");
    fixture.server.put("pods", pod("z", "uz", "n1"));
    fixture.expect(&["+z@n1"]).await;
    fixture.server.close_watches();
    fixture.wait_for_requests("watch", 2).await;
    let last = fixture.server.requests().pop().unwrap();
    assert!(last.query.contains("resourceVersion=8"), "{}", last.query);
    assert!(last.query.contains("allowWatchBookmarks=true"), "{}", last.query);
    assert_eq!(fixture.count("list"), 1);
}

#[tokio::test(start_paused = true)]
async fn paginates_long_lists() {
    for tokens_expire in [false, true] {
        let server = FakeServer::default();
        for number in 0..LIST_PAGE_SIZE * 2 + 1 {
            server.put("pods", pod(&format!("p{number:04}"), &number.to_string(), "n"));
        }
        if tokens_expire {
            server.expire_tokens();
        }
        let fixture = Fixture::start(server);
        fixture.cache.synced().await;
        assert_eq!(fixture.cache.len(), LIST_PAGE_SIZE * 2 + 1);
        let lists: Vec<String> = fixture
            .server
            .requests()
            .into_iter()
            .map(|request| request.query)
            .filter(|query| !query.contains("watch"))
            .collect();
        // Either three pages, or one page, an expired page and an unpaged list.
        assert_eq!(lists.len(), 3, "{lists:?}");
        assert_eq!(lists[2].contains("limit="), !tokens_expire, "{lists:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failures_back_off_and_are_bounded() {
    let server = FakeServer::default();
    for _ in 0..15 {
        server.fail_next("list", Fault::Reject(503, "ServiceUnavailable"));
    }
    let start = Instant::now();
    let fixture = Fixture::start(server);
    fixture.cache.synced().await;
    // 50 ms doubling up to 30 s: 0.05 * (2^10 - 1) = 51.15 s for ten attempts, then 5 times 30 s.
    assert_eq!(start.elapsed().as_secs(), 201);
    assert_eq!(fixture.count("list"), 16);
}

/// Backoff accumulated during an outage must not delay the relist.
#[tokio::test(start_paused = true)]
async fn relists_promptly_after_outage() {
    let fixture = Fixture::with_two_pods().await;
    fixture.wait_for_requests("watch", 1).await;
    for _ in 0..12 {
        fixture.server.fail_next("watch", Fault::Reject(503, "ServiceUnavailable"));
    }
    fixture.server.fail_next("watch", Fault::Reject(410, "Expired"));
    fixture.server.close_watches();
    fixture.wait_for_requests("watch", 14).await;
    let recovered_at = Instant::now();
    fixture.wait_for_requests("list", 2).await;
    assert!(recovered_at.elapsed() <= RECONNECT_BACKOFF.base, "{:?}", recovered_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn selectors_are_sent_with_list_and_watch() {
    let server = FakeServer::default();
    let api: Api<Pod> = Api::namespaced(server.client(), "ns");
    let selectors = ListParams::default().labels("app=a").fields("spec.nodeName=n");
    let (informer, cache) = Informer::new(api, selectors);
    let task = tokio::spawn(informer.run());
    cache.synced().await;
    while server.requests().len() < 2 {
        tokio::task::yield_now().await;
    }
    for request in server.requests() {
        assert_eq!(request.path, "/api/v1/namespaces/ns/pods");
        assert!(request.query.contains("labelSelector=app%3Da"), "{}", request.query);
        assert!(request.query.contains("fieldSelector=spec.nodeName%3Dn"), "{}", request.query);
    }
    task.abort();
}

#[tokio::test(start_paused = true)]
async fn handlers_run_in_registration_order() {
    let server = FakeServer::default();
    server.put("pods", pod("a", "ua", "n"));
    server.put("pods", pod("b", "ub", "n"));
    let (mut informer, cache) =
        Informer::<Pod>::new(Api::all(server.client()), ListParams::default());
    let calls = Arc::new(Mutex::new(Vec::new()));
    for handler in [1, 2] {
        let calls = Arc::clone(&calls);
        informer.add_handler(move |delta| calls.lock().push((handler, describe(delta))));
    }
    let batch_calls = Arc::clone(&calls);
    informer.add_batch_handler(move |deltas| {
        batch_calls.lock().push((3, deltas.iter().map(describe).collect()))
    });
    let task = tokio::spawn(informer.run());
    cache.synced().await;
    let expected = [(1, "+a@n"), (2, "+a@n"), (1, "+b@n"), (2, "+b@n"), (3, "+a@n+b@n")];
    assert_eq!(*calls.lock(), expected.map(|(handler, text)| (handler, text.to_owned())));
    task.abort();
}
