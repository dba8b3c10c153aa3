//! Tests that a command does under piecework what it does in a shell.

mod allocations;
mod conventions;
mod copies;
mod data_directory;
mod disks;
mod effects;
pub mod everyday;
pub mod gnu_parallel;
mod gpu_shares;
mod gpus;
mod host;
mod host_tools;
mod image;
mod input;
mod inspection;
mod item_records;
mod limits;
mod live_runs;
mod messages;
mod node_faults;
mod notices;
mod output;
mod personal;
mod podman;
mod ports;
mod process_tree;
mod project;
mod reports;
mod reruns;
mod resume;
mod resume_property;
mod schedules;
mod shutdown;
mod slots;
mod sources;
mod steering;
mod stopping;
mod terminal;
mod transfer_faults;
mod upgrades;
mod usage;
mod without_containers;
mod work_directory;

use std::{
    fs,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use piecework_fixture::{Server, busybox_layout, copy_program, repository, text};
use piecework_harness::Variant;

/// The UID and GID of `nobody`.
const NOBODY: u32 = 65_534;
/// A supplementary group of the rootless account.
const TEAM_GROUP: u32 = 4242;
/// Disables user namespaces for an unprivileged user, inside a namespace of the test's own.
const WITHOUT_USER_NAMESPACES: &str = r#"unshare --map-user=1000 --map-group=1000 --keep-caps \
    sh -c 'echo 0 > /proc/sys/user/max_user_namespaces &&
    exec setpriv --inh-caps=-all --ambient-caps=-all "$@"' sh"#;
/// Functions for the scripts of [`Shell::check`].
const PRELUDE: &str = concat!(include_str!("../../prelude.bash"), "set -x\n");

#[derive(Debug, Clone, Copy, PartialEq)]
enum Account {
    Root,
    /// Has subordinate IDs and a supplementary group.
    Rootless,
    WithoutUserNamespaces,
    /// Root in an unprivileged container.
    WithoutCapabilities,
}

impl Variant for Account {
    const ALL: &[(&str, Self)] = &[("root", Self::Root), ("rootless", Self::Rootless)];
}

/// The options that say where a command runs, and whether in batches.
#[derive(Clone, Copy)]
struct Mode(&'static str);

impl Variant for Mode {
    const ALL: &[(&str, Self)] = &[
        ("host", Self("--host --batch off")),
        ("host_in_batches", Self("--host --batch 2")),
        ("image", Self("--image busybox --here --batch off")),
        ("image_in_batches", Self("--image busybox --here --batch 2")),
    ];
}

/// A user's shell, in `home/work`, with `piecework` in its `PATH`.
struct Shell {
    directory: tempfile::TempDir,
    account: Account,
}

impl Shell {
    fn new(account: Account) -> Self {
        let shell = Self { directory: tempfile::tempdir().unwrap(), account };
        fs::set_permissions(shell.path(""), fs::Permissions::from_mode(0o755)).unwrap();
        for name in ["bin", "tun", "home", "home/work"] {
            fs::create_dir(shell.path(name)).unwrap();
            let owner = (account == Account::Rootless).then_some(NOBODY);
            chown(shell.path(name), owner, owner).unwrap();
        }
        copy_program(&shell.path("bin/piecework"));
        fs::write(shell.path("ids"), "nobody:200000:65536\n").unwrap();
        fs::write(shell.path("groups"), TEAM_GROUP.to_string()).unwrap();
        shell
    }

    fn with_busybox(account: Account) -> Self {
        let shell = Self::new(account);
        shell.copy_layout(busybox_layout(), "layout");
        shell.check("piecework image import ../../layout");
        shell
    }

    /// Copies an image to a directory beside `home`, where any account can read it.
    fn copy_layout(&self, layout: &Path, name: &str) {
        let mut copy = Command::new("cp");
        copy.args(["-r", "--no-preserve=mode"]).arg(layout).arg(self.path(name));
        assert!(copy.status().unwrap().success());
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Builds a command that runs its arguments as `account`.
    fn enter(&self, account: Account) -> Command {
        let wrapper = match account {
            Account::Root => "",
            Account::Rootless => r#"unshare --mount "$0" "${HOME%/*}""#,
            Account::WithoutUserNamespaces => WITHOUT_USER_NAMESPACES,
            Account::WithoutCapabilities => {
                "setpriv --bounding-set=-sys_admin,-net_admin --inh-caps=-all"
            }
        };
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("exec {wrapper} \"$@\""));
        command.arg(repository().join("testing/fixture/unprivileged-user"));
        command.env_clear().env("HOME", self.path("home")).env("PIECEWORK_CONFIG", "/dev/null");
        command.env("PATH", format!("{}:/usr/bin:/bin", self.path("bin").display()));
        command.env("PIECEWORK_DATA_DIR", self.path("home/data"));
        command.current_dir(self.path("home/work")).stdin(Stdio::null());
        command
    }

    /// Runs a bash script in which every command must succeed.
    #[track_caller]
    fn check(&self, script: &str) {
        self.check_as(self.account, script);
    }

    #[track_caller]
    fn check_as(&self, account: Account, script: &str) {
        let output =
            self.enter(account).args(["bash", "-c", &[PRELUDE, script].concat()]).output().unwrap();
        assert!(output.status.success(), "{account:?}: {}", text(&output));
    }

    /// Runs a script with the options of `mode` in `$MODE`.
    #[track_caller]
    fn check_in_mode(&self, mode: Mode, script: &str) {
        self.check(&format!("MODE='{}'\n{script}", mode.0));
    }

    fn start_server(&self, account: Account, arguments: &[&str]) -> Server {
        let mut command = self.enter(account);
        command.args(["piecework", "server"]);
        Server::launch(command, &self.path("home/data"), "127.0.0.1:0", arguments)
    }
}
