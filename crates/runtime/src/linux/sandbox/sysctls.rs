//! Kernel parameters of a Pod's own namespaces.
//!
//! In: names and values; called on a thread that is in the Pod's namespaces. Out: values set.
//! Never: changes a parameter that the Pod's namespaces do not have of their own.

use std::{fs, path::PathBuf};

use crate::{Error, SandboxSpec, error::Context as _, linux::rootless};

/// The highest group that may use ping.
const LAST_PINGING_GROUP: u32 = i32::MAX as u32;

/// For a new network namespace, as containerd has it: there programs need no rights for low ports and for ping.
pub fn set_usual() {
    let pinging = format!("0 {}", rootless::last_group().min(LAST_PINGING_GROUP));
    for (path, value) in [("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0"), ("/proc/sys/net/ipv4/ping_group_range", pinging.as_str())]
    {
        // Nobody asked for it, and some machines do not let us.
        if let Err(error) = fs::write(path, value) {
            tracing::debug!(path, value, %error, "a kernel parameter stays as it is");
        }
    }
}

/// Sets those that the Pod asks for.
pub fn set(spec: &SandboxSpec) -> Result<(), Error> {
    for (name, value) in &spec.sysctls {
        let path = file(name, spec).map_err(Error::Failed)?;
        fs::write(&path, value).context(|| format!("set {name} to {value:?}"))?;
    }
    Ok(())
}

/// The file of a parameter, which is one of the namespaces that this sandbox has of its own.
fn file(name: &str, spec: &SandboxSpec) -> Result<PathBuf, String> {
    // Both spellings are in use; with slashes dots are part of names.
    let parts: Vec<&str> = if name.contains('/') { name.split('/').collect() } else { name.split('.').collect() };
    if parts.iter().any(|part| part.is_empty() || *part == "." || *part == "..") {
        return Err(format!("kernel parameter {name:?} is not a name"));
    }
    let of_ipc = ["shmmax", "shmall", "shmmni", "shm_rmid_forced", "msgmax", "msgmnb", "msgmni", "sem", "auto_msgmni"];
    let (own, what) = match parts[..] {
        ["net", _, ..] => (spec.own_network, "network"),
        ["fs", "mqueue", _] => (!spec.host_ipc, "IPC namespace"),
        ["kernel", name] if of_ipc.contains(&name) => (!spec.host_ipc, "IPC namespace"),
        ["kernel", "domainname"] => (true, ""),
        _ => return Err(format!("kernel parameter {name:?} belongs to the whole machine")),
    };
    if !own {
        return Err(format!("kernel parameter {name:?} would be the machine's: the Pod shares its {what}"));
    }
    Ok(["/proc/sys"].iter().chain(&parts).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_parameters_of_own_namespaces() {
        let own = SandboxSpec { own_network: true, ..SandboxSpec::default() };
        let host = SandboxSpec { host_ipc: true, ..SandboxSpec::default() };
        let rows = [
            ("net.ipv4.ip_forward", &own, Some("/proc/sys/net/ipv4/ip_forward")),
            ("net/ipv4/conf/eth0.1/forwarding", &own, Some("/proc/sys/net/ipv4/conf/eth0.1/forwarding")),
            ("net.ipv4.ip_forward", &host, None),
            ("kernel.shmmax", &own, Some("/proc/sys/kernel/shmmax")),
            ("kernel.shmmax", &host, None),
            ("fs.mqueue.msg_max", &own, Some("/proc/sys/fs/mqueue/msg_max")),
            ("kernel.domainname", &host, Some("/proc/sys/kernel/domainname")),
            ("kernel.core_pattern", &own, None),
            ("vm.swappiness", &own, None),
            ("net/../kernel/core_pattern", &own, None),
            ("net", &own, None),
        ];
        for (name, spec, expected) in rows {
            assert_eq!(file(name, spec).ok(), expected.map(PathBuf::from), "{name}");
        }
    }
}
