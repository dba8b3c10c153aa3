//! Serves the dashboard and signs a browser in, for `piecework ui` and `run --ui`.

use std::{io, thread};

use anyhow::Context;
use nix::sys::signal::{SigSet, Signal};
use piecework_client::path::escape;
use piecework_dashboard::{Audience, Dashboard, Gateway};

use crate::{client::print_note, process::browser::BrowserLauncher};

pub async fn start(gateway: Gateway, port: Option<u16>) -> anyhow::Result<Dashboard> {
    let port = port.unwrap_or(0);
    Dashboard::start(gateway, port).await.with_context(|| {
        format!("cannot serve the dashboard on 127.0.0.1:{port} (choose another with --port)")
    })
}

pub fn format_job_page(namespace: &str, job: &str) -> String {
    format!("/jobs/{}/{}", escape(namespace), escape(job))
}

/// Hands out sign-in links. It blocks on its own threads, which do not delay the exit.
#[derive(Clone)]
pub struct LinkPrinter {
    pub dashboard: Dashboard,
    pub page: String,
    pub print: fn(&str),
}

impl LinkPrinter {
    fn print_link(&self) {
        (self.print)(&self.dashboard.issue_link(&self.page, Audience::Bearer));
    }

    pub fn open_or_print(&self, browser: Option<BrowserLauncher>) {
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

    pub fn print_on_enter(self) {
        thread::spawn(move || {
            // In a background job, the read then fails instead of stopping the process.
            let _ = SigSet::from(Signal::SIGTTIN).thread_block();
            io::stdin().lines().map_while(Result::ok).for_each(|_| self.print_link());
        });
    }
}
