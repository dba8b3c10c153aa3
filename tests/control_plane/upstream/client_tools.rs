//! Helm and kubectl, in the versions that `scripts/kubernetes` installs, against our API server.

use std::{
    fs,
    process::{Command, Output},
};

use libtest_mimic::Trial;
use piecework_fixture::{Kubectl, Server, kubernetes::program, repository, text};

/// Returns the client tool trials, each with its own server.
pub fn trials() -> [Trial; 4] {
    let trial = |name: &str, check: fn(&Server, &Kubectl)| {
        let run = move || {
            let directory = tempfile::tempdir()?;
            let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
            check(&server, &Kubectl::new(&program("kubectl"), &server, "default"));
            Ok(())
        };
        Trial::test(format!("control_plane::upstream::client_tools::{name}"), run)
    };
    [
        trial("kubectl dumps the cluster", dump_cluster),
        trial("Helm installs a chart that requires Kubernetes 1.34", install_versioned_chart),
        trial("Helm uninstalls a failed release", uninstall_failed_release),
        trial("Helm rolls back a failed upgrade", roll_back_failed_upgrade),
    ]
}

/// This kubectl requests the lists as protobuf.
fn dump_cluster(server: &Server, kubectl: &Kubectl) {
    let dump = server.data.with_file_name("dump");
    kubectl.ok(&[
        "cluster-info",
        "dump",
        "--all-namespaces",
        "--output-directory",
        dump.to_str().unwrap(),
    ]);
    for (file, expected) in [
        ("deployments", "DeploymentList"),
        ("daemonsets", "DaemonSetList"),
        ("services", "\"kubernetes\""),
    ] {
        let list = fs::read_to_string(dump.join(format!("default/{file}.json"))).unwrap();
        assert!(list.contains(expected), "{list}");
    }
}

fn install_versioned_chart(server: &Server, kubectl: &Kubectl) {
    assert_success(&run_helm(server, &["install", "demo", "."]));
    assert_eq!(kubectl.jsonpath(&["job/demo"], "{.metadata.annotations.kubernetes-minor}"), "37");
}

fn uninstall_failed_release(server: &Server, kubectl: &Kubectl) {
    // Helm often runs with permissions for one namespace only.
    kubectl.ok(&["create", "rolebinding", "deployer", "--clusterrole=edit", "--user=deployer"]);
    let user = "--kube-as-user=deployer";
    for mode in ["--server-side=true", "--server-side=false"] {
        assert_daemon_set_rejected(&run_helm(
            server,
            &["install", "demo", ".", "--set=web=true", mode, user],
        ));
        assert_eq!(kubectl.jsonpath(&["secrets"], "{.items[*].metadata.labels.status}"), "failed");
        assert_success(&run_helm(server, &["uninstall", "demo", "--wait=legacy", user]));
        assert_eq!(kubectl.ok(&["get", "jobs,secrets", "--output=name"]), "");
    }
}

fn roll_back_failed_upgrade(server: &Server, kubectl: &Kubectl) {
    assert_success(&run_helm(server, &["install", "demo", "."]));
    assert_daemon_set_rejected(&run_helm(server, &["upgrade", "demo", ".", "--set=web=true"]));
    assert_success(&run_helm(server, &["rollback", "demo", "1"]));
    assert_eq!(
        kubectl.jsonpath(&["secret/sh.helm.release.v1.demo.v3"], "{.metadata.labels.status}"),
        "deployed"
    );
}

/// Runs Helm in the directory of the test chart.
fn run_helm(server: &Server, arguments: &[&str]) -> Output {
    let mut helm = Command::new(program("helm"));
    helm.env_clear()
        .env("HOME", server.data.with_file_name("home"))
        .env("KUBECONFIG", server.kubeconfig());
    helm.current_dir(repository().join("tests/cases/helm-chart")).args(arguments).output().unwrap()
}

#[track_caller]
fn assert_success(output: &Output) {
    assert!(output.status.success(), "{}", text(output));
}

#[track_caller]
fn assert_daemon_set_rejected(output: &Output) {
    let message = "DaemonSets are out of scope for piecework";
    assert!(!output.status.success() && text(output).contains(message), "{}", text(output));
}
