//! What this process can do in a user namespace with remapped IDs.
//!
//! `linux::rootless_session` enters one.

use std::{fs, sync::OnceLock};

/// Tells the user how to get subordinate IDs.
pub const SUBID_HINT: &str =
    "install the package `uidmap`, and add your user to /etc/subuid and /etc/subgid";

/// Returns the highest in-namespace ID in a `/proc/PID/gid_map`.
pub fn parse_max_mapped_id(map: &str) -> u32 {
    let ends = map.lines().filter_map(|line| {
        let mut numbers = line.split_whitespace().map(|number| number.parse::<u32>().ok());
        let inside = numbers.next()??;
        let count = numbers.nth(1)??;
        inside.checked_add(count)?.checked_sub(1)
    });
    ends.max().unwrap_or(0)
}

/// The `uid_map` of the initial user namespace.
const IDENTITY_MAP: &str = "0 0 4294967295";

/// Returns whether this process is in a user namespace with remapped IDs, and so lacks real root
/// privileges.
pub fn is_active() -> bool {
    static ACTIVE: OnceLock<bool> = OnceLock::new();
    *ACTIVE.get_or_init(|| {
        let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        map.split_whitespace().collect::<Vec<_>>().join(" ") != IDENTITY_MAP
    })
}

/// Checks that a container's UID and GID are mapped. The error says how to map more.
pub(crate) fn check_ids(uid: u32, gid: u32) -> Result<(), String> {
    let max_id = read_max_gid();
    if uid.max(gid) <= max_id {
        return Ok(());
    }
    Err(format!(
        "user {uid} or group {gid} is not mapped (the highest ID is {max_id}): {SUBID_HINT}"
    ))
}

/// Returns the highest GID mapped in this user namespace.
pub fn read_max_gid() -> u32 {
    parse_max_mapped_id(&fs::read_to_string("/proc/self/gid_map").unwrap_or_default())
}

/// Returns the suffix for overlayfs mount options. Rootless overlays store their metadata in
/// `user.*` xattrs.
pub fn overlay_option() -> &'static str {
    if is_active() { ",userxattr" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_max_mapped_id() {
        for (map, expected) in [
            ("         0          0 4294967295\n", 4_294_967_294),
            ("0 1000 1\n1 100000 65536\n", 65_536),
            ("0 1000 1\n", 0),
            ("", 0),
        ] {
            assert_eq!(parse_max_mapped_id(map), expected, "{map}");
        }
    }
}
