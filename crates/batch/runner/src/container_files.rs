//! Finds the runner's files, and reads those that describe the whole container.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::{fd::RawFd, unix::fs::FileExt},
    path::{Path, PathBuf},
};

use piecework_runtime::HostProcess;

use crate::{DIRECTORY, exit::MAX_MESSAGE_LENGTH};

/// The files with an `oom_kill` counter on cgroup v2 and v1.
const OOM_COUNTER_PATHS: [&str; 2] =
    ["/sys/fs/cgroup/memory.events", "/sys/fs/cgroup/memory/memory.oom_control"];

/// The paths of the descriptors that a host process was given, by name. Empty in a container.
pub struct PassedFiles(BTreeMap<String, PathBuf>);

impl PassedFiles {
    /// Finds the descriptors, and keeps items from inheriting them.
    pub fn take() -> Self {
        let list = std::env::var(HostProcess::FILES_VARIABLE).unwrap_or_default();
        let take = |entry: &str| {
            let (name, descriptor) = entry.split_once('=')?;
            crate::set_close_on_exec(descriptor.parse().ok()?).ok()?;
            Some((name.to_owned(), Path::new("/proc/self/fd").join(descriptor)))
        };
        Self(list.split(',').filter_map(take).collect())
    }

    /// Returns whether the runner is in a container rather than on the host.
    pub fn is_in_container(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the path of a file that only a host process can have.
    pub fn find(&self, name: &str) -> Option<PathBuf> {
        self.0.get(name).cloned()
    }

    /// Closes the descriptor of a file that this process will not use.
    pub fn close(&self, name: &str) {
        let number = self.0.get(name).and_then(|path| path.file_name()?.to_str());
        if let Some(descriptor) = number.and_then(|text| text.parse::<RawFd>().ok()) {
            let _ = nix::unistd::close(descriptor);
        }
    }

    /// Returns the path of a file that is either passed or mounted.
    pub fn locate(&self, name: &str) -> PathBuf {
        self.find(name).unwrap_or_else(|| Path::new(DIRECTORY).join(name))
    }
}

/// Detects OOM kills in the container. On cgroup v1, the runner can survive the kill of an item's
/// process. It must then stop, or the agent would blame a later item for the kill.
pub struct OomCounter {
    file: File,
    initial: u64,
}

impl OomCounter {
    /// Returns `None` if the container has no memory cgroup.
    pub fn open(files: &PassedFiles) -> Option<Self> {
        let file = match files.is_in_container() {
            true => OOM_COUNTER_PATHS.into_iter().find_map(|path| File::open(path).ok())?,
            false => File::open(files.0.get(HostProcess::OOM_FILE)?).ok()?,
        };
        Some(OomCounter { initial: read_oom_kills(&file)?, file })
    }

    /// Returns whether a process has been killed since [`Self::open`].
    pub fn has_increased(&self) -> bool {
        read_oom_kills(&self.file).is_some_and(|kills| kills > self.initial)
    }
}

fn read_oom_kills(file: &File) -> Option<u64> {
    read_counter(file, "oom_kill ")
}

fn read_counter(file: &File, prefix: &str) -> Option<u64> {
    read_start(file).lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok())
}

/// Finds what host items leave in a tmpfs, which would count against the next item's memory limit.
pub struct LeftoverMemory {
    file: File,
    /// In bytes. It includes the copy of an upload, if that is in a tmpfs.
    initial: u64,
}

impl LeftoverMemory {
    /// Less than this is within the error of the kernel's counters.
    const TOLERANCE_BYTES: u64 = 1 << 20;

    /// Returns `None` unless the runner is on the host and a cgroup limits its memory.
    pub fn open(files: &PassedFiles) -> Option<Self> {
        let file = File::open(files.0.get(HostProcess::MEMORY_STAT_FILE)?).ok()?;
        Some(Self { initial: read_counter(&file, "shmem ")?, file })
    }

    /// Returns whether the cgroup has gained shared memory. Call it between items.
    pub fn is_present(&self) -> bool {
        read_counter(&self.file, "shmem ") > Some(self.initial + Self::TOLERANCE_BYTES)
    }
}

/// The container's termination message file.
pub struct TerminationMessage(File);

impl TerminationMessage {
    /// Returns `None` if the file is missing or read-only.
    pub fn open(files: &PassedFiles, path: Option<&str>) -> Option<Self> {
        let path = files.0.get(HostProcess::MESSAGE_FILE).cloned().or(path.map(PathBuf::from))?;
        File::options().read(true).write(true).open(path).ok().map(Self)
    }

    /// Writes a message to the empty file.
    pub fn write(&self, message: &str) -> io::Result<()> {
        self.0.write_all_at(message.as_bytes(), 0)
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
