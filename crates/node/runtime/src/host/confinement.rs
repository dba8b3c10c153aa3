//! Defaults that apply to every container: masked and read-only paths, allowed devices and base
//! mounts.

use std::fmt;

use rustix::mount::MountFlags;

use super::id_map::IdMap;

/// Paths that expose or control the host. Other container runtimes mask the same ones.
pub const MASKED_PATHS: &[&str] = &[
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

/// Paths that are remounted read-only.
pub const READ_ONLY_PATHS: &[&str] =
    &["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// `nosuid`, `nodev`, `noexec`.
const DATA_ONLY: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV).union(MountFlags::NOEXEC);

/// The devpts option that assigns terminals to the `tty` group.
pub const TTY_GROUP_OPTION: &str = ",gid=5";

/// Translates the `tty` group in mount `options` for a user namespace.
pub(crate) fn map_tty_group(options: &str, gids: Option<IdMap>) -> String {
    const TTY_GID: u32 = 5;
    let gid = gids.and_then(|gids| gids.to_host(TTY_GID)).unwrap_or(TTY_GID);
    // Older kernels parse a signed number. Without one, a terminal has its creator's group.
    let option = i32::try_from(gid).map(|gid| format!(",gid={gid}")).unwrap_or_default();
    options.replace(TTY_GROUP_OPTION, &option)
}

/// Target, type, flags, options.
type BaseMount = (&'static str, &'static str, MountFlags, &'static str);

/// The POSIX shared memory mount, per container or per Pod (see `state::shared_memory`).
pub const SHARED_MEMORY: BaseMount = ("/dev/shm", "tmpfs", DATA_ONLY, "mode=1777,size=65536k");

/// Base mounts in order. Cgroups and `/etc` files come after them, then the Pod's volumes.
pub const MOUNTS: &[BaseMount] = &[
    ("/proc", "proc", DATA_ONLY, ""),
    ("/dev", "tmpfs", MountFlags::NOSUID.union(MountFlags::STRICTATIME), "mode=755,size=65536k"),
    (
        "/dev/pts",
        "devpts",
        MountFlags::NOSUID.union(MountFlags::NOEXEC),
        "newinstance,ptmxmode=0666,mode=0620,gid=5",
    ),
    ("/dev/mqueue", "mqueue", DATA_ONLY, ""),
    SHARED_MEMORY,
    ("/sys", "sysfs", DATA_ONLY.union(MountFlags::RDONLY), ""),
];

/// Major and minor numbers of the character devices that may be opened. The last is `/dev/net/tun`,
/// which VPN clients create themselves and other runtimes also allow.
const DEVICES: &[(u32, u32)] = &[(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 2), (10, 200)];

/// A device allow rule. It displays in cgroup v1 syntax; `host::cgroup::device_filter` compiles it
/// for v2.
#[derive(Clone, PartialEq, Eq)]
pub struct DeviceRule {
    /// `c` or `b`.
    pub kind: char,
    /// `None` matches any number.
    pub major: Option<u32>,
    pub minor: Option<u32>,
    /// Any of `r` (read), `w` (write) and `m` (mknod).
    pub access: String,
}

impl fmt::Display for DeviceRule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor] = [self.major, self.minor]
            .map(|number| number.map_or("*".to_owned(), |number| number.to_string()));
        write!(formatter, "{} {major}:{minor} {}", self.kind, self.access)
    }
}

/// Returns the allowlist: `mknod` for any device, and full access to PTYs and `DEVICES`.
pub fn build_device_rules() -> Vec<DeviceRule> {
    let wildcard =
        |kind, major, access: &str| DeviceRule { kind, major, minor: None, access: access.into() };
    let exact = |(major, minor): &(u32, u32)| DeviceRule {
        kind: 'c',
        major: Some(*major),
        minor: Some(*minor),
        access: "rwm".into(),
    };
    let general =
        [wildcard('c', None, "m"), wildcard('b', None, "m"), wildcard('c', Some(136), "rwm")];
    general.into_iter().chain(DEVICES.iter().map(exact)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_rules_in_kernel_syntax() {
        let lines: Vec<String> = build_device_rules().iter().map(ToString::to_string).collect();
        assert_eq!(lines[..4], ["c *:* m", "b *:* m", "c 136:* rwm", "c 1:3 rwm"]);
    }
}
