//! `piecework server --start`, `--stop`, `--shutdown` and `--install`: control a server that runs
//! in another process, usually the personal one.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use piecework_runtime::linux::rootless_session;

use crate::{
    cli::ServerOptions,
    client::print_note,
    data_dir::{self, local::prepare_node_directory},
    node::{orphans, ownership},
    personal::{
        self, format_command,
        launch::{self, Purpose},
        survival, unit,
    },
    process::Process,
};

/// Checks the flags. For `--stop` and `--shutdown`, also sets the directory and enters the
/// namespaces of its Pods. Call it before starting any thread.
///
/// # Errors
///
/// Fails if a flag would be ignored, or if the directory or its namespaces are inaccessible.
pub fn prepare_process(process: &mut Process, options: &mut ServerOptions) -> anyhow::Result<()> {
    if let Some(flag) = options.personal.find_ignored_flag(std::env::args_os()) {
        bail!(
            "{flag} cannot be used with --start, --stop, --shutdown or --install; set it in \
             server.toml"
        );
    }
    if !options.personal.is_stop() {
        return Ok(());
    }
    let (chosen, is_default) = choose_directory(options)?;
    let directory = if is_default { personal::locate(chosen) } else { chosen };
    data_dir::check_contents(&directory)?;
    let has_node = prepare_node_directory(&directory)?.join("runtime").exists();
    options.data_dir = Some(directory);
    if has_node && !data_dir::is_root() && rootless_session::is_available() {
        process.enter_rootless(&mut options.data_dir)?;
    }
    Ok(())
}

/// Returns the data directory, and whether it is the default one.
fn choose_directory(options: &ServerOptions) -> anyhow::Result<(PathBuf, bool)> {
    let chosen = options.data_dir.clone().map_or_else(data_dir::standard_path, Ok)?;
    let is_default = data_dir::default_path().is_ok_and(|default| default == chosen);
    Ok((chosen, is_default))
}

/// Runs the action that `options.personal` selects.
///
/// # Errors
///
/// Fails if the directory has another server, or if the server, its runtime or systemd fails.
pub async fn execute(options: ServerOptions) -> anyhow::Result<()> {
    let (chosen, is_default) = choose_directory(&options)?;
    if options.personal.is_stop() {
        if is_default && std::env::var_os("KUBECONFIG").is_some_and(|path| !path.is_empty()) {
            print_note("This ignores $KUBECONFIG. To stop another server, add its --data-dir.");
        }
        return stop(&chosen, &options).await;
    }
    let mut directory = data_dir::prepare(Some(chosen))?;
    if is_default {
        directory = launch::prepare_default_directory()?;
    }
    if options.personal.install {
        launch::check_location(&directory)?;
        unit::install(&directory)?;
        print_note(&format!("Enabled the systemd user unit {}.", unit::format_name(&directory)));
        launch::stop(&directory).await?;
    }
    if !launch::start(&directory, Purpose::Submit { uses_gpus: true }).await? {
        print_note(&format!("The personal server of {} is running.", directory.display()));
    }
    survival::describe(&directory).iter().for_each(|note| print_note(note));
    if options.personal.start {
        print_note(
            "kubectl does not keep it running: without work, it exits in about ten seconds. For a \
             cluster that stays, run `piecework with -- bash` or `piecework server --data-dir \
             ~/dev-cluster`.",
        );
    }
    Ok(())
}

/// Stops the server, and then names the Pods that still run or, for `--shutdown`, ends them.
async fn stop(directory: &Path, options: &ServerOptions) -> anyhow::Result<()> {
    if options.personal.shutdown {
        let path = directory.display();
        ensure!(directory.exists(), "data directory {path} does not exist");
        launch::stop_manual(directory).await?;
    }
    let has_work = launch::stop(directory).await?;
    if has_work {
        print_note(&format!(
            "The personal server is stopped, and has kept its work. Nothing starts, not even on a \
             schedule, until {} or the next submission.",
            format_command("--start", directory)
        ));
    } else if personal::exists(directory)? || personal::is_unused(directory) {
        print_note("The personal server is stopped, and no work is left.");
    } else {
        print_note(&format!("The server of {} is stopped.", directory.display()));
    }
    if !prepare_node_directory(directory)?.join("runtime").exists() {
        return Ok(());
    }
    // A submission then waits, instead of starting a server that finds the directory in use.
    let _lock = launch::lock_control(directory).await?;
    let runtime = &options.node.runtime;
    if options.personal.shutdown {
        orphans::end(directory, runtime, options.node.shutdown_grace_period).await?;
        print_note("None of its Pods runs on this host. Its next start resumes unfinished work.");
    } else if ownership::has_pods(directory) {
        let pods = orphans::list(directory, runtime).await?;
        orphans::describe(&pods, directory, runtime).iter().for_each(|note| print_note(note));
    }
    Ok(())
}
