//! Finds out whether a server on this host outlives a logout and a reboot.

use std::{path::Path, process::Command};

use nix::sys::signal::Signal;
use piecework_runtime::host::{process::read_proc_file, process_tree::ProcessStat};
use procfs::{FromRead, process::Stat};

use super::{
    format_command,
    record::{ServerRecord, ServerState},
    unit::{build_systemctl, has_systemd, is_lingering, run},
};
use crate::data_dir;

const ENDS_WITH_LOGIN: &str = "will survive neither a logout nor a reboot";
const ENDS_WITH_HOST: &str = "will survive a logout, but not a reboot";

/// The innermost systemd unit of a process, which can end it.
#[derive(Debug, PartialEq)]
enum Owner<'a> {
    /// A login session.
    Session,
    /// One of the services that piecework provides.
    OwnService {
        name: &'a str,
        is_user_unit: bool,
    },
    OtherUnit(&'a str),
    Unknown,
}

impl<'a> Owner<'a> {
    /// Parses `/proc/PID/cgroup`.
    fn from_cgroups(cgroups: &'a str) -> Self {
        // systemd tracks processes in its named hierarchy, or else in the unified one.
        let find = |marker| cgroups.lines().find_map(|line| Some(line.split_once(marker)?.1));
        let path = find(":name=systemd:").or(find("0::")).unwrap_or_default();
        match path.rsplit('/').find(|name| name.ends_with(".service") || name.ends_with(".scope")) {
            Some(name) if name.starts_with("session-") => Self::Session,
            Some(name) if name.starts_with("piecework") && name.ends_with(".service") => {
                Self::OwnService { name, is_user_unit: path.contains("/user@") }
            }
            Some(name) => Self::OtherUnit(name),
            None => Self::Unknown,
        }
    }
}

/// Says what the directory's server is known to survive, and how to improve that. Returns `None`
/// unless it is a running process of this user.
pub fn describe(data_dir: &Path) -> Option<String> {
    let record = ServerRecord::read_running(data_dir).ok()??;
    let cgroups = read_proc_file(record.process.pid, "cgroup").unwrap_or_default();
    let owner = Owner::from_cgroups(&cgroups);
    let verdict = match owner {
        _ if ends_with_terminal(record.process.pid) => "will end with its terminal".to_owned(),
        Owner::Session if kills_user_processes() => ENDS_WITH_LOGIN.into(),
        Owner::Session => ENDS_WITH_HOST.into(),
        Owner::OwnService { is_user_unit: true, .. } if !is_lingering() => ENDS_WITH_LOGIN.into(),
        Owner::OwnService { name, is_user_unit } => {
            let scope = if is_user_unit { "--user" } else { "--system" };
            let state = run(build_systemctl().args([scope, "is-enabled", name]));
            if state.is_ok_and(|state| state == "enabled") {
                return Some("The server will survive a logout and a reboot.".into());
            }
            ENDS_WITH_HOST.into()
        }
        Owner::OtherUnit(name) => {
            format!("will end when {name} is stopped, which a logout or a reboot can do")
        }
        Owner::Unknown => {
            "will end with whatever it was started in, such as a container, a CI job or a login"
                .into()
        }
    };
    let shared = data_dir::default_path().ok();
    if shared.and_then(|path| super::find_temporary_directory(&path)).as_deref() == Some(data_dir) {
        return Some(format!(
            "The server {verdict}. Its Jobs and results are in {}, which the system may clean. It \
             moves to your data directory once you have deleted its PersistentVolumeClaims.",
            data_dir.display()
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

/// Returns the command that stops a process, if it is in one of piecework's services.
pub(super) fn find_stop_command(pid: i32) -> Option<String> {
    let cgroups = read_proc_file(pid, "cgroup").unwrap_or_default();
    let Owner::OwnService { name, is_user_unit } = Owner::from_cgroups(&cgroups) else {
        return None;
    };
    Some(format!("systemctl {}stop {name}", if is_user_unit { "--user " } else { "" }))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sessions_and_own_services_are_known() {
        let own = |name, is_user_unit| Owner::OwnService { name, is_user_unit };
        for (cgroups, owner) in [
            ("0::/user.slice/user-7.slice/session-3.scope", Owner::Session),
            ("4:cpu:/a.service\n1:name=systemd:/user.slice/session-c1.scope\n0::/", Owner::Session),
            (
                "0::/system.slice/piecework.service/piecework-server",
                own("piecework.service", false),
            ),
            ("0::/user@7.service/app.slice/piecework-a.service", own("piecework-a.service", true)),
            (
                "0::/user@7.service/app.slice/vte-spawn-1.scope",
                Owner::OtherUnit("vte-spawn-1.scope"),
            ),
            (
                "0::/system.slice/slurmstepd.scope/job_9/step_batch",
                Owner::OtherUnit("slurmstepd.scope"),
            ),
            ("0::/system.slice/cron.service", Owner::OtherUnit("cron.service")),
            ("0::/kubepods/pod1/c", Owner::Unknown),
            ("0::/", Owner::Unknown),
        ] {
            assert_eq!(Owner::from_cgroups(cgroups), owner, "{cgroups}");
        }
    }
}
