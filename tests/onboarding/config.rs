//! Tests configuration files and variables, JSON logs, `NO_COLOR` and `image import -`.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::{fs::chown, process::CommandExt},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use piecework_fixture::{
    binary_path, busybox_layout, copy_program, import_busybox, text, wrap_in_terminal,
};
use piecework_harness::{host_test, smoke_test};
use serde_json::Value;
use tempfile::TempDir;

/// The UID and GID of `nobody`.
const USER: u32 = 65_534;

/// The home directory of an unprivileged user, with the binary and `busybox.tar`.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        let home = Self(tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap());
        chown(home.0.path(), Some(USER), Some(USER)).unwrap();
        copy_program(&home.join("piecework"));
        let mut tar = Command::new("tar");
        tar.arg("-cf").arg(home.join("busybox.tar")).arg(".");
        assert!(tar.current_dir(busybox_layout()).status().unwrap().success());
        home.ok("mkdir -p .config/piecework");
        home
    }

    fn join(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn configure(&self, subcommand: &str, content: &str) {
        fs::write(self.join(&format!(".config/piecework/{subcommand}.toml")), content).unwrap();
    }

    fn shell(&self, script: &str) -> Command {
        let home = self.0.path();
        let mut command = Command::new("/bin/bash");
        command.args(["-eo", "pipefail", "-c", script]);
        command.current_dir(home).uid(USER).gid(USER).stdin(Stdio::null());
        command.env_clear().env("HOME", home);
        command.env("PATH", format!("{}:/usr/bin:/bin", home.display()));
        command
    }

    fn ok(&self, script: &str) -> String {
        let output = self.shell(script).output().unwrap();
        assert!(output.status.success(), "{script}: {}", text(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn assert_fails(&self, script: &str, expected: &str) {
        let output = self.shell(script).output().unwrap();
        let text = text(&output);
        assert!(!output.status.success() && text.contains(expected), "{script}: {text}");
    }
}

/// Stops a server on drop.
struct ServerGuard(Child);

impl Drop for ServerGuard {
    fn drop(&mut self) {
        let _ = kill(Pid::from_raw(self.0.id() as i32), Signal::SIGTERM);
        let _ = self.0.wait();
    }
}

/// Asserts that every line is a JSON record, and that one at `level` contains `expected`.
fn assert_json_log(log: &str, level: &str, expected: &str) {
    let mut is_found = false;
    for line in log.lines() {
        let record: Value = serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"));
        record["timestamp"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
        is_found |= record["level"] == level && record["message"].to_string().contains(expected);
    }
    assert!(is_found, "{log}");
}

#[smoke_test(Root)]
fn commands_find_a_rootless_server_through_its_default_file() {
    let home = Home::new();
    home.configure(
        "server",
        "data-dir = '../../data'\nlisten = '127.0.0.1:0'\nnode-name = 'from-file'\n\
         log-format = 'json'\nno-controllers = true\njob-backoff-cap = '1s'",
    );
    let mut command = home.shell("exec piecework server 2>log");
    command.env("PIECEWORK_NODE_NAME", "from-variable").stdout(Stdio::piped());
    let mut server = ServerGuard(command.spawn().unwrap());
    let mut line = String::new();
    BufReader::new(server.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert!(line.starts_with("ready: "), "{}", home.ok("cat log"));

    home.ok("cd /; piecework wait node/from-variable --for=create --timeout=2m");
    home.ok("cd /; piecework token create; piecework kubeconfig");
    home.ok("piecework store backup backup; piecework image import busybox.tar");
    assert!(home.ok("piecework image ls --data-dir data").contains("busybox"));

    home.configure("server", "data-dir = ");
    home.assert_fails("piecework get jobs", "server.toml:1");
    home.ok("PIECEWORK_DATA_DIR=data piecework get jobs");
    home.assert_fails("PIECEWORK_DATA_DIR=missing piecework get jobs", "running for missing");
    drop(server);
    assert!(!home.join(".local").exists());
    assert_json_log(&home.ok("cat log"), "WARN", "--job-backoff-cap has no effect");
}

#[host_test(Root)]
fn an_agent_uses_only_its_own_file() {
    let home = Home::new();
    home.configure("agent", "data-dir = 'agent-data'");
    home.ok("piecework image ls; test -d .config/piecework/agent-data/images");

    home.configure("server", "data-dir = 'server-data'");
    home.configure("agent", "server = 'ftp://invalid'");
    home.assert_fails("piecework agent", "--server");
    home.ok("test -d .local/share/piecework; test ! -e .config/piecework/server-data");
}

#[host_test]
fn fatal_errors_are_json() {
    for (args, code, expected) in [
        ("server --data-dir /dev/null/data", 1, "cannot use data directory"),
        ("controllers --kubeconfig /nonexistent", 1, "/nonexistent"),
        ("server --config /nonexistent", 2, "cannot read configuration file"),
        ("agent", 2, "--server"),
    ] {
        let mut command = Command::new(binary_path());
        command.args(args.split(' ')).env("PIECEWORK_LOG_FORMAT", "json").env("RUST_LOG", "off");
        let output = command.output().unwrap();
        assert_json_log(&String::from_utf8_lossy(&output.stderr), "ERROR", expected);
        assert_eq!(output.status.code(), Some(code), "{args}");
    }
}

#[host_test(Root, Program("script"))]
fn no_color_removes_styles_on_a_terminal() {
    let data = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    import_busybox(data.path());
    let is_style = |rest: &str| {
        rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').starts_with('m')
    };
    for args in [
        "--help",
        "server --unknown",
        "server --config /nonexistent",
        "server --no-agent --agent-port 1 --data-dir /dev/null/data",
        "run --image busybox -- true",
    ] {
        for no_color in ["", "1"] {
            let mut command = Command::new(binary_path());
            command.args(args.split(' ')).env("PIECEWORK_DATA_DIR", data.path());
            command.envs([("TERM", "xterm"), ("CLICOLOR_FORCE", "1"), ("NO_COLOR", no_color)]);
            let output = text(&wrap_in_terminal(&command).env_remove("RUST_LOG").output().unwrap());
            let is_styled = output.split("\x1b[").skip(1).any(is_style);
            assert_eq!(is_styled, no_color.is_empty(), "{args}: {output:?}");
        }
    }
}

#[host_test(Root, Program("script"))]
fn imports_from_a_pipe_without_root() {
    let home = Home::new();
    home.assert_fails("script -qec 'piecework image import -' /dev/null", "is a terminal");
    for (source, expected) in [
        ("true", "standard input is empty"),
        ("head -c 100000 busybox.tar", "standard input is truncated"),
        ("gzip -1 <busybox.tar | head -c -4", "standard input is truncated"),
        (r"printf '\3757zXZ\0'", "xz -d"),
        ("printf %32sSIF_MAGIC01 run-singularity", "skopeo copy sif:"),
        ("printf hsqs", "SquashFS"),
    ] {
        home.assert_fails(&format!("{source} | piecework image import -"), expected);
    }
    home.ok("cat busybox.tar | piecework image import - --name plain");
    home.ok("gzip -1 <busybox.tar | piecework image import - --name zipped");
    assert_eq!(
        home.ok("piecework image ls -q 2>/dev/null | sort"),
        "docker.io/library/plain:latest\ndocker.io/library/zipped:latest\n"
    );
}
