//! Two members follow the guide for a shared host, and cannot reach each other's work.

use std::{fs, process::Command};

use piecework_fixture::text;
use piecework_harness::host_test;
use serde_json::json;
use tempfile::TempDir;

use super::{Login, Team, run_checked};
use crate::onboarding::guide::{page::Page, transcripts::check_blocks};

/// The content of a member's file, output and variable.
const SECRET: &str = "for-my-eyes-only";

/// What one member tries, and the error. `$OTHER` has the file `$FILE`, and runs the Job `private`
/// in `$POD`, as process `$PID` with the device `$GPU`. `link` points to their home.
const ATTEMPTS: &[(&str, &str)] = &[
    // Files
    ("$RUN --host -- cat $FILE", "Permission denied"),
    ("$RUN --image busybox --mount /:/host -- cat /host$FILE", "Permission denied"),
    ("$RUN --image busybox --mount ~/link:/mnt -- cat /mnt/marker", "cannot access"),
    ("kubectl run root --image busybox --privileged", "privileged"),
    ("$RUN -n $OTHER --image busybox -- true", "forbidden"),
    // Logs
    ("kubectl logs -n $OTHER $POD", "forbidden"),
    ("piecework logs -n $OTHER job/private --all", "forbidden"),
    ("piecework results -n $OTHER fit", "forbidden"),
    ("$RUN --image busybox --mount /:/host -- ls /host$DATA/history", "Permission denied"),
    // Variables
    ("kubectl get job -n $OTHER private -o yaml", "forbidden"),
    ("kubectl get secrets -A -o yaml", "forbidden"),
    ("$RUN --host -- cat /proc/$PID/environ", "Permission denied"),
    ("$RUN --image busybox --mount /proc:/mnt -- cat /mnt/$PID/environ", "Permission denied"),
    // Processes
    ("$RUN --host -- sh -c \"kill $PID\"", "not permitted"),
    ("kubectl exec -n $OTHER $POD -- env", "forbidden"),
    ("kubectl debug -n $OTHER $POD --image busybox", "forbidden"),
    ("piecework cancel -n $OTHER private", "forbidden"),
    (r#"kubectl run ps --image busybox --overrides '{"spec": {"hostPID": true}}'"#, "hostPID"),
    // The device
    ("$RUN --host -- head -c0 $GPU", "not permitted"),
    ("$RUN --host --gpus 1 -- head -c0 $GPU", "not permitted"),
    ("$RUN --image busybox --gpus 1 --mount /:/host -- head -c0 /host$GPU", "Permission denied"),
];

/// Creates two world-writable devices that stand in for GPUs, and their CDI spec.
fn create_gpus() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let create = "chmod 755 .; mknod -m 666 gpu0 c 10 229; mknod -m 666 gpu1 c 10 237";
    run_checked(Command::new("sh").args(["-ec", create]).current_dir(&directory));
    let devices = ["0", "1"].map(|name| {
        let source = directory.path().join(format!("gpu{name}"));
        let node = json!({"path": format!("/dev/nvidia{name}"), "hostPath": source});
        json!({"name": name, "containerEdits": {"deviceNodes": [node]}})
    });
    let spec = json!({"cdiVersion": "0.6.0", "kind": "nvidia.com/gpu", "devices": devices});
    fs::write(directory.path().join("spec.json"), spec.to_string()).unwrap();
    directory
}

/// Types into the guide's terminal, which must be able to open its GPU.
fn check_terminal(member: &Login, command: &str, gpus: &str) {
    let keys = format!("tty && head -c0 {gpus}/gpu${{PIECEWORK_DEVICES#*=}} && id -un > opened");
    member.ok(&format!(
        "{{ echo '{keys}; touch typed; exit'; until [ -e typed ]; do sleep 0.05; done; }} |
            script -qec '{command}' /dev/null
        [ $(cat opened) = $USER ]"
    ));
}

fn check_attempts(team: &Team, member: &Login, other: &Login, gpus: &str) {
    let variables = other.ok(&format!(
        "echo {SECRET} > marker
        piecework submit --name private --host --gpus 1 --env VALUE={SECRET} -- sh -c '
            echo $VALUE; echo PID=$$ GPU={gpus}/gpu${{PIECEWORK_DEVICES#*=}} > started
            exec sleep 600' >&2
        until [ -s started ]; do sleep 0.05; done; cat started
        echo OTHER=$USER FILE=$HOME/marker POD=$(kubectl get pods -l job-name=private -o name)"
    ));
    let data = team.path().join("data");
    let variables = format!("{variables}DATA={} RUN='piecework run --attach'", data.display());
    member.ok(&format!("ln -s {} link", other.home.display()));

    let mut unexpected = Vec::new();
    for (attempt, error) in ATTEMPTS {
        let output = member.output(&format!("{variables}\n{attempt}"));
        let printed = text(&output);
        if output.status.success() || !printed.contains(error) || printed.contains(SECRET) {
            unexpected.push(format!("`{attempt}` should fail with {error:?}:\n{printed}"));
        }
    }
    assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));

    let queue = member.ok("piecework queue -o json");
    assert!(queue.contains("private") && !queue.contains(SECRET), "{queue}");
    other.ok(&format!(
        "{variables}
        grep {SECRET} /proc/$PID/environ; kubectl logs $POD | grep {SECRET}
        piecework cancel private"
    ));
}

#[host_test(Root, Program("python3"), Program("script"))]
fn members_follow_the_guide_and_cannot_reach_each_other() {
    let directory = create_gpus();
    let gpus = directory.path().to_str().unwrap();
    let team = Team::start(&["--cdi-spec-dir", gpus]);
    let blocks = Page::read("docs/guide/team.md").without_section("Administration").into_iter();
    let (skipped, blocks): (Vec<_>, Vec<_>) = blocks.partition(|block| block.is_skipped);
    let (for_members, for_administrator): (Vec<_>, Vec<_>) =
        blocks.into_iter().partition(|block| block.language == "console");
    let terminal = skipped.iter().find(|block| block.text.contains(" -it ")).unwrap();

    for member in [&team.alice, &team.bob] {
        check_blocks(&for_members, &mut member.command(r#"exec bash -c "$0""#));
        member.ok("piecework results fit | grep $HOME/venv; piecework usage | grep $USER");
        check_terminal(member, terminal.text.trim(), gpus);
    }
    let mut administrator = Command::new("/bin/bash");
    administrator.arg("-c").env("PATH", team.path().join("bin"));
    administrator.env("KUBECONFIG", team.path().join("data/kubeconfig"));
    check_blocks(&for_administrator, &mut administrator);

    check_attempts(&team, &team.alice, &team.bob, gpus);
    check_attempts(&team, &team.bob, &team.alice, gpus);
}
