//! The order in which namespaces and large Pods get freed capacity.

use piecework_fixture::{Kubectl, Server, import_busybox, newest_kubectl};
use piecework_harness::{host_test, smoke_test};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::commands::check;

const MESSAGE: &str = r#"{.status.conditions[?(@.type=="PodScheduled")].message}"#;
const IDLE: &str = "trap exit TERM; sleep 3600 & wait";
/// More Jobs than fit into the head of the queue.
const BACKLOG: usize = 80;

/// A node with two slots, which the Jobs `first` and `second` in `busy` occupy.
struct Lab {
    server: Server,
    busy: Kubectl,
    guest: Kubectl,
    data: TempDir,
}

impl Lab {
    fn start(flags: &[&str], backlog: usize) -> Self {
        let data = tempfile::tempdir().unwrap();
        import_busybox(data.path());
        let server = Server::start_in(data.path(), &[&["--node-name=lab"], flags].concat());
        let [busy, guest] =
            ["busy", "guest"].map(|name| Kubectl::new(&newest_kubectl(), &server, name));
        busy.wait("jsonpath={.status.capacity.cpu}", "node/lab");
        let slots = json!({"example.com/slot": "2"});
        let patch = json!({"status": {"capacity": slots, "allocatable": slots}}).to_string();
        busy.ok(&["patch", "node/lab", "--subresource=status", "--type=merge", "-p", &patch]);
        for name in ["first", "second"] {
            busy.apply(&build_job(name, 1, IDLE).to_string());
            wait_for_pod(&busy, name, "{.status.phase}", "Running");
        }
        let jobs: Vec<Value> =
            (0..backlog).map(|index| build_job(&format!("queued-{index}"), 1, IDLE)).collect();
        busy.apply(&json!({"apiVersion": "v1", "kind": "List", "items": jobs}).to_string());
        wait_for_pod(&busy, "queued-0", MESSAGE, "Insufficient");
        Lab { server, busy, guest, data }
    }

    /// Queues the Job `late` in `guest`, then frees one slot.
    fn compete(&self, slots: u8) {
        self.guest.apply(&build_job("late", slots, "true").to_string());
        wait_for_pod(&self.guest, "late", MESSAGE, "Insufficient");
        self.busy.ok(&["delete", "job/first"]);
    }

    fn stop(mut self) {
        self.busy.ok(&[
            "delete",
            "--raw",
            "/apis/batch/v1/namespaces/busy/jobs?propagationPolicy=Background",
        ]);
        self.server.stop();
    }
}

fn build_job(name: &str, slots: u8, script: &str) -> Value {
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name},
        "spec": {"template": {"spec": {
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "main",
                "image": "busybox",
                "command": ["sh", "-c", script],
                "resources": {"limits": {"example.com/slot": slots.to_string()}},
            }],
        }}},
    })
}

#[track_caller]
fn wait_for_pod(k: &Kubectl, job: &str, path: &str, expected: &str) {
    let selector = format!("--selector=job-name={job}");
    let line = k.watch_until(&["pods", &selector], path, |line| line.contains(expected));
    assert!(line.is_some(), "no {expected:?} in {}", k.ok(&["describe", "pods", &selector]));
}

#[host_test(Root)]
fn new_namespace_overtakes_backlog() {
    let lab = Lab::start(&[], BACKLOG);
    let error = lab.busy.fails(&["annotate", "namespace/busy", "piecework.dev/share-weight=0"]);
    assert!(error.contains("share-weight") && error.contains("must be a number"), "{error}");
    lab.busy.ok(&["annotate", "namespace/busy", "piecework.dev/share-weight=2.5"]);
    lab.compete(1);
    lab.guest.wait("condition=Complete", "job/late");
    lab.stop();
}

#[smoke_test(Root)]
fn large_pod_reserves_freed_capacity() {
    let lab = Lab::start(&[], 1);
    lab.compete(2);
    wait_for_pod(&lab.guest, "late", MESSAGE, "waiting for running pods to end on node lab.");
    wait_for_pod(&lab.busy, "queued-0", MESSAGE, "reserved for a pod ahead");
    let awaited = "busy/second (no time limit)";
    let phrases = ["busy second Running 0/1 1", "room reserved for guest/late", awaited];
    check(lab.data.path(), "queue", 0, &phrases);
    check(lab.data.path(), "why queued-0 -n busy", 0, &["reserved for guest/late", awaited]);
    lab.busy.ok(&["delete", "job/second"]);
    lab.guest.wait("condition=Complete", "job/late");
    wait_for_pod(&lab.busy, "queued-0", "{.spec.nodeName}", "lab");
    lab.stop();
}

#[host_test(Root)]
fn queue_and_why_explain_a_cordon() {
    let lab = Lab::start(&[], 1);
    lab.busy.ok(&["cordon", "lab"]);
    wait_for_pod(&lab.busy, "queued-0", MESSAGE, "1 node(s) were unschedulable");
    for line in ["queue", "why queued-0 -n busy"] {
        check(lab.data.path(), line, 0, &["node lab, closed for maintenance"]);
    }
    lab.stop();
}

#[host_test(Root)]
fn age_order_serves_backlog_first() {
    let lab = Lab::start(&["--scheduling-order=age"], 1);
    lab.compete(1);
    wait_for_pod(&lab.busy, "queued-0", "{.spec.nodeName}", "lab");
    assert_eq!(lab.guest.jsonpath(&["pods"], "{.items[*].spec.nodeName}"), "");
    lab.stop();
}

#[host_test(Root)]
fn backfill_delays_the_holder_by_the_bound_at_most() {
    let lab = Lab::start(&["--max-backfill-delay=3s"], 1);
    lab.compete(2);
    wait_for_pod(&lab.busy, "queued-0", MESSAGE, "reserved for a pod ahead");
    // The container cannot start, so its timeout never begins.
    let mut job = build_job("stuck", 1, IDLE);
    job["metadata"]["annotations"] = json!({"piecework.dev/timeout-excludes-startup": "true"});
    let pod = &mut job["spec"]["template"]["spec"];
    pod["activeDeadlineSeconds"] = json!(2);
    pod["containers"][0]["envFrom"] = json!([{"configMapRef": {"name": "missing"}}]);
    lab.busy.apply(&job.to_string());
    wait_for_pod(&lab.busy, "stuck", "{.spec.nodeName}", "lab");
    lab.busy.ok(&["delete", "job/second"]);
    lab.guest.wait("condition=Complete", "job/late");
    assert_eq!(lab.busy.jsonpath(&["job/stuck"], "{.status.failed}"), "");
    lab.stop();
}
