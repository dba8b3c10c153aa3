//! `scripts/setup` and `scripts/demo` as an unprivileged user, on hosts that lack most tools.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::{Command, Output},
};

use piecework_fixture::{copy_program, find_image, repository, text};
use piecework_harness::host_test;
use tempfile::TempDir;

const BASIC_PROGRAMS: &str = "bash cat cut dirname grep head id mkdir mkfifo mktemp od readlink \
                              realpath rm sed setsid sort tail tee timeout";

/// A copy of the scripts that any user can read, with its own `PATH`.
struct Checkout(TempDir);

impl Checkout {
    fn new() -> Self {
        let checkout = Self(tempfile::tempdir().unwrap());
        let path = checkout.0.path();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        let mut copy = Command::new("cp");
        copy.current_dir(repository()).args(["-r", "scripts", "examples"]).arg(path);
        assert!(copy.status().unwrap().success());
        fs::create_dir(path.join("bin")).unwrap();
        fs::create_dir(path.join("tun")).unwrap();
        checkout.write("ids", "");
        checkout.write("os-release", "");
        BASIC_PROGRAMS.split(' ').for_each(|name| checkout.add_program(name, name));
        checkout
    }

    fn write(&self, name: &str, contents: &str) {
        fs::write(self.0.path().join(name), contents).unwrap();
    }

    fn add_program(&self, name: &str, target: &str) {
        symlink(Path::new("/usr/bin").join(target), self.0.path().join("bin").join(name)).unwrap();
    }

    /// Runs a command as `nobody`, without a network and without the programs in `/usr/sbin`.
    fn run(&self, command: &[&str]) -> Output {
        let path = self.0.path();
        let prepare = "ip link set lo up; mount --bind os-release /etc/os-release; \
                       mount -t tmpfs empty /usr/sbin; exec \"$@\"";
        // After `su`, `PATH` can name directories that the user cannot search.
        let search_path = format!("PATH=/root/bin:{}/bin", path.display());
        Command::new("unshare")
            .args(["--net", "--mount", "--propagation=private", "sh", "-ec", prepare, "sh"])
            .arg(repository().join("testing/fixture/unprivileged-user"))
            .arg(path)
            .args(["env", "-i", "HOME=/nonexistent", &search_path])
            .args(command)
            .current_dir(path)
            .output()
            .unwrap()
    }

    fn run_demo(&self) -> Output {
        copy_program(&self.0.path().join("piecework"));
        self.run(&["scripts/demo", "piecework"])
    }

    fn check_demo(&self) {
        let images = self.0.path().join("target/test-images");
        fs::create_dir_all(&images).unwrap();
        let mut copy = Command::new("cp");
        assert!(
            copy.arg("-r").arg(find_image("perl-image")).arg(images).status().unwrap().success()
        );
        let output = self.run_demo();
        let report = text(&output);
        assert!(output.status.success(), "{report}");
        let pi = fs::read_to_string(repository().join("examples/pi-2000-places.txt")).unwrap();
        assert!(report.contains(&pi) && report.contains("Next steps"), "{report}");
        let (_, data) = report.lines().find_map(|line| line.split_once("with data in ")).unwrap();
        assert!(!Path::new(data).exists(), "{report}");
    }
}

#[host_test(Root, Program("ip"), Program("setpriv"))]
fn demo_runs_without_root_a_network_or_optional_tools() {
    Checkout::new().check_demo();
}

#[host_test(Root, Program("ip"), Program("setpriv"))]
fn demo_fails_if_it_can_neither_pull_nor_build_its_image() {
    let output = Checkout::new().run_demo();
    let report = text(&output);
    assert!(!output.status.success(), "{report}");
    assert!(report.contains("its registry, or apt-get and a Debian mirror"), "{report}");
}

#[host_test(Root, Program("ip"), Program("newuidmap"), Program("slirp4netns"))]
fn demo_runs_with_subordinate_ids() {
    let checkout = Checkout::new();
    checkout.write("ids", "nobody:200000:65536\n");
    for name in ["newuidmap", "newgidmap", "slirp4netns"] {
        checkout.add_program(name, name);
    }
    checkout.check_demo();
}

#[host_test(Root, Program("ip"), Program("setpriv"))]
fn setup_lists_missing_packages_for_the_distribution() {
    let checkout = Checkout::new();
    for (release, advice) in [
        ("ID=debian", "sudo apt-get install --no-install-recommends g++ nftables\n"),
        ("ID=rocky\nID_LIKE='rhel centos fedora'", "sudo dnf install gcc-c++ nftables\n"),
        ("ID=arch", "sudo pacman -S --needed gcc nftables\n"),
        ("ID=other", "these Debian packages: g++ nftables\n"),
    ] {
        checkout.write("os-release", release);
        let output = checkout.run(&["scripts/setup", "fuzz", "run"]);
        assert!(!output.status.success() && text(&output).contains(advice), "{}", text(&output));
    }
    checkout.add_program("c++", "true");
    checkout.add_program("nft", "true");
    let output = checkout.run(&["scripts/setup", "fuzz", "run"]);
    assert!(output.status.success(), "{}", text(&output));
}

#[host_test(Root, Program("ip"), Program("setpriv"))]
fn setup_continues_without_the_tools_of_tests_except_in_ci() {
    let checkout = Checkout::new();
    checkout.write("os-release", "ID=debian");
    for (ci, succeeds, message) in
        [("CI=", true, "tests that need these are skipped"), ("CI=true", false, "cannot continue")]
    {
        let output = checkout.run(&[ci, "scripts/setup", "run", "test", "browser"]);
        let report = text(&output);
        assert_eq!(output.status.success(), succeeds, "{report}");
        assert!(report.contains(" etcd-server ") && report.contains(message), "{report}");
    }
}
