//! Runs a Job with the commands that a user would type.
//!
//! The Job's program is `piecework --version`, which needs neither a registry nor a shell.

use std::{
    ffi::OsStr,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, ensure};
use piecework_runtime::linux::probe;

const IMAGE: &str = "doctor";
const RUN: [&str; 3] = ["run", "--quiet", "--timeout=60s"];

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

/// Returns the standard output, or fails with the error output on one line.
fn execute(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().context("cannot start piecework")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let message = Vec::from_iter(stderr.split_whitespace()).join(" ");
    ensure!(output.status.success(), "{message} ({})", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
