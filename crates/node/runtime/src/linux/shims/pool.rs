//! A pool of idle shims. The page faults and teardown of a new process cost more than a short
//! container's mounts.
//!
//! An idle shim exits when its socket closes. A reused shim has held other Pods' environments, so
//! it only runs containers with a private PID namespace, where nothing can inspect its child.

use std::{
    io::Write,
    net::Shutdown,
    os::{
        fd::AsFd,
        unix::{ffi::OsStrExt, net::UnixStream},
    },
    path::Path,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::host::process;

/// How long an idle shim is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of idle shims.
const MAX_IDLE: usize = 32;
/// How long `drain` waits for each shim to exit.
const SHUTDOWN_TIMEOUT_MS: u16 = 1000;

/// A runtime's idle shims.
#[derive(Default)]
pub struct IdleShims(Mutex<IdleShimsState>);

#[derive(Default)]
struct IdleShimsState {
    /// Idle shims and when they became idle.
    idle: Vec<(Instant, UnixStream)>,
    /// Set from `drain` until the next container, so that shims that report late are not kept.
    drained: bool,
}

impl IdleShims {
    /// Adds a shim for up to `IDLE_TIMEOUT`. Requires a Tokio runtime.
    pub fn put(self: &Arc<Self>, shim: UnixStream) {
        let mut state = self.0.lock();
        if state.drained || state.idle.len() >= MAX_IDLE {
            return;
        }
        state.idle.push((Instant::now(), shim));
        let shims = Arc::downgrade(self);
        tokio::spawn(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            if let Some(shims) = shims.upgrade() {
                shims.0.lock().idle.retain(|(since, _)| since.elapsed() < IDLE_TIMEOUT);
            }
        });
    }

    /// Assigns a container to an idle shim, if there is one, and returns its report socket.
    pub fn assign(&self, directory: &Path) -> Option<UnixStream> {
        self.0.lock().drained = false;
        let request = [directory.as_os_str().as_bytes(), &[0]].concat();
        // Skip shims that have died.
        std::iter::from_fn(|| self.0.lock().idle.pop())
            .find_map(|(_, mut shim)| shim.write_all(&request).ok().map(|()| shim))
    }

    /// Shuts down all idle shims and blocks until they exit.
    pub fn drain(&self) {
        let shims = std::mem::replace(
            &mut *self.0.lock(),
            IdleShimsState { idle: Vec::new(), drained: true },
        )
        .idle;
        for (_, shim) in &shims {
            let _ = shim.shutdown(Shutdown::Write);
        }
        for (_, shim) in &shims {
            let _ = process::wait_exit_blocking(shim.as_fd(), SHUTDOWN_TIMEOUT_MS);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::shim::protocol::read_next_container;

    #[tokio::test(start_paused = true)]
    async fn idle_shim_is_reused_or_expires() {
        let shims = Arc::new(IdleShims::default());
        let [unneeded, needed, killed] = [(); 3].map(|()| {
            let (agent_end, shim_end) = UnixStream::pair().unwrap();
            shims.put(agent_end);
            shim_end
        });
        killed.shutdown(Shutdown::Both).unwrap();
        assert!(shims.assign(Path::new("/a/b")).is_some());
        assert_eq!(read_next_container(&needed), Some("/a/b".into()));
        tokio::time::sleep(IDLE_TIMEOUT * 2).await;
        assert_eq!(read_next_container(&unneeded), None);
        assert!(shims.assign(Path::new("/a/c")).is_none());
        assert_eq!(read_next_container(&b"/cut/of"[..]), None);
    }
}
