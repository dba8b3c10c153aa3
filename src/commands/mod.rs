//! Implements the subcommands, one per module.

mod agent;
mod claims;
mod completion;
mod controllers;
mod doctor;
mod generate;
mod image;
mod kubeconfig;
mod kubectl;
mod personal;
mod server;
mod store;
mod token;
mod ui;
mod with;

use std::{path::PathBuf, process::ExitCode};

use anyhow::ensure;
use piecework_cli::{JobQuery, Verb, options::Scope};
use piecework_jobs::{command::caller::Caller, names::Access};
use piecework_manifests::error::{COMPLETE, REJECTED};

pub use self::with::{NOT_EXECUTABLE, NOT_FOUND, SERVER_FAILED};
use crate::{
    cli::{Arguments, Command, config::LogFormat, node::RuntimeChoice, store::StoreCommand},
    client::{
        local_jobs::{LocalHistory, LocalJob},
        locate::locate_server,
        selection::Selection,
    },
    data_dir::{self, ephemeral::find_enclosing_data_dir},
    personal::{limits, unit},
    process::{self, Process, browser::BrowserLauncher},
    run::{self, options::RerunOptions},
};

/// The parts of a temporary server that retry what fails, unless `-v` is given. If a fault lasts,
/// the objects show it, and the command reports that.
const INTERNAL_LOG_FILTER: &str = "piecework_client=off,piecework_controllers::worker=off,\
    piecework_apiserver::registry=off,piecework_agent::worker=off";

/// Runs the selected subcommand and returns its exit code. Errors are printed to stderr.
///
/// Call it once, after [`process::bootstrap`] and before starting any thread.
pub fn execute(mut arguments: Arguments) -> ExitCode {
    let quiet_filter = format!("piecework=warn,{INTERNAL_LOG_FILTER}");
    let log_filter = match &arguments.command {
        Command::Run(options) if options.printing.quiet => &quiet_filter,
        Command::Rerun(options) if options.printing.quiet => &quiet_filter,
        Command::Run(_) | Command::Rerun(_) => INTERNAL_LOG_FILTER,
        Command::With(_) => &quiet_filter,
        Command::Server(options) if options.personal.is_stop() => "piecework=warn",
        _ => "",
    };
    let log_format = match &arguments.command {
        Command::Server(options) => options.config.log_format,
        Command::Agent(options) => options.config.log_format,
        Command::Controllers(options) => options.config.log_format,
        _ => LogFormat::Text,
    };
    let is_service = is_service(&arguments.command);
    let mut process = Process::with_logging(arguments.verbose, log_filter, log_format, is_service);
    if !is_service {
        process.error_code = REJECTED;
    }
    process.is_server =
        matches!(arguments.command, Command::Server(_) | Command::Agent(_) | Command::With(_));
    process.is_single_threaded = only_sends_requests(&arguments.command);
    for warning in &arguments.warnings {
        tracing::warn!("{warning}");
    }
    if let Command::With(options) = arguments.command {
        return with::execute(process, *options);
    }
    let browser = opens_browser(&arguments.command).then(BrowserLauncher::spawn).flatten();
    let caller = process::caller::capture();
    match prepare_process(&mut process, &mut arguments.command) {
        Ok(()) => process.run(dispatch(arguments.command, caller, browser)),
        Err(error) => run::report(Err(error)).unwrap_or_else(|error| process.report_error(&error)),
    }
}

fn is_service(command: &Command) -> bool {
    match command {
        Command::Server(options) => !options.personal.is_control(),
        _ => matches!(command, Command::Agent(_) | Command::Controllers(_)),
    }
}

/// Returns whether the command's work is a series of small requests. Passing each of them between
/// threads would cost more than the request itself.
fn only_sends_requests(command: &Command) -> bool {
    match command {
        Command::Submit(options) => options.job.upload.is_none(),
        _ => matches!(command, Command::Verb(Verb::Wait(_))),
    }
}

fn opens_browser(command: &Command) -> bool {
    match command {
        Command::Ui(options) => !options.dashboard.print_url,
        Command::Run(options) => options.ui && !options.dashboard.print_url,
        _ => false,
    }
}

fn prepare_process(process: &mut Process, command: &mut Command) -> anyhow::Result<()> {
    if matches!(command, Command::Run(_) | Command::Rerun(_) | Command::Verb(_)) {
        process::closed_stdout::reject_writes()?;
    }
    match command {
        Command::Server(options) if options.personal.is_control() => {
            return personal::prepare_process(process, options);
        }
        // A unit has no terminal to leave, and its limits are the ones that the user wants.
        Command::Server(options) if options.personal.is_server && !unit::is_service() => {
            let _ = nix::unistd::setsid();
            limits::reset();
        }
        _ => {}
    }
    let uses_cni = match command {
        Command::Server(options) => options.node.cni_conf_dir.is_some(),
        Command::Agent(options) => options.node.cni_conf_dir.is_some(),
        _ => false,
    };
    ensure!(!uses_cni || data_dir::is_root(), "--cni-conf-dir needs root");
    if let Command::Agent(options) = command
        && options.temporary
    {
        ensure!(
            options.node.runtime == RuntimeChoice::Embedded,
            "--temporary needs the embedded runtime, whose containers can end with the agent"
        );
        // As on every rootless node. The flag also makes user namespaces optional.
        options.node.allow_host_processes |= !data_dir::is_root();
    }
    let has_team = matches!(command, Command::Server(options) if options.team.is_some());
    let uses_engine =
        matches!(command, Command::Server(options) if options.node.engine.images_from.is_some());
    ensure!(
        !(has_team && uses_engine),
        "--images-from cannot be used with --team, because every member could then read your \
         images; share one with `piecework image import`"
    );
    ensure!(!has_team || data_dir::is_root(), "--team needs root, to run Jobs as their accounts");
    match command {
        Command::Run(options) => {
            options.attach |= options.server.has_kubeconfig();
            options.temporary.directory =
                options.server.data_dir.clone().or_else(find_enclosing_data_dir);
            // A check or a dry run does not open it, but must not pass what a run would refuse.
            options.server.data_dir.as_deref().map(data_dir::check_contents).transpose()?;
        }
        // These commands have already read their own configuration file. Setting the directory
        // keeps `data_dir::default_path` from reading another one.
        Command::Server(options) if options.data_dir.is_none() => {
            options.data_dir = Some(data_dir::standard_path()?);
        }
        Command::Agent(options) if options.data_dir.is_none() => {
            options.data_dir = Some(data_dir::standard_path()?);
        }
        Command::Claims(options) if options.data_dir.is_none() => {
            options.data_dir = find_enclosing_data_dir();
        }
        Command::Image(options) => image::choose_target(options)?,
        Command::Rerun(options) => locate_rerun(options)?,
        _ => {}
    }
    if matches!(
        command,
        Command::Server(_) | Command::Agent(_) | Command::Run(_) | Command::Rerun(_)
    ) {
        process::reset_umask();
    }
    if needs_namespaces(command)
        && let Some(directory) = container_data_dir(command)
    {
        process.enter_rootless(directory)?;
    }
    if is_service(command) {
        process.start_log_thread();
    }
    Ok(())
}

/// Decides where a Job is rerun: that of a `run` on a temporary server, and any other on its own.
/// Leaves no thread behind, so the process can still enter a user namespace.
fn locate_rerun(options: &mut RerunOptions) -> anyhow::Result<()> {
    let scope = Scope { namespace: options.target.namespace.clone() };
    let query = JobQuery::new(Access::Read, &scope, [options.selection.job.clone()]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (selection, mut jobs) =
        runtime.block_on(locate_server(&options.server, &query)).map_err(run::reject)?;
    let resolved = jobs.pop().and_then(|job| job.result.ok());
    // The rerun is created beside its Job.
    if let Some(job) = resolved.as_ref().filter(|job| job.namespace != "default") {
        options.target.namespace = Some(job.namespace.clone());
    }
    options.selection.resolved.clone_from(&resolved);
    let Some(history) = selection.data_dir().and_then(LocalHistory::open) else {
        // This fails for a directory that has neither a server nor a history.
        return runtime.block_on(selection.connect_to_history()).map(drop);
    };
    let job = resolved.as_ref().and_then(|job| history.read_newest(job).ok());
    // Like other options, this one stays as it was. An older import would run without it.
    let earlier_engine = resolved.as_ref().and_then(|job| history.find_engine(job));
    let engine = &mut options.temporary.engine.images_from;
    *engine = engine.or(earlier_engine);
    // A command names the exact version of its image, but a manifest does not.
    if let (Some(engine), Some(LocalJob { run_id: Some(_), is_command: false, .. })) =
        (earlier_engine, &job)
    {
        ensure!(
            !options.detach,
            "this Job ran with --images-from {engine}, which a server may lack; remove --detach"
        );
    }
    let is_temporary = match (job, &selection) {
        (Some(LocalJob { run_id: Some(_), .. }), _) => {
            // The Job joins the server's queue, like a submitted one.
            options.selection.changes.is_queued = options.detach;
            !options.detach && !options.server.has_kubeconfig()
        }
        (_, Selection::Server(_)) => false,
        // The history is enough to print a Job, or to say that there is none.
        (job, Selection::Directory { .. }) => job.is_none() || options.target.dry_run,
    };
    match is_temporary {
        true => options.temporary.directory = Some(history.data_dir),
        false => options.server_directory = Some(history.data_dir),
    }
    Ok(())
}

/// Returns `false` if the command will run only host processes.
fn needs_namespaces(command: &Command) -> bool {
    let is_optional = match command {
        Command::Store(options) if !store::has_claims(&options.command) => return false,
        Command::Run(options) if options.job.host => return false,
        Command::Rerun(options) => return !reruns_on_host(options),
        Command::Run(options) => options.temporary.allow_host_processes,
        Command::Server(options) => options.node.allow_host_processes,
        Command::Agent(options) => options.node.allow_host_processes,
        Command::Claims(_) | Command::Store(_) => true,
        _ => false,
    };
    !is_optional
        || data_dir::is_root()
        || piecework_runtime::linux::rootless_session::is_available()
}

fn reruns_on_host(options: &RerunOptions) -> bool {
    let history = options.temporary.directory.as_deref().and_then(LocalHistory::open);
    let ran_on_host =
        history.zip(options.selection.resolved.as_ref()).is_some_and(|(history, job)| {
            history.read_newest(job).is_ok_and(|newest| history.uses_host(&newest))
        });
    let changes = &options.selection.changes;
    changes.host || (changes.image.is_none() && ran_on_host)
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
        Command::Run(options) if !options.attach && !options.check && !options.target.dry_run => {
            Some(&mut options.temporary.directory)
        }
        Command::Rerun(options) if !options.target.dry_run => {
            Some(&mut options.temporary.directory).filter(|directory| directory.is_some())
        }
        // The command reports a mistyped directory, so it must not be created here.
        Command::Image(options)
            if !options.is_remote && image::find_missing_directory(options).is_none() =>
        {
            Some(&mut options.data_dir)
        }
        Command::Claims(options) if options.data_dir.as_ref().is_none_or(|path| path.exists()) => {
            Some(&mut options.data_dir)
        }
        Command::Store(options) => match &mut options.command {
            StoreCommand::Backup(options) => Some(&mut options.data_dir),
            StoreCommand::Restore(options) => Some(&mut options.data_dir),
            _ => None,
        },
        _ => None,
    }
}

async fn dispatch(
    command: Command,
    caller: Caller,
    browser: Option<BrowserLauncher>,
) -> anyhow::Result<ExitCode> {
    match command {
        Command::Server(options) if options.personal.is_control() => {
            personal::execute(*options).await?;
        }
        Command::Server(options) => server::execute(*options).await?,
        Command::Agent(options) => agent::execute(*options).await?,
        Command::Token(options) => token::execute(options).await?,
        Command::Controllers(options) => controllers::execute(options).await?,
        Command::Kubeconfig(options) => kubeconfig::execute(options).await?,
        Command::Completion(options) => completion::execute(&options)?,
        Command::Generate(options) => generate::execute(&options)?,
        Command::Store(options) => store::execute(options.command).await?,
        Command::Image(options) => image::execute(options).await?,
        Command::Claims(options) => claims::execute(options).await?,
        Command::Ui(options) => {
            return run::report(ui::execute(options, caller, browser).await.map(|()| COMPLETE));
        }
        Command::Run(options) => return run::report(run::run(*options, caller, browser).await),
        Command::Submit(options) => return run::report(run::submit(*options, caller).await),
        Command::Rerun(options) => return run::report(run::rerun(*options, caller).await),
        Command::With(_) => unreachable!("`with` starts its own async runtime"),
        Command::Doctor(options) => return doctor::execute(options).await,
        Command::Verb(verb) => return Ok(kubectl::execute(verb).await),
    }
    Ok(ExitCode::SUCCESS)
}
