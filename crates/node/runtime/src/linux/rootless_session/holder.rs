//! The holder process, which keeps the rootless namespaces alive across server restarts.
//!
//! It owns the bridge's network namespace, and `slirp4netns` runs for as long as it does. It exits
//! unless its identity gets recorded, and then drops all inherited descriptors, locks and signal
//! handlers.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    process::{Child, Command, Stdio},
    sync::OnceLock,
};

use nix::{
    sched::{CloneFlags, unshare},
    unistd::ForkResult,
};
use rustix::{
    io::{FdFlags, fcntl_setfd},
    pipe::{PipeFlags, pipe_with},
};

use crate::{
    Error,
    error::Context as _,
    host::process::ProcessIdentity,
    linux::network,
    sys::{self, process::Disposition},
};

/// Provides user-mode networking for a network namespace.
const SLIRP: &str = "slirp4netns";

static SLIRP_FAILURE: OnceLock<String> = OnceLock::new();

/// Logs why this process could not start `slirp4netns`, if so. Call it once Pods need a network.
pub fn warn_about_network() {
    if let Some(failure) = SLIRP_FAILURE.get() {
        tracing::warn!("containers cannot reach external networks: {SLIRP}: {failure}");
    }
}

/// Starts the holder and, if installed, `slirp4netns`. The caller must be single-threaded and root
/// in its user namespace.
///
/// Both exit unless `record` succeeds, since they could never be found again.
pub fn start(
    record: impl FnOnce(&ProcessIdentity) -> Result<(), Error>,
) -> Result<(ProcessIdentity, Option<Child>), Error> {
    let step = || "start the namespace holder".into();
    let (mut channel, child_channel) = UnixStream::pair().context(step)?;
    // Only the holder keeps the write end, so EOF means that it has exited.
    let (exit_pipe, exit_pipe_writer) = pipe_with(PipeFlags::CLOEXEC).context(step)?;
    let child = match sys::process::fork().context(step)? {
        ForkResult::Parent { child } => child,
        ForkResult::Child => {
            drop((channel, exit_pipe));
            run_holder(child_channel, &exit_pipe_writer)
        }
    };
    drop((child_channel, exit_pipe_writer));
    if channel.read_exact(&mut [0]).is_err() {
        return Err(Error::Failed(
            "the namespace holder failed to create a network namespace".into(),
        ));
    }
    let holder = ProcessIdentity::from_pid(child.as_raw()).context(step)?;
    let slirp = try_start_slirp(&holder, &exit_pipe);
    record(&holder)?;
    channel.write_all(b"\n").context(step)?;
    Ok((holder, slirp))
}

fn run_holder(mut channel: UnixStream, exit_pipe: &OwnedFd) -> ! {
    let _ = nix::unistd::setsid();
    let _ = std::env::set_current_dir("/");
    let _ = nix::sys::prctl::set_name(c"piecework-hold");
    for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGPIPE] {
        sys::process::set_disposition(signal, Disposition::Ignore);
    }
    let created = unshare(CloneFlags::CLONE_NEWNET).is_ok() && network::set_up_loopback().is_ok();
    let recorded =
        created && channel.write_all(b"\n").is_ok() && channel.read_exact(&mut [0]).is_ok();
    if recorded {
        sys::process::park_forever(Some(exit_pipe.as_fd()));
    }
    sys::process::exit(1)
}

/// Starts `slirp4netns`, noting a failure. Without it, Pods can still reach Services, DNS and each
/// other.
fn try_start_slirp(holder: &ProcessIdentity, exit_pipe: &OwnedFd) -> Option<Child> {
    let result = start_slirp(holder, exit_pipe);
    let note = |error: &io::Error| {
        let advice = match error.kind() {
            io::ErrorKind::NotFound => "install the slirp4netns package",
            _ => "check that /dev/net/tun is accessible to all users",
        };
        SLIRP_FAILURE.get_or_init(|| format!("{error}: {advice}"));
    };
    result.inspect_err(note).ok()
}

fn start_slirp(holder: &ProcessIdentity, exit_pipe: &OwnedFd) -> io::Result<Child> {
    let (ready, ready_end) = pipe_with(PipeFlags::CLOEXEC)?;
    for inherited in [exit_pipe, &ready_end] {
        fcntl_setfd(inherited, FdFlags::empty())?;
    }
    // Keep the host's loopback unreachable, as in rootful mode.
    let mut child = Command::new(SLIRP)
        .env("PATH", crate::host::programs::search_path())
        .args(["--configure", "--mtu=65520", "--disable-host-loopback", "--netns-type=path"])
        .arg(format!("--exit-fd={}", exit_pipe.as_raw_fd()))
        .arg(format!("--ready-fd={}", ready_end.as_raw_fd()))
        .arg(format!("/proc/{}/ns/net", holder.pid))
        .arg("tap0")
        // Pods outlive the server, so shield this process from Ctrl-C and hangups.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    drop(ready_end);
    if matches!(File::from(ready).read(&mut [0]), Ok(1)) {
        return Ok(child);
    }
    Err(io::Error::other(format!("failed to start ({})", child.wait()?)))
}
