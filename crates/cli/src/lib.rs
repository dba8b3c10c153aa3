//! The client commands: a subset of kubectl, `piecework run` and `piecework image`.
//!
//! [`run_verb`] executes `get`, `describe`, `logs`, `apply`, `delete` or `wait` against any
//! [`kube::Client`]. Options, output and error messages follow kubectl.
//!
//! # Modules
//!
//! - [`options`]: command-line definitions.
//! - `commands`: one module per subcommand, including [`run`] and [`image`].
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
//! let exit_code = piecework_cli::run_verb(client, args.command).await;
//! assert_eq!(exit_code, 0);
//! # }
//! ```

mod client;
mod commands;
mod discovery;
mod error;
pub mod limits;
mod manifest;
pub mod options;
mod output;
mod target;
mod terminal;
#[cfg(test)]
mod tests;
mod three_way_merge;
mod watcher;

use std::sync::Arc;

use client::ApiClient;
pub use commands::{image, run};
use error::Failure;
pub use options::Verb;
use piecework_client::clock::{Clock, SystemClock};
use terminal::Terminal;

/// The dependencies shared by all commands.
pub(crate) struct Context {
    pub client: ApiClient,
    pub terminal: Terminal,
    pub clock: Arc<dyn Clock>,
}

impl Context {
    /// Creates a context with the standard streams and the system clock.
    pub fn new(client: kube::Client) -> Self {
        let terminal = Terminal::standard();
        Self {
            client: ApiClient::new(client, terminal.clone()),
            terminal,
            clock: Arc::new(SystemClock),
        }
    }
}

/// Runs a command and returns its exit code: 0 on success, 1 on failure. Errors are printed to
/// stderr.
pub fn run_verb(client: kube::Client, verb: Verb) -> futures::future::LocalBoxFuture<'static, u8> {
    // Boxed so that the future is compiled in this crate instead of in each caller.
    Box::pin(async move { run_with_context(&Context::new(client), verb).await })
}

/// Like [`run_verb`], with an explicit context.
pub(crate) async fn run_with_context(context: &Context, verb: Verb) -> u8 {
    let result = match verb {
        Verb::Get(options) => commands::get::get(context, options).await,
        Verb::Describe(options) => commands::describe::describe(context, options).await,
        Verb::Logs(options) => commands::logs::logs(context, options).await,
        Verb::Apply(options) => commands::apply::apply(context, options).await,
        Verb::Delete(options) => commands::delete::delete(context, options).await,
        Verb::Wait(options) => commands::wait::wait(context, options).await,
    };
    match result {
        Ok(()) => 0,
        // Exit quietly on a broken pipe.
        Err(Failure::ClosedPipe) => 0,
        Err(failure) => {
            context.terminal.write_stderr_line(&failure.to_string());
            1
        }
    }
}
