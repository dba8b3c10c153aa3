//! The process that keeps the namespaces when the server is gone, and the way out of the Pods' network.
//!
//! In: a process that has just made its user namespace. Out: a small process with a network namespace that waits for ever, and
//! `slirp4netns`, which lives as long as it does. Never: stays unless it was recorded; from then on holds a descriptor, a lock or a signal
//! of the process that it was forked from.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    process::{Child, Command, Stdio},
};

use nix::{
    fcntl::{FcntlArg, FdFlag, OFlag, fcntl},
    sched::{CloneFlags, unshare},
    unistd::{ForkResult, pipe2},
};

use crate::{
    Error,
    error::Context as _,
    linux::{network, process::ProcessIdentity},
    sys::{self, process::Disposition},
};

/// The program that connects a network namespace with the world through ordinary sockets.
const WAY_OUT: &str = "slirp4netns";

/// Starts both; the second one is missing where it is not installed. The caller has one thread and is root in its user namespace.
/// Both end again if `record` fails, or the caller ends before: nobody would find them.
pub fn start(record: impl FnOnce(&ProcessIdentity) -> Result<(), Error>) -> Result<(ProcessIdentity, Option<Child>), Error> {
    let step = || "start the process that holds the namespaces".into();
    let (mut line, line_end) = UnixStream::pair().context(step)?;
    // Its writing end is the holder's alone; what reads it sees the holder's end.
    let (life, life_end) = pipe2(OFlag::O_CLOEXEC).context(step)?;
    let child = match sys::process::fork().context(step)? {
        ForkResult::Parent { child } => child,
        ForkResult::Child => {
            drop((line, life));
            hold(line_end, &life_end)
        }
    };
    drop((line_end, life_end));
    if line.read_exact(&mut [0]).is_err() {
        return Err(Error::Failed("the process that holds the namespaces could not make a network namespace".into()));
    }
    let holder = ProcessIdentity::of(child.as_raw()).context(step)?;
    let way_out = lead_out(&holder, &life);
    record(&holder)?;
    line.write_all(b"\n").context(step)?;
    Ok((holder, way_out))
}

fn hold(mut line: UnixStream, life: &OwnedFd) -> ! {
    let _ = nix::unistd::setsid();
    let _ = nix::unistd::chdir("/");
    let _ = nix::sys::prctl::set_name(c"piecework-hold");
    for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGPIPE] {
        sys::process::set_disposition(signal, Disposition::Ignore);
    }
    let made = unshare(CloneFlags::CLONE_NEWNET).is_ok() && network::set_up_loopback().is_ok();
    let recorded = made && line.write_all(b"\n").is_ok() && line.read_exact(&mut [0]).is_ok();
    if recorded {
        sys::process::park_forever(Some(life.as_fd()));
    }
    sys::process::exit(1)
}

/// Connects the Pods' network with the world. Without it Pods reach Services, names and each other.
fn lead_out(holder: &ProcessIdentity, life: &OwnedFd) -> Option<Child> {
    let started = start_way_out(holder, life);
    let tell = |error: &io::Error| {
        let advice = match error.kind() {
            io::ErrorKind::NotFound => "install the package of that name",
            _ => "it needs /dev/net/tun to be open to everybody",
        };
        tracing::warn!("Pods reach Services and each other, but nothing beyond: {WAY_OUT}: {error}: {advice}");
    };
    started.inspect_err(tell).ok()
}

fn start_way_out(holder: &ProcessIdentity, life: &OwnedFd) -> io::Result<Child> {
    let (ready, ready_end) = pipe2(OFlag::O_CLOEXEC)?;
    for inherited in [life, &ready_end] {
        fcntl(inherited.as_raw_fd(), FcntlArg::F_SETFD(FdFlag::empty()))?;
    }
    // The machine's loopback stays out of the Pods' reach, as it is with root.
    let mut child = Command::new(WAY_OUT)
        .args(["--configure", "--mtu=65520", "--disable-host-loopback", "--netns-type=path"])
        .arg(format!("--exit-fd={}", life.as_raw_fd()))
        .arg(format!("--ready-fd={}", ready_end.as_raw_fd()))
        .arg(format!("/proc/{}/ns/net", holder.pid))
        .arg("tap0")
        // Ctrl-C and a closed terminal are for the server: Pods outlive it.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    drop(ready_end);
    if matches!(File::from(ready).read(&mut [0]), Ok(1)) {
        return Ok(child);
    }
    Err(io::Error::other(format!("it ended with {}", child.wait()?)))
}
