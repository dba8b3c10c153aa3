//! The options of `ui` and `run --ui`.

use clap::Args;
use piecework_cli::{ServerFlags, options::Scope};
use piecework_jobs::names::JobName;

const EXAMPLES: &str = "\
Your personal server starts if needed. While a server is stopped, the dashboard shows its history.
A link signs in one browser; press Enter for another.

Examples:
  piecework ui
  piecework ui sweep
  ssh -t -L 8080:127.0.0.1:8080 HOST piecework ui --print-url --port 8080";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct UiOptions {
    /// The Job to show, as NAME, job/NAME or a UID. A schedule means its last run [default: the
    /// list of Jobs].
    #[arg(value_parser = JobName::parse)]
    pub job: Option<JobName>,
    #[command(flatten)]
    pub scope: Scope,
    #[command(flatten)]
    pub dashboard: DashboardOptions,
    #[command(flatten)]
    pub server: ServerFlags,
}

#[derive(Debug, Clone, Args)]
pub struct DashboardOptions {
    /// Print a one-time link to the dashboard instead of opening a browser.
    #[arg(long)]
    pub print_url: bool,
    /// Port of the dashboard on 127.0.0.1 [default: a free one].
    #[arg(long)]
    pub port: Option<u16>,
}
