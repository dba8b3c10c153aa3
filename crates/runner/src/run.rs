//! Runs a single item or a batch, and reports the results.

use std::{
    ffi::OsString,
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd},
    path::Path,
};

use nix::sys::{
    prctl,
    signal::SigSet,
    stat::{Mode, umask},
};
use piecework_runtime::full_disk;
use piecework_snapshot::relocation;

use crate::{
    container_files::{OomCounter, PassedFiles, TerminationMessage},
    journal::{ExitCause, ItemExit, JournalWriter, TIMEOUT_MESSAGE},
    output::ItemPipes,
    plan::{PLAN_FILE, PLAN_VARIABLE, Plan},
    supervisor::Supervisor,
    terminal,
    work_directory::WorkDirectory,
};

/// Runs `command` as the plan says, and returns the container's exit code.
///
/// # Errors
///
/// Fails if the plan cannot be read or a result cannot be written.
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
    if let Some(mask) = plan.umask {
        umask(Mode::from_bits_truncate(mask));
    }
    if plan.has_terminal {
        terminal::release(plan.awaits_client)?;
    }
    let message = TerminationMessage::open(&files, plan.termination_message_path.as_deref());
    run_plan(command, &plan, &files, message.as_ref()).inspect_err(|error| {
        let cause = match full_disk::is_out_of_space(error) {
            true => ExitCause::DiskFull,
            false => ExitCause::RunnerFailed,
        };
        // The file is in memory, so a full disk does not affect it.
        if let Some(file) = &message {
            file.take();
            let _ = file.write(&cause.encode(&error.to_string()));
        }
    })
}

fn run_plan(
    command: &[OsString],
    plan: &Plan,
    files: &PassedFiles,
    message: Option<&TerminationMessage>,
) -> io::Result<u8> {
    let directory =
        plan.files.as_ref().map(|planned| WorkDirectory::open(planned, &plan.relocation, files));
    let supervisor = Supervisor::new(plan, command, directory.transpose()?)?;
    match plan.items.is_empty() {
        true => run_once(supervisor, files, message),
        false => run_batch(supervisor, plan, files, message),
    }
}

/// Fails if an item has failed while its container's filesystem, which is on the node's data disk,
/// is full. If the item had a reason of its own, its next attempt shows that.
fn check_disk(exit: &ItemExit, files: &PassedFiles) -> io::Result<()> {
    let has_error = exit.cause == ExitCause::Exited && exit.code != 0;
    if has_error && files.is_in_container() && full_disk::is_full(Path::new("/")) {
        let message = format!("it exited with {} while the node's disk was full", exit.code);
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    Ok(())
}

fn run_once(
    mut supervisor: Supervisor<'_>,
    files: &PassedFiles,
    message: Option<&TerminationMessage>,
) -> io::Result<u8> {
    let mut exit = supervisor.run_item(None, None)?;
    check_disk(&exit, files)?;
    if exit.cause == ExitCause::TimedOut {
        (exit.code, exit.message) = (exit.code.max(1), TIMEOUT_MESSAGE.into());
    }
    if let Some(file) = message.filter(|_| !exit.message.is_empty()) {
        exit.append_message(&file.take());
        // A missing explanation must not make a finished item run again.
        let _ = file.write(&exit.cause.encode(&exit.message));
    }
    Ok(exit.code)
}

fn run_batch(
    mut supervisor: Supervisor<'_>,
    plan: &Plan,
    files: &PassedFiles,
    message: Option<&TerminationMessage>,
) -> io::Result<u8> {
    let mut journal = JournalWriter::open(|name| files.locate(name), plan.max_output_bytes)?;
    let logs: [File; 2] = [
        io::stdout().as_fd().try_clone_to_owned()?.into(),
        io::stderr().as_fd().try_clone_to_owned()?.into(),
    ];
    // Writes to `/proc/1/fd/1` must be counted too, or they would shift later items in the log.
    let redirect = |outputs: [BorrowedFd<'_>; 2]| -> io::Result<()> {
        if plan.has_exact_log {
            nix::unistd::dup2(outputs[0].as_raw_fd(), libc::STDOUT_FILENO)?;
            nix::unistd::dup2(outputs[1].as_raw_fd(), libc::STDERR_FILENO)?;
        }
        Ok(())
    };
    let (oom_kills, mut failures) = (OomCounter::open(files), 0_u32);
    let mut missing_program = None;
    for item in &plan.items {
        if !supervisor.can_continue()? {
            return Ok(1);
        }
        journal.record_start()?;
        let pipes = ItemPipes::new(&mut journal, &logs)?;
        redirect(pipes.writers())?;
        let exit = supervisor.run_item(Some(item), Some(pipes));
        redirect(logs.each_ref().map(File::as_fd))?;
        let mut exit = exit?;
        if (supervisor.is_stopping() && exit.cause.is_own_exit())
            || oom_kills.as_ref().is_some_and(OomCounter::has_increased)
        {
            return Ok(exit.code.max(u8::from(!exit.has_succeeded())));
        }
        if plan.is_command {
            journal.check_output(&exit)?;
            check_disk(&exit, files)?;
        }
        exit.append_message(&message.map(TerminationMessage::take).unwrap_or_default());
        failures += u32::from(!exit.has_succeeded());
        missing_program =
            (exit.cause == ExitCause::ProgramNotFound).then(|| exit.cause.encode(&exit.message));
        journal.record_exit(exit)?;
        if plan.max_fails == Some(failures) || supervisor.is_slice_over() {
            break;
        }
    }
    // Clients see this in the Pod's status, and need not wait for every batch to fail.
    if let Some((file, text)) = message.zip(missing_program) {
        let _ = file.write(&text);
    }
    Ok(u8::from(failures > 0))
}
