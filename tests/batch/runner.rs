//! Tests the batch runner in real containers.

use std::fs;

use piecework_fixture::{Kubectl, Server, import_busybox, newest_kubectl, objects::list_attempts};
use piecework_harness::host_test;
use serde_json::{Value, json};

const PROGRESS: &str = r#"{.status.conditions[?(@.type=="piecework.dev/BatchProgress")].message}"#;

/// Builds a Job without retries whose items fit in one batch.
fn build_job(name: &str, items: u32, mut pod: Value, mut container: Value) -> Value {
    container["name"] = json!("main");
    (pod["restartPolicy"], pod["containers"]) = (json!("Never"), json!([container]));
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name, "annotations": {"piecework.dev/batch": "10"}},
        "spec": {
            "completionMode": "Indexed",
            "completions": items,
            "backoffLimitPerIndex": 0,
            "template": {"spec": pod},
        },
    })
}

/// Builds a container in which item `n` runs the `n`th script.
fn build_container(scripts: &[&str]) -> Value {
    let select = ["sh", "-c", "shift $JOB_COMPLETION_INDEX; eval \"$1\"", "sh"];
    json!({"image": "busybox", "command": select, "args": scripts})
}

fn apply_all(k: &Kubectl, jobs: &[Value]) {
    k.apply(&json!({"apiVersion": "v1", "kind": "List", "items": jobs}).to_string());
}

/// Waits for the Job's `condition`, and returns the given fields of each attempt.
fn wait_for_results(k: &Kubectl, job: &str, condition: &str, fields: &[&str]) -> Value {
    k.wait(&format!("condition={condition}"), &format!("job/{job}"));
    let select = |attempt: &Value| Value::from_iter(fields.iter().map(|key| attempt[key].clone()));
    list_attempts(k, "default", job).iter().map(select).collect()
}

#[host_test(Root)]
fn items_behave_as_in_their_own_containers() {
    let mut server = Server::start();
    server.import("bare-image");
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let restricted = json!({
        "image": "bare",
        "imagePullPolicy": "Never",
        "args": ["$(JOB_COMPLETION_INDEX)", "$$(JOB_COMPLETION_INDEX)"],
        "securityContext": {
            "runAsUser": 1000,
            "readOnlyRootFilesystem": true,
            "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]},
        },
    });
    let mut mixed = build_container(&[
        "echo $LD_PRELOAD $LD_LIBRARY_PATH; env | grep -c LD_; exec grep SigBlk /proc/self/status",
        "setsid sleep 999 & echo $! > /tmp/pid; printf why > /dev/termination-log; exit 3",
        "test ! -e /proc/`cat /tmp/pid` && printf gone > /dev/stderr",
        "dd if=/dev/zero of=/dev/null bs=256M count=1",
        "test ! -e /tmp/pid && kill 0",
    ]);
    mixed["resources"] = json!({"limits": {"memory": "96Mi"}});
    mixed["env"] = json!([
        {"name": "LD_PRELOAD", "value": "/a.so"},
        {"name": "LD_LIBRARY_PATH", "value": "/b"},
    ]);
    let timeout = json!({"activeDeadlineSeconds": 1, "terminationGracePeriodSeconds": 1});
    let deaf = json!({"image": "bare", "imagePullPolicy": "Never", "command": ["/sleep", "999"]});
    let slow = json!({"image": "busybox", "command": ["sleep", "999"]});
    let typo = json!({"image": "busybox", "command": ["no-such-program"]});
    let jobs = [
        build_job("deaf", 1, timeout.clone(), deaf),
        build_job("slow", 2, timeout, slow),
        build_job("bare", 2, json!({}), restricted),
        build_job("mixed", 5, json!({}), mixed),
        build_job("typo", 2, json!({}), typo),
        build_job("large", 2, json!({}), build_container(&["seq 50000", "echo small"])),
    ];
    apply_all(&k, &jobs);

    assert_eq!(
        wait_for_results(&k, "bare", "complete", &["log"]),
        json!([["item 0 $(JOB_COMPLETION_INDEX)\n"], ["item 1 $(JOB_COMPLETION_INDEX)\n"]])
    );
    let numbers: String = (1..=50_000).map(|number| format!("{number}\n")).collect();
    assert!(wait_for_results(&k, "large", "complete", &["log"]) == json!([[numbers], ["small\n"]]));
    assert!(k.ok(&["logs", "job/large"]) == numbers + "small\n");

    let fields = ["reason", "exitCode", "message", "log"];
    let mut results = wait_for_results(&k, "mixed", "failed", &fields);
    // The shell may live long enough to report the kill.
    results[3][3].take();
    let expected = json!([
        ["Completed", 0, null, "/a.so /b\n2\nSigBlk:\t0000000000000000\n"],
        ["Error", 3, "why", ""],
        ["Completed", 0, null, "gone"],
        ["OOMKilled", 137, null, null],
        ["Error", 143, null, ""],
    ]);
    assert_eq!(results, expected);
    assert_eq!(k.jsonpath(&["job/mixed"], "{.status.failed} {.status.completedIndexes}"), "3 0,2");
    assert!(!k.ok(&["logs", "--selector=job-name=mixed", "--tail=-1"]).contains("ld.so"));

    for (name, expected) in [
        ("typo", json!([["StartError", 128], ["StartError", 128]])),
        ("slow", json!([["DeadlineExceeded", 143], ["DeadlineExceeded", 143]])),
        ("deaf", json!([["DeadlineExceeded", 137]])),
    ] {
        assert_eq!(wait_for_results(&k, name, "failed", &fields[..2]), expected);
    }
    server.stop();
}

#[host_test(Root)]
fn batch_survives_an_agent_restart_and_stops_with_its_pod() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let [data, go, runs] = ["data", "go", "runs"].map(|name| directory.path().join(name));
    import_busybox(&data);
    nix::unistd::mkfifo(&go, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let start = || {
        let server = Server::start_in(&data, &[]);
        (Kubectl::new(&newest_kubectl(), &server, "default"), server)
    };
    let mut container = build_container(&[
        "touch /tmp/first; echo a | tee -a runs",
        "tee -a runs < go",
        "test -e /tmp/first || exit 0; exec sleep 999",
        "echo d | tee -a runs",
    ]);
    container["workingDir"] = json!("/shared");
    container["volumeMounts"] = json!([{"name": "shared", "mountPath": "/shared"}]);
    let pod = json!({"volumes": [{"name": "shared", "hostPath": {"path": directory.path()}}]});
    let (k, mut server) = start();
    apply_all(&k, &[build_job("long", 4, pod, container)]);
    k.watch_until(&["pods"], PROGRESS, |line| line.contains("running=1")).unwrap();
    server.kill();
    fs::write(go, "b\n").unwrap();

    let (k, mut server) = start();
    k.watch_until(&["pods"], PROGRESS, |line| line.contains("running=2")).unwrap();
    k.ok(&["delete", "pods", "--all", "--wait=false"]);
    let results = wait_for_results(&k, "long", "complete", &["index", "reason", "exitCode", "log"]);
    let mut results = results.as_array().unwrap().clone();
    results.sort_by_key(Value::to_string);
    let expected = [
        json!([0, "Completed", 0, "a\n"]),
        json!([1, "Completed", 0, "b\n"]),
        json!([2, "Completed", 0, ""]),
        json!([2, "Stopped", 143, ""]),
        json!([3, "Completed", 0, "d\n"]),
    ];
    assert_eq!(results, expected);
    assert_eq!(fs::read_to_string(runs).unwrap(), "a\nb\nd\n");
    server.stop();
}
