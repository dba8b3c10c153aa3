//! Runs the files in `cases/`, one for each way in which a manifest depends on its cluster.

use std::{
    fs,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::Path,
    process::{Command, Output, Stdio},
};

use piecework_fixture::{binary_path, copy_program, import_busybox, repository, text};
use piecework_harness::host_test;

/// A working directory with the manifest `m.yaml`, the env file `env` and a data directory.
pub struct Case(tempfile::TempDir);

impl Case {
    pub fn new(manifest: &str) -> Self {
        let case = Self(tempfile::tempdir().unwrap());
        fs::write(case.path().join("m.yaml"), manifest).unwrap();
        fs::write(case.path().join("env"), "word=x\n").unwrap();
        fs::create_dir(case.path().join("local")).unwrap();
        case
    }

    fn load(name: &str) -> Self {
        let file = format!("tests/batch/manifests/cases/{}.yaml", name.replace('_', "-"));
        Self::new(&fs::read_to_string(repository().join(file)).unwrap())
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    fn build_command(&self, program: &Path, flags: &str) -> Command {
        let mut command = Command::new(program);
        command.args(["run", "m.yaml", "--data-dir"]).arg(self.path().join("state"));
        command.args(flags.split_whitespace()).current_dir(self.path()).stdin(Stdio::null());
        command
    }

    /// Runs the manifest without importing an image.
    pub fn invoke(&self, flags: &str) -> Output {
        self.build_command(Path::new(binary_path()), flags).output().unwrap()
    }

    pub fn run(&self, flags: &str) -> Output {
        import_busybox(&self.path().join("state"));
        self.invoke(flags)
    }
}

/// Asserts exit code 2 and one located blocker for each of `expected`, in order.
pub fn assert_blocked(output: &Output, expected: &[&str]) {
    let all = text(output);
    assert_eq!(output.status.code(), Some(2), "{all}");
    let stderr = String::from_utf8_lossy(&output.stderr).replace("\n  help:", " help:");
    let blockers = Vec::from_iter(stderr.lines().filter(|line| line.contains(" help:")));
    assert_eq!(blockers.len(), expected.len(), "{all}");
    for (line, part) in blockers.iter().zip(expected) {
        assert!(line.starts_with("m.yaml:") && line.contains(part), "{part}: {all}");
    }
    assert!(!all.contains("WARN"), "{all}");
}

/// Asserts success, and that the output contains `part`.
pub fn assert_prints(output: &Output, part: &str) {
    assert!(output.status.success() && text(output).contains(part), "{}", text(output));
}

/// Defines a test for each case: its blockers, and the flags with which it runs.
macro_rules! blocked_cases {
    ($($name:ident: $blockers:expr, $flags:expr;)*) => {$(
        #[host_test(Root)]
        fn $name() {
            check_blocked_case(stringify!($name), &$blockers, &$flags);
        }
    )*};
}

fn check_blocked_case(name: &str, blockers: &[&str], remedies: &[&str]) {
    let case = Case::load(name);
    assert_blocked(&case.invoke(""), blockers);
    if !remedies.contains(&"--adapt") {
        assert_eq!(case.invoke("--adapt").status.code(), Some(2));
    }
    assert!(!case.path().join("state").exists());
    remedies.iter().for_each(|flags| assert_prints(&case.run(flags), "ran\n"));
}

blocked_cases! {
    csi_persistent_volume: ["--volume data=DIR"], ["--adapt", "--volume data=local"];
    csi_volume: ["--volume data=DIR"], ["--adapt", "--volume data=local"];
    device_claim: ["resourceclaimtemplate/card", "m.yaml:20: job/device-claim"], ["--no-devices"];
    exported_application: ["\"pvc-a1\" not found", "secret/word: its owner"], ["--adapt"];
    exported_job: ["job/report-1: it was exported", "service/db: it was exported"], ["--adapt"];
    gpu: ["1 nvidia.com/gpu"], ["--no-devices"];
    missing_claim: ["\"data\" not found"], ["--adapt", "--volume data=local"];
    missing_priority_class: ["spare-time"], ["--adapt"];
    missing_secret: ["--secret database="], ["--secret database=env"];
    missing_service_account: ["migrator"], ["--adapt"];
    node_name: ["m.yaml:10: job/node-name: there is no node worker-7"], ["--adapt"];
    node_selector: ["example.com/pool=batch"], ["--adapt"];
    old_cronjob: ["use apiVersion batch/v1"], ["--adapt"];
    one_job_of_many: ["job/reset"], ["--only job/seed", "--skip job/reset"];
    other_scheduler: ["gang-scheduler"], ["--adapt"];
    placeholder: ["--var STAGE=", "--var retries=NUMBER", "--var TAG="],
        ["--var STAGE=1 --var retries=0 --var TAG=latest"];
    pod_affinity: ["app=store"], ["--adapt"];
    queue_suspended: ["--adapt"], ["--adapt"];
    runtime_class_name: ["RuntimeClass \"nvidia\""], ["--no-devices"];
    storage_class_ephemeral: ["\"scratch\""], ["--adapt"];
    storage_class_foreign: ["disks.example.com"], ["--adapt"];
    storage_class_unknown: ["\"standard\""], ["--adapt", "--volume data=local"];
    too_large: ["2000 cpu", "64Ti memory"], ["--adapt"];
}

/// Defines a test for each case that runs unchanged, with parts of its output.
macro_rules! runnable_cases {
    ($($name:ident: $parts:expr;)*) => {$(
        #[host_test(Root)]
        fn $name() {
            let output = Case::load(stringify!($name)).run("");
            $parts.iter().for_each(|part| assert_prints(&output, part));
        }
    )*};
}

runnable_cases! {
    beside_deployment: ["ran\n"];
    beside_ingress_and_autoscaler: ["ran\n", "warning"];
    beside_network_policy: ["ran\n"];
    claim_results_lost: ["1\n", "/state/"];
    cronjob_only: ["ran\n"];
    storage_class_expansion: ["ran\n"];
}

#[host_test(Root)]
fn hooks_helm() {
    let output = Case::load("hooks_helm").run("");
    assert_prints(&output, "wipe");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let words = Vec::from_iter(stdout.lines().filter_map(|line| line.split_whitespace().last()));
    assert_eq!(words, ["first", "second"]);
}

#[host_test(Root)]
fn upgrade_hook_only() {
    let case = Case::load("upgrade_hook_only");
    let output = case.invoke("--adapt");
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output).contains("--only job/reindex"), "{}", text(&output));
    assert_prints(&case.run("--only job/reindex"), "ran\n");
}

#[host_test(Root)]
fn huge_pages() {
    let output = Case::load("huge_pages").run("");
    match output.status.success() {
        true => assert_prints(&output, "ran\n"),
        false => assert_blocked(&output, &["hugepages-2Mi"]),
    }
    let output = Case::load("huge_pages").run("--no-devices");
    assert_prints(&output, "dropped the request for hugepages-2Mi");
    assert_prints(&output, "ran\n");
}

#[host_test(Root)]
fn nfs_volume() {
    let case = Case::load("nfs_volume");
    assert_blocked(&case.run(""), &["127.0.0.1:/exports/data"]);
    assert_prints(&case.invoke("--volume data=local"), "ran\n");
}

#[host_test(Root)]
fn user_namespace() {
    let output = Case::load("user_namespace").run("");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let map = Vec::from_iter(stdout.split_whitespace());
    assert!(matches!(map[..], ["0", host, _] if host != "0"), "{}", text(&output));
}

#[host_test(Root)]
fn the_check_needs_no_privileges() {
    let case = Case::load("node_selector");
    let program = case.path().join("piecework");
    copy_program(&program);
    fs::set_permissions(case.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let run = |flags| case.build_command(&program, flags).uid(65534).gid(65534).output().unwrap();
    assert_blocked(&run("--check"), &["example.com/pool=batch"]);
    assert_prints(&run("--check --adapt"), "no blockers found");
    let printed = run("--dry-run --adapt");
    assert_prints(&printed, "kind: Job");
    assert!(!String::from_utf8_lossy(&printed.stdout).contains("nodeSelector"));
}
