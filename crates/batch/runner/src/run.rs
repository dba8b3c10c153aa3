//! Runs a single item or a batch, and reports the results.

use std::{
    ffi::OsString,
    fs::File,
    io,
    os::fd::{AsFd, BorrowedFd},
};

use nix::sys::{
    prctl,
    signal::SigSet,
    stat::{Mode, umask},
};
use piecework_runtime::host::cgroup::allocation::SharedOomCounter;
use piecework_snapshot::{named_files, relocation};

use crate::{
    container_files::{LeftoverMemory, OomCounter, PassedFiles, TerminationMessage},
    control::{CONTROL_FILE, ControlReader},
    disk_blame::DiskBlame,
    exit::{ExitCause, ItemExit, TIMEOUT_MESSAGE},
    journal::{Frame, JournalWriter, format_name},
    output::ItemPipes,
    plan::{PLAN_FILE, PLAN_VARIABLE, Plan},
    slots,
    supervisor::{Shared, Supervisor},
    terminal,
    work_directory::WorkDirectory,
};

/// Runs `command` as the plan says, and returns the container's exit code.
pub fn run(command: &[OsString]) -> io::Result<u8> {
    SigSet::all().thread_block()?;
    prctl::set_child_subreaper(true)?;
    prctl::set_name(c"item-runner")?;
    if command.is_empty() {
        return Err(io::Error::other("its container has restarted; other Pods run the rest"));
    }
    let files = PassedFiles::take();
    let mut plan: Plan = match std::env::var(PLAN_VARIABLE) {
        Ok(json) => serde_json::from_str(&json)?,
        Err(_) => Plan::load(&files.locate(PLAN_FILE))?,
    };
    if let Ok(json) = std::env::var(relocation::VARIABLE) {
        plan.relocation = serde_json::from_str(&json)?;
    }
    if let Ok(json) = std::env::var(named_files::VARIABLE) {
        plan.watched = serde_json::from_str(&json)?;
    }
    if let Ok(number) = std::env::var(named_files::INDEX_OFFSET_VARIABLE) {
        plan.index_offset = serde_json::from_str(&number)?;
    }
    if plan.has_unreadable_input {
        rustix::stdio::dup2_stdin(std::fs::File::options().write(true).open("/dev/null")?)?;
    }
    if let Some(mask) = plan.umask {
        umask(Mode::from_bits_truncate(mask));
    }
    if plan.has_terminal {
        terminal::release(plan.awaits_client)?;
    }
    let message = TerminationMessage::open(&files, plan.termination_message_path.as_deref());
    let result = run_plan(command, &plan, &files, message.as_ref());
    let exit = result.as_ref().map_or_else(ItemExit::from_error, Clone::clone);
    if let Some(file) =
        message.filter(|_| exit.cause != ExitCause::Exited || !exit.message.is_empty())
    {
        // The file is in memory, so a full disk does not affect it. A missing explanation must not
        // make a finished item run again.
        file.take();
        let _ = file.write(&exit.cause.encode(&exit.message));
    }
    result.map(|exit| exit.code)
}

/// What each slot starts with.
struct Runner<'a> {
    command: &'a [OsString],
    plan: &'a Plan,
    files: &'a PassedFiles,
    shared: Shared,
    oom_kills: Option<OomCounter>,
    shared_oom: Option<SharedOomCounter>,
}

/// Returns the exit of the container.
fn run_plan(
    command: &[OsString],
    plan: &Plan,
    files: &PassedFiles,
    message: Option<&TerminationMessage>,
) -> io::Result<ItemExit> {
    let oom_kills = OomCounter::open(files);
    // For a single item, the shim detects OOM kills in a shared cgroup.
    let shares_cgroup = !plan.items.is_empty() && oom_kills.is_none();
    let shared_oom = shares_cgroup.then(SharedOomCounter::open).flatten();
    let shared = Shared::new(plan, files)?;
    let runner = Runner { command, plan, files, shared, oom_kills, shared_oom };
    match plan.slots {
        0 | 1 => run_slot(&runner, 0, message),
        // Only host processes have slots, and their items cannot write a termination message.
        _ => slots::run(plan, &runner.shared.queue, |slot| run_slot(&runner, slot, None)),
    }
}

fn run_slot(
    runner: &Runner<'_>,
    slot: usize,
    message: Option<&TerminationMessage>,
) -> io::Result<ItemExit> {
    let Runner { command, plan, files, .. } = *runner;
    // The journals of other slots would count towards the caller's limit on descriptors.
    for other in (0..plan.slots).filter(|other| *other != slot) {
        files.close(&format_name(other));
    }
    let directory =
        plan.files.as_ref().map(|planned| WorkDirectory::open(planned, &plan.relocation, files));
    let control = plan.has_control.then(|| ControlReader::open(&files.locate(CONTROL_FILE)));
    let control = control.transpose()?.unwrap_or_default();
    let mut supervisor =
        Supervisor::new(plan, command, directory.transpose()?, control, &runner.shared)?;
    let journal = plan.has_journal.then(|| JournalWriter::open(&files.locate(&format_name(slot))));
    let mut journal = journal.transpose()?;
    let mut exit = run_items(runner, slot, &mut supervisor, message, &mut journal)?;
    // The container's exit code cannot be the result of one item among several.
    let is_stopped = supervisor.is_terminated() || (plan.slots > 1 && supervisor.is_stopping());
    if is_stopped && exit.cause.is_own_exit() {
        // Tell the agent about the stop. It may not have sent the signal itself, because Slurm
        // signals every process of a job at once.
        exit.cause = ExitCause::Stopped;
        if exit.message.is_empty() {
            exit.message = message.map(TerminationMessage::take).unwrap_or_default();
        }
    }
    supervisor.release_directory();
    if let Some(journal) = &mut journal {
        journal.append(&Frame::End)?;
    }
    Ok(exit)
}

fn run_items(
    runner: &Runner<'_>,
    slot: usize,
    supervisor: &mut Supervisor<'_>,
    message: Option<&TerminationMessage>,
    journal: &mut Option<JournalWriter>,
) -> io::Result<ItemExit> {
    let Runner { plan, files, .. } = *runner;
    let queue = &runner.shared.queue;
    let logs: [File; 2] = [
        io::stdout().as_fd().try_clone_to_owned()?.into(),
        io::stderr().as_fd().try_clone_to_owned()?.into(),
    ];
    let is_batch = !plan.items.is_empty();
    let mut shared_oom = runner.shared_oom.clone();
    let leftover_memory = LeftoverMemory::open(files);
    let mut failures = 0;
    let mut summary = ItemExit::default();
    let mut first = (slot == 0).then_some(0);
    while first.is_some() || !queue.is_empty()? {
        if plan.awaits_records {
            journal.iter_mut().for_each(JournalWriter::wait_for_acknowledgement);
        }
        if (is_batch || plan.is_command) && !supervisor.can_continue()? {
            return Ok(ItemExit { code: 1, ..summary });
        }
        // Even a draining batch runs one item. Without any result, it would look like a Pod that
        // cannot start.
        if supervisor.read_control()?.is_draining && first.is_none() {
            break;
        }
        let next = if first.is_some() { first.take() } else { queue.take()? };
        let Some(position) = next else { break };
        let blame = DiskBlame::begin(plan, files.is_in_container());
        let mut exit = match journal {
            Some(journal) => capture_item(supervisor, plan, position, journal, &logs)?,
            None => supervisor.run_item(plan.items.get(position), None)?,
        };
        let is_cut_short = (supervisor.is_stopping() && exit.cause.is_own_exit())
            || runner.oom_kills.as_ref().is_some_and(OomCounter::has_increased);
        let code = exit.code.max(u8::from(!exit.has_succeeded()));
        if is_batch && is_cut_short {
            return Ok(ItemExit { code, ..ItemExit::default() });
        }
        let is_killed = shared_oom.as_mut().is_some_and(|oom| oom.has_killed(exit.code.into()));
        if is_killed && exit.cause == ExitCause::Exited {
            exit.cause = ExitCause::OutOfMemory;
        }
        if let Some(blame) = blame {
            blame.check(&exit)?;
        }
        if exit.cause == ExitCause::TimedOut {
            exit.message = TIMEOUT_MESSAGE.into();
        }
        // A single item's own message can stay where it is.
        if is_batch || !exit.message.is_empty() {
            exit.append_message(&message.map(TerminationMessage::take).unwrap_or_default());
        }
        journal.iter_mut().try_for_each(|journal| journal.record_exit(&exit))?;
        if !is_batch {
            return Ok(ItemExit { code, ..exit });
        }
        failures += u32::from(!exit.has_succeeded() && !exit.cause.is_cancellation());
        // A missing program becomes the container's exit reason. Clients see it in the Pod's
        // status, and need not wait for every batch to fail.
        summary = if exit.cause == ExitCause::ProgramNotFound { exit } else { ItemExit::default() };
        if plan.max_fails == Some(failures)
            || supervisor.is_slice_over()
            || leftover_memory.as_ref().is_some_and(LeftoverMemory::is_present)
        {
            break;
        }
    }
    // What ends one slot keeps the others from starting items too.
    if let Some(journal) = journal.as_mut().filter(|_| plan.slots > 1) {
        queue.release(journal)?;
    }
    Ok(ItemExit { code: u8::from(failures > 0), ..summary })
}

/// Runs an item whose output goes to the journal. `logs` are the container's stdout and stderr.
fn capture_item(
    supervisor: &mut Supervisor<'_>,
    plan: &Plan,
    position: usize,
    journal: &mut JournalWriter,
    logs: &[File; 2],
) -> io::Result<ItemExit> {
    // Writes to `/proc/1/fd/1` are a part of a command's output too.
    let redirect = |outputs: [BorrowedFd<'_>; 2]| -> io::Result<()> {
        if plan.is_command {
            rustix::stdio::dup2_stdout(outputs[0])?;
            rustix::stdio::dup2_stderr(outputs[1])?;
        }
        Ok(())
    };
    journal.record_start(position)?;
    let pipes = ItemPipes::new(journal, plan.copies_to_log.then_some(logs))?;
    redirect(pipes.writers())?;
    let exit = supervisor.run_item(plan.items.get(position), Some(pipes));
    redirect(logs.each_ref().map(File::as_fd))?;
    exit
}
