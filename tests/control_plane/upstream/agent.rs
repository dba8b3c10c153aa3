//! `piecework agent` with real containers on a kubeadm control plane, which has Node and RBAC
//! authorization and NodeRestriction. Follows docs/guide/kubernetes.md.

use std::process::Command;

use libtest_mimic::Trial;
use piecework_fixture::{
    Kubectl, binary_path, eventually, job,
    network::{self, TestHost},
    repository, text,
};

use super::kubeadm::ControlPlane;

const READY: &str = r#".status.conditions[?(@.type=="Ready")]"#;

/// Returns the trial, which runs in its own network namespace.
pub fn trial() -> Trial {
    Trial::test(
        "control_plane::upstream::the agent completes an Indexed Job on a kubeadm control plane",
        || {
            // A network namespace belongs to a thread, and the harness reuses its threads.
            std::thread::spawn(run).join().map_err(|_| "see the panic above".into())
        },
    )
}

fn run() {
    network::enter_own_network();
    let directory = tempfile::Builder::new().prefix("piecework-kubeadm-").tempdir().unwrap();
    let cluster = ControlPlane::start(directory.path());
    let k = &cluster.kubectl;
    let flags = cluster.create_join_flags();
    let flags = flags.each_ref().map(String::as_str);
    let mut worker = TestHost::start(directory.path(), "worker", 1);
    worker.start_agent(&flags);

    k.apply(&job(
        "indexed",
        "  completionMode: Indexed\n  completions: 3\n  parallelism: 3\n  backoffLimit: 0\n",
        "Never",
        "echo $JOB_COMPLETION_INDEX",
    ));
    becomes_ready_only_with_the_role(k);
    k.wait("condition=Complete", "job/indexed");
    assert_eq!(k.jsonpath(&["job/indexed"], "{.status.completedIndexes}"), "0-2");
    assert_eq!(k.ok(&["logs", "--selector=batch.kubernetes.io/job-completion-index=2"]), "2\n");
    serves_exec_and_services(k);
    fails_exported_jobs_that_need_extensions(k);
    authorizes_callers(&cluster, &worker);

    let mut second = TestHost::bare(directory.path(), "second", 2);
    second.start_agent(&[&flags[..], &["--wait-for-pod-cidr"]].concat());
    wait_until_not_ready(k, "second", "spec.podCIDR");
    // The field is immutable, so this fails if the agent has chosen a range itself.
    k.ok(&["patch", "node/second", r#"--patch={"spec":{"podCIDR":"10.244.7.0/24"}}"#]);
    k.wait("condition=Ready", "node/second");
    second.stop_agent();

    k.ok(&["delete", "pods", "--all", "--grace-period=1", "--timeout=120s"]);
    worker.stop_agent();
    assert!(!worker.log().contains("Forbidden"), "{}", worker.log());
}

fn fails_exported_jobs_that_need_extensions(k: &Kubectl) {
    for (name, range, condition) in
        [("plain", "0-1", "Complete"), ("batched", "0-1 --batch 2", "Failed")]
    {
        let line =
            format!("run --dry-run --name {name} --image busybox --array {range} -- echo {{}}");
        let export = Command::new(binary_path()).args(line.split(' ')).output().unwrap();
        k.apply(str::from_utf8(&export.stdout).unwrap());
        k.wait(&format!("condition={condition}"), &format!("job/{name}"));
    }
    assert_eq!(k.jsonpath(&["job/batched"], "{.status.succeeded}"), "");
}

fn wait_until_not_ready(k: &Kubectl, node: &str, reason: &str) {
    let selector = format!("--field-selector=metadata.name={node}");
    let condition = k.watch_until(
        &["nodes", &selector],
        &format!("{{{READY}.status}} {{{READY}.message}}"),
        |condition| !condition.starts_with("False") || condition.contains(reason),
    );
    assert!(
        condition.as_ref().is_some_and(|condition| condition.starts_with("False")),
        "expected {reason:?}, got {condition:?}"
    );
}

fn becomes_ready_only_with_the_role(k: &Kubectl) {
    wait_until_not_ready(
        k,
        "worker",
        "list endpointslices; apply piecework's deploy/agent/rbac.yaml",
    );
    k.ok(&["create", "clusterrole", "piecework-agent", "--verb=list", "--resource=endpointslices"]);
    k.ok(&[
        "create",
        "clusterrolebinding",
        "piecework-agent",
        "--clusterrole=piecework-agent",
        "--group=system:nodes",
    ]);
    wait_until_not_ready(k, "worker", "list nodes");
    assert_eq!(k.jsonpath(&["pods"], "{.items[*].spec.nodeName}"), "");
    // Overwrites the partial role and its binding.
    k.ok(&["apply", "--filename", repository().join("deploy/agent/rbac.yaml").to_str().unwrap()]);
    k.wait("condition=Ready", "node/worker");
    k.wait("jsonpath={.spec.podCIDR}", "node/worker");
}

fn serves_exec_and_services(k: &Kubectl) {
    let server = "echo started; echo hello > /index.html; exec httpd -f -h /";
    k.ok(&[
        "run",
        "web",
        "--image=busybox",
        "--image-pull-policy=Never",
        "--port=80",
        "--expose",
        "--command",
        "--",
        "sh",
        "-c",
        server,
    ]);
    k.wait("condition=Ready", "pod/web");
    // The EndpointSlice reaches the agent some time after the Pod is ready.
    let client =
        "until timeout 5 wget -qO- http://web; do :; done; echo $KUBERNETES_SERVICE_HOST; exit 7";
    for websockets in ["true", "false"] {
        let mut exec = k.command(&["exec", "web", "--", "timeout", "120", "sh", "-c", client]);
        let output = exec.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", websockets).output().unwrap();
        assert!(
            output.status.code() == Some(7) && output.stdout == b"hello\n10.128.0.1\n",
            "{}",
            text(&output)
        );
    }
}

/// Calls the agent's port directly, with a client certificate from the cluster's CA.
fn authorizes_callers(cluster: &ControlPlane, worker: &TestHost) {
    const LOGS: &str = "/containerLogs/default/web/web";
    const STREAMS: [&str; 3] = [
        "/exec/default/web/web?command=id&output=1",
        "/attach/default/web/web?output=1",
        "/portForward/default/web",
    ];
    let k = &cluster.kubectl;
    let ann = cluster.create_user("ann");
    let get = |path: &str| {
        text(&ann.output(&[
            "get",
            "--raw",
            path,
            &format!("--server=https://{}:10250", worker.address),
        ]))
    };
    let assert_forbidden = |path: &str| {
        let response = get(path);
        assert!(
            response.contains("(Forbidden)") && response.contains("nodes/proxy"),
            "{path}: {response}"
        );
    };
    // Neither a new certificate in the agent nor kube-apiserver's RBAC cache can be watched.
    let retry_until = |expected: &str| {
        eventually(|| {
            let response = get(LOGS);
            response
                .contains(expected)
                .then_some(())
                .ok_or(format!("expected {expected:?}: {response}"))
        });
    };

    // Unlike kube-apiserver, this client verifies the agent's certificate.
    assert!(get(LOGS).contains("unknown authority"));
    let request = k.jsonpath(
        &["csr", "--field-selector=spec.signerName=kubernetes.io/kubelet-serving"],
        "{.items[0].metadata.name}",
    );
    k.ok(&["certificate", "approve", &request]);
    retry_until("(Forbidden)");
    [LOGS, "/healthz", "/unknown"].into_iter().chain(STREAMS).for_each(assert_forbidden);

    k.ok(&[
        "create",
        "clusterrole",
        "read-worker",
        "--verb=get",
        "--resource=nodes/proxy",
        "--resource-name=worker",
    ]);
    k.ok(&[
        "create",
        "clusterrolebinding",
        "read-worker",
        "--clusterrole=read-worker",
        "--user=ann",
    ]);
    retry_until("stdout: started");
    STREAMS.into_iter().for_each(assert_forbidden);
    k.ok(&["delete", "clusterrolebinding", "read-worker"]);
    retry_until("(Forbidden)");
}
