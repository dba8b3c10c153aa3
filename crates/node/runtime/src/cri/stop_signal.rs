//! Signals CRI containers directly, because the CRI can only send the image's stop signal.
//!
//! Only a process in the container's cgroup is signaled. The reported PID could instead belong to a
//! hypervisor or refer to another PID namespace.

use std::{fs, io, os::fd::AsFd};

use serde_json::Value;

use super::{CriRuntime, proto};
use crate::host::process;

impl CriRuntime {
    /// Signals the init process of the container with this CRI ID. Returns `false` if that process
    /// is unknown or not visible.
    pub(super) async fn signal_directly(&self, container: &str, signal: i32) -> bool {
        let request =
            proto::ContainerStatusRequest { container_id: container.to_owned(), verbose: true };
        let response = self
            .client
            .call_runtime::<_, proto::ContainerStatusResponse>("ContainerStatus", request)
            .await;
        response
            .ok()
            .and_then(|response| parse_init_pid(&response.info))
            .is_some_and(|pid| signal_if_in_container(pid, container, signal).unwrap_or(false))
    }
}

/// Extracts the PID from a verbose containerd or CRI-O status, where 0 means not running.
fn parse_init_pid(info: &proto::StringMap) -> Option<i32> {
    let info: Value = serde_json::from_str(info.get("info")?).ok()?;
    i32::try_from(info["pid"].as_i64()?).ok().filter(|pid| *pid > 0)
}

fn signal_if_in_container(pid: i32, container: &str, signal: i32) -> io::Result<bool> {
    // Open the pidfd before checking the cgroup, so that PID reuse cannot redirect the signal.
    let pidfd = process::pidfd_open(pid)?;
    Ok(fs::read_to_string(format!("/proc/{pid}/cgroup"))?.contains(container)
        && process::send_signal(pidfd.as_fd(), signal)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_only_processes_in_the_container() {
        for (text, expected) in
            [(r#"{"pid": 7}"#, Some(7)), (r#"{"pid": 0}"#, None), ("{}", None), ("", None)]
        {
            assert_eq!(
                parse_init_pid(&[("info".to_owned(), text.to_owned())].into()),
                expected,
                "{text}"
            );
        }
        let own_pid = i32::try_from(std::process::id()).unwrap();
        assert!(!signal_if_in_container(own_pid, "5c1e0f7a9b3d", libc::SIGKILL).unwrap());
    }
}
