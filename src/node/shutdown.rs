//! Tells a stop of this process, which containers survive, from a shutdown, which they do not.

use std::{fs, io::ErrorKind, time::Duration};

use anyhow::{Context, bail};
use piecework_runtime::{host_command::HostCommand, linux::rootless_session::read_host_uid};
use tokio::time::timeout;

const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether systemd is about to end the node's containers: it is shutting down the host, or
/// the user's service manager, if that holds this process. Warns if systemd does not answer.
pub async fn is_host_shutting_down() -> bool {
    let ask = async |manager| {
        is_stopping(manager).await.unwrap_or_else(|error| {
            tracing::warn!("cannot tell whether the host is shutting down: {error:#}");
            false
        })
    };
    // A user's manager also stops at the last logout, unless the user lingers.
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let is_user_unit = cgroups.contains(&format!("/user@{}.service/", read_host_uid()));
    (is_user_unit && ask("--user").await) || ask("--system").await
}

async fn is_stopping(manager: &str) -> anyhow::Result<bool> {
    let query = HostCommand::new("systemctl", &[manager, "is-system-running"]).output();
    let output = match timeout(SYSTEMCTL_TIMEOUT, query).await.context("systemctl timed out")? {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        output => output.context("cannot run systemctl")?,
    };
    // The exit code is the same for errors and for every state but "running".
    match output.stdout.trim_ascii() {
        b"" | b"unknown" => {
            bail!("systemctl failed: {}", String::from_utf8_lossy(&output.stderr).trim())
        }
        state => Ok(state == b"stopping"),
    }
}
