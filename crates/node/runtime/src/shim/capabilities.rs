//! Computes a container's capability set from the defaults and its security context, and applies
//! it.
//!
//! Capabilities are per thread, so only the single-threaded children of a shim change them.

use std::collections::BTreeSet;

use rustix::{
    io::Errno,
    thread::{self, CapabilitySet, CapabilitySets},
};

use crate::{Error, Security};

/// CAP_SYS_ADMIN as a mask.
pub const SYS_ADMIN: u64 = CapabilitySet::SYS_ADMIN.bits();

/// The default set of Docker and containerd.
const DEFAULT: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// All capabilities in numeric order. The newest was added in Linux 5.9. See capabilities(7).
const ALL: &[&str] = &[
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

/// The capabilities granted to a container.
#[derive(Debug, Clone)]
pub struct Capabilities {
    /// Names without the `CAP_` prefix.
    pub names: BTreeSet<&'static str>,
    /// The bit mask, as in `/proc/PID/status`.
    pub mask: u64,
}

/// Returns a container's capabilities.
///
/// Unless its cgroup `restricts_devices`, `MKNOD` is dropped, because any node it created could be
/// opened.
///
/// # Errors
///
/// Fails if `MKNOD` was explicitly requested but must be dropped.
pub fn resolve(security: &Security, restricts_devices: bool) -> Result<Capabilities, Error> {
    let mut names = compute_requested(security);
    if !restricts_devices && !security.privileged && names.contains("MKNOD") {
        let is_mknod =
            |name: &String| ["MKNOD", "CAP_MKNOD"].contains(&name.to_uppercase().as_str());
        if security.add_capabilities.iter().any(is_mknod) {
            return Err(Error::Failed(
                "capability MKNOD cannot be granted on this host: restricting device access \
                 requires the v1 devices controller or BPF on cgroup v2"
                    .into(),
            ));
        }
        names.remove("MKNOD");
    }
    let mask = to_mask(&names);
    Ok(Capabilities { names, mask })
}

/// The bit mask of a set, as in `/proc/PID/status`.
fn to_mask(set: &BTreeSet<&'static str>) -> u64 {
    ALL.iter().enumerate().filter(|(_, name)| set.contains(*name)).map(|(bit, _)| 1 << bit).sum()
}

/// Drops everything outside `mask` from the bounding set.
pub fn limit_bounding_set(mask: u64) -> Result<(), String> {
    for bit in 0..64u64 {
        if mask & (1 << bit) != 0 {
            continue;
        }
        match thread::remove_capability_from_bounding_set(CapabilitySet::from_bits_retain(1 << bit))
        {
            Ok(()) => {}
            // Past the last capability of this kernel.
            Err(Errno::INVAL) => break,
            Err(error) => return Err(format!("drop capability {bit}: {error}")),
        }
    }
    Ok(())
}

/// Keeps the permitted capabilities when switching away from root.
pub fn keep_across_setuid() -> Result<(), String> {
    thread::set_keep_capabilities(true).map_err(|error| format!("keep capabilities: {error}"))
}

/// Sets the effective set to `mask` and the permitted set to `mask | permitted_only`, limited to
/// what the process has. Clears the inheritable and ambient sets.
///
/// # Errors
///
/// Fails if the kernel rejects the change.
pub fn set(mask: u64, permitted_only: u64) -> Result<(), String> {
    let describe = |error: Errno| format!("set capabilities: {error}");
    let available = thread::capabilities(None).map_err(describe)?.permitted;
    let sets = CapabilitySets {
        effective: CapabilitySet::from_bits_retain(mask) & available,
        permitted: CapabilitySet::from_bits_retain(mask | permitted_only) & available,
        inheritable: CapabilitySet::empty(),
    };
    thread::set_capabilities(None, sets).map_err(describe)?;
    thread::clear_ambient_capability_set().map_err(describe)
}

/// Applies a security context to the default set in containerd's order: add `ALL`, drop `ALL`, add
/// names, drop names.
pub fn compute_requested(security: &Security) -> BTreeSet<&'static str> {
    if security.privileged {
        return ALL.iter().copied().collect();
    }
    let normalize = |name: &String| name.to_uppercase().trim_start_matches("CAP_").to_owned();
    let [mut add, drop] = [&security.add_capabilities, &security.drop_capabilities]
        .map(|list| list.iter().map(normalize).collect::<BTreeSet<_>>());
    let mut set: BTreeSet<&'static str> = match (add.remove("ALL"), drop.contains("ALL")) {
        (_, true) => BTreeSet::new(),
        (true, false) => ALL.iter().copied().collect(),
        (false, false) => DEFAULT.iter().copied().collect(),
    };
    // Unknown names are ignored, as with containerd.
    set.extend(ALL.iter().copied().filter(|name| add.contains(*name)));
    set.retain(|name| !drop.contains(*name));
    set
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn applies_added_and_dropped_capabilities() {
        let split = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        // The default mask is the one every Docker container shows.
        let rows = [
            ("", "", 0xa804_25fb),
            ("NET_ADMIN", "", 0xa804_25fb | 1 << 12),
            ("cap_net_admin", "CAP_CHOWN", (0xa804_25fb | 1 << 12) & !1),
            ("", "ALL", 0),
            ("KILL", "ALL", 1 << 5),
            ("ALL", "", (1 << 41) - 1),
            ("ALL", "SYS_ADMIN", ((1 << 41) - 1) & !(1 << 21)),
            ("SYS_NONSENSE", "", 0xa804_25fb),
            ("", "NONSENSE", 0xa804_25fb),
            ("ALL", "ALL", 0),
            ("NET_RAW KILL", "ALL NET_RAW", 1 << 5),
        ];
        for (add, drop, expected) in rows {
            let security = Security {
                add_capabilities: split(add),
                drop_capabilities: split(drop),
                ..Security::default()
            };
            assert_eq!(to_mask(&compute_requested(&security)), expected, "+{add} -{drop}");
        }
    }
}
