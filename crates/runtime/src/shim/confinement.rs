//! The fixed parts of every container's confinement: masked and read-only paths, device nodes, base mounts.
//!
//! In: nothing. Out: tables. Never: anything that depends on the container.

use std::fmt;

use nix::mount::MsFlags;

/// Hidden: they show or change the host (the usual list of container runtimes).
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

/// Readable only.
pub const READ_ONLY_PATHS: &[&str] = &["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// `nosuid`, `nodev`, `noexec`.
const DATA: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV).union(MsFlags::MS_NOEXEC);

/// The part of an option that gives terminals to the group `tty`.
pub const TERMINALS_GROUP: &str = ",gid=5";

/// Target, type, flags, options.
type BaseMount = (&'static str, &'static str, MsFlags, &'static str);

/// Memory that processes share by name (`shm_open`): the container's own, or one of these for the whole Pod (`linux::shared_memory`).
pub const SHARED_MEMORY: BaseMount = ("/dev/shm", "tmpfs", DATA, "mode=1777,size=65536k");

/// Base mounts in order. Cgroups and `/etc` files come after them, then the Pod's volumes.
pub const MOUNTS: &[BaseMount] = &[
    ("/proc", "proc", DATA, ""),
    ("/dev", "tmpfs", MsFlags::MS_NOSUID.union(MsFlags::MS_STRICTATIME), "mode=755,size=65536k"),
    ("/dev/pts", "devpts", MsFlags::MS_NOSUID.union(MsFlags::MS_NOEXEC), "newinstance,ptmxmode=0666,mode=0620,gid=5"),
    ("/dev/mqueue", "mqueue", DATA, ""),
    SHARED_MEMORY,
    ("/sys", "sysfs", DATA.union(MsFlags::MS_RDONLY), ""),
];

/// Character devices that may be opened: major, minor. Making other nodes is allowed, opening them is not. The last one is `/dev/net/tun`,
/// which VPN programs make for themselves and upstream's runtimes allow.
const DEVICES: &[(u32, u32)] = &[(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 2), (10, 200)];

/// What may be done with some device nodes. As text it is a line of the v1 devices controller; for v2 see `linux::device_filter`.
pub struct DeviceRule {
    /// `c` or `b`.
    pub kind: char,
    /// `None`: all.
    pub major: Option<u32>,
    pub minor: Option<u32>,
    /// `r`, `w`, and `m` for making one.
    pub access: &'static str,
}

impl fmt::Display for DeviceRule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor] = [self.major, self.minor].map(|number| number.map_or("*".to_owned(), |number| number.to_string()));
        write!(formatter, "{} {major}:{minor} {}", self.kind, self.access)
    }
}

/// `DEVICES` as rules, with leave to make (not open) any node and to use the container's own terminals. All else is refused.
pub fn device_rules() -> Vec<DeviceRule> {
    let all = |kind, major, access| DeviceRule { kind, major, minor: None, access };
    let one = |(major, minor): &(u32, u32)| DeviceRule { kind: 'c', major: Some(*major), minor: Some(*minor), access: "rwm" };
    let general = [all('c', None, "m"), all('b', None, "m"), all('c', Some(136), "rwm")];
    general.into_iter().chain(DEVICES.iter().map(one)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_written_as_the_kernel_lists_them() {
        let lines: Vec<String> = device_rules().iter().map(ToString::to_string).collect();
        assert_eq!(lines[..4], ["c *:* m", "b *:* m", "c 136:* rwm", "c 1:3 rwm"]);
    }
}
