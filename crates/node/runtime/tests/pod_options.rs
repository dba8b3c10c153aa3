//! Tests non-default sandbox and container options by inspecting them from inside.

use std::{fs, path::Path, process::Command};

use piecework_harness::host_test;
use piecework_runtime::{Mount, Propagation, Rlimit, Runtime, SandboxSpec, Seccomp};

use crate::support::{self, TestNode, sandbox};

#[host_test(Root)]
async fn sandbox_options() {
    let node = TestNode::new("surroundings");
    let host_namespace =
        |kind: &str| fs::read_link(format!("/proc/self/ns/{kind}")).unwrap().display().to_string();
    let spec = SandboxSpec {
        domain: Some("web.default.svc.cluster.local".into()),
        sysctls: vec![
            ("net.ipv4.ip_unprivileged_port_start".into(), "80".into()),
            ("kernel.shm_rmid_forced".into(), "1".into()),
        ],
        resolv_conf: Some("nameserver 192.0.2.53\nsearch default.svc.cluster.local\n".into()),
        hosts: vec!["192.0.2.7\tdatabase".into()],
        ..sandbox("own", true)
    };
    node.runtime.create_sandbox(&spec).await.unwrap();
    let script = "cat /proc/sys/net/ipv4/ip_unprivileged_port_start \
         /proc/sys/kernel/shm_rmid_forced /etc/resolv.conf; tail -n 2 /etc/hosts | cut -f 2-";
    let (_, log) = node.run_script("own", "c", script).await;
    assert_eq!(
        log,
        "80\n1\nnameserver 192.0.2.53\nsearch default.svc.cluster.local\n\
         host-own.web.default.svc.cluster.local\thost-own\ndatabase\n"
    );
    assert_ne!(
        fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start").unwrap().trim(),
        "80"
    );
    node.create_sandbox("plain", true).await;
    let script =
        "cd /proc/sys/net/ipv4; cat ip_unprivileged_port_start ping_group_range | tr '\\t' ' '";
    assert_eq!(
        node.run_script("plain", "c", script).await.1,
        "0\n0 2147483647\n",
        "defaults should match containerd"
    );
    let not_namespaced = SandboxSpec {
        sysctls: vec![("kernel.core_pattern".into(), "x".into())],
        ..sandbox("foreign", true)
    };
    let error = node.runtime.create_sandbox(&not_namespaced).await.unwrap_err().to_string();
    assert!(error.contains("is not namespaced"), "{error}");

    let host = SandboxSpec { host_pid: true, host_ipc: true, ..sandbox("host", false) };
    node.runtime.create_sandbox(&host).await.unwrap();
    let script = "readlink /proc/self/ns/pid; readlink /proc/self/ns/ipc; cat /proc/1/comm; \
         grep -c ' /dev/shm ' /proc/mounts; sleep 100000 & echo begun";
    let (exit, log) = node.run_script("host", "c", script).await;
    let host_init = fs::read_to_string("/proc/1/comm").unwrap();
    assert_eq!(
        log,
        format!("{}\n{}\n{host_init}1\nbegun\n", host_namespace("pid"), host_namespace("ipc")),
        "{exit:?}"
    );
    // Its background process in the host's PID namespace was killed. The cgroup itself is removed
    // later.
    let directories =
        piecework_runtime::state::directories::Directories::new(node.root.join("runtime"));
    let cgroup = format!("{}/host-c-0", directories.cgroup_sandbox("host"));
    node.runtime.remove_sandbox("host").await.unwrap();
    let processes =
        Path::new("/sys/fs/cgroup/pids").join(cgroup.trim_start_matches('/')).join("cgroup.procs");
    assert_eq!(fs::read_to_string(processes).unwrap_or_default(), "");
    node.finish(&["own", "plain", "host"]).await;
}

#[host_test(Root)]
async fn shares_dev_shm_within_a_pod() {
    let node = TestNode::new("shared-memory");
    for (id, share_memory, expected) in [("one", true, "left\n"), ("each", false, "nothing\n")] {
        node.runtime
            .create_sandbox(&SandboxSpec { share_memory, ..sandbox(id, true) })
            .await
            .unwrap();
        let mounted = "grep -c ' /dev/shm tmpfs rw,nosuid,nodev,noexec,.*size=65536k' /proc/mounts";
        let (exit, log) = node
            .run_script(
                id,
                "first",
                &format!("stat -c %a /dev/shm; {mounted}; echo left > /dev/shm/x"),
            )
            .await;
        assert_eq!(log, "1777\n1\n", "{exit:?}");
        // The first container has exited, like an init container or an earlier attempt.
        assert_eq!(
            node.run_script(id, "second", "cat /dev/shm/x 2>/dev/null || echo nothing").await.1,
            expected
        );
    }
    node.finish(&["one", "each"]).await;
}

#[host_test(Root)]
async fn privileges() {
    let node = TestNode::new("privileges");
    node.create_sandbox("p", false).await;
    let status = "grep -E '^(CapBnd|NoNewPrivs|Seccomp):' /proc/self/status | tr '\\t' ' '";
    let host_status = fs::read_to_string("/proc/self/status").unwrap();
    let all_capabilities =
        host_status.lines().find_map(|line| line.strip_prefix("CapBnd:")).unwrap().trim();
    let mut privileged = node.container(
        "p",
        "privileged",
        &[
            "sh",
            "-c",
            &format!(
                "{status}; ls /dev | wc -l; test -r /dev/kmsg && echo kmsg; \
             mount -t tmpfs t /tmp && echo mounted"
            ),
        ],
    );
    privileged.security.privileged = true;
    let (exit, log) = node.run(&privileged).await;
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(
        lines[..3],
        [format!("CapBnd: {all_capabilities}").as_str(), "NoNewPrivs: 0", "Seccomp: 0"],
        "{exit:?} {log}"
    );
    assert!(lines[3].parse::<usize>().unwrap() > 14, "host devices should be present: {log}");
    assert!(
        log.contains("mounted") && log.contains("kmsg") == Path::new("/dev/kmsg").exists(),
        "{log}"
    );

    let mut escalating = node.container("p", "escalating", &["sh", "-c", status]);
    escalating.security.allow_privilege_escalation = true;
    escalating.user = "app".into();
    let (_, log) = node.run(&escalating).await;
    assert!(
        log.ends_with("NoNewPrivs: 0\nSeccomp: 2\n"),
        "seccomp should apply without no_new_privs: {log}"
    );
    let mut non_root = node.container(
        "p",
        "rights",
        &["sh", "-c", "grep -E '^Cap(Eff|Prm|Inh|Amb)' /proc/self/status | cut -f 2"],
    );
    non_root.security.allow_privilege_escalation = true;
    non_root.user = "app".into();
    assert_eq!(
        node.run(&non_root).await.1,
        "0000000000000000\n".repeat(4),
        "CAP_SYS_ADMIN should be dropped after seccomp setup"
    );

    let mut unmasked = node.container(
        "p",
        "unmasked",
        &[
            "sh",
            "-c",
            "grep -cE ' /proc/(sys|bus|keys|timer_list) ' /proc/mounts; \
             grep -c ' /sys/firmware ' /proc/mounts",
        ],
    );
    unmasked.security.unmasked_proc = true;
    let (_, log) = node.run(&unmasked).await;
    assert!(log.starts_with("0\n"), "{log}");

    let mut limited = node.container("p", "limited", &["sh", "-c", "ulimit -c; ulimit -s"]);
    limited.rlimits = vec![
        Rlimit { kind: "CORE".into(), soft: 0, hard: 0 },
        Rlimit { kind: "STACK".into(), soft: 1 << 20, hard: 1 << 20 },
    ];
    assert_eq!(node.run(&limited).await.1, "0\n1024\n");
    limited.id = "p-limited-1".into();
    limited.rlimits = vec![Rlimit { kind: "NONSENSE".into(), soft: 0, hard: 0 }];
    let status = node.runtime.start_container(&limited).await.unwrap();
    assert!(support::expect_exit(&status).start_error.as_ref().unwrap().contains("NONSENSE"));
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn image_volumes_are_writable_with_read_only_root() {
    let node = TestNode::new("image-volumes");
    node.create_sandbox("p", false).await;
    let script = "touch /home/x /new/dir/y && ls /home /new/dir; touch /z || echo no; \
         touch /proc/sys/kernel/x || echo nor; id -u";
    let mut spec = node.container("p", "c", &["sh", "-c", script]);
    spec.security.read_only_root = true;
    spec.image_volumes = vec!["/home".into(), "/new/dir".into(), "/proc/sys".into()];
    let (exit, log) = node.run(&spec).await;
    let lines: Vec<&str> = log.lines().filter(|line| !line.starts_with("touch:")).collect();
    assert_eq!(
        lines,
        ["/home:", "app", "x", "", "/new/dir:", "y", "no", "nor", "0"],
        "{exit:?} {log}"
    );
    spec.id = "p-c-1".into();
    spec.image_volumes = vec!["/".into()];
    assert!(
        node.run(&spec).await.0.start_error.unwrap().contains("not a directory below the root")
    );
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn an_image_volume_is_an_exact_private_copy() {
    let node = TestNode::new("volume-copy");
    let layer = node.root.join("layer");
    fs::create_dir_all(layer.join("v")).unwrap();
    let script = "cp /bin/busybox grep; truncate -s 1G sparse; echo end >> sparse; \
         truncate -s 2G sparse; mkfifo fifo; touch setuid; ln setuid link; \
         ln -s /etc/shadow outside; chown -hR 1000:7 .; chmod 4711 setuid; chmod 2750 .";
    assert!(
        std::process::Command::new("sh")
            .args(["-ec", script])
            .current_dir(layer.join("v"))
            .status()
            .unwrap()
            .success()
    );
    // File capabilities, revision 2: CAP_NET_RAW.
    let capability: Vec<u8> =
        [0x0200_0001_u32, 1 << 13, 0, 0, 0].into_iter().flat_map(u32::to_le_bytes).collect();
    xattr::set(layer.join("v/grep"), "security.capability", &capability).unwrap();
    let script = "cd /v; stat -c '%N %A %u:%g %h %y' *; stat -c '%A %u:%g %y' .; \
         stat -c %s sparse; test $(stat -c %b sparse) -lt 9999; \
         dd if=sparse bs=4 skip=268435456 count=1 2>/dev/null; ./grep CapEff /proc/self/status; \
         mkdir written";
    let mut logs = Vec::new();
    for (pod, volumes) in
        [("plain", vec![]), ("first", vec!["/v".to_owned()]), ("second", vec!["/v".to_owned()])]
    {
        node.create_sandbox(pod, true).await;
        let mut spec = node.container(pod, "c", &["sh", "-ec", script]);
        spec.layers.push(layer.clone());
        spec.user = "app".into();
        spec.image_volumes = volumes;
        let (exit, log) = node.run(&spec).await;
        assert_eq!(exit.exit_code, 0, "{pod}: {exit:?} {log}");
        logs.push(log);
        node.runtime.remove_sandbox(pod).await.unwrap();
    }
    assert_eq!([&logs[1], &logs[2]], [&logs[0]; 2]);
    node.finish(&[]).await;
}

#[host_test(Root)]
async fn users_come_from_the_image_even_if_a_volume_hides_them() {
    let node = TestNode::new("hidden-users");
    node.create_sandbox("p", false).await;
    let etc = node.root.join("etc");
    fs::create_dir(&etc).unwrap();
    let check = r#"test "$(id -u) $(id -G)" = "1000 1001 29""#;
    let mut spec = node.container("p", "c", &["sh", "-c", check]);
    spec.user = "app".into();
    spec.mounts = vec![Mount { source: etc, target: "/etc".into(), ..Mount::default() }];
    let (exit, log) = node.run(&spec).await;
    assert_eq!(exit.exit_code, 0, "{exit:?} {log}");
    let args = std::mem::replace(&mut spec.args, vec!["sleep".into(), "100000".into()]);
    spec.id = "p-c-1".into();
    node.runtime.start_container(&spec).await.unwrap();
    let process = node
        .runtime
        .exec(&spec.id, &piecework_runtime::ExecSpec { args, ..Default::default() })
        .await
        .unwrap();
    assert_eq!(process.exit.await.unwrap(), 0);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn seccomp_profiles_from_files() {
    let node = TestNode::new("profiles");
    node.create_sandbox("p", false).await;
    let profile = node.root.join("profile.json");
    fs::write(
        &profile,
        r#"{"defaultAction": "SCMP_ACT_ALLOW", "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_AARCH64"],
            "syscalls": [{"names": ["mkdir", "mkdirat", "no_such_call"], "action": "SCMP_ACT_ERRNO", "errnoRet": 28},
                         {"names": ["sethostname"], "action": "SCMP_ACT_KILL_PROCESS"}]}"#,
    )
    .unwrap();
    let mut spec = node.container(
        "p",
        "profile",
        &[
            "sh",
            "-c",
            "mkdir /x; touch /y && echo touched; (hostname z); echo $?; \
             grep Seccomp: /proc/self/status",
        ],
    );
    spec.security.seccomp = Seccomp::Localhost(profile);
    let (exit, log) = node.run(&spec).await;
    assert!(log.contains("No space left on device") && log.contains("touched"), "{exit:?} {log}");
    assert!(log.contains("159\n") && log.contains("Seccomp:\t2"), "killed by SIGSYS: {log}");
    spec.id = "p-profile-1".into();
    spec.security.seccomp = Seccomp::Localhost("/nonexistent.json".into());
    let status = node.runtime.start_container(&spec).await.unwrap();
    assert!(
        support::expect_exit(&status)
            .start_error
            .as_ref()
            .unwrap()
            .contains("read seccomp profile /nonexistent.json")
    );
    node.finish(&["p"]).await;
}

fn run_on_host(command: &str) {
    assert!(Command::new("sh").args(["-c", command]).status().unwrap().success(), "{command}");
}

#[host_test(Root)]
async fn mounts() {
    let node = TestNode::new("mounts");
    node.create_sandbox("p", false).await;
    let volume = node.root.join("volume");
    fs::create_dir_all(volume.join("inner")).unwrap();
    // A shared mount with a submount.
    let path = volume.display();
    run_on_host(&format!(
        "mount -t tmpfs t {path} && mount --make-shared {path} && \
         mkdir {path}/inner {path}/later && mount -t tmpfs i {path}/inner"
    ));
    let volume_at =
        |target: &str| Mount { source: volume.clone(), target: target.into(), ..Mount::default() };
    let mut spec = node.container(
        "p",
        "m",
        &[
            "sh",
            "-c",
            "touch /ro/inner/x && echo below; touch /rro/inner/y || echo throughout; \
         grep ' /flags ' /proc/mounts | cut -d ' ' -f 4; read l < /slave/pipe; \
         echo slave=$(ls /slave/later) private=$(ls /private/later)",
        ],
    );
    spec.mounts = vec![
        Mount { read_only: true, ..volume_at("/ro") },
        Mount { read_only: true, recursive_read_only: true, ..volume_at("/rro") },
        Mount { no_suid: true, no_dev: true, no_exec: true, ..volume_at("/flags") },
        Mount { propagation: Propagation::HostToContainer, ..volume_at("/slave") },
        volume_at("/private"),
    ];
    run_on_host(&format!("mkfifo {path}/pipe"));
    node.runtime.start_container(&spec).await.unwrap();
    run_on_host(&format!("mount -t tmpfs l {path}/later && touch {path}/later/z"));
    tokio::task::spawn_blocking({
        let pipe = volume.join("pipe");
        move || fs::write(pipe, "go\n").unwrap()
    })
    .await
    .unwrap();
    let exit = node.runtime.wait_container(&spec.id).await.unwrap();
    let log = node.read_log(&spec);
    assert!(log.contains("below\n") && log.contains("throughout\n"), "{exit:?} {log}");
    assert!(log.contains("nosuid,nodev,noexec"), "{log}");
    assert!(log.contains("slave=z private=\n"), "{log}");
    let mut bidirectional = node.container(
        "p",
        "both",
        &[
            "sh",
            "-c",
            "mkdir -p /shared/made && mount -t tmpfs m /shared/made && touch /shared/made/inside",
        ],
    );
    bidirectional.security.privileged = true;
    bidirectional.mounts =
        vec![Mount { propagation: Propagation::Bidirectional, ..volume_at("/shared") }];
    assert_eq!(node.run(&bidirectional).await.0.exit_code, 0);
    let propagated = volume.join("made/inside").exists();
    run_on_host(&format!("mount --make-private {path}/inner"));
    bidirectional.id = "p-both-1".into();
    bidirectional.mounts[0].source = volume.join("inner");
    let result = node
        .runtime
        .start_container(&bidirectional)
        .await
        .map(|_| ())
        .map_err(|error| error.to_string());
    run_on_host(&format!("umount -R {path}"));
    assert!(propagated, "the container's mount should propagate to the host");
    assert!(
        result
            .as_ref()
            .is_err_and(|reason| reason.contains(&format!("`mount --make-shared {path}/inner`"))),
        "{result:?}"
    );
    let mut inside_proc = node.container("p", "proc", &["true"]);
    std::os::unix::fs::symlink("/proc/1", volume.join("process")).unwrap();
    let rows = [
        (vec![volume_at("/proc/sys")], None, "inside /proc"),
        (vec![], Some("/proc/1/comm".to_owned()), "inside /proc"),
        (vec![volume_at("/data"), volume_at("/data/process/comm")], None, "resolves into /proc"),
        (vec![volume_at("/data")], Some("/data/process/comm".to_owned()), "resolves into /proc"),
    ];
    for (number, (mounts, message, reason)) in rows.into_iter().enumerate() {
        inside_proc.id = format!("p-proc-{number}");
        inside_proc.mounts = mounts;
        inside_proc.termination_message_path = message;
        let status = node.runtime.start_container(&inside_proc).await.unwrap();
        let result = support::expect_exit(&status).start_error.clone().unwrap();
        assert!(result.contains(reason), "{result}");
    }
    node.finish(&["p"]).await;
}
