//! The shim's event loop: copies a container's output to the log and attached clients until it
//! exits.
//!
//! The exit is returned after the remaining output is logged. The loop does not wait for EOF,
//! because a pipe passed to another container may stay open indefinitely.

use std::{
    fs::File,
    io::{self, Read},
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use piecework_logs::Stream;
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::retry_on_intr,
    pipe::fcntl_getpipe_size,
};

use super::{
    oom::OomGroup,
    process::child::{Child, reap},
    seccomp::listener::SeccompListener,
    stdio::{
        ConnectedStdio,
        attach::{AttachServer, PollSource},
        log::{LogFile, LogStream},
    },
};
use crate::{
    ContainerSpec, Error, ExitUsage,
    attach_frames::FrameKind,
    clock,
    error::Context as _,
    host::{peak_memory::MemorySampler, process},
    pipe_pacing,
};

/// Bytes read from a pipe at once (the kernel's default pipe size).
const READ_BYTES: usize = 64 * 1024;
/// Bytes drained from a PTY after the exit. This exceeds the kernel's buffer.
const MAX_TERMINAL_DRAIN_BYTES: usize = 1 << 20;

/// A container with its output.
pub struct SupervisedContainer {
    child: Child,
    oom: Option<OomGroup>,
    outputs: Vec<OutputStream>,
    log: LogFile,
    log_failed: bool,
    is_command: bool,

    /// A pidfd for the temporary server, until that process exits.
    owner: Option<OwnedFd>,
    attach_server: AttachServer,
}

/// One output stream: where it is read from, and how it is written to the log and to attached
/// clients.
struct OutputStream {
    reader: File,
    records: LogStream,
    kind: FrameKind,
}

/// How the init process exited.
pub struct ExitStatus {
    pub exit_code: i32,
    pub signal: Option<i32>,
    /// The container ran out of memory on cgroup v1 or without a cgroup, and counts as killed.
    pub oom_killed: bool,
    pub finished_at: Timestamp,
    /// As reported by wait4(2).
    pub usage: ExitUsage,
}

impl SupervisedContainer {
    /// Connects the streams. The container is killed when the pidfd `owner` becomes readable.
    pub fn new(
        child: Child,
        oom: Option<OomGroup>,
        streams: ConnectedStdio,
        spec: &ContainerSpec,
        owner: Option<OwnedFd>,
        log: LogFile,
        mut attach_server: AttachServer,
    ) -> Self {
        attach_server.connect(streams.input, streams.terminal, spec);
        // No log collector reads the files of a temporary server.
        let packs_lines = owner.is_some();
        let output = |(reader, kind)| {
            let stream = if kind == FrameKind::Stderr { Stream::Stderr } else { Stream::Stdout };
            OutputStream { reader, records: LogStream::new(stream, packs_lines), kind }
        };
        SupervisedContainer {
            child,
            oom,
            outputs: streams.outputs.into_iter().map(output).collect(),
            log,
            log_failed: false,
            is_command: spec.is_command,

            owner,
            attach_server,
        }
    }

    /// Reads once from an output and forwards the data.
    fn copy(&mut self, index: usize, buffer: &mut [u8]) -> CopyResult {
        let output = &mut self.outputs[index];
        loop {
            match output.reader.read(buffer) {
                Ok(0) => return CopyResult::Eof,
                Ok(count) => {
                    if self.is_command {
                        output.records.push_chunk(&mut self.log, clock::now(), &buffer[..count]);
                    } else {
                        output.records.push(&mut self.log, clock::now(), &buffer[..count]);
                    }
                    self.attach_server.broadcast(output.kind, &buffer[..count]);
                    return CopyResult::Copied(count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return CopyResult::WouldBlock;
                }
                // A PTY returns `EIO` once its last slave fd is closed.
                Err(_) => return CopyResult::Eof,
            }
        }
    }

    /// Flushes the log. Errors must not stop supervision, and are logged only once because the
    /// shim's log is on the same disk.
    fn flush(&mut self) {
        if let Err(error) = self.log.flush()
            && !std::mem::replace(&mut self.log_failed, true)
        {
            super::log_line(format_args!("shim: failed to write the log: {error}"));
        }
    }
}

/// Copies output until the init process exits, then drains the pipes.
///
/// `on_running` is called once the container has run for `report_delay`. `on_exit` must stop any
/// remaining writers. The returned server may still have output queued.
pub fn run_until_exit(
    mut container: SupervisedContainer,
    memory: &mut MemorySampler,
    report_delay: SignedDuration,
    on_running: impl FnOnce() -> Result<(), Error>,
    on_exit: impl FnOnce(),
) -> Result<(ExitStatus, AttachServer), Error> {
    let started_at = clock::now();
    let mut on_running = Some(on_running);
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let remaining = on_running.as_ref().and_then(|_| {
            compute_remaining_delay(report_delay, clock::now().duration_since(started_at))
        });
        if remaining.is_none()
            && let Some(on_running) = on_running.take()
        {
            on_running()?;
            container.flush();
        }
        let ready =
            wait(&container, remaining.map(SignedDuration::unsigned_abs), memory.sample_if_due())?;
        if container.oom.as_mut().is_some_and(|oom| oom.should_kill(ready.oom, ready.timed_out))
            || memory.has_exceeded_limit()
            || container.owner.take_if(|_| ready.owner_exited).is_some()
        {
            // The other processes die with init.
            let _ = process::send_signal(container.child.pidfd.as_fd(), libc::SIGKILL);
        }
        container.child.serve_listener(ready.listener);
        let mut copied = 0;
        let mut closed = Vec::new();
        // Read stdout first, so that errors appear after the output that led to them.
        for index in ready.outputs {
            match container.copy(index, &mut buffer) {
                CopyResult::Copied(count) => copied += count,
                CopyResult::WouldBlock => {}
                CopyResult::Eof => closed.push(index),
            }
        }
        // Remove in reverse to keep the indexes valid.
        for index in closed.into_iter().rev() {
            container.outputs.remove(index).records.finish(&mut container.log, clock::now());
        }
        container.flush();
        container.attach_server.serve(&ready.attach_sources);
        if container.attach_server.take_hangup() {
            let _ = process::send_signal(container.child.pidfd.as_fd(), libc::SIGHUP);
        }
        if container.attach_server.is_input_cut() {
            let _ = process::send_signal(container.child.pidfd.as_fd(), libc::SIGKILL);
        }
        if ready.exited {
            break;
        }
        pipe_pacing::pause_after_read(copied);
    }
    let (exit_code, signal, usage) =
        reap(container.child.pid).context(|| "reap the container".into())?;
    // Init may have exited by itself before the shim could kill it.
    let oom_killed = container.oom.as_ref().is_some_and(OomGroup::is_out_of_memory)
        || memory.has_exceeded_limit();
    let (exit_code, signal) =
        if oom_killed { (128 + libc::SIGKILL, Some(libc::SIGKILL)) } else { (exit_code, signal) };
    let finished_at = clock::now();
    on_exit();
    for index in 0..container.outputs.len() {
        // Read at most the pipe's capacity, because another container may hold it and keep writing.
        let capacity = fcntl_getpipe_size(&container.outputs[index].reader).ok();
        let mut remaining = capacity.unwrap_or(MAX_TERMINAL_DRAIN_BYTES);
        while remaining > 0
            && let CopyResult::Copied(count) = container.copy(index, &mut buffer)
        {
            remaining = remaining.saturating_sub(count);
            container.flush();
        }
        container.outputs[index].records.finish(&mut container.log, clock::now());
    }
    container.flush();

    container.attach_server.broadcast_exit();
    Ok((ExitStatus { exit_code, signal, oom_killed, finished_at, usage }, container.attach_server))
}

/// Returns the time until the start must be reported, or `None` if that is due or the clock went
/// backward.
fn compute_remaining_delay(
    report_delay: SignedDuration,
    elapsed: SignedDuration,
) -> Option<SignedDuration> {
    (!elapsed.is_negative() && elapsed < report_delay).then(|| report_delay - elapsed)
}

/// The result of one poll.
struct PollEvents {
    exited: bool,
    owner_exited: bool,
    timed_out: bool,
    oom: bool,
    listener: PollFlags,
    outputs: Vec<usize>,
    attach_sources: Vec<PollSource>,
}

/// Polls all fds. `timeout`, if set, must be shorter than the other timeouts.
fn wait(
    container: &SupervisedContainer,
    timeout: Option<Duration>,
    next_sample: Duration,
) -> Result<PollEvents, Error> {
    let mut fds = vec![PollFd::new(&container.child.pidfd, PollFlags::IN)];
    // Apply backpressure while a client's queue is full.
    let outputs =
        if container.attach_server.is_full() { &[] } else { container.outputs.as_slice() };
    fds.extend(outputs.iter().map(|output| PollFd::new(&output.reader, PollFlags::IN)));
    let (sources, attach_fds): (Vec<_>, Vec<_>) =
        container.attach_server.collect_poll_fds().into_iter().unzip();
    fds.extend(attach_fds);
    let optional = [
        container.oom.as_ref().and_then(OomGroup::poll_fd),
        container.child.listener.as_ref().map(SeccompListener::poll_fd),
        container.owner.as_ref().map(|owner| PollFd::new(owner, PollFlags::IN)),
    ];
    let indexes = optional.map(|fd| {
        fds.push(fd?);
        Some(fds.len() - 1)
    });
    let timeout = timeout.or_else(|| container.oom.as_ref()?.timeout());
    let timeout = timeout
        .or_else(|| container.attach_server.timeout())
        .map_or(next_sample, |timeout| timeout.min(next_sample))
        .try_into()
        .ok();
    let count = retry_on_intr(|| poll(&mut fds, timeout.as_ref()))
        .context(|| "wait for the container".into())?;
    let [oom, listener, owner] =
        indexes.map(|index| index.map_or(PollFlags::empty(), |index| fds[index].revents()));
    let mut ready = fds.iter().map(|fd| !fd.revents().is_empty());
    Ok(PollEvents {
        timed_out: count == 0,
        oom: !oom.is_empty(),
        owner_exited: !owner.is_empty(),
        listener,
        exited: ready.next().unwrap_or(false),
        outputs: (0..outputs.len()).filter(|_| ready.next() == Some(true)).collect(),
        attach_sources: sources.into_iter().filter(|_| ready.next() == Some(true)).collect(),
    })
}

enum CopyResult {
    /// The number of bytes copied.
    Copied(usize),
    WouldBlock,
    Eof,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_remaining_report_delay() {
        let ms = SignedDuration::from_millis;
        let rows = [
            (3, 0, Some(3)),
            (3, 2, Some(1)),
            (3, 3, None),
            (3, 100, None),
            (3, -1, None),
            (0, 0, None),
        ];
        for (report_delay, elapsed, remaining) in rows {
            assert_eq!(
                compute_remaining_delay(ms(report_delay), ms(elapsed)),
                remaining.map(ms),
                "{report_delay} {elapsed}"
            );
        }
    }
}
