//! The client side of `run`, `submit` and `rerun`: creates Jobs and streams their output.
//!
//! Only the containers' stdout goes to stdout. The exit code is `COMPLETE`, `FAILED`,
//! `REJECTED` or `INTERRUPTED`. Interrupting a run deletes its Jobs.

mod bar;
mod execute;
mod follow;
mod interrupt;
mod printer;
mod progress;
mod rerun;
mod stdin;
mod workload;

use std::pin::pin;

use execute::submit_and_follow;
use futures::{Stream, StreamExt, stream};
use nix::sys::signal::Signal;
use piecework_jobs::submit::request::SubmitRequest;
use piecework_manifests::{
    error::{FAILED, INTERRUPTED},
    workload::Workload,
};
use progress::Progress;

use crate::{Context, ServerFlags, limits::INTERRUPTED_OUTPUT_TIMEOUT};

pub use rerun::{RerunSelection, prepare_rerun};
pub use workload::{AdaptOptions, ManifestFormat, ManifestSources, load_workload, print_workload};

/// The parameters of a run.
#[derive(Clone, Default)]
pub struct RunRequest {
    pub submit: SubmitRequest,
    /// Repeated in suggested commands.
    pub server_flags: ServerFlags,
    /// Where else to look if the Job to rerun is not found.
    pub not_found_hint: Option<String>,
    /// Start each line of output with its source.
    pub prefix: bool,
    /// A client that can upgrade its connection, to forward standard input. Unset if the Job reads
    /// that directly.
    pub stdin_client: Option<kube::Client>,
}

/// Creates the workload, follows it unless it is detached, and returns the exit code.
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
