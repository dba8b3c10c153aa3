//! Runs a program in a container and looks at how it ends.
//!
//! In: a command. Out: the start of what it printed; its exit code decides. Never: a shell (the command is not a line of one).

use std::pin::pin;

use futures::future::join;
use k8s_openapi::api::core::v1::ExecAction;
use piecework_runtime::{ExecSpec, Output};
use tokio::io::{AsyncReadExt, copy, sink};
use tokio::time::timeout;

use super::http::Purpose;
use super::{Answered, Endpoint, Failure};
use crate::context::Context;
use crate::limits::{HANDLER_OUTPUT_GRACE, PROBE_BODY_BYTES};

/// Success when it ends with 0.
pub async fn run(context: &Context, endpoint: Endpoint<'_>, action: &ExecAction, purpose: Purpose) -> Answered {
    let args = action.command.clone().unwrap_or_default();
    // A probe that took too long is not left running: the next ones would pile up.
    let specification = ExecSpec { args, ends_with_caller: true, ..ExecSpec::default() };
    let broken = |error: piecework_runtime::Error| Failure::Broken(error.to_string());
    let process = context.runtime.exec(endpoint.id, &specification).await.map_err(broken)?;
    let (mut printed, mut complaints, mut exit) = (Vec::new(), Vec::new(), process.exit);
    let (mut stdout, mut stderr) = (process.stdout, process.stderr);
    let code = {
        let mut output = pin!(join(start_of(&mut stdout, &mut printed), start_of(&mut stderr, &mut complaints)));
        tokio::select! {
            biased;
            _ = &mut output => exit.await,
            code = &mut exit => {
                let _ = timeout(HANDLER_OUTPUT_GRACE, output).await;
                code
            }
        }
    };
    // What a hook has left running would die of its next line. These tasks end with the container; those of probes would pile up.
    for mut stream in [stdout, stderr].into_iter().flatten().filter(|_| purpose == Purpose::Lifecycle) {
        tokio::spawn(async move { copy(&mut stream, &mut sink()).await });
    }
    // To the letter: whoever matches an Event's message finds what the program printed.
    let text = [printed, complaints].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    if code.map_err(broken)? == 0 { Ok(text) } else { Err(Failure::Answered(text)) }
}

/// The first bytes; the rest is read, so that the program is not held up, and dropped.
async fn start_of(stream: &mut Option<Output>, bytes: &mut Vec<u8>) {
    let Some(stream) = stream else { return };
    let limit = u64::try_from(PROBE_BODY_BYTES).unwrap_or(u64::MAX);
    // A stream that breaks has said all that it will.
    let _ = copy(&mut (&mut *stream).take(limit), bytes).await;
    let _ = copy(stream, &mut sink()).await;
}
