//! The order, namespaces and failures of hooks.

use std::{fs, os::unix::fs::symlink};

use piecework_harness::host_test;
use piecework_runtime::{
    DeviceMount, HookStage, Runtime, SandboxSpec,
    linux::LinuxRuntime,
    state::records::{self, ShimClaim},
};

use super::{ACCESS, READ_STATE, STAGES, create_device, share_directory, shell_hook};
use crate::support::{self, TestNode, sandbox};

#[host_test(Root)]
async fn stages_run_in_order_in_their_namespaces() {
    let node = TestNode::new("hook-stages");
    let namespaces = "$(for n in mnt pid net; do readlink /proc/self/ns/$n; done)";
    let host = ["mnt", "pid", "net"]
        .map(|kind| fs::read_link(format!("/proc/self/ns/{kind}")).unwrap().display().to_string())
        .join(" ");
    for (id, share_processes) in [("private", false), ("shared", true)] {
        node.runtime
            .create_sandbox(&SandboxSpec { share_processes, ..sandbox(id, true) })
            .await
            .unwrap();
        let output = share_directory(&node, id);
        let trace = output.host_path.join("trace");
        let script = format!(
            r#"echo $STAGE $(sed 's/.*"status":"//; s/".*//') {namespaces} >>{}"#,
            trace.display()
        );
        let mut spec = node.container(id, "c", &["sh", "-c", &format!("echo {namespaces}")]);
        spec.devices.mounts.push(output);
        spec.devices.hooks.extend(STAGES.iter().rev().map(|stage| shell_hook(*stage, &script)));
        let (exit, log) = node.run(&spec).await;
        assert_eq!(exit.exit_code, 0, "{exit:?}");
        let container = log.trim();
        assert_eq!(
            fs::read_to_string(trace).unwrap(),
            format!(
                "prestart creating {host}\ncreateRuntime creating {host}\n\
                 createContainer creating {container}\nstartContainer created {container}\n\
                 poststart running {host}\npoststop stopped {host}\n"
            )
        );
    }
    node.finish(&["private", "shared"]).await;
}

#[host_test(Root, Program("jq"))]
async fn a_hooks_writes_reach_only_its_own_container() {
    let node = TestNode::new("hook-writes");
    let device = create_device(&node, 0);
    let hook = format!("{READ_STATE} test -c $root/dev/gpu/0; echo hooked >$root/etc/mark");
    let script = format!("{ACCESS} cat /etc/mark; access /dev/gpu/0; touch /x 2>&-; echo $?");
    for id in ["plain", "privileged", "users"] {
        let pod = SandboxSpec { own_users: id == "users", ..sandbox(id, true) };
        node.runtime.create_sandbox(&pod).await.unwrap();
        let mut spec = node.container(id, "c", &["sh", "-c", &script]);
        spec.security.read_only_root = true;
        spec.security.privileged = id == "privileged";
        spec.devices.nodes.push(device.clone());
        spec.devices.hooks.push(shell_hook(HookStage::CreateContainer, &hook));
        let (exit, log) = node.run(&spec).await;
        assert_eq!(log, "hooked\nrw\n1\n", "{id}: {exit:?}");
        node.runtime.remove_sandbox(id).await.unwrap();
    }
    node.create_sandbox("next", true).await;
    let (exit, _) = node.run_script("next", "c", "[ ! -e /etc/mark ] && [ ! -e /dev/gpu ]").await;
    assert_eq!(exit.exit_code, 0);
    node.finish(&["next"]).await;
}

#[host_test(Root)]
async fn image_symlinks_do_not_lead_to_the_host_before_the_pivot() {
    let node = TestNode::new("hook-symlinks");
    node.create_sandbox("p", false).await;
    let [layer, victim] = ["layer", "victim"].map(|name| share_directory(&node, name).host_path);
    symlink(format!("{}{}", "../".repeat(20), victim.display()), layer.join("lib")).unwrap();
    let mut spec = node.container("p", "c", &["ls", "/lib/"]);
    spec.layers.push(layer);
    spec.devices.mounts.push(DeviceMount {
        container_path: "/lib/driver".into(),
        ..share_directory(&node, "driver")
    });
    spec.devices.hooks.push(shell_hook(HookStage::CreateContainer, "true"));
    assert_eq!(node.run(&spec).await.1, "driver\n");
    assert_eq!(fs::read_dir(victim).unwrap().count(), 0);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn a_failing_hook_fails_the_container_and_poststop_still_runs() {
    let node = TestNode::new("hook-failures");
    node.create_sandbox("p", false).await;
    for stage in STAGES {
        let mark = node.root.join(stage.name());
        let mut spec = node.container("p", &stage.name().to_lowercase(), &["true"]);
        spec.devices.hooks = vec![
            shell_hook(stage, "echo no driver >&2; exit 7"),
            shell_hook(HookStage::Poststop, &format!("echo once >>{}", mark.display())),
        ];
        let expected = (stage != HookStage::Poststop)
            .then(|| format!("{} hook /bin/sh failed (exit status: 7): no driver", stage.name()));
        assert_eq!(node.run(&spec).await.0.start_error, expected);
        assert_eq!(fs::read_to_string(mark).unwrap(), "once\n");
    }
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn poststop_runs_after_a_restart_even_if_the_shim_is_lost() {
    let mut node = TestNode::new("hook-restart");
    node.create_sandbox("p", false).await;
    let trace = node.root.join("trace");
    for name in ["lost", "removed"] {
        let mut spec = node.container("p", name, &["sleep", "1000"]);
        let script = format!("echo {name} >>{}", trace.display());
        spec.devices.hooks.push(shell_hook(HookStage::Poststop, &script));
        node.runtime.start_container(&spec).await.unwrap();
    }
    node.runtime = LinuxRuntime::open(support::options(&node.root)).unwrap();
    let claim = node.root.join("runtime/live/sandboxes/p/containers/p-lost-0").join(records::SHIM);
    let Some(ShimClaim::Shim(shim)) = records::read(&claim).unwrap() else { panic!("no shim") };
    shim.signal(libc::SIGKILL).unwrap();
    let wait = || node.runtime.wait_container("p-lost-0");
    let (first, second) = tokio::join!(wait(), wait());
    assert!(first.unwrap().lost && second.unwrap().lost);
    node.runtime.remove_sandbox("p").await.unwrap();
    assert_eq!(fs::read_to_string(trace).unwrap(), "lost\nremoved\n");
    node.finish(&[]).await;
}
