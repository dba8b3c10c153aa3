//! Tests runtime features that applications rely on: shared `/etc` files, 32-bit system calls,
//! image volumes, resource limits and OOM kills. The manifests are in `tests/cases/containers`.

use std::{fs, process::Command};

use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, job, newest_kubectl, repository, text,
};

fn read_case(name: &str) -> String {
    fs::read_to_string(repository().join(format!("tests/cases/containers/{name}.yaml"))).unwrap()
}

/// Waits until a Job ends with `expected`, and returns the log of its container `main`.
fn wait_for_outcome(k: &Kubectl, name: &str, expected: &str) -> String {
    let selector = format!("--field-selector=metadata.name={name}");
    let is_final = |types: &str| types.contains("Complete") || types.contains("Failed");
    let conditions = k
        .watch_until(&["jobs", &selector], "{.status.conditions[*].type}", is_final)
        .unwrap_or_default();
    let log = k.output(&["logs", &format!("job/{name}"), "-c", "main"]);
    assert!(
        conditions.contains(expected),
        "{name}: {conditions}\n{}\n{}",
        text(&log),
        k.ok(&["describe", "pods"])
    );
    String::from_utf8(log.stdout).unwrap()
}

fn run_case(k: &Kubectl, name: &str) -> String {
    k.apply(&read_case(name));
    wait_for_outcome(k, name, "Complete")
}

/// Starts a Job that only waits, as a target for `kubectl exec`.
fn start_idle_job(k: &Kubectl) {
    let job = job("idle", "  backoffLimit: 0\n", "Never", "sleep 100000");
    k.apply(&format!("{job}        resources: {{limits: {{memory: 32Mi}}}}\n"));
    k.wait("jsonpath={.status.ready}=1", "job/idle");
}

/// Checks that the containers of a Pod share their generated `/etc` files.
pub fn etc_files_are_shared(k: &Kubectl) {
    assert_eq!(run_case(k, "sidecar-resolver"), "nameserver 192.0.2.53\n");
    run_case(k, "etc-files");
}

/// Checks that 32-bit programs run under the seccomp filter.
#[cfg(target_arch = "x86_64")]
pub fn i386_programs_run_under_the_filter(k: &Kubectl) {
    assert_eq!(run_case(k, "program-32-bit"), "ran\n");
    run_case(k, "i386-calls");
}

/// Checks that the volumes an image declares are mounted and keep the image's content.
pub fn image_volumes_are_node_directories(k: &Kubectl) {
    assert_eq!(run_case(k, "image-volume"), "mounted\n");
    run_case(k, "image-volume-content");
}

/// Checks the open file limit of containers, with and without `--default-ulimit`.
pub fn open_files_follow_the_node(k: &Kubectl) {
    assert!(run_case(k, "open-files").ends_with("\n1500\n"));

    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    let mut server = Server::start_in(
        &data,
        &["--default-ulimit=nofile=1600:1700", "--default-ulimit=stack=4194304"],
    );
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    assert_eq!(run_case(&k, "open-files"), "1600\n1700\n1500\n");
    start_idle_job(&k);
    assert_eq!(
        k.ok(&["exec", "job/idle", "--", "sh", "-c", "ulimit -n; ulimit -s"]),
        "1600\n4096\n"
    );
    server.stop();

    // The kernel never allows an unlimited number of open files.
    let manifest = repository().join("tests/cases/containers/open-files.yaml");
    let output = Command::new(binary_path())
        .args(["run", "--default-ulimit=nofile=unlimited", "--data-dir"])
        .args([data, manifest])
        .output()
        .unwrap();
    assert!(
        !output.status.success() && text(&output).contains("--default-ulimit nofile exceeds"),
        "{}",
        text(&output)
    );
}

/// Checks that an OOM kill of a child or exec process terminates the whole container.
pub fn an_oom_kill_ends_the_container(k: &Kubectl) {
    k.apply(&read_case("child-out-of-memory"));
    start_idle_job(k);
    k.fails(&[
        "exec",
        "job/idle",
        "--",
        "dd",
        "if=/dev/zero",
        "of=/dev/null",
        "bs=100M",
        "count=1",
    ]);
    for name in ["child-out-of-memory", "idle"] {
        assert!(!wait_for_outcome(k, name, "Failed").contains("published"));
        let pod = super::get_job_pod(k, name);
        let state = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
        assert!(state["reason"] == "OOMKilled" && state["exitCode"] == 137, "{name}: {state}");
    }
}
