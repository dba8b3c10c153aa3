//! Waits for the end of one attempt.
//!
//! In: a running container, also one that an earlier agent started. Out: its exit, with the termination message that the Pod asked for.
//! Never: polls; an exit that the runtime did not report, except for a container of which it knows nothing any more.

use std::path::Path;

use k8s_openapi::api::core::v1::{Container, Pod};
use piecework_client::backoff::{Backoff, RetryLimits};
use piecework_runtime::{Error, Exit};

use crate::context::Context;
use crate::context::events;
use crate::limits::{FALLBACK_LOG_BYTES, FALLBACK_LOG_LINES, KILL_PATIENCE, WRITE_RETRY_BASE, WRITE_RETRY_CAP};
use crate::logs::last_bytes;

/// Resolves when the container has ended.
pub async fn exit_of(context: &Context, id: &str, container: Option<&Container>, log: &Path) -> Exit {
    with_message(end_of(context, id).await, container, log).await
}

/// The same, as the runtime tells it. Not when the runtime only does not answer.
pub async fn end_of(context: &Context, id: &str) -> Exit {
    let mut backoff = Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: WRITE_RETRY_CAP });
    loop {
        match context.runtime.wait_container(id).await {
            Ok(exit) => break exit,
            Err(Error::NotFound(_)) => break lost(context),
            Err(error) => {
                tracing::warn!(id, %error, "cannot wait for a container; trying again");
                tokio::time::sleep(backoff.fail()).await;
            }
        }
    }
}

/// Says why a Pod stays, if its container outlives SIGKILL.
pub async fn after_kill(context: &Context, pod: &Pod, container: &str, id: &str) {
    if tokio::time::timeout(KILL_PATIENCE, context.runtime.wait_container(id)).await.is_err() {
        let seconds = KILL_PATIENCE.as_secs();
        let message = format!("Container {container} is still there {seconds} s after SIGKILL: it may wait for a filesystem or a device");
        events::warning(context, pod, Some(container), "FailedKillPod", message);
    }
}

/// The end of the log as termination message, where the Pod asks for that and the container left none (spec/jobs.md 9.2).
pub async fn with_message(mut exit: Exit, container: Option<&Container>, log: &Path) -> Exit {
    let fallback = container.and_then(|container| container.termination_message_policy.as_deref()) == Some("FallbackToLogsOnError");
    if fallback && exit.exit_code != 0 && exit.termination_message.is_empty() && exit.start_error.is_none() {
        match last_bytes(log, FALLBACK_LOG_LINES, FALLBACK_LOG_BYTES).await {
            Ok(text) => exit.termination_message = text,
            Err(error) => tracing::warn!(log = %log.display(), %error, "cannot read the log for the termination message"),
        }
    }
    exit
}

fn lost(context: &Context) -> Exit {
    Exit {
        exit_code: 137,
        signal: None,
        oom_killed: false,
        start_error: None,
        lost: true,
        started_at: None,
        finished_at: context.clock.now(),
        termination_message: String::new(),
    }
}
