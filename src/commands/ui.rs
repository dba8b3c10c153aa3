//! `piecework ui`: chooses what the dashboard shows, and serves it.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use futures::{StreamExt, future::OptionFuture};
use piecework_cli::{JobQuery, Lookup, terminal::Terminal};
use piecework_client::{path::escape, untyped::ApiClient};
use piecework_dashboard::{Gateway, Mode};
use piecework_jobs::{command::caller::Caller, names::Access};
use piecework_manifests::error::RunError;

use crate::{
    cli::ui::UiOptions,
    client::{
        live_runs::{self, list_runs},
        local_jobs::LocalHistory,
        locate::{Destination, confirm, locate},
        offline, print_note,
        selection::{Connection, Selection, select_directory},
    },
    dashboard::{self, LinkPrinter, format_job_page},
    data_dir::live_run::LiveRun,
    personal::{launch::Purpose, record::ServerRecord},
    process::{browser::BrowserLauncher, signals},
};

/// How often a dashboard without a server looks for one.
const SERVER_POLL_PERIOD: Duration = Duration::from_secs(1);

/// Serves the dashboard until the process is interrupted, or the run that it shows has ended.
///
/// # Errors
///
/// Fails if there is neither a server nor a history, if the Job is unknown or its name is
/// ambiguous, or if the port is taken.
pub async fn execute(
    options: UiOptions,
    caller: Caller,
    browser: Option<BrowserLauncher>,
) -> anyhow::Result<()> {
    let query = JobQuery::new(Access::Read, &options.scope, options.job.clone());
    let (destination, mut jobs) = locate(&options.server, &query).await?.remove(0);
    if jobs.is_empty() && !list_runs(&options.server).is_empty() {
        print_note("To watch a `piecework run` in progress, use `piecework ui JOB`.");
    }
    let was_asked = !matches!(destination, Destination::Selected(Selection::Directory { .. }));
    let source = Source::connect(destination).await?;
    let client = ApiClient::new(source.client.clone(), Terminal::standard());
    if !was_asked {
        confirm(&client, Access::Read, &mut jobs).await;
    }
    let select_run = async |job: Lookup| job.result?.select_run(&client).await;
    let job = OptionFuture::from(jobs.pop().map(select_run)).await;
    let job = job.transpose().map_err(RunError::from)?;
    let namespace = job.as_ref().map(|job| &job.namespace).or(options.scope.namespace.as_ref());
    let default_namespace = namespace.cloned().unwrap_or(client.default_namespace().into());
    let page = match (&job, namespace) {
        (Some(job), _) => format_job_page(&job.namespace, &job.uid),
        (None, Some(namespace)) => format!("/?namespace={}", escape(namespace)),
        (None, None) => "/".to_owned(),
    };
    let mut interrupts = signals::listen_for_interrupts()?.boxed_local();
    let build_gateway = |Source { client, mode, server, .. }: &Source| {
        let flags = options.server.to_arguments();
        Gateway::new(client.clone(), *mode, server.clone(), default_namespace.clone(), flags)
            .with_caller(caller.clone())
    };
    let dashboard = dashboard::start(build_gateway(&source), options.dashboard.port).await?;
    print_note("Serving the dashboard. Press Enter for a new one-time link, or Ctrl-C to stop.");
    let print = |link: &str| drop(Terminal::standard().write_line(link));
    let links = LinkPrinter { dashboard: dashboard.clone(), page, print };
    links.open_or_print(browser);
    links.print_on_enter();
    let follow_server = async {
        if let Some(path) = &source.awaited_directory {
            dashboard.set_gateway(build_gateway(&Source::wait_for_server(path).await));
            print_note("The server is running now, and the dashboard shows it.");
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        _ = interrupts.next() => {}
        () = follow_server => {}
        Some(()) = OptionFuture::from(source.run.as_ref().map(LiveRun::wait_for_end)) => {
            print_note("The run has ended. Start `piecework ui` again to see the history.");
        }
    }
    Ok(())
}

/// What a dashboard shows.
struct Source {
    client: kube::Client,
    mode: Mode,
    server: String,
    run: Option<LiveRun>,
    /// The data directory whose history is shown until its server runs.
    awaited_directory: Option<PathBuf>,
}

impl Source {
    async fn connect(destination: Destination) -> anyhow::Result<Self> {
        let selection = match destination {
            Destination::Selected(selection) => selection,
            Destination::Run(run) => {
                run.release();
                let (client, server) = (live_runs::connect(&run).await?, "piecework run".into());
                let run = Some(run);
                return Ok(Self { client, mode: Mode::Run, server, run, awaited_directory: None });
            }
        };
        let directory = selection.data_dir().map(PathBuf::from);
        // The dashboard needs a server to submit and rerun.
        let error = match selection.connect_to_server(Purpose::Use).await {
            Ok(connection) => return Ok(Self::from_connection(connection)),
            Err(error) => error,
        };
        let Some(path) = directory.filter(|path| LocalHistory::open(path).is_some()) else {
            return Err(error);
        };
        let server = format!("{error:#}");
        print_note(&format!("This shows only the Job history in {}: {server}", path.display()));
        let client = offline::serve_history(&path).await?;
        Ok(Self { client, mode: Mode::History, server, run: None, awaited_directory: Some(path) })
    }

    /// Uses the server's label, because its URL can change with each start.
    fn from_connection(Connection { client, server, .. }: Connection) -> Self {
        let server = server.map(|server| server.label).unwrap_or_default();
        Self { client, mode: Mode::Server, server, run: None, awaited_directory: None }
    }

    async fn wait_for_server(path: &Path) -> Self {
        loop {
            if let Ok(Some(_)) = ServerRecord::read_running(path)
                && let Ok(server @ Selection::Server(_)) =
                    select_directory(path.into(), false).await
                && let Ok(connection) = server.connect_to_server(Purpose::Use).await
            {
                return Self::from_connection(connection);
            }
            tokio::time::sleep(SERVER_POLL_PERIOD).await;
        }
    }
}
