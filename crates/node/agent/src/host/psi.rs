//! Memory stall notifications from the kernel's pressure stall information (PSI).
//!
//! A thread polls the trigger, because tokio has no safe way to wait for `POLLPRI` on a file.

use std::{
    fs::File,
    io::{self, PipeReader, PipeWriter, Write},
    sync::Arc,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::retry_on_intr,
};
use tokio::sync::Notify;

/// 200 ms of stalls within 2 s. Windows that are multiples of 2 s need no privileges.
const TRIGGER: &[u8] = b"some 200000 2000000\0";
/// Removing a trigger delays the exit of the process by 10 to 20 ms. A short run never has one.
const TRIGGER_DELAY: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// A PSI trigger for memory, which is removed on drop.
pub struct MemoryStalls {
    stalls: Arc<Notify>,
    /// Closing this pipe stops the polling thread.
    _stop: Option<PipeWriter>,
}

impl MemoryStalls {
    /// Registers the trigger after a second. On a kernel without PSI, no stall is ever reported.
    pub fn watch() -> Self {
        let stalls = Arc::new(Notify::new());
        let stop = spawn_poller(Arc::clone(&stalls))
            .inspect_err(|error| tracing::debug!(%error, "memory PSI is unavailable"));
        Self { stalls, _stop: stop.ok() }
    }

    /// Waits for the next stall. The kernel reports at most one per window.
    pub async fn next(&mut self) {
        self.stalls.notified().await;
    }
}

fn spawn_poller(stalls: Arc<Notify>) -> io::Result<PipeWriter> {
    let (reader, writer) = io::pipe()?;
    std::thread::Builder::new().name("memory-psi".into()).spawn(move || {
        if let Err(error) = forward_stalls(&reader, &stalls) {
            tracing::debug!(%error, "failed to poll memory PSI");
        }
    })?;
    Ok(writer)
}

/// Notifies `stalls` of each event until `stop` is closed or the kernel removes the trigger.
fn forward_stalls(stop: &PipeReader, stalls: &Notify) -> io::Result<()> {
    if retry_on_intr(|| poll(&mut [PollFd::new(stop, PollFlags::IN)], Some(&TRIGGER_DELAY)))? > 0 {
        return Ok(());
    }
    let mut trigger = File::options().read(true).write(true).open("/proc/pressure/memory")?;
    trigger.write_all(TRIGGER)?;
    loop {
        let mut fds = [PollFd::new(&trigger, PollFlags::PRI), PollFd::new(stop, PollFlags::IN)];
        retry_on_intr(|| poll(&mut fds, None))?;
        if fds[0].revents() != PollFlags::PRI || !fds[1].revents().is_empty() {
            return Ok(());
        }
        stalls.notify_one();
    }
}
