//! The imperative commands of kubectl and piecework on long-running workloads.

use std::process::Command;

use piecework_fixture::{Kubectl, Server, binary_path, newest_kubectl, text};
use piecework_harness::host_test;

const SCRIPT: &str = "trap exit TERM; echo serving; httpd -f & wait";

#[host_test(Root)]
fn commands_accept_workloads() {
    let server = Server::start();
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    let piecework = |arguments: &[&str]| {
        let mut command = Command::new(binary_path());
        let output =
            command.env("KUBECONFIG", server.kubeconfig()).args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
        String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
    };
    kubectl.ok(&["create", "deployment", "web", "--image=busybox", "--", "sh", "-c", SCRIPT]);
    kubectl.apply(&format!(
        "apiVersion: v1
kind: ReplicationController
metadata: {{name: queue}}
spec:
  template:
    metadata: {{labels: {{app: queue}}}}
    spec: {{containers: [{{name: main, image: busybox, command: [sh, -c, '{SCRIPT}']}}]}}"
    ));

    for workload in ["deployment/web", "rc/queue"] {
        kubectl.wait("jsonpath={.status.readyReplicas}=1", workload);
        kubectl.ok(&["expose", workload, "--port=80"]);
        assert_eq!(kubectl.ok(&["exec", workload, "--", "echo", "hello"]).trim(), "hello");
        let logs = ["logs", workload, "--follow", "--limit-bytes=7"];
        assert_eq!(kubectl.ok(&logs), "serving");
        assert_eq!(piecework(&logs), "serving");
        assert!(kubectl.ok(&["describe", workload]).contains("1 desired"));
        let description = piecework(&["describe", workload]);
        assert!(description.contains("Replicas: 1 desired | 1 total | 1 ready"), "{description}");
    }
    let all = piecework(&["get", "all"]);
    for row in ["deployment.apps/web 1/1 1 1", "replicationcontroller/queue 1 1 1", "service/web"] {
        assert!(all.contains(row), "{all}");
    }
}
