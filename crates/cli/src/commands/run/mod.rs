//! The client side of `run`, `submit` and `rerun`: creates Jobs and streams their output.
//!
//! Only the containers' stdout goes to stdout. The exit code is [`COMPLETE`], [`FAILED`],
//! [`REJECTED`] or [`INTERRUPTED`]. Interrupting a run deletes its Jobs.

mod adapt;
mod bar;
mod check;
mod dependencies;
pub mod detached;
mod execute;
mod follow;
mod gpus;
mod inputs;
mod interrupt;
mod item_reader;
mod line_writer;
mod log_reader;
mod logs;
mod outcome;
mod prefix;
mod preflight;
mod printer;
mod progress;
mod rerun;
mod selection;
mod services;
mod stages;
mod stdin;
mod submit;
mod ttl;
mod webhooks;
mod workload;

use std::{
    pin::pin,
    sync::{Arc, OnceLock},
};

pub use adapt::AdaptOptions;
pub use check::{Check, CheckHost, PodReferences};
use execute::submit_and_follow;
use futures::{Stream, StreamExt, stream};
pub use gpus::GpuSource;
use nix::sys::signal::Signal;
use progress::Progress;
pub use rerun::{RerunSelection, prepare_rerun, recount_successes};
pub use submit::RunError;
pub use workload::{ManifestFormat, ManifestSources, Workload};

use crate::{Context, ServerFlags, job::Caller, limits::INTERRUPTED_OUTPUT_TIMEOUT};

/// All Jobs completed.
pub const COMPLETE: u8 = 0;
/// A Job failed, some output is missing, or the server could not be reached.
pub const FAILED: u8 = 1;
/// The manifest is unreadable or was rejected, or cannot run here.
pub const REJECTED: u8 = 2;
/// The run was interrupted (128 + SIGINT).
pub const INTERRUPTED: u8 = 130;

/// The parameters of a run.
#[derive(Clone, Default)]
pub struct RunRequest {
    /// The namespace for objects that do not specify one.
    pub namespace: String,
    /// Set if the server exists only for this run. Namespaces used by the manifest are then created
    /// automatically.
    pub is_ephemeral_server: bool,
    /// The address of a running server, for messages.
    pub server_url: Option<String>,
    /// Repeated in suggested commands.
    pub server_flags: ServerFlags,
    /// Where else to look if the Job to rerun is not found.
    pub not_found_hint: Option<String>,
    /// Print the names of the Jobs instead of following them.
    pub detach: bool,
    /// Start each line of output with its source.
    pub prefix: bool,
    /// Unset in the dashboard, whose own environment must not reach a Job.
    pub caller: Option<Caller>,
    /// A client that can upgrade its connection, to forward standard input. Unset if the Job reads
    /// that directly.
    pub stdin_client: Option<kube::Client>,
    /// Receives the UID of each created Job, or of its original if it is a rerun.
    pub original_uids: Arc<OnceLock<Vec<String>>>,
}

/// Creates the workload, follows it unless `request.detach` is set, and returns the exit code.
///
/// The first item of `interrupts` stops the run gracefully, and commands receive that signal. The
/// second forces it.
#[inline(never)]
pub fn run(
    client: kube::Client,
    workload: Workload,
    request: RunRequest,
    interrupts: stream::LocalBoxStream<'_, Signal>,
) -> futures::future::LocalBoxFuture<'_, u8> {
    // Boxed so that the future is compiled in this crate instead of in each caller.
    Box::pin(
        async move { run_with_context(&Context::new(client), workload, request, interrupts).await },
    )
}

/// Like [`run`], with an explicit context.
pub(crate) async fn run_with_context(
    context: &Context,
    workload: Workload,
    request: RunRequest,
    interrupts: impl Stream<Item = Signal>,
) -> u8 {
    // The end of the stream must not count as an interrupt.
    let mut interrupts = pin!(interrupts.chain(stream::pending()));
    let Ok(mut progress) = Progress::start(&context.terminal)
        .inspect_err(|failure| context.terminal.write_stderr_line(&failure.to_string()))
    else {
        return FAILED;
    };
    let code =
        submit_and_follow(context, workload, &request, interrupts.as_mut(), &mut progress).await;
    progress.finish();
    tokio::select! {
        biased;
        // A successful run has already flushed and checked its output.
        _ = progress.flush() => code,
        _ = interrupts.next() => INTERRUPTED,
        () = tokio::time::sleep(INTERRUPTED_OUTPUT_TIMEOUT), if code == INTERRUPTED => code,
    }
}
