//! Sets a Pod's sysctls from a thread inside its namespaces.
//!
//! Only sysctls that belong to one of the Pod's private namespaces are accepted.

use std::{fs, path::PathBuf};

use crate::{Error, SandboxSpec, error::Context as _};

/// The highest GID that `ping_group_range` accepts.
const MAX_PING_GID: u32 = i32::MAX as u32;

/// Allows unprivileged low ports and ping in a new network namespace, like containerd.
pub fn set_defaults(max_gid: u32) {
    let ping_range = format!("0 {}", max_gid.min(MAX_PING_GID));
    for (path, value) in [
        ("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0"),
        ("/proc/sys/net/ipv4/ping_group_range", ping_range.as_str()),
    ] {
        // Best effort, since some hosts forbid this.
        if let Err(error) = fs::write(path, value) {
            tracing::debug!(path, value, %error, "failed to set a default sysctl");
        }
    }
}

/// Sets the sysctls in `spec`.
///
/// # Errors
///
/// Fails if a sysctl is not private to the Pod or the kernel rejects it.
pub fn set(spec: &SandboxSpec) -> Result<(), Error> {
    for (name, value) in &spec.sysctls {
        let path = resolve_sysctl_path(name, spec).map_err(Error::Failed)?;
        fs::write(&path, value).context(|| format!("set {name} to {value:?}"))?;
    }
    Ok(())
}

/// Returns a sysctl's `/proc/sys` path if it is private to the sandbox.
fn resolve_sysctl_path(name: &str, spec: &SandboxSpec) -> Result<PathBuf, String> {
    // Either separator is allowed. With slashes, dots are literal.
    let parts: Vec<&str> =
        if name.contains('/') { name.split('/').collect() } else { name.split('.').collect() };
    if parts.iter().any(|part| part.is_empty() || *part == "." || *part == "..") {
        return Err(format!("invalid sysctl name {name:?}"));
    }
    let ipc_sysctls = [
        "shmmax",
        "shmall",
        "shmmni",
        "shm_rmid_forced",
        "msgmax",
        "msgmnb",
        "msgmni",
        "sem",
        "auto_msgmni",
    ];
    let (is_private, namespace) = match parts[..] {
        ["net", _, ..] => (spec.own_network, "network"),
        ["fs", "mqueue", _] => (!spec.host_ipc, "IPC namespace"),
        ["kernel", name] if ipc_sysctls.contains(&name) => (!spec.host_ipc, "IPC namespace"),
        ["kernel", "domainname"] => (true, ""),
        _ => return Err(format!("sysctl {name:?} is not namespaced")),
    };
    if !is_private {
        return Err(format!(
            "sysctl {name:?} is not allowed because the Pod shares the host's {namespace}"
        ));
    }
    Ok(["/proc/sys"].iter().chain(&parts).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_sysctls_of_private_namespaces() {
        let isolated = SandboxSpec { own_network: true, ..SandboxSpec::default() };
        let host = SandboxSpec { host_ipc: true, ..SandboxSpec::default() };
        let rows = [
            ("net.ipv4.ip_forward", &isolated, Some("/proc/sys/net/ipv4/ip_forward")),
            (
                "net/ipv4/conf/eth0.1/forwarding",
                &isolated,
                Some("/proc/sys/net/ipv4/conf/eth0.1/forwarding"),
            ),
            ("net.ipv4.ip_forward", &host, None),
            ("kernel.shmmax", &isolated, Some("/proc/sys/kernel/shmmax")),
            ("kernel.shmmax", &host, None),
            ("fs.mqueue.msg_max", &isolated, Some("/proc/sys/fs/mqueue/msg_max")),
            ("kernel.domainname", &host, Some("/proc/sys/kernel/domainname")),
            ("kernel.core_pattern", &isolated, None),
            ("vm.swappiness", &isolated, None),
            ("net/../kernel/core_pattern", &isolated, None),
            ("net", &isolated, None),
        ];
        for (name, spec, expected) in rows {
            assert_eq!(resolve_sysctl_path(name, spec).ok(), expected.map(PathBuf::from), "{name}");
        }
    }
}
