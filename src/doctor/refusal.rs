//! Tells a command that needs containers why they cannot run here, and what works instead.

use std::{fmt, path::Path};

use piecework_api::messages::rejection::NO_CONTAINERS;
use piecework_apiserver::ContainerRefusal;
use piecework_runner::install::is_noexec;
use piecework_runtime::{
    Error,
    linux::{ExpectedWork, Lifetime, probe, rootless_session},
};

use super::{
    facts::{find_restrictions, is_in_container, read_sysctls},
    probes::find_existing_ancestor,
};

/// This process cannot run any container.
#[derive(Debug)]
pub struct NoContainers {
    cause: Error,
    /// `None` if the cause has its own.
    fix: Option<String>,
}

impl NoContainers {
    /// Explains an error that is due to missing capabilities or denied user namespaces.
    pub fn from_missing_privileges(cause: Error) -> Self {
        let in_container = is_in_container();
        let restrictions = find_restrictions(&read_sysctls(), in_container);
        let is_root = rootless_session::read_host_uid() == 0;
        Self { cause, fix: Some(suggest_privileges(is_root, in_container, &restrictions)) }
    }
}

impl fmt::Display for NoContainers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{NO_CONTAINERS}, but --host commands can: {}", self.cause)?;
        if let Some(fix) = &self.fix {
            write!(out, "; to run containers, {fix}")?;
        }
        write!(out, " (see `piecework doctor`)")
    }
}

impl std::error::Error for NoContainers {}

fn suggest_privileges(is_root: bool, in_container: bool, restrictions: &[(&str, u64)]) -> String {
    match restrictions.first() {
        Some((name, value)) if !is_root => {
            format!("use sudo, or allow the user namespaces that {name}={value} denies")
        }
        // Root lacks capabilities only in a container or sandbox, even one without a marker file.
        _ if is_root || in_container => {
            "start the enclosing container with --privileged and as root, or leave it".into()
        }
        _ => "use sudo, or allow user namespaces".into(),
    }
}

/// Checks that this process, in its current namespaces, can run containers.
///
/// # Errors
///
/// Fails with the missing privilege or kernel feature.
pub fn check_containers() -> Result<(), NoContainers> {
    piecework_runtime::check_privileges().map_err(|cause| match probe::find_missing_capability() {
        Some(_) => NoContainers::from_missing_privileges(cause),
        None => NoContainers { cause, fix: None },
    })
}

/// Returns the containers that an agent in this process cannot start, with its files in the
/// absolute path `node_data`.
pub fn find_refusal(node_data: &Path, lifetime: Lifetime) -> Option<ContainerRefusal> {
    let restart = match lifetime {
        // Such a process has not tried to get privileges.
        Lifetime::Temporary { work: ExpectedWork::HostCommands, .. } => return None,
        Lifetime::Temporary { .. } => "",
        Lifetime::Persistent => "; after that, run `piecework server --stop` and submit again",
    };
    if let Err(error) = check_containers() {
        return Some(ContainerRefusal::All(format!("{error}{restart}")));
    }
    is_noexec(find_existing_ancestor(node_data)).then(|| {
        ContainerRefusal::WithRunner(format!(
            "{NO_CONTAINERS} for --image, batches or file transfers, but --host commands can: the \
             data directory is mounted noexec; pass a --data-dir on another filesystem (see \
             `piecework doctor`)"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::facts::{APPARMOR_RESTRICTION, MAX_USER_NAMESPACES};

    #[test]
    fn the_fix_fits_the_place() {
        for (is_root, in_container, sysctl, expected) in [
            (false, false, (MAX_USER_NAMESPACES, 0), "user.max_user_namespaces=0"),
            (false, true, (MAX_USER_NAMESPACES, 0), "user.max_user_namespaces=0"),
            (false, false, (APPARMOR_RESTRICTION, 1), "apparmor_restrict_unprivileged_userns=1"),
            (false, false, (APPARMOR_RESTRICTION, 0), "use sudo"),
            (false, true, (APPARMOR_RESTRICTION, 1), "--privileged"),
            (true, false, (APPARMOR_RESTRICTION, 1), "--privileged"),
        ] {
            let restrictions = find_restrictions(&[sysctl].into(), in_container);
            let fix = suggest_privileges(is_root, in_container, &restrictions);
            assert!(fix.contains(expected), "{sysctl:?}: {fix}");
        }
    }
}
