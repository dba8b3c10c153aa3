//! Implements the subcommands, one per module.

mod agent;
mod controllers;
mod image;
mod kubeconfig;
mod kubectl;
mod run;
mod server;
mod store;
mod token;

use std::{path::PathBuf, process::ExitCode};

use anyhow::ensure;

use crate::{
    cli::{AgentOptions, Arguments, Command, JobOptions, ServerOptions, node::RuntimeChoice},
    data_dir,
    process::{self, Process},
};

/// Runs the selected subcommand and returns its exit code. Errors are printed to stderr.
///
/// Call it once, after [`process::bootstrap`] and before starting any thread.
pub fn execute(mut arguments: Arguments) -> ExitCode {
    let mut process = Process::new("piecework", arguments.verbose);
    match prepare_process(&mut process, &mut arguments.command) {
        Ok(()) => process.run(dispatch(arguments.command)),
        Err(error) => process.report_error(&error),
    }
}

fn prepare_process(process: &mut Process, command: &mut Command) -> anyhow::Result<()> {
    if let Command::Server(ServerOptions { node, .. }) | Command::Agent(AgentOptions { node, .. }) =
        command
    {
        ensure!(node.cni_conf_dir.is_none() || data_dir::is_root(), "--cni-conf-dir needs root");
    }
    if matches!(command, Command::Server(_) | Command::Agent(_) | Command::Run(_)) {
        process::reset_umask();
    }
    if let Some(directory) = container_data_dir(command) {
        process.enter_rootless(directory)?;
    }
    if matches!(command, Command::Server(_) | Command::Agent(_) | Command::Controllers(_)) {
        process.start_log_thread();
    }
    Ok(())
}

/// Returns the `--data-dir` option if the command uses the embedded runtime or its image store.
fn container_data_dir(command: &mut Command) -> Option<&mut Option<PathBuf>> {
    match command {
        Command::Server(options)
            if !options.no_agent && options.node.runtime == RuntimeChoice::Embedded =>
        {
            Some(&mut options.data_dir)
        }
        Command::Agent(options) if options.node.runtime == RuntimeChoice::Embedded => {
            Some(&mut options.data_dir)
        }
        Command::Run(options) if !options.attach => Some(&mut options.data_dir),
        // The command reports a mistyped directory, so it must not be created here.
        Command::Image(options)
            if options.data_dir.as_ref().is_none_or(|directory| directory.exists()) =>
        {
            Some(&mut options.data_dir)
        }
        _ => None,
    }
}

async fn dispatch(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Server(options) => server::execute(options).await?,
        Command::Agent(options) => agent::execute(options).await?,
        Command::Token(options) => token::execute(options).await?,
        Command::Controllers(options) => controllers::execute(options).await?,
        Command::Kubeconfig(options) => kubeconfig::execute(options)?,
        Command::Store(options) => store::execute(options.command).await?,
        Command::Image(options) => image::execute(options).await?,
        Command::Run(options) => return run::execute(options).await,
        Command::Verb(verb) => return kubectl::execute(verb).await,
    }
    Ok(ExitCode::SUCCESS)
}

fn build_controller_options(options: &JobOptions) -> piecework_controllers::Options {
    piecework_controllers::Options {
        job_backoff_cap: options.job_backoff_cap,
        ..Default::default()
    }
}
