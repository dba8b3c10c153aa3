//! Installs charts with real Helm.

use std::{path::Path, process::Command};

use piecework_fixture::{Kubectl, Server, has_kubernetes, newest_kubectl, repository, text};
use piecework_harness::host_test;

/// Runs Helm in `directory`, asserts success and returns its output.
#[track_caller]
fn run_helm(server: &Server, directory: &Path, arguments: &str) -> String {
    let output = Command::new(repository().join("target/kubernetes/bin/helm"))
        .env_clear()
        .env("HOME", server.data.with_file_name("home"))
        .env("KUBECONFIG", server.kubeconfig())
        .current_dir(directory)
        .args(arguments.split(' '))
        .output()
        .unwrap();
    assert!(output.status.success(), "helm {arguments}: {}", text(&output));
    text(&output)
}

#[host_test(Root, Tool("Helm (scripts/kubernetes)", has_kubernetes))]
fn installs_tests_upgrades_and_uninstalls_a_work_queue() {
    let server = Server::start();
    server.import("redis-image");
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let chart = repository().join("examples/helm-work-queue");
    let helm = |arguments: &str| run_helm(&server, &chart, &format!("{arguments} --timeout=100s"));
    let assert_processed = |job: &str, items: &str| {
        k.wait("condition=Complete", job);
        let report = helm("test demo --logs");
        assert!(report.contains(&format!("Processed: {items}\n")), "{report}");
    };

    helm("install demo . --wait=legacy");
    assert_processed("job/demo-work-1", "apple banana cherry date");

    helm("upgrade demo . --wait=legacy --set items={fig,grape} --set redis.maxMemory=64mb");
    assert_processed("job/demo-work-2", "fig grape");
    let memory = k.ok(&["exec", "deployment/demo-redis", "--", "redis-cli", "INFO", "memory"]);
    assert!(memory.contains("maxmemory_human:64.00M"), "{memory}");
    assert_eq!(k.ok(&["get", "jobs", "--output=name"]), "job.batch/demo-work-2\n");

    helm("uninstall demo --wait --cascade=foreground");
    let remaining = k.ok(&["get", "deployments,replicasets,jobs,secrets,services", "-o=name"]);
    assert_eq!(remaining, "service/kubernetes\n");
    assert_eq!(k.ok(&["get", "pods", "--selector=app=demo-redis", "--output=name"]), "");
}

/// The server has no node, because the chart's image is not available offline.
#[host_test(Tool("Helm (scripts/kubernetes)", has_kubernetes))]
fn installs_the_chart_of_helm_create() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let helm = |arguments: &str| run_helm(&server, directory.path(), arguments);

    helm("create web");
    helm("install web ./web");
    k.wait("jsonpath={.status.replicas}=1", "deployment/web");

    let report = helm("upgrade web ./web --set ingress.enabled=true,autoscaling.enabled=true");
    for kind in ["Ingress", "HorizontalPodAutoscaler"] {
        assert!(report.contains(&format!("{kind} is stored, but nothing acts on it")), "{report}");
    }
    helm("uninstall web");
    assert_eq!(k.ok(&["get", "deployments,ingresses,hpa", "--output=name"]), "");
}
