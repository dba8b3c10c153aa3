//! `piecework ui` and `run --ui`: serve the dashboard and sign a browser in.

use std::{
    io::{self, IsTerminal},
    thread,
};

use anyhow::Context;
use futures::{StreamExt, future::OptionFuture, stream::LocalBoxStream};
use nix::sys::signal::{SigSet, Signal};
use piecework_cli::{
    JobAccess, JobQuery,
    submission::{self, RunRequest},
    terminal::Terminal,
};
use piecework_client::path::escape;
use piecework_dashboard::{Audience, Dashboard, Gateway, Mode};
use piecework_manifests::{
    error::{COMPLETE, FAILED, REJECTED},
    workload::Workload,
};
use piecework_telemetry::format_error_chain;

use crate::{
    cli::ui::UiOptions,
    client::{
        job_location::locate,
        print_note,
        run_location::{self, find_run, list_runs},
        selection::{Connection, Selection},
    },
    data_dir::live_run::LiveRun,
    process::{browser::BrowserLauncher, signals},
};

/// Serves the dashboard until the process is interrupted, or the run that it shows has ended.
///
/// # Errors
///
/// Fails if there is neither a server nor a history, if the Job's name is ambiguous, or if the port
/// is taken.
pub async fn execute(options: UiOptions, browser: Option<BrowserLauncher>) -> anyhow::Result<()> {
    let query = JobQuery::new(JobAccess::Read, &options.scope, &options.job);
    let Source { client, mode, server, run } = Source::choose(&options, &query).await?;
    let namespace = options.scope.namespace.as_deref();
    let default_namespace = namespace.unwrap_or(client.default_namespace()).to_owned();
    let page = match (&options.job, namespace) {
        (Some(job), _) => format_job_page(&default_namespace, job),
        (None, Some(namespace)) => format!("/?namespace={}", escape(namespace)),
        (None, None) => "/".to_owned(),
    };
    let mut interrupts = signals::listen_for_interrupts()?.boxed_local();
    let gateway =
        Gateway::new(client, mode, server, default_namespace, options.server.to_arguments(None));
    let dashboard = start(gateway, options.dashboard.port).await?;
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

/// What a dashboard shows.
struct Source {
    client: kube::Client,
    mode: Mode,
    server: String,
    run: Option<LiveRun>,
}

impl Source {
    /// Chooses the place of the named Job. Without one: a server, the newest run, or the history.
    async fn choose(options: &UiOptions, query: &JobQuery) -> anyhow::Result<Self> {
        if let Some(run) = find_run(&options.server, query).await? {
            return Self::from_run(run).await;
        }
        let selection = locate(&options.server, query).await?;
        let mut runs = list_runs(&options.server);
        runs.retain(|run| query.jobs.is_empty() && !run.is_stopped());
        let has_server = matches!(selection, Selection::Server(_));
        if runs.len() > usize::from(!has_server) {
            print_note("To watch the Job of a particular `piecework run`, use `piecework ui JOB`.");
        }
        if let Some(run) = runs.into_iter().next().filter(|_| !has_server) {
            print_note(&format!("This shows {}, and the Job history.", run.describe()));
            return Self::from_run(run).await;
        }
        let Connection { client, url, data_dir, .. } =
            selection.wake().await?.connect_to_history().await?;
        let (mode, server) = match (url, data_dir) {
            (Some(url), _) => (Mode::Server, url),
            (None, path) => {
                let path = path.unwrap_or_default().display().to_string();
                print_note(&format!("This shows the Job history in {path}, without a server."));
                (Mode::History, path)
            }
        };
        Ok(Self { client, mode, server, run: None })
    }

    async fn from_run(run: LiveRun) -> anyhow::Result<Self> {
        run.release();
        let client = run_location::connect(&run).await?;
        Ok(Self { client, mode: Mode::Run, server: "piecework run".into(), run: Some(run) })
    }
}

/// The dashboard of `run --ui`.
pub struct RunDashboard {
    pub port: Option<u16>,
    pub browser: Option<BrowserLauncher>,
    /// Set if the run can be viewed afterwards.
    pub keeps_history: bool,
}

impl RunDashboard {
    /// Like [`submission::run`], but serves the dashboard. On a terminal, it then waits for an interrupt.
    pub async fn run(
        self,
        client: kube::Client,
        workload: Workload,
        request: RunRequest,
        mut interrupts: LocalBoxStream<'_, nix::sys::signal::Signal>,
    ) -> u8 {
        let mode = if request.submit.is_ephemeral_server { Mode::Run } else { Mode::Server };
        let server = request.submit.server_url.clone().unwrap_or_else(|| "piecework run".into());
        let flags = request.server_flags.to_arguments(None);
        let gateway =
            Gateway::new(client.clone(), mode, server, request.submit.namespace.clone(), flags);
        let dashboard = match start(gateway, self.port).await {
            Ok(dashboard) => dashboard,
            Err(error) => {
                print_note(&format!("error: {}", format_error_chain(&*error)));
                return REJECTED;
            }
        };
        let page = workload.find_only_job().map_or("/".to_owned(), |job| {
            format_job_page(job.namespace().unwrap_or(&request.submit.namespace), job.name())
        });
        let print = |link: &str| print_note(&format!("Dashboard: {link}"));
        let links = LinkPrinter { dashboard, page, print };
        links.open_or_print(self.browser);
        if io::stdin().is_terminal() {
            links.print_on_enter();
        }
        let mut command = vec!["piecework ui".to_owned()];
        command.extend(request.server_flags.to_arguments(None));

        let code =
            submission::run(client, workload, request, interrupts.by_ref().boxed_local()).await;
        if !matches!(code, COMPLETE | FAILED) {
            return code;
        }
        // The reader of a pipe would wait for this process to exit.
        if io::stdout().is_terminal() && io::stderr().is_terminal() {
            print_note("The run has ended. The dashboard stays open until you press Ctrl-C.");
            interrupts.next().await;
        } else if self.keeps_history {
            let command = command.join(" ");
            print_note(&format!("The dashboard has stopped; `{command}` shows the history."));
        }
        code
    }
}

async fn start(gateway: Gateway, port: Option<u16>) -> anyhow::Result<Dashboard> {
    let port = port.unwrap_or(0);
    Dashboard::start(gateway, port).await.with_context(|| {
        format!("cannot serve the dashboard on 127.0.0.1:{port} (choose another with --port)")
    })
}

fn format_job_page(namespace: &str, job: &str) -> String {
    format!("/jobs/{}/{}", escape(namespace), escape(job))
}

/// Hands out sign-in links. It blocks on its own threads, which do not delay the exit.
#[derive(Clone)]
struct LinkPrinter {
    dashboard: Dashboard,
    page: String,
    print: fn(&str),
}

impl LinkPrinter {
    fn print_link(&self) {
        (self.print)(&self.dashboard.issue_link(&self.page, Audience::Bearer));
    }

    fn open_or_print(&self, browser: Option<BrowserLauncher>) {
        let Some(browser) = browser else { return self.print_link() };
        print_note(&format!("Opening {} in your browser.", self.dashboard.origin()));
        let links = self.clone();
        thread::spawn(move || {
            // Other users can read the browser's command line.
            if !browser.open(&links.dashboard.issue_link(&links.page, Audience::SameUser)) {
                print_note("The browser did not start. Open this link instead:");
                links.print_link();
            }
        });
    }

    fn print_on_enter(self) {
        thread::spawn(move || {
            // In a background job, the read then fails instead of stopping the process.
            let _ = SigSet::from(Signal::SIGTTIN).thread_block();
            io::stdin().lines().map_while(Result::ok).for_each(|_| self.print_link());
        });
    }
}
