//! Waiting for one container: its output into the log and to attached clients, its end into an exit.
//!
//! In: the container's first process, the read ends of its output, clients. Out: exit code or signal, once, after all its output is in the
//! log.
//! Never: waits for the pipes to close (a descriptor passed to another container may stay open for ever); never wakes without a cause.

use std::{
    fs::File,
    io::{self, Read},
    os::fd::{AsFd, AsRawFd},
};

use jiff::{SignedDuration, Timestamp};
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    poll::{PollFd, PollFlags, PollTimeout, poll},
};

use super::{
    oom::OomGroup,
    process::child::{Child, reap},
    seccomp::listener::Listener,
    stdio::{
        Connected,
        attach::{self, Attachment, Source},
        log::{LogFile, Stream},
    },
};
use crate::{Error, attach_frames::Kind, clock, error::Context as _, linux::process};

/// Bytes read from a pipe at once (the kernel's default pipe size).
const READ_BYTES: usize = 64 * 1024;
/// Bytes read from a terminal after the end of its container; more than the kernel holds for one.
const TERMINAL_REST_BYTES: usize = 1 << 20;

/// A container with its output.
pub struct Supervised {
    child: Child,
    oom: Option<OomGroup>,
    outputs: Vec<Output>,
    log: LogFile,
    log_failed: bool,
    attachment: Attachment,
}

/// One output stream: where it is read from, and how it is written to the log and to attached clients.
struct Output {
    from: File,
    records: Stream,
    kind: Kind,
}

/// How the first process ended.
pub struct Ending {
    pub exit_code: i32,
    pub signal: Option<i32>,
    /// The container ran out of memory on cgroup v1, and counts as killed.
    pub oom_killed: bool,
    pub finished_at: Timestamp,
}

impl Supervised {
    /// `stdin_once`: the input ends with the first client that is attached to it.
    pub fn new(
        child: Child,
        oom: Option<OomGroup>,
        streams: Connected,
        stdin_once: bool,
        log: LogFile,
        mut attachment: Attachment,
    ) -> Self {
        attachment.connect(streams.input, streams.terminal, stdin_once);
        let output = |(from, kind)| Output { from, records: Stream::new(if kind == Kind::Stderr { "stderr" } else { "stdout" }), kind };
        Supervised { child, oom, outputs: streams.outputs.into_iter().map(output).collect(), log, log_failed: false, attachment }
    }

    /// Passes on what can be read at once.
    fn copy(&mut self, index: usize, buffer: &mut [u8]) -> Copied {
        let output = &mut self.outputs[index];
        loop {
            match output.from.read(buffer) {
                Ok(0) => return Copied::End,
                Ok(count) => {
                    output.records.push(&mut self.log, clock::now(), &buffer[..count]);
                    self.attachment.output(output.kind, &buffer[..count]);
                    return Copied::Some(count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Copied::Nothing,
                // Of a terminal: its last program has ended.
                Err(_) => return Copied::End,
            }
        }
    }

    /// A full disk must not keep the container from being waited for; the shim's own log tells, once: it is on the same disk.
    fn flush(&mut self) {
        if let Err(error) = self.log.flush()
            && !std::mem::replace(&mut self.log_failed, true)
        {
            super::tell(format_args!("shim: write the log: {error}"));
        }
    }
}

/// Copies output until the first process has ended, then what is left in the pipes. `lasts` is called if it runs longer than `short`;
/// `ended` sees to it that nothing is written any more. The clients that are attached may still have to read the rest.
pub fn until_exit(
    mut container: Supervised,
    short: SignedDuration,
    lasts: impl FnOnce() -> Result<(), Error>,
    ended: impl FnOnce(),
) -> Result<(Ending, Attachment), Error> {
    let begun = clock::now();
    let mut lasts = Some(lasts);
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let left = lasts.as_ref().and_then(|_| left_of(short, clock::now().duration_since(begun)));
        if left.is_none()
            && let Some(lasts) = lasts.take()
        {
            lasts()?;
        }
        let ready = wait(&container, left.map(|left| attach::milliseconds(left.unsigned_abs())))?;
        if container.oom.as_mut().is_some_and(|oom| oom.should_kill(ready.oom, ready.timed_out)) {
            // All other processes end with the first one.
            let _ = process::send_signal(container.child.handle.as_fd(), libc::SIGKILL);
        }
        container.child.serve_listener(ready.listener);
        // Standard output first: what went wrong then stands below what led to it.
        let ended: Vec<usize> = ready.outputs.into_iter().filter(|index| container.copy(*index, &mut buffer) == Copied::End).collect();
        // From the last to the first, so that removing one does not move another.
        for index in ended.into_iter().rev() {
            container.outputs.remove(index).records.finish(&mut container.log, clock::now());
        }
        container.flush();
        container.attachment.serve(&ready.attachment);
        if ready.ended {
            break;
        }
    }
    let (exit_code, signal) = reap(container.child.pid).context(|| "reap the container".into())?;
    // The first process may have exited by itself before the shim could kill it.
    let oom_killed = container.oom.as_ref().is_some_and(OomGroup::is_out_of_memory);
    let (exit_code, signal) = if oom_killed { (128 + libc::SIGKILL, Some(libc::SIGKILL)) } else { (exit_code, signal) };
    let finished_at = clock::now();
    ended();
    for index in 0..container.outputs.len() {
        // No more than was there at the end: another container of the Pod may have the pipe, and write for ever.
        let held =
            fcntl(container.outputs[index].from.as_raw_fd(), FcntlArg::F_GETPIPE_SZ).ok().and_then(|bytes| usize::try_from(bytes).ok());
        let mut left = held.unwrap_or(TERMINAL_REST_BYTES);
        while left > 0
            && let Copied::Some(count) = container.copy(index, &mut buffer)
        {
            left = left.saturating_sub(count);
            container.flush();
        }
        container.outputs[index].records.finish(&mut container.log, clock::now());
    }
    container.flush();
    container.attachment.end();
    Ok((Ending { exit_code, signal, oom_killed, finished_at }, container.attachment))
}

/// How long the start need not be told yet. When the clock was set back it is told at once.
fn left_of(short: SignedDuration, ran: SignedDuration) -> Option<SignedDuration> {
    (!ran.is_negative() && ran < short).then(|| short - ran)
}

/// What a wait has brought.
struct Ready {
    ended: bool,
    timed_out: bool,
    oom: bool,
    listener: PollFlags,
    outputs: Vec<usize>,
    attachment: Vec<Source>,
}

/// `at_most`: shorter than whatever else there is to wait for.
fn wait(container: &Supervised, at_most: Option<PollTimeout>) -> Result<Ready, Error> {
    let mut fds = vec![PollFd::new(container.child.handle.as_fd(), PollFlags::POLLIN)];
    // While a client must read first, output waits in its pipe.
    let outputs = if container.attachment.is_full() { &[] } else { container.outputs.as_slice() };
    fds.extend(outputs.iter().map(|output| PollFd::new(output.from.as_fd(), PollFlags::POLLIN)));
    let (sources, of_attachment): (Vec<_>, Vec<_>) = container.attachment.sources().into_iter().unzip();
    fds.extend(of_attachment);
    let optional = [container.oom.as_ref().and_then(OomGroup::poll_fd), container.child.listener.as_ref().map(Listener::poll_fd)];
    let indexes = optional.map(|fd| {
        fds.push(fd?);
        Some(fds.len() - 1)
    });
    let at_most = at_most.or_else(|| container.oom.as_ref()?.timeout());
    let count = loop {
        match poll(&mut fds, at_most.unwrap_or_else(|| container.attachment.timeout())) {
            Ok(count) => break count,
            Err(Errno::EINTR) => continue,
            Err(error) => return Err(error).context(|| "wait for the container".into()),
        }
    };
    let [oom, listener] = indexes.map(|index| index.and_then(|index| fds[index].revents()).unwrap_or(PollFlags::empty()));
    let mut ready = fds.iter().map(|fd| fd.revents().is_some_and(|events| !events.is_empty()));
    Ok(Ready {
        timed_out: count == 0,
        oom: !oom.is_empty(),
        listener,
        ended: ready.next().unwrap_or(false),
        outputs: (0..outputs.len()).filter(|_| ready.next() == Some(true)).collect(),
        attachment: sources.into_iter().filter(|_| ready.next() == Some(true)).collect(),
    })
}

#[derive(PartialEq)]
enum Copied {
    /// So many bytes.
    Some(usize),
    Nothing,
    End,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_told_in_time() {
        let ms = SignedDuration::from_millis;
        let rows = [(3, 0, Some(3)), (3, 2, Some(1)), (3, 3, None), (3, 100, None), (3, -1, None), (0, 0, None)];
        for (short, ran, left) in rows {
            assert_eq!(left_of(ms(short), ms(ran)), left.map(ms), "{short} {ran}");
        }
    }
}
