//! Runs a Job with the commands that a user would type.
//!
//! The Job's program is `piecework --version`, which needs neither a registry nor a shell.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, Seek},
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
};

use anyhow::{Context, bail, ensure};
use piecework_runtime::linux::probe;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{MemfdFlags, memfd_create},
    io::retry_on_intr,
    process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open},
};

/// `--images-from` never asks an engine for a name in this domain.
const IMAGE: &str = "piecework.dev/doctor:trial";
const RUN: [&str; 3] = ["run", "--quiet", "--timeout=60s"];
/// When a command gets SIGTERM, and how much later SIGKILL.
const TIMEOUT: Timespec = Timespec { tv_sec: 90, tv_nsec: 0 };

/// Runs `piecework run --host` with the absolute path `data_dir`.
pub fn run_on_host(data_dir: &Path) -> anyhow::Result<()> {
    let mut command = build_command(data_dir, RUN)?;
    command.args(["--host", "--"]).arg(std::env::current_exe()?).arg("--version");
    expect_version(&mut command)
}

/// Imports an empty image into the absolute path `data_dir`, and runs `piecework run --image`.
pub fn run_in_container(data_dir: &Path) -> anyhow::Result<()> {
    let layout = data_dir.join("layout");
    piecework_images::write_empty_layout(&layout)?;
    execute(build_command(data_dir, ["image", "import", "--name", IMAGE])?.arg(layout))?;
    let mut command = build_command(data_dir, RUN)?;
    let cgroups = probe::inspect_cgroups();
    if cgroups.is_some_and(|cgroups| !cgroups.missing_controllers.contains(&"memory")) {
        command.arg("--memory=256Mi");
    }
    // Every command's container has a copy of piecework, for the runner.
    let program = piecework_runner::install::build_command("--version");
    expect_version(command.args(["--image", IMAGE, "--"]).args(program))
}

fn build_command(
    data_dir: &Path,
    arguments: impl IntoIterator<Item: AsRef<OsStr>>,
) -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(arguments).arg("--data-dir").arg(data_dir).current_dir("/").stdin(Stdio::null());
    command.env("NO_COLOR", "1");
    Ok(command)
}

fn expect_version(command: &mut Command) -> anyhow::Result<()> {
    let output = execute(command)?;
    ensure!(output.contains(env!("CARGO_PKG_VERSION")), "it printed {output:?}");
    Ok(())
}

/// Returns all that the command has printed, or fails with that text on one line.
fn execute(command: &mut Command) -> anyhow::Result<String> {
    let mut log = File::from(memfd_create("doctor", MemfdFlags::CLOEXEC)?);
    command.stdout(log.try_clone()?).stderr(log.try_clone()?);
    let mut child = command.spawn().context("cannot start piecework")?;
    let Some(status) = wait(&mut child)? else {
        kill_process(Pid::from_child(&child), Signal::TERM)?;
        if wait(&mut child)?.is_none() {
            child.kill()?;
        }
        bail!("it did not exit within {} s", TIMEOUT.tv_sec);
    };
    log.rewind()?;
    let output = io::read_to_string(log)?;
    ensure!(status.success(), "{} ({status})", Vec::from_iter(output.split_whitespace()).join(" "));
    Ok(output)
}

/// Waits up to [`TIMEOUT`], without a thread, which would keep the probes from a user namespace.
fn wait(child: &mut Child) -> io::Result<Option<ExitStatus>> {
    let exit = pidfd_open(Pid::from_child(child), PidfdFlags::empty())?;
    retry_on_intr(|| poll(&mut [PollFd::new(&exit, PollFlags::IN)], Some(&TIMEOUT)))?;
    child.try_wait()
}
