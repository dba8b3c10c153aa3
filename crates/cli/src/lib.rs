//! The client commands: a subset of kubectl, `piecework run` and `piecework image`.
//!
//! [`run_verb`] executes a [`Verb`] against any [`kube::Client`]. Where kubectl has the same
//! command, options, output and error messages follow it.
//!
//! # Modules
//!
//! - [`options`]: command-line definitions.
//! - `commands`: one module per subcommand, including [`run`] and [`image`].
//! - [`job`]: builds Jobs from command-line options and from earlier Jobs.
//! - `client`, `discovery`, `watcher`: access to the API server.
//! - `manifest`, `target`, `three_way_merge`: input parsing and client-side apply.
//! - `output`, `terminal`: tables, JSON, YAML and JSONPath, and the streams they go to.
//!
//! # Examples
//!
//! ```no_run
//! use clap::Parser;
//!
//! #[derive(Parser)]
//! struct Args {
//!     #[command(subcommand)]
//!     command: piecework_cli::Verb,
//! }
//!
//! # async fn example(client: kube::Client) {
//! let args = Args::parse_from(["piecework", "get", "jobs", "-o", "wide"]);
//! let exit_code = piecework_cli::run_verb(client, args.command, None).await;
//! assert_eq!(exit_code, 0);
//! # }
//! ```

pub mod batch;
pub mod client;
pub mod commands;
mod discovery;
mod error;
pub mod history;
pub mod job;
mod job_query;
pub mod limits;
pub mod manifest;
pub mod options;
pub mod output;
pub mod pod_items;
mod server_flags;
mod target;
pub mod terminal;
#[cfg(test)]
mod tests;
mod three_way_merge;
mod verb;
pub mod watcher;

use std::sync::Arc;

pub use client::ApiClient;
pub use commands::{image, run};
pub use error::Failure;
pub use job_query::{JobAccess, JobQuery, JobReference};
use piecework_client::clock::{Clock, SystemClock};
pub use server_flags::{ServerFlags, WithServer};
use terminal::{CapturedOutput, Terminal};
pub use verb::Verb;

/// The dependencies shared by all commands.
pub struct Context {
    pub client: ApiClient,
    pub terminal: Terminal,
    pub clock: Arc<dyn Clock>,
}

impl Context {
    /// Creates a context with the standard streams and the system clock.
    pub fn new(client: kube::Client) -> Self {
        Self::with_terminal(client, Terminal::standard())
    }

    /// Creates a context whose stdout and stderr both go to the returned buffer.
    pub fn captured(client: kube::Client) -> (Self, CapturedOutput) {
        let output = CapturedOutput::default();
        (Self::with_terminal(client, Terminal::new(output.clone(), output.clone())), output)
    }

    fn with_terminal(client: kube::Client, terminal: Terminal) -> Self {
        Self {
            client: ApiClient::new(client, terminal.clone()),
            terminal,
            clock: Arc::new(SystemClock),
        }
    }
}

/// Runs a command and returns its exit code. Errors are printed to stderr, followed by
/// `not_found_hint` if a command that reads the history does not find its object.
pub fn run_verb(
    client: kube::Client,
    verb: Verb,
    not_found_hint: Option<String>,
) -> futures::future::LocalBoxFuture<'static, u8> {
    // Boxed so that the future is compiled in this crate instead of in each caller.
    Box::pin(async move { run_with_context(&Context::new(client), verb, not_found_hint).await })
}

/// Like [`run_verb`], with an explicit context.
pub(crate) async fn run_with_context(
    context: &Context,
    verb: Verb,
    not_found_hint: Option<String>,
) -> u8 {
    let (error_code, reads_history) = (verb.error_code(), verb.works_offline());
    match verb.execute(context).await {
        Ok(code) => code,
        // Exit quietly on a broken pipe.
        Err(Failure::ClosedPipe) => 0,
        Err(failure) => {
            context.terminal.write_stderr_line(&failure.to_string());
            if let Some(hint) = not_found_hint.filter(|_| reads_history && failure.is_not_found()) {
                context.terminal.write_stderr_line(&hint);
            }
            if matches!(failure, Failure::Rejected(_)) { error::EXIT_REJECTED } else { error_code }
        }
    }
}
