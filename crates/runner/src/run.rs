//! The runner's single-threaded loop.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, PipeReader, PipeWriter, Read, Write},
    os::fd::AsFd,
    path::Path,
    time::Duration,
};

use libc::{SIGCHLD, SIGKILL, SIGPIPE, SIGTERM};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        prctl,
        resource::{UsageWho, getrusage},
        signal::SigSet,
        signalfd::{SfdFlags, SignalFd},
    },
};
use piecework_logs::Stream;
use rustix::time::{ClockId, clock_gettime};

use crate::{
    DIRECTORY, children,
    command::CommandTemplate,
    container_files::{OomCounter, TerminationMessage},
    journal::{ExitCause, ItemExit, JournalWriter},
    plan::{Plan, PlannedItem},
    sys::{self, ReapedChild},
};

/// Bytes of output that are copied at once, which is also the size limit of a log record.
const CHUNK_BYTES: usize = 16 << 10;
/// The exit code of a process that could not start. Adding n gives that for signal n.
const ABNORMAL_EXIT_CODE: u8 = 128;
/// How far the kernel's approximate count of a resident set may be off, in KiB.
const RESIDENT_SET_TOLERANCE_KIB: i64 = 1024;

/// Runs `command` for each item of the plan, and returns the container's exit code.
///
/// # Errors
///
/// Fails if the plan cannot be read or the journal cannot be written.
pub fn run_batch(command: &[OsString]) -> io::Result<u8> {
    SigSet::all().thread_block()?;
    prctl::set_child_subreaper(true)?;
    if command.is_empty() {
        return Err(io::Error::other("its container has restarted; other Pods run the rest"));
    }
    let plan = Plan::load(Path::new(DIRECTORY))?;
    let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
    let mut runner = Runner {
        plan: &plan,
        command: CommandTemplate::capture(command),
        journal: JournalWriter::open(Path::new(DIRECTORY), plan.max_output_bytes)?,
        logs: [
            io::stdout().as_fd().try_clone_to_owned()?.into(),
            io::stderr().as_fd().try_clone_to_owned()?.into(),
        ],
        signals: SignalFd::with_flags(&SigSet::all(), flags)?,
        is_stopping: false,
        has_leftovers: false,
    };
    runner.run_items()
}

struct Runner<'a> {
    plan: &'a Plan,
    command: CommandTemplate,
    journal: JournalWriter,
    /// The container's stdout and stderr, unbuffered.
    logs: [File; 2],
    signals: SignalFd,
    is_stopping: bool,
    /// Whether a process remains that only the container's exit can end.
    has_leftovers: bool,
}

/// An item's stdout and stderr. The runner keeps the write ends open, so that it wakes only for
/// output and for the exit.
type Pipes = [(PipeReader, PipeWriter); 2];

impl Runner<'_> {
    fn run_items(&mut self) -> io::Result<u8> {
        let (plan, oom_kills) = (self.plan, OomCounter::open());
        let message = plan.termination_message_path.as_deref().and_then(TerminationMessage::open);
        let mut has_failures = false;
        for item in &plan.items {
            self.forward_signals(None)?;
            if self.is_stopping || self.has_leftovers {
                return Ok(1);
            }
            self.journal.record_start()?;
            let mut exit = self.run_item(item)?;
            if (self.is_stopping && exit.cause == ExitCause::Exited)
                || oom_kills.as_ref().is_some_and(OomCounter::has_increased)
            {
                return Ok(exit.code.max(u8::from(!exit.has_succeeded())));
            }
            exit.message.extend(message.as_ref().map(TerminationMessage::take));
            has_failures |= !exit.has_succeeded();
            self.journal.record_exit(exit)?;
        }
        Ok(has_failures.into())
    }

    fn run_item(&mut self, item: &PlannedItem) -> io::Result<ItemExit> {
        let pipes = [io::pipe()?, io::pipe()?];
        let outputs = pipes.each_ref().map(|(_, writer)| writer.as_fd());
        let exit = match self.command.spawn(self.plan, item, outputs) {
            Ok(pid) => self.supervise(pid, &pipes)?,
            Err(message) => {
                let (cause, code) = (ExitCause::StartError, ABNORMAL_EXIT_CODE);
                ItemExit { cause, code, message, ..ItemExit::default() }
            }
        };
        self.has_leftovers = !children::kill_descendants();
        self.copy_output(&pipes)?;
        Ok(exit)
    }

    /// Copies output, forwards signals and enforces the timeout until the item exits.
    fn supervise(&mut self, pid: i32, pipes: &Pipes) -> io::Result<ItemExit> {
        let mut deadline = self.plan.timeout.map(|timeout| read_monotonic_clock() + timeout);
        let mut cause = ExitCause::Exited;
        loop {
            self.wait_for_event(pipes, deadline)?;
            // SIGCHLD must be consumed before reaping, or an exit in between would wake nothing.
            self.forward_signals(Some(pid))?;
            while let Some(child) = sys::try_reap()? {
                if child.pid == pid {
                    return Ok(build_exit(&child, cause));
                }
            }
            self.copy_output(pipes)?;
            let Some(expired) = deadline.take_if(|time| *time <= read_monotonic_clock()) else {
                continue;
            };
            if cause == ExitCause::Exited {
                cause = ExitCause::TimedOut;
                deadline = expired.checked_add(self.plan.grace_period);
                sys::send_signal(pid, self.plan.stop_signal);
            } else if !sys::send_signal(pid, SIGKILL) {
                // The item has changed its user. It dies with the container.
                let code = ABNORMAL_EXIT_CODE + SIGKILL as u8;
                return Ok(ItemExit { cause, code, ..ItemExit::default() });
            }
        }
    }

    fn wait_for_event(&self, pipes: &Pipes, deadline: Option<Duration>) -> io::Result<()> {
        let timeout = deadline.map_or(PollTimeout::NONE, |deadline| {
            let remaining = deadline.saturating_sub(read_monotonic_clock());
            PollTimeout::try_from(remaining.as_millis() + 1).unwrap_or(PollTimeout::MAX)
        });
        let sources = [self.signals.as_fd(), pipes[0].0.as_fd(), pipes[1].0.as_fd()];
        match poll(&mut sources.map(|source| PollFd::new(source, PollFlags::POLLIN)), timeout) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Passes pending signals on to the running item, if there is one.
    fn forward_signals(&mut self, pid: Option<i32>) -> io::Result<()> {
        while let Some(info) = self.signals.read_signal()? {
            let signal = info.ssi_signo as i32;
            if !matches!(signal, SIGCHLD | SIGPIPE) {
                self.is_stopping |= signal == SIGTERM || signal == self.plan.stop_signal;
                if let Some(pid) = pid {
                    sys::send_signal(pid, signal);
                }
            }
        }
        Ok(())
    }

    /// Copies what the pipes hold now to the journal and to the container's log.
    fn copy_output(&mut self, pipes: &Pipes) -> io::Result<()> {
        for stream in [Stream::Stdout, Stream::Stderr] {
            let mut pipe = &pipes[stream as usize].0;
            let mut bytes = vec![0; rustix::io::ioctl_fionread(pipe)? as usize];
            pipe.read_exact(&mut bytes)?;
            bytes.chunks(CHUNK_BYTES).for_each(|chunk| self.journal.record_output(stream, chunk));
            // The history still gets the output if the runtime has stopped reading.
            let _ = self.logs[stream as usize].write_all(&bytes);
        }
        Ok(())
    }
}

fn build_exit(child: &ReapedChild, cause: ExitCause) -> ItemExit {
    // A child inherits the runner's peak, which hides a lower one of its own.
    let inherited_kib = getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| usage.max_rss());
    let is_own_peak = child.peak_resident_kib > inherited_kib + RESIDENT_SET_TOLERANCE_KIB;
    ItemExit {
        cause,
        code: child.exit_code,
        cpu_microseconds: Some(child.cpu_microseconds),
        peak_memory_bytes: is_own_peak.then_some(child.peak_resident_kib.unsigned_abs() << 10),
        ..ItemExit::default()
    }
}

fn read_monotonic_clock() -> Duration {
    let now = clock_gettime(ClockId::Monotonic);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}
