//! Several machines: a server and two agents, each in a network of its own on one switch, with real containers and real kubectl.
//!
//! In: nothing but this checkout. Out: what docs/operations.md promises of more nodes: they join, share work, are reached, are drained,
//! die, are cut off and come back.
//! Never: an interface outside of the namespaces that this process makes.
#![allow(clippy::unwrap_used)]

mod fixture;
#[path = "fixture/network.rs"]
mod network;
#[path = "multi_node/registries.rs"]
mod registries;

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Read, Write},
    process::Stdio,
};

use fixture::{Kubectl, Server, newest_kubectl, objects::object};
use libtest_mimic::{Arguments, Trial};
use network::{Machine, SWITCH, await_end, make_token, processes_with};
use piecework_harness::{Requirement, guard};

fn main() {
    let arguments = Arguments::from_args();
    if Requirement::Root.is_met() && !arguments.list {
        // May have to download a package. Then, before there is a second thread:
        fixture::busybox_layout();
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
                    Requirement::Program("openssl"),
                    Requirement::Program("curl"),
                ],
            ),
        ],
    )
    .exit();
}

/// An argument of a program of this test process only.
fn marker(number: u32) -> String {
    (std::process::id() * 10 + number).to_string()
}

/// A Job of one Pod that runs until it is told to end, and leaves a lost node after a second.
fn service(name: &str, marker: &str, placement: &str) -> String {
    let tolerations: String = ["unreachable", "not-ready"]
        .iter()
        .map(|what| format!("      - {{key: node.kubernetes.io/{what}, operator: Exists, effect: NoExecute, tolerationSeconds: 1}}\n"))
        .collect();
    format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {{name: {name}}}\nspec:\n  backoffLimit: 10\n  template:\n    spec:\n      restartPolicy: Never\n      \
         terminationGracePeriodSeconds: 1\n{placement}      tolerations:\n{tolerations}      containers:\n      - name: main\n        image: busybox\n        \
         command: [sleep, \"{marker}\"]\n"
    )
}

/// Prefers a node, and takes the other one when it has to.
fn prefers(node: &str) -> String {
    format!(
        "      affinity: {{nodeAffinity: {{preferredDuringSchedulingIgnoredDuringExecution: [{{weight: 100, preference: {{matchExpressions: \
         [{{key: kubernetes.io/hostname, operator: In, values: [{node}]}}]}}}}]}}}}\n"
    )
}

fn two_agents() {
    let directory = tempfile::Builder::new().prefix("piecework-nodes-").tempdir().unwrap();
    // Before the server, so that they end after it: its last act is to have them end their containers.
    let mut one = Machine::start(directory.path(), "one", 1);
    let mut two = Machine::start(directory.path(), "two", 2);
    let server = Server::start_at(
        &directory.path().join("server"),
        &format!("{SWITCH}:6443"),
        &["--no-agent", "--node-monitor-grace-period=10s", "--node-monitor-period=1s"],
    );
    let (token, hash) = make_token(directory.path(), &server.data);
    // One is told whose authority it has to be, the other makes sure by the token's signature.
    one.start_agent(&["--token-file", token.to_str().unwrap(), "--ca-cert-hash", &hash, "--node-labels=disk=ssd"]);
    two.start_agent(&["--token-file", token.to_str().unwrap()]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    for node in ["one", "two"] {
        ready(&k, node);
    }
    joined(&k);
    work_is_shared(&k);
    pods_are_reached(&k, &one);
    drained(&k);
    killed(&k, &mut two);
    cut_off(&k, &one);
    deleted(&k);
    superseded(&k, &mut one);
    assert!(!one.log().contains("panicked") && !two.log().contains("panicked") && !server.log().contains("panicked"));

    server.empty();
    one.stop_agent();
    two.stop_agent();
}

/// Waits for a Node that may not be there yet.
fn ready(k: &Kubectl, node: &str) {
    let what = ["nodes", &format!("--field-selector=metadata.name={node}")];
    let seen = k.watch_until(&what, "{.status.conditions[?(@.type==\"Ready\")].status}", |line| line == "True");
    assert!(seen.is_some(), "node {node} is not ready: {}", k.ok(&["get", "nodes"]));
}

fn joined(k: &Kubectl) {
    let nodes = object(k, &["nodes"]);
    let nodes = nodes["items"].as_array().unwrap();
    let ranges: BTreeSet<&str> = nodes.iter().filter_map(|node| node["spec"]["podCIDR"].as_str()).collect();
    assert_eq!(ranges.len(), 2, "each has a network of its own: {nodes:?}");
    let one = object(k, &["node", "one"]);
    assert_eq!((&one["metadata"]["labels"]["disk"], &one["status"]["addresses"][0]["address"]), (&"ssd".into(), &"10.77.0.1".into()));
    assert!(one["status"]["capacity"]["memory"].is_string());
    // Both certificates of both; what is pending a person's decision waits for it.
    for requestor in ["system:node:one", "system:node:two"] {
        k.wait("jsonpath={.status.certificate}", &format!("csr/{}", request_of(k, requestor)));
    }
    let all = k.ok(&["get", "csr"]);
    assert_eq!(all.lines().filter(|line| line.trim_end().ends_with("Approved,Issued")).count(), 4, "{all}");
    assert!(all.contains("system:bootstrap:"), "{all}");
    a_person_decides(k);
}

fn request_of(k: &Kubectl, requestor: &str) -> String {
    let seen = k.watch_until(&["csr"], "{.spec.username} {.metadata.name}", |line| line.starts_with(requestor));
    seen.unwrap().split_once(' ').unwrap().1.to_owned()
}

/// `kubectl certificate approve` and what the signer makes of it.
fn a_person_decides(k: &Kubectl) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "ann");
    let pem = params.serialize_request(&key).unwrap().pem().unwrap();
    let encoded: String = encode(pem.as_bytes());
    k.apply(&format!(
        "apiVersion: certificates.k8s.io/v1\nkind: CertificateSigningRequest\nmetadata: {{name: ann}}\nspec:\n  request: {encoded}\n  \
         signerName: kubernetes.io/kube-apiserver-client\n  expirationSeconds: 600\n  usages: [client auth]\n"
    ));
    assert!(k.ok(&["get", "csr", "ann"]).contains("Pending"));
    k.ok(&["certificate", "approve", "ann"]);
    k.wait("jsonpath={.status.certificate}", "csr/ann");
    assert!(k.ok(&["get", "csr", "ann"]).contains("Approved,Issued"));
}

fn encode(bytes: &[u8]) -> String {
    base64::Engine::encode(&base64::prelude::BASE64_STANDARD, bytes)
}

fn work_is_shared(k: &Kubectl) {
    k.apply(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {name: spread}\nspec:\n  completions: 6\n  parallelism: 6\n  template:\n    metadata: {labels: {app: spread}}\n    \
         spec:\n      restartPolicy: Never\n      topologySpreadConstraints: [{maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, \
         labelSelector: {matchLabels: {app: spread}}}]\n      containers: [{name: main, image: busybox, command: [sh, -c, \"echo here\"]}]\n",
    );
    k.wait("condition=Complete", "job/spread");
    let nodes: BTreeSet<String> =
        k.jsonpath(&["pods", "-l", "job-name=spread"], "{.items[*].spec.nodeName}").split_whitespace().map(str::to_owned).collect();
    assert_eq!(nodes, BTreeSet::from(["one".to_owned(), "two".to_owned()]));
    let logs = k.ok(&["logs", "-l", "job-name=spread"]);
    assert_eq!(logs.lines().filter(|line| *line == "here").count(), 6, "{logs}");
}

/// From outside through the server and by a node port, and from Pod to Pod and through a Service across machines.
fn pods_are_reached(k: &Kubectl, one: &Machine) {
    k.apply(
        "apiVersion: v1\nkind: Pod\nmetadata: {name: web, labels: {app: web}}\nspec:\n  nodeName: two\n  terminationGracePeriodSeconds: 1\n  containers:\n  - name: main\n    \
         image: busybox\n    command: [sh, -c, \"mkdir /www; echo hello > /www/index.html; exec httpd -f -vv -p 8080 -h /www\"]\n    \
         readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}\n\
         ---\napiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}\n",
    );
    k.wait("condition=Ready", "pod/web");
    assert_eq!(k.ok(&["exec", "web", "--", "cat", "/www/index.html"]), "hello\n");
    assert_eq!(k.jsonpath(&["pod", "web"], "{.status.hostIP}"), "10.77.0.2");
    forwarded(k);
    passed_on(k);
    let address = k.jsonpath(&["pod", "web"], "{.status.podIP}");
    k.apply(&format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {{name: client}}\nspec:\n  backoffLimit: 3\n  template:\n    spec:\n      restartPolicy: OnFailure\n      \
         nodeSelector: {{disk: ssd}}\n      containers:\n      - name: main\n        image: busybox\n        command: [sh, -ec, \"timeout 10 wget -qO- http://{address}:8080/; \
         timeout 10 wget -qO- http://web/; timeout 10 wget -qO- http://10.77.0.1:30080/; timeout 10 wget -qO- http://10.77.0.2:30080/\"]\n"
    ));
    k.wait("condition=Complete", "job/client");
    let logs = k.ok(&["logs", "job/client"]);
    assert!(logs.starts_with(&"hello\n".repeat(4)), "{logs}");
    // From a machine that is no node, and from the one that the Pod is not on.
    for node in ["10.77.0.1", "10.77.0.2"] {
        assert!(answer(node, 30_080).ends_with("hello\n"), "{node}");
    }
    for own in ["127.0.0.1", "10.77.0.1"] {
        let get = format!("exec 3<>/dev/tcp/{own}/30080; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3");
        let output = one.inside("timeout").args(["30", "bash", "-c", &get]).output().unwrap();
        assert!(output.stdout.ends_with(b"hello\n"), "{own}: {output:?}");
    }
    let own = k.jsonpath(&["pods", "-l", "job-name=client"], "{.items[0].status.podIP}");
    let seen = k.ok(&["logs", "web"]);
    assert!(seen.contains(&own), "a Pod is seen under its own address {own}: {seen}");
    k.ok(&["delete", "--timeout=60s", "pod/web", "service/web", "job/client", "job/spread"]);
}

/// HTTP through the API server: to a Pod, to whatever is behind a Service, to a node's agent.
fn passed_on(k: &Kubectl) {
    let behind =
        k.watch_until(&["endpoints", "--field-selector=metadata.name=web"], "{.subsets[*].addresses[*].ip}", |line| !line.is_empty());
    assert!(behind.is_some());
    let raw = |path: &str| format!("--raw=/api/v1/namespaces/{}/{path}", k.namespace);
    for target in ["pods/web:8080", "services/web:80", "services/web"] {
        assert_eq!(k.ok(&["get", &raw(&format!("{target}/proxy/index.html"))]), "hello\n", "{target}");
    }
    let refused = k.fails(&["get", &raw("pods/web:9/proxy/")]);
    assert!(refused.contains("error trying to reach service"), "{refused}");
    assert_eq!(k.ok(&["get", "--raw=/api/v1/nodes/two/proxy/healthz"]), "ok");
}

fn forwarded(k: &Kubectl) {
    let mut child = k.command(&["port-forward", "pod/web", ":8080"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    let port: u16 = line.split("127.0.0.1:").nth(1).and_then(|rest| rest.split(' ').next()).and_then(|port| port.parse().ok()).unwrap();
    let answer = answer("127.0.0.1", port);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(answer.ends_with("hello\n"), "{answer}");
}

fn answer(address: &str, port: u16) -> String {
    let mut socket = std::net::TcpStream::connect((address, port)).unwrap();
    socket.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    socket.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    answer
}

/// Waits until the Job has a Pod that runs on the node.
fn runs_on(k: &Kubectl, job: &str, node: &str) {
    let what = ["pods", "-l", &format!("job-name={job}"), "--field-selector", &format!("spec.nodeName={node}")];
    let seen = k.watch_until(&what, "{.status.phase}{.metadata.deletionTimestamp}", |line| line == "Running");
    assert!(seen.is_some(), "no Pod of {job} runs on {node}: {}", k.ok(&["get", "pods,nodes", "-o", "wide"]));
}

/// The only Pod of a Job that runs on the node: its name, and the process of its container.
fn only_pod(k: &Kubectl, job: &str, node: &str, marker: &str) -> (String, i32) {
    runs_on(k, job, node);
    let pod = k.jsonpath(&["pods", "-l", &format!("job-name={job}")], "{.items[*].metadata.name}");
    // The program may be about to take the place of what started it.
    k.ok(&["exec", &pod, "--", "timeout", "30", "sh", "-c", &format!("until grep -q {marker} /proc/1/cmdline; do :; done")]);
    let found = processes_with(marker);
    assert_eq!(found.len(), 1, "processes of {marker}");
    (pod, found[0])
}

fn drained(k: &Kubectl) {
    k.apply(&service("drained", &marker(1), &prefers("one")));
    let (_, before) = only_pod(k, "drained", "one", &marker(1));
    k.ok(&["drain", "one", "--ignore-daemonsets", "--timeout=60s"]);
    await_end(before, "the container of a drained Pod");
    runs_on(k, "drained", "two");
    assert!(k.ok(&["get", "node", "one"]).contains("SchedulingDisabled"));
    k.ok(&["uncordon", "one"]);
    k.ok(&["delete", "--timeout=60s", "job", "drained"]);
}

/// The agent dies, its containers go on; what was replaced elsewhere ends when the agent is back.
fn killed(k: &Kubectl, two: &mut Machine) {
    k.apply(&service("killed", &marker(2), &prefers("two")));
    let (pod, before) = only_pod(k, "killed", "two", &marker(2));
    two.kill_agent();
    runs_on(k, "killed", "one");
    assert!(processes_with(&marker(2)).contains(&before), "nobody is there to end it");
    // The machine has its certificate: no token any more.
    two.start_agent(&[]);
    await_end(before, "the container whose Pod was replaced while the agent was away");
    ready(k, "two");
    one_pod_is_left(k, "killed", &pod);
}

/// The cable is pulled; the same.
fn cut_off(k: &Kubectl, one: &Machine) {
    k.apply(&service("cut", &marker(3), &prefers("one")));
    let (pod, before) = only_pod(k, "cut", "one", &marker(3));
    one.connect(false);
    runs_on(k, "cut", "two");
    assert!(k.jsonpath(&["node", "one"], "{.status.conditions[?(@.type==\"Ready\")].status}") == "Unknown");
    one.connect(true);
    await_end(before, "the container whose Pod was replaced while the machine was cut off");
    ready(k, "one");
    one_pod_is_left(k, "cut", &pod);
}

/// A Node that is deleted under a living agent comes back with the network that its Pods have, or other machines would not reach them.
fn deleted(k: &Kubectl) {
    let (uid, range) = (k.jsonpath(&["node", "two"], "{.metadata.uid}"), k.jsonpath(&["node", "two"], "{.spec.podCIDR}"));
    k.ok(&["delete", "node", "two"]);
    let what = ["nodes", "--field-selector=metadata.name=two"];
    let back = k.watch_until(&what, "{.metadata.uid} {.spec.podCIDR}", |line| !line.starts_with(&uid) && line.ends_with(&range));
    assert!(back.is_some(), "node two is back without {range}");
}

/// Another agent has taken the Node, and runs its Pods: they must not run twice.
fn superseded(k: &Kubectl, one: &mut Machine) {
    k.apply(&service("twice", &marker(4), &prefers("one")));
    let (_, before) = only_pod(k, "twice", "one", &marker(4));
    k.ok(&["annotate", "--overwrite", "node", "one", "piecework.dev/agent=a clone"]);
    await_end(before, "the container of a node that is another agent's");
    assert_eq!(one.await_agent(), Some(1));
    k.ok(&["annotate", "node", "one", "piecework.dev/agent-"]);
    one.start_agent(&[]);
}

/// The agent that came back removes the Pod that was given up, which counts once.
fn one_pod_is_left(k: &Kubectl, job: &str, lost: &str) {
    k.wait("delete", &format!("pod/{lost}"));
    k.wait("jsonpath={.status.failed}=1", &format!("job/{job}"));
    let status = object(k, &["job", job]);
    assert_eq!(status["status"]["active"], 1, "{status}");
}
