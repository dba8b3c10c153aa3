//! Runs one lifecycle hook of one container.
//!
//! In: the container that has it. Out: how it went; a failure is told as an Event. Never: a time limit (the machine decides when it waits
//! no longer).

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Pod};

use super::http::Purpose;
use super::{Answered, Endpoint, Failure, exec, http};
use crate::context::Context;
use crate::context::events;
use crate::pod::attempt::Hook;
use crate::pod::spec;

/// After the start.
pub async fn post_start(context: &Context, pod: &Pod, container: &Container, id: &str, address: &str) -> Hook {
    run(context, pod, Endpoint { container, id, address }, spec::post_start(container), "PostStartHook").await
}

/// Before the stop signal.
pub async fn pre_stop(context: &Context, pod: &Pod, container: &Container, id: &str, address: &str) -> Hook {
    run(context, pod, Endpoint { container, id, address }, spec::pre_stop(container), "PreStopHook").await
}

async fn run(context: &Context, pod: &Pod, endpoint: Endpoint<'_>, handler: Option<&LifecycleHandler>, title: &str) -> Hook {
    let Some(handler) = handler else { return Hook::Done };
    match ask(context, endpoint, handler).await {
        Ok(_) => Hook::Done,
        Err(failure) => {
            // What the container answered may hold secrets, which Events must not: it is in this agent's log only, as upstream.
            tracing::info!(container = endpoint.container.name, why = failure.text(), "{title} failed");
            events::warning(context, pod, Some(&endpoint.container.name), &format!("Failed{title}"), format!("{title} failed"));
            Hook::Failed
        }
    }
}

async fn ask(context: &Context, endpoint: Endpoint<'_>, handler: &LifecycleHandler) -> Answered {
    if let Some(action) = &handler.exec {
        return exec::run(context, endpoint, action, Purpose::Lifecycle).await;
    }
    if let Some(action) = &handler.http_get {
        // Any answer will do: a hook tells the container something, it does not ask.
        return http::get(endpoint, action, Purpose::Lifecycle).await.map(|reply| reply.body);
    }
    if let Some(action) = &handler.sleep {
        let seconds = u64::try_from(action.seconds).unwrap_or(0);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        return Ok(String::new());
    }
    Err(Failure::Broken("the hook has no handler that this node runs".into()))
}
