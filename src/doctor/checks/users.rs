//! Checks the privileges of root, and what replaces them in rootless mode.

use piecework_explain::text::quote;
use piecework_runtime::host::features::IDS_PER_POD;

use super::{
    Finding, HostFacts, PRIVILEGED_CONTAINER, Probe, ROOTLESS_ONLY, install_package, quote_path,
    run_as_root, write_file,
};
use crate::doctor::facts::{MAX_USER_NAMESPACES, UNPRIVILEGED_CLONE, find_restrictions};

/// Where `useradd` starts to allocate subordinate IDs.
const FIRST_SUBORDINATE_ID: u64 = 100_000;
/// The ID of `nobody`, the highest that images commonly use.
const HIGHEST_COMMON_ID: u32 = 65_534;

pub(super) fn check_privileges(facts: &HostFacts) -> Finding {
    let problem = match (facts.missing_capability, &facts.probes.namespaces) {
        _ if facts.uid != 0 => return Finding::ok(format!("rootless, as user {}", facts.user)),
        (Some(capability), _) => format!("root lacks {capability}"),
        (None, Probe::Failed(error)) => error.clone(),
        _ if facts.in_user_namespace => return Finding::ok("root in a user namespace"),
        _ => return Finding::ok("root"),
    };
    let alternative = "# or run piecework outside of any container, chroot or sandbox";
    Finding::failure(problem, [PRIVILEGED_CONTAINER.into(), alternative.into()])
}

pub(super) fn check_user_namespaces(facts: &HostFacts) -> Finding {
    let has = |name: &str, value: u64| facts.sysctls.get(name) == Some(&value);
    let raise_limit = || set_sysctl(facts, MAX_USER_NAMESPACES, 16_384);
    let error = match &facts.probes.namespaces {
        _ if facts.uid == 0 && has(MAX_USER_NAMESPACES, 0) => {
            return Finding::warning("disabled, so hostUsers: false fails", raise_limit());
        }
        _ if facts.uid == 0 => return Finding::skipped(ROOTLESS_ONLY),
        Probe::NotTried => return Finding::skipped(super::BLOCKED),
        Probe::Passed(()) => return Finding::ok("created one"),
        Probe::Failed(error) => error,
    };
    let lift = |name| match name {
        MAX_USER_NAMESPACES => raise_limit(),
        UNPRIVILEGED_CLONE => set_sysctl(facts, name, 1),
        _ => add_apparmor_profile(facts),
    };
    let (causes, fixes): (Vec<_>, Vec<_>) = find_restrictions(&facts.sysctls, facts.in_container)
        .into_iter()
        .map(|(name, value)| (format!("{name}={value}"), lift(name)))
        .unzip();
    if !causes.is_empty() {
        return Finding::failure(format!("denied by {}", causes.join(" and ")), fixes.concat());
    }
    let fix = match facts.in_container {
        true => PRIVILEGED_CONTAINER.into(),
        false => format!("sudo {} doctor  # root needs none", quote_path(&facts.executable)),
    };
    Finding::failure(error, [fix])
}

fn set_sysctl(facts: &HostFacts, name: &str, value: u64) -> Vec<String> {
    let setting = format!("{name}={value}");
    vec![
        run_as_root(facts, &format!("sysctl -w {setting}")),
        write_file(facts, &format!("/etc/sysctl.d/99-{name}.conf"), &[&setting]),
    ]
}

/// Exempts this binary and its descendants. Exec rules could not narrow that, because a privileged
/// container gives any program the capabilities that the restriction withholds.
fn add_apparmor_profile(facts: &HostFacts) -> Vec<String> {
    let file = "/etc/apparmor.d/piecework-local";
    let program = facts.executable.display();
    let profile = format!("profile piecework-local \"{program}\" flags=(unconfined) {{ userns, }}");
    vec![
        "# every user can then give any program user namespaces, by running it with piecework"
            .into(),
        write_file(facts, file, &["abi <abi/4.0>,", &profile]),
        run_as_root(facts, &format!("apparmor_parser -r {file}")),
    ]
}

pub(super) fn check_subordinate_ids(facts: &HostFacts) -> Finding {
    if facts.uid == 0 {
        return Finding::skipped(ROOTLESS_ONLY);
    }
    let mut causes = Vec::new();
    let mut fix = Vec::new();
    if ["newuidmap", "newgidmap"].iter().any(|name| facts.missing_programs.contains(name)) {
        causes.push("no newuidmap");
        fix.push(install_package(facts, "uidmap"));
    }
    if !facts.has_subordinate_ids {
        causes.push("none assigned");
        fix.push(assign_range(facts));
    }
    match facts.probes.max_id {
        _ if !causes.is_empty() => {}
        None => return Finding::ok("assigned in /etc/subuid and /etc/subgid"),
        Some(0) => {
            causes.push("newuidmap failed");
            fix.push(run_as_root(facts, "chmod u+s /usr/bin/newuidmap /usr/bin/newgidmap"));
            fix.push("# it also fails under NoNewPrivileges=yes".into());
        }
        Some(max_id @ HIGHEST_COMMON_ID..) => return Finding::ok(format!("mapped {max_id} IDs")),
        Some(max_id) => {
            // Only the user's first range is mapped.
            let line = format!("1i {}:{}:{IDS_PER_POD}", facts.uid, find_free_id(facts));
            let fix = run_as_root(facts, &format!("sed -i '{line}' /etc/subuid /etc/subgid"));
            return Finding::warning(format!("containers cannot use IDs above {max_id}"), [fix]);
        }
    }
    Finding::warning(format!("{}, so containers can run only as root", causes.join(" and ")), fix)
}

fn assign_range(facts: &HostFacts) -> String {
    let first = find_free_id(facts);
    if facts.is_local_user && !facts.missing_programs.contains("usermod") {
        let range = format!("{first}-{}", first + u64::from(IDS_PER_POD) - 1);
        let command = format!("usermod --add-subuids {range} --add-subgids {range}");
        return format!("{} {}", run_as_root(facts, &command), quote(&facts.user));
    }
    let append = run_as_root(facts, "tee -a /etc/subuid /etc/subgid");
    format!("echo {}:{first}:{IDS_PER_POD} | {append}", facts.uid)
}

/// Returns the first ID after the ranges of all users.
fn find_free_id(facts: &HostFacts) -> u64 {
    let ends = facts.subordinate_ranges.lines().filter_map(|line| {
        let mut numbers = line.trim().split(':').skip(1).map(|field| field.parse::<u32>().ok());
        Some(u64::from(numbers.next()??) + u64::from(numbers.next()??))
    });
    ends.fold(FIRST_SUBORDINATE_ID, u64::max)
}
