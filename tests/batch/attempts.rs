//! Tests what the agent reports to the history.

use std::fs;

use piecework_fixture::{
    Kubectl, Server, import_busybox, job, newest_kubectl,
    objects::{list_attempts, wait_for_attempts},
    with_host_path,
};
use piecework_harness::{host_test, smoke_test};
use serde_json::{Value, json};

fn start() -> (Server, Kubectl) {
    let server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    (server, k)
}

/// Returns the given fields of each attempt.
fn select(attempts: &[Value], fields: &[&str]) -> Value {
    let select = |attempt: &Value| Value::from_iter(fields.iter().map(|key| attempt[key].clone()));
    attempts.iter().map(select).collect()
}

fn add_to_pod_spec(manifest: &str, field: &str) -> String {
    manifest.replace("      containers:\n", &format!("      {field}\n      containers:\n"))
}

#[host_test(Root)]
fn failed_on_failure_job_keeps_every_attempt() {
    let (mut server, k) = start();
    let shared = tempfile::tempdir().unwrap();
    let script = "echo >> /shared/runs; echo run $(wc -l < /shared/runs); exit 3";
    let manifest = job("flaky", "  backoffLimit: 2\n", "OnFailure", script);
    // The Job can fail as soon as the last attempt starts, which must still exit by itself.
    let manifest = manifest.replace("GracePeriodSeconds: 1", "GracePeriodSeconds: 60");
    k.apply(&with_host_path(shared.path(), "/shared", &manifest));
    k.wait("condition=failed", "job/flaky");
    k.ok(&["delete", "job/flaky", "--cascade=foreground"]);
    assert_eq!(
        select(&list_attempts(&k, "default", "flaky"), &["restart", "exitCode", "failed", "log"]),
        json!([[0, 3, true, "run 1\n"], [1, 3, true, "run 2\n"], [2, 3, true, "run 3\n"]])
    );
    server.stop();
}

#[smoke_test(Root)]
fn attempts_have_their_own_usage_and_output() {
    let (mut server, k) = start();
    let helpers = json!([
        {
            "name": "hungry",
            "image": "busybox",
            "command": ["sh", "-c", "dd if=/dev/zero bs=48M count=1 | sha512sum"],
            "resources": {"limits": {"memory": "128Mi"}},
        },
        {"name": "idle", "image": "busybox", "command": ["sleep", "99"], "restartPolicy": "Always"},
    ]);
    let spec = "  completions: 1\n  completionMode: Indexed\n";
    let manifest = job("usage", spec, "Never", "seq 300000");
    k.apply(&add_to_pod_spec(&manifest, &format!("initContainers: {helpers}")));
    k.wait("condition=complete", "job/usage");
    let mut attempts = list_attempts(&k, "default", "usage");
    attempts.sort_by_key(|attempt| attempt["container"].to_string());
    assert_eq!(
        select(&attempts, &["index", "containerRole", "exitCode", "failed", "memoryLimitBytes"]),
        json!([
            [0, "Init", 0, false, 128 << 20],
            [0, "Sidecar", 137, false, null],
            [0, "Main", 0, false, null],
        ])
    );
    let read = |field: &str| [0, 1].map(|index| attempts[index][field].as_u64().unwrap());
    let [hungry, idle] = read("peakMemoryBytes");
    assert!((48 << 20..80 << 20).contains(&hungry) && idle < 16 << 20, "{hungry}, {idle}");
    let [hungry, idle] = read("cpuMicroseconds");
    assert!((30_000..10_000_000).contains(&hungry) && idle < hungry, "{hungry}, {idle}");
    let expected: String = (1..=300_000).map(|number| format!("{number}\n")).collect();
    assert!(attempts[2]["log"] == expected, "the rotated log is incomplete");
    server.stop();
}

#[host_test(Root)]
fn stopped_and_unstarted_containers_are_reported() {
    let (mut server, k) = start();
    let build = |name: &str, script: &str| job(name, "  backoffLimit: 0\n", "Never", script);
    let probe = "        readinessProbe: \
                 {exec: {command: [ls, /ready]}, periodSeconds: 1, timeoutSeconds: 60}\n";
    k.apply(&(build("forced", "echo begun; touch /ready; sleep 999") + probe));
    k.wait("jsonpath={.status.ready}=1", "job/forced");
    k.ok(&["delete", "pods", "--all", "--force", "--grace-period=0"]);
    let late = build("late", "trap 'echo bye; exit 0' TERM; touch /ready; sleep 999 & wait");
    k.apply(&(late.replace("GracePeriodSeconds: 1", "GracePeriodSeconds: 30") + probe));
    k.apply(&build("image", "true").replace("busybox", "Not_An_Image"));
    // A deadline in the template could expire before the Pods reach these states.
    k.wait("jsonpath={.status.ready}=1", "job/late");
    let reason = "{.status.containerStatuses[*].state.waiting.reason}";
    k.watch_until(&["pods"], reason, |line| line == "InvalidImageName").unwrap();
    for pod in k.ok(&["get", "pods", "-o", "name"]).lines() {
        k.ok(&["patch", pod, "-p", r#"{"spec": {"activeDeadlineSeconds": 1}}"#]);
    }
    k.apply(&build("typo", "true").replace("[sh,", "[no-such-program,"));
    for (name, expected) in [
        ("forced", json!([["Stopped", 137, true, "begun\n"]])),
        ("late", json!([["DeadlineExceeded", 0, true, "bye\n"]])),
        ("image", json!([["InvalidImageName", null, true, ""]])),
        ("typo", json!([["StartError", 128, true, ""]])),
    ] {
        let attempts = wait_for_attempts(&k, "default", name);
        assert_eq!(select(&attempts, &["reason", "exitCode", "failed", "log"]), expected);
    }
    server.stop();
}

#[host_test(Root)]
fn pod_removed_while_the_agent_is_down_is_reported() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let [data, go] = ["data", "go"].map(|name| directory.path().join(name));
    import_busybox(&data);
    nix::unistd::mkfifo(&go, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let start = |arguments: &[&str]| {
        let server = Server::start_in(&data, arguments);
        (Kubectl::new(&newest_kubectl(), &server, "default"), server)
    };
    let (k, mut server) = start(&[]);
    let manifest = job("orphan", "  backoffLimit: 0\n", "Never", "cat /shared/go; exit 5");
    k.apply(&with_host_path(directory.path(), "/shared", &manifest));
    k.wait("jsonpath={.status.ready}=1", "job/orphan");
    server.kill();
    fs::write(go, "result\n").unwrap();

    let (k, mut server) = start(&["--no-agent"]);
    k.ok(&["delete", "pods", "--all", "--force", "--grace-period=0"]);
    k.ok(&["delete", "job/orphan", "--cascade=foreground"]);
    server.terminate();

    let (k, mut server) = start(&[]);
    let attempts = wait_for_attempts(&k, "default", "orphan");
    assert_eq!(select(&attempts, &["exitCode", "log"]), json!([[5, "result\n"]]));
    server.stop();
}
