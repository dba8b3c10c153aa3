//! Fails a test binary that leaves processes behind, such as a container or a detached server.
//!
//! The binary runs itself again as the child of a subreaper, which adopts every orphan. The process
//! of the tests cannot be that subreaper, because it could not reap the orphans without also taking
//! the exit statuses of its own children.

use std::{
    env, fs,
    os::unix::process::{CommandExt, parent_id},
    process::{self, Command},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use libtest_mimic::Arguments;
use nix::{
    sys::{
        prctl::set_child_subreaper,
        signal::{SigSet, Signal, kill},
        wait::{WaitStatus, wait},
    },
    unistd::Pid,
};

/// Holds the PID of the subreaper.
const SUPERVISOR_VARIABLE: &str = "HARNESS_SUPERVISOR";
/// Overrides [`DEFAULT_GRACE_PERIOD`], in seconds.
const GRACE_PERIOD_VARIABLE: &str = "HARNESS_GRACE_SECONDS";
/// How long processes that are already exiting may take after the last test.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The same after a signal. cargo-nextest kills this process ten seconds after its own signal.
const INTERRUPTED_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// A process that waits for a dead filesystem cannot be killed.
const MAX_KILL_ROUNDS: usize = 50;
/// The pause between two rounds of killing, in which the children of the killed are adopted.
const KILL_INTERVAL: Duration = Duration::from_millis(100);
/// The exit code of a failed test binary.
const FAILURE: i32 = 101;

/// Returns in a new process, which runs the tests. The calling process exits when that one and all
/// its descendants have. It kills those that remain after the grace period, and then fails.
///
/// Only a `main` that runs its tests without this crate has to call this.
pub fn fail_on_leaks() {
    let is_supervised = env::var(SUPERVISOR_VARIABLE) == Ok(parent_id().to_string());
    if is_supervised || Arguments::from_args().list {
        return;
    }
    set_child_subreaper(true).expect("failed to become a subreaper");
    let tests = spawn_tests();
    // Ctrl-C and a timeout signal the whole process group. This process stays to clean up.
    let _ = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM]).thread_block();
    let (exit_code, grace_period) = loop {
        match wait().expect("failed to wait for the tests") {
            WaitStatus::Exited(pid, code) if pid == tests => break (code, read_grace_period()),
            WaitStatus::Signaled(pid, signal, _) if pid == tests => {
                break (128 + signal as i32, INTERRUPTED_GRACE_PERIOD);
            }
            _ => {}
        }
    };

    // The channel closes when the last descendant has been reaped.
    let (sender, reaped) = mpsc::channel::<()>();
    thread::spawn(move || {
        while wait().is_ok() {}
        drop(sender);
    });
    let has_descendants = |timeout| reaped.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout);
    if !has_descendants(grace_period) {
        process::exit(exit_code);
    }
    eprintln!("error: the tests left these processes running; stop them before a test ends:");
    let mut killed = Vec::new();
    for _ in 0..MAX_KILL_ROUNDS {
        let adopted = Vec::from_iter(list_children().filter(|pid| !killed.contains(pid)));
        for pid in adopted {
            let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            eprintln!("  {pid} {}", String::from_utf8_lossy(&arguments).replace('\0', " "));
            let _ = kill(pid, Signal::SIGKILL);
            killed.push(pid);
        }
        if !has_descendants(KILL_INTERVAL) {
            break;
        }
    }
    process::exit(FAILURE);
}

fn spawn_tests() -> Pid {
    let mut arguments = env::args_os();
    let mut command = Command::new(env::current_exe().expect("failed to find the test binary"));
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    command.env(SUPERVISOR_VARIABLE, process::id().to_string());
    Pid::from_raw(command.spawn().expect("failed to start the tests").id().cast_signed())
}

fn read_grace_period() -> Duration {
    let seconds = env::var(GRACE_PERIOD_VARIABLE).ok().and_then(|text| text.parse().ok());
    seconds.map_or(DEFAULT_GRACE_PERIOD, Duration::from_secs)
}

fn list_children() -> impl Iterator<Item = Pid> {
    let parent_line = format!("\nPPid:\t{}\n", process::id());
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(move |entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
        let status = fs::read(entry.path().join("status")).ok()?;
        String::from_utf8_lossy(&status).contains(&parent_line).then_some(pid)
    })
}
