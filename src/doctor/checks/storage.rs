//! Checks the data directory and its filesystem.

use piecework_agent::pressure::{signal::Signal, threshold::Thresholds};
use piecework_explain::text::format_bytes;

use super::{BLOCKED, Finding, HostFacts, PRIVILEGED_CONTAINER, Probe, quote_path, run_as_root};

/// Enough for a server's databases and one small image.
const MIN_FREE_BYTES: u64 = 16 << 20;
const RECOMMENDED_FREE_BYTES: u64 = 1 << 30;

pub(super) fn check_data_dir(facts: &HostFacts) -> Finding {
    let path = facts.data_dir.display();
    match &facts.probes.data_dir_error {
        None if facts.probes.is_noexec => Finding::failure(
            format!("{path} is mounted noexec, so --image fails; only plain manifests run"),
            choose_other_directory(),
        ),
        None => Finding::ok(format!("{path} is writable, on {}", facts.filesystem)),
        Some(error) => {
            Finding::failure(format!("cannot use {path}: {error}"), choose_other_directory())
        }
    }
}

pub(super) fn check_disk(facts: &HostFacts) -> Finding {
    let Some(space) = facts.disk.get(&Signal::NodeDiskAvailable) else {
        return Finding::skipped("the filesystem reports no size");
    };
    let free = space.available.unsigned_abs();
    let size = space.capacity.unsigned_abs();
    let summary = format!("{} of {} free", format_bytes(free), format_bytes(size));
    let mount_point = quote_path(&facts.mount_point);
    let free_up = |du_flag: &str| {
        let command = match facts.filesystem.as_str() {
            _ if facts.has_team_server => "piecework usage  # shows what each member stores".into(),
            "tmpfs" => {
                let gibibytes = (size >> 30) * 2 + 2;
                format!("mount -o remount,size={gibibytes}G,nr_inodes=0 {mount_point}")
            }
            _ => {
                format!("du -xhd2 {du_flag}{mount_point} | sort -h | tail  # shows what to delete")
            }
        };
        [run_as_root(facts, &command), "# or pass a --data-dir on another disk".into()]
    };
    let thresholds = Thresholds::default();
    let pressure = thresholds.find_met(&facts.disk).next().map(|(threshold, _)| threshold.signal);
    match pressure {
        Some(Signal::NodeInodesFree) => {
            Finding::failure("so few inodes are free that Pods are evicted", free_up("--inodes "))
        }
        Some(_) => Finding::failure(format!("{summary}, so Pods are evicted"), free_up("")),
        None if free < MIN_FREE_BYTES => Finding::failure(format!("only {summary}"), free_up("")),
        None if free < RECOMMENDED_FREE_BYTES => {
            Finding::warning(format!("{summary}, so large images do not fit"), free_up(""))
        }
        None => Finding::ok(summary),
    }
}

pub(super) fn check_overlay(facts: &HostFacts) -> Finding {
    if facts.probes.has_overlayfs == Some(false) {
        let fix = run_as_root(facts, "modprobe overlay");
        return Finding::failure("the kernel has no overlay filesystem", [fix]);
    }
    let filesystem = &facts.filesystem;
    let message = match &facts.probes.overlay {
        Probe::Passed(()) => return Finding::ok("mounted one"),
        _ if filesystem == "overlay" => "the data directory is itself on overlayfs".into(),
        Probe::Failed(error) => format!("the data directory is on {filesystem}: failed to {error}"),
        Probe::NotTried => return Finding::skipped(BLOCKED),
    };
    let mut fix = choose_other_directory();
    if facts.in_container {
        fix.push(format!("# or use a volume: {PRIVILEGED_CONTAINER}"));
    }
    Finding::failure(message, fix)
}

fn choose_other_directory() -> Vec<String> {
    vec![
        "findmnt -D -t ext4,xfs,btrfs,tmpfs -O nonoexec  # choose a new DIR on one of these".into(),
        "piecework doctor --data-dir DIR                 # and the same for other commands".into(),
    ]
}
