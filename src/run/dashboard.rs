//! Shows a run in the dashboard, for `run --ui`.

use std::io::{self, IsTerminal};

use futures::{StreamExt, stream::LocalBoxStream};
use kube::ResourceExt;
use piecework_cli::submission::{self, RunRequest, Workload};
use piecework_dashboard::{Gateway, Mode};
use piecework_explain::text::format_command;
use piecework_manifests::error::{COMPLETE, FAILED, REJECTED};
use piecework_telemetry::format_error_chain;

use crate::{
    client::{print_error, print_note},
    dashboard::{self, LinkPrinter, format_job_page},
    process::browser::BrowserLauncher,
};

/// The dashboard of `run --ui`.
pub struct RunDashboard {
    pub port: Option<u16>,
    pub browser: Option<BrowserLauncher>,
    /// Set if the run can be viewed afterwards.
    pub keeps_history: bool,
}

impl RunDashboard {
    /// Like [`submission::run`], with a dashboard. On a terminal, it then waits for an interrupt.
    pub async fn run(
        self,
        client: kube::Client,
        workload: Workload,
        request: RunRequest,
        mut interrupts: LocalBoxStream<'_, nix::sys::signal::Signal>,
    ) -> u8 {
        let mode = if request.submit.is_ephemeral_server { Mode::Run } else { Mode::Server };
        let server =
            request.submit.server.clone().map_or("piecework run".into(), |server| server.label);
        let flags = request.server_flags.to_arguments();
        let gateway =
            Gateway::new(client.clone(), mode, server, request.submit.namespace.clone(), flags);
        let dashboard = match dashboard::start(gateway, self.port).await {
            Ok(dashboard) => dashboard,
            Err(error) => {
                print_error(&format_error_chain(&*error));
                return REJECTED;
            }
        };
        let page = workload.find_only_job().map_or("/".to_owned(), |job| {
            let namespace = job.metadata.namespace.as_ref().unwrap_or(&request.submit.namespace);
            format_job_page(namespace, &job.name_any())
        });
        let print = |link: &str| print_note(&format!("Dashboard: {link}"));
        let links = LinkPrinter { dashboard, page, print };
        links.open_or_print(self.browser);
        if io::stdin().is_terminal() {
            links.print_on_enter();
        }
        let command = format_command(&["ui"], &request.server_flags.to_arguments());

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
            print_note(&format!("The dashboard has stopped; `{command}` shows the history."));
        }
        code
    }
}
