//! The polite signal for a container of another runtime. The interface can only ask for the image's, so this sends it itself where it can.
//!
//! In: a container, a signal. Out: whether it was sent. Never: a signal for a process outside the container's cgroup, such as a virtual
//! machine that holds it, or one that has its number in another PID namespace.

use std::{fs, io, os::fd::AsFd};

use serde_json::Value;

use super::{CriRuntime, proto};
use crate::linux::process;

impl CriRuntime {
    /// `container`: the runtime's own id. False: its first process is not known, or none that this one sees.
    pub(super) async fn signal_directly(&self, container: &str, signal: i32) -> bool {
        let request = proto::ContainerStatusRequest { container_id: container.to_owned(), verbose: true };
        let answer = self.client.runtime::<_, proto::ContainerStatusResponse>("ContainerStatus", request).await;
        answer.ok().and_then(|answer| first_process(&answer.info)).is_some_and(|pid| send(pid, container, signal).unwrap_or(false))
    }
}

/// As containerd and CRI-O tell it in a verbose answer; they say 0 of a container that does not run.
fn first_process(info: &proto::StringMap) -> Option<i32> {
    let info: Value = serde_json::from_str(info.get("info")?).ok()?;
    i32::try_from(info["pid"].as_i64()?).ok().filter(|pid| *pid > 0)
}

fn send(pid: i32, container: &str, signal: i32) -> io::Result<bool> {
    // Taken first: if the number has gone to another process since, the signal reaches nobody.
    let handle = process::pidfd_open(pid)?;
    Ok(fs::read_to_string(format!("/proc/{pid}/cgroup"))?.contains(container) && process::send_signal(handle.as_fd(), signal)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_of_the_container_is_signalled() {
        for (text, expected) in [(r#"{"pid": 7}"#, Some(7)), (r#"{"pid": 0}"#, None), ("{}", None), ("", None)] {
            assert_eq!(first_process(&[("info".to_owned(), text.to_owned())].into()), expected, "{text}");
        }
        let own = i32::try_from(std::process::id()).unwrap();
        assert!(!send(own, "5c1e0f7a9b3d", libc::SIGKILL).unwrap());
    }
}
