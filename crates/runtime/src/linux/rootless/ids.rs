//! Which users and groups there are in the user namespace.
//!
//! In: `/etc/subuid` and `/etc/subgid`, the helpers of the package `uidmap`. Out: a mapping of the whole namespace: root inside is the user
//! outside, all others are ids that the machine has set aside for that user; without such ids there is only root.
//! Never: an id that belongs to somebody else.

use std::{
    fs,
    io::{self, Read, Write},
    os::fd::OwnedFd,
    process::{Command, Stdio},
};

use nix::{
    sys::wait::{WaitStatus, waitpid},
    unistd::{ForkResult, Gid, Pid, Uid, User, pipe2},
};

use crate::{Error, error::Context as _, sys};

/// As people are told.
pub const HOW_TO_HAVE_MORE: &str = "install the package `uidmap`, and give yourself ids in /etc/subuid and /etc/subgid";

/// Ids that the machine has set aside for one user: the first, and how many.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Range {
    first: u32,
    count: u32,
}

/// The line of a user, by name or number; the first one counts.
fn range(content: &str, name: &str, id: u32) -> Option<Range> {
    let id = id.to_string();
    content.lines().find_map(|line| {
        let fields: Vec<&str> = line.trim().split(':').collect();
        match fields[..] {
            [owner, first, count] if owner == name || owner == id => {
                Some(Range { first: first.parse().ok()?, count: count.parse().ok().filter(|count| *count > 0)? })
            }
            _ => None,
        }
    })
}

/// The highest id of a mapping, by its `/proc/PID/gid_map`.
pub fn last(map: &str) -> u32 {
    let ends = map.lines().filter_map(|line| {
        let mut numbers = line.split_whitespace().map(|number| number.parse::<u32>().ok());
        let (inside, count) = (numbers.next()??, numbers.nth(1)??);
        inside.checked_add(count)?.checked_sub(1)
    });
    ends.max().unwrap_or(0)
}

/// A process that stays outside and maps from there, which is the only place where the machine's helpers can.
pub struct Mapper {
    outside: Option<(Pid, OwnedFd)>,
    uid: Uid,
    gid: Gid,
}

impl Mapper {
    /// Call it before the namespace is made, in a process with one thread.
    pub fn start() -> Result<Self, Error> {
        let (uid, gid) = (nix::unistd::geteuid(), nix::unistd::getegid());
        let name = User::from_uid(uid).ok().flatten().map(|user| user.name).unwrap_or_default();
        let read = |path: &str| range(&fs::read_to_string(path).unwrap_or_default(), &name, uid.as_raw());
        let (Some(uids), Some(gids)) = (read("/etc/subuid"), read("/etc/subgid")) else {
            return Ok(Mapper { outside: None, uid, gid });
        };
        let step = || "start the process that maps users".into();
        let (wait, go) = pipe2(nix::fcntl::OFlag::O_CLOEXEC).context(step)?;
        let target = std::process::id().to_string();
        match sys::process::fork().context(step)? {
            ForkResult::Parent { child } => Ok(Mapper { outside: Some((child, go)), uid, gid }),
            ForkResult::Child => {
                drop(go);
                let mut told = [0];
                let wanted = matches!(fs::File::from(wait).read(&mut told), Ok(1));
                let mapped = wanted
                    && map_from_outside("newuidmap", &target, uid.as_raw(), uids)
                    && map_from_outside("newgidmap", &target, gid.as_raw(), gids);
                sys::process::exit(i32::from(!mapped))
            }
        }
    }

    /// Call it right after the namespace was made.
    pub fn map(self) -> Result<(), Error> {
        let step = || "map users into the user namespace".into();
        if let Some((child, go)) = self.outside {
            fs::File::from(go).write_all(b"\n").context(step)?;
            if matches!(waitpid(child, None).context(step)?, WaitStatus::Exited(_, 0)) {
                return Ok(());
            }
        }
        if !fs::read_to_string("/proc/self/uid_map").context(step)?.trim().is_empty() {
            return Err(Error::Failed("newgidmap failed: check that /etc/subgid has the same user as /etc/subuid".into()));
        }
        tracing::debug!("containers can have no other user than root; for others {HOW_TO_HAVE_MORE}");
        // Who maps himself gives up changing his groups.
        let files = [("setgroups", "deny".to_owned()), ("uid_map", format!("0 {} 1", self.uid)), ("gid_map", format!("0 {} 1", self.gid))];
        // Ubuntu grants the namespace and refuses this.
        files.iter().try_for_each(|(file, text)| fs::write(format!("/proc/self/{file}"), text)).map_err(super::refused)
    }
}

/// Root inside is `own`, the others follow. The helpers check that the range is ours.
fn map_from_outside(helper: &str, target: &str, own: u32, range: Range) -> bool {
    let numbers = [0, own, 1, 1, range.first, range.count].map(|number| number.to_string());
    let status: io::Result<_> = Command::new(helper).arg(target).args(numbers).stdin(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_id() {
        for (map, expected) in
            [("         0          0 4294967295\n", 4_294_967_294), ("0 1000 1\n1 100000 65536\n", 65_536), ("0 1000 1\n", 0), ("", 0)]
        {
            assert_eq!(last(map), expected, "{map}");
        }
    }

    #[test]
    fn the_ids_set_aside_for_a_user() {
        let content = "# people\nann:100000:65536\n1001:165536:65536\nann:5:5\nbad:x:1\nempty:1:0\n";
        let rows = [
            ("ann", 1000, Some((100_000, 65_536))),
            ("bob", 1001, Some((165_536, 65_536))),
            ("eve", 1002, None),
            ("bad", 1003, None),
            ("empty", 1004, None),
        ];
        for (name, id, expected) in rows {
            assert_eq!(range(content, name, id).map(|range| (range.first, range.count)), expected, "{name}");
        }
    }
}
