//! Executes a single probe and reports failures as Events. Scheduling and thresholds are in
//! `pod::probe`.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use k8s_openapi::api::core::v1::{Container, ExecAction, Pod, Probe, TCPSocketAction};

use super::{
    HandlerEndpoint, HandlerError, exec, format_authority, grpc,
    http::{self, HandlerPurpose},
    resolve_port, tcp,
};
use crate::{
    context::{Context, events},
    go_duration,
    limits::PROBE_EXIT_WAIT,
    pod::{
        observed::Observation,
        probe::{self, ProbeKind, ProbeResult, ProbeThresholds},
    },
    resolve::expand::expand_args,
};

/// Runs the probe once, subject to its `timeoutSeconds`.
pub async fn run_probe(
    context: &Context,
    pod: &Pod,
    container: &Container,
    attempt: u32,
    id: &str,
    kind: ProbeKind,
    address: &str,
) -> Observation {
    let default = Probe::default();
    let probe = probe::get(container, kind).unwrap_or(&default);
    let timeout = Duration::try_from(probe::timeout(probe)).unwrap_or_default();
    let endpoint = HandlerEndpoint { container, id, address };
    let connected = AtomicBool::new(false);
    let outcome = match tokio::time::timeout(
        timeout,
        run_handler(context, endpoint, probe, &connected),
    )
    .await
    {
        Ok(outcome) => outcome,
        Err(_) => {
            let timeout =
                go_duration::format_millis(i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX));
            Err(HandlerError::Unhealthy(format_timeout_message(
                endpoint,
                probe,
                &timeout,
                connected.load(Ordering::Relaxed),
            )))
        }
    };
    // An exiting container fails its probe before the exit is reported, which must not trigger a
    // restart. Check twice, because containerd reports an exit promptly only when queried.
    let has_exited = async || {
        matches!(
            tokio::time::timeout(PROBE_EXIT_WAIT, context.runtime.wait_container(id)).await,
            Ok(Ok(_))
        )
    };
    let exited = outcome.is_err()
        && kind != ProbeKind::Readiness
        && (has_exited().await || has_exited().await);
    let warn = |reason: &str, message: String| {
        events::publish_warning(context, pod, Some(&container.name), reason, message)
    };
    let result = match outcome {
        Ok(warning) => {
            if let Some(text) = warning {
                warn("ProbeWarning", format!("{} probe warning: {text}", kind.title()));
            }
            ProbeResult::Success
        }
        Err(_) if exited => ProbeResult::Unknown,
        Err(HandlerError::Unhealthy(text)) => {
            warn("Unhealthy", format!("{} probe failed: {text}", kind.title()));
            ProbeResult::Failure
        }
        Err(HandlerError::Internal(text)) => {
            warn(
                "Unhealthy",
                format!("{} probe errored and resulted in unknown state: {text}", kind.title()),
            );
            ProbeResult::Unknown
        }
    };
    let at = context.clock.now();
    Observation::Probed {
        container: container.name.clone(),
        attempt,
        kind,
        result,
        thresholds: ProbeThresholds::from(probe),
        at,
    }
}

/// Runs the probe's handler. `Ok(Some(_))` is a success with a warning.
async fn run_handler(
    context: &Context,
    endpoint: HandlerEndpoint<'_>,
    probe: &Probe,
    connected: &AtomicBool,
) -> Result<Option<String>, HandlerError> {
    if let Some(action) = &probe.exec {
        return exec::run(
            context,
            endpoint,
            &expand_command(endpoint.container, action),
            HandlerPurpose::Probe,
        )
        .await
        .map(|_| None);
    }
    if let Some(action) = &probe.http_get {
        let reply = http::get(endpoint, action, HandlerPurpose::Probe).await?;
        return match reply.status {
            200..300 => Ok(None),
            300..400 => {
                Ok(Some(format!("Probe terminated redirects, Response body: {}", reply.body)))
            }
            status => {
                Err(HandlerError::Unhealthy(format!("HTTP probe failed with statuscode: {status}")))
            }
        };
    }
    if let Some(action) = &probe.tcp_socket {
        return tcp::check(
            select_host(endpoint, action),
            resolve_port(endpoint.container, &action.port)?,
        )
        .await
        .map(|_| None);
    }
    if let Some(action) = &probe.grpc {
        let port = u16::try_from(action.port)
            .map_err(|_| HandlerError::Internal(format!("invalid port number: {}", action.port)))?;
        return grpc::check(
            endpoint.address,
            port,
            action.service.as_deref().unwrap_or_default(),
            connected,
        )
        .await
        .map(|_| None);
    }
    Err(HandlerError::Internal("the probe has no handler".into()))
}

fn select_host<'a>(endpoint: HandlerEndpoint<'a>, action: &'a TCPSocketAction) -> &'a str {
    action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(endpoint.address)
}

/// Expands `$(NAME)` in the command, using only the literal values in the container's `env`.
fn expand_command(container: &Container, action: &ExecAction) -> ExecAction {
    let variables = container
        .env
        .iter()
        .flatten()
        .map(|variable| (variable.name.clone(), variable.value.clone().unwrap_or_default()));
    let variables: BTreeMap<String, String> = variables.collect();
    ExecAction { command: action.command.as_ref().map(|args| expand_args(args, &variables)) }
}

/// Returns upstream's timeout message. `connected` is `true` if a gRPC probe had connected.
fn format_timeout_message(
    endpoint: HandlerEndpoint<'_>,
    probe: &Probe,
    timeout: &str,
    connected: bool,
) -> String {
    if let Some(action) = &probe.exec {
        let command =
            expand_command(endpoint.container, action).command.unwrap_or_default().join(" ");
        return format!("command timed out: {command:?} timed out after {timeout}");
    }
    if let Some(url) =
        probe.http_get.as_ref().and_then(|action| http::format_url(endpoint, action).ok())
    {
        return format!(
            "Get {url:?}: context deadline exceeded (Client.Timeout exceeded while awaiting \
             headers)"
        );
    }
    if let Some(action) = &probe.tcp_socket
        && let Ok(port) = resolve_port(endpoint.container, &action.port)
    {
        return format!(
            "dial tcp {}: i/o timeout",
            format_authority(select_host(endpoint, action), port)
        );
    }
    if connected {
        return format!("timeout: health rpc did not complete within {timeout}");
    }
    let address = probe
        .grpc
        .as_ref()
        .map(|action| format!("{}:{}", endpoint.address, action.port))
        .unwrap_or_default();
    format!(
        "timeout: failed to connect service {address:?} within {timeout}: context deadline exceeded"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn timeout_messages_match_upstream() {
        let container: Container = piecework_codec::from_value(json!({
            "name": "c",
            "env": [{"name": "F", "value": "/f"}, {"name": "P", "valueFrom": {}}],
        }))
        .unwrap();
        let endpoint = HandlerEndpoint { container: &container, id: "i", address: "10.0.0.9" };
        let cases = [
            (
                json!({"exec": {"command": ["cat", "$(F)", "$(P)", "$(Q)"]}}),
                "command timed out: \"cat /f  $(Q)\" timed out after 2s",
            ),
            (
                json!({"httpGet": {"port": 80, "path": "/x"}}),
                "Get \"http://10.0.0.9:80/x\": context deadline exceeded (Client.Timeout exceeded \
                 while awaiting headers)",
            ),
            (json!({"tcpSocket": {"port": 80}}), "dial tcp 10.0.0.9:80: i/o timeout"),
            (
                json!({"grpc": {"port": 80}}),
                "timeout: failed to connect service \"10.0.0.9:80\" within 2s: context deadline \
                 exceeded",
            ),
        ];
        for (probe, expected) in cases {
            assert_eq!(
                format_timeout_message(
                    endpoint,
                    &serde_json::from_value(probe).unwrap(),
                    "2s",
                    false
                ),
                expected
            );
        }
        let grpc = serde_json::from_value(json!({"grpc": {"port": 80}})).unwrap();
        assert_eq!(
            format_timeout_message(endpoint, &grpc, "1m0s", true),
            "timeout: health rpc did not complete within 1m0s"
        );
    }
}
