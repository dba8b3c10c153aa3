//! Runs several items at once, by forking a supervisor for each slot (ADR 0050).
//!
//! Each is the subreaper of its own item, and has its own journal. The first process only passes
//! signals on and combines their exits. If it ends early, they kill their items.
//! The failure of one leaves the others running, and its item runs again when the Pod has ended.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Seek, Write},
    time::Duration,
};

use libc::{SIGKILL, SIGSTOP, SIGTERM, SIGTSTP};
use nix::{
    sys::prctl,
    unistd::{ForkResult, getpid, getppid},
};
use piecework_runtime::{
    HostProcess,
    host::{process, process_tree::list_own_descendants},
};
use rustix::fs::{MemfdFlags, memfd_create};

use crate::{
    exit::{ExitCause, ItemExit},
    plan::Plan,
    queue::ItemQueue,
    signals::Signals,
    sys,
};

/// Calls `run_slot` with the number of each slot, in a process of its own, and returns the exit of
/// the container.
pub fn run(
    plan: &Plan,
    queue: &ItemQueue,
    run_slot: impl Fn(usize) -> io::Result<ItemExit>,
) -> io::Result<ItemExit> {
    let mut signals = Signals::open(plan)?;
    let mut running = BTreeMap::new();
    let mut summary = ItemExit::default();
    let mut started = 0;
    let mut has_failed = false;
    loop {
        let is_halted = signals.stop_signal.is_some() || signals.is_paused || has_failed;
        if started == 0 || (started < plan.slots && !is_halted && !queue.is_empty()?) {
            match start(&mut running, || run_slot(started)) {
                Err(error) if started == 0 => return Err(error),
                // An error means that a limit on processes or descriptors has been reached.
                result => has_failed |= result.is_err(),
            }
            started += 1;
        } else if running.is_empty() {
            return Ok(summary);
        } else {
            signals.wait(Duration::MAX);
        }
        while let Some(signal) = signals.receive()? {
            let signal = if signal == SIGSTOP { SIGTSTP } else { signal };
            for pid in running.keys() {
                sys::send_signal(*pid, signal);
            }
        }
        while let Ok(Some(child)) = sys::try_reap() {
            let Some(result) = running.remove(&child.pid) else { continue };
            let exit = read_exit(result, child.exit_code);
            has_failed |= matches!(exit.cause, ExitCause::RunnerFailed | ExitCause::DiskFull);
            if exit.cause == ExitCause::Stopped && signals.stop_signal.is_none() {
                sys::send_signal(getpid().as_raw(), SIGTERM);
            }
            let code = summary.code.max(exit.code);
            if exit.cause != ExitCause::Exited
                && matches!(summary.cause, ExitCause::Exited | ExitCause::ProgramNotFound)
            {
                summary = exit;
            }
            summary.code = code;
        }
        if has_failed {
            // The end of each orphan leads back here, to its own children.
            for process in list_own_descendants() {
                if process.parent == getpid().as_raw() && !running.contains_key(&process.pid) {
                    sys::send_signal(process.pid, SIGKILL);
                }
            }
        }
    }
}

/// Adds the PID of a new slot to `running`, with the file in which it leaves its exit.
fn start(
    running: &mut BTreeMap<i32, File>,
    run_slot: impl FnOnce() -> io::Result<ItemExit>,
) -> io::Result<()> {
    let mut result = File::from(memfd_create("exit", MemfdFlags::CLOEXEC)?);
    let parent = getpid();
    if let ForkResult::Parent { child } = process::fork()? {
        running.insert(child.as_raw(), result);
        return Ok(());
    }
    running.clear();
    let run = || -> io::Result<ItemExit> {
        prctl::set_child_subreaper(true)?;
        prctl::set_pdeathsig(HostProcess::ORPHANED_SIGNAL)?;
        if getppid() == parent { run_slot() } else { Err(io::Error::other("its runner has ended")) }
    };
    let exit = run().unwrap_or_else(|error| ItemExit::from_error(&error));
    let _ = result.write_all(&serde_json::to_vec(&exit).unwrap_or_default());
    process::exit(0)
}

fn read_exit(mut result: File, code: u8) -> ItemExit {
    let json = result.rewind().and_then(|()| io::read_to_string(&result)).unwrap_or_default();
    serde_json::from_str(&json).unwrap_or_else(|_| {
        let message = format!("The supervisor of an item ended with exit code {code}");
        ItemExit::from_error(&io::Error::other(message))
    })
}
