//! Tests NetworkPolicy enforcement with real containers.
//!
//! A connection counts as blocked after one second and may take a minute to succeed, so a slow
//! host cannot fail a test.

use std::{fs, net::Ipv4Addr, os::unix::fs::PermissionsExt, process::Command};

use piecework_fixture::{Kubectl, Server, binary_path, import_busybox, newest_kubectl, text};
use piecework_harness::{host_test, smoke_test};
use serde_json::{Value, json};

/// Shell functions that take an address and a port.
const PRELUDE: &str = r#"
open() { nc -w 60 $1 $2 </dev/null || { echo "cannot reach $*"; exit 1; }; }
blocked() { nc -w 1 $1 $2 </dev/null 2>&1 | grep -q 'timed out' || { echo "reached $*"; exit 1; }; }
eventually() {
    deadline=$(($(date +%s) + 60))
    until ("$@") >/dev/null 2>&1; do [ $(date +%s) -lt $deadline ] || { "$@"; return; }; done
}
"#;
const SERVE: &str =
    "for port in 81 90 91 80; do httpd -p $port; done; trap exit TERM; sleep 3600 & wait";
const UNSUPPORTED: &str = "piecework.dev/network-policy-unsupported";

fn build_pod(name: &str, script: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "containers": [{
            "name": "main", "image": "busybox",
            "command": ["sh", "-ec", format!("{PRELUDE}{script}")],
            "ports": [{"name": "http", "containerPort": 80}],
            "securityContext": {"capabilities": {"add": ["NET_ADMIN"]}},
        }]},
    })
}

/// Builds a policy that selects the Pod `name`.
fn build_policy(name: &str, mut spec: Value) -> String {
    spec["podSelector"] = json!({"matchLabels": {"app": name}});
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": name}, "spec": spec,
    })
    .to_string()
}

fn select_app(app: &str) -> Value {
    json!({"podSelector": {"matchLabels": {"app": app}}})
}

/// Starts a Pod that listens on several ports, and returns its address once the node has probed it.
fn start_listener(k: &Kubectl, name: &str) -> String {
    let mut pod = build_pod(name, SERVE);
    pod["spec"]["containers"][0]["readinessProbe"] =
        json!({"tcpSocket": {"port": 80}, "periodSeconds": 1, "timeoutSeconds": 30});
    k.apply(&pod.to_string());
    k.wait("condition=Ready", &format!("pod/{name}"));
    k.jsonpath(&["pod", name], "{.status.podIP}")
}

fn exec(k: &Kubectl, pod: &str, script: &str) -> String {
    k.ok(&["exec", pod, "--", "sh", "-ec", &[PRELUDE, script].concat()])
}

/// Runs a Pod that is created immediately after the JSON objects in `before`.
fn run_pod(k: &Kubectl, before: &str, name: &str, script: &str) {
    k.apply(&format!("{before}{}", build_pod(name, script)));
    let selector = ["pods", &format!("--field-selector=metadata.name={name}")];
    let phase = k.watch_until(&selector, "{.status.phase}", |p| p == "Succeeded" || p == "Failed");
    assert_eq!(phase.as_deref(), Some("Succeeded"), "{}", text(&k.output(&["logs", name])));
}

#[host_test(Root, Program("nft"))]
fn ingress_follows_policies_and_labels() {
    let server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let other = Kubectl::new(&newest_kubectl(), &server, "other");
    let peers = [select_app("client"), json!({"namespaceSelector": {"matchLabels": {"a": "b"}}})];
    let ports = json!([{"port": "http"}, {"port": 90, "endPort": 91}]);
    k.apply(&build_policy("web", json!({"ingress": [{"from": peers, "ports": ports}]})));
    let web = start_listener(&k, "web");
    k.ok(&["expose", "pod/web", "--port=8000", "--target-port=80"]);
    let service = k.jsonpath(&["service", "web"], "{.spec.clusterIP}");
    let script =
        format!("open {web} 80; open {web} 91; blocked {web} 81; eventually open web 8000");
    run_pod(&k, "", "client", &script);
    exec(&k, "web", &format!("open {service} 8000"));

    start_listener(&other, "client");
    exec(&other, "client", &format!("blocked {web} 80 & blocked {service} 8000; wait $!"));
    k.ok(&["label", "namespace/other", "a=b"]);
    exec(&other, "client", &format!("open {web} 80"));
    k.ok(&["label", "--overwrite", "pod/web", "app=unselected"]);
    exec(&other, "client", &format!("open {web} 81"));
    k.ok(&["label", "--overwrite", "pod/web", "app=web"]);
    exec(&other, "client", &format!("eventually blocked {web} 81"));
    k.ok(&["delete", "networkpolicy/web"]);
    exec(&other, "client", &format!("open {web} 81"));
}

#[smoke_test(Root, Program("nft"))]
fn egress_is_filtered_from_the_first_packet() {
    let server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let web = start_listener(&k, "web");
    let dns = "$(awk '/^nameserver/ {print $2}' /etc/resolv.conf)";
    let deny = build_policy("denied", json!({"policyTypes": ["Egress"]}));
    run_pod(&k, &deny, "denied", &format!("blocked {web} 80 & blocked {dns} 53; wait $!"));

    let kube_dns = json!({"matchLabels": {"k8s-app": "kube-dns"}});
    let rules = json!({"egress": [
        {"to": [{"namespaceSelector": {}, "podSelector": kube_dns}]},
        {"to": [select_app("web")], "ports": [{"port": "http"}, {"protocol": "SCTP"}]},
        {"to": [{"ipBlock": {"cidr": format!("{web}/32")}}], "ports": [{"port": 90}]},
        {
            "to": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": [format!("{web}/32")]}}],
            "ports": [{"port": 91}, {"port": 443}],
        },
    ]});
    let script = format!(
        "blocked {web} 91; open {web} 80; open {web} 90; eventually open kubernetes.default 443"
    );
    run_pod(&k, &build_policy("limited", rules), "limited", &script);
}

#[host_test(Root, Program("nft"))]
fn pods_can_use_only_their_own_address_and_connections() {
    let server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    k.apply(&build_policy("web", json!({"ingress": [{"from": [select_app("client")]}]})));
    let client = start_listener(&k, "client");
    // Leave a tracked connection to the address that the next Pod will get.
    let web = Ipv4Addr::from_bits(client.parse::<Ipv4Addr>().unwrap().to_bits() + 1).to_string();
    exec(&k, "client", &format!("! nc -w 1 {web} 4999"));
    let is_tracked = || {
        let flows = fs::read_to_string("/proc/net/nf_conntrack").ok()?;
        let reply = format!("src={web} dst={client} sport=4999");
        Some(flows.lines().any(|flow| flow.contains("SYN_SENT") && flow.contains(&reply)))
    };
    assert_ne!(is_tracked(), Some(false));
    assert_eq!(start_listener(&k, "web"), web);
    assert_ne!(is_tracked(), Some(true), "the Pod inherited a connection");

    let hardware = exec(&k, "web", "cat /sys/class/net/eth0/address");
    let enable_ipv6 = |host| {
        format!(
            "ip addr add fe80::{host}/64 dev eth0 || true
            while ip addr | grep -q tentative; do :; done"
        )
    };
    exec(&k, "web", &enable_ipv6(1));
    let script = format!(
        "{}
        ping6 -c 1 -W 1 fe80::1%eth0 && exit 1
        ping -c 1 -W 60 {client}
        ip addr add {client}/32 dev eth0
        ping -c 1 -W 1 -I {client} {web} && exit 1
        ip route add {web} dev eth0
        arp -s {web} {hardware}
        ! ping -c 1 -W 1 {web}",
        enable_ipv6(2)
    );
    run_pod(&k, "", "stranger", &script);
    exec(&k, "client", &format!("ping -c 1 -W 60 {web}"));
    let received = exec(&k, "web", "awk '/^Icmp: [0-9]/ {print $2}' /proc/net/snmp");
    assert_eq!(received, "1\n", "only the client's ping may arrive");
}

#[host_test(Root, Program("nft"))]
fn rules_survive_a_restart_and_are_removed_with_the_last_pod() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    let mut server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    k.apply(&build_policy("web", json!({"ingress": [{"from": [select_app("client")]}]})));
    let web = start_listener(&k, "web");
    k.apply(&build_pod("stranger", &format!("ping -q -i 0.01 {web}")).to_string());
    k.wait("condition=Ready", "pod/stranger");
    server.kill();

    let mut server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    run_pod(&k, "", "client", &format!("open {web} 80"));
    assert_eq!(k.jsonpath(&["pod", "stranger"], "{.status.phase}"), "Running");
    assert_eq!(exec(&k, "web", "awk '/^Icmp: [0-9]/ {print $2}' /proc/net/snmp"), "0\n");
    // The tables are named after the last three bytes of the gateway's hardware address.
    let gateway = exec(&k, "web", "awk '/02:70:77/ {print $4; exit}' /proc/net/arp");
    let table = format!("piecework_{}_policy", gateway.trim()[9..].replace(':', ""));
    let count_tables = || {
        text(&Command::new("nft").args(["list", "tables"]).output().unwrap())
            .matches(&table)
            .count()
    };
    assert_eq!(count_tables(), 2);
    server.stop();
    assert_eq!(count_tables(), 0);
}

#[host_test(Root, Program("nft"))]
fn selected_pods_do_not_start_without_enforcement() {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    // An `nft` that rejects the scripts for one table.
    let start = |rejected: &str| {
        let nft = directory.path().join("nft");
        let script = format!(
            "#!/bin/sh\ninput=$(cat)\ncase $input in *{rejected}*chain*) exit 1;; esac\n\
             echo \"$input\" | PATH=${{PATH#*:}} nft \"$@\"\n"
        );
        fs::write(&nft, script).unwrap();
        fs::set_permissions(&nft, fs::Permissions::from_mode(0o755)).unwrap();
        let mut command = Command::new(binary_path());
        let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());
        command.arg("server").env("PATH", path);
        let server = Server::launch(command, &data, "127.0.0.1:0", &[]);
        (Kubectl::new(&newest_kubectl(), &server, "default"), server)
    };
    let expect_blocked_start = |k: &Kubectl, message: &str| {
        k.apply(&build_pod("web", "true").to_string());
        assert!(k.watch_until(&["events"], "{.message}", |line| line.contains(message)).is_some());
        assert_eq!(k.jsonpath(&["pod", "web"], "{.status.phase}"), "Pending");
        k.ok(&["delete", "pod/web"]);
    };
    let (k, mut server) = start("_policy");
    let list_pods = ["get", "pods", "-A", "--as=system:node:n", "--as-group=system:nodes"];
    assert!(k.fails(&list_pods).contains("forbidden"));
    k.apply(&build_policy("web", json!({})));
    k.ok(&list_pods);
    expect_blocked_start(&k, "failed to apply NetworkPolicies");
    server.stop();

    let (k, _server) = start("_probe");
    let is_annotated = |line: &str| line.contains(UNSUPPORTED);
    assert!(k.watch_until(&["nodes"], "{.metadata.annotations}", is_annotated).is_some());
    let output = k.run_with_stdin(&["create", "-f", "-"], &build_policy("new", json!({})));
    assert!(text(&output).contains("cannot enforce NetworkPolicies: its kernel"), "{output:?}");
    expect_blocked_start(&k, "NetworkPolicy default/web selects the Pod");
    run_pod(&k, "", "unselected", "true");
}
