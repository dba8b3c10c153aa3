//! StatefulSets on real containers, through kubectl and `piecework run`.

use std::{
    fs,
    process::{Command, Stdio},
};

use piecework_fixture::{
    Kubectl, Server, binary_path, import_image, job, newest_kubectl, repository, text,
};
use piecework_harness::{host_test, smoke_test};

/// Each Pod appends its hostname and version to a file on its claim, and serves that file.
const WEB: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: peers}
spec: {clusterIP: None, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web, annotations: {kubernetes.io/change-cause: install}}
spec:
  replicas: 2
  serviceName: peers
  selector: {matchLabels: {app: web}}
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: main
        image: busybox
        command:
        - sh
        - -c
        - trap exit TERM; echo $HOSTNAME ${VERSION:-v1} >>/data/starts; httpd -fh /data & wait
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1, timeoutSeconds: 30}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"#;

fn wait_for_rollout(kubectl: &Kubectl) {
    kubectl.ok(&["rollout", "status", "statefulset/web", "--timeout=120s"]);
}

#[smoke_test(Root)]
fn pods_keep_their_names_and_data_through_update_and_undo() {
    let server = Server::start();
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    kubectl.apply(WEB);
    wait_for_rollout(&kubectl);
    kubectl.ok(&["set", "env", "statefulset/web", "VERSION=v2"]);
    wait_for_rollout(&kubectl);
    kubectl.ok(&["rollout", "undo", "statefulset/web"]);
    wait_for_rollout(&kubectl);

    let history = kubectl.ok(&["rollout", "history", "statefulset/web"]);
    let words: Vec<&str> = history.split_whitespace().collect();
    assert!(words.ends_with(&["CHANGE-CAUSE", "2", "install", "3", "install"]), "{history}");
    let second = kubectl.ok(&["rollout", "history", "statefulset/web", "--revision=2"]);
    assert!(second.contains("VERSION"), "{second}");

    // DNS records follow readiness asynchronously.
    let script = "until wget -qO- web-1.peers/starts 2>/dev/null; do :; done";
    kubectl.apply(&job("read", "", "Never", script));
    kubectl.wait("condition=Complete", "job/read");
    assert_eq!(kubectl.ok(&["logs", "job/read"]), "web-1 v1\nweb-1 v2\nweb-1 v1\n");
}

#[host_test(Root)]
fn orphans_are_adopted_and_claims_follow_the_retention_policy() {
    let server = Server::start();
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    let list_uids = || kubectl.jsonpath(&["pods,controllerrevisions"], "{.items[*].metadata.uid}");
    kubectl.apply(WEB);
    wait_for_rollout(&kubectl);
    let uids = list_uids();
    kubectl.ok(&["delete", "statefulset/web", "--cascade=orphan"]);
    kubectl.apply(WEB);
    wait_for_rollout(&kubectl);
    assert_eq!(list_uids(), uids);

    kubectl.ok(&["scale", "statefulset/web", "--replicas=1"]);
    // Old versions of kubectl fail if the claim is already gone, so the list below is the check.
    kubectl.output(&["wait", "--for=delete", "pvc/data-web-1", "--timeout=120s"]);
    kubectl.ok(&["delete", "statefulset/web", "--cascade=foreground"]);
    let remaining = kubectl.ok(&["get", "pods,controllerrevisions,pvc", "--output=name"]);
    assert_eq!(remaining, "persistentvolumeclaim/data-web-0\n");
}

#[host_test(Root)]
fn one_run_migrates_a_postgresql_database() {
    let data = tempfile::tempdir().unwrap();
    import_image(data.path(), "postgres-image");
    let output = Command::new(binary_path())
        .arg("run")
        .arg(repository().join("examples/database-migration/migration.yaml"))
        .arg("--data-dir")
        .arg(data.path())
        .env_remove("KUBECONFIG")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output));
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("2 | Grace | grace@example.com"), "{}", text(&output));
    // Its StatefulSet has `whenDeleted: Delete`.
    assert!(!data.path().join("claims").exists(), "{}", text(&output));
    let mounts = fs::read_to_string("/proc/mounts").unwrap();
    assert!(!mounts.contains(data.path().to_str().unwrap()), "{mounts}");
}
