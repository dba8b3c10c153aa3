//! Tests of `server --team`, with real Unix accounts.

mod administration;
mod admission;
mod confinement;
mod directory;
mod exhaustion;
mod gangs;
mod guide;
mod identity;
mod images;
mod policy;
mod queue;
mod records;
mod runaway;
mod server_choice;

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use nix::sched::{CloneFlags, unshare};
use piecework_fixture::{Kubectl, Server, copy_program, import_busybox, newest_kubectl, text};
use tempfile::TempDir;

/// Replaces /etc with a copy, so that the accounts never exist outside the mount namespace.
const PREPARE_HOST: &str = r#"
mount --make-rprivate /
cp -a /etc etc
mount --bind etc /etc
sed -i -E '/^(alice|bob|eve|lab):/d' /etc/passwd /etc/shadow /etc/group /etc/gshadow
groupadd --gid 42000 lab
mkdir -m 755 bin home
touch bin/kubectl
mount --bind "$1" bin/kubectl
"#;

/// A root server with `--team lab` and the busybox image.
///
/// The calling thread moves to a mount namespace with its own /etc, so a test can have only one
/// `Team`, and may run `useradd` or `gpasswd`.
struct Team {
    server: Server,
    alice: Login,
    bob: Login,
    /// Not in the group.
    eve: Login,
    directory: HostDirectory,
}

impl Team {
    /// Creates the accounts, and starts the server with additional `arguments`.
    fn start(arguments: &[&str]) -> Self {
        Self::start_in(HostDirectory::create(), arguments)
    }

    /// Like [`Team::start`], in a directory that the test has prepared.
    fn start_in(directory: HostDirectory, arguments: &[&str]) -> Self {
        let path = directory.0.path();
        let alice = Login::create(path, "alice", 42_001, "lab");
        let bob = Login::create(path, "bob", 42_002, "lab");
        let eve = Login::create(path, "eve", 42_003, "");
        import_busybox(&path.join("data"));
        Self { server: launch_server(path, "127.0.0.1:0", arguments), alice, bob, eve, directory }
    }

    /// Returns a directory of root's that every account can read.
    fn path(&self) -> &Path {
        self.directory.0.path()
    }

    /// Returns the administrator's kubectl, in the namespace `default`.
    fn admin(&self) -> Kubectl {
        Kubectl::new(&newest_kubectl(), &self.server, "default")
    }
}

fn launch_server(directory: &Path, address: &str, arguments: &[&str]) -> Server {
    let mut command = Command::new(directory.join("bin/piecework"));
    command.args(["server", "--team", "lab"]);
    command.env("PIECEWORK_TEAM_SOCKET", directory.join("run/team.sock"));
    Server::launch(command, &directory.join("data"), address, arguments)
}

/// Holds /etc, the programs, the homes and the server's data.
struct HostDirectory(TempDir);

impl HostDirectory {
    fn create() -> Self {
        let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o755)).unwrap();
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let mut prepare = Command::new("sh");
        prepare.args(["-ec", PREPARE_HOST, "sh"]).arg(newest_kubectl()).current_dir(&directory);
        run_checked(&mut prepare);
        copy_program(&directory.path().join("bin/piecework"));
        Self(directory)
    }
}

impl Drop for HostDirectory {
    fn drop(&mut self) {
        let mut unmount = Command::new("umount");
        unmount.args(["--lazy", "--quiet", "/etc", "bin/kubectl", "data"]);
        let _ = unmount.current_dir(&self.0).status();
    }
}

/// An account with a 0700 home, and a primary group of the same name and number.
struct Login {
    uid: u32,
    home: PathBuf,
    name: String,
    directory: PathBuf,
}

impl Login {
    /// Creates an account below [`Team::path`]. `groups` is separated by commas.
    fn create(directory: &Path, name: &str, uid: u32, groups: &str) -> Self {
        let home = directory.join("home").join(name);
        let script = r#"groupadd --gid $2 $1
            useradd --no-log-init --uid $2 --gid $2 --groups "$3" --home-dir "$4" $1
            install -d -m 700 -o $2 -g $2 "$4""#;
        let mut create = Command::new("sh");
        run_checked(create.args(["-ec", script, "sh", name, &uid.to_string(), groups]).arg(&home));
        Self { uid, home, name: name.to_owned(), directory: directory.to_owned() }
    }

    /// Builds a command that runs `script` in the account's home with `set -e`, for two minutes at
    /// most. `piecework` and `kubectl` are in `PATH`; kubectl works after `piecework kubeconfig`.
    fn command(&self, script: &str) -> Command {
        let id = self.uid.to_string();
        let mut command = Command::new("timeout");
        command
            .args(["--kill-after=5", "120", "setpriv", "--reuid", &id, "--regid", &id])
            .args(["--init-groups", "bash", "-eo", "pipefail", "-c", script])
            .env_clear()
            .env("HOME", &self.home)
            .env("USER", &self.name)
            .env("PATH", format!("{}/bin:/usr/bin:/bin", self.directory.display()))
            .env("PIECEWORK_TEAM_SOCKET", self.directory.join("run/team.sock"))
            .current_dir(&self.home)
            .stdin(Stdio::null());
        command
    }

    /// Runs `script` and returns its output, whether or not it succeeds.
    fn output(&self, script: &str) -> Output {
        self.command(script).output().unwrap()
    }

    /// Runs `script`, asserts success and returns stdout.
    #[track_caller]
    fn ok(&self, script: &str) -> String {
        run_checked(&mut self.command(script))
    }

    /// Runs `script`, asserts failure and returns stderr.
    #[track_caller]
    fn fails(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(!output.status.success(), "{script} should fail: {}", text(&output));
        String::from_utf8(output.stderr).unwrap()
    }
}

/// Runs `command`, asserts success and returns stdout.
#[track_caller]
fn run_checked(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", text(&output));
    String::from_utf8(output.stdout).unwrap()
}
