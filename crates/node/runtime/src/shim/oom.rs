//! Emulates `memory.oom.group` on cgroup v1, where the kernel kills only one process.
//!
//! When a cgroup runs out of memory, the kernel notifies it and then its descendants, and only then
//! picks a victim. If this container is evidently the cause, it is killed at once, before a
//! script can continue without its child. Otherwise the `oom_kill` counter decides.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd};

use crate::host::cgroup::{CgroupLayout, hierarchy};

/// The time between two reads of the OOM kill counter after a notification.
const OOM_RECHECK_INTERVAL: Duration = Duration::from_millis(2);
/// Reads of the OOM kill counter after a notification. The kernel first logs a report, which can
/// take seconds on a serial console.
const OOM_RECHECKS: u32 = 2_500;

/// Watches one container's v1 memory cgroup.
pub struct OomGroup {
    layout: &'static CgroupLayout,
    cgroup: String,
    directory: PathBuf,
    /// Notifications for the container, its Pod and the Pod's parent. `None` if the kernel
    /// has none (`PREEMPT_RT`); a kill is then noticed when the container exits.
    events: Option<[OwnedFd; 3]>,
    /// Notifications read so far from each of `events`.
    totals: [u64; 3],
    rechecks: u32,
    killed: bool,
}

impl OomGroup {
    /// Starts watching. Returns `None` unless the memory controller is on cgroup v1.
    pub fn watch(layout: &'static CgroupLayout, cgroup: &str) -> Option<Self> {
        let CgroupLayout::V1 { .. } = layout else { return None };
        let directory = layout.directory("memory", cgroup)?;
        let pod = directory.parent()?;
        let all_pods = pod.parent()?;
        // Ancestors first, so that no event of theirs is seen only by a descendant.
        let events = subscribe(all_pods).and_then(|all_pods| {
            let pod = subscribe(pod)?;
            Ok([subscribe(&directory)?, pod, all_pods])
        });
        let events = events
            .inspect_err(|error| {
                super::log_line(format_args!(
                    "shim: failed to watch {cgroup} for OOM events: {error}"
                ))
            })
            .ok();
        Some(OomGroup {
            layout,
            cgroup: cgroup.to_owned(),
            directory,
            events,
            totals: [0; 3],
            rechecks: 0,
            killed: false,
        })
    }

    /// Returns the eventfd to poll for OOM notifications.
    pub fn poll_fd(&self) -> Option<PollFd<'_>> {
        self.events.as_ref().map(|[container, ..]| PollFd::new(container, PollFlags::IN))
    }

    /// How soon [`Self::should_kill`] must be called again, even without a notification.
    pub fn timeout(&self) -> Option<Duration> {
        (self.rechecks > 0).then_some(OOM_RECHECK_INTERVAL)
    }

    /// Returns whether the container must be killed now. `notified` means that `poll_fd` is
    /// readable, and `timed_out` that the wait ended without any event.
    pub fn should_kill(&mut self, notified: bool, timed_out: bool) -> bool {
        if notified {
            self.rechecks = OOM_RECHECKS;
        }
        if self.rechecks == 0 {
            return false;
        }
        self.rechecks -= u32::from(timed_out);
        self.killed = (notified && self.caused_event()) || self.is_out_of_memory();
        self.killed
    }

    /// Whether the kernel or the shim has killed a process of the container for lack of memory.
    pub fn is_out_of_memory(&self) -> bool {
        self.killed || hierarchy::read_oom_kills(self.layout, &self.cgroup) > 0
    }

    fn caused_event(&mut self) -> bool {
        let Some(events) = &self.events else { return false };
        // Read in the reverse order of notification: an ancestor's total never lags behind.
        for (total, event) in self.totals.iter_mut().zip(events) {
            let mut count = [0; 8];
            *total += rustix::io::read(event, &mut count).map_or(0, |_| u64::from_ne_bytes(count));
        }
        let [container, pod, all_pods] = self.totals;
        // The limit of a Pod with one container equals that container's, and is often reached
        // first.
        container > pod || (pod > all_pods && self.fills_pod())
    }

    /// Whether the container holds nine tenths of the Pod's limit, which makes it the cause.
    fn fills_pod(&self) -> bool {
        let read = |file: &str| {
            fs::read_to_string(self.directory.join(file)).ok()?.trim().parse::<u64>().ok()
        };
        read("memory.usage_in_bytes")
            .zip(read("../memory.limit_in_bytes"))
            .is_some_and(|(usage, limit)| usage >= limit / 10 * 9)
    }
}

fn subscribe(directory: &Path) -> io::Result<OwnedFd> {
    let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
    let control = File::open(directory.join("memory.oom_control"))?;
    fs::write(
        directory.join("cgroup.event_control"),
        format!("{} {}", event.as_raw_fd(), control.as_raw_fd()),
    )?;
    Ok(event)
}
