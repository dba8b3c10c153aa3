//! `piecework run`: a manifest in, its Jobs' logs out, their outcome as exit code.
//!
//! In: a manifest, an API server, a stream of interrupts. Out: logs on stdout, progress on stderr; 0 complete, 1 failed, 2 refused, 130
//! interrupted.
//! Never: leaves a Job behind after an interrupt; polls; drops a log line that the server delivered.

mod follow;
mod interrupt;
mod logs;
mod outcome;
mod printer;
mod progress;
mod submit;
mod ttl;

use crate::Context;
use crate::error::Failure;
use crate::limits::INTERRUPTED_OUTPUT_TIMEOUT;
use futures::{Stream, StreamExt, stream};
use progress::Progress;
use std::pin::{Pin, pin};

/// All Jobs completed.
pub const COMPLETE: u8 = 0;
/// A Job failed, or the server could not be reached.
pub const FAILED: u8 = 1;
/// The manifest cannot be read or is not accepted.
pub const REFUSED: u8 = 2;
/// 128 + SIGINT.
pub const INTERRUPTED: u8 = 130;

/// What to run.
#[derive(Debug, Clone)]
pub struct Request {
    /// A manifest's path, or `-` for standard input.
    pub file: String,
    /// For objects that name none.
    pub namespace: String,
    /// The server lives only as long as this run: nobody else could have made the namespaces that the manifest names.
    pub is_own_server: bool,
}

/// Runs the manifest to its end. `interrupts`: when the user wants to stop, and when he wants it at once.
pub async fn run(client: kube::Client, request: Request, interrupts: impl Stream<Item = ()>) -> u8 {
    run_boxed(client, request, Box::pin(interrupts)).await
}

/// Boxed so that the future is compiled in this crate instead of in each caller.
#[inline(never)]
fn run_boxed(
    client: kube::Client,
    request: Request,
    interrupts: futures::stream::LocalBoxStream<'_, ()>,
) -> futures::future::LocalBoxFuture<'_, u8> {
    Box::pin(async move { run_in(&Context::new(client), request, interrupts).await })
}

/// Like `run` with given streams.
pub(crate) async fn run_in(context: &Context, request: Request, interrupts: impl Stream<Item = ()>) -> u8 {
    // The end of the stream is no interrupt.
    let mut interrupts = pin!(interrupts.chain(stream::pending()));
    let Ok(mut progress) = Progress::start(&context.terminal).inspect_err(|failure| context.terminal.error(&failure.to_string())) else {
        return FAILED;
    };
    let code = to_its_end(context, &request, interrupts.as_mut(), &mut progress).await;
    progress.finish();
    tokio::select! {
        biased;
        // A run that went well has flushed its output before.
        _ = progress.flush() => code,
        _ = interrupts.next() => INTERRUPTED,
        () = tokio::time::sleep(INTERRUPTED_OUTPUT_TIMEOUT), if code == INTERRUPTED => code,
    }
}

async fn to_its_end(context: &Context, request: &Request, mut interrupts: Pin<&mut impl Stream<Item = ()>>, progress: &mut Progress) -> u8 {
    let mut jobs = Vec::new();
    match submit::submit(context, request, &mut jobs, progress, interrupts.next()).await.transpose() {
        None => return interrupt::stop(context, &jobs, None, interrupts, progress).await,
        Some(Ok(())) => {}
        Some(Err(refusal)) => {
            submit::withdraw(context, &jobs).await;
            progress.note(&refusal.text);
            return refusal.exit_code;
        }
    }
    let mut follower = follow::Follower::new(context, &jobs);
    let followed = tokio::select! {
        biased;
        _ = interrupts.next() => None,
        result = follower.until_finished(progress) => Some(result),
    };
    match followed {
        None => interrupt::stop(context, &jobs, Some(follower), interrupts, progress).await,
        Some(Ok(())) => {
            let drained = tokio::select! {
                biased;
                _ = interrupts.next() => None,
                result = follower.drain(progress) => Some(result),
            };
            ttl::give_back(context, request, &jobs, progress).await;
            match drained {
                None => {
                    follower.report(progress);
                    progress.note("interrupted before all logs were printed");
                    INTERRUPTED
                }
                Some(Err(failure)) if !matches!(failure, Failure::ClosedPipe) => broken(progress, &failure),
                Some(_) => follower.report(progress),
            }
        }
        // Nobody reads the log any more: stop as if interrupted, as other programs do in a pipe.
        Some(Err(Failure::ClosedPipe)) => {
            interrupt::stop(context, &jobs, Some(follower), interrupts, progress).await;
            FAILED
        }
        Some(Err(failure)) => {
            ttl::give_back(context, request, &jobs, progress).await;
            broken(progress, &failure)
        }
    }
}

fn broken(progress: &Progress, failure: &Failure) -> u8 {
    progress.finish();
    progress.note(&failure.to_string());
    FAILED
}
