//! Describes the processes that are still running after their item's grace period.

use std::{
    collections::BTreeSet,
    fs,
    os::{fd::RawFd, unix::fs::MetadataExt},
    path::PathBuf,
    time::Duration,
};

use piecework_runtime::host::{process::read_proc_file, process_tree::ProcessStat};

use crate::exit::{ExitCause, Incident};

/// Describes `processes` before they are killed.
///
/// That fails the item, unless they are idle daemons such as gpg-agent: they have left the item's
/// `session`, do not hold its `outputs`, and have no file open for writing.
pub fn describe(
    processes: &[ProcessStat],
    session: i32,
    outputs: [RawFd; 2],
    grace_period: Duration,
) -> Incident {
    let names = processes.iter().filter_map(|process| read_proc_file(process.pid, "comm").ok());
    let names = BTreeSet::from_iter(names.map(|name| name.trim_end().to_owned()));
    // The caller's own files, such as the lock of `flock`, are not the item's results.
    let inherited = list_written_files(std::process::id() as i32);
    let mut files = processes.iter().flat_map(|process| list_written_files(process.pid));
    let file = files.find(|file| !inherited.contains(file));
    let outputs = outputs.map(|fd| fs::read_link(format!("/proc/self/fd/{fd}")).ok());
    let is_attached = |process: &ProcessStat| {
        process.session == session
            || list_descriptors(process.pid)
                .any(|link| outputs.contains(&fs::read_link(link.path()).ok()))
    };
    let loss = match file {
        Some(file) => Some(format!(", so {} may be incomplete", file.display())),
        None => {
            processes.iter().any(is_attached).then(|| ", so its results may be incomplete".into())
        }
    };
    Incident {
        cause: ExitCause::ChildrenKilled,
        fails_item: loss.is_some(),
        message: format!(
            "killed background processes ({}) {}s after the command exited{}; make the command \
             wait for them or stop them, or raise --grace-period",
            Vec::from_iter(names).join(", "),
            grace_period.as_secs(),
            loss.unwrap_or_default()
        ),
    }
}

fn list_descriptors(pid: i32) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten()
}

fn list_written_files(pid: i32) -> Vec<PathBuf> {
    list_descriptors(pid)
        // The link's permissions show the descriptor's access mode; see proc_pid_fd(5).
        .filter(|link| link.metadata().is_ok_and(|link| link.mode() & libc::S_IWUSR != 0))
        .filter(|link| link.path().metadata().is_ok_and(|file| file.is_file() && file.nlink() > 0))
        .filter_map(|link| fs::read_link(link.path()).ok())
        .filter(|path| path.is_absolute())
        .collect()
}
