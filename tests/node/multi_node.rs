//! Tests the steps of docs/guide/hosts.md with a server and two agents, each in a
//! private network namespace.
//!
//! Covers joining, scheduling, networking, draining, agent crashes and partitions.
#![allow(clippy::unwrap_used)]

#[path = "multi_node/registries.rs"]
mod registries;

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Read, Write},
    path::Path,
    process::{Command, Stdio},
};

use libtest_mimic::{Arguments, Trial};
use piecework_fixture::{
    Kubectl, Server, binary_path, job,
    network::{self, SWITCH, TestHost, create_token, find_processes_by_argument, wait_for_exit},
    newest_kubectl,
    objects::{get_object, list_attempts, wait_for_attempts},
    text,
    usage::{poll_output, wait_for_usage},
    webhook,
};
use piecework_harness::{Requirement, guard};

fn main() {
    piecework_harness::fail_on_leaks();
    let arguments = Arguments::from_args();
    if Requirement::Root.is_met() && !arguments.list {
        // The namespace must be entered while the process is single-threaded.
        network::enter_own_network();
    }
    let trial = Trial::test("two_agents", || {
        two_agents();
        Ok(())
    });
    let registries = Trial::test("private_registries", || {
        registries::private_registries();
        Ok(())
    });
    libtest_mimic::run(
        &arguments,
        vec![
            guard(trial, &[Requirement::Root]),
            guard(
                registries,
                &[
                    Requirement::Root,
                    Requirement::Program("docker-registry"),
                    Requirement::Program("tinyproxy"),
                    Requirement::Program("microsocks"),
                    Requirement::Program("openssl"),
                    Requirement::Program("curl"),
                ],
            ),
        ],
    )
    .exit();
}

/// Returns a command-line argument that is unique to this test process.
fn marker(number: u32) -> String {
    (std::process::id() * 10 + number).to_string()
}

/// Returns a Job with one long-running Pod, which is evicted from a lost node after a second.
fn long_running_job(name: &str, marker: &str, placement: &str) -> String {
    let tolerations: String = ["unreachable", "not-ready"]
        .iter()
        .map(|taint| {
            format!(
                "      - {{key: node.kubernetes.io/{taint}, operator: Exists, \
             effect: NoExecute, tolerationSeconds: 1}}\n"
            )
        })
        .collect();
    format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {{name: {name}}}\nspec:\n  \
         backoffLimit: 10\n  template:\n    spec:\n      restartPolicy: Never\n      \
         terminationGracePeriodSeconds: 1\n{placement}      tolerations:\n\
         {tolerations}      containers:\n      - name: main\n        image: busybox\n        \
         command: [sleep, \"{marker}\"]\n"
    )
}

/// Returns a preferred, not required, affinity for `node`.
fn preferred_affinity(node: &str) -> String {
    format!(
        "      affinity: {{nodeAffinity: {{preferredDuringSchedulingIgnoredDuringExecution: \
         [{{weight: 100, preference: {{matchExpressions: [{{key: kubernetes.io/hostname, \
         operator: In, values: [{node}]}}]}}}}]}}}}\n"
    )
}

fn two_agents() {
    let directory = tempfile::Builder::new().prefix("piecework-nodes-").tempdir().unwrap();
    // Declared before the server so that they are dropped after it. Its cleanup needs the agents to
    // stop their containers.
    let mut node_one = TestHost::start(directory.path(), "one", 1);
    let mut node_two = TestHost::start(directory.path(), "two", 2);
    let server = Server::start_at(
        &directory.path().join("server"),
        &format!("{SWITCH}:6443"),
        &["--no-agent", "--node-monitor-grace-period=10s", "--node-monitor-period=1s"],
    );
    let (token, hash) = create_token(directory.path(), &server.data);
    // One agent pins the CA by hash; the other verifies it by the token's signature.
    node_one.start_agent(&[
        "--token-file",
        token.to_str().unwrap(),
        "--ca-cert-hash",
        &hash,
        "--node-labels=disk=ssd",
        "--allow-host-processes",
    ]);
    node_two.start_agent(&["--token-file", token.to_str().unwrap()]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    for node in ["one", "two"] {
        wait_until_ready(&k, node);
    }
    check_registration(&k);
    check_topology_spread(&k);
    check_history(&k);
    check_added_user(&server, directory.path());
    check_networking(&k, &node_one);
    webhook::check_service_webhook(&k, Some("two"));
    check_drain(&k);
    check_agent_crash(&k, &mut node_two);
    check_partition(&k, &node_one);
    check_node_deletion(&k);
    check_node_takeover(&k, &mut node_one);
    assert!(
        !node_one.log().contains("panicked")
            && !node_two.log().contains("panicked")
            && !server.log().contains("panicked")
    );

    server.delete_workloads();
    node_one.stop_agent();
    node_two.stop_agent();
}

/// Waits for a Node, which need not exist yet, to become ready.
fn wait_until_ready(k: &Kubectl, node: &str) {
    let selector = ["nodes", &format!("--field-selector=metadata.name={node}")];
    let observed =
        k.watch_until(&selector, "{.status.conditions[?(@.type==\"Ready\")].status}", |line| {
            line == "True"
        });
    assert!(observed.is_some(), "node {node} is not ready: {}", k.ok(&["get", "nodes"]));
}

fn check_registration(k: &Kubectl) {
    let nodes = get_object(k, &["nodes"]);
    let nodes = nodes["items"].as_array().unwrap();
    let ranges: BTreeSet<&str> =
        nodes.iter().filter_map(|node| node["spec"]["podCIDR"].as_str()).collect();
    assert_eq!(ranges.len(), 2, "each node needs its own Pod CIDR: {nodes:?}");
    let node_one = get_object(k, &["node", "one"]);
    assert_eq!(
        (&node_one["metadata"]["labels"]["disk"], &node_one["status"]["addresses"][0]["address"]),
        (&"ssd".into(), &"10.77.0.1".into())
    );
    assert!(node_one["status"]["capacity"]["memory"].is_string());
    // The client and serving certificates of both nodes are approved automatically. Other requests
    // need manual approval.
    for requestor in ["system:node:one", "system:node:two"] {
        k.wait("jsonpath={.status.certificate}", &format!("csr/{}", wait_for_csr(k, requestor)));
    }
    let csr_table = k.ok(&["get", "csr"]);
    assert_eq!(
        csr_table.lines().filter(|line| line.trim_end().ends_with("Approved,Issued")).count(),
        4,
        "{csr_table}"
    );
    assert!(csr_table.contains("system:bootstrap:"), "{csr_table}");
    check_manual_csr_approval(k);
}

fn wait_for_csr(k: &Kubectl, requestor: &str) -> String {
    let observed = k.watch_until(&["csr"], "{.spec.username} {.metadata.name}", |line| {
        line.starts_with(requestor)
    });
    observed.unwrap().split_once(' ').unwrap().1.to_owned()
}

/// Checks that a CSR is signed after `kubectl certificate approve`.
fn check_manual_csr_approval(k: &Kubectl) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "ann");
    let pem = params.serialize_request(&key).unwrap().pem().unwrap();
    let encoded: String = encode_base64(pem.as_bytes());
    k.apply(&format!(
        "apiVersion: certificates.k8s.io/v1\nkind: CertificateSigningRequest\n\
         metadata: {{name: ann}}\nspec:\n  request: {encoded}\n  \
         signerName: kubernetes.io/kube-apiserver-client\n  expirationSeconds: 600\n  \
         usages: [client auth]\n"
    ));
    assert!(k.ok(&["get", "csr", "ann"]).contains("Pending"));
    k.ok(&["certificate", "approve", "ann"]);
    k.wait("jsonpath={.status.certificate}", "csr/ann");
    assert!(k.ok(&["get", "csr", "ann"]).contains("Approved,Issued"));
}

fn encode_base64(bytes: &[u8]) -> String {
    base64::Engine::encode(&base64::prelude::BASE64_STANDARD, bytes)
}

fn check_topology_spread(k: &Kubectl) {
    k.apply(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {name: spread}\nspec:\n  completions: 6\n  \
         parallelism: 6\n  template:\n    metadata: {labels: {app: spread}}\n    spec:\n      \
         restartPolicy: Never\n      topologySpreadConstraints: [{maxSkew: 1, topologyKey: \
         kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: \
         {app: spread}}}]\n      containers: [{name: main, image: busybox, command: [sh, -c, \
         \"echo here\"]}]\n",
    );
    k.wait("condition=Complete", "job/spread");
    let nodes: BTreeSet<String> = k
        .jsonpath(&["pods", "-l", "job-name=spread"], "{.items[*].spec.nodeName}")
        .split_whitespace()
        .map(str::to_owned)
        .collect();
    assert_eq!(nodes, BTreeSet::from(["one".to_owned(), "two".to_owned()]));
    let logs = k.ok(&["logs", "-l", "job-name=spread"]);
    assert_eq!(logs.lines().filter(|line| *line == "here").count(), 6, "{logs}");
}

/// Remote agents archive small outputs inline and upload large ones.
fn check_history(k: &Kubectl) {
    let attempts = list_attempts(k, "default", "spread");
    let nodes: BTreeSet<_> = attempts.iter().filter_map(|run| run["node"].as_str()).collect();
    assert_eq!((attempts.len(), nodes), (6, BTreeSet::from(["one", "two"])));
    assert!(attempts.iter().all(|attempt| attempt["log"] == "here\n"), "{attempts:?}");
    k.apply(&job("large", "", "Never", "head -c 5700000 /dev/urandom | base64"));
    k.wait("condition=Complete", "job/large");
    let attempts = list_attempts(k, "default", "large");
    assert_eq!(attempts[0]["log"].as_str().map(|log| log.lines().count()), Some(100_000));
}

/// Runs the guide's commands that add a user and send that user's files to a node.
fn check_added_user(server: &Server, home: &Path) {
    let guide = include_str!("../../docs/guide/hosts.md");
    let section = guide.split("\n## ").find(|text| text.starts_with("Adding users")).unwrap();
    let blocks = section.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let script =
        String::from_iter(blocks).replace("/var/lib/piecework", server.data.to_str().unwrap());
    let kubectl = newest_kubectl();
    let programs = [Path::new(binary_path()), &kubectl].map(|path| path.parent().unwrap());
    let output = Command::new("bash")
        .args(["-ec", &script])
        .env("PATH", format!("{}:{}:/usr/bin:/bin", programs[0].display(), programs[1].display()))
        .env("HOME", home)
        .env("PIECEWORK_DATA_DIR", &server.data)
        .current_dir(home)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!(home.join("project/out").read_dir().unwrap().count(), 4);
}

/// Reaches a Pod through the API server, by node port, and across nodes by Pod IP and Service.
fn check_networking(k: &Kubectl, node_one: &TestHost) {
    k.apply(
        "apiVersion: v1\nkind: Pod\nmetadata: {name: web, labels: {app: web}}\nspec:\n  \
         nodeName: two\n  terminationGracePeriodSeconds: 1\n  containers:\n  - name: main\n    \
         image: busybox\n    command: [sh, -c, \"mkdir /www; echo hello > /www/index.html; \
         nc -ll -p 8443 -e nc $KUBERNETES_SERVICE_HOST 443 & \
         exec httpd -f -vv -p 8080 -h /www\"]\n    readinessProbe: {httpGet: {port: 8080}, \
         periodSeconds: 1}\n---\napiVersion: v1\nkind: Service\nmetadata: {name: web}\n\
         spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, \
         nodePort: 30080}]}\n",
    );
    k.wait("condition=Ready", "pod/web");
    assert_eq!(k.ok(&["exec", "web", "--", "cat", "/www/index.html"]), "hello\n");
    assert_eq!(k.jsonpath(&["pod", "web"], "{.status.hostIP}"), "10.77.0.2");
    check_port_forward(k);
    check_proxy(k);
    let address = k.jsonpath(&["pod", "web"], "{.status.podIP}");
    k.apply(&format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {{name: client}}\nspec:\n  backoffLimit: 3\n  \
         template:\n    spec:\n      restartPolicy: OnFailure\n      \
         nodeSelector: {{disk: ssd}}\n      containers:\n      - name: main\n        \
         image: busybox\n        command: [sh, -ec, \"timeout 10 wget -qO- \
         http://{address}:8080/; timeout 10 wget -qO- http://web/; \
         timeout 10 wget -qO- http://10.77.0.1:30080/; \
         timeout 10 wget -qO- http://10.77.0.2:30080/\"]\n"
    ));
    k.wait("condition=Complete", "job/client");
    let logs = k.ok(&["logs", "job/client"]);
    assert!(logs.starts_with(&"hello\n".repeat(4)), "{logs}");
    // Use the node port from outside the cluster and from the node that does not run the Pod.
    for node in ["10.77.0.1", "10.77.0.2"] {
        assert!(http_get(node, 30_080).ends_with("hello\n"), "{node}");
    }
    for ip in ["127.0.0.1", "10.77.0.1"] {
        let get = format!(
            "exec 3<>/dev/tcp/{ip}/30080; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3"
        );
        let output = node_one.command("timeout").args(["30", "bash", "-c", &get]).output().unwrap();
        assert!(output.stdout.ends_with(b"hello\n"), "{ip}: {output:?}");
    }
    let ip = k.jsonpath(&["pods", "-l", "job-name=client"], "{.items[0].status.podIP}");
    let observed = k.ok(&["logs", "web"]);
    assert!(
        observed.contains(&ip),
        "the client Pod's source address {ip} must be preserved: {observed}"
    );
    check_network_policy(k, &address);
    k.ok(&["delete", "--timeout=60s", "pod/web", "service/web", "job/client", "job/spread"]);
}

/// Filters connections from node one to Pods on node two. `web` is an unisolated Pod's address.
fn check_network_policy(k: &Kubectl, web: &str) {
    let start = |name: &str, node: &str, fields: &str| {
        k.apply(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, labels: {{role: {name}}}}}, \
             spec: {{nodeName: {node}, terminationGracePeriodSeconds: 1, containers: [{{name: c, \
             image: busybox, command: [httpd, -f], {fields}}}]}}}}"
        ));
        k.wait("condition=Ready", &format!("pod/{name}"));
    };
    for (name, spec) in [
        ("db", "ingress: [{from: [{podSelector: {matchLabels: {role: app}}}]}]"),
        ("app", "egress: [{to: [{podSelector: {matchLabels: {role: db}}}], ports: [{port: db}]}]"),
    ] {
        k.apply(&format!(
            "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: {name}}}, \
             spec: {{podSelector: {{matchLabels: {{role: {name}}}}}, {spec}}}}}"
        ));
    }
    start(
        "db",
        "two",
        "ports: [{name: db, containerPort: 80, hostPort: 8099}], \
         readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}",
    );
    start("app", "one", "");
    start("stranger", "one", "");
    let db = k.jsonpath(&["pod", "db"], "{.status.podIP}");
    k.ok(&["exec", "app", "--", "nc", "-w", "60", &db, "80"]);
    for (pod, address, port) in [("app", web, "8080"), ("stranger", &db, "80")] {
        let error = k.fails(&["exec", pod, "--", "nc", "-w", "1", address, port]);
        assert!(error.contains("timed out"), "{pod} to {address}: {error}");
    }
    k.fails(&["exec", "stranger", "--", "nc", "-w", "1", "10.77.0.2", "8099"]);
    k.ok(&["label", "--overwrite", "pod/stranger", "role=app"]);
    k.ok(&["exec", "stranger", "--", "nc", "-w", "60", &db, "80"]);
    k.ok(&["delete", "networkpolicies", "--all"]);
    k.ok(&["exec", "stranger", "--", "nc", "-w", "60", "10.77.0.2", "8099"]);
    k.ok(&["delete", "--timeout=60s", "pod/db", "pod/app", "pod/stranger"]);
}

/// Proxies HTTP through the API server to a Pod, a Service and a node's agent.
fn check_proxy(k: &Kubectl) {
    let endpoint = k.watch_until(
        &["endpoints", "--field-selector=metadata.name=web"],
        "{.subsets[*].addresses[*].ip}",
        |line| !line.is_empty(),
    );
    assert!(endpoint.is_some());
    let raw = |path: &str| format!("--raw=/api/v1/namespaces/{}/{path}", k.namespace);
    for target in ["pods/web:8080", "services/web:80", "services/web"] {
        assert_eq!(
            k.ok(&["get", &raw(&format!("{target}/proxy/index.html"))]),
            "hello\n",
            "{target}"
        );
    }
    // This port leads back to the API server, which must see no credentials.
    assert_eq!(k.ok(&["get", &raw("pods/https:web:8443/proxy/healthz")]), "ok");
    k.fails(&["get", &raw("pods/https:web:8443/proxy/api/v1/nodes")]);
    // The Pod's own answer: httpd does not implement DELETE.
    let stderr = k.fails(&["delete", &raw("pods/web:8080/proxy")]);
    assert!(stderr.contains("Not Implemented"), "{stderr}");
    let stderr = k.fails(&["get", &raw("pods/web:9/proxy/")]);
    assert!(stderr.contains("error trying to reach service"), "{stderr}");
    assert_eq!(k.ok(&["get", "--raw=/api/v1/nodes/two/proxy/healthz"]), "ok");
}

fn check_port_forward(k: &Kubectl) {
    let mut child = k
        .command(&["port-forward", "pod/web", ":8080"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    let port: u16 = line
        .split("127.0.0.1:")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .and_then(|port| port.parse().ok())
        .unwrap();
    let response = http_get("127.0.0.1", port);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(response.ends_with("hello\n"), "{response}");
}

fn http_get(address: &str, port: u16) -> String {
    let mut socket = std::net::TcpStream::connect((address, port)).unwrap();
    socket.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    socket.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

/// Waits until the Job has a Pod that runs on the node.
fn wait_until_running_on(k: &Kubectl, job: &str, node: &str) {
    let selector = [
        "pods",
        "-l",
        &format!("job-name={job}"),
        "--field-selector",
        &format!("spec.nodeName={node}"),
    ];
    let observed =
        k.watch_until(&selector, "{.status.phase}{.metadata.deletionTimestamp}", |line| {
            line == "Running"
        });
    assert!(
        observed.is_some(),
        "no Pod of {job} runs on {node}: {}",
        k.ok(&["get", "pods,nodes", "-o", "wide"])
    );
}

/// Waits for the Job's only Pod to run on `node`, and returns its name and its container's PID.
fn wait_for_only_pod(k: &Kubectl, job: &str, node: &str, marker: &str) -> (String, i32) {
    wait_until_running_on(k, job, node);
    let pod = k.jsonpath(&["pods", "-l", &format!("job-name={job}")], "{.items[*].metadata.name}");
    // The container process may not have called exec yet.
    k.ok(&[
        "exec",
        &pod,
        "--",
        "timeout",
        "30",
        "sh",
        "-c",
        &format!("until grep -q {marker} /proc/1/cmdline; do :; done"),
    ]);
    let pids = find_processes_by_argument(marker);
    assert_eq!(pids.len(), 1, "processes of {marker}");
    (pod, pids[0])
}

fn check_drain(k: &Kubectl) {
    k.apply(&long_running_job("drained", &marker(1), &preferred_affinity("one")));
    let (_, container_pid) = wait_for_only_pod(k, "drained", "one", &marker(1));
    k.ok(&["drain", "one", "--ignore-daemonsets", "--timeout=60s"]);
    wait_for_exit(container_pid, "the container of a drained Pod");
    wait_until_running_on(k, "drained", "two");
    assert!(k.ok(&["get", "node", "one"]).contains("SchedulingDisabled"));
    k.ok(&["uncordon", "one"]);
    k.ok(&["delete", "--timeout=60s", "job", "drained"]);
}

/// Containers survive an agent crash. One whose Pod was replaced is stopped when the agent returns.
fn check_agent_crash(k: &Kubectl, node_two: &mut TestHost) {
    k.apply(&long_running_job("killed", &marker(2), &preferred_affinity("two")));
    let (pod, container_pid) = wait_for_only_pod(k, "killed", "two", &marker(2));
    node_two.kill_agent();
    wait_until_running_on(k, "killed", "one");
    assert!(
        find_processes_by_argument(&marker(2)).contains(&container_pid),
        "the container must keep running without its agent"
    );
    // The agent has a client certificate, so it no longer needs the token.
    node_two.start_agent(&[]);
    wait_for_exit(container_pid, "the container whose Pod was replaced while the agent was down");
    wait_until_ready(k, "two");
    check_lost_pod_counted_once(k, "killed", &pod);
    assert!(wait_for_attempts(k, "default", "killed").iter().any(|run| run["pod"] == pod));
}

/// Like `check_agent_crash`, but the node's link goes down instead.
fn check_partition(k: &Kubectl, node_one: &TestHost) {
    k.apply(&long_running_job("cut", &marker(3), &preferred_affinity("one")));
    let (pod, container_pid) = wait_for_only_pod(k, "cut", "one", &marker(3));
    wait_for_usage(k, &pod, |usage| usage.memory_bytes > 0);
    node_one.set_connected(false);
    wait_until_running_on(k, "cut", "two");
    assert!(
        k.jsonpath(&["node", "one"], "{.status.conditions[?(@.type==\"Ready\")].status}")
            == "Unknown"
    );
    poll_output(&mut k.command(&["get", "nodemetrics", "-o", "name"]), |names| {
        names == "nodemetrics.metrics.k8s.io/two\n"
    });
    node_one.set_connected(true);
    wait_for_exit(
        container_pid,
        "the container whose Pod was replaced while the node was partitioned",
    );
    wait_until_ready(k, "one");
    check_lost_pod_counted_once(k, "cut", &pod);
    assert!(wait_for_attempts(k, "default", "cut").iter().any(|run| run["pod"] == pod));
}

/// A Node deleted while its agent runs is recreated with the same Pod CIDR, so that its Pods stay
/// reachable.
fn check_node_deletion(k: &Kubectl) {
    let uid = k.jsonpath(&["node", "two"], "{.metadata.uid}");
    let range = k.jsonpath(&["node", "two"], "{.spec.podCIDR}");
    k.ok(&["delete", "node", "two"]);
    let selector = ["nodes", "--field-selector=metadata.name=two"];
    let recreated = k.watch_until(&selector, "{.metadata.uid} {.spec.podCIDR}", |line| {
        !line.starts_with(&uid) && line.ends_with(&range)
    });
    assert!(recreated.is_some(), "node two was not recreated with {range}");
}

/// When another agent takes over the Node, this one stops its containers and exits, so that no Pod
/// runs twice.
fn check_node_takeover(k: &Kubectl, node_one: &mut TestHost) {
    k.apply(&long_running_job("twice", &marker(4), &preferred_affinity("one")));
    let (_, container_pid) = wait_for_only_pod(k, "twice", "one", &marker(4));
    k.ok(&["annotate", "--overwrite", "node", "one", "piecework.dev/agent=a clone"]);
    wait_for_exit(container_pid, "the container on a node that another agent took over");
    assert_eq!(node_one.await_agent(), Some(1));
    k.ok(&["annotate", "node", "one", "piecework.dev/agent-"]);
    node_one.start_agent(&[]);
}

/// Checks that the recovered agent removes the evicted Pod, which counts as one failure.
fn check_lost_pod_counted_once(k: &Kubectl, job: &str, lost: &str) {
    k.wait("delete", &format!("pod/{lost}"));
    k.wait("jsonpath={.status.failed}=1", &format!("job/{job}"));
    let status = get_object(k, &["job", job]);
    assert_eq!(status["status"]["active"], 1, "{status}");
}
