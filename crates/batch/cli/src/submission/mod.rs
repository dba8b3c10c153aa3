//! The client side of `run`, `submit` and `rerun`: creates Jobs and streams their output.
//!
//! Only the containers' stdout goes to stdout. The exit code is `COMPLETE`, `FAILED`,
//! `REJECTED`, `DETACHED`, `INTERRUPTED` or `CLOSED_PIPE`. Interrupting a run stops its Jobs.

mod dry_run;
mod execute;
pub(crate) mod files;
mod follow;
mod interrupt;
mod item_input;
mod load;
mod printer;
mod progress;
mod rerun;
mod schedule;
mod stdin;
mod workload;

use std::{
    path::PathBuf,
    pin::pin,
    sync::{Arc, atomic::AtomicBool},
};

pub use dry_run::{ManifestFormat, print_workload};
use execute::submit_and_follow;
use futures::{Stream, StreamExt, future::LocalBoxFuture, stream};
use jiff::SignedDuration;
pub use load::{AdaptOptions, FieldOptions, ManifestSources, load_workload};
use nix::sys::signal::Signal;
use piecework_client::untyped::{ApiClient, Reporter, object::SelectedObject};
use piecework_jobs::{
    object::fields::reads_stdin,
    results::output::reader::OutputOrder,
    submit::{request::SubmitRequest, submission::Submission},
    suggestion::suggest,
};
use piecework_manifests::{
    document::Document,
    error::{COMPLETE, FAILED, INTERRUPTED, RunError},
    rollout::Rollout,
};
use progress::Progress;
pub use rerun::{RerunSelection, prepare_rerun};
pub use workload::Workload;

use crate::{Context, ServerFlags, limits::INTERRUPTED_OUTPUT_TIMEOUT, terminal::Terminal};

/// The options that choose how a run prints output.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct OutputOptions {
    /// Print the items' output in input order, not as they finish.
    #[arg(short, long, conflicts_with = "line_buffer")]
    pub keep_order: bool,
    /// Print lines as they are written, mixing items. With --retries, only in a terminal.
    #[arg(long)]
    pub line_buffer: bool,
    /// Start each line of output with its item's input or index.
    #[arg(long, alias = "tag")]
    pub prefix: bool,
    /// Print only the items' output, unexpected problems and the explanation of a failure.
    #[arg(short, long)]
    pub quiet: bool,
}

impl OutputOptions {
    /// Returns a terminal that honours `--quiet`.
    pub fn open_terminal(self) -> Terminal {
        let mut terminal = Terminal::standard();
        terminal.is_quiet = self.quiet;
        terminal
    }

    fn to_order(self) -> OutputOrder {
        match (self.keep_order, self.line_buffer) {
            (true, _) => OutputOrder::Input,
            (_, true) => OutputOrder::Live,
            _ => OutputOrder::Finished,
        }
    }
}

/// The parameters of a run.
#[derive(Clone, Default)]
pub struct RunRequest {
    pub submit: SubmitRequest,
    /// Repeated in suggested commands.
    pub server_flags: ServerFlags,
    /// Where else to look if the Job to rerun is not found.
    pub not_found_hint: Option<String>,
    /// Printed last if the run gets to its end.
    pub final_note: Option<String>,
    pub output: OutputOptions,
    /// Set for `--resume`.
    pub resumes: bool,
    /// Whether a detached Job is printed as a line of JSON instead of its name.
    pub prints_json: bool,
    /// Set if the server's history ends with the run, so that nothing can be rerun.
    pub scratch_history: Option<Arc<ScratchHistory>>,
    /// The `--job-backoff-cap` of a temporary server.
    pub backoff_cap: Option<SignedDuration>,
    /// The directory of `--upload`, to which collected files return.
    pub upload: Option<PathBuf>,
    /// A client that can upgrade its connection, to forward standard input. Unset if the Job reads
    /// that directly.
    pub stdin_client: Option<kube::Client>,
}

/// The history and content of `run --no-history`.
pub struct ScratchHistory {
    /// Set by the run if they have the only copy of a collected file.
    pub is_needed: AtomicBool,
    /// The data directory in which the caller must then keep them.
    pub kept_path: PathBuf,
}

/// Returns the `results` command for `job`.
fn suggest_results(client: &ApiClient, job: &SelectedObject) -> String {
    suggest(client, &job.namespace, &["results", &job.name])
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
    Box::pin(async move {
        let context = Context::new(client, request.output.open_terminal());
        let context = context.for_server(&request.server_flags);
        run_with_context(&context, workload, request, interrupts).await
    })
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
        .inspect_err(|failure| context.terminal.write_stderr_line(&failure.to_message()))
    else {
        return FAILED;
    };
    let running =
        submit_and_follow(context, workload, &request, interrupts.as_mut(), &mut progress);
    let code = Box::pin(running).await;
    if let Some(note) = request.final_note.as_ref().filter(|_| matches!(code, COMPLETE | FAILED)) {
        progress.inform(note);
    }
    progress.finish();
    tokio::select! {
        biased;
        // A successful run has already flushed and checked its output.
        _ = progress.flush() => code,
        _ = interrupts.next() => INTERRUPTED,
        () = tokio::time::sleep(INTERRUPTED_OUTPUT_TIMEOUT), if code == INTERRUPTED => code,
    }
}

/// Takes the steps of a submission to a running server up to the creation of its objects.
/// Returns them, with the Jobs as they would be sent.
///
/// # Errors
///
/// Fails if the submission would.
pub fn check(
    client: kube::Client,
    mut workload: Workload,
    request: RunRequest,
) -> LocalBoxFuture<'static, Result<Vec<Document>, RunError>> {
    Box::pin(async move {
        let terminal = Terminal::standard();
        let client =
            Context::new(client, terminal.clone()).for_server(&request.server_flags).client;
        let mut request = request.submit;
        // A resume must not wait for a running Job.
        request.detach |= !workload.has_job(reads_stdin);
        workload.resume(&client, &request, |_| {}).await?;
        let mut submission = Submission::new(&client, &request).await?;
        submission.is_only_checked = true;
        let mut rollout = Rollout::default();
        workload.prepare(&mut submission, &mut rollout, &terminal).await?;
        let mut documents = workload.list_all_documents()?;
        rollout.write_jobs(&mut documents)?;
        Ok(documents)
    })
}
