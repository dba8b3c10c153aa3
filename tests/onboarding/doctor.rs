//! Tests `piecework doctor` on hosts that are broken inside private namespaces.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    process::{Command, Output},
};

use nix::sched::{CloneFlags, unshare};
use piecework_fixture::{Server, busybox_layout, copy_program, job, repository, text};
use piecework_harness::{host_test, smoke_test};
use serde_json::Value;
use tempfile::TempDir;

const AS_NOBODY: &str = "./unprivileged-user \"$PWD\"";
/// Runs a command as an ordinary user in a user namespace that allows no further ones.
const WITHOUT_USER_NAMESPACES: &str = "unshare --map-user=1000 --map-group=1000 --keep-caps sh -c \
    'echo 0 > /proc/sys/user/max_user_namespaces && \
     exec setpriv --inh-caps=-all --ambient-caps=-all \"$@\"' sh";

/// Private mount and network namespaces for the test's thread, with a disk at `home`.
struct TestHost {
    directory: TempDir,
}

impl TestHost {
    fn new() -> Self {
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET).unwrap();
        let host = Self { directory: tempfile::tempdir().unwrap() };
        let path = host.directory.path();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        copy_program(&path.join("piecework"));
        let script = repository().join("testing/fixture/unprivileged-user");
        std::os::unix::fs::symlink(script, path.join("unprivileged-user")).unwrap();
        host.run(
            "mount --make-rprivate /; mkdir home tun; mount -t tmpfs -o size=4G home home
             ip link set lo up; echo 0 > /proc/sys/net/ipv4/ip_forward",
        );
        host
    }

    fn try_run(&self, script: &str) -> Output {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(self.directory.path()).env_remove("SUDO_USER");
        command.output().unwrap()
    }

    fn run(&self, script: &str) -> String {
        let output = self.try_run(script);
        assert!(output.status.success(), "{script}: {}", text(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs the doctor under `wrapper`, and asserts that it leaves nothing behind.
    fn diagnose(&self, wrapper: &str) -> Report {
        let snapshot = "find home; ip -br link; cat /proc/sys/net/ipv4/ip_forward
            nft -s list ruleset || true; grep -F \"$PWD\" /proc/mounts";
        let before = self.run(snapshot);
        let output = self.try_run(&format!(
            "unshare --mount {wrapper} ./piecework doctor --data-dir 'home/a, b/data' -o json"
        ));
        assert!(output.stderr.is_empty(), "{}", text(&output));
        assert_eq!(self.run(snapshot), before);
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let checks = report["checks"].as_array().unwrap().clone();
        let has_failure = checks.iter().any(|check| check["status"] == "failure");
        assert_eq!(output.status.code(), Some(has_failure.into()), "{report:#}");
        assert_eq!(report["ok"], !has_failure);
        Report { checks, verdicts: (report["host"] == true, report["containers"] == true) }
    }
}

impl Drop for TestHost {
    fn drop(&mut self) {
        self.try_run("while umount --lazy home; do :; done");
    }
}

struct Report {
    checks: Vec<Value>,
    /// Whether `--host` commands can run, and whether containers can.
    verdicts: (bool, bool),
}

impl Report {
    /// Asserts the status of a check, and returns its fix as a script.
    #[track_caller]
    fn expect(&self, name: &str, status: &str) -> String {
        let check = self.checks.iter().find(|check| check["name"] == name).unwrap();
        assert_eq!(check["status"], status, "{name}: {:#?}", self.checks);
        serde_json::from_value::<Vec<String>>(check["fix"].clone()).unwrap().join("\n")
    }
}

#[smoke_test(Root, Program("nft"))]
fn passes_beside_a_running_server() {
    let host = TestHost::new();
    let _server = Server::start_in(&host.directory.path().join("home/data"), &[]);
    let report = host.run("./piecework doctor --data-dir home/data");
    assert!(report.contains("ran a test container") && !report.contains('\x1b'), "{report}");
    assert!(report.contains("sent packets"), "{report}");
    host.run("./piecework get nodes --data-dir home/data");
}

#[host_test(Root, Program("nft"))]
fn names_the_package_of_a_missing_nft() {
    let host = TestHost::new();
    // The runtime looks in /usr/sbin whatever the PATH is.
    host.run(
        "sbin=$(dirname $(realpath $(command -v nft))); mkdir home/mask; mknod home/mask/nft c 0 0
         mount -t overlay -o lowerdir=home/mask:$sbin overlay $sbin
         echo ID=fedora > home/os-release; mount --bind home/os-release /etc/os-release",
    );
    let report = host.diagnose("");
    assert_eq!(report.expect("nftables", "warning"), "dnf install nftables");
    report.expect("container", "ok");
}

#[host_test(Root, Program("nft"), Program("iptables"))]
fn its_commands_open_the_firewall() {
    let host = TestHost::new();
    host.run(
        "nft 'add table inet site; add chain inet site routed \
             { type filter hook forward priority 0; policy drop; }'
         iptables -P INPUT DROP",
    );
    host.run(&host.diagnose("").expect("firewall", "warning"));
    // The runtime gets past Docker's policy by itself.
    host.run(
        "iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER; iptables -P FORWARD DROP",
    );
    host.diagnose("").expect("firewall", "ok");
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn runs_rootless_with_and_without_subordinate_ids() {
    let host = TestHost::new();
    host.run("echo other:100000:65536 > ids");
    let report = host.diagnose(AS_NOBODY);
    assert_eq!(
        report.expect("subordinate-ids", "warning"),
        "sudo usermod --add-subuids 165536-231071 --add-subgids 165536-231071 nobody"
    );
    report.expect("container", "ok");
    host.run("echo nobody:165536:65536 >> ids");
    let report = host.diagnose(AS_NOBODY);
    for name in ["user-namespaces", "subordinate-ids", "slirp4netns", "container"] {
        report.expect(name, "ok");
    }
}

#[host_test(Root)]
fn reports_everything_without_user_namespaces() {
    let report = TestHost::new().diagnose(WITHOUT_USER_NAMESPACES);
    let fix = report.expect("user-namespaces", "failure");
    assert!(fix.starts_with("sudo sysctl -w user.max_user_namespaces="), "{fix}");
    report.expect("disk", "ok");
    report.expect("container", "skipped");
    assert_eq!(report.verdicts, (true, false));
}

#[host_test(Root)]
fn agrees_with_the_commands_about_a_noexec_data_directory() {
    let host = TestHost::new();
    assert_eq!(host.diagnose("").verdicts, (true, true));
    host.run("mount -o remount,noexec home; : > ids");
    for wrapper in ["", AS_NOBODY] {
        let report = host.diagnose(wrapper);
        assert_eq!(report.verdicts, (true, false));
        let fix = report.expect("data-dir", "failure");
        let choices = host.run(fix.lines().next().unwrap());
        assert!(!choices.contains(host.directory.path().to_str().unwrap()), "{choices}");
    }
    fs::write(host.directory.path().join("job.yaml"), job("plain", "", "Never", "true")).unwrap();
    host.run(&format!(
        "./piecework image import --data-dir home/d '{}'
         ./piecework run --data-dir home/d job.yaml
         ./piecework run --data-dir home/d --host -- true",
        busybox_layout().display()
    ));
    let output = host.try_run("./piecework run --data-dir home/d --image busybox -- true");
    let message = text(&output);
    assert_eq!(output.status.code(), Some(2), "{message}");
    assert!(message.contains("noexec") && message.contains("--host commands can"), "{message}");
    assert!(!message.contains("created"), "{message}");
}

#[host_test(Root)]
fn nothing_runs_with_a_read_only_data_directory() {
    let host = TestHost::new();
    host.run("mount -o remount,ro home");
    assert_eq!(host.diagnose("").verdicts, (false, false));
}

#[host_test(Root)]
fn rejects_a_data_directory_on_overlayfs() {
    let host = TestHost::new();
    host.run(
        "mkdir home/lower home/upper home/work
         mount -t overlay -o lowerdir=home/lower,upperdir=home/upper,workdir=home/work none home",
    );
    assert!(host.diagnose("").expect("overlay", "failure").contains("--data-dir"));
}

#[host_test(Root)]
fn its_command_enlarges_a_tiny_disk() {
    let host = TestHost::new();
    host.run("mount -o remount,size=8k home");
    host.run(&host.diagnose("").expect("disk", "failure"));
    let report = host.diagnose("");
    report.expect("disk", "ok");
    report.expect("container", "ok");
}

#[host_test(Root)]
fn only_host_errors_point_to_it() {
    let host = TestHost::new();
    let without_capability = "setpriv --bounding-set=-sys_admin --inh-caps=-all";
    host.diagnose(without_capability).expect("privileges", "failure");
    for wrapper in [WITHOUT_USER_NAMESPACES, without_capability] {
        for (command, arguments) in [
            ("server", "--listen 127.0.0.1:0"),
            ("agent", "--server https://127.0.0.1:1"),
            ("run", "--image busybox -- true"),
            ("with", "-- true"),
        ] {
            let script = format!("{wrapper} ./piecework {command} --data-dir home/d {arguments}");
            let message = text(&host.try_run(&script));
            assert_eq!(message.matches("`piecework doctor`").count(), 1, "{script}: {message}");
        }
    }
    let output = host.try_run("echo '{' > bad.yaml; ./piecework run --data-dir home/d bad.yaml");
    assert!(!output.status.success() && !text(&output).contains("doctor"), "{}", text(&output));
}
