//! `piecework run`, `submit` and `rerun`: create a Job on a running server, or on a temporary
//! control plane that is then removed with its containers.

mod check_host;
mod dashboard;
pub mod options;
mod outcome;

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use anyhow::Context;
use futures::{StreamExt, future::OptionFuture, stream::LocalBoxStream};
use nix::sys::signal::Signal;
use piecework_apiserver::HistoryMode;
use piecework_batch_api::{extensions::Notice, items::raw_bytes};
use piecework_cli::{
    ServerFlags,
    job_options::CommandOptions,
    report::Report,
    submission::{self, ManifestSources, OutputOptions, RunRequest, ScratchHistory, Workload},
    terminal::Terminal,
};
use piecework_client::untyped::{ApiClient, format_error};
use piecework_explain::text::quote;
use piecework_fs::is_network_directory;
use piecework_images::host::is_host_image;
use piecework_jobs::{
    command::{caller::Caller, gpus::GpuRequest},
    object::{
        access::pod_spec,
        fields::{is_plain_command, reads_stdin, uses_host},
    },
    state::notice_need::{Need, find_need},
    submit::{capacity, gpus::GpuSource, plan::JobOrigin, request::SubmitRequest},
};
use piecework_manifests::{
    adapt::Adaptations,
    check::{Blockers, Check, host::CheckHost},
    error::{COMPLETE, FAILED, INTERRUPTED, RunError},
};
use piecework_runtime::linux::{ExpectedWork, Lifetime};
use piecework_telemetry::format_error_chain;

use self::{
    check_host::{LocalHost, requests_devices},
    dashboard::RunDashboard,
    options::{RerunOptions, RunOptions, SubmitOptions, TargetOptions, TemporaryServerOptions},
};
use crate::{
    client::{
        kubeconfig::load_config,
        local_jobs::LocalHistory,
        locate::locate_server,
        offline, print_note, print_warning,
        selection::{self, Connection, Selection},
    },
    control_plane::{
        ControlPlane,
        config::ControlPlaneConfig,
        content::{ContentConfig, ContentLocation},
        history::HistoryConfig,
        store::StoreConfig,
    },
    data_dir::{
        self,
        claims::{self, ClaimOwners},
        ephemeral::{self, EphemeralDir},
        live_run::{self, RunInfo},
        reserve, sweep_lock,
    },
    personal::{
        launch::{self, Purpose},
        locate_warning_file, survival,
    },
    process::{browser::BrowserLauncher, caller::inspect_stdin, signals},
};

type Interrupts = LocalBoxStream<'static, Signal>;

/// Converts the result of one of these commands to an exit code, printing a [`RunError`].
///
/// # Errors
///
/// Returns any other error.
pub fn report(result: anyhow::Result<u8>) -> anyhow::Result<ExitCode> {
    result.map(ExitCode::from).or_else(|error| {
        let error = error.downcast::<RunError>()?;
        print_note(&error.message);
        Ok(error.exit_code.into())
    })
}

/// Runs a Job to its end and returns the exit code for its result.
///
/// # Errors
///
/// Fails if the input is invalid, or if no server can be started or found.
pub async fn run(
    options: RunOptions,
    caller: Caller,
    browser: Option<BrowserLauncher>,
) -> anyhow::Result<u8> {
    if options.target.output.is_some() && !options.target.dry_run && !options.check {
        let message =
            "-o needs --dry-run or --check; for a run's outcome as JSON, use --report DIR";
        return Err(RunError::rejected(message).into());
    }
    let prints_check = outcome::prints_check(options.check, &options.target)?;
    let terminal = options.printing.open_terminal();
    let mut report =
        Report::open(options.report.as_deref(), caller.umask).map_err(RunError::from)?;
    let blockers = Blockers::default();
    let result = Box::pin(check_and_run(options, caller, browser, &blockers, &mut report)).await;
    if prints_check {
        outcome::print_check(&result, &blockers)?;
    }
    outcome::save_report(report, result, &terminal)
}

async fn check_and_run(
    options: RunOptions,
    mut caller: Caller,
    browser: Option<BrowserLauncher>,
    blockers: &Blockers,
    report: &mut Report,
) -> anyhow::Result<u8> {
    let RunOptions {
        files,
        attach,
        check,
        strict,
        report: _,
        changes,
        printing,
        ui,
        dashboard,
        target,
        job,
        server,
        mut temporary,
    } = options;
    if attach {
        reject_temporary_server_flags()?;
    } else if let Some(flag) = job.policies.find_server_only_flag()
        && !target.dry_run
    {
        let fix = "add --attach, or use `piecework submit`";
        return Err(RunError::rejected(format!("{flag} needs a running server; {fix}")).into());
    }
    if job.resume && temporary.history.no_history {
        return Err(RunError::rejected("--resume needs the history; remove --no-history").into());
    }
    temporary.allow_host_processes |= job.host || job.policies.on_failure.is_some();
    let mut interrupts = signals::listen_for_interrupts()?.boxed_local();
    let after = target.build_dependency_query(&job.policies);
    let gpus = job.execution.gpus.clone();
    let upload = job.upload.clone();
    let resumes = job.resume;
    let files = ManifestSources { is_lasting: attach, ..files };
    let loading = load(files, job, &mut caller, &target, !attach && !ui);
    let mut workload = unless_interrupted(loading, &mut interrupts).await?;
    let connecting = async {
        if !attach || target.dry_run {
            return Ok(None);
        }
        require_server(
            locate_server(&server, &after).await.map(|(selection, _)| selection),
            choose_purpose(check, &gpus),
        )
        .await
        .map(Some)
    };
    let connection = unless_interrupted(Box::pin(connecting), &mut interrupts).await?;
    let local = (!attach).then_some(&temporary);
    let fitting = fit_to_nodes(&mut workload, connection.as_ref(), local, &server, &target);
    unless_interrupted(fitting, &mut interrupts).await?;
    let request = build_request(&target, &server, &caller, connection.as_ref(), printing);
    let request = RunRequest { upload, resumes, ..request };
    let changes = Adaptations::from(changes);
    let check = Check {
        options: &changes,
        command_line: &read_command_line(),
        namespace: &request.submit.namespace.clone(),
        is_standalone: check,
        is_strict: strict,
        blockers,
        reporter: Arc::new(Terminal::standard()),
    };
    let mut workload = workload.supply(&check)?;
    let checking = async {
        match &connection {
            Some(connection) => validate(&mut workload, &check, connection, true).await,
            None if target.dry_run && !changes.adapt => Ok(0),
            None => {
                let host = LocalHost::new(&temporary, requests_devices(&workload));
                let verdict = workload
                    .check(check.is_standalone, async |manifests| {
                        check.rehearse(manifests, &host).await
                    })
                    .await;
                // If a server starts, its agent prints these notes.
                if verdict.is_err() || check.is_standalone || target.dry_run {
                    host.print_device_notes();
                }
                if !target.dry_run {
                    host.check_devices(&workload)?;
                }
                verdict
            }
        }
    };
    let verdict = unless_interrupted(async { Ok(checking.await) }, &mut interrupts).await?;
    if target.dry_run {
        preview_resume(&mut workload, &request, &target, local).await?;
        // A partly adapted manifest is still a starting point for editing.
        print_manifest(&workload, &target)?;
        return Ok(verdict.map(|_| COMPLETE)?);
    }
    let deferred = verdict?;
    if check.is_standalone {
        if let Some(connection) = connection {
            return check_submission(&check, connection, workload, request, &mut interrupts).await;
        }
        print_deferred(deferred);
        return Ok(COMPLETE);
    }
    for (name, directory) in &changes.volumes {
        claims::mark_reused(directory)
            .with_context(|| format!("cannot protect --volume {name} from `claims --purge`"))?;
    }
    let keeps_history = !temporary.history.no_history;
    let dashboard = ui.then_some(RunDashboard { port: dashboard.port, browser, keeps_history });
    match connection {
        Some(Connection { client, .. }) => {
            let _lock = lock_sweep(&workload, &request, &mut interrupts).await?;
            Ok(follow(client, workload, request, dashboard, interrupts).await)
        }
        None => {
            run_on_temporary_server(workload, request, temporary, dashboard, report, interrupts)
                .await
        }
    }
}

/// Sends the objects of manifests to a running server as a dry run.
async fn validate(
    workload: &mut Workload,
    check: &Check<'_>,
    connection: &Connection,
    is_followed: bool,
) -> Result<usize, RunError> {
    let client = connection.client.clone();
    let validating = workload.check(check.is_standalone, async |manifests| {
        check.validate(manifests, client, is_followed).await.map(|()| 0)
    });
    validating.await
}

/// Applies `--check` to a running server. Its capacity is not checked, because others can change it.
async fn check_submission(
    check: &Check<'_>,
    connection: Connection,
    workload: Workload,
    request: RunRequest,
    interrupts: &mut Interrupts,
) -> anyhow::Result<u8> {
    let checking = async {
        let documents = submission::check(connection.client.clone(), workload, request).await?;
        check.try_pods(&documents, connection.client, piecework_agent::preview::inspect_pod).await
    };
    print_deferred(unless_interrupted(checking, interrupts).await?);
    Ok(COMPLETE)
}

/// Concludes a check that has passed, with `count` blockers left for the run to remove.
fn print_deferred(count: usize) {
    match count {
        0 => print_note("no blockers found"),
        _ => print_note(&format!(
            "found {count} blocker{} that a Pod of the run has to remove",
            if count == 1 { "" } else { "s" }
        )),
    }
}

async fn follow(
    client: kube::Client,
    workload: Workload,
    request: RunRequest,
    dashboard: Option<RunDashboard>,
    interrupts: Interrupts,
) -> u8 {
    match dashboard {
        Some(dashboard) => dashboard.run(client, workload, request, interrupts).await,
        None => submission::run(client, workload, request, interrupts).await,
    }
}

/// Creates a Job on a running server and prints its name.
///
/// # Errors
///
/// Fails if the input is invalid or there is no server.
pub async fn submit(options: SubmitOptions, caller: Caller) -> anyhow::Result<u8> {
    let prints_check = outcome::prints_check(options.check, &options.target)?;
    let blockers = Blockers::default();
    let result = Box::pin(check_and_submit(options, caller, &blockers)).await;
    if prints_check {
        outcome::print_check(&result, &blockers)?;
    }
    result
}

async fn check_and_submit(
    options: SubmitOptions,
    mut caller: Caller,
    blockers: &Blockers,
) -> anyhow::Result<u8> {
    let SubmitOptions { files, schedule, check, fields, target, job, server } = options;
    let mut interrupts = signals::listen_for_interrupts()?.boxed_local();
    let after = target.build_dependency_query(&job.policies);
    let gpus = job.execution.gpus.clone();
    let is_queued = schedule.is_none() && job != CommandOptions::default();
    let job = CommandOptions { is_queued, ..job };
    let files = ManifestSources { is_lasting: true, ..files };
    let schedule_name = job.name.clone().filter(|_| schedule.is_some());
    let loading = load(files, job, &mut caller, &target, false);
    let mut workload = unless_interrupted(loading, &mut interrupts).await?;
    if let Some((times, plan)) = schedule.as_ref().zip(workload.plan_mut()) {
        plan.set_schedule(times).map_err(RunError::from)?;
    }
    let connecting = async {
        if target.dry_run {
            return Ok(None);
        }
        let selection = locate_server(&server, &after).await.map(|(selection, _)| selection);
        let connection = require_server(selection, choose_purpose(check, &gpus)).await?;
        if let Some(name) = &schedule_name {
            connection.left_behind.ensure_unused(name).map_err(reject)?;
        } else if connection.is_started {
            print_survival(&connection);
        }
        Ok(Some(connection))
    };
    let connection = unless_interrupted(Box::pin(connecting), &mut interrupts).await?;
    let fitting = fit_to_nodes(&mut workload, connection.as_ref(), None, &server, &target);
    unless_interrupted(fitting, &mut interrupts).await?;
    let mut request =
        build_request(&target, &server, &caller, connection.as_ref(), OutputOptions::default());
    let check = Check {
        options: &Adaptations { overrides: fields.overrides, ..Adaptations::default() },
        command_line: &[],
        namespace: &request.submit.namespace.clone(),
        is_standalone: check,
        is_strict: false,
        blockers,
        reporter: Arc::new(Terminal::standard()),
    };
    let mut workload = workload.supply(&check)?;
    let Some(connection) = connection else {
        preview_resume(&mut workload, &request, &target, None).await?;
        return print_manifest(&workload, &target);
    };
    request.submit.detach = true;
    request.submit.warning_file = connection.data_dir.as_deref().and_then(locate_warning_file);
    unless_interrupted(validate(&mut workload, &check, &connection, false), &mut interrupts)
        .await?;
    if check.is_standalone {
        return check_submission(&check, connection, workload, request, &mut interrupts).await;
    }
    let _lock = lock_sweep(&workload, &request, &mut interrupts).await?;
    let has_schedule = workload.has_schedule();
    let code = submission::run(connection.client.clone(), workload, request, interrupts).await;
    if has_schedule && code == COMPLETE {
        if let Some(directory) = &connection.data_dir {
            launch::install_if_possible(directory).await?;
        }
        print_survival(&connection);
    }
    Ok(code)
}

/// Runs a Job again, on a temporary server if `options.temporary.directory` is set.
///
/// # Errors
///
/// Fails if the Job cannot be rerun, or if no server can be started or found.
pub async fn rerun(options: RerunOptions, caller: Caller) -> anyhow::Result<u8> {
    let RerunOptions {
        detach,
        server_directory,
        printing,
        target,
        selection,
        server,
        mut temporary,
    } = options;
    let (client, connection) = match &temporary.directory {
        Some(directory) => {
            if let Some(flag) = selection.changes.policies.find_server_only_flag() {
                return Err(RunError::rejected(format!(
                    "{flag} needs a running server; add --detach"
                ))
                .into());
            }
            // Cleaning up records the last results of a killed run, which the rerun must not
            // repeat.
            if !target.dry_run {
                prepare_data_dir(&temporary).await?;
            }
            (offline::serve_history(directory).await?, None)
        }
        None => {
            reject_temporary_server_flags()?;
            let chosen = match server_directory {
                Some(path) => selection::select_directory(path, false).await,
                None => selection::select(&server).await,
            };
            let purpose = choose_purpose(target.dry_run, &selection.changes.execution.gpus);
            let connection = require_server(chosen, purpose).await?;
            if detach && connection.is_started {
                print_survival(&connection);
            }
            (connection.client.clone(), Some(connection))
        }
    };
    let mut request = build_request(&target, &server, &caller, connection.as_ref(), printing);
    request.upload.clone_from(&selection.changes.upload);
    request.submit.detach = detach;
    if let Some(directory) = &temporary.directory {
        // The rerun is planned before its server starts, and compares the image that it would run.
        request.submit.image_dir = Some(directory.join("images"));
        request.submit.images_from = temporary.engine.images_from;
    }
    let mut interrupts = signals::listen_for_interrupts()?.boxed_local();
    let preparing = submission::prepare_rerun(client, &selection, &mut request);
    let Some(mut workload) = unless_interrupted(preparing, &mut interrupts).await? else {
        return Ok(COMPLETE);
    };
    if !target.dry_run && request.submit.caller.is_some() {
        // Standard input is inspected again, because a list of items may have been read from it.
        let caller = Caller { stdin: inspect_stdin(), ..caller };
        workload.connect_caller(&caller, true, &printing.open_terminal())?;
    }
    let local = Some(&temporary);
    let fitting = fit_to_nodes(&mut workload, connection.as_ref(), local, &server, &target);
    unless_interrupted(fitting, &mut interrupts).await?;
    match connection {
        _ if target.dry_run => print_manifest(&workload, &target),
        Some(connection) => {
            let _lock = lock_sweep(&workload, &request, &mut interrupts).await?;
            Ok(submission::run(connection.client, workload, request, interrupts).await)
        }
        None => {
            LocalHost::new(&temporary, requests_devices(&workload)).check_devices(&workload)?;
            let mut containers = (workload.list_pod_specs().into_iter()).flat_map(|pod| {
                pod.containers.into_iter().chain(pod.init_containers.unwrap_or_default())
            });
            temporary.allow_host_image |=
                containers.any(|container| container.image.as_deref().is_some_and(is_host_image));
            temporary.allow_host_processes |=
                workload.has_job(|job| uses_host(job) || Notice::from_job(job).is_some());
            let report = &mut Report::default();
            run_on_temporary_server(workload, request, temporary, None, report, interrupts).await
        }
    }
}

/// Locks the sweep that a command continues on a server. The server may use the same history as
/// local runs, which must not continue that sweep at the same time.
async fn lock_sweep(
    workload: &Workload,
    request: &RunRequest,
    interrupts: &mut Interrupts,
) -> Result<Option<File>, RunError> {
    let path = selection::find_data_dir(&request.server_flags);
    let Some(history) = path.as_deref().and_then(LocalHistory::open) else { return Ok(None) };
    unless_interrupted(
        sweep_lock::acquire(&history.data_dir, workload, &request.submit),
        interrupts,
    )
    .await
}

/// Applies `--resume` for a dry run, from the history of the `temporary` server or a running one.
async fn preview_resume(
    workload: &mut Workload,
    request: &RunRequest,
    target: &TargetOptions,
    temporary: Option<&TemporaryServerOptions>,
) -> anyhow::Result<()> {
    if !workload.plan().is_some_and(|plan| plan.given.resume) {
        return Ok(());
    }
    let (client, directory) = match temporary {
        Some(options) => {
            let directory = data_dir::prepare(options.directory.clone())?;
            (offline::serve_history(&directory).await?, Some(directory))
        }
        None => connect(&request.server_flags).await.map(|found| (found.client, found.data_dir))?,
    };
    let image_dir = directory.map(|path| path.join("images"));
    let namespace = target.namespace.as_deref().unwrap_or(client.default_namespace()).to_owned();
    let images_from = temporary.and_then(|options| options.engine.images_from);
    let arguments = request.server_flags.to_arguments();
    let request =
        SubmitRequest { namespace, image_dir, images_from, detach: true, ..request.submit.clone() };
    let client = ApiClient::new(client, Terminal::standard()).with_server_arguments(arguments);
    Ok(workload.resume(&client, &request, |_| {}).await?)
}

/// Chooses what depends on the nodes: the kind of GPU for `--gpus`, and the default of `-j`.
///
/// The nodes are those of the connected server, or else this machine. A dry run that has neither
/// tries to connect if it needs the kind of GPU.
async fn fit_to_nodes(
    workload: &mut Workload,
    connection: Option<&Connection>,
    temporary: Option<&TemporaryServerOptions>,
    server: &ServerFlags,
    target: &TargetOptions,
) -> Result<(), RunError> {
    let Some(plan) = workload.plan_mut() else { return Ok(()) };
    if let Some(gpus) = &plan.given.execution.gpus {
        let host =
            temporary.filter(|_| connection.is_none()).map(|options| LocalHost::new(options, true));
        let on_server = |client| GpuSource::Server(ApiClient::new(client, Terminal::standard()));
        let source = match (connection, &host) {
            (Some(connection), _) => on_server(connection.client.clone()),
            (None, Some(host)) => GpuSource::Machine(host.node().clone()),
            (None, None) if gpus.kind.is_some() => GpuSource::Unknown,
            (None, None) => (connect(server).await)
                .map_or(GpuSource::Unknown, |connection| on_server(connection.client)),
        };
        let result = plan.request_gpus(source, target.dry_run, &Terminal::standard()).await;
        if let Some(host) = host.filter(|_| result.is_err()) {
            host.print_device_notes();
            print_note("to use the GPUs of a running server, use `piecework run --attach`");
        }
        result?;
    }
    if let Some(connection) = connection.filter(|_| plan.origin == JobOrigin::Options) {
        let client = ApiClient::new(connection.client.clone(), Terminal::standard());
        capacity::choose_parallelism(&client, &mut plan.job).await?;
    }
    Ok(())
}

async fn run_on_temporary_server(
    workload: Workload,
    mut request: RunRequest,
    options: TemporaryServerOptions,
    dashboard: Option<RunDashboard>,
    report: &mut Report,
    mut interrupts: Interrupts,
) -> anyhow::Result<u8> {
    let shared = data_dir::prepare(options.directory.clone())?;
    // The lock is taken before the cleanup. If its holder is killed meanwhile, the cleanup then
    // records that run's results.
    let _lock = unless_interrupted(
        sweep_lock::acquire(&shared, &workload, &request.submit),
        &mut interrupts,
    )
    .await?;
    let base = prepare_data_dir(&options).await?;
    request.submit.image_dir = Some(base.join("images"));
    warn_about_empty_claims(&workload, &base);
    let ephemeral = EphemeralDir::new(&base)?;
    // The dashboard can suspend the Job, which makes a second attempt.
    let shares_stdin =
        request.submit.caller.as_ref().is_some_and(|caller| workload.can_share_stdin(caller))
            && dashboard.is_none();
    let command = workload.find_only_job().filter(|job| {
        is_plain_command(job) && pod_spec(job).init_containers.as_ref().is_none_or(Vec::is_empty)
    });
    let work = match command.filter(|_| dashboard.is_none()) {
        Some(job) if uses_host(&job) => ExpectedWork::HostCommands,
        Some(_) => ExpectedWork::Commands,
        None => ExpectedWork::Any,
    };
    let mut config = ControlPlaneConfig {
        image_dir: base.join("images"),
        history: Some(options.history.to_config(&base, HistoryMode::Temporary)),
        content: ContentConfig::new(&base, HistoryMode::Temporary),
        run_agent: true,
        registries: options.registries.to_config(),
        images_from: options.engine.images_from,
        host_image: options.allow_host_image,
        host_processes: options.allow_host_processes,
        lifetime: Lifetime::Temporary { shares_stdin, work },
        rlimits: options.default_ulimit,
        devices: options.devices.to_temporary_config(&base),
        ..ControlPlaneConfig::ephemeral(
            ephemeral.path().to_path_buf(),
            StoreConfig::Temporary,
            options.jobs.to_controller_options(),
        )
    };
    config.devices.uses_nvml = dashboard.is_some() || requests_devices(&workload);
    if options.history.no_history {
        // The history and the content go into the run's directory, which is removed with the
        // server.
        config.content.location = ContentLocation::Scratch(ephemeral.path().to_owned());
        config.history = Some(HistoryConfig::new(ephemeral.path(), HistoryMode::Temporary));
        let history = ScratchHistory { is_needed: false.into(), kept_path: ephemeral.kept_path() };
        request.scratch_history = Some(Arc::new(history));
    } else {
        ephemeral.enable_recovery()?;
    }
    let scratch_history = request.scratch_history.clone();
    let jobs = request.submit.original_uids.clone();
    if workload.is_command() {
        // As in a shell, a command can use whatever disk space is left.
        config.housekeeping.eviction.thresholds.ignore_disks();
    }
    let mut control_plane = ControlPlane::start(config).await?;
    let id = control_plane.read_id().await?;
    RunInfo { pid: std::process::id(), id, shares_stdin }.publish(ephemeral.path());
    if !workload.is_command() && !request.output.quiet {
        let path = quote(&control_plane.kubeconfig.to_string_lossy());
        print_note(&format!("to inspect this run, use --kubeconfig {path}"));
    }
    request.backoff_cap = options.jobs.job_backoff_cap.try_into().ok();
    let mut client = control_plane.admin_client();
    if let Some(history) = LocalHistory::open(&base).filter(|_| options.history.no_history) {
        // The data directory's history will not have this Job. Noting the submission keeps its name
        // from selecting an earlier Job there.
        client = history.track_submissions(client, "a temporary server with --no-history".into());
    }
    let runtime = control_plane.runtime().filter(|_| workload.is_command());
    let forwarding = OptionFuture::from(runtime.as_deref().map(signals::forward_to_containers));
    if workload.has_job(reads_stdin) && !shares_stdin {
        // An in-process request cannot be upgraded to a stream.
        request.stdin_client = Some(load_config(&control_plane.kubeconfig).await?.try_into()?);
    }
    let mut recorder = None;
    if report.has_directory() {
        report.expect(&workload, &request.submit.namespace);
        recorder = Some(report.record(control_plane.admin_client()).await);
    }
    // On a busy host, many items would start in the time that even one request takes.
    let holds = control_plane.holds.clone();
    let interrupts = interrupts.inspect(move |_| holds.hold_all()).boxed_local();
    let need = async || find_need(&client).await.max(Need::Outcome);
    let code = tokio::select! {
        biased;
        Some(Err(error)) = forwarding => return Err(fail_run(error.into())),
        never = reserve::hold(ephemeral.path(), need) => never,
        never = reserve::hold(&base, need), if is_network_directory(&base) => never,
        code = follow(client.clone(), workload, request, dashboard, interrupts) => code,
        // A clean shutdown is no longer possible. The next run removes the leftovers.
        error = control_plane.wait_for_failure() => return Err(fail_run(error)),
    };
    if let Some(recorder) = recorder {
        report.collect(recorder, signals::listen_for_interrupts()?.boxed_local().next()).await;
    }
    let _closed = live_run::wait_for_readers(ephemeral.path()).await;
    let owners = ClaimOwners::read(client, jobs.get().cloned().unwrap_or_default()).await;
    let cleanup = async {
        control_plane.stop(true).await?;
        claims::keep(&base, ephemeral.path(), &owners)?.iter().for_each(|note| print_note(note));
        if scratch_history.is_some_and(|history| history.is_needed.load(Relaxed)) {
            ephemeral.keep_results()?;
        } else {
            ephemeral.remove()?;
        }
        Ok(())
    };
    cleanup.await.unwrap_or_else(ephemeral::warn_about_leftovers);
    Ok(code)
}

/// Turns an error that has ended a run midway into a failure of its Job.
fn fail_run(error: anyhow::Error) -> anyhow::Error {
    let message = format_error(format_error_chain(&*error));
    RunError { message, exit_code: FAILED }.into()
}

/// Cleans up after killed runs, and returns the data directory.
async fn prepare_data_dir(options: &TemporaryServerOptions) -> anyhow::Result<PathBuf> {
    let base = data_dir::prepare(options.directory.clone())?;
    // The history flags do not apply to the Jobs of other runs.
    let history = HistoryConfig::new(&base, HistoryMode::Temporary);
    ephemeral::collect_abandoned(&base, &history).await;
    Ok(base)
}

fn warn_about_empty_claims(workload: &Workload, base: &Path) {
    let Some(original_uid) = workload.find_rerun_with_claims() else { return };
    print_warning("this rerun provisions new, empty volumes for its claims");
    for directory in claims::find_kept(base, original_uid) {
        print_note(&format!("their earlier contents are in {}", directory.display()));
    }
}

fn build_request(
    target: &TargetOptions,
    server: &ServerFlags,
    caller: &Caller,
    connection: Option<&Connection>,
    output: OutputOptions,
) -> RunRequest {
    let default = connection.map_or("default", |connection| connection.client.default_namespace());
    RunRequest {
        submit: SubmitRequest {
            namespace: target.namespace.clone().unwrap_or_else(|| default.to_owned()),
            is_ephemeral_server: connection.is_none(),
            server: connection.and_then(|connection| connection.server.clone()),
            image_dir: connection.and_then(|server| Some(server.data_dir.as_ref()?.join("images"))),
            caller: Some(caller.clone()),
            ..SubmitRequest::default()
        },
        server_flags: server.clone(),
        not_found_hint: connection.and_then(|connection| connection.not_found_hint.clone()),

        stdin_client: connection.map(|connection| connection.client.clone()),
        output,
        prints_json: target.output.is_some(),
        ..RunRequest::default()
    }
}

async fn connect(server: &ServerFlags) -> Result<Connection, RunError> {
    require_server(selection::select(server).await, Purpose::Use).await
}

fn choose_purpose(creates_nothing: bool, gpus: &Option<GpuRequest>) -> Purpose {
    let uses_gpus = gpus.as_ref().is_some_and(|gpus| gpus.count > 0);
    if creates_nothing { Purpose::Use } else { Purpose::Submit { uses_gpus } }
}

fn print_survival(connection: &Connection) {
    connection.data_dir.as_deref().and_then(survival::describe).inspect(|note| print_note(note));
}

async fn require_server(
    selection: anyhow::Result<Selection>,
    purpose: Purpose,
) -> Result<Connection, RunError> {
    let connection = selection.map_err(reject)?.connect_to_server(purpose).await;
    if let Ok(Connection { submit_warning: Some(warning), .. }) = &connection {
        print_warning(warning);
    }
    connection.map_err(reject)
}

/// Makes `error` end the command with exit code 2, unless it has its own.
pub fn reject(error: anyhow::Error) -> RunError {
    error.downcast().unwrap_or_else(|error| RunError::rejected(format_error_chain(&*error)))
}

fn reject_temporary_server_flags() -> Result<(), RunError> {
    TemporaryServerOptions::find_explicit_flag(std::env::args_os()).map_or(Ok(()), |flag| {
        Err(RunError::rejected(format!(
            "{flag} cannot be used with a running server; pass it to `piecework server` instead"
        )))
    })
}

async fn unless_interrupted<T>(
    work: impl Future<Output = Result<T, RunError>>,
    interrupts: &mut Interrupts,
) -> Result<T, RunError> {
    tokio::select! {
        biased;
        _ = interrupts.next() => {
            Err(RunError { message: "interrupted".into(), exit_code: INTERRUPTED })
        }
        result = work => result,
    }
}

fn read_command_line() -> Vec<String> {
    std::env::args_os().skip(1).map(|word| raw_bytes::encode(word.as_encoded_bytes())).collect()
}

async fn load(
    files: ManifestSources,
    job: CommandOptions,
    caller: &mut Caller,
    target: &TargetOptions,
    is_local: bool,
) -> Result<Workload, RunError> {
    let files = ManifestSources { command_line: read_command_line(), ..files };
    if files.files.is_empty() {
        target.reject_argument_count(&files.command_line)?;
    }
    let mut workload = submission::load_workload(files, job, caller.clone()).await?;
    // Loading may have consumed standard input.
    caller.stdin = inspect_stdin();
    if !target.dry_run {
        workload.connect_caller(caller, is_local, &Terminal::standard())?;
    }
    Ok(workload)
}

fn print_manifest(workload: &Workload, target: &TargetOptions) -> anyhow::Result<u8> {
    submission::print_workload(
        workload,
        target.output.unwrap_or_default(),
        target.namespace.as_deref(),
    )?;
    Ok(COMPLETE)
}
