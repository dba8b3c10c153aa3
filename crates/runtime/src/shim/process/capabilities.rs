//! Which capabilities a container's processes can have at most, and taking all others away.
//!
//! In: the default set, plus and minus what the Pod says. Out: one set, and processes that have no more. Never: adds an unknown name.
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

/// What Docker and containerd grant a container that asks for nothing.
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
/// All capabilities by number (capabilities(7), up to Linux 5.9, the newest).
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

/// What a container gets.
#[derive(Debug, Clone)]
pub struct Granted {
    /// Without `CAP_`.
    pub names: BTreeSet<&'static str>,
    /// As in `/proc/PID/status`.
    pub mask: u64,
}

/// `restricts_devices`: access to device nodes is decided by the container's cgroup. Where it is not, a node that can be made could be
/// opened.
pub fn granted(security: &Security, restricts_devices: bool) -> Result<Granted, Error> {
    let mut names = of(security);
    if !restricts_devices && !security.privileged && names.contains("MKNOD") {
        let asked = |name: &String| ["MKNOD", "CAP_MKNOD"].contains(&name.to_uppercase().as_str());
        if security.add_capabilities.iter().any(asked) {
            return Err(Error::Failed(
                "capability MKNOD cannot be granted on this machine: access to devices is not restricted without the v1 devices controller, \
                 or BPF on cgroup v2"
                    .into(),
            ));
        }
        names.remove("MKNOD");
    }
    let mask = mask(&names);
    Ok(Granted { names, mask })
}

/// The bit mask of a set, as in `/proc/PID/status`.
fn mask(set: &BTreeSet<&'static str>) -> u64 {
    ALL.iter().enumerate().filter(|(_, name)| set.contains(*name)).map(|(bit, _)| 1 << bit).sum()
}

/// Nothing outside `mask` can be gained by executing a program any more.
pub fn limit_bounding_set(mask: u64) -> Result<(), String> {
    for bit in 0..64u64 {
        if mask & (1 << bit) != 0 {
            continue;
        }
        match thread::remove_capability_from_bounding_set(CapabilitySet::from_bits_retain(1 << bit)) {
            Ok(()) => {}
            // Past the last capability of this kernel.
            Err(Errno::INVAL) => break,
            Err(error) => return Err(format!("drop capability {bit}: {error}")),
        }
    }
    Ok(())
}

/// The next change from root to another user takes no capabilities away.
pub fn keep_over_change_of_user() -> Result<(), String> {
    thread::set_keep_capabilities(true).map_err(|error| format!("keep capabilities: {error}"))
}

/// Sets permitted and effective capabilities, as far as this process has them; none is inheritable or ambient. `dormant` ones
/// are only permitted.
pub fn set(mask: u64, dormant: u64) -> Result<(), String> {
    let describe = |error: Errno| format!("set capabilities: {error}");
    let available = thread::capabilities(None).map_err(describe)?.permitted;
    let sets = CapabilitySets {
        effective: CapabilitySet::from_bits_retain(mask) & available,
        permitted: CapabilitySet::from_bits_retain(mask | dormant) & available,
        inheritable: CapabilitySet::empty(),
    };
    thread::set_capabilities(None, sets).map_err(describe)?;
    thread::clear_ambient_capability_set().map_err(describe)
}

/// Names without `CAP_`. In containerd's order: `ALL` is added, `ALL` is dropped, names are added, names are dropped.
pub fn of(security: &Security) -> BTreeSet<&'static str> {
    if security.privileged {
        return ALL.iter().copied().collect();
    }
    let plain = |given: &String| given.to_uppercase().trim_start_matches("CAP_").to_owned();
    let [mut add, drop] =
        [&security.add_capabilities, &security.drop_capabilities].map(|list| list.iter().map(plain).collect::<BTreeSet<_>>());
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
    fn sets() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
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
            let security = Security { add_capabilities: words(add), drop_capabilities: words(drop), ..Security::default() };
            assert_eq!(mask(&of(&security)), expected, "+{add} -{drop}");
        }
    }
}
