//! Files that describe the whole container, which the runner reads after each item.

use std::{fs::File, os::unix::fs::FileExt};

use crate::journal::MAX_MESSAGE_LENGTH;

/// The files with an `oom_kill` counter on cgroup v2 and v1.
const OOM_COUNTER_PATHS: [&str; 2] =
    ["/sys/fs/cgroup/memory.events", "/sys/fs/cgroup/memory/memory.oom_control"];

/// Detects OOM kills. On cgroup v1, the runner can outlive the victim, and the next item must not
/// be blamed.
pub struct OomCounter {
    file: File,
    initial: u64,
}

impl OomCounter {
    /// Returns `None` if the container has no memory cgroup.
    pub fn open() -> Option<Self> {
        let file = OOM_COUNTER_PATHS.into_iter().find_map(|path| File::open(path).ok())?;
        Some(OomCounter { initial: read_oom_kills(&file)?, file })
    }

    /// Returns whether a process has been killed since [`Self::open`].
    pub fn has_increased(&self) -> bool {
        read_oom_kills(&self.file).is_some_and(|kills| kills > self.initial)
    }
}

fn read_oom_kills(file: &File) -> Option<u64> {
    read_start(file).lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

/// The container's termination message file.
pub struct TerminationMessage(File);

impl TerminationMessage {
    /// Returns `None` if the file is missing or read-only.
    pub fn open(path: &str) -> Option<Self> {
        File::options().read(true).write(true).open(path).ok().map(Self)
    }

    /// Returns the message, and clears it for the next item.
    pub fn take(&self) -> String {
        let message = read_start(&self.0);
        if !message.is_empty() {
            let _ = self.0.set_len(0);
        }
        message
    }
}

fn read_start(file: &File) -> String {
    let mut buffer = [0; MAX_MESSAGE_LENGTH];
    let count = file.read_at(&mut buffer, 0).unwrap_or(0);
    String::from_utf8_lossy(&buffer[..count]).into_owned()
}
