//! Runs container lifecycle hooks and reports failures as Events. Hooks have no timeout here; the
//! state machine decides when to stop waiting.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Pod};

use super::{
    HandlerEndpoint, HandlerError, HandlerResult, exec,
    http::{self, HandlerPurpose},
};
use crate::{
    context::{Context, events},
    pod::{attempt::HookState, spec},
};

/// Runs the `postStart` hook.
pub async fn run_post_start(
    context: &Context,
    pod: &Pod,
    container: &Container,
    id: &str,
    address: &str,
) -> HookState {
    run(
        context,
        pod,
        HandlerEndpoint { container, id, address },
        spec::post_start(container),
        "PostStartHook",
    )
    .await
}

/// Runs the `preStop` hook.
pub async fn run_pre_stop(
    context: &Context,
    pod: &Pod,
    container: &Container,
    id: &str,
    address: &str,
) -> HookState {
    run(
        context,
        pod,
        HandlerEndpoint { container, id, address },
        spec::pre_stop(container),
        "PreStopHook",
    )
    .await
}

async fn run(
    context: &Context,
    pod: &Pod,
    endpoint: HandlerEndpoint<'_>,
    handler: Option<&LifecycleHandler>,
    title: &str,
) -> HookState {
    let Some(handler) = handler else { return HookState::Done };
    match execute(context, endpoint, handler).await {
        Ok(_) => HookState::Done,
        Err(failure) => {
            // The output may contain secrets, so it goes only to the agent's log and not into the
            // Event, as upstream.
            tracing::info!(
                container = endpoint.container.name,
                error = failure.message(),
                "{title} failed"
            );
            events::publish_warning(
                context,
                pod,
                Some(&endpoint.container.name),
                &format!("Failed{title}"),
                format!("{title} failed"),
            );
            HookState::Failed
        }
    }
}

async fn execute(
    context: &Context,
    endpoint: HandlerEndpoint<'_>,
    handler: &LifecycleHandler,
) -> HandlerResult {
    if let Some(action) = &handler.exec {
        return exec::run(context, endpoint, action, HandlerPurpose::Lifecycle).await;
    }
    if let Some(action) = &handler.http_get {
        // Any HTTP status counts as success, since a hook is only a notification.
        return http::get(endpoint, action, HandlerPurpose::Lifecycle)
            .await
            .map(|reply| reply.body);
    }
    if let Some(action) = &handler.sleep {
        let seconds = u64::try_from(action.seconds).unwrap_or(0);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        return Ok(String::new());
    }
    Err(HandlerError::Internal("the hook has no supported handler".into()))
}
