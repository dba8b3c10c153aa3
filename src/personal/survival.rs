//! Finds out whether a server on this host outlives a logout and a reboot.

use std::{path::Path, process::Command};

use nix::sys::signal::Signal;
use piecework_fs::is_network_directory;
use piecework_runtime::host::{process::read_proc_file, process_tree::ProcessStat};
use procfs::{FromRead, process::Stat};

use super::{
    format_command,
    record::{ServerRecord, ServerState},
    unit::{build_systemctl, has_systemd, is_lingering, run},
};
use crate::data_dir;

/// Says what the directory's server survives, and how to improve that. Returns `None` unless it is
/// a running process of this user.
pub fn describe(data_dir: &Path) -> Option<String> {
    let record = ServerRecord::read(data_dir).filter(ServerRecord::is_running)?;
    let cgroups = read_proc_file(record.process.pid, "cgroup").unwrap_or_default();
    let is_user_unit = cgroups.contains("/user@");
    let survives_logout = !ends_with_terminal(record.process.pid)
        && if is_user_unit {
            is_lingering()
        } else {
            !(cgroups.contains("/session-") && kills_user_processes())
        };
    let scope = if is_user_unit { "--user" } else { "--system" };
    let survives_reboot = cgroups
        .split(['/', '\n'])
        .find(|name| name.starts_with("piecework") && name.ends_with(".service"))
        .and_then(|name| run(build_systemctl().args([scope, "is-enabled", name])).ok())
        .is_some_and(|state| state == "enabled");
    let verdict = match (survives_logout, survives_reboot) {
        (true, true) => return Some("The server will survive a logout and a reboot.".into()),
        (true, false) => "will survive a logout, but not a reboot",
        (false, _) => "will survive neither a logout nor a reboot",
    };
    let shared = data_dir::default_path().ok().filter(|path| is_network_directory(path));
    if let Some(shared) = shared.filter(|path| super::locate(path.clone()) == data_dir) {
        return Some(format!(
            "The server {verdict}. As {} is on a network filesystem, its Jobs and results are in a \
             temporary directory; to keep them, set PIECEWORK_DATA_DIR to a local one.",
            shared.display()
        ));
    }
    let first = if record.state == ServerState::Manual { "stop it and " } else { "" };
    let install = format_command("--install", data_dir);
    Some(if has_systemd() {
        format!("The server {verdict}. To change that, {first}run {install}.")
    } else {
        let start = format_command("--start", data_dir);
        format!(
            "The server {verdict}. {install} changes that with systemd, which this host does not \
             run; {first}run {start} at boot instead."
        )
    })
}

fn ends_with_terminal(pid: i32) -> bool {
    Stat::from_file(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
        stat.tty_nr != 0 && !ProcessStat::from(stat).ignores(Signal::SIGHUP as i32)
    })
}

/// Returns whether logind ends the processes of a login with it. If in doubt, it does.
fn kills_user_processes() -> bool {
    let mut query = Command::new("busctl");
    query.args([
        "--timeout=5",
        "get-property",
        "org.freedesktop.login1",
        "/org/freedesktop/login1",
    ]);
    query.args(["org.freedesktop.login1.Manager", "KillUserProcesses"]);
    !run(&mut query).is_ok_and(|answer| answer == "b false")
}
