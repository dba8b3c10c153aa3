//! Jobs that complete on Kubernetes and must complete here. The manifests are in
//! `tests/cases/compat`; their containers check their own environment.

use std::{fs, net::UdpSocket, process::Command, time::Duration};

use nix::sched::{CloneFlags, unshare};
use piecework_fixture::{
    Kubectl, Server, busybox_layout, import_busybox, newest_kubectl, repository, text,
};

use super::Check;

/// The name and function of each compatibility check.
pub const CHECKS: &[(&str, Check)] = &[
    ("compat fields without effect", fields_without_effect),
    ("compat env files", env_files),
    ("compat nested mounts", |k| run_case(k, "nested-mounts")),
    ("compat privileged cgroups", |k| run_case(k, "privileged-cgroups")),
    ("compat restart all", |k| run_case(k, "restart-all")),
    ("compat new image", new_image),
    ("compat host network", |_| run_on_isolated_host(host_network)),
];

fn read_case(name: &str) -> String {
    fs::read_to_string(repository().join(format!("tests/cases/compat/{name}.yaml"))).unwrap()
}

fn run_case(k: &Kubectl, name: &str) {
    k.apply(&read_case(name));
    k.wait("condition=complete", &format!("job/{name}"));
}

fn fields_without_effect(k: &Kubectl) {
    let output = k.run_with_stdin(&["create", "-f", "-"], &read_case("inert-fields"));
    let messages = text(&output);
    assert!(output.status.success(), "{messages}");
    for field in [
        "appArmorProfile",
        "seLinuxOptions",
        "NET_BIND",
        "loadBalancerSourceRanges",
        "externalName",
    ] {
        assert!(
            messages.lines().any(|line| line.contains("Warning: ") && line.contains(field)),
            "{field}: {messages}"
        );
    }
    k.wait("condition=complete", "job/inert-fields");
}

fn env_files(k: &Kubectl) {
    let invalid = read_case("env-file")
        .replace("emptyDir: {}", "hostPath: {path: /etc}")
        .replace("path: absent", "path: ../up");
    let errors = text(&k.run_with_stdin(&["create", "-f", "-"], &invalid));
    assert!(
        errors.contains("must name an emptyDir volume") && errors.contains("must not contain '..'"),
        "{errors}"
    );
    run_case(k, "env-file");
}

fn new_image(k: &Kubectl) {
    k.apply(&read_case("new-image"));
    k.wait("jsonpath={.status.ready}=1", "job/new-image");
    k.ok(&["set", "image", "pods", "--all", "main=docker.io/library/busybox"]);
    k.wait("condition=complete", "job/new-image");
}

fn run_shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", text(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a check against a server in a new network namespace that has Docker's firewall settings.
fn run_on_isolated_host(check: Check) {
    // Building the image may need the network.
    busybox_layout();
    let host = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        run_shell(
            "ip link set lo up; ip link add eth0 type veth peer name eth1; ip addr add 192.0.2.2/24 dev eth0
             ip link set eth0 up; ip link set eth1 up; ip route add default via 192.0.2.1
             iptables -P FORWARD DROP; iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER",
        );
        let rules = run_shell("iptables -S");
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        import_busybox(&data);
        let mut server = Server::start_in(&data, &["--node-name", "not-the-host-name"]);
        check(&Kubectl::new(&newest_kubectl(), &server, "compat"));
        server.stop();
        assert_eq!(run_shell("iptables -S"), rules);
    });
    host.join().unwrap();
}

fn host_network(k: &Kubectl) {
    k.apply(&read_case("host-network"));
    k.wait("condition=complete", "job/from-pod");
    k.wait("condition=complete", "job/from-host");
    assert_eq!(k.ok(&["exec", "on-host", "--", "hostname"]), run_shell("uname -n"));

    // One UDP flow follows its Service from endpoint to endpoint.
    let client = UdpSocket::bind("192.0.2.2:0").unwrap();
    let service = format!("{}:53", k.jsonpath(&["service", "udp"], "{.spec.clusterIP}"));
    for endpoint in [(); 2].map(|()| UdpSocket::bind("192.0.2.2:0").unwrap()) {
        let port = endpoint.local_addr().unwrap().port();
        k.apply(&format!(
            "apiVersion: v1\nkind: Endpoints\nmetadata: {{name: udp}}\n\
             subsets: [{{addresses: [{{ip: 192.0.2.2}}], ports: [{{port: {port}, protocol: \
             UDP}}]}}]\n"
        ));
        endpoint.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let arrived = (0..600).any(|_| {
            // Rejected until the Service has an endpoint.
            let _ = client.send_to(b"x", &service);
            endpoint.recv(&mut [0]).is_ok()
        });
        assert!(arrived, "no datagram reached port {port}");
    }
}
