//! Device nodes, cgroup rules, mounts, variables and groups.

use std::{path::PathBuf, process::Command};

use piecework_harness::host_test;
use piecework_runtime::{
    DeviceMount, DeviceNode, Devices, ExecSpec, Mount, Runtime,
    host::cgroup::{CgroupLayout, hierarchy},
    shim::DeviceRule,
};
use tokio::io::AsyncReadExt;

use super::{ACCESS, MAJOR, create_device, share_directory};
use crate::support::TestNode;

#[host_test(Root)]
async fn only_the_holder_and_its_execs_can_open_a_device() {
    let node = TestNode::new("device-access");
    node.create_sandbox("p", true).await;
    let device = create_device(&node, 0);
    let mut holder = node.container("p", "holder", &["sleep", "1000"]);
    holder.env = vec![("VISIBLE".into(), "all".into())];
    holder.devices = Devices {
        nodes: vec![
            device.clone(),
            DeviceNode { permissions: Some("r".into()), ..create_device(&node, 1) },
            DeviceNode { permissions: Some("none".into()), ..create_device(&node, 2) },
        ],
        env: vec![("VISIBLE".into(), "void".into())],
        additional_gids: vec![44],
        ..Devices::default()
    };
    node.runtime.start_container(&holder).await.unwrap();
    let script = format!(
        "{ACCESS} mknod /dev/gpu/3 c {MAJOR} 3; for d in /dev/gpu/*; do access $d; done; \
         echo $VISIBLE; id -G"
    );
    let exec = ExecSpec { args: vec!["sh".into(), "-c".into(), script], ..ExecSpec::default() };
    let mut process = node.runtime.exec(&holder.id, &exec).await.unwrap();
    let mut output = String::new();
    process.stdout.take().unwrap().read_to_string(&mut output).await.unwrap();
    assert_eq!(output, "rw\nr-\n--\n--\nvoid\n0 44\n");
    assert_eq!(process.exit.await.unwrap(), 0);

    let script = format!(
        "{ACCESS} mknod /dev/gpu c {MAJOR} 0; access /dev/gpu; access /host; echo x$VISIBLE"
    );
    let mut other = node.container("p", "other", &["sh", "-c", &script]);
    let source = device.host_path.unwrap();
    other.mounts.push(Mount { source, target: "/host".into(), ..Mount::default() });
    assert_eq!(node.run(&other).await.1, "--\n--\nx\n");
    node.finish(&["p"]).await;
}

fn find_unified_root() -> Option<PathBuf> {
    hierarchy::detect().ok()?.unified_root().map(Into::into)
}

/// Covers the BPF filter on hybrid hosts, where containers use the v1 controller.
#[host_test(Root, Feature("cgroup v2", || find_unified_root().is_some()))]
async fn the_v2_filter_grants_only_allocated_access() {
    let node = TestNode::new("device-filter");
    create_device(&node, 0);
    create_device(&node, 1);
    let root = find_unified_root().unwrap();
    let name = format!("filter-{}", std::process::id());
    let procs = root.join(&name).join("cgroup.procs");
    let layout = CgroupLayout::V2 { root };
    hierarchy::create(&layout, &name).unwrap();
    let rule =
        DeviceRule { kind: 'c', major: Some(MAJOR as u32), minor: Some(0), access: "r".into() };
    let attached = hierarchy::restrict_devices(&layout, &name, &[rule]);
    let script = format!("{ACCESS} echo 0 >{}; access gpu0; access gpu1", procs.display());
    let output = Command::new("sh").args(["-c", &script]).current_dir(&node.root).output();
    hierarchy::discard(&layout, &name).unwrap();
    assert!(attached.unwrap());
    assert_eq!(String::from_utf8_lossy(&output.unwrap().stdout), "r-\n--\n");
    node.finish(&[]).await;
}

#[host_test(Root)]
async fn nodes_default_to_the_hosts_mode_and_the_containers_user() {
    let node = TestNode::new("device-owner");
    node.create_sandbox("p", false).await;
    let script = "stat -c '%a %u:%g' /dev/gpu/*; id -G";
    let mut spec = node.container("p", "c", &["sh", "-c", script]);
    spec.user = "app".into();
    spec.devices.additional_gids = vec![0, 44];
    spec.devices.nodes = vec![
        create_device(&node, 0),
        DeviceNode {
            file_mode: Some(0o20662),
            uid: Some(0),
            gid: Some(44),
            ..create_device(&node, 1)
        },
    ];
    assert_eq!(node.run(&spec).await.1, "600 1000:1001\n662 0:44\n1001 29 44\n");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn an_edit_that_cannot_be_applied_fails_the_start() {
    let node = TestNode::new("device-errors");
    node.create_sandbox("p", false).await;
    let mut missing = node.container("p", "missing", &["true"]);
    missing
        .devices
        .nodes
        .push(DeviceNode { path: "/dev/unplugged".into(), ..DeviceNode::default() });
    let mut option = node.container("p", "option", &["true"]);
    option.devices.mounts.push(DeviceMount {
        options: vec!["tmpcopyup".into()],
        ..share_directory(&node, "driver")
    });
    for (spec, expected) in [(missing, "/dev/unplugged"), (option, "tmpcopyup")] {
        let error = node.run(&spec).await.0.start_error.unwrap();
        assert!(error.contains(expected), "{error}");
    }
    node.finish(&["p"]).await;
}
