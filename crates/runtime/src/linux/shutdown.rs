//! The end of all containers because the machine goes down.
//!
//! In: nothing. Out: no process of a Pod is left. A service manager would wait for each: systemd for 90 s, once the network is gone.
//! Never: takes a record away, which says after the start what may have run; waits for a container that the signal does not reach.

use std::{sync::Arc, time::Duration};

use super::{Shared, cgroup_tree};
use crate::{ContainerState, Error};

/// How long containers that handle SIGTERM may take to end when the machine goes down: what a Pod has that says nothing.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(30);

impl Shared {
    pub(super) async fn end_all(self: &Arc<Self>) -> Result<(), Error> {
        let mut ending = Vec::new();
        for (id, container) in self.list().await?.into_iter().flat_map(|sandbox| sandbox.containers) {
            if !matches!(container.state, ContainerState::Running { .. }) {
                continue;
            }
            let place = self.place(&id)?;
            let Some(process) = place.first_process()? else { continue };
            if handles(&super::process::described(process.pid, "status").unwrap_or_default(), libc::SIGTERM) {
                place.signal(libc::SIGTERM)?;
                ending.push(id);
            }
        }
        let ended = async {
            for id in &ending {
                let _ = self.wait(id).await;
            }
        };
        // Whoever has not ended by then is killed.
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, ended).await;
        let shared = self.clone();
        super::blocking(move || cgroup_tree::kill(&shared.layout, &shared.directories.cgroup_root())).await
    }
}

/// Whether a process with this `/proc/PID/status` has a handler, or blocks the signal to wait for it, as `tini` does: otherwise the first
/// process of a container does not notice it. Bit n - 1 of a mask stands for signal n.
fn handles(status: &str, signal: i32) -> bool {
    let masks = status.lines().filter_map(|line| line.strip_prefix("SigCgt:").or_else(|| line.strip_prefix("SigBlk:")));
    masks.filter_map(|mask| u64::from_str_radix(mask.trim(), 16).ok()).any(|mask| (mask >> (signal - 1)) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::handles;

    #[test]
    fn who_handles_a_signal() {
        let ignores = "SigIgn:\t0000000000004000\nSigCgt:\t0000000000000002\n";
        let waits = "SigBlk:\t0000000000004000\nSigCgt:\t0000000000000000\n";
        for (status, expected) in [(ignores, false), ("SigCgt:\t0000000000004002\n", true), (waits, true), ("", false)] {
            assert_eq!(handles(status, libc::SIGTERM), expected, "{status}");
        }
    }
}
