//! Runs one hook program with a timeout, without threads.

use std::{
    io::{self, PipeReader, Read, Write},
    os::{fd::AsFd, unix::process::CommandExt},
    path::Path,
    process::{Command, ExitStatus, Stdio},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
};
use tokio::time::Instant;

use crate::{Error, Hook, host::process, shim::DEFAULT_PATH, sys};

/// The timeout of a hook that specifies none.
const DEFAULT_TIMEOUT_SECONDS: u64 = 60;
/// How much of the end of stderr is reported.
const MAX_STDERR_BYTES: usize = 2048;
/// Bytes read at once. This empties a pipe of the default size, even with 64 KiB pages.
const READ_BYTES: usize = 1 << 20;

/// Returns how long `hook` may run.
pub fn resolve_timeout(hook: &Hook) -> Duration {
    let seconds = hook.timeout_seconds.filter(|seconds| *seconds > 0);
    // The cap keeps deadlines from overflowing.
    Duration::from_secs(seconds.unwrap_or(DEFAULT_TIMEOUT_SECONDS).min(u32::MAX.into()))
}

/// Runs `hook` in `directory` with `state` on its stdin. Blocking.
///
/// # Errors
///
/// Fails if the hook cannot be started, times out or exits unsuccessfully.
pub fn run(hook: &Hook, state: &str, directory: Option<&Path>) -> Result<(), Error> {
    let mut stderr = Vec::new();
    let outcome = match execute(hook, state, directory, &mut stderr) {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => format!("failed ({status})"),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            format!("timed out after {} s", resolve_timeout(hook).as_secs())
        }
        Err(error) => format!("could not be run: {error}"),
    };
    let summary = format!("{} hook {} {outcome}", hook.stage.name(), hook.path.display());
    Err(Error::Failed(match String::from_utf8_lossy(&stderr).trim() {
        "" => summary,
        stderr => format!("{summary}: {stderr}"),
    }))
}

fn execute(
    hook: &Hook,
    state: &str,
    directory: Option<&Path>,
    stderr: &mut Vec<u8>,
) -> io::Result<ExitStatus> {
    // The state fits in the pipe, so the hook need not read it.
    let (stdin, mut state_writer) = io::pipe()?;
    state_writer.write_all(state.as_bytes())?;
    drop(state_writer);
    let (stderr_reader, stderr_writer) = io::pipe()?;
    let mut command = Command::new(&hook.path);
    if let Some((name, args)) = hook.args.split_first() {
        command.arg0(name).args(args);
    }
    if let Some(directory) = directory {
        command.current_dir(directory);
    }
    command.env_clear().env("PATH", DEFAULT_PATH).envs(hook.env.iter().cloned());
    // `command` keeps the write end open, so the reader never reaches EOF.
    command.stdin(stdin).stdout(Stdio::null()).stderr(stderr_writer).process_group(0);
    sys::process::reset_signals_and_die_with_parent(&mut command);
    let mut child = command.spawn()?;
    let pid = child.id() as i32;
    let exited = wait_for_exit(pid, &stderr_reader, resolve_timeout(hook), stderr);
    if exited.is_err() {
        let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        // It may have left its process group.
        let _ = child.kill();
    }
    exited.and(child.wait())
}

/// Keeps the end of `stderr` in `tail` until the process exits. Its children may live on.
fn wait_for_exit(
    pid: i32,
    mut stderr: &PipeReader,
    timeout: Duration,
    tail: &mut Vec<u8>,
) -> io::Result<()> {
    let pidfd = process::pidfd_open(pid)?;
    let deadline = Instant::now() + timeout;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let mut fds =
            [pidfd.as_fd(), stderr.as_fd()].map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        match poll(&mut fds, remaining.try_into().ok().as_ref()) {
            Err(Errno::INTR) => continue,
            result => result?,
        };
        let [exited, readable] = fds.map(|fd| !fd.revents().is_empty());
        if readable {
            let count = stderr.read(&mut buffer)?;
            tail.extend_from_slice(&buffer[..count]);
            tail.drain(..tail.len().saturating_sub(MAX_STDERR_BYTES));
        }
        if exited {
            return Ok(());
        }
        if remaining.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HookStage;

    fn shell_hook(script: &str) -> Hook {
        Hook {
            stage: HookStage::Prestart,
            path: "/bin/sh".into(),
            args: vec!["sh".into(), "-c".into(), script.into()],
            env: vec![("GREETING".into(), "hello".into())],
            timeout_seconds: None,
        }
    }

    fn expect_failure(hook: &Hook) -> String {
        run(hook, "state", None).unwrap_err().to_string()
    }

    #[test]
    fn passes_state_arguments_and_only_the_hooks_environment() {
        let hook = shell_hook("echo $0 $(cat) $GREETING $CARGO_PKG_NAME >&2; exit 3");
        assert_eq!(
            expect_failure(&hook),
            "prestart hook /bin/sh failed (exit status: 3): sh state hello"
        );
    }

    #[test]
    fn keeps_the_end_of_long_output() {
        let message = expect_failure(&shell_hook("seq 100000 >&2; exit 1"));
        assert!(message.ends_with("\n100000") && message.len() < MAX_STDERR_BYTES + 100);
    }

    #[test]
    fn kills_a_hook_after_its_timeout() {
        let hook = Hook { timeout_seconds: Some(1), ..shell_hook("tail -f /dev/null") };
        assert_eq!(expect_failure(&hook), "prestart hook /bin/sh timed out after 1 s");
    }

    #[test]
    fn names_a_missing_program() {
        let message = expect_failure(&Hook { path: "/missing".into(), ..shell_hook("") });
        assert!(message.contains("/missing could not be run: No such file"), "{message}");
    }
}
