//! Tests CDI container edits and OCI hooks with real containers.
//!
//! The devices have a major number that no driver uses. Opening one fails with `ENXIO` if the
//! cgroup allows it, and with `EPERM` otherwise.

mod edits;
mod hooks;
mod podman;

use std::{fs, os::unix::fs::PermissionsExt};

use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use piecework_runtime::{DeviceMount, DeviceNode, Hook, HookStage};

use crate::support::TestNode;

/// Reserved for local and experimental use.
const MAJOR: u64 = 60;

/// Defines `access PATH`, which prints `r` and `w` if the device may be opened that way.
const ACCESS: &str = r#"
verdict() { case $(cat) in *'No such device'*) echo $1;; *'not permitted'*) echo -;; esac; }
access() { echo $( (: <$1) 2>&1 | verdict r)$( (: >$1) 2>&1 | verdict w); }
"#;

/// Sets `state`, `bundle` and `root` in a hook.
const READ_STATE: &str = r#"
state=$(cat)
bundle=$(echo "$state" | jq -r .bundle)
root=$(jq -r .root.path "$bundle/config.json")
"#;

const STAGES: [HookStage; 6] = [
    HookStage::Prestart,
    HookStage::CreateRuntime,
    HookStage::CreateContainer,
    HookStage::StartContainer,
    HookStage::Poststart,
    HookStage::Poststop,
];

/// Creates a node on the host, to appear as `/dev/gpu/MINOR`.
fn create_device(node: &TestNode, minor: u64) -> DeviceNode {
    let path = node.root.join(format!("gpu{minor}"));
    mknod(&path, SFlag::S_IFCHR, Mode::S_IRUSR | Mode::S_IWUSR, makedev(MAJOR, minor)).unwrap();
    DeviceNode { path: format!("/dev/gpu/{minor}"), host_path: Some(path), ..DeviceNode::default() }
}

/// Creates a directory that anybody may write to, with the same path in the container.
fn share_directory(node: &TestNode, name: &str) -> DeviceMount {
    let host_path = node.root.join(name);
    fs::create_dir(&host_path).unwrap();
    fs::set_permissions(&host_path, fs::Permissions::from_mode(0o777)).unwrap();
    let container_path = host_path.display().to_string();
    DeviceMount { host_path, container_path, fs_type: None, options: vec!["rbind".into()] }
}

fn shell_hook(stage: HookStage, script: &str) -> Hook {
    Hook {
        stage,
        path: "/bin/sh".into(),
        args: vec!["sh".into(), "-ec".into(), script.into()],
        env: vec![("STAGE".into(), stage.name().into())],
        timeout_seconds: None,
    }
}
