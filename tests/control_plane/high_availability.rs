//! Tests servers on etcd (TLS, connection errors, replacement), store backup and migration, and
//! standalone controllers.

mod several_servers;

use std::{
    fs,
    process::{Command, Stdio},
};

use piecework_fixture::{
    Kubectl, Server, binary_path, etcd::Etcd, etcd_certificates::write_certificates, eventually,
    import_busybox, job, newest_kubectl, repository, text,
};
use piecework_harness::{host_test, smoke_test};

fn store_flag(etcd: &Etcd) -> String {
    format!("--store=etcd={}", etcd.urls().join(","))
}

#[host_test]
fn unreachable_etcd_gives_one_line_error() {
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(binary_path())
        .args([
            "server",
            "--no-agent",
            "--listen=127.0.0.1:0",
            "--store=etcd=http://127.0.0.1:1",
            "--data-dir",
        ])
        .arg(directory.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(message.trim_end().lines().count(), 1, "{message}");
    assert!(message.contains("http://127.0.0.1:1") && message.contains("refused"), "{message}");
}

#[host_test(Program("etcd"))]
fn etcd_with_client_certificates() {
    let directory = tempfile::tempdir().unwrap();
    let (tls, [ca, certificate, key]) =
        write_certificates(directory.path(), &["localhost", "127.0.0.1"]);
    let etcd = Etcd::start(1, Some(&tls));
    let server = Server::start_in(
        &directory.path().join("data"),
        &["--no-agent", &store_flag(&etcd), &ca, &certificate, &key],
    );
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    kubectl.ok(&["create", "configmap", "c", "--from-literal=a=b"]);
    assert_eq!(kubectl.jsonpath(&["configmap", "c"], "{.data.a}"), "b");
    let output = Command::new(binary_path())
        .args([
            "server",
            "--no-agent",
            "--listen=127.0.0.1:0",
            &store_flag(&etcd),
            &ca,
            "--data-dir",
        ])
        .arg(directory.path().join("other"))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(
        !output.status.success(),
        "a server without a client certificate was accepted: {}",
        text(&output)
    );
}

#[host_test(Program("etcd"))]
fn only_one_server_runs_without_a_shared_history() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let etcd = Etcd::start(1, None);
    let store = store_flag(&etcd);
    let start =
        |name: &str| Server::start_in(&directory.path().join(name), &["--no-agent", &store]);
    let mut first = start("first");
    let kubectl = Kubectl::new(&newest_kubectl(), &first, "default");
    kubectl.apply(&job("recorded", "  suspend: true\n", "Never", "true"));
    let summary =
        run_piecework(&["store", "backup", &path("backup"), &store, "--data-dir", &path("first")]);
    assert!(summary.contains("1 Job"), "{summary}");
    first.kill();
    let refusal = expect_refusal(&etcd, &path("second"));

    let mut restarted = start("first");
    let id = fs::read_to_string(path("first/instance")).unwrap();
    assert!(refusal.contains(&id), "{refusal}");
    fs::write(path("second/instance"), id + "\n").unwrap();
    let _replacement = start("second");
    eventually(|| match restarted.log() {
        log if log.contains("another server has replaced this one") => Ok(()),
        log => Err(log),
    });
    restarted.kill();
}

/// Returns the error of a server whose data directory lacks the cluster's history.
fn expect_refusal(etcd: &Etcd, data_dir: &str) -> String {
    let output = Command::new("timeout")
        .args(["60", binary_path(), "server", "--no-agent", "--listen=127.0.0.1:0"])
        .args([&store_flag(etcd), "--data-dir", data_dir])
        .output()
        .unwrap();
    let message = text(&output);
    assert_eq!(output.status.code(), Some(1), "{message}");
    assert!(message.contains("--history-database and --content-store"), "{message}");
    message
}

fn run_piecework(arguments: &[&str]) -> String {
    let output = Command::new(binary_path()).args(arguments).stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "piecework {arguments:?}: {}", text(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Backs up a running server, restores it, then copies the store to etcd and back. Resource
/// versions keep increasing and credentials stay valid.
#[smoke_test(Program("etcd"))]
fn backup_restore_and_copy_preserve_state() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let mut server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    let get_resource_version = |kubectl: &Kubectl, name: &str| {
        kubectl
            .jsonpath(&["configmap", name], "{.metadata.resourceVersion}")
            .parse::<u64>()
            .unwrap()
    };
    kubectl.ok(&["create", "configmap", "kept", "--from-literal=a=b"]);
    run_piecework(&["store", "backup", &path("backup"), "--data-dir", &path("data")]);
    kubectl.ok(&["create", "configmap", "later"]);
    let newest = get_resource_version(&kubectl, "later");
    let token = kubectl.ok(&["create", "token", "default"]);
    server.stop();

    run_piecework(&["store", "restore", &path("backup"), "--data-dir", &path("restored")]);
    let mut server = Server::start_in(&directory.path().join("restored"), &["--no-agent"]);
    let restored = Kubectl::new(&newest_kubectl(), &server, "default");
    assert!(restored.fails(&["get", "configmap", "later"]).contains("NotFound"));
    restored.ok(&["create", "configmap", "after"]);
    assert!(get_resource_version(&restored, "after") > newest);
    let newest = get_resource_version(&restored, "after");
    server.stop();
    // A second restore must not reuse revisions that agents saw after the first.
    let message =
        run_piecework(&["store", "restore", &path("backup"), "--data-dir", &path("again")]);
    assert!(
        message
            .split([' ', ';'])
            .filter_map(|word| word.parse::<u64>().ok())
            .any(|revision| revision > newest),
        "{message}"
    );

    let etcd = Etcd::start(1, None);
    let target = format!("etcd={}", etcd.urls()[0]);
    let message = run_piecework(&[
        "store",
        "copy",
        "--from",
        &format!("embedded:{}", path("restored")),
        "--to",
        &target,
    ]);
    assert!(message.contains("copied and verified"), "{message}");
    // The history has stayed in the old directory, whose ID lets a new one do without it.
    expect_refusal(&etcd, &path("fresh"));
    fs::copy(path("restored/instance"), path("fresh/instance")).unwrap();
    let mut server =
        Server::start_in(&directory.path().join("fresh"), &["--no-agent", &store_flag(&etcd)]);
    let moved = Kubectl::new(&newest_kubectl(), &server, "default");
    assert_eq!(moved.jsonpath(&["configmap", "kept"], "{.data.a}"), "b");
    assert!(get_resource_version(&moved, "kept") > newest);
    // The token's signing key was carried through the backup and the copy.
    let status = Command::new("curl")
        .args([
            "--silent",
            "--insecure",
            "--write-out",
            "%{http_code}",
            "--output",
            "/dev/null",
            "--header",
        ])
        .args([&format!("Authorization: Bearer {}", token.trim()), &format!("{}/api", server.url)])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8(status.stdout).unwrap(), "200");
    moved.ok(&["create", "configmap", "last"]);
    let newest = get_resource_version(&moved, "last");
    server.stop();
    // After a move to etcd, the stale embedded store is rejected.
    Server::start_in(&directory.path().join("restored"), &["--no-agent", &store_flag(&etcd)])
        .stop();
    for command in [&["store", "backup", &path("old")][..], &["server", "--no-agent"]] {
        let rejection = Command::new(binary_path())
            .args(command)
            .args(["--data-dir", &path("restored")])
            .output()
            .unwrap();
        assert!(
            !rejection.status.success() && text(&rejection).contains("has switched to etcd"),
            "{}",
            text(&rejection)
        );
    }
    run_piecework(&[
        "store",
        "copy",
        "--from",
        &target,
        "--to",
        &format!("embedded:{}", path("back")),
    ]);
    let server = Server::start_in(&directory.path().join("back"), &["--no-agent"]);
    let back = Kubectl::new(&newest_kubectl(), &server, "default");
    assert!(get_resource_version(&back, "last") > newest);
    let rejection = Command::new(binary_path())
        .args(["store", "copy", "--from", &format!("embedded:{}", path("data")), "--to", &target])
        .output()
        .unwrap();
    let message = String::from_utf8(rejection.stderr).unwrap();
    assert!(
        !rejection.status.success()
            && message.contains("not empty")
            && message.trim_end().lines().count() == 1,
        "{message}"
    );
}

/// Runs `piecework controllers` against a server without controllers, with only the permissions
/// granted by deploy/kubernetes.
#[host_test(Root)]
fn standalone_controllers_need_only_their_rbac_role() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    // There is no scheduler either, so Pods set `nodeName`.
    let server = Server::start_in(&data, &["--no-controllers", "--node-name=here"]);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    let rbac = repository().join("deploy/kubernetes/rbac.yaml");
    kubectl.ok(&["apply", "-f", rbac.to_str().unwrap()]);
    let manifests =
        kubectl.ok(&["kustomize", repository().join("deploy/kubernetes").to_str().unwrap()]);
    assert!(manifests.contains("kind: Deployment"), "{manifests}");
    let token = kubectl.ok(&["create", "token", "piecework-controllers", "-n", "piecework-system"]);
    let ca = kubectl.ok(&[
        "config",
        "view",
        "--raw",
        "-o",
        "jsonpath={.clusters[0].cluster.certificate-authority-data}",
    ]);
    let kubeconfig = directory.path().join("controllers");
    fs::write(
        &kubeconfig,
        format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: c\nclusters:\n- name: c\n  \
             cluster: {{server: \"{}\", certificate-authority-data: {ca}}}\nusers:\n- name: u\n  \
             user: {{token: {}}}\ncontexts:\n- name: c\n  context: {{cluster: c, user: u}}\n",
            server.url,
            token.trim()
        ),
    )
    .unwrap();
    let log = directory.path().join("controllers.log");
    let start = |flags: &[&str]| {
        let stderr = fs::OpenOptions::new().create(true).append(true).open(&log).unwrap();
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", binary_path(), "controllers", "--kubeconfig"])
            .arg(&kubeconfig)
            .args(flags);
        command.stdin(Stdio::null()).stderr(stderr).spawn().unwrap()
    };
    let on_node = |name: &str, spec: &str| {
        job(name, &format!("  completions: 3\n{spec}"), "Never", "exit 0")
            .replace("      containers:", "      nodeName: here\n      containers:")
    };
    kubectl.apply(&on_node("mine", "  managedBy: piecework.dev/job-controller\n"));
    kubectl.apply(&on_node("theirs", ""));
    let mut controllers = start(&[]);
    kubectl.wait("condition=complete", "job/mine");
    assert_eq!(kubectl.jsonpath(&["job", "mine"], "{.status.succeeded}"), "3");
    assert_eq!(kubectl.jsonpath(&["job", "theirs"], "{.status}"), "{}");
    controllers.kill().unwrap();
    controllers.wait().unwrap();
    assert!(
        !fs::read_to_string(&log).unwrap().contains("forbidden"),
        "{}",
        fs::read_to_string(&log).unwrap()
    );

    let subject = "--serviceaccount=piecework-system:piecework-controllers";
    kubectl.ok(&[
        "create",
        "clusterrolebinding",
        "all-jobs",
        "--clusterrole=piecework-controllers-all-jobs",
        subject,
    ]);
    let mut controllers = start(&["--all-jobs", "--leader-elect=false"]);
    kubectl.wait("condition=complete", "job/theirs");
    kubectl.apply(
        "apiVersion: batch/v1\nkind: CronJob\nmetadata: {name: tick}\nspec:\n  \
         schedule: \"@every 1s\"\n  jobTemplate:\n    spec:\n      \
         ttlSecondsAfterFinished: 0\n      template:\n        spec:\n          \
         nodeName: here\n          restartPolicy: Never\n          \
         containers: [{name: c, image: busybox, command: [\"true\"]}]\n",
    );
    kubectl.wait("jsonpath={.status.lastSuccessfulTime}", "cronjob/tick");
    kubectl.ok(&["delete", "cronjob", "tick"]);
    controllers.kill().unwrap();
    controllers.wait().unwrap();
    assert!(
        !fs::read_to_string(&log).unwrap().contains("forbidden"),
        "{}",
        fs::read_to_string(&log).unwrap()
    );
}
