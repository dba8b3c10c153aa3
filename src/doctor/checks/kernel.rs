//! Checks the kernel's version and cgroups.

use piecework_runtime::linux::probe::{MIN_KERNEL, parse_kernel_release};

use super::{Finding, HostFacts, PRIVILEGED_CONTAINER, run_as_root, write_file};
use crate::doctor::packages::PackageManager;

const USER_SERVICE_DIRECTORY: &str = "/etc/systemd/system/user@.service.d";
const LOG_IN: &str =
    "# first log in with ssh or at a console; su and sudo start no systemd user session";

pub(super) fn check_version(facts: &HostFacts) -> Finding {
    let release = &facts.kernel_release;
    if parse_kernel_release(release).is_none_or(|version| version >= MIN_KERNEL) {
        return Finding::ok(format!("Linux {release}"));
    }
    let (major, minor) = MIN_KERNEL;
    let upgrade = facts.package_manager.map(PackageManager::kernel_upgrade_command);
    let mut fix = Vec::from_iter(upgrade.map(|command| run_as_root(facts, command)));
    fix.push("# reboot into a newer kernel; this may need a newer distribution release".into());
    Finding::failure(format!("Linux {release} is older than {major}.{minor}"), fix)
}

pub(super) fn check_cgroups(facts: &HostFacts) -> Finding {
    let is_rootless = facts.uid != 0 || facts.in_user_namespace;
    let report_unusable = |cause: &str, fix: Vec<String>| match is_rootless {
        true => Finding::warning(
            format!("{cause}, so limits are sampled (memory) or not enforced"),
            fix,
        ),
        false if facts.in_container => Finding::failure(cause, [PRIVILEGED_CONTAINER.into()]),
        false => Finding::failure(cause, fix),
    };
    let Some(cgroups) = &facts.cgroups else {
        let mount = run_as_root(facts, "mount -t cgroup2 cgroup2 /sys/fs/cgroup");
        return report_unusable("not mounted", vec![mount]);
    };
    if !cgroups.is_writable {
        return match (is_rootless, cgroups.is_v2) {
            (false, _) => {
                let remount = run_as_root(facts, "xargs -n1 mount -o remount,bind,rw");
                let list = "findmnt -lno TARGET -t cgroup,cgroup2";
                report_unusable("mounted read-only", vec![format!("{list} | {remount}")])
            }
            (true, true) => {
                let mut fix = Vec::from_iter((!facts.has_user_manager).then(|| LOG_IN.into()));
                fix.push("systemd-run --user --scope -p Delegate=yes \"$SHELL\"".into());
                report_unusable("not delegated", fix)
            }
            (true, false) => report_unusable(
                "v1 is not delegated",
                add_boot_parameters(facts, "systemd.unified_cgroup_hierarchy=1"),
            ),
        };
    }
    let missing = &cgroups.missing_controllers;
    if missing.is_empty() {
        let version = if cgroups.is_v2 { "v2" } else { "v1" };
        return Finding::ok(format!("{version} with cpu, memory and pids"));
    }
    let names = missing.join(", ");
    if !is_rootless {
        let parameters = Vec::from_iter(missing.iter().map(|name| format!("cgroup_enable={name}")));
        let fix = add_boot_parameters(facts, &parameters.join(" "));
        return Finding::warning(format!("no controller for {names}, so such limits fail"), fix);
    }
    let file = format!("{USER_SERVICE_DIRECTORY}/delegate.conf");
    let fix = [
        run_as_root(facts, &format!("mkdir -p {USER_SERVICE_DIRECTORY}")),
        write_file(facts, &file, &["[Service]", "Delegate=cpu memory pids"]),
        run_as_root(facts, "systemctl daemon-reload  # then log in again"),
    ];
    Finding::warning(
        format!("{names} not delegated, so such limits are sampled (memory) or not enforced"),
        fix,
    )
}

fn add_boot_parameters(facts: &HostFacts, parameters: &str) -> Vec<String> {
    match facts.package_manager {
        Some(PackageManager::Apt) => {
            let line = format!("GRUB_CMDLINE_LINUX=\"$GRUB_CMDLINE_LINUX {parameters}\"");
            vec![
                write_file(facts, "/etc/default/grub.d/piecework.cfg", &[&line]),
                run_as_root(facts, "update-grub  # then reboot"),
            ]
        }
        Some(PackageManager::Dnf) => {
            let command = format!("grubby --update-kernel=ALL --args='{parameters}'");
            vec![run_as_root(facts, &command) + "  # then reboot"]
        }
        _ => vec![format!("# add {parameters} to the kernel command line, then reboot")],
    }
}
