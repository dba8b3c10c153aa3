//! `queue`, `why` and `--gpus`.

use std::{fs, path::Path, process::Command};

use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, job, newest_kubectl, text, usage::poll_output,
};
use piecework_harness::{host_test, smoke_test};
use serde_json::{Value, json};

/// Writes a CDI spec with one GPU into `directory`, and returns the flag that selects it.
fn write_spec(directory: &Path) -> String {
    let edits = json!({"deviceNodes": [{"path": "/dev/gpu0", "hostPath": "/dev/zero"}]});
    let devices = json!([{"name": "0", "containerEdits": edits}]);
    let spec = json!({"cdiVersion": "0.6.0", "kind": "amd.com/gpu", "devices": devices});
    fs::write(directory.join("gpu.json"), spec.to_string()).unwrap();
    format!("--cdi-spec-dir={}", directory.display())
}

/// Builds a command from a line that is split at spaces.
fn build_command(data: &Path, line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(binary_path());
    command.env_remove("KUBECONFIG").args(words.next());
    if !line.contains("--kubeconfig") {
        command.arg("--data-dir").arg(data);
    }
    command.args(words);
    command
}

/// Checks the exit code and phrases of the output, ignoring column widths.
#[track_caller]
pub fn check(data: &Path, line: &str, code: i32, phrases: &[&str]) {
    let output = build_command(data, line).output().unwrap();
    let words = Vec::from_iter(text(&output).split_whitespace()).join(" ");
    assert_eq!(output.status.code(), Some(code), "{}", text(&output));
    for phrase in phrases {
        assert!(words.contains(phrase), "no {phrase:?} in:\n{}", text(&output));
    }
}

#[host_test(Root)]
fn queue_and_why_show_who_holds_the_gpu() {
    let [data, files] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let data = data.path();
    import_busybox(data);
    let server = Server::start_in(data, &[&write_spec(files.path())]);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    kubectl.ok(&["create", "namespace", "lab"]);
    kubectl.ok(&["annotate", "namespace", "lab", "piecework.dev/share-weight=3"]);
    let request = "        resources: {limits: {amd.com/gpu: 1}}\n";
    kubectl.apply(&(job("holder", "", "Never", "sleep 600") + request));
    kubectl.wait("jsonpath={.status.ready}=1", "job/holder");
    let gang = "  parallelism: 2\n  scheduling: {schedulingPolicy: {gang: {}}}\n";
    kubectl.apply(&(job("pair", gang, "Never", "true") + request));
    check(data, "submit --dry-run --image busybox --gpus 1", 0, &["amd.com/gpu"]);
    check(data, "submit -n lab --name next --image busybox --gpus 1 -- true", 0, &[]);
    check(data, "submit -n lab --name report --image busybox --after next -- true", 0, &[]);

    poll_output(&mut build_command(data, "queue -o json"), |output| {
        let view: Value = serde_json::from_str(output).unwrap();
        let reasons = [0, 1, 2].map(|index| view["waiting"][index]["reason"].clone());
        reasons == ["Gang", "Resource", "Dependency"] && output.contains("never")
    });
    let device = "amd.com/gpu 1/1 default/holder (1)";
    check(data, "queue", 0, &["default 1 100% amd.com/gpu", "dependency: next", device]);
    check(data, "queue -n lab --limit 1", 0, &["WAITING lab 3 0%", "and 1 more Job", device]);
    check(data, "queue -n typo", 2, &["not found"]);
    check(data, "why next -n lab", 0, &["held by default/holder", "lab holds nothing (weight 3)"]);
    check(data, "why pair", 0, &["Gang:", "never"]);

    kubectl.ok(&["create", "rolebinding", "ann", "--clusterrole=edit", "--user=ann"]);
    let kubeconfig = files.path().join("kubeconfig");
    let credentials = build_command(data, "kubeconfig --user ann").output().unwrap();
    fs::write(&kubeconfig, credentials.stdout).unwrap();
    let line = format!("queue --kubeconfig {}", kubeconfig.display());
    check(data, &line, 0, &["Only namespace default", "may not list nodes", "1/? default/holder"]);

    // The queue's own resource shows other namespaces, but quotes nothing from their objects.
    let rule = json!({"apiGroups": ["piecework.dev"], "resources": ["queue"], "verbs": ["list"]});
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRole",
        "metadata": {"name": "queue"},
        "rules": [rule],
    });
    kubectl.apply(&role.to_string());
    kubectl.ok(&["create", "clusterrolebinding", "queue", "--clusterrole=queue", "--user=ann"]);
    check(data, "submit -o json --name own --image busybox --after holder", 0, &["Waiting"]);
    poll_output(&mut build_command(data, &line), |output| output.contains("dependency: holder"));
    check(data, &line, 0, &["lab 3 0%", "lab next", "another Job", device]);
    check(data, &format!("{line} -n typo"), 2, &["not found"]);
    let why = format!("why pair --kubeconfig {}", kubeconfig.display());
    check(data, &why, 0, &["held by default/holder"]);
    let path = "/apis/piecework.dev/v1/queue?labelSelector=a%3Db";
    let view = kubectl.ok(&["get", "--as=ann", "--raw", path]);
    assert!(view.contains("report") && !view.contains("dependency: next"), "{view}");
    server.delete_workloads();
}

#[smoke_test(Root)]
fn run_and_rerun_use_the_local_gpu() {
    let [data, specs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let data = data.path();
    import_busybox(data);
    let run = format!("run --image busybox --cdi-spec-dir={}", specs.path().display());
    check(data, &format!("{run} --gpus 1"), 2, &["this machine has no GPUs"]);
    check(data, &format!("{run} --gpus 1 --dry-run"), 0, &["assuming nvidia.com/gpu"]);

    let flag = write_spec(specs.path());
    check(data, &format!("{run} --gpus 2"), 2, &["2 amd.com/gpu, but this machine has 1"]);
    // The items run sequentially.
    check(data, &format!("{run} --gpus 1 --name j --array 0-2 -j 3 -- ls /dev/gpu0"), 0, &[]);
    check(data, &format!("rerun j {flag} --gpus 0"), 1, &["No such file"]);
}
