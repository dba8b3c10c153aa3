//! `piecework ui`: chooses what the dashboard shows, and serves it.

use futures::{StreamExt, future::OptionFuture};
use piecework_cli::{JobAccess, JobQuery, terminal::Terminal};
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure},
};
use piecework_dashboard::{Gateway, Mode};
use piecework_jobs::command::caller::Caller;
use piecework_jobs::{scheduled_runs::resolve_to_job, sweep::Sweep};
use piecework_manifests::error::RunError;

use crate::{
    cli::ui::UiOptions,
    client::{
        job_location::locate,
        namespace, print_note,
        run_location::{self, find_run, list_runs},
        selection::{Connection, Selection},
    },
    dashboard::{self, LinkPrinter, format_job_page},
    data_dir::live_run::LiveRun,
    personal::{
        launch::Purpose,
        record::{ServerState, read_state},
    },
    process::{browser::BrowserLauncher, signals},
};

/// Serves the dashboard until the process is interrupted, or the run that it shows has ended.
///
/// # Errors
///
/// Fails if there is neither a server nor a history, if the Job is unknown or its name is
/// ambiguous, or if the port is taken.
pub async fn execute(
    mut options: UiOptions,
    caller: Caller,
    browser: Option<BrowserLauncher>,
) -> anyhow::Result<()> {
    let query = JobQuery::new(JobAccess::Read, &options.scope, &options.job);
    namespace::infer(&options.server, &query, &mut options.scope).await?;
    let query = JobQuery::new(JobAccess::Read, &options.scope, &options.job);
    let Source { client, mode, server, run } = Source::choose(&options, &query).await?;
    let namespace = options.scope.namespace.as_deref();
    let default_namespace = namespace.unwrap_or(client.default_namespace()).to_owned();
    let page = match (&options.job, namespace) {
        (Some(job), _) => {
            let job = find_job(&client, &default_namespace, job).await.map_err(RunError::from)?;
            format_job_page(&default_namespace, &job)
        }
        (None, Some(namespace)) => format!("/?namespace={}", escape(namespace)),
        (None, None) => "/".to_owned(),
    };
    let mut interrupts = signals::listen_for_interrupts()?.boxed_local();
    let gateway =
        Gateway::new(client, mode, server, default_namespace, options.server.to_arguments());
    let dashboard = dashboard::start(gateway.with_caller(caller), options.dashboard.port).await?;
    print_note("Serving the dashboard. Press Enter for a new one-time link, or Ctrl-C to stop.");
    let print = |link: &str| drop(Terminal::standard().write_line(link));
    let links = LinkPrinter { dashboard, page, print };
    links.open_or_print(browser);
    links.print_on_enter();
    tokio::select! {
        biased;
        _ = interrupts.next() => {}
        Some(()) = OptionFuture::from(run.as_ref().map(LiveRun::wait_for_end)) => {
            print_note("The run has ended. Start `piecework ui` again to see the history.");
        }
    }
    Ok(())
}

/// Returns the name or UID that `argument` means. The dashboard waits for an unreachable server.
async fn find_job(
    client: &kube::Client,
    namespace: &str,
    argument: &str,
) -> Result<String, Failure> {
    let client = ApiClient::new(client.clone(), Terminal::standard());
    let job = resolve_to_job(&client, namespace, argument).await?;
    match Sweep::find(&client.silence(), namespace, &job).await {
        Err(failure) if failure.is_not_found() => Err(failure),
        _ => Ok(job),
    }
}

/// What a dashboard shows.
struct Source {
    client: kube::Client,
    mode: Mode,
    server: String,
    run: Option<LiveRun>,
}

impl Source {
    /// Chooses the run, server or history that has the named Job. Without a name, that is the
    /// chosen server.
    async fn choose(options: &UiOptions, query: &JobQuery) -> anyhow::Result<Self> {
        if let Some(run) = find_run(&options.server, query).await? {
            run.release();
            let client = run_location::connect(&run).await?;
            let server = "piecework run".into();
            return Ok(Self { client, mode: Mode::Run, server, run: Some(run) });
        }
        let selection = locate(&options.server, query).await?;
        if query.jobs.is_empty() && !list_runs(&options.server).is_empty() {
            print_note("To watch a `piecework run` in progress, use `piecework ui JOB`.");
        }
        let Connection { client, server, data_dir, .. } = match &selection {
            // The dashboard needs the server to submit and rerun.
            Selection::Directory { path, .. } if read_state(path)? == Some(ServerState::Idle) => {
                selection.connect_to_server(Purpose::Use).await?
            }
            _ => selection.connect_to_history().await?,
        };
        let (mode, server) = match (server, data_dir) {
            (Some(server), _) => (Mode::Server, server.url),
            (None, path) => {
                let path = path.unwrap_or_default().display().to_string();
                print_note(&format!("This shows the Job history in {path}, without a server."));
                (Mode::History, path)
            }
        };
        Ok(Self { client, mode, server, run: None })
    }
}
