//! UID and GID mappings of the rootless user namespace.
//!
//! Root maps to the invoking user. Other IDs map to that user's ranges in `/etc/subuid` and
//! `/etc/subgid`, through `newuidmap` and `newgidmap`. Without subordinate IDs, only root is
//! mapped.

use std::{
    fs,
    io::{Read, Write},
    os::fd::OwnedFd,
    process::{Command, Stdio},
};

use nix::{
    sys::wait::{WaitStatus, waitpid},
    unistd::{ForkResult, Gid, Pid, Uid, User},
};
use rustix::pipe::{PipeFlags, pipe_with};

use crate::{Error, error::Context as _, host::rootless::SUBID_HINT, sys};

/// A user's range of subordinate IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SubIdRange {
    first: u32,
    count: u32,
}

/// Returns the first range that matches the user's name or ID.
fn find_range(content: &str, name: &str, id: u32) -> Option<SubIdRange> {
    let id = id.to_string();
    content.lines().find_map(|line| {
        let fields: Vec<&str> = line.trim().split(':').collect();
        match fields[..] {
            [owner, first, count] if owner == name || owner == id => Some(SubIdRange {
                first: first.parse().ok()?,
                count: count.parse().ok().filter(|count| *count > 0)?,
            }),
            _ => None,
        }
    })
}

/// Returns the user's subordinate UIDs and GIDs.
fn read_ranges(uid: Uid) -> Option<(SubIdRange, SubIdRange)> {
    let name = User::from_uid(uid).ok().flatten().map(|user| user.name).unwrap_or_default();
    let read =
        |path: &str| find_range(&fs::read_to_string(path).unwrap_or_default(), &name, uid.as_raw());
    read("/etc/subuid").zip(read("/etc/subgid"))
}

/// Returns whether the current user has ranges in both `/etc/subuid` and `/etc/subgid`.
pub fn has_subordinate_ids() -> bool {
    read_ranges(nix::unistd::geteuid()).is_some()
}

/// Writes the mappings from a child in the parent namespace, the only place where the setuid
/// helpers work.
pub struct IdMapper {
    helper: Option<(Pid, OwnedFd)>,
    uid: Uid,
    gid: Gid,
}

impl IdMapper {
    /// Forks the helper. Call this while single-threaded and before creating the namespace.
    pub fn start() -> Result<Self, Error> {
        let uid = nix::unistd::geteuid();
        let gid = nix::unistd::getegid();
        let Some((uids, gids)) = read_ranges(uid) else {
            return Ok(IdMapper { helper: None, uid, gid });
        };
        let step = || "start the ID mapping helper".into();
        let (start_receiver, start_sender) = pipe_with(PipeFlags::CLOEXEC).context(step)?;
        let target = std::process::id().to_string();
        match sys::process::fork().context(step)? {
            ForkResult::Parent { child } => {
                Ok(IdMapper { helper: Some((child, start_sender)), uid, gid })
            }
            ForkResult::Child => {
                drop(start_sender);
                let mut byte = [0];
                let proceed = matches!(fs::File::from(start_receiver).read(&mut byte), Ok(1));
                let mapped = proceed
                    && run_map_helper("newuidmap", &target, uid.as_raw(), uids)
                    && run_map_helper("newgidmap", &target, gid.as_raw(), gids);
                sys::process::exit(i32::from(!mapped))
            }
        }
    }

    /// Writes the mappings. Call this right after creating the namespace.
    ///
    /// # Errors
    ///
    /// Fails if `newgidmap` fails or the host forbids the mapping.
    pub fn map(self) -> Result<(), Error> {
        let step = || "map users into the user namespace".into();
        if let Some((child, start_sender)) = self.helper {
            fs::File::from(start_sender).write_all(b"\n").context(step)?;
            if matches!(waitpid(child, None).context(step)?, WaitStatus::Exited(_, 0)) {
                return Ok(());
            }
        }
        if !fs::read_to_string("/proc/self/uid_map").context(step)?.trim().is_empty() {
            return Err(Error::Failed(
                "newgidmap failed: check that /etc/subgid has the same user as /etc/subuid".into(),
            ));
        }
        tracing::debug!("containers can run only as root; to allow other users, {SUBID_HINT}");
        // An unprivileged process must deny `setgroups` before writing its own `gid_map`.
        let files = [
            ("setgroups", "deny".to_owned()),
            ("uid_map", format!("0 {} 1", self.uid)),
            ("gid_map", format!("0 {} 1", self.gid)),
        ];
        // Ubuntu allows creating the namespace but denies these writes.
        files
            .iter()
            .try_for_each(|(file, text)| fs::write(format!("/proc/self/{file}"), text))
            .map_err(super::userns_denied_error)
    }
}

/// Maps root to `host_id` and IDs from 1 to `range`. The helper verifies that the user owns the
/// range.
fn run_map_helper(helper: &str, target: &str, host_id: u32, range: SubIdRange) -> bool {
    let numbers = [0, host_id, 1, 1, range.first, range.count].map(|number| number.to_string());
    let output = Command::new(helper).arg(target).args(numbers).stdin(Stdio::null()).output();
    let Ok(output) = output else { return false };
    for line in String::from_utf8_lossy(&output.stderr).lines() {
        tracing::warn!("{line}");
    }
    output.status.success()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_subordinate_id_range() {
        let content =
            "# people\nann:100000:65536\n1001:165536:65536\nann:5:5\nbad:x:1\nempty:1:0\n";
        let rows = [
            ("ann", 1000, Some((100_000, 65_536))),
            ("bob", 1001, Some((165_536, 65_536))),
            ("eve", 1002, None),
            ("bad", 1003, None),
            ("empty", 1004, None),
        ];
        for (name, id, expected) in rows {
            assert_eq!(
                find_range(content, name, id).map(|range| (range.first, range.count)),
                expected,
                "{name}"
            );
        }
    }
}
