//! Discovery and allocation of CDI devices.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, newest_kubectl, objects::get_object, repository,
    text,
};
use piecework_harness::host_test;
use serde_json::{Value, json};

const NVIDIA: &str = "nvidia.com/gpu";
const AMD: &str = "amd.com/gpu";
const IDLE: &str = "exec sleep 3600";

fn vendor_specs() -> PathBuf {
    repository().join("tests/batch/sharing/specs")
}

fn start_server(data: &Path, specs: &Path) -> (Server, Kubectl) {
    let server = Server::start_in(data, &["--cdi-spec-dir", specs.to_str().unwrap()]);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    (server, kubectl)
}

fn build_container(name: &str, limits: Value, script: &str) -> Value {
    json!({
        "name": name,
        "image": "busybox",
        "imagePullPolicy": "Never",
        "command": ["sh", "-ec", script],
        "resources": {"limits": limits},
    })
}

/// Creates a Pod with the container `main` and the additions in `spec`.
fn create_pod(k: &Kubectl, name: &str, limits: Value, script: &str, mut spec: Value) {
    spec["containers"] = json!([build_container("main", limits, script)]);
    spec["restartPolicy"] = json!("Never");
    spec["terminationGracePeriodSeconds"] = json!(1);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    k.apply(&pod.to_string());
}

/// Waits for the Pod to end, and returns its phase, reason and the devices of `main`.
fn wait_for_end(k: &Kubectl, name: &str) -> String {
    let path = "{.status.phase} {.status.reason}{.status.containerStatuses..resourceID}\
                {.status.containerStatuses..terminated.message}";
    k.watch_until(&["pods", &format!("--field-selector=metadata.name={name}")], path, |line| {
        line.starts_with("Succeeded") || line.starts_with("Failed")
    })
    .unwrap_or_else(|| k.ok(&["describe", "pod", name]))
}

fn wait_for_allocatable(k: &Kubectl, resource: &str, count: &str) {
    let path = format!("{{.status.allocatable.{}}}", resource.replace('.', "\\."));
    assert!(k.watch_until(&["nodes"], &path, |line| line == count).is_some(), "{resource}");
}

#[host_test(Root)]
fn devices_stay_exclusive_across_a_crash_and_a_forced_deletion() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    // A server would keep other tests from using the devices of a shared directory.
    let specs = directory.path();
    fs::copy(vendor_specs().join("nvidia.yaml"), specs.join("nvidia.yaml")).unwrap();
    let (mut server, k) = start_server(&data, specs);
    wait_for_allocatable(&k, NVIDIA, "2");
    // Its process ignores SIGTERM, and so outlives the forced deletion.
    let marker = format!("sleep 9{}1", server.pid());
    create_pod(&k, "holder", json!({NVIDIA: 1}), &format!("exec {marker}"), json!({}));
    k.wait("condition=Ready", "pod/holder");
    server.kill();

    let (_server, k) = start_server(&data, specs);
    let script = "test \"$(echo /dev/nvidia*)\" = '/dev/nvidia1 /dev/nvidiactl'
                  test -s /opt/driver/libcuda.so.1";
    let init = [
        build_container("reuses", json!({NVIDIA: 1}), script),
        build_container("none", json!({}), "! ls /dev/nvidia* && ! env | grep NVIDIA"),
    ];
    create_pod(&k, "second", json!({NVIDIA: 1}), script, json!({"initContainers": init}));
    assert_eq!(wait_for_end(&k, "second"), "Succeeded nvidia.com/gpu=1");

    let node = k.jsonpath(&["pod", "holder"], "{.spec.nodeName}");
    for (name, resource) in [("excess", NVIDIA), ("unknown", "example.com/fpga")] {
        create_pod(&k, name, json!({resource: 2}), "true", json!({"nodeName": node}));
        assert_eq!(wait_for_end(&k, name), format!("Failed OutOf{resource}"));
    }

    let script = format!("ps -o args > /processes; ! grep -x '{marker}' /processes");
    create_pod(&k, "next", json!({NVIDIA: 2}), &script, json!({"hostPID": true}));
    k.ok(&["delete", "pod", "holder", "--force", "--grace-period=0"]);
    assert_eq!(wait_for_end(&k, "next"), "Succeeded nvidia.com/gpu=0 nvidia.com/gpu=1");
}

#[host_test(Root)]
fn capacity_follows_the_specs_and_keeps_manual_resources() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let specs = directory.path();
    import_busybox(&data);
    fs::write(specs.join("broken.yaml"), "cdiVersion: [").unwrap();
    let (server, k) = start_server(&data, specs);
    let event = k.watch_until(&["events"], "{.involvedObject.kind} {.reason} {.message}", |line| {
        line.starts_with("Node CDISpecSkipped") && line.contains("broken.yaml")
    });
    assert!(event.is_some());
    // The agent reads the specs before it registers.
    let ready = r#"{.status.conditions[?(@.type=="Ready")].status}"#;
    assert!(k.watch_until(&["nodes"], ready, |line| line == "True").is_some());
    let mut node = get_object(&k, &["nodes"])["items"][0].take();
    node["metadata"]["resourceVersion"].take();
    node["status"]["capacity"]["example.com/seat"] = json!("1");
    let url = format!("/api/v1/nodes/{}/status", node["metadata"]["name"].as_str().unwrap());
    let output = k.run_with_stdin(&["replace", "--raw", &url, "-f", "-"], &node.to_string());
    assert!(output.status.success(), "{}", text(&output));

    create_pod(&k, "user", json!({AMD: 1, "example.com/seat": 1}), IDLE, json!({}));
    std::os::unix::fs::symlink(vendor_specs().join("amd.json"), specs.join("amd.json")).unwrap();
    wait_for_allocatable(&k, AMD, "2");
    k.wait("condition=Ready", "pod/user");

    fs::remove_file(specs.join("amd.json")).unwrap();
    wait_for_allocatable(&k, AMD, "0");
    wait_for_allocatable(&k, "example.com/seat", "1");
    let nodes = k.ok(&["exec", "user", "--", "sh", "-c", "ls /dev/dri/* /dev/kfd"]);
    assert_eq!(nodes, "/dev/dri/renderD128\n/dev/kfd\n");
    assert_eq!(server.log().matches("broken.yaml").count(), 1, "{}", server.log());
}

#[host_test(Root)]
fn temporary_servers_use_the_spec_directory() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    let execute = |subcommand: &str, specs: &Path, arguments: &[&str], code: i32| {
        let mut command = Command::new(binary_path());
        command.args([subcommand, "--data-dir"]).arg(&data).arg("--cdi-spec-dir").arg(specs);
        command.args(arguments).current_dir(repository()).env_remove("KUBECONFIG");
        let output = command.env("HOME", directory.path()).stdin(Stdio::null()).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{}", text(&output));
        text(&output)
    };
    let manifest = "tests/batch/manifests/cases/gpu.yaml";
    fs::write(directory.path().join("broken.json"), "{").unwrap();
    let output = execute("run", directory.path(), &[manifest], 2);
    assert!(output.contains("broken.json") && output.contains(NVIDIA), "{output}");
    for (subcommand, arguments) in [
        ("run", &[manifest][..]),
        ("rerun", &["gpu"]),
        ("with", &["--", binary_path(), "run", "--attach", manifest]),
    ] {
        let output = execute(subcommand, Path::new("tests/batch/sharing/specs"), arguments, 0);
        assert!(output.contains("stdout: ran"), "{output}");
    }
}

#[host_test(Root)]
fn usage_of_a_local_run_outlives_its_history() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    let execute = |subcommand: &str, arguments: &str| {
        let mut command = Command::new(binary_path());
        command.args([subcommand, "--data-dir"]).arg(&data).args(arguments.split(' '));
        command.current_dir(repository()).env_remove("KUBECONFIG");
        let output = command.env("HOME", directory.path()).stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
        String::from_utf8(output.stdout).unwrap()
    };
    let specs = "--cdi-spec-dir tests/batch/sharing/specs";
    // The pause is the usage to be measured.
    execute("run", &format!("{specs} --image busybox --gpus {NVIDIA}=2 -- sleep 1"));
    assert!(execute("history", "--since 1d -o wide").contains("kubernetes-admin"));
    assert_eq!(execute("history", "--since 2999-01-01"), "");
    execute("history", "--purge");

    let report: Value = serde_json::from_str(&execute("usage", "-o json")).unwrap();
    let seconds = |name: &str| report["items"][0][name].as_f64().unwrap() * 3600.0;
    assert!((1.99..120.0).contains(&seconds("gpu_hours_requested")), "{report}");
    assert!(seconds("cpu_hours_used") < 1.0, "{report}");
    assert!(execute("usage", "-o csv").contains("\nkubernetes-admin,default,"));
}

#[host_test(Root)]
fn missing_and_disabled_devices_are_not_offered() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let specs = directory.path();
    import_busybox(&data);
    let first = specs.join("first");
    let spec = fs::read_to_string(vendor_specs().join("nvidia.yaml")).unwrap();
    fs::write(specs.join("gpu.yaml"), spec.replace("/dev/zero", first.to_str().unwrap())).unwrap();
    let (_server, k) = start_server(&data, specs);
    wait_for_allocatable(&k, NVIDIA, "1");
    create_pod(&k, "avoids-missing", json!({NVIDIA: 1}), "true", json!({}));
    assert_eq!(wait_for_end(&k, "avoids-missing"), "Succeeded nvidia.com/gpu=1");

    std::os::unix::fs::symlink("/dev/zero", first).unwrap();
    wait_for_allocatable(&k, NVIDIA, "2");
    create_pod(&k, "holder", json!({NVIDIA: 1}), IDLE, json!({}));
    k.wait("condition=Ready", "pod/holder");
    let names = "nvidia.com/gpu=GPU-00000000-aaaa-4aaa-8aaa-000000000000, typo";
    k.ok(&["annotate", "nodes", "--all", &format!("piecework.dev/disabled-devices={names}")]);
    wait_for_allocatable(&k, NVIDIA, "1");
    let event = k.watch_until(&["events"], "{.reason} {.message}", |line| {
        line.starts_with("UnknownDevice") && line.contains("typo")
    });
    assert!(event.is_some());
    k.ok(&["exec", "holder", "--", "test", "-c", "/dev/nvidia0"]);
    k.ok(&["delete", "pod", "holder"]);
    create_pod(&k, "avoids-disabled", json!({NVIDIA: 1}), "true", json!({}));
    assert_eq!(wait_for_end(&k, "avoids-disabled"), "Succeeded nvidia.com/gpu=1");
}

#[host_test(Root)]
fn retries_avoid_the_device_on_which_their_item_failed() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let specs = directory.path();
    import_busybox(&data);
    fs::copy(vendor_specs().join("nvidia.yaml"), specs.join("nvidia.yaml")).unwrap();
    let (_server, k) = start_server(&data, specs);
    wait_for_allocatable(&k, NVIDIA, "2");
    for batch in ["--batch off", "--batch 2"] {
        let options = format!("--image busybox --array 1-2 -j1 --gpus 1 --retries 1 {batch}");
        let mut run = Command::new(binary_path());
        run.args(["run", "--attach", "--data-dir"]).arg(&data).args(options.split_whitespace());
        run.args(["--", "test", "-c", "/dev/nvidia1"]).env_remove("KUBECONFIG");
        let output = run.stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{batch}: {}", text(&output));
    }
}
