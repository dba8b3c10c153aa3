//! Tests users, capabilities, seccomp, namespaces, paths and limits by inspecting real containers.
#![allow(unsafe_code)]

use std::{collections::BTreeMap, fs, path::Path};

use piecework_harness::host_test;
use piecework_runtime::{Mount, Resources, Runtime, Seccomp};

use crate::support::{TestNode, sandbox};

fn parse_status(status: &str) -> BTreeMap<&str, &str> {
    status
        .lines()
        .filter_map(|line| line.split_once(':'))
        .map(|(key, value)| (key, value.trim()))
        .collect()
}

#[host_test(Root)]
async fn capabilities_seccomp_and_no_new_privileges() {
    let node = TestNode::new("caps");
    node.create_sandbox("p", false).await;
    let host_status = fs::read_to_string("/proc/self/status").unwrap();
    let host_status = parse_status(&host_status);
    let available = u64::from_str_radix(host_status["CapBnd"], 16).unwrap();
    let mut drop_all = node.container("p", "drop", &["cat", "/proc/self/status"]);
    drop_all.security.drop_capabilities = vec!["ALL".into()];
    drop_all.security.add_capabilities = vec!["CAP_CHOWN".into()];
    let mut user = node.container("p", "user", &["cat", "/proc/self/status"]);
    user.user = "app".into();
    let mut unconfined = node.container("p", "unconfined", &["cat", "/proc/self/status"]);
    unconfined.security.seccomp = Seccomp::Unconfined;
    let default = 0xa804_25fb & available;
    let rows = [
        (node.container("p", "default", &["cat", "/proc/self/status"]), default, default, "2"),
        (drop_all, 1, 1, "2"),
        (user, 0, default, "2"),
        (unconfined, default, default, "0"),
    ];
    for (spec, effective, bounding, seccomp) in rows {
        let (exit, log) = node.run(&spec).await;
        assert_eq!(exit.exit_code, 0, "{exit:?} {log}");
        let status = parse_status(&log);
        let mask = |name: &str| u64::from_str_radix(status[name], 16).unwrap();
        assert_eq!(
            (mask("CapEff"), mask("CapPrm"), mask("CapBnd")),
            (effective, effective, bounding),
            "{}",
            spec.name
        );
        assert_eq!((mask("CapInh"), mask("CapAmb")), (0, 0), "{}", spec.name);
        assert_eq!((status["Seccomp"], status["NoNewPrivs"]), (seccomp, "1"), "{}", spec.name);
        assert_eq!(mask("SigIgn") | mask("SigBlk"), 0, "no signal should be ignored or blocked");
        assert_eq!(
            status.get("THP_enabled"),
            host_status.get("THP_enabled"),
            "containers should not inherit the shim's THP setting"
        );
        let speculation = "Speculation_Store_Bypass";
        assert_eq!(
            status.get(speculation),
            host_status.get(speculation),
            "{}: seccomp should not enable the mitigation",
            spec.name
        );
    }
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn file_capabilities_apply_with_no_new_privs() {
    let node = TestNode::new("file-caps");
    node.create_sandbox("p", false).await;
    let program = node.root.join("cat");
    fs::copy("/bin/busybox", &program).unwrap();
    // Revision 2, effective at once; CAP_NET_RAW is permitted (capabilities(7), "File capability
    // extended attribute versioning").
    let attribute: Vec<u8> =
        [0x0200_0001_u32, 1 << 13, 0, 0, 0].into_iter().flat_map(u32::to_le_bytes).collect();
    let path = std::ffi::CString::new(program.to_str().unwrap()).unwrap();
    // SAFETY: both strings are NUL-terminated, and the length matches the buffer.
    assert_eq!(
        unsafe {
            libc::setxattr(
                path.as_ptr(),
                c"security.capability".as_ptr(),
                attribute.as_ptr().cast(),
                attribute.len(),
                0,
            )
        },
        0
    );
    let mut spec = node.container("p", "c", &["/own/cat", "/proc/self/status"]);
    spec.user = "app".into();
    spec.mounts = vec![Mount {
        source: program,
        target: "/own/cat".into(),
        read_only: true,
        ..Mount::default()
    }];
    let (exit, log) = node.run(&spec).await;
    assert_eq!(
        (parse_status(&log)["CapEff"], parse_status(&log)["NoNewPrivs"]),
        ("0000000000002000", "1"),
        "{exit:?}"
    );
    node.finish(&["p"]).await;
}

const LOGIN_UID: &str = "/proc/thread-self/loginuid";

/// Gives the calling thread the login UID of an interactive session. Returns false if the kernel
/// does not allow changing it again.
fn set_login_uid() -> bool {
    ["1000", "4294967295", "1000"].into_iter().all(|uid| fs::write(LOGIN_UID, uid).is_ok())
}

#[host_test(
    Root,
    Feature("a mutable login UID", || std::thread::spawn(set_login_uid).join().unwrap())
)]
async fn login_uid_is_unset_in_containers() {
    assert!(set_login_uid());
    let node = TestNode::new("login");
    node.create_sandbox("p", false).await;
    // Set the login UID as sshd and cron do.
    let (exit, log) = node.run_script(
        "p",
        "c",
        "cat /proc/self/loginuid; echo; echo 1001 > /proc/self/loginuid; cat /proc/self/loginuid"
    ).await;
    fs::write(LOGIN_UID, "4294967295").unwrap();
    assert_eq!(log, "4294967295\n1001\n", "{exit:?}");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn denies_privileged_system_calls() {
    let node = TestNode::new("calls");
    node.create_sandbox("p", false).await;
    let mut admin = node.container(
        "p",
        "admin",
        &["sh", "-c", "mount -t tmpfs t /tmp && echo mounted; unshare -m true && echo unshared"],
    );
    admin.security.add_capabilities = vec!["SYS_ADMIN".into()];
    let (_, log) = node.run(&admin).await;
    assert_eq!(log, "mounted\nunshared\n");
    let script = "mount -t tmpfs t /tmp; unshare -m true; unshare -U true; hostname x; \
         swapoff -a; mknod /d b 254 0 && cat /d; date -s @0; true";
    let (exit, log) = node.run_script("p", "plain", script).await;
    assert_eq!(exit.exit_code, 0);
    let denied = log
        .lines()
        .filter(|line| line.contains("not permitted") || line.contains("ermission denied"))
        .count();
    assert!(denied >= 6, "{log}");
    let (_, log) = node
        .run_script("p", "threads", "(sleep 0; echo forked) & wait; date +%Y | grep -c 20")
        .await;
    assert_eq!(log, "forked\n1\n");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn any_user_can_open_its_output() {
    let node = TestNode::new("stdio");
    node.create_sandbox("p", false).await;
    let mut spec = node.container(
        "p",
        "out",
        &[
            "sh",
            "-c",
            "echo nothing > /dev/null && echo a > /dev/stdout; echo b > /dev/stderr; \
             echo c >> /proc/self/fd/1",
        ],
    );
    spec.user = "app".into();
    let (exit, log) = node.run(&spec).await;
    let mut lines: Vec<&str> = log.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["a", "b", "c"], "{exit:?}");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn namespaces_and_paths() {
    let node = TestNode::new("paths");
    node.create_sandbox("own", true).await;
    node.create_sandbox("host", false).await;
    let links = "for n in mnt pid ipc uts net cgroup; do readlink /proc/self/ns/$n; done";
    let host_namespaces: Vec<String> = ["mnt", "pid", "ipc", "uts", "net", "cgroup"]
        .iter()
        .map(|kind| fs::read_link(format!("/proc/self/ns/{kind}")).unwrap().display().to_string())
        .collect();
    let (_, first) = node.run_script("own", "a", links).await;
    let (_, second) = node.run_script("own", "b", links).await;
    let (_, host) = node.run_script("host", "a", links).await;
    let [first, second, host] =
        [&first, &second, &host].map(|log| log.lines().map(str::to_owned).collect::<Vec<_>>());
    for index in 0..6 {
        assert_ne!(first[index], host_namespaces[index]);
        // The other namespaces are per container, but may reuse an inode number.
        if (2..5).contains(&index) {
            assert_eq!(first[index], second[index], "ipc, uts and net belong to the Pod");
        }
        assert_eq!(host[index] == host_namespaces[index], index == 4, "{}", host[index]);
    }
    let script = "hostname; cat /etc/hostname; echo $HOSTNAME $HOME $PATH; echo $$; \
         cat /proc/keys /proc/interrupts /proc/timer_list 2>/dev/null | wc -c; \
         ls /sys/firmware | wc -l; echo 1 2>/dev/null > /proc/sys/kernel/pid_max || echo ro-sys; \
         touch /sys/x 2>/dev/null || echo ro-sysfs; echo 1 2>/dev/null > /proc/sysrq-trigger || \
         echo ro-sysrq; touch /sys/fs/cgroup/memory/x 2>/dev/null || echo ro-cgroup; \
         echo -1 2>/dev/null > /sys/fs/cgroup/pids/pids.max || echo ro-limit; ls /dev | tr '\\n\
         ' ' '; echo; for m in /proc /sys /dev/shm /dev/mqueue /dev/pts; \
         do grep -c \" $m \" /proc/mounts; done; cat /proc/self/cgroup | grep -c piecework";
    let (exit, log) = node.run_script("own", "see", script).await;
    let expected = "host-own\nhost-own\nhost-own /root \
         /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\n1\n0\n0\nro-sys\nro-sysfs\n\
         ro-sysrq\nro-cgroup\nro-limit\nfd full mqueue null ptmx pts random shm stderr stdin \
         stdout tty urandom zero \n1\n1\n1\n1\n1\n0\n";
    assert_eq!(log, expected, "{exit:?}");
    node.finish(&["own", "host"]).await;
}

#[host_test(Root)]
async fn environment_user_directory_and_mounts() {
    let node = TestNode::new("env");
    node.create_sandbox("p", false).await;
    let volume = node.root.join("volume");
    fs::create_dir_all(volume.join("sub")).unwrap();
    fs::write(volume.join("sub/file"), "content\n").unwrap();
    let mut spec = node.container(
        "p",
        "all",
        &[
            "sh",
            "-c",
            "pwd; id; echo $A:$HOME:$PATH; cat /v/sub/file; echo w > /v/w || echo read-only; \
         touch /root-file && echo rw; ls -ld /work/new | cut -c1-10",
        ],
    );
    spec.user = "app".into();
    spec.supplemental_groups = vec![4242];
    spec.working_dir = "/work/new".into();
    spec.env = vec![("A".into(), "1 2".into()), ("PATH".into(), "/bin".into())];
    spec.mounts = vec![Mount {
        source: volume.clone(),
        target: "/v".into(),
        read_only: true,
        ..Mount::default()
    }];
    let (exit, log) = node.run(&spec).await;
    assert_eq!(exit.exit_code, 0, "{log}");
    let assert_logged = |text: &str| assert!(log.contains(text), "{text} in {log}");
    assert_logged(
        "/work/new\nuid=1000(app) gid=1001(app) groups=29(audio),1001(app),4242\n\
         1 2:/home/app:/bin\n",
    );
    assert_logged("content\n");
    assert_logged("/v/w: Read-only file system\n");
    assert_logged("read-only\n");
    assert_logged("drwxr-xr-x\n");
    assert!(!log.contains("rw\n"), "{log}");

    let mut spec = node.container(
        "p",
        "ro",
        // Discard stderr, which interleaves unpredictably with stdout.
        &[
            "sh",
            "-c",
            "touch /x 2>/dev/null || echo refused; touch /tmpfs/y && echo fine; \
             echo -n last words > /dev/termination-log",
        ],
    );
    spec.security.read_only_root = true;
    spec.termination_message_path = Some("/dev/termination-log".into());
    spec.mounts = vec![Mount {
        source: volume.clone(),
        target: "/tmpfs".into(),
        read_only: false,
        ..Mount::default()
    }];
    let (exit, log) = node.run(&spec).await;
    assert_eq!(log, "refused\nfine\n");
    assert_eq!(exit.termination_message, "last words");
    let mut spec = node.container(
        "p",
        "escape",
        &[
            "sh",
            "-c",
            "rm -f /etc/message; ln -s /etc/shadow /etc/message; \
             head -c 9000 /dev/zero | tr '\\0' m > /m/essage",
        ],
    );
    spec.termination_message_path = Some("/m/essage".into());
    let (exit, _) = node.run(&spec).await;
    assert_eq!(exit.termination_message, "m".repeat(4096));
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn memory_and_process_limits() {
    let node = TestNode::new("limits");
    node.create_sandbox("p", false).await;
    let mut spec = node.container("p", "oom", &["sh", "-c", "exec tail -c 200000000 /dev/zero"]);
    spec.resources = Resources { memory_limit_bytes: Some(16 << 20), ..Resources::default() };
    let (exit, _) = node.run(&spec).await;
    assert_eq!((exit.oom_killed, exit.exit_code, exit.signal), (true, 137, Some(9)));
    let mut spec = node.container(
        "p",
        "pids",
        &["sh", "-c", "for i in 1 2 3 4 5 6 7 8 9; do sleep 1000 & done; echo all"],
    );
    spec.resources = Resources {
        pids_limit: Some(4),
        cpu_shares: Some(512),
        cpu_quota_micros: Some(50_000),
        oom_score_adj: Some(500),
        ..Resources::default()
    };
    let (exit, log) = node.run(&spec).await;
    assert!(!exit.oom_killed && log.contains("can't fork"), "{exit:?} {log}");
    let (files, expected) = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        ("cpu.weight cpu.max pids.max", "20\n50000 100000\n40\n500\n")
    } else {
        ("cpu/cpu.shares cpu/cpu.cfs_quota_us pids/pids.max", "512\n50000\n40\n500\n")
    };
    let script = format!("cd /sys/fs/cgroup; cat {files} /proc/self/oom_score_adj");
    let mut spec = node.container("p", "files", &["sh", "-c", &script]);
    spec.resources = Resources {
        pids_limit: Some(40),
        cpu_shares: Some(512),
        cpu_quota_micros: Some(50_000),
        oom_score_adj: Some(500),
        ..Resources::default()
    };
    let (_, log) = node.run(&spec).await;
    assert_eq!(log, expected);

    let mut pod = sandbox("q", false);
    pod.resources = Resources { memory_limit_bytes: Some(16 << 20), ..Resources::default() };
    node.runtime.create_sandbox(&pod).await.unwrap();
    let (exit, _) =
        node.run(&node.container("q", "oom", &["tail", "-c", "200000000", "/dev/zero"])).await;
    assert!(exit.oom_killed, "the Pod's limit should apply: {exit:?}");
    node.finish(&["p", "q"]).await;
}

#[host_test(Root)]
async fn pod_oom_kills_only_the_victim_container() {
    let node = TestNode::new("oom-group");
    let mut pod = sandbox("p", false);
    pod.resources.memory_limit_bytes = Some(64 << 20);
    pod.share_memory = true;
    pod.share_processes = true;
    node.runtime.create_sandbox(&pod).await.unwrap();
    // With this much charged to the Pod, no container is evidently the cause.
    node.run_script(
        "p",
        "ballast",
        "head -c 20m /dev/zero > /dev/shm/ballast; mkfifo /dev/shm/end",
    )
    .await;
    let sibling = node.container("p", "sibling", &["cat", "/dev/shm/end"]);
    node.runtime.start_container(&sibling).await.unwrap();
    for (name, rest) in [("continues", "sleep 60; echo published"), ("exits", "true")] {
        let script = format!("dd if=/dev/zero of=/dev/null bs=100M count=1; {rest}");
        let mut spec = node.container("p", name, &["sh", "-c", &script]);
        spec.resources.oom_score_adj = Some(1000);
        let (exit, log) = node.run(&spec).await;
        assert_eq!(
            (exit.exit_code, exit.oom_killed, log.contains("published")),
            (137, true, false),
            "{name}"
        );
    }
    node.run_script("p", "end", "timeout 60 sh -c ': > /dev/shm/end'").await;
    let exit = node.runtime.wait_container(&sibling.id).await.unwrap();
    assert_eq!((exit.exit_code, exit.oom_killed), (0, false));
    node.finish(&["p"]).await;
}

#[host_test(Root, Program("/usr/bin/perl"))]
async fn ordinary_dynamic_programs_run_under_the_filter() {
    let node = TestNode::new("dynamic");
    node.create_sandbox("p", true).await;
    let rows: &[(&str, &[&str], &str)] = &[
        (
            "pi",
            &["/usr/bin/perl", "-Mbignum=bpi", "-wle", "print bpi(30)"],
            "3.14159265358979323846264338328\n",
        ),
        (
            "threads",
            &[
                "/usr/bin/perl",
                "-Mthreads",
                "-we",
                "print threads->create(sub { `echo thread` })->join",
            ],
            "thread\n",
        ),
        (
            "sockets",
            &[
                "/usr/bin/perl",
                "-MIO::Socket::INET",
                "-we",
                "print IO::Socket::INET->new(Listen=>1, LocalAddr=>'0.0.0.0') ? 'listens' : $@, \
                 qq(\\n)",
            ],
            "listens\n",
        ),
        (
            "time",
            &[
                "/usr/bin/perl",
                "-MTime::HiRes=usleep,time",
                "-we",
                "my $t = time; usleep 1000; print time > $t ? qq(later\\n) : qq(never\\n)",
            ],
            "later\n",
        ),
    ];
    for (name, args, expected) in rows {
        let mut spec = node.container("p", name, args);
        spec.mounts = ["/usr", "/lib", "/lib64"]
            .map(|path| Mount {
                source: path.into(),
                target: path.into(),
                read_only: true,
                ..Mount::default()
            })
            .to_vec();
        let (exit, log) = node.run(&spec).await;
        assert_eq!(&log, expected, "{name}: {exit:?}");
    }
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn upper_layers_shadow_lower_ones_and_stay_unchanged() {
    let node = TestNode::new("layers");
    node.create_sandbox("p", false).await;
    let mut spec = node.container(
        "p",
        "layers",
        &["sh", "-c", "cat /etc/n /n0 /n39; echo changed > /etc/n; rm /n0; cat /etc/n"],
    );
    for number in 0..40 {
        // The name contains mount option separators.
        let layer = node.root.join(format!("layer:{number},\\"));
        fs::create_dir_all(layer.join("etc")).unwrap();
        fs::write(layer.join("etc/n"), format!("{number}\n")).unwrap();
        fs::write(layer.join(format!("n{number}")), format!("only {number}\n")).unwrap();
        spec.layers.push(layer);
    }
    let (exit, log) = node.run(&spec).await;
    assert_eq!(log, "39\nonly 0\nonly 39\nchanged\n", "{exit:?}");
    assert_eq!(fs::read_to_string(spec.layers[40].join("etc/n")).unwrap(), "39\n");
    assert!(spec.layers[1].join("n0").exists());
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn a_container_is_in_its_cgroups_and_its_shim_is_not() {
    let node = TestNode::new("cgroups");
    node.create_sandbox("p", false).await;
    let spec = node.container("p", "c", &["sleep", "1000"]);
    node.runtime.start_container(&spec).await.unwrap();
    let directories =
        piecework_runtime::state::directories::Directories::new(node.root.join("runtime"));
    let container_cgroup = format!("{}/{}", directories.cgroup_sandbox("p"), spec.id);
    let directory = directories.container("p", &spec.id).unwrap();
    let read_pid = |name: &str| {
        let record: serde_json::Value =
            serde_json::from_slice(&fs::read(directory.join(name)).unwrap()).unwrap();
        record.pointer("/init/pid").or(record.pointer("/Shim/pid")).unwrap().as_i64().unwrap()
    };
    let read_cgroups = |pid: i64| fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let inside = read_cgroups(read_pid("running.json"));
    let shim = read_cgroups(read_pid("shim.json"));
    assert_eq!(
        shim,
        fs::read_to_string("/proc/self/cgroup").unwrap(),
        "the shim should stay in the agent's cgroup"
    );
    let shared = directories.cgroup_shared();
    // A container that could modify the shared cgroup gets its own.
    let mut admin = node.container("p", "admin", &["sleep", "1000"]);
    admin.security.add_capabilities = vec!["SYS_ADMIN".into()];
    node.runtime.start_container(&admin).await.unwrap();
    let record =
        fs::read(directories.container("p", &admin.id).unwrap().join("running.json")).unwrap();
    let admin_cgroups = read_cgroups(
        serde_json::from_slice::<serde_json::Value>(&record).unwrap()["init"]["pid"]
            .as_i64()
            .unwrap(),
    );
    let admin_cgroup = format!("{}/{}", directories.cgroup_sandbox("p"), admin.id);
    // No container may be in a root cgroup, because mounting that hierarchy would expose all of it.
    assert!(
        inside.lines().chain(admin_cgroups.lines()).all(|line| !line.ends_with(":/")),
        "{inside} {admin_cgroups}"
    );
    let expected = [
        ("cpu", &container_cgroup),
        ("cpuacct", &container_cgroup),
        ("cpuset", &shared),
        ("devices", &shared),
        ("memory", &container_cgroup),
        ("pids", &container_cgroup),
    ];
    for (controller, path) in expected
        .iter()
        .filter(|(controller, _)| Path::new("/sys/fs/cgroup").join(controller).is_dir())
    {
        assert!(
            inside.lines().any(|line| line.ends_with(&format!(":{controller}:{path}"))),
            "{controller}: {inside}"
        );
        assert!(
            admin_cgroups
                .lines()
                .any(|line| line.ends_with(&format!(":{controller}:{admin_cgroup}"))),
            "{controller}: {admin_cgroups}"
        );
    }
    for path in [&shared, &admin_cgroup] {
        let devices = Path::new("/sys/fs/cgroup/devices")
            .join(path.trim_start_matches('/'))
            .join("devices.list");
        if devices.exists() {
            let list = fs::read_to_string(devices).unwrap();
            assert!(
                !list.contains("a *:*")
                    && list.contains("c 1:3 rwm")
                    && !list.contains("b *:* rwm"),
                "{list}"
            );
        }
    }
    node.finish(&["p"]).await;
}
