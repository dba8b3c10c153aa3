//! Ends the processes that an item leaves behind, as the exit of its own container would.

use std::fs;

use nix::{sys::wait::waitpid, unistd::Pid};

use crate::sys;

/// Generations of orphans after which the runner gives up.
const MAX_GENERATIONS: usize = 64;

/// Kills and reaps all descendants, and returns whether none remains. The runner is a subreaper,
/// so each becomes its child once its parent is gone. Probes and `exec` sessions are not affected.
pub fn kill_descendants() -> bool {
    for _ in 0..MAX_GENERATIONS {
        if sys::try_reap().is_err() {
            return true;
        }
        let children = list_children();
        if !children.iter().all(|pid| sys::send_signal(*pid, libc::SIGKILL)) {
            return false;
        }
        for pid in children {
            let _ = waitpid(Pid::from_raw(pid), None);
        }
    }
    false
}

/// Scans `/proc`, because not every kernel has the `children` file.
fn list_children() -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| read_parent(*pid) == Some(std::process::id())).collect()
}

fn read_parent(pid: i32) -> Option<u32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
}
