//! Tests of `metrics.k8s.io`, `top` and the metrics that the Grafana dashboard shows.

use std::{net::TcpListener, process::Command};

use piecework_fixture::{
    Kubectl, Server, binary_path, find_kubectls, job, newest_kubectl, text,
    usage::{poll_output, wait_for_usage},
};
use piecework_harness::{host_test, smoke_test};
use serde_json::{Value, json};

const MEBIBYTE: u64 = 1 << 20;

/// Creates a Job and returns the name of its first Pod that is running.
fn start_job(k: &Kubectl, name: &str, manifest: &str) -> String {
    k.apply(manifest);
    let pods = ["pods", "-l", &format!("job-name={name}"), "--field-selector=status.phase=Running"];
    k.watch_until(&pods, "{.metadata.name}", |line| !line.is_empty()).unwrap()
}

fn split(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[smoke_test(Root)]
fn top_shows_what_containers_use() {
    let mut server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let busy = job("busy", "", "Never", "exec dd if=/dev/zero of=/dev/null bs=32M");
    let busy = start_job(&k, "busy", &(busy + "        resources: {limits: {cpu: 200m}}\n"));
    let idle = start_job(&k, "idle", &job("idle", "  parallelism: 2\n", "Never", "sleep 600"));
    k.wait("jsonpath={.status.ready}=2", "job/idle");
    wait_for_usage(&k, &busy, |usage| {
        (5_000_000..300_000_000).contains(&usage.cpu_nanocores)
            && (32 * MEBIBYTE..64 * MEBIBYTE).contains(&usage.memory_bytes)
    });
    wait_for_usage(&k, &idle, |usage| {
        usage.cpu_nanocores < 5_000_000 && (1..32 * MEBIBYTE).contains(&usage.memory_bytes)
    });

    let expect_rows = |k: &Kubectl, line: &str, rows: usize, phrase: &str| {
        poll_output(&mut k.command(&split(line)), |table| {
            table.lines().count() == rows + 1 && table.contains(phrase)
        });
    };
    for (_, program) in find_kubectls() {
        let k = Kubectl::new(&program, &server, "default");
        expect_rows(&k, "top pod --containers", 3, " main ");
        expect_rows(&k, "top node", 1, "Mi ");
    }
    expect_rows(&k, "top pod -A -l job-name=idle", 2, &idle);
    expect_rows(&k, &format!("top pod --field-selector=metadata.name={busy}"), 1, &busy);
    expect_rows(&k, "get pods.v1beta1.metrics.k8s.io", 3, "WINDOW");
    expect_rows(&k, "get nodes.v1.metrics.k8s.io", 1, "Ki ");
    assert_eq!(k.ok(&split("get podmetrics -n kube-system -o name")), "");

    assert!(k.fails(&split("top pod --as=ann")).contains("Forbidden"));
    k.ok(&split("create rolebinding ann --clusterrole=view --user=ann"));
    expect_rows(&k, "top pod --as=ann", 3, &busy);
    assert!(k.fails(&split("top pod -A --as=ann")).contains("Forbidden"));
    assert!(k.fails(&["delete", "podmetrics", &busy]).contains("MethodNotAllowed"));

    let top = |line: &str| {
        let mut command = Command::new(binary_path());
        command.arg("top").args(split(line)).env("KUBECONFIG", server.kubeconfig());
        command
    };
    let table = poll_output(&mut top("--sort-by memory"), |table| !table.is_empty());
    let rows: Vec<_> = table.lines().map(|line| split(line)[..2].join(" ")).collect();
    assert_eq!(rows, ["NAME PODS", "busy 1", "idle 2"]);
    poll_output(&mut top("pods -l job-name=idle"), |table| table.lines().count() == 3);
    poll_output(&mut top("nodes -o json"), |json| json.contains("memoryPercent"));
    let list = poll_output(&mut top("job/busy -o json"), |_| true);
    let list: Value = serde_json::from_str(&list).unwrap();
    assert!(list["items"][0]["memoryBytes"].as_u64() >= Some(32 * MEBIBYTE), "{list}");
    assert_eq!(top("job typo").output().unwrap().status.code(), Some(2));
    server.stop();
}

#[host_test(Root)]
fn a_node_that_does_not_respond_is_omitted_with_a_warning() {
    let mut server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let status = json!({
        "conditions": [{"type": "Ready", "status": "True"}],
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": silent.local_addr().unwrap().port()}},
    });
    let node =
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "dead"}, "status": status});
    k.apply(&node.to_string());
    poll_output(&mut k.command(&split("get nodemetrics -o name")), |out| out.lines().count() == 1);
    drop(silent);
    let output = k.output(&split("get podmetrics"));
    let warning = "Warning: no metrics from node \"dead\"";
    assert!(output.status.success() && text(&output).contains(warning), "{}", text(&output));
    assert!(k.fails(&split("get nodemetrics dead")).contains("NotFound"));
    assert!(k.ok(&split("get --raw /metrics")).contains("resource_scrape_error{node=\"dead\"} 1"));
    server.stop();
}

#[host_test(Root)]
fn prometheus_metrics_cover_the_queue_nodes_and_process() {
    let mut server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    for (name, cpu) in [("fits", "250m"), ("waits", "9000")] {
        let requests = format!("        resources: {{requests: {{cpu: {cpu}}}}}\n");
        k.apply(&(job(name, "", "Never", "sleep 600") + &requests));
    }
    let one = 1.0..=1.0;
    let positive = f64::MIN_POSITIVE..=f64::MAX;
    let expected = [
        ("job_controller_job_pods_creation_total", "\"succeeded\"", &positive),
        ("scheduler_pending_pods", "\"unschedulable\"", &one),
        ("scheduler_schedule_attempts_total", "\"scheduled\"", &one),
        ("scheduler_pod_scheduling_sli_duration_seconds_count", "", &one),
        ("piecework_queue_longest_wait_seconds", "", &positive),
        ("piecework_node_requested", "\"cpu\"", &(0.25..=0.25)),
        ("kube_node_status_allocatable", "\"memory\"", &positive),
        ("kube_node_status_condition{condition=\"Ready\"", "\"true\"", &one),
        ("node_cpu_usage_seconds_total", "", &positive),
        ("node_memory_working_set_bytes", "", &positive),
        ("process_cpu_seconds_total", "", &positive),
        ("process_resident_memory_bytes", "", &(1e6..=1e10)),
        ("process_start_time_seconds", "", &(1e9..=1e10)),
        ("process_open_fds", "", &positive),
        ("process_max_fds", "", &positive),
    ];
    k.watch_until(&["pods"], "{.status.phase}", |phase| phase == "Running").unwrap();
    poll_output(&mut k.command(&split("get --raw /metrics")), |metrics| {
        expected.iter().all(|(name, label, range)| {
            let line = metrics.lines().find(|line| line.starts_with(name) && line.contains(label));
            let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            value.is_some_and(|value| range.contains(&value))
        })
    });
    server.stop();
}
