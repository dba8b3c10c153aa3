//! Deployments, ReplicaSets and ReplicationControllers on real containers, through kubectl.

use piecework_fixture::{Kubectl, Server, newest_kubectl};
use piecework_harness::{host_test, smoke_test};
use serde_json::{Value, json};

const WEB: &str = "deployment/web";

fn start() -> (Server, Kubectl) {
    let server = Server::start();
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    (server, kubectl)
}

fn build_workload(kind: &str) -> Value {
    let command = ["sh", "-c", "trap exit TERM; sleep 3600 & wait"];
    json!({
        "apiVersion": "apps/v1",
        "kind": kind,
        "metadata": {"name": "web", "annotations": {"kubernetes.io/change-cause": "install"}},
        "spec": {
            "replicas": 2,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {
                    "terminationGracePeriodSeconds": 1,
                    "containers": [{"name": "main", "image": "busybox", "command": command}],
                },
            },
        },
    })
}

fn wait_for_rollout(kubectl: &Kubectl) {
    kubectl.ok(&["rollout", "status", WEB, "--timeout=120s"]);
}

fn list_names(kubectl: &Kubectl, resource: &str) -> Vec<String> {
    kubectl.ok(&["get", resource, "-o", "name"]).lines().map(str::to_owned).collect()
}

#[host_test(Root)]
fn kubectl_pauses_scales_undoes_and_restarts_a_rollout() {
    let (_server, kubectl) = start();
    kubectl.apply(&build_workload("Deployment").to_string());
    wait_for_rollout(&kubectl);
    let first = list_names(&kubectl, "replicasets");

    kubectl.ok(&["rollout", "pause", WEB]);
    kubectl.ok(&["set", "env", WEB, "VERSION=2"]);
    kubectl.ok(&["annotate", WEB, "--overwrite", "kubernetes.io/change-cause=upgrade"]);
    kubectl.ok(&["scale", WEB, "--replicas=3"]);
    kubectl.wait("jsonpath={.status.availableReplicas}=3", WEB);
    assert_eq!(list_names(&kubectl, "replicasets"), first);

    for (command, first_size) in [("resume", "0"), ("undo", "3"), ("restart", "0")] {
        kubectl.ok(&["rollout", command, WEB]);
        wait_for_rollout(&kubectl);
        assert_eq!(kubectl.jsonpath(&[&first[0]], "{.status.replicas}"), first_size, "{command}");
    }
    let history = kubectl.ok(&["rollout", "history", WEB]);
    let words = history.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.ends_with("CHANGE-CAUSE 2 upgrade 3 install 4 install"), "{history}");
    kubectl.ok(&["delete", WEB, "--cascade=foreground"]);
    assert_eq!(list_names(&kubectl, "replicasets"), [""; 0]);
}

#[host_test(Root)]
fn rejected_pods_are_reported_and_retried() {
    let (_server, kubectl) = start();
    let mut web = build_workload("Deployment");
    web["spec"]["progressDeadlineSeconds"] = json!(1);
    web["spec"]["template"]["spec"]["serviceAccountName"] = json!("late");
    kubectl.apply(&web.to_string());
    kubectl.wait("condition=ReplicaFailure", WEB);
    let error = kubectl.fails(&["rollout", "status", WEB, "--timeout=120s"]);
    assert!(error.contains("exceeded its progress deadline"), "{error}");

    kubectl.ok(&["create", "serviceaccount", "late"]);
    kubectl.wait("condition=Available", WEB);
    assert_eq!(kubectl.jsonpath(&[WEB], "{.status.conditions[*].type}"), "Available Progressing");
}

#[host_test(Root)]
fn deployment_adopts_its_replica_set_or_avoids_the_name() {
    let (_server, kubectl) = start();
    let mut web = build_workload("Deployment");
    web["spec"]["strategy"] = json!({"type": "Recreate"});
    kubectl.apply(&web.to_string());
    wait_for_rollout(&kubectl);
    let objects = list_names(&kubectl, "replicasets,pods");
    kubectl.ok(&["delete", WEB, "--cascade=orphan"]);
    kubectl.apply(&web.to_string());
    wait_for_rollout(&kubectl);
    assert_eq!(list_names(&kubectl, "replicasets,pods"), objects);

    kubectl.ok(&["label", &objects[0], "app-"]);
    kubectl.wait("jsonpath={.status.collisionCount}=1", WEB);
    assert_eq!(kubectl.jsonpath(&[&objects[0]], "{.metadata.ownerReferences[*].name}"), "");
}

#[smoke_test(Root)]
fn replication_controller_restarts_containers_and_scales() {
    let (_server, kubectl) = start();
    let mut web = build_workload("ReplicationController");
    web["apiVersion"] = json!("v1");
    web["spec"]["selector"] = json!({"app": "web"});
    let pod = &mut web["spec"]["template"]["spec"];
    pod["volumes"] = json!([{"name": "state", "emptyDir": {}}]);
    pod["containers"][0]["volumeMounts"] = json!([{"name": "state", "mountPath": "/state"}]);
    pod["containers"][0]["command"][2] = json!("mkdir /state/started || exec sleep 3600");
    kubectl.apply(&web.to_string());
    kubectl.wait("jsonpath={.status.readyReplicas}=2", "rc/web");
    let pods = list_names(&kubectl, "pods");
    assert_eq!(pods.len(), 2);
    kubectl.wait("jsonpath={.status.containerStatuses[0].restartCount}=1", &pods[0]);

    kubectl.ok(&["label", &pods[0], "app-"]);
    kubectl.ok(&["scale", "rc/web", "--replicas=0"]);
    kubectl.wait("jsonpath={.status.replicas}=0", "rc/web");
    assert_eq!(kubectl.jsonpath(&[&pods[0]], "{.status.phase}"), "Running");
}

#[host_test(Root)]
fn drain_respects_a_budget_based_on_the_deployment_scale() {
    let (_server, kubectl) = start();
    kubectl.apply(&build_workload("Deployment").to_string());
    let budget = json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": "web"},
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "web"}}},
    });
    kubectl.apply(&budget.to_string());
    kubectl.wait("jsonpath={.status.disruptionsAllowed}=1", "pdb/web");
    assert_eq!(kubectl.jsonpath(&["pdb/web"], "{.status.expectedPods}"), "2");

    let nodes = list_names(&kubectl, "nodes");
    let pods = list_names(&kubectl, "pods");
    kubectl.ok(&["label", &pods[0], "drain=true"]);
    kubectl.ok(&["drain", &nodes[0], "--pod-selector=drain", "--timeout=120s"]);
    kubectl.wait("jsonpath={.status.currentHealthy}=1", "pdb/web");
    assert_eq!(kubectl.jsonpath(&["pdb/web"], "{.status.disruptionsAllowed}"), "0");
    kubectl.ok(&["uncordon", &nodes[0]]);
    kubectl.wait("jsonpath={.status.disruptionsAllowed}=1", "pdb/web");
}
