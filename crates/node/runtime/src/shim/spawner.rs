//! The spawner: a small, single-threaded, stateless process that forks a shim for each request.
//!
//! Executing the binary for every container would cost more than creating all of its namespaces,
//! while forking a small process is cheap. Each request carries the fd on which the shim reports.
//! Shims outlive the spawner.

// For `close_all_but`.
#![allow(unsafe_code)]

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, AsRawFd, IntoRawFd, OwnedFd},
        unix::{ffi::OsStrExt, net::UnixStream, process::CommandExt},
    },
    panic::AssertUnwindSafe,
    path::Path,
};

use nix::unistd::ForkResult;

use super::{
    control, exec, pause, pod_namespaces, process::signals,
    rootfs::empty_namespace::EmptyNamespace, run, seccomp,
};
use crate::{
    host::{
        cgroup::{CgroupLayout, device_filter},
        process::ProcessIdentity,
        rootless,
    },
    host_command,
    shim::protocol::{
        CONTAINER, EXEC, HOST, HOST_COMMAND, HOST_WITH_DESCRIPTORS, MAX_REQUEST_BYTES, PAUSE,
        USER_NAMESPACE,
    },
    sys::{
        self,
        mount::{self, MountRef},
    },
};

/// Makes shims the OOM killer's last choice. Containers set their own score.
const SHIM_OOM_SCORE: &str = "-998";
/// The value of an unset `loginuid`.
const UNSET_LOGIN_UID: &str = "4294967295";
/// Marks that the process has re-executed itself from a read-only mount.
const SEALED: &str = "--sealed";

/// Serves requests from the socket on stdin until the agent exits. Returns the exit code.
pub fn serve(option: Option<&OsStr>) -> u8 {
    let option = option.and_then(OsStr::to_str).unwrap_or_default();
    let is_host = [HOST, HOST_WITH_DESCRIPTORS].contains(&option);
    match prepare(option, is_host).and_then(|socket| accept_requests(socket, is_host)) {
        Ok(()) => 0,
        Err(error) => {
            super::log_line(format_args!("spawner: {error}"));
            1
        }
    }
}

fn prepare(option: &str, is_host: bool) -> io::Result<OwnedFd> {
    if !is_host && option != SEALED {
        return Err(seal());
    }
    let socket = io::stdin().as_fd().try_clone_to_owned()?;
    if option != HOST_WITH_DESCRIPTORS {
        // SAFETY: this runs first in `main`, so the other descriptors have no owner.
        unsafe { sys::process::close_all_but(socket.as_fd()) }?;
    }
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    // Fails only if this process is already a group leader.
    let _ = nix::unistd::setsid();
    std::env::set_current_dir("/")?;
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    // Best effort: this needs `CAP_SYS_RESOURCE`, and shims are too small to be likely victims
    // anyway.
    let _ = fs::write("/proc/self/oom_score_adj", SHIM_OOM_SCORE);
    signals::init_dispositions();
    if is_host {
        return Ok(socket);
    }
    // Clear an inherited login UID, which would make `pam_loginuid` fail for sshd and cron in
    // containers. This needs `CAP_AUDIT_CONTROL` and kernel audit support.
    let _ = fs::write("/proc/self/loginuid", UNSET_LOGIN_UID);

    // Fill the caches that shims inherit.
    seccomp::precompile();
    if let CgroupLayout::V2 { .. } = run::detect_layout().map_err(io::Error::other)? {
        device_filter::load();
    }
    ProcessIdentity::from_pid(std::process::id() as i32)?;
    // A rootless container can mount `/proc` and `/sys` only while the host's are visible.
    if !rootless::is_active()
        && let Err(error) = EmptyNamespace::prepare()
    {
        super::log_line(format_args!(
            "spawner: failed to create the empty mount namespace; \
             container starts will slow down as more Pods run: {error}"
        ));
    }
    Ok(socket)
}

/// Re-executes the binary from a read-only mount, so that containers cannot overwrite it through
/// the `/proc/self/exe` of a starting process. Returns only on failure.
fn seal() -> io::Error {
    let mount_read_only = || {
        let copy = mount::open_tree(None, Path::new("/proc/self/exe"), false)?;
        mount::set_attributes(MountRef::Tree(copy.as_fd()), libc::MOUNT_ATTR_RDONLY, 0, false)?;
        io::Result::Ok(copy)
    };
    let copy = match mount_read_only() {
        Ok(copy) => copy,
        Err(error) => {
            return io::Error::other(format!(
                "create a read-only mount of the executable: {error}"
            ));
        }
    };
    let arguments: Vec<_> = std::env::args_os().collect();
    let mut command = std::process::Command::new(format!("/proc/self/fd/{}", copy.as_raw_fd()));
    if let Some(name) = arguments.first() {
        command.arg0(name);
    }
    command.args(arguments.iter().skip(1)).arg(SEALED).exec()
}

fn accept_requests(socket: OwnedFd, is_host: bool) -> io::Result<()> {
    let mut buffer = vec![0; MAX_REQUEST_BYTES];
    loop {
        let (count, descriptors) = match control::receive(&socket, &mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            result => result?,
        };
        if count == 0 {
            return Ok(());
        }
        let mut descriptors = descriptors.into_iter();
        let Some(report) = descriptors.next() else { continue };
        match sys::process::fork() {
            Ok(ForkResult::Parent { .. }) => {}
            Ok(ForkResult::Child) => {
                drop(socket);
                let mut request = buffer[..count].to_vec();
                if is_host && request == [HOST_COMMAND] {
                    run_host_command(report, descriptors)
                }
                if is_host && let Some(directory) = descriptors.next() {
                    request
                        .splice(1.., format!("/proc/self/fd/{}", directory.into_raw_fd()).bytes());
                }
                run_shim(&request, report, descriptors.next())
            }
            // The agent notices because the report fd is closed.
            Err(error) => super::log_line(format_args!("spawner: fork: {error}")),
        }
    }
}

fn run_host_command(socket: OwnedFd, streams: impl Iterator<Item = OwnedFd>) -> ! {
    let _ = nix::unistd::setsid();
    signals::restore_defaults();
    let streams = Vec::from_iter(streams.map(File::from)).try_into();
    let served = streams.map(|streams| host_command::serve(&socket.into(), streams));
    sys::process::exit(if matches!(served, Ok(Ok(()))) { 0 } else { 1 })
}

fn run_shim(request: &[u8], report: OwnedFd, stdin: Option<OwnedFd>) -> ! {
    let _ = nix::unistd::setsid();
    signals::restore_sigchld();
    let code = std::panic::catch_unwind(AssertUnwindSafe(|| {
        handle_request(request, File::from(report), stdin)
    }))
    .unwrap_or(101);
    sys::process::exit(code.into())
}

fn handle_request(request: &[u8], report: File, stdin: Option<OwnedFd>) -> u8 {
    let path = |bytes: &[u8]| Path::new(OsStr::from_bytes(bytes)).to_owned();
    match request.split_first() {
        Some((&CONTAINER, directory)) => run::run_containers(path(directory), &report, stdin),
        Some((&EXEC, directory)) => {
            exec::run(&path(directory), UnixStream::from(OwnedFd::from(report)))
        }
        Some((&USER_NAMESPACE, _)) => pod_namespaces::serve(&report),
        Some((&PAUSE, rest)) => match rest.iter().position(|byte| *byte == 0) {
            Some(end) => pause::start(
                &path(&rest[..end]),
                &String::from_utf8_lossy(&rest[end + 1..]),
                report,
            ),
            None => 2,
        },
        _ => 2,
    }
}
