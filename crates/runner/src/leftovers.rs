//! Describes the processes that are still running after their item's grace period.

use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt, path::PathBuf, time::Duration};

use piecework_runtime::linux::{process::read_proc_file, process_tree::ProcessStat};

use crate::journal::{ExitCause, Incident};

/// Describes `processes` before they are killed.
///
/// Many tools leave an idle daemon behind, so that alone does not fail an item. A file that is
/// still open for writing does, because it may be incomplete.
pub fn describe(processes: &[ProcessStat], grace_period: Duration) -> Incident {
    let names = processes.iter().filter_map(|process| read_proc_file(process.pid, "comm").ok());
    let names = BTreeSet::from_iter(names.map(|name| name.trim_end().to_owned()));
    // The caller's own files, such as the lock of `flock`, are not the item's results.
    let inherited = list_written_files(std::process::id() as i32);
    let mut files = processes.iter().flat_map(|process| list_written_files(process.pid));
    let file = files.find(|file| !inherited.contains(file));
    let loss = file.map(|file| format!(", so {} may be incomplete", file.display()));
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

fn list_written_files(pid: i32) -> Vec<PathBuf> {
    let links = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    links
        // The link's permissions show the descriptor's access mode; see proc_pid_fd(5).
        .filter(|link| link.metadata().is_ok_and(|link| link.mode() & libc::S_IWUSR != 0))
        .filter(|link| link.path().metadata().is_ok_and(|file| file.is_file() && file.nlink() > 0))
        .filter_map(|link| fs::read_link(link.path()).ok())
        .filter(|path| path.is_absolute())
        .collect()
}
