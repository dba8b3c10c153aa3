//! Tests deadlines, TTLs by outcome, OOM retries and webhooks with real containers.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    path::PathBuf,
    process::{Child, ChildStdout, Command, Stdio},
};

use piecework_controllers::limits::WEBHOOK_WORKERS;
use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, newest_kubectl, objects::list_job_pods,
    repository, text,
};
use piecework_harness::{host_test, smoke_test};
use serde_json::{Value, json};

const KEY: &str = "whsec_cGllY2V3b3JrIHRlc3Qga2V5IDAxMjM0NTY3ODk=";

fn build_job(name: &str, annotations: &[(&str, &str)], script: &str) -> Value {
    let annotations: Value =
        annotations.iter().map(|(name, value)| (format!("piecework.dev/{name}"), *value)).collect();
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"backoffLimit": 0, "template": {"spec": {
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "main", "image": "busybox", "command": ["sh", "-c", script]}],
        }}},
    })
}

fn wait_for_failure(k: &Kubectl, name: &str) -> String {
    k.wait("condition=Failed", &format!("job/{name}"));
    k.jsonpath(&["job", name], r#"{.status.conditions[?(@.type=="Failed")]['reason','message']}"#)
}

#[smoke_test(Root)]
fn deadlines_name_their_cause_and_ttls_follow_the_outcome() {
    let server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "deadlines");
    let no_image = json!([{"name": "main", "image": "missing", "imagePullPolicy": "Never"}]);
    let stuck = [
        ("node", "nodeSelector", json!({"missing": "label"}), "Unschedulable"),
        ("image", "containers", no_image, "container main: ErrImageNeverPull"),
        ("account", "serviceAccountName", json!("nobody"), "nobody"),
    ];
    for (name, field, value, _) in &stuck {
        let annotations =
            [("start-deadline", "1h"), ("run-deadline", "1s"), ("ttl-after-success", "0s")];
        let mut job = build_job(name, &annotations, "true");
        job["spec"]["template"]["spec"][field] = value.clone();
        k.apply(&job.to_string());
    }
    // The deadline must not expire before the Pods show their causes.
    let reasons = "{.status.conditions[*].reason} {.status.containerStatuses[*].state.waiting}";
    for reason in ["Unschedulable", "ErrImageNeverPull"] {
        k.watch_until(&["pods"], reasons, |line| line.contains(reason)).unwrap();
    }
    k.ok(&["annotate", "jobs", "--all", "--overwrite", "piecework.dev/start-deadline=3s"]);
    k.apply(&build_job("slow", &[("run-deadline", "1s")], "sleep 600").to_string());
    k.apply(&build_job("expires", &[("ttl-after-failure", "0s")], "false").to_string());
    k.wait("delete", "job/expires");
    assert!(wait_for_failure(&k, "slow").starts_with("RunDeadlineExceeded"));
    for (name, _, _, cause) in stuck {
        let failure = wait_for_failure(&k, name);
        assert!(
            failure.starts_with("StartDeadlineExceeded") && failure.contains(cause),
            "{failure}"
        );
    }
}

#[smoke_test(Root)]
fn oom_kills_are_retried_with_more_memory_within_the_quota() {
    let server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "memory");
    k.ok(&["create", "quota", "memory", "--hard=limits.memory=100Mi"]);
    let script = "set -- 1 45 300; shift $JOB_COMPLETION_INDEX; \
                  exec dd if=/dev/zero of=/dev/null bs=$1M count=1";
    let mut job = build_job("grow", &[("oom-memory-cap", "1Gi")], script);
    let spec = &mut job["spec"];
    (spec["completionMode"], spec["completions"]) = (json!("Indexed"), json!(3));
    (spec["backoffLimit"], spec["backoffLimitPerIndex"]) = (Value::Null, json!(0));
    spec["template"]["spec"]["containers"][0]["resources"] = json!({"limits": {"memory": "32Mi"}});
    k.apply(&job.to_string());
    wait_for_failure(&k, "grow");
    assert_eq!(
        k.jsonpath(&["job", "grow"], "{.status.completedIndexes} {.status.failed}"),
        "0,1 1"
    );
    let format_attempt = |pod: &Value| {
        let index = &pod["metadata"]["labels"]["batch.kubernetes.io/job-completion-index"];
        let limit = &pod["spec"]["containers"][0]["resources"]["limits"]["memory"];
        format!("{}={}", index.as_str().unwrap(), limit.as_str().unwrap())
    };
    let mut attempts: Vec<_> = list_job_pods(&k, "grow").iter().map(format_attempt).collect();
    attempts.sort();
    assert_eq!(attempts, ["0=32Mi", "1=32Mi", "1=64Mi", "2=100Mi", "2=32Mi", "2=64Mi"]);
    let events = ["events", "--field-selector=reason=MemoryRaised"];
    let is_raise = |line: &str| line.contains("from 32Mi to 64Mi for index 1");
    let event = k.watch_until(&events, "{.message}", is_raise);
    assert!(event.is_some(), "{}", k.ok(&["get", "events"]));
}

#[host_test(Root)]
fn oom_retries_stay_within_the_largest_node() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "memory");
    let node = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": "small"},
        "status": {"allocatable": {"memory": "48Mi", "pods": "9"}},
    });
    k.apply(&node.to_string());
    let mut job = build_job("grow", &[("oom-memory-cap", "1Gi")], "true");
    job["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["memory"] =
        json!("32Mi");
    k.apply(&job.to_string());
    k.wait("jsonpath={.status.active}=1", "job/grow");
    let annotations = &list_job_pods(&k, "grow")[0]["metadata"]["annotations"];
    assert_eq!(annotations["piecework.dev/oom-next-memory"], "main=48Mi");
}

fn python() -> PathBuf {
    repository().join("target/clients/venv/bin/python")
}

fn has_clients() -> bool {
    python().exists()
}

/// A running `webhook_receiver.py`, killed on drop.
struct Receiver {
    process: Child,
    output: BufReader<ChildStdout>,
    origin: String,
}

impl Receiver {
    fn start() -> Self {
        let mut process = Command::new(python())
            .arg(repository().join("tests/control_plane/clients/webhook_receiver.py"))
            .arg(KEY)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let mut receiver = Receiver { process, output, origin: String::new() };
        receiver.origin = format!("http://127.0.0.1:{}", receiver.receive());
        receiver
    }

    fn receive(&mut self) -> Value {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap()
    }

    fn respond(&mut self, code: u16) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{code}").unwrap();
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[host_test(Root, Tool("the client libraries (scripts/clients)", has_clients))]
fn a_signed_webhook_survives_deletion_and_a_killed_server() {
    let directory = tempfile::tempdir().unwrap();
    let mut receiver = Receiver::start();
    let data = directory.path().join("data");
    fs::create_dir(&data).unwrap();
    import_busybox(&data);
    let url = format!("{}/done", receiver.origin);
    let mut server = Server::start_in(&data, &["--webhook-allow", &url]);
    let k = Kubectl::new(&newest_kubectl(), &server, "hooks");
    for (url, fix) in [(&receiver.origin, "--webhook-allow"), (&url, "--webhook-secret-file")] {
        let job = build_job("refused", &[("webhook-url", url)], "true").to_string();
        let output = k.run_with_stdin(&["create", "-f", "-"], &job);
        assert!(!output.status.success() && text(&output).contains(fix), "{}", text(&output));
    }
    k.ok(&["create", "secret", "generic", "key", &format!("--from-literal=secret={KEY}")]);
    let job = build_job("report", &[("webhook-url", &url), ("webhook-secret", "key")], "true");
    k.apply(&job.to_string());
    let first = receiver.receive();
    assert!(first["type"] == "job.completed" && first["data"]["name"] == "report", "{first}");
    k.ok(&["delete", "job", "report", "--wait=false"]);
    let address = k.config_jsonpath("{.clusters[0].cluster.server}").replace("https://", "");
    server.kill();
    receiver.respond(500);

    let _server = Server::start_at(&data, &address, &["--webhook-allow", &url]);
    assert_eq!(receiver.receive(), first);
    // On a slow machine, any attempt can time out and be repeated.
    while !k.jsonpath(&["job", "report"], "{..message}").contains("of 10 failed: HTTP 307") {
        receiver.respond(307);
        assert_eq!(receiver.receive(), first);
    }
    (0..10).for_each(|_| receiver.respond(204));
    k.wait("delete", "job/report");
}

#[host_test(Root, Tool("the client libraries (scripts/clients)", has_clients))]
fn run_waits_for_its_webhook() {
    let directory = tempfile::tempdir().unwrap();
    let mut receiver = Receiver::start();
    import_busybox(directory.path());
    let annotations = [("webhook-url", receiver.origin.as_str()), ("ttl-after-failure", "0s")];
    let job = build_job("report", &annotations, "exit 7");
    fs::write(directory.path().join("job.json"), job.to_string()).unwrap();
    fs::write(directory.path().join("key"), KEY).unwrap();
    receiver.respond(503);
    receiver.respond(204);
    let output = Command::new(binary_path())
        .current_dir(directory.path())
        .args(["run", "job.json", "--webhook-secret-file=key", "--webhook-allow", &receiver.origin])
        .arg("--data-dir")
        .arg(directory.path())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    receiver.process.kill().unwrap();
    for _ in 0..2 {
        let payload = receiver.receive();
        assert_eq!(payload["type"], "job.failed");
        assert_eq!(payload["data"]["failures"][0]["exitCode"], 7, "{payload}");
    }
}

#[host_test(Root, Tool("the client libraries (scripts/clients)", has_clients))]
fn an_unresponsive_destination_does_not_delay_another() {
    let directory = tempfile::tempdir().unwrap();
    let mut receiver = Receiver::start();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let slow = format!("http://{}", silent.local_addr().unwrap());
    let fast = &receiver.origin;
    let flags = ["--no-agent", "--webhook-allow", &slow, "--webhook-allow", fast];
    let mut server = Server::start_in(&directory.path().join("data"), &flags);
    let k = Kubectl::new(&newest_kubectl(), &server, "hooks");
    k.ok(&["create", "secret", "generic", "key", &format!("--from-literal=secret={KEY}")]);
    let build_empty_job = |name: &str, url: &str| {
        let mut job = build_job(name, &[("webhook-url", url), ("webhook-secret", "key")], "true");
        job["spec"]["completions"] = json!(0);
        job.to_string()
    };
    // Shared workers would reach the other destination only after ten rounds of timeouts.
    let backlog = 10 * WEBHOOK_WORKERS;
    k.apply(
        &(1..=backlog).map(|n| build_empty_job(&format!("slow-{n}"), &slow)).collect::<String>(),
    );
    k.wait("condition=Complete", &format!("job/slow-{backlog}"));
    let _connections: Vec<_> = silent.incoming().take(WEBHOOK_WORKERS).collect();
    k.apply(&build_empty_job("fast", fast));
    assert_eq!(receiver.receive()["data"]["name"], "fast");
    let reasons = k.jsonpath(&["jobs"], "{..reason}");
    server.kill();
    let timeouts = reasons.matches("WebhookRetrying").count();
    assert!(timeouts < backlog - 2 * WEBHOOK_WORKERS, "{timeouts} requests timed out first");
}
