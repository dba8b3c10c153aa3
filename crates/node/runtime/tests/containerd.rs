//! Compares container isolation with containerd by running the same script under both.
//!
//! Every difference must be listed in `DIFFERENCES` with a reason.
#![allow(unsafe_code)]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

use piecework_harness::host_test;

use crate::support::{TestNode, busybox};

/// Prints `FACT key = value` lines.
const SCRIPT: &str = r#"
grep -E '^(Cap|NoNewPrivs|Seccomp|SigIgn|SigBlk)' /proc/self/status | while read k v; do echo "FACT ${k%:} = $v"; done
for n in mnt pid ipc uts net cgroup user; do echo "FACT namespace $n = $(readlink /proc/self/ns/$n)"; done
cut -d' ' -f2-4 /proc/mounts | while read target kind options; do
  flags=""; for f in ro nosuid nodev noexec; do case ",$options," in *,$f,*) flags="$flags $f";; esac; done
  echo "FACT mount $target = $kind$flags"
done
for d in /dev/*; do echo "FACT device ${d#/dev/} = $(stat -c '%F %t:%T %a' $d 2>/dev/null)"; done
tail -n +2 /proc/self/limits | while read -r line; do
  name=$(echo "$line" | sed 's/  .*//'); echo "FACT limit $name =" ${line#"$name"}
done
for p in /proc/acpi /proc/asound /proc/interrupts /proc/kcore /proc/keys /proc/latency_stats /proc/sched_debug /proc/scsi /proc/timer_list /proc/timer_stats /sys/devices/virtual/powercap /sys/firmware; do
  if [ -d $p ]; then echo "FACT hidden $p = $(ls $p | wc -l) entries"; elif [ -e $p ]; then echo "FACT hidden $p = $(head -c 1 $p 2>/dev/null | wc -c) bytes"; fi
done
for p in /proc/sys/kernel/core_pattern /proc/sysrq-trigger /proc/irq/default_smp_affinity /sys/kernel/uevent_helper; do
  [ -e $p ] && { if ( : >> $p ) 2>/dev/null; then echo "FACT writable $p = yes"; else echo "FACT writable $p = no"; fi; }
done
echo "FACT id = $(id -u):$(id -g)"; echo "FACT umask = $(umask)"; echo "FACT directory = $(pwd)"; echo "FACT pid = $$"
echo "FACT path = $PATH"; echo "FACT descriptors = $(ls /proc/self/fd | grep -c '^[012]$')"
"#;

/// Key prefixes that may differ, with the reason.
const DIFFERENCES: &[(&str, &str)] = &[
    ("namespace cgroup", "private here; `ctr run` shares the host's"),
    ("mount /sys/fs/cgroup", "shown read-only here, as CRI does; `ctr run` shows none"),
    ("mount /etc/", "host name, hosts and resolver are the Pod's; `ctr run` gives none"),
    ("mount /run", "containerd mounts a tmpfs on /run; we keep the image's, as with CRI"),
    ("mount / ", "an overlay here, the bare directory there"),
    (
        "mount /proc/",
        "the same paths are hidden, by /dev/null or an empty directory of other filesystems",
    ),
    ("mount /sys/firmware", "masked by a different filesystem"),
    ("mount /sys/devices/virtual/powercap", "hidden here"),
    ("hidden /proc/interrupts", "hidden here (runtimes newer than this containerd do so too)"),
    (
        "hidden /sys/devices/virtual/powercap",
        "hidden here (runtimes newer than this containerd do so too)",
    ),
    ("Seccomp_filters", "two filters there, one here"),
    (
        "limit Max open files",
        "the hard limit is higher here (524288), as under systemd's containerd.service",
    ),
    ("path", "with sbin directories here"),
    ("SigIgn", "none is ignored here; containerd passes on inherited dispositions"),
];

/// Fixed expectations, so that the comparison cannot pass on empty output.
const EXPECTED: &[(&str, &str)] = &[
    ("CapBnd", "00000000a80425fb"),
    ("CapEff", "00000000a80425fb"),
    ("CapInh", "0000000000000000"),
    ("CapAmb", "0000000000000000"),
    ("NoNewPrivs", "1"),
    ("SigIgn", "0000000000000000"),
    ("SigBlk", "0000000000000000"),
    ("Seccomp", "2"),
    ("mount /proc", "proc nosuid nodev noexec"),
    ("mount /sys", "sysfs ro nosuid nodev noexec"),
    ("mount /dev", "tmpfs nosuid"),
    ("mount /dev/shm", "tmpfs nosuid nodev noexec"),
    ("mount /dev/pts", "devpts nosuid noexec"),
    ("device null", "character special file 1:3 666"),
    ("writable /proc/sys/kernel/core_pattern", "no"),
    ("pid", "1"),
    ("id", "0:0"),
    ("umask", "0022"),
];

fn parse_facts(text: &str) -> BTreeMap<String, String> {
    let lines = text.lines().filter_map(|line| line.strip_prefix("FACT ")?.split_once(" = "));
    lines.map(|(key, value)| (key.to_owned(), value.trim().to_owned())).collect()
}

/// A private containerd instance, stopped on drop.
struct Containerd {
    process: Child,
    address: String,
}

impl Containerd {
    fn start(directory: &Path) -> Self {
        let address = directory.join("socket").display().to_string();
        let config = directory.join("config.toml");
        let text = format!(
            "version = 2\nroot = {:?}\nstate = {:?}\ndisabled_plugins = \
             [\"io.containerd.grpc.v1.cri\"]\n[grpc]\naddress = {address:?}\n",
            directory.join("root"),
            directory.join("state")
        );
        fs::write(&config, text).unwrap();
        let mut process = Command::new("containerd")
            .arg("-c")
            .arg(&config)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stderr.take().unwrap()).lines();
        assert!(
            lines.by_ref().any(|line| line.unwrap().contains("successfully booted")),
            "containerd started"
        );
        // Keep draining its log.
        std::thread::spawn(move || lines.for_each(drop));
        Containerd { process, address }
    }

    fn run(&self, root: &Path, id: &str, script: &str) -> String {
        let output = Command::new("ctr")
            .args(["-a", &self.address, "run", "--rm", "--seccomp", "--rootfs"])
            .arg(root)
            .args([id, "/bin/sh", "-c", script])
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Containerd {
    fn drop(&mut self) {
        // SAFETY: plain system call; the process is our child and not reaped yet.
        unsafe { libc::kill(self.process.id() as i32, libc::SIGTERM) };
        let _ = self.process.wait();
    }
}

#[host_test(Root, Program("containerd"), Program("ctr"))]
async fn confinement_matches_containerd() {
    let node = TestNode::new("containerd");
    node.create_sandbox("p", true).await;
    let (exit, actual) = node.run_script("p", "facts", SCRIPT).await;
    assert_eq!(exit.exit_code, 0, "{exit:?} {actual}");
    let directory = node.root.join("containerd");
    fs::create_dir(&directory).unwrap();
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(busybox())
            .arg(directory.join("rootfs"))
            .status()
            .unwrap()
            .success()
    );
    let containerd = Containerd::start(&directory);
    let reference = containerd.run(
        &directory.join("rootfs"),
        &format!("piecework-test-{}", std::process::id()),
        SCRIPT,
    );
    drop(containerd);
    let actual = parse_facts(&actual);
    let reference = parse_facts(&reference);
    for (key, value) in EXPECTED {
        assert_eq!(actual.get(*key).map(String::as_str), Some(*value), "{key}");
    }
    let keys: BTreeSet<&String> = actual.keys().chain(reference.keys()).collect();
    let mut unexplained = Vec::new();
    for key in keys {
        let actual_value = actual.get(key);
        let reference_value = reference.get(key);
        // Namespace inode numbers always differ, so only require that both are present.
        let is_private_namespace = key.starts_with("namespace ")
            && key != "namespace user"
            && actual_value.is_some()
            && reference_value.is_some();
        if actual_value == reference_value
            || is_private_namespace
            || DIFFERENCES.iter().any(|(prefix, _)| format!("{key} ").starts_with(prefix))
        {
            continue;
        }
        unexplained.push(format!(
            "{key}: {actual_value:?} with piecework, {reference_value:?} with containerd"
        ));
    }
    assert!(unexplained.is_empty(), "{unexplained:#?}");
    for kind in ["mnt", "pid", "ipc", "uts", "net", "cgroup"] {
        let host = fs::read_link(format!("/proc/self/ns/{kind}")).unwrap().display().to_string();
        assert_ne!(actual[&format!("namespace {kind}")], host, "{kind}");
    }
    node.finish(&["p"]).await;
}
