//! What a container sees of its confinement, side by side with what Debian's containerd gives the same program.
//!
//! In: the same script in a container of each. Out: one fact a line; every difference is in the table below with its reason.
//! Never: passes over a fact that differs without a row, or over one that only one side has.
#![allow(unsafe_code)]
#![allow(clippy::unwrap_used)]

mod support;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

use piecework_harness::{host_test, main};
use support::{Node, busybox};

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

/// Facts that may differ, by the beginning of their key: why.
const DIFFERENCES: &[(&str, &str)] = &[
    ("namespace cgroup", "containers have one of their own here; `ctr run` shares the machine's"),
    ("mount /sys/fs/cgroup", "shown read-only here, as CRI does; `ctr run` shows none"),
    ("mount /etc/", "host name, hosts and resolver are the Pod's; `ctr run` gives none"),
    ("mount /run", "containerd covers /run with a filesystem in memory; images keep theirs here, as with CRI"),
    ("mount / ", "an overlay here, the bare directory there"),
    ("mount /proc/", "the same paths are hidden, by /dev/null or an empty directory of other filesystems"),
    ("mount /sys/firmware", "as before"),
    ("mount /sys/devices/virtual/powercap", "hidden here"),
    ("hidden /proc/interrupts", "hidden here (runtimes newer than this containerd do so too)"),
    ("hidden /sys/devices/virtual/powercap", "hidden here (runtimes newer than this containerd do so too)"),
    ("Seccomp_filters", "two filters there, one here"),
    ("limit Max open files", "the hard limit leaves room here (524288), as systemd's containerd.service does"),
    ("path", "with sbin directories here"),
    ("SigIgn", "none is ignored here; containerd hands down what it was started with"),
];

/// Facts that never may differ, and what they are: a script that prints nothing would agree with itself.
const SAME: &[(&str, &str)] = &[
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

fn facts(text: &str) -> BTreeMap<String, String> {
    let lines = text.lines().filter_map(|line| line.strip_prefix("FACT ")?.split_once(" = "));
    lines.map(|(key, value)| (key.to_owned(), value.trim().to_owned())).collect()
}

/// A containerd of our own, in a directory, which ends with it.
struct Containerd {
    process: Child,
    address: String,
}

impl Containerd {
    fn start(directory: &Path) -> Self {
        let address = directory.join("socket").display().to_string();
        let config = directory.join("config.toml");
        let text = format!(
            "version = 2\nroot = {:?}\nstate = {:?}\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n[grpc]\naddress = {address:?}\n",
            directory.join("root"),
            directory.join("state")
        );
        fs::write(&config, text).unwrap();
        let mut process = Command::new("containerd").arg("-c").arg(&config).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(process.stderr.take().unwrap()).lines();
        assert!(lines.by_ref().any(|line| line.unwrap().contains("successfully booted")), "containerd started");
        // It goes on logging.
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
async fn confinement_is_what_containerd_gives() {
    let node = Node::new("containerd");
    node.sandbox("p", true).await;
    let (exit, ours) = node.shell("p", "facts", SCRIPT).await;
    assert_eq!(exit.exit_code, 0, "{exit:?} {ours}");
    let directory = node.root.join("containerd");
    fs::create_dir(&directory).unwrap();
    assert!(Command::new("cp").arg("-a").arg(busybox()).arg(directory.join("rootfs")).status().unwrap().success());
    let containerd = Containerd::start(&directory);
    let theirs = containerd.run(&directory.join("rootfs"), &format!("piecework-test-{}", std::process::id()), SCRIPT);
    drop(containerd);
    let (ours, theirs) = (facts(&ours), facts(&theirs));
    for (key, value) in SAME {
        assert_eq!(ours.get(*key).map(String::as_str), Some(*value), "{key}");
    }
    let keys: BTreeSet<&String> = ours.keys().chain(theirs.keys()).collect();
    let mut unexplained = Vec::new();
    for key in keys {
        let (mine, other) = (ours.get(key), theirs.get(key));
        // Numbers of namespaces always differ; that both have one of their own is what counts.
        let own = key.starts_with("namespace ") && key != "namespace user" && mine.is_some() && other.is_some();
        if mine == other || own || DIFFERENCES.iter().any(|(start, _)| format!("{key} ").starts_with(start)) {
            continue;
        }
        unexplained.push(format!("{key}: {mine:?} here, {other:?} there"));
    }
    assert!(unexplained.is_empty(), "{unexplained:#?}");
    for kind in ["mnt", "pid", "ipc", "uts", "net", "cgroup"] {
        let machine = fs::read_link(format!("/proc/self/ns/{kind}")).unwrap().display().to_string();
        assert_ne!(ours[&format!("namespace {kind}")], machine, "{kind}");
    }
    node.finish(&["p"]).await;
}
