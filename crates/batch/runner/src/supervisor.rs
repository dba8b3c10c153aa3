//! Supervises the process tree of one item at a time.
//!
//! The runner is a subreaper, so an item has ended when the runner has no children left.

use std::{
    ffi::OsString,
    io::{self, Write},
    os::fd::{AsFd, AsRawFd},
    time::Duration,
};

use libc::{SIGHUP, SIGKILL, SIGSTOP, SIGTERM};
use nix::sys::resource::{UsageWho, getrusage};
use piecework_logs::Stream;
use piecework_runtime::{
    HostProcess, full_disk,
    host::{
        descendants::DescendantFinder,
        peak_memory::{self, MemorySampler},
        process_tree::kill_descendants,
    },
};
use piecework_snapshot::named_files::FileWatcher;
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
    time::ClockId,
};

use crate::{
    command::{CommandTemplate, StartError},
    container_files::PassedFiles,
    control::{self, Control, ControlReader},
    exit::{ExitCause, Incident, ItemExit},
    journal::MAX_OUTPUT_BYTES,
    leftovers,
    moved_files::CallerFiles,
    output::ItemPipes,
    plan::{Plan, PlannedItem},
    queue::ItemQueue,
    signals::Signals,
    stray_files::ParentSnapshot,
    sys,
    work_directory::WorkDirectory,
};

/// The exit code of a process that could not start. Adding n gives that for signal n.
const ABNORMAL_EXIT_CODE: u8 = 128;
/// How far the kernel's approximate count of a resident set may be off, in KiB.
const RESIDENT_SET_TOLERANCE_KIB: i64 = 1024;
/// The time between SIGTERM and SIGKILL for processes that have outlived the grace period.
const LEFTOVER_STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// The part of the grace period that is kept for rescuing files before the agent kills the runner.
const RESCUE_TIME: Duration = Duration::from_millis(500);
/// How long the runner waits for a SIGTERM that may have reached its item first.
const LATE_SIGNAL_TIMEOUT: Duration = Duration::from_secs(1);

/// What the supervisors of all slots use together.
pub struct Shared {
    pub queue: ItemQueue,
    /// Finds the processes that an item has now.
    current: DescendantFinder,
    /// Finds those that it had a moment ago, which is enough for a sample of its memory.
    recent: DescendantFinder,
}

impl Shared {
    pub fn new(plan: &Plan, files: &PassedFiles) -> io::Result<Self> {
        let share = |max_age| (plan.slots > 1).then_some(max_age);
        let members = files.find(HostProcess::PROCESSES_FILE);
        Ok(Self {
            queue: ItemQueue::new(plan)?,
            current: DescendantFinder::new(None, share(Duration::ZERO))?,
            recent: DescendantFinder::new(members, share(peak_memory::MIN_PERIOD))?,
        })
    }
}

/// Starts items and waits for all of their processes.
pub struct Supervisor<'a> {
    plan: &'a Plan,
    command: CommandTemplate,
    control: ControlReader,
    caller_files: Option<CallerFiles<'a>>,
    work_directory: Option<WorkDirectory<'a>>,
    watcher: Option<FileWatcher>,
    shared: &'a Shared,
    /// Whether an item has run since the working directory was reset.
    is_directory_used: bool,
    /// The end of the plan's time slice, until the release has been recorded.
    release_at: Option<Duration>,
    signals: Signals<'a>,
    /// Whether a process remains that only the container's exit can end.
    has_leftovers: bool,
}

/// The state of a running item. Times are on the monotonic clock.
#[derive(Default)]
struct ProcessTree {
    /// The first process, which leads a session.
    leader: i32,
    /// Set once the leader has exited.
    exit_code: Option<u8>,
    cause: ExitCause,
    /// Set for an item of a batch.
    index: Option<u32>,
    /// When the timeout started to count. `None` once the runner has begun to stop the item.
    timed_since: Option<Duration>,
    /// When the processes that outlive the leader are stopped.
    stop_leftovers_at: Option<Duration>,
    kill_at: Option<Duration>,
    cpu_microseconds: u64,
    peak_resident_kib: i64,
    memory: MemorySampler,
    incident: Option<Incident>,
}

impl<'a> Supervisor<'a> {
    /// Prepares to run `command`. All signals must be blocked.
    pub fn new(
        plan: &'a Plan,
        command: &[OsString],
        mut work_directory: Option<WorkDirectory<'a>>,
        control: ControlReader,
        shared: &'a Shared,
    ) -> io::Result<Self> {
        // Copy the upload before the first item starts. Otherwise the copy would count as part of
        // that item's duration, and later batches would be made too small.
        work_directory.iter_mut().try_for_each(WorkDirectory::reset)?;
        let command = CommandTemplate::capture(command);
        Ok(Self {
            plan,
            command,
            control,
            caller_files: plan.caller_directory.as_deref().map(CallerFiles::new),
            work_directory,
            watcher: (!plan.watched.is_empty()).then(|| FileWatcher::new(plan.watched.clone())),
            shared,
            is_directory_used: false,
            release_at: plan.time_slice.and_then(compute_deadline),
            signals: Signals::open(plan)?,
            has_leftovers: false,
        })
    }

    /// Returns whether the container has been told to stop.
    pub fn is_stopping(&self) -> bool {
        self.signals.stop_signal.is_some()
    }

    /// Returns whether a command has been told to stop by something other than its terminal.
    pub fn is_terminated(&self) -> bool {
        self.plan.is_command && self.signals.is_terminated
    }

    /// Returns whether the batch has used up its time slice, as it always has after a release.
    pub fn is_slice_over(&self) -> bool {
        self.plan.time_slice.is_some()
            && self.release_at.is_none_or(|time| time <= read_monotonic_clock())
    }

    /// Returns whether another item may start. Waits while the agent holds it back.
    pub fn can_continue(&mut self) -> io::Result<bool> {
        self.wait_for_signals(Duration::ZERO)?;
        while !self.is_stopping() && self.control.is_held() {
            self.wait_for_signals(control::POLL_PERIOD)?;
        }
        Ok(!self.is_stopping() && !self.has_leftovers)
    }

    /// Lets the Job's next Pod use the working directory, unless a process could still change it.
    pub fn release_directory(&mut self) {
        let may_release = !self.has_leftovers && !self.is_stopping();
        if let Some(directory) = self.work_directory.as_mut().filter(|_| may_release) {
            // After an error, the agent removes the directory.
            let _ = directory.leave_clean();
        }
    }

    /// Returns the agent's current instructions.
    pub fn read_control(&mut self) -> io::Result<&Control> {
        self.control.refresh()?;
        Ok(&self.control.current)
    }

    /// Runs an item to its end. Only a batch has an `item`.
    pub fn run_item(
        &mut self,
        item: Option<&PlannedItem>,
        mut pipes: Option<ItemPipes<'_>>,
    ) -> io::Result<ItemExit> {
        let index = item.map(|item| item.index);
        // Reset even for a skipped item. That advances the request number, which the agent expects
        // to match the item's position in the batch.
        if std::mem::replace(&mut self.is_directory_used, true) {
            self.work_directory.iter_mut().try_for_each(WorkDirectory::reset)?;
        }
        if self.is_cancelled(index) {
            return Ok(ItemExit { cause: ExitCause::Skipped, ..ItemExit::default() });
        }
        if let Some(message) =
            self.work_directory.as_ref().and_then(WorkDirectory::find_broken_link)
        {
            let cause = ExitCause::StartError;
            return Ok(ItemExit {
                cause,
                code: ABNORMAL_EXIT_CODE,
                message,
                ..ItemExit::default()
            });
        }
        let parents = self.plan.caller_directory.as_deref().map(ParentSnapshot::take);
        if let Some(files) = &mut self.caller_files {
            for argument in self.command.list_arguments(self.plan, item) {
                files.record_argument(&argument);
            }
        }
        let leader = match self.command.spawn(
            self.plan,
            item,
            pipes.as_ref().map(ItemPipes::writers),
            self.watcher.as_mut(),
        ) {
            Ok(pid) => pid,
            Err(StartError { cause, message }) => {
                let code = ABNORMAL_EXIT_CODE;
                return Ok(ItemExit { cause, code, message, ..ItemExit::default() });
            }
        };
        let timed_since = Some(read_monotonic_clock());
        let mut tree = ProcessTree { leader, index, timed_since, ..ProcessTree::default() };
        if self.signals.is_paused {
            self.send_signal(&tree, SIGSTOP);
        }
        while self.advance(&mut tree, pipes.as_ref())? {
            let Some(pipes) = &mut pipes else { continue };
            pipes.copy()?;
            // On a busy host, the last slot to start releases the rest at the end of its own slice.
            if take_if_due(&mut self.release_at) && self.shared.queue.has_filled_slots()? {
                self.shared.queue.release(pipes.journal)?;
            }
            let waited = pipes.journal.take_waiting_time();
            for deadline in [&mut tree.timed_since, &mut tree.stop_leftovers_at] {
                *deadline = deadline.and_then(|time| time.checked_add(waited));
            }
            // The journal reports a full disk only after a stop signal. The item then still gets
            // its grace period, whereas any other error ends it at once.
            if pipes.error.as_ref().is_some_and(|error| !full_disk::is_out_of_space(error)) {
                break;
            }
        }
        self.has_leftovers = !kill_descendants();
        pipes.iter_mut().try_for_each(ItemPipes::copy)?;
        let mut exit = tree.build_exit();
        exit.named_files = self.watcher.as_mut().map(FileWatcher::finish).unwrap_or_default();
        if self.plan.is_command && exit.cause == ExitCause::Exited {
            self.receive_late_stop(exit.code)?;
        }
        let moved =
            self.caller_files.as_mut().map(|files| files.find_moved(&self.plan.scratch_volumes));
        let rescue = parents.and_then(|before| before.rescue(&moved.unwrap_or_default()));
        // If the shim has died, the agent considers the item lost and would not answer a request to
        // store its files.
        let is_orphaned = self.signals.stop_signal == Some(HostProcess::ORPHANED_SIGNAL as i32);
        let uncollected = match &mut self.work_directory {
            Some(directory) if !is_orphaned => {
                directory.collect(&mut exit, &self.command.list_relocated(self.plan, item))?
            }
            _ => Vec::new(),
        };
        for incident in tree.incident.into_iter().chain(rescue).chain(uncollected) {
            let line = format!("piecework: {}\n", incident.message);
            match &mut pipes {
                Some(pipes) => pipes.write(Stream::Stderr, line.as_bytes()),
                None => io::stderr().write_all(line.as_bytes()).unwrap_or_default(),
            }
            exit.add(&incident);
        }
        match pipes.and_then(|pipes| pipes.error) {
            None => Ok(exit),
            Some(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                let message = format!(
                    "The item printed more than {} GiB; write its output to a file instead",
                    MAX_OUTPUT_BYTES >> 30
                );
                let cause = ExitCause::OutputTooLarge;
                Ok(ItemExit { cause, code: exit.code.max(1), message, ..exit })
            }
            Some(error) => {
                let message = format!("its output could not be written: {error}");
                Err(io::Error::new(error.kind(), message))
            }
        }
    }

    /// Handles the next event. Returns `false` once any remaining processes are to be killed.
    fn advance(
        &mut self,
        tree: &mut ProcessTree,
        pipes: Option<&ItemPipes<'_>>,
    ) -> io::Result<bool> {
        let Plan { grace_period, is_command, .. } = *self.plan;
        self.wait_for_event(tree, pipes)?;
        // SIGCHLD must be consumed before reaping, or an exit in between would wake nothing.
        while let Some(signal) = self.signals.receive()? {
            match signal {
                _ if is_command && signal == HostProcess::ORPHANED_SIGNAL as i32 => {
                    return Ok(false);
                }
                _ if self.signals.stop_signal == Some(signal)
                    && self.plan.caller_directory.is_some() =>
                {
                    tree.kill_at = compute_deadline(grace_period.saturating_sub(RESCUE_TIME));
                }
                // After a hangup of the terminal, the agent does not follow up with SIGKILL.
                SIGHUP if is_command => tree.kill_at = compute_deadline(grace_period),
                _ => {}
            }
            self.send_signal(tree, signal);
        }
        let was_running = tree.exit_code.is_none();
        if !tree.reap() || (tree.exit_code.is_some() && !is_command) {
            return Ok(false);
        }
        if was_running && tree.exit_code.is_some() {
            tree.stop_leftovers_at = compute_deadline(grace_period);
            // A script's background processes ignore SIGINT, and would only delay the stop.
            for process in self.signals.stop_signal.iter().flat_map(|signal| {
                self.shared.current.list().into_iter().filter(|process| process.ignores(*signal))
            }) {
                sys::send_signal(process.pid, SIGTERM);
            }
        }
        self.control.refresh()?;
        if let Some(cause) = self.find_stop_cause(tree) {
            tree.timed_since = None;
            tree.cause = cause;
            tree.kill_at = compute_deadline(grace_period);
            self.send_signal(tree, self.plan.stop_signal);
        }
        if take_if_due(&mut tree.stop_leftovers_at) {
            let outputs = pipes.map_or([1, 2], |pipes| pipes.writers().map(|fd| fd.as_raw_fd()));
            tree.incident = Some(leftovers::describe(
                &self.shared.current.list(),
                tree.leader,
                outputs,
                grace_period,
            ));
            tree.kill_at = compute_deadline(LEFTOVER_STOP_TIMEOUT);
            self.send_signal(tree, SIGTERM);
        }
        if take_if_due(&mut tree.kill_at) {
            // Reaping the leader gives its usage. It cannot be killed if it has changed its user.
            tree.kill_at = compute_deadline(LEFTOVER_STOP_TIMEOUT);
            self.send_signal(tree, SIGKILL);
            return Ok(tree.exit_code.is_none() && sys::send_signal(tree.leader, SIGKILL));
        }
        Ok(true)
    }

    /// Waits briefly for a stop signal if the item seems to have ended from one. Slurm and systemd
    /// signal processes one by one, and may reach the item before the runner.
    fn receive_late_stop(&mut self, exit_code: u8) -> io::Result<()> {
        while self.signals.receive()?.is_some() {}
        let is_likely = std::mem::take(&mut self.signals.expects_stop)
            || exit_code == ABNORMAL_EXIT_CODE + SIGTERM as u8;
        let deadline = read_monotonic_clock() + LATE_SIGNAL_TIMEOUT;
        while is_likely
            && !self.is_stopping()
            && let Some(remaining) = deadline.checked_sub(read_monotonic_clock())
        {
            self.wait_for_signals(remaining)?;
        }
        Ok(())
    }

    /// Takes note of the signals that arrive while no item runs.
    fn wait_for_signals(&mut self, timeout: Duration) -> io::Result<()> {
        self.signals.wait(timeout);
        while self.signals.receive()?.is_some() {}
        Ok(())
    }

    fn is_cancelled(&self, index: Option<u32>) -> bool {
        index.is_some_and(|index| self.control.current.cancelled.contains(&index))
    }

    fn compute_timeout(&self, tree: &ProcessTree) -> Option<Duration> {
        tree.timed_since?.checked_add(self.control.current.timeout.or(self.plan.timeout)?)
    }

    /// Returns why the item must be stopped now, unless that has begun.
    fn find_stop_cause(&self, tree: &ProcessTree) -> Option<ExitCause> {
        if self.compute_timeout(tree).is_some_and(|time| time <= read_monotonic_clock()) {
            return Some(ExitCause::TimedOut);
        }
        // If the container is stopping, the item has already received a stop signal.
        let is_undisturbed = tree.timed_since.is_some() && !self.is_stopping();
        (is_undisturbed && self.is_cancelled(tree.index)).then_some(ExitCause::Cancelled)
    }

    fn wait_for_event(
        &self,
        tree: &mut ProcessTree,
        pipes: Option<&ItemPipes<'_>>,
    ) -> io::Result<()> {
        // Outside a batch, the shim measures the item.
        let sample_at = self.plan.items.first().and_then(|_| {
            compute_deadline(tree.memory.sample_listed_if_due(|| self.shared.recent.list()))
        });
        let timeout_at = self.compute_timeout(tree);
        let poll_at = compute_deadline(control::POLL_PERIOD).filter(|_| self.control.is_open());
        let deadline = [timeout_at, poll_at, tree.stop_leftovers_at, tree.kill_at, sample_at]
            .into_iter()
            .flatten()
            .chain(self.release_at)
            .min();
        let timeout = deadline
            .and_then(|deadline| deadline.saturating_sub(read_monotonic_clock()).try_into().ok());
        let sources =
            pipes.into_iter().flat_map(ItemPipes::readers).chain([self.signals.source.as_fd()]);
        match poll(
            &mut Vec::from_iter(sources.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))),
            timeout.as_ref(),
        ) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Signals each process of a command once, but only the first process of a container.
    fn send_signal(&self, tree: &ProcessTree, signal: i32) {
        if !self.plan.is_command {
            sys::send_signal(tree.leader, signal);
            return;
        }
        let (members, others): (Vec<_>, Vec<_>) = self
            .shared
            .current
            .list()
            .into_iter()
            .partition(|process| process.group == tree.leader);
        // A signal to the group also reaches a process that is being forked.
        if tree.exit_code.is_none() || !members.is_empty() {
            sys::send_signal(-tree.leader, signal);
        }
        for process in others {
            sys::send_signal(process.pid, signal);
        }
    }
}

impl ProcessTree {
    /// Reaps the children that have exited, and returns whether any remain.
    fn reap(&mut self) -> bool {
        loop {
            let child = match sys::try_reap() {
                Ok(Some(child)) => child,
                result => return result.is_ok(),
            };
            self.cpu_microseconds += child.cpu_microseconds;
            self.peak_resident_kib = self.peak_resident_kib.max(child.peak_resident_kib);
            if child.pid == self.leader {
                self.exit_code.get_or_insert(child.exit_code);
            }
        }
    }

    fn build_exit(&mut self) -> ItemExit {
        // A child inherits the runner's peak, which hides a lower one of its own.
        let inherited_kib = getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| usage.max_rss());
        let is_own_peak = self.peak_resident_kib > inherited_kib + RESIDENT_SET_TOLERANCE_KIB;
        let process_peak = is_own_peak.then_some(self.peak_resident_kib.unsigned_abs() << 10);
        ItemExit {
            cause: self.cause,
            code: self.exit_code.unwrap_or(ABNORMAL_EXIT_CODE + SIGKILL as u8),
            cpu_microseconds: self.exit_code.map(|_| self.cpu_microseconds),
            peak_memory_bytes: self.memory.finish(process_peak, None),
            ..ItemExit::default()
        }
    }
}

fn compute_deadline(delay: Duration) -> Option<Duration> {
    read_monotonic_clock().checked_add(delay)
}

fn take_if_due(deadline: &mut Option<Duration>) -> bool {
    deadline.take_if(|time| *time <= read_monotonic_clock()).is_some()
}

fn read_monotonic_clock() -> Duration {
    sys::read_clock(ClockId::Monotonic)
}
