//! Compares what a container and its hooks see with Podman, given the same edits.

use std::{fs, path::Path, process::Command};

use piecework_harness::host_test;
use piecework_runtime::{DeviceMount, DeviceNode, Devices, HookStage};
use serde_json::{Value, json};

use super::{ACCESS, READ_STATE, STAGES, create_device, share_directory, shell_hook};
use crate::support::{TestNode, busybox};

/// Builds a driver library, and a layer with a program that needs it under its soname.
const BUILD_IMAGE: &str = r#"
echo 'int version(void) { return 42; }' |
  cc -x c -shared -fPIC -Wl,-soname,libgpu.so.1 -o libgpu.so.1.2.3 -
mkdir layer
echo 'int version(void); int main(void) { return version(); }' |
  cc -o layer/query -x c - -x none libgpu.so.1.2.3
cp --parents $(ldd layer/query | grep -o '/[^ ]*') layer
"#;

/// Runs the script `$2` on the layers `$1` and `layer`. Private mounts hide the spec from other
/// tests, and keep Podman's state off the host.
const RUN_PODMAN: &str = r#"
for directory in /run /var/lib /dev/shm; do mount -t tmpfs tmpfs $directory; done
mkdir /run/cdi /run/rootfs
cp spec.json /run/cdi
cp -a "$1"/. layer/. /run/rootfs
parent=piecework-podman-$$
trap 'find /sys/fs/cgroup/$parent /sys/fs/cgroup/*/$parent -type d -delete 2>&- || true' EXIT
printf '[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]\n' >podman.conf
CONTAINERS_CONF=podman.conf podman --runtime runc --storage-driver vfs --events-backend none \
  --cgroup-manager cgroupfs run --rm --cgroup-parent /$parent --cgroups no-conmon \
  --network none --log-driver none --user 1000:1001 --device example.com/gpu=0 \
  --rootfs /run/rootfs sh -c "$2"
"#;

const OBSERVE_CONTAINER: &str = r#"
for d in /dev/gpu/*; do echo $(stat -c '%n %F %t:%T %a %u:%g' $d) $(access $d); done
grep ' /driver/' /proc/mounts | sort -k2 | while read source target kind options rest; do
  echo $target $(echo $options | tr , '\n' | grep -xE 'ro|nosuid|nodev|noexec|size=64k')
done
echo $VISIBLE $(readlink /driver/libgpu.so.1)
/query; echo version $?
"#;

/// Omits the mount namespace, because Podman itself runs in a private one.
const OBSERVE_HOOK: &str = r#"
echo $STAGE uid $(id -u)
for kind in pid net ipc uts; do
  case $HOST in *"$(readlink /proc/self/ns/$kind)"*) echo host $kind;; esac
done
"#;

const OBSERVE_BUNDLE: &str = r#"
echo "$state" | jq -c '[.status, .pid == 1, has("id"), has("ociVersion")]'
jq -c '[(.process.env[] | select(startswith("VISIBLE="))), .linux.devices[].path,
  (.mounts[].destination | select(startswith("/driver/")))] | sort' $bundle/config.json
for path in query dev/gpu/0 proc/self; do [ ! -e $root/$path ] || echo sees $path; done
"#;

fn build_devices(node: &TestNode, output: &DeviceMount) -> Devices {
    let split = |options: &str| options.split(',').map(String::from).collect();
    let library = DeviceMount {
        host_path: node.root.join("libgpu.so.1.2.3"),
        container_path: "/driver/libgpu.so.1.2.3".into(),
        fs_type: None,
        options: split("ro,nosuid,nodev,rbind,rprivate"),
    };
    let cache = DeviceMount {
        host_path: "tmpfs".into(),
        container_path: "/driver/cache".into(),
        fs_type: Some("tmpfs".into()),
        options: split("noexec,size=64k"),
    };
    let host = run_shell(&node.root, "readlink /proc/$PPID/ns/*", &[]);
    let observers = STAGES.iter().enumerate().map(|(index, stage)| {
        // runc departs from the OCI specification in the state of the later stages.
        let bundle = if index < 3 { [READ_STATE, OBSERVE_BUNDLE].concat() } else { String::new() };
        let script = format!("exec >{}/$STAGE {OBSERVE_HOOK} {bundle}", output.container_path);
        let mut hook = shell_hook(*stage, &script);
        hook.env.push(("HOST".into(), host.clone()));
        hook
    });
    let ldconfig = format!("{READ_STATE} /sbin/ldconfig -r $root /driver");
    Devices {
        env: vec![("VISIBLE".into(), "void".into())],
        nodes: vec![
            DeviceNode { file_mode: Some(0o660), ..create_device(node, 0) },
            DeviceNode {
                file_mode: Some(0o666),
                permissions: Some("r".into()),
                gid: Some(44),
                ..create_device(node, 1)
            },
        ],
        mounts: vec![library, cache, output.clone()],
        hooks: observers.chain([shell_hook(HookStage::CreateContainer, &ldconfig)]).collect(),
        ..Devices::default()
    }
}

fn to_cdi_spec(devices: &Devices) -> Value {
    let format_env = |env: &[(String, String)]| {
        Vec::from_iter(env.iter().map(|(name, value)| format!("{name}={value}")))
    };
    let nodes = devices.nodes.iter().map(|node| {
        json!({
            "path": node.path, "hostPath": node.host_path, "fileMode": node.file_mode,
            "permissions": node.permissions, "gid": node.gid,
        })
    });
    let mounts = devices.mounts.iter().map(|mount| {
        json!({
            "hostPath": mount.host_path, "containerPath": mount.container_path,
            "type": mount.fs_type, "options": mount.options,
        })
    });
    let hooks = devices.hooks.iter().map(|hook| {
        json!({
            "hookName": hook.stage.name(), "path": hook.path, "args": hook.args,
            "env": format_env(&hook.env),
        })
    });
    json!({
        "cdiVersion": "0.5.0",
        "kind": "example.com/gpu",
        "devices": [{"name": "0", "containerEdits": {
            "env": format_env(&devices.env),
            "deviceNodes": Vec::from_iter(nodes),
            "mounts": Vec::from_iter(mounts),
            "hooks": Vec::from_iter(hooks),
        }}],
    })
}

/// Runs `script` in a private mount namespace and returns its output.
fn run_shell(directory: &Path, script: &str, args: &[&str]) -> String {
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script, "sh"]).args(args).current_dir(directory);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[host_test(Root, Program("podman"), Program("runc"), Program("jq"), Program("cc"))]
async fn containers_and_hooks_see_the_same_as_with_podman() {
    let node = TestNode::new("podman");
    run_shell(&node.root, BUILD_IMAGE, &[]);
    node.create_sandbox("p", true).await;
    let output = share_directory(&node, "output");
    let take_observations = || run_shell(&output.host_path, "cat *; rm *", &[]);
    let script = [ACCESS, OBSERVE_CONTAINER].concat();
    let mut spec = node.container("p", "c", &["sh", "-c", &script]);
    spec.layers.push(node.root.join("layer"));
    spec.user = "1000:1001".into();
    spec.devices = build_devices(&node, &output);
    let (exit, log) = node.run(&spec).await;
    assert!(log.ends_with("void libgpu.so.1.2.3\nversion 42\n"), "{exit:?}\n{log}");
    let observations = take_observations();
    assert_eq!(observations.matches(" uid ").count(), STAGES.len());

    fs::write(node.root.join("spec.json"), to_cdi_spec(&spec.devices).to_string()).unwrap();
    assert_eq!(log, run_shell(&node.root, RUN_PODMAN, &[busybox().to_str().unwrap(), &script]));
    assert_eq!(observations, take_observations());
    node.finish(&["p"]).await;
}
