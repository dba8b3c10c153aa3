//! Runs exec probes and hooks. The command is executed directly, without a shell.

use std::pin::pin;

use futures::future::join;
use k8s_openapi::api::core::v1::ExecAction;
use piecework_runtime::{ExecSpec, Output};
use tokio::{
    io::{AsyncReadExt, copy, sink},
    time::timeout,
};

use super::{HandlerEndpoint, HandlerError, HandlerResult, http::HandlerPurpose};
use crate::{
    context::Context,
    limits::{HANDLER_OUTPUT_GRACE, PROBE_BODY_BYTES},
};

/// Runs the command in the container and returns the start of its output.
///
/// # Errors
///
/// Returns [`HandlerError::Unhealthy`] for a non-zero exit code and [`HandlerError::Internal`] if
/// the command cannot be run.
pub async fn run(
    context: &Context,
    endpoint: HandlerEndpoint<'_>,
    action: &ExecAction,
    purpose: HandlerPurpose,
) -> HandlerResult {
    let args = action.command.clone().unwrap_or_default();
    // Kill a probe that times out, or its processes would pile up.
    let spec = ExecSpec { args, kill_on_drop: true, ..ExecSpec::default() };
    let internal = |error: piecework_runtime::Error| HandlerError::Internal(error.to_string());
    let process = context.runtime.exec(endpoint.id, &spec).await.map_err(internal)?;
    let mut stdout_bytes = Vec::new();
    let mut stderr_bytes = Vec::new();
    let mut exit = process.exit;
    let mut stdout = process.stdout;
    let mut stderr = process.stderr;
    let code = {
        let mut output = pin!(join(
            capture_prefix(&mut stdout, &mut stdout_bytes),
            capture_prefix(&mut stderr, &mut stderr_bytes)
        ));
        tokio::select! {
            biased;
            _ = &mut output => exit.await,
            code = &mut exit => {
                let _ = timeout(HANDLER_OUTPUT_GRACE, output).await;
                code
            }
        }
    };
    // Keep draining a hook's output, or its background processes would die on their next write.
    // These tasks last until the container exits, so they would pile up for probes.
    for mut stream in
        [stdout, stderr].into_iter().flatten().filter(|_| purpose == HandlerPurpose::Lifecycle)
    {
        tokio::spawn(async move { copy(&mut stream, &mut sink()).await });
    }
    // Keep the output verbatim, since clients match on Event messages.
    let text = [stdout_bytes, stderr_bytes]
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .concat();
    if code.map_err(internal)? == 0 { Ok(text) } else { Err(HandlerError::Unhealthy(text)) }
}

/// Captures the first `PROBE_BODY_BYTES` and discards the rest, so that the process does not block.
async fn capture_prefix(stream: &mut Option<Output>, bytes: &mut Vec<u8>) {
    let Some(stream) = stream else { return };
    let limit = u64::try_from(PROBE_BODY_BYTES).unwrap_or(u64::MAX);
    // Treat a read error as end of output.
    let _ = copy(&mut (&mut *stream).take(limit), bytes).await;
    let _ = copy(stream, &mut sink()).await;
}
