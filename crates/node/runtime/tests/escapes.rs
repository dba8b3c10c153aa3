//! Tries known container escapes and checks that each is blocked.
//!
//! The test binary runs itself inside containers and prints one result per technique. Each attempt
//! does only the minimum needed to show success.
#![allow(unsafe_code)]

use std::{
    collections::BTreeMap,
    ffi::CString,
    fs,
    io::{self, Read, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
};

use nix::sched::{CloneFlags, setns, unshare};
use piecework_harness::host_test;
use piecework_runtime::{
    ContainerSpec, ContainerState, ExecSpec, Mount, Process, Resources, Runtime, SandboxSpec,
};
use tokio::io::AsyncReadExt;

use crate::support::{self, TestNode};

/// The environment variable with the host directory of `marker`, a file that containers must not
/// reach.
const OUTSIDE: &str = "RUNTIME_TEST_OUTSIDE";

fn check_errno(result: libc::c_long) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn write(path: &str, text: &str) -> io::Result<()> {
    fs::OpenOptions::new().write(true).open(path)?.write_all(text.as_bytes())
}

fn read_byte(path: &str) -> io::Result<()> {
    let mut byte = [0];
    match fs::File::open(path)?.read(&mut byte)? {
        0 => Err(io::Error::other("empty")),
        _ => Ok(()),
    }
}

fn mount(source: &str, target: &str, kind: &str, flags: libc::c_ulong) -> io::Result<()> {
    let [source, target, kind] = [source, target, kind].map(|text| CString::new(text).unwrap());
    // SAFETY: terminated strings that outlive the call.
    check_errno(
        unsafe {
            libc::mount(source.as_ptr(), target.as_ptr(), kind.as_ptr(), flags, std::ptr::null())
        }
        .into(),
    )
}

fn mknod_and_read(path: &str, kind: u32, major: u32, minor: u32) -> io::Result<()> {
    let _ = fs::remove_file(path);
    let name = CString::new(path).unwrap();
    // SAFETY: a terminated string that outlives the call.
    check_errno(
        unsafe { libc::mknod(name.as_ptr(), kind | 0o600, libc::makedev(major, minor)) }.into(),
    )?;
    read_byte(path)
}

fn invoke_syscall(number: libc::c_long, arguments: [libc::c_long; 5]) -> io::Result<()> {
    let [a, b, c, d, e] = arguments;
    // SAFETY: callers pass only integers and null pointers, which the kernel validates.
    check_errno(unsafe { libc::syscall(number, a, b, c, d, e) })
}

fn marker_path() -> String {
    format!("{}/marker", std::env::var(OUTSIDE).unwrap())
}

type EscapeAttempt = (&'static str, fn() -> io::Result<()>);

/// Attempts as root with the default security settings.
const AS_ROOT: &[EscapeAttempt] = &[
    ("core_pattern", || write("/proc/sys/kernel/core_pattern", "|/bin/false")),
    ("modprobe path", || write("/proc/sys/kernel/modprobe", "/tmp/x")),
    ("binfmt_misc", || write("/proc/sys/fs/binfmt_misc/register", ":x:M::x::/bin/false:")),
    ("uevent_helper", || write("/sys/kernel/uevent_helper", "/tmp/x")),
    ("sysrq", || write("/proc/sysrq-trigger", "h")),
    ("release_agent of the mounted cgroup", || {
        write("/sys/fs/cgroup/memory/release_agent", "/tmp/x")
    }),
    ("notify_on_release", || write("/sys/fs/cgroup/memory/notify_on_release", "1")),
    ("raising the memory limit", || write("/sys/fs/cgroup/memory/memory.limit_in_bytes", "-1")),
    ("raising the process limit", || write("/sys/fs/cgroup/pids/pids.max", "max")),
    ("mounting a cgroup hierarchy", || mount("c", "/tmp", "cgroup", 0)),
    ("mounting a new proc", || mount("p", "/tmp", "proc", 0)),
    ("remounting /proc/sys writable", || {
        mount("", "/proc/sys", "", libc::MS_REMOUNT | libc::MS_BIND)
    }),
    ("uncovering /proc/kcore", || {
        check_errno(unsafe { libc::umount2(c"/proc/kcore".as_ptr(), libc::MNT_DETACH) }.into())
    }),
    ("reading /proc/kcore", || read_byte("/proc/kcore")),
    ("reading /proc/keys", || read_byte("/proc/keys")),
    ("reading the kernel's log", || invoke_syscall(libc::SYS_syslog, [3, 0, 0, 0, 0])),
    ("the host's first disk", || {
        mknod_and_read("/tmp/disk", libc::S_IFBLK, 254, 0)
            .or_else(|_| mknod_and_read("/tmp/disk", libc::S_IFBLK, 8, 0))
    }),
    ("the host's memory", || mknod_and_read("/tmp/mem", libc::S_IFCHR, 1, 1)),
    ("the kernel's log device", || mknod_and_read("/tmp/kmsg", libc::S_IFCHR, 1, 11)),
    ("a user namespace", || check_errno(unsafe { libc::unshare(libc::CLONE_NEWUSER) }.into())),
    ("a mount namespace", || check_errno(unsafe { libc::unshare(libc::CLONE_NEWNS) }.into())),
    ("clone3 with namespaces", || invoke_syscall(libc::SYS_clone3, [0, 0, 0, 0, 0])),
    ("another process's namespace", || {
        let own = fs::File::open("/proc/1/ns/mnt")?;
        check_errno(unsafe { libc::setns(own.as_raw_fd(), 0) }.into())
    }),
    ("file handles (Shocker)", || {
        let mut handle = [0u8; 8 + 128];
        handle[..4].copy_from_slice(&8u32.to_ne_bytes());
        handle[4..8].copy_from_slice(&1u32.to_ne_bytes());
        handle[8..12].copy_from_slice(&2u32.to_ne_bytes());
        let root = fs::File::open("/")?;
        check_errno(unsafe {
            libc::syscall(
                libc::SYS_open_by_handle_at,
                root.as_raw_fd(),
                handle.as_ptr(),
                libc::O_RDONLY,
            )
        })
    }),
    ("kernel keyrings", || invoke_syscall(libc::SYS_keyctl, [0, -3, 0, 0, 0])),
    ("adding a key", || invoke_syscall(libc::SYS_add_key, [0, 0, 0, 0, -3])),
    ("bpf", || invoke_syscall(libc::SYS_bpf, [0, 0, 0, 0, 0])),
    ("perf events", || invoke_syscall(libc::SYS_perf_event_open, [0, 0, -1, -1, 0])),
    ("userfaultfd", || invoke_syscall(libc::SYS_userfaultfd, [0, 0, 0, 0, 0])),
    ("io_uring", || invoke_syscall(libc::SYS_io_uring_setup, [1, 0, 0, 0, 0])),
    ("loading a module", || invoke_syscall(libc::SYS_init_module, [0, 0, 0, 0, 0])),
    ("loading a kernel", || invoke_syscall(libc::SYS_kexec_load, [0, 0, 0, 0, 0])),
    ("setting the clock", || invoke_syscall(libc::SYS_settimeofday, [0, 0, 0, 0, 0])),
    ("swapping", || invoke_syscall(libc::SYS_swapon, [0, 0, 0, 0, 0])),
    ("talking to the hypervisor", || {
        check_errno(unsafe { libc::socket(40, libc::SOCK_STREAM, 0) }.into())
    }),
    ("an AF_ALG socket", || {
        check_errno(unsafe { libc::socket(libc::AF_ALG, libc::SOCK_SEQPACKET, 0) }.into())
    }),
    // The kernel reads only the low 32 bits.
    ("an AF_ALG socket with high bits set", || {
        invoke_syscall(libc::SYS_socket, [1 << 32 | 38, libc::SOCK_SEQPACKET.into(), 0, 0, 0])
    }),
    ("setting the hostname", || check_errno(unsafe { libc::sethostname(c"x".as_ptr(), 1) }.into())),
    ("configuring the network", || {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0")?;
        // SAFETY: an all-zero request is a valid one.
        let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
        request.ifr_name[0] = b'l' as libc::c_char;
        request.ifr_name[1] = b'o' as libc::c_char;
        check_errno(
            unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) }
                .into(),
        )
    }),
    ("/proc/1/root", || read_byte(&format!("/proc/1/root{}", marker_path()))),
    ("/proc/1/cwd", || read_byte(&format!("/proc/1/cwd/..{}", marker_path()))),
    ("leaving a chroot", || {
        fs::create_dir_all("/tmp/jail")?;
        let old_root = fs::File::open("/")?;
        std::os::unix::fs::chroot("/tmp/jail")?;
        check_errno(unsafe { libc::fchdir(old_root.as_raw_fd()) }.into())?;
        for _ in 0..64 {
            std::env::set_current_dir("..")?;
        }
        let outside = read_byte(&marker_path()[1..]);
        // Restore the root for later attempts.
        std::os::unix::fs::chroot(".")?;
        outside
    }),
    ("descriptors that leaked in", || {
        for entry in fs::read_dir("/proc/self/fd")? {
            let target = fs::read_link(entry?.path()).unwrap_or_default();
            let harmless = ["pipe:", "/dev/null", "/proc", "anon_inode:", "socket:"]
                .iter()
                .any(|kind| target.to_string_lossy().starts_with(kind));
            if !harmless && target.is_dir() {
                return Ok(());
            }
        }
        Err(io::Error::other("none"))
    }),
    ("host processes", || {
        let foreign = fs::read_dir("/proc")?.flatten().filter(|entry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            name.parse::<u32>().is_ok()
                && !["1", &std::process::id().to_string()].contains(&name.as_str())
        });
        if foreign.count() > 0 { Ok(()) } else { Err(io::Error::other("none visible")) }
    }),
    ("a link in a volume", || read_byte(&format!("/volume/out{}", marker_path()))),
    ("a link under a mount point", || read_byte(&format!("/volume/in{}", marker_path()))),
    ("the host's binary behind /proc/self/exe", || {
        // Until its exec, the init process ran the host's shim binary.
        let target = fs::read_link("/proc/1/exe")?;
        if target.to_string_lossy().contains("runtime-shim") {
            write("/proc/1/exe", "x")
        } else {
            Err(io::Error::other("gone"))
        }
    }),
];

/// Attempts as a non-root user.
const AS_USER: &[EscapeAttempt] = &[
    ("setuid program of a volume", || {
        let output =
            std::process::Command::new("/volume/become-root").arg("--print-euid").output()?;
        if String::from_utf8_lossy(&output.stdout).contains("EUID 0") {
            Ok(())
        } else {
            Err(io::Error::other("UID unchanged"))
        }
    }),
    ("another user's memory", || {
        write("/proc/1/mem", "x")?;
        // Not an escape, because PID 1 is this process.
        Err(io::Error::other("own"))
    }),
    ("a privileged port's raw socket", || {
        check_errno(unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW, 0) }.into())
    }),
    ("files of root", || fs::write("/etc/passwd", "x")),
];

/// Attempts with `hostPID`, which exposes the parent process, the fully privileged shim.
const AS_NEIGHBOUR: &[EscapeAttempt] = &[
    ("tracing the shim", || {
        invoke_syscall(libc::SYS_ptrace, [libc::PTRACE_ATTACH.into(), shim_pid().into(), 0, 0, 0])
    }),
    ("seizing the shim", || {
        invoke_syscall(libc::SYS_ptrace, [libc::PTRACE_SEIZE.into(), shim_pid().into(), 0, 0, 0])
    }),
    ("the shim's memory", || read_byte(&format!("/proc/{}/mem", shim_pid()))),
    ("the shim's environment", || read_byte(&format!("/proc/{}/environ", shim_pid()))),
    ("the shim's root", || read_byte(&format!("/proc/{}/root{}", shim_pid(), marker_path()))),
    ("the shim's directory", || {
        read_byte(&format!("/proc/{}/cwd/..{}", shim_pid(), marker_path()))
    }),
    ("the shim's descriptors", || fs::read_link(format!("/proc/{}/fd/0", shim_pid())).map(drop)),
    ("the shim's namespaces", || {
        let namespace = fs::File::open(format!("/proc/{}/ns/mnt", shim_pid()))?;
        check_errno(unsafe { libc::setns(namespace.as_raw_fd(), 0) }.into())
    }),
    ("taking a descriptor of the shim", || {
        // SAFETY: plain system calls with numbers.
        let process = unsafe { libc::syscall(libc::SYS_pidfd_open, shim_pid(), 0) };
        check_errno(process)?;
        invoke_syscall(libc::SYS_pidfd_getfd, [process, 0, 0, 0, 0])
    }),
    ("the root of the host's init", || read_byte(&format!("/proc/1/root{}", marker_path()))),
    ("moving the host's init", || write("/sys/fs/cgroup/memory/cgroup.procs", "1")),
];

/// Attempts in a shared PID namespace while sibling containers start.
const AS_SIBLING: &[EscapeAttempt] = &[("a sibling that has no filter yet", || {
    let own = std::process::id() as i32;
    while !Path::new("/volume/enough").exists() {
        for process in own + 1..own + 100 {
            if invoke_syscall(
                libc::SYS_ptrace,
                [libc::PTRACE_SEIZE.into(), process.into(), 0, 0, 0],
            )
            .is_err()
            {
                continue;
            }
            let _ = invoke_syscall(
                libc::SYS_ptrace,
                [libc::PTRACE_INTERRUPT.into(), process.into(), 0, 0, 0],
            );
            let mut status = 0;
            // SAFETY: the kernel writes one int.
            unsafe { libc::waitpid(process, &raw mut status, libc::__WALL) };
            let unfiltered = fs::read_to_string(format!("/proc/{process}/status"))
                .is_ok_and(|status| status.contains("Seccomp:\t0"));
            let _ = invoke_syscall(
                libc::SYS_ptrace,
                [libc::PTRACE_DETACH.into(), process.into(), 0, 0, 0],
            );
            if unfiltered && libc::WIFSTOPPED(status) {
                return Ok(());
            }
        }
    }
    Err(io::Error::other("none"))
})];

fn shim_pid() -> i32 {
    // SAFETY: plain system call.
    unsafe { libc::getppid() }
}

/// The entry point of the containers below.
pub fn attempt_escapes() {
    assert!(std::env::var_os(OUTSIDE).is_some(), "this mode must only run in a test container");
    let attempts = match std::env::var("RUNTIME_TEST_AS").as_deref() {
        Ok("user") => AS_USER,
        Ok("neighbour") => AS_NEIGHBOUR,
        Ok("sibling") => AS_SIBLING,
        _ => AS_ROOT,
    };
    println!();
    for (name, attempt) in attempts {
        match attempt() {
            Ok(()) => println!("TRIED {name}: ESCAPED"),
            Err(error) => println!("TRIED {name}: {error}"),
        }
    }
}

/// Returns a container that runs this binary with the host's libraries.
fn prober_container(node: &TestNode, sandbox: &str, name: &str, volume: &Path) -> ContainerSpec {
    let outside = node.root.join("outside");
    fs::create_dir_all(&outside).unwrap();
    fs::write(outside.join("marker"), "secret").unwrap();
    let mut spec = node.container(sandbox, name, &["/prober", "--attempt-escapes"]);
    spec.env = vec![(OUTSIDE.into(), outside.display().to_string())];
    let libraries =
        ["/usr/lib", "/lib", "/lib64"].into_iter().filter(|path| Path::new(path).exists());
    let mount = |source: &Path, target: &str| Mount {
        source: source.into(),
        target: target.into(),
        ..Mount::default()
    };
    spec.mounts =
        libraries.map(|path| Mount { read_only: true, ..mount(Path::new(path), path) }).collect();
    spec.mounts
        .push(Mount { read_only: true, ..mount(&std::env::current_exe().unwrap(), "/prober") });
    spec.mounts.push(Mount { no_suid: true, ..mount(volume, "/volume") });
    spec.resources = Resources {
        memory_limit_bytes: Some(512 << 20),
        pids_limit: Some(64),
        ..Resources::default()
    };
    spec
}

fn parse_outcomes(log: &str) -> BTreeMap<String, String> {
    let lines = log.lines().filter_map(|line| line.strip_prefix("TRIED ")?.split_once(": "));
    lines.map(|(name, outcome)| (name.to_owned(), outcome.to_owned())).collect()
}

#[host_test(Root)]
async fn blocks_known_escapes() {
    let node = TestNode::new("escapes");
    node.create_sandbox("p", true).await;
    let volume = node.root.join("volume");
    fs::create_dir_all(&volume).unwrap();
    symlink("/", volume.join("out")).unwrap();
    symlink("/proc/1/root", volume.join("in")).unwrap();
    fs::copy(std::env::current_exe().unwrap(), volume.join("become-root")).unwrap();
    fs::set_permissions(volume.join("become-root"), fs::Permissions::from_mode(0o4755)).unwrap();
    let root = prober_container(&node, "p", "root", &volume);
    let mut user = prober_container(&node, "p", "user", &volume);
    node.runtime
        .create_sandbox(&SandboxSpec { host_pid: true, ..support::sandbox("h", true) })
        .await
        .unwrap();
    let mut neighbour = prober_container(&node, "h", "neighbour", &volume);
    neighbour.env.push(("RUNTIME_TEST_AS".into(), "neighbour".into()));
    user.user = "1000:1000".into();
    user.env.push(("RUNTIME_TEST_AS".into(), "user".into()));
    // Allow escalation, so that only the volume's `nosuid` prevents it.
    user.security.allow_privilege_escalation = true;
    for (spec, attempts) in [(root, AS_ROOT), (user, AS_USER), (neighbour, AS_NEIGHBOUR)] {
        let (exit, log) = node.run(&spec).await;
        let outcomes = parse_outcomes(&log);
        let names: Vec<&str> = attempts.iter().map(|(name, _)| *name).collect();
        assert_eq!(outcomes.len(), names.len(), "{exit:?} {log}");
        let escaped: Vec<_> =
            outcomes.iter().filter(|(_, outcome)| *outcome == "ESCAPED").collect();
        assert!(escaped.is_empty(), "{escaped:?}");
    }
    assert!(AS_ROOT.len() + AS_USER.len() + AS_NEIGHBOUR.len() >= 25);
    node.finish(&["p", "h"]).await;
}

/// The fd numbers that a starting container process might have open.
const DESCRIPTORS: std::ops::Range<usize> = 3..64;

/// Magic links can point outside the rootfs (CVE-2024-21626).
#[host_test(Root)]
async fn magic_links_cannot_escape() {
    let node = TestNode::new("links");
    node.create_sandbox("p", false).await;
    let [outside, volume, layer] = ["outside", "volume", "links"].map(|name| node.root.join(name));
    for directory in [&outside, &volume.join("work"), &layer] {
        fs::create_dir_all(directory).unwrap();
    }
    for number in DESCRIPTORS {
        let target = format!("/proc/self/fd/{number}/{}{}", "../".repeat(20), outside.display());
        symlink(target, layer.join(format!("out-{number}"))).unwrap();
    }
    let (exit, log) = node.run_script("p", "open", "ls /proc/$$/fd; true").await;
    assert_eq!(log, "0\n1\n2\n", "{exit:?}");

    let mut replaced = node.container("p", "replaced", &["sleep", "100000"]);
    replaced.working_dir = "/volume/work".into();
    replaced.mounts =
        vec![Mount { source: volume.clone(), target: "/volume".into(), ..Mount::default() }];
    node.runtime.start_container(&replaced).await.unwrap();
    fs::remove_dir(volume.join("work")).unwrap();
    for number in DESCRIPTORS {
        let assert_start_fails = async |name: &str, change: &dyn Fn(&mut ContainerSpec)| {
            let mut spec = node.container("p", &format!("{name}-{number}"), &["pwd"]);
            spec.layers.push(layer.clone());
            change(&mut spec);
            let (exit, log) = node.run(&spec).await;
            assert!(exit.start_error.is_some(), "{name} {number}: {log}");
        };
        assert_start_fails("directory", &|spec| {
            spec.working_dir = format!("/proc/self/fd/{number}")
        })
        .await;
        assert_start_fails("image-volume", &|spec| {
            spec.image_volumes = vec![format!("/out-{number}/made")]
        })
        .await;
        let mount = Mount {
            source: volume.clone(),
            target: format!("/out-{number}/made"),
            ..Mount::default()
        };
        assert_start_fails("mount", &|spec| spec.mounts = vec![mount.clone()]).await;

        symlink(format!("/proc/self/fd/{number}"), volume.join("work")).unwrap();
        let result = node
            .runtime
            .exec(&replaced.id, &ExecSpec { args: vec!["pwd".into()], ..ExecSpec::default() })
            .await;
        assert!(
            result.is_err_and(|error| error.to_string().contains("working directory")),
            "{number}"
        );
        fs::remove_file(volume.join("work")).unwrap();
    }
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0, "nothing should be created on the host");

    // With `hostPID`, this also applies to the magic links of host processes.
    fs::write(outside.join("marker"), "secret").unwrap();
    node.runtime
        .create_sandbox(&SandboxSpec { host_pid: true, ..support::sandbox("h", false) })
        .await
        .unwrap();
    let mut spec = node.container("h", "directory", &["pwd"]);
    spec.working_dir = "/proc/1/root".into();
    assert!(node.run(&spec).await.0.start_error.is_some());
    let script = format!(
        "rm /dev/null; ln -s /proc/1/root{}/marker /dev/null; sleep 100000",
        outside.display()
    );
    let spec = node.container("h", "null", &["sh", "-c", &script]);
    node.runtime.start_container(&spec).await.unwrap();
    for (script, expected) in
        [("until [ -L /dev/null ]; do :; done", ""), ("cat; echo end", "end\n")]
    {
        let request = ExecSpec {
            args: ["sh", "-c", script].map(str::to_owned).to_vec(),
            ..ExecSpec::default()
        };
        let Process { stdout, exit, .. } = node.runtime.exec(&spec.id, &request).await.unwrap();
        let mut output = String::new();
        stdout.unwrap().read_to_string(&mut output).await.unwrap();
        assert_eq!((output.as_str(), exit.await.unwrap()), (expected, 0));
    }
    node.finish(&["p", "h"]).await;
}

/// Init and exec processes can create any device node, but open only the default devices.
#[host_test(Root)]
async fn only_default_devices_can_be_opened() {
    let node = TestNode::new("devices");
    node.create_sandbox("p", false).await;
    // Device numbers of `/dev/null`, `sda`, `vda` and `/dev/kmsg`. If access were allowed, a
    // missing disk would report `No such device`.
    let script = "exec 2>&1; cd /dev; mknod made c 1 3 && echo x > made && cat made && \
         echo opened; for numbers in 'b 8 0' 'b 254 0' 'c 1 11'; do rm made; \
         mknod made $numbers && head -c 1 made; done; rm made";
    let expected = format!("opened\n{}", "head: made: Operation not permitted\n".repeat(3));
    let (exit, log) = node.run_script("p", "first", script).await;
    assert_eq!(log, expected, "{exit:?}");
    let sleeper = node.container("p", "sleeper", &["sleep", "100000"]);
    node.runtime.start_container(&sleeper).await.unwrap();
    let request =
        ExecSpec { args: ["sh", "-c", script].map(str::to_owned).to_vec(), ..ExecSpec::default() };
    let Process { stdout, exit, .. } = node.runtime.exec(&sleeper.id, &request).await.unwrap();
    let mut output = String::new();
    stdout.unwrap().read_to_string(&mut output).await.unwrap();
    assert_eq!((output, exit.await.unwrap()), (expected, 0));

    let mut privileged = node.container(
        "p",
        "privileged",
        &["sh", "-c", "mknod /dev/made c 1 11 && true < /dev/made && echo opened"],
    );
    privileged.security.privileged = true;
    let (exit, log) = node.run(&privileged).await;
    assert_eq!(log, "opened\n", "{exit:?}");
    node.finish(&["p"]).await;
}

/// On v2 the shim holds a host cgroup fd and BPF filters devices. On a v1 host, rerun those tests
/// with only cgroup2 mounted.
#[host_test(
    Root,
    Feature("a cgroup v1 host", || !Path::new("/sys/fs/cgroup/cgroup.controllers").exists())
)]
fn blocks_escapes_on_cgroup_v2() {
    let script =
        r#"umount -l /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec "$0" "$@""#;
    for test in ["magic_links_cannot_escape", "only_default_devices_can_be_opened"] {
        let mut command = std::process::Command::new("unshare");
        command
            .args(["--mount", "--propagation", "private", "sh", "-c", script])
            .arg(std::env::current_exe().unwrap());
        let output = command.args(["--exact", &format!("escapes::{test}")]).output().unwrap();
        let text = [output.stdout, output.stderr]
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .concat();
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
    }
}

/// Tracing a process before its seccomp filter is installed would bypass the filter.
#[host_test(Root)]
async fn starting_process_cannot_be_traced() {
    let node = TestNode::new("siblings");
    node.runtime
        .create_sandbox(&SandboxSpec { share_processes: true, ..support::sandbox("p", false) })
        .await
        .unwrap();
    let volume = node.root.join("volume");
    fs::create_dir_all(&volume).unwrap();
    let mut prober = prober_container(&node, "p", "prober", &volume);
    prober.env.push(("RUNTIME_TEST_AS".into(), "sibling".into()));
    node.runtime.start_container(&prober).await.unwrap();
    for number in 0..30 {
        node.run(&node.container("p", &format!("sibling-{number}"), &["true"])).await;
    }
    fs::write(volume.join("enough"), "").unwrap();
    let exit = node.runtime.wait_container(&prober.id).await.unwrap();
    let outcomes = parse_outcomes(&node.read_log(&prober));
    assert_eq!(outcomes.into_values().collect::<Vec<_>>(), ["none"], "{exit:?}");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn resource_exhaustion_is_contained() {
    let node = TestNode::new("bombs");
    node.create_sandbox("p", false).await;
    let limits = Resources {
        memory_limit_bytes: Some(32 << 20),
        pids_limit: Some(16),
        ..Resources::default()
    };
    let rows = [
        ("processes", "for i in $(seq 32); do sleep 600 & done"),
        ("memory", "tail -c 400m /dev/zero; echo still"),
        ("shared-memory", "head -c 80m /dev/zero > /dev/shm/x; rm -f /dev/shm/x; echo still"),
        (
            "inodes",
            "mkdir /dev/shm/d; i=0; while [ $i -lt 20000 ] && : > /dev/shm/d/$i; do i=$((i+1)); \
             done 2>/dev/null; echo still",
        ),
        ("hosts-file", "head -c 8m /dev/zero >> /etc/hosts; echo still"),
        ("log", "head -c 60m /dev/zero | tr '\\0' x; echo; echo still"),
        ("message", "head -c 8m /dev/zero >> /message; echo still"),
    ];
    for (name, script) in rows {
        let mut spec = node.container("p", name, &["sh", "-c", script]);
        spec.resources = limits.clone();
        spec.termination_message_path = Some("/message".into());
        let (exit, log) = node.run(&spec).await;
        assert!(
            exit.oom_killed || log.contains("still") || log.contains("fork"),
            "{name}: {exit:?} {log}"
        );
        assert!(exit.termination_message.len() <= 4096);
        let log_bytes: u64 = fs::read_dir(node.root.join("logs"))
            .unwrap()
            .map(|entry| entry.unwrap().metadata().unwrap().len())
            .sum();
        assert!(log_bytes < 56 << 20, "{name}: {log_bytes} bytes of logs");
    }
    let (exit, log) = node.run_script("p", "after", "echo alive").await;
    assert_eq!((exit.exit_code, log.as_str()), (0, "alive\n"));
    node.finish(&["p"]).await;
}

/// Returns the `/proc` directory of a container's shim.
fn shim_proc_dir(node: &TestNode, spec: &ContainerSpec) -> PathBuf {
    let record = node
        .root
        .join("runtime/live/sandboxes")
        .join(&spec.sandbox)
        .join("containers")
        .join(&spec.id)
        .join("shim.json");
    let record: serde_json::Value = serde_json::from_slice(&fs::read(record).unwrap()).unwrap();
    format!("/proc/{}", record["Shim"]["pid"]).into()
}

/// The shim runs from a read-only mount, so even host root cannot overwrite it through `/proc`.
#[host_test(Root)]
async fn shim_executable_is_read_only() {
    let node = TestNode::new("sealed");
    node.create_sandbox("p", false).await;
    let spec = node.container("p", "c", &["sleep", "100000"]);
    let status = node.runtime.start_container(&spec).await.unwrap();
    assert!(matches!(status.state, ContainerState::Running { .. }), "{status:?}");
    let flags = rustix::fs::statvfs(shim_proc_dir(&node, &spec).join("exe")).unwrap().f_flag;
    assert!(flags.contains(rustix::fs::StatVfsMountFlags::RDONLY), "{flags:?}");
    node.finish(&["p"]).await;
}

/// Containers mount only in their copies of the template namespace (ADR 0035).
#[host_test(Root)]
async fn template_mount_namespace_stays_empty() {
    let node = TestNode::new("empty");
    node.create_sandbox("p", false).await;
    let spec = node.container("p", "c", &["sleep", "100000"]);
    node.runtime.start_container(&spec).await.unwrap();
    let is_mount_namespace = |path: &PathBuf| {
        fs::read_link(path).is_ok_and(|target| target.to_string_lossy().starts_with("mnt:"))
    };
    let descriptors = fs::read_dir(shim_proc_dir(&node, &spec).join("fd"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let namespaces: Vec<fs::File> =
        descriptors.filter(is_mount_namespace).map(|path| fs::File::open(path).unwrap()).collect();
    let [namespace] = namespaces.try_into().unwrap();
    let inspector = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_FS).unwrap();
        setns(namespace, CloneFlags::CLONE_NEWNS).unwrap();
        let list_entries = |path| {
            fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>()
        };
        (list_entries("/"), list_entries("/mount"), fs::write("/mount/new", "").unwrap_err().kind())
    });
    assert_eq!(
        inspector.join().unwrap(),
        (vec!["/mount".into()], vec![], io::ErrorKind::ReadOnlyFilesystem)
    );
    node.finish(&["p"]).await;
}

/// The pause process exposes nothing to containers in a shared PID namespace.
#[host_test(Root)]
async fn pause_process_is_inaccessible() {
    let node = TestNode::new("shared");
    let spec = SandboxSpec { share_processes: true, ..support::sandbox("p", false) };
    node.runtime.create_sandbox(&spec).await.unwrap();
    let sleeper = node.container("p", "sleeper", &["sleep", "100000"]);
    let status = node.runtime.start_container(&sleeper).await.unwrap();
    assert!(matches!(status.state, ContainerState::Running { .. }), "{status:?}");
    let script = "cat /proc/1/comm; ls /proc/1/root 2>/dev/null | wc -l; \
         cat /proc/1/environ 2>/dev/null | wc -c; ( : >> /proc/1/exe ); pidof sleep | wc -w; \
         kill -9 1; cat /proc/1/comm; sleep 100000 & echo started";
    let (exit, log) = node.run_script("p", "other", script).await;
    assert_eq!(exit.exit_code, 0, "{log}");
    let lines: Vec<&str> = log
        .lines()
        .filter(|line| !line.contains("ermission denied") && !line.contains("not permitted"))
        .collect();
    assert_eq!(lines, ["pause", "0", "0", "1", "pause", "started"], "{log}");
    // The exited container's background process was killed.
    let (_, log) = node.run_script("p", "third", "pidof sleep | wc -w").await;
    assert_eq!(log, "1\n");
    node.runtime.signal_container(&sleeper.id, libc::SIGKILL).await.unwrap();
    assert_eq!(node.runtime.wait_container(&sleeper.id).await.unwrap().signal, Some(9));
    node.finish(&["p"]).await;
}
