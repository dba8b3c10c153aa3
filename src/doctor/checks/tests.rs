//! Tests the checks on hosts that the end-to-end tests cannot imitate.

use piecework_agent::pressure::signal::{Measurement, Signal};
use piecework_runtime::linux::probe::CgroupSupport;

use super::*;
use crate::doctor::{
    facts::{APPARMOR_RESTRICTION, UNPRIVILEGED_CLONE},
    packages::PackageManager,
};

/// Returns the report for a healthy rootless host after `change`.
fn evaluate_changed(change: impl FnOnce(&mut HostFacts)) -> Report {
    let mut facts = HostFacts {
        kernel_release: "5.12.0".into(),
        package_manager: Some(PackageManager::Dnf),
        executable: "/opt/my tools/piecework".into(),
        uid: 1000,
        needs_sudo: true,
        has_subordinate_ids: true,
        can_open_tun: true,
        cgroups: build_cgroups(true, &[]),
        ..Default::default()
    };
    facts.probes.namespaces = Probe::Passed(());
    facts.probes.host = Probe::Passed(());
    facts.probes.container = Probe::Passed(());
    change(&mut facts);
    evaluate(&facts)
}

/// Returns the only problem of a healthy rootless host after `change`, as `NAME STATUS: FIX`.
fn diagnose(change: impl FnOnce(&mut HostFacts)) -> String {
    let report = evaluate_changed(change);
    let mut problems = (report.checks.iter())
        .filter(|check| matches!(check.finding.status, Status::Warning | Status::Failure));
    let Some(CheckResult { name, finding }) = problems.next() else { return String::new() };
    assert!(problems.next().is_none(), "{report}");
    assert_eq!(report.ok, finding.status == Status::Warning);
    format!("{name} {:?}: {}", finding.status, finding.fix.join("; "))
}

fn build_cgroups(is_writable: bool, missing: &[&'static str]) -> Option<CgroupSupport> {
    Some(CgroupSupport { is_v2: true, is_writable, missing_controllers: missing.to_vec() })
}

#[track_caller]
fn assert_problem(problem: &str, fix: &str, change: impl FnOnce(&mut HostFacts)) {
    let found = diagnose(change);
    assert!(found.starts_with(problem) && found.contains(fix), "{found}");
}

#[test]
fn blames_a_restriction_only_if_namespaces_are_denied() {
    assert_eq!(diagnose(|facts| facts.sysctls = [(APPARMOR_RESTRICTION, 1)].into()), "");
    for (sysctl, fix) in [
        ((APPARMOR_RESTRICTION, 1), "\"/opt/my tools/piecework\" flags=(unconfined) { userns, }"),
        ((UNPRIVILEGED_CLONE, 0), "sudo sysctl -w kernel.unprivileged_userns_clone=1"),
        ((APPARMOR_RESTRICTION, 0), "sudo '/opt/my tools/piecework' doctor"),
    ] {
        assert_problem("user-namespaces Failure", fix, |facts| {
            facts.sysctls = [sysctl].into();
            facts.probes.namespaces = Probe::Failed("denied".into());
        });
    }
}

#[test]
fn the_apparmor_fix_says_how_far_it_reaches_and_is_not_offered_in_a_container() {
    for (in_container, fix) in [(false, "# every user can then"), (true, "--privileged")] {
        assert_problem("user-namespaces Failure", fix, |facts| {
            facts.in_container = in_container;
            facts.sysctls = [(APPARMOR_RESTRICTION, 1)].into();
            facts.probes.namespaces = Probe::Failed("denied".into());
        });
    }
}

#[test]
fn host_commands_and_containers_have_their_own_verdicts() {
    let verdicts = |change: fn(&mut HostFacts)| {
        let report = evaluate_changed(change);
        assert_eq!(report.ok, report.host && report.containers);
        let text = report.to_string();
        assert_eq!(text.contains("--host can run here"), report.host, "{text}");
        assert_eq!(text.contains("Containers can run here"), report.containers, "{text}");
        (report.host, report.containers)
    };
    assert_eq!(verdicts(|_| {}), (true, true));
    assert_eq!(verdicts(|facts| facts.probes.is_noexec = true), (true, false));
    assert_eq!(verdicts(|facts| facts.probes.container = Probe::NotTried), (true, false));
    assert_eq!(verdicts(|facts| facts.probes.host = Probe::Failed("no".into())), (false, true));
}

#[test]
fn advises_a_login_where_systemd_run_would_fail() {
    for (has_user_manager, start) in [(true, "systemd-run --user"), (false, "# first log in")] {
        assert_problem(&format!("cgroups Warning: {start}"), "Delegate=yes", |facts| {
            facts.cgroups = build_cgroups(false, &[]);
            facts.has_user_manager = has_user_manager;
        });
    }
}

#[test]
fn only_root_cannot_do_without_cgroups() {
    for (uid, cgroups, problem, fix) in [
        (0, None, "cgroups Failure", "mount -t cgroup2"),
        (0, build_cgroups(false, &[]), "cgroups Failure", "remount"),
        (0, build_cgroups(true, &["memory"]), "cgroups Warning", "cgroup_enable=memory"),
        (1000, None, "cgroups Warning", "mount -t cgroup2"),
        (1000, build_cgroups(false, &[]), "cgroups Warning", "systemd-run --user"),
        (1000, build_cgroups(true, &["cpu"]), "cgroups Warning", "Delegate=cpu memory pids"),
    ] {
        assert_problem(problem, fix, |facts| (facts.uid, facts.cgroups) = (uid, cgroups));
    }
}

#[test]
fn suggests_a_range_that_no_other_user_has() {
    for (has_ids, max_id) in [(false, 0), (true, 999)] {
        assert_problem("subordinate-ids Warning", "1000:500010:65536", |facts| {
            facts.subordinate_ranges = "ann:500000:10\n# note\nbob:100000:65536".into();
            facts.has_subordinate_ids = has_ids;
            facts.probes.max_id = Some(max_id);
        });
    }
}

#[test]
fn a_large_disk_fails_at_the_eviction_threshold() {
    assert_problem("disk Failure", "du ", |facts| {
        let space = Measurement { available: 10 << 30, capacity: 1 << 40 };
        facts.disk = [(Signal::NodeDiskAvailable, space)].into();
    });
}

#[test]
fn a_full_team_server_points_to_its_members() {
    assert_problem("disk Failure", "piecework usage", |facts| {
        let space = Measurement { available: 10 << 30, capacity: 1 << 40 };
        facts.disk = [(Signal::NodeDiskAvailable, space)].into();
        facts.has_team_server = true;
    });
}

#[test]
fn reports_a_failed_container_unless_another_failure_explains_it() {
    for (release, problem, fix) in [
        ("6.1.0", "container Failure", "dmesg"),
        ("5.10.0", "kernel Failure", "sudo dnf upgrade kernel"),
    ] {
        assert_problem(problem, fix, |facts| {
            facts.kernel_release = release.into();
            facts.probes.container = Probe::Failed("denied".into());
        });
    }
}

#[test]
fn wraps_messages_but_not_commands() {
    let report = evaluate_changed(|facts| facts.cgroups = build_cgroups(true, &["cpu", "memory"]));
    let text = format!("{report:60}");
    let (table, fixes) = text.split_once("\n\n").unwrap();
    assert!(table.lines().count() > report.checks.len(), "{table}");
    assert!(table.lines().all(|line| console::measure_text_width(line) <= 60), "{table}");
    assert!(report.to_string().ends_with(fixes), "{fixes}");
}
