//! Makes one probe of one container.
//!
//! In: the kind that `step` chose. Out: one observation; a failure is told as an Event. Never: a schedule, a threshold, a retry.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, ExecAction, Pod, Probe, TCPSocketAction};

use super::http::Purpose;
use super::{Endpoint, Failure, authority, exec, grpc, http, port, tcp};
use crate::context::Context;
use crate::context::events;
use crate::go_duration;
use crate::limits::PROBED_END_PATIENCE;
use crate::pod::observed::Observation;
use crate::pod::probe::{self, Answer, ProbeKind, Thresholds};
use crate::resolve::expand::expand_words;

/// Asks once, within the probe's own timeout.
pub async fn probe(
    context: &Context,
    pod: &Pod,
    container: &Container,
    attempt: u32,
    id: &str,
    kind: ProbeKind,
    address: &str,
) -> Observation {
    let default = Probe::default();
    let probe = probe::of(container, kind).unwrap_or(&default);
    let timeout = Duration::try_from(probe::timeout(probe)).unwrap_or_default();
    let endpoint = Endpoint { container, id, address };
    let connected = AtomicBool::new(false);
    let answered = match tokio::time::timeout(timeout, ask(context, endpoint, probe, &connected)).await {
        Ok(answered) => answered,
        Err(_) => {
            let timeout = go_duration::spell(i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX));
            Err(Failure::Answered(too_late(endpoint, probe, &timeout, connected.load(Ordering::Relaxed))))
        }
    };
    // A container that ends takes its probe along, and is reported after it. For that it must not run again. Twice: containerd tells at
    // once only when it is asked.
    let has_ended = async || matches!(tokio::time::timeout(PROBED_END_PATIENCE, context.runtime.wait_container(id)).await, Ok(Ok(_)));
    let is_moot = answered.is_err() && kind != ProbeKind::Readiness && (has_ended().await || has_ended().await);
    let tell = |reason: &str, message: String| events::warning(context, pod, Some(&container.name), reason, message);
    let answer = match answered {
        Ok(warning) => {
            if let Some(text) = warning {
                tell("ProbeWarning", format!("{} probe warning: {text}", kind.title()));
            }
            Answer::Success
        }
        Err(_) if is_moot => Answer::Unknown,
        Err(Failure::Answered(text)) => {
            tell("Unhealthy", format!("{} probe failed: {text}", kind.title()));
            Answer::Failure
        }
        Err(Failure::Broken(text)) => {
            tell("Unhealthy", format!("{} probe errored and resulted in unknown state: {text}", kind.title()));
            Answer::Unknown
        }
    };
    let at = context.clock.now();
    Observation::Probed { container: container.name.clone(), attempt, kind, answer, thresholds: Thresholds::from(probe), at }
}

/// `Ok` with a text: a success that is worth a warning.
async fn ask(context: &Context, endpoint: Endpoint<'_>, probe: &Probe, connected: &AtomicBool) -> Result<Option<String>, Failure> {
    if let Some(action) = &probe.exec {
        return exec::run(context, endpoint, &expanded(endpoint.container, action), Purpose::Probe).await.map(|_| None);
    }
    if let Some(action) = &probe.http_get {
        let reply = http::get(endpoint, action, Purpose::Probe).await?;
        return match reply.status {
            200..300 => Ok(None),
            300..400 => Ok(Some(format!("Probe terminated redirects, Response body: {}", reply.body))),
            status => Err(Failure::Answered(format!("HTTP probe failed with statuscode: {status}"))),
        };
    }
    if let Some(action) = &probe.tcp_socket {
        return tcp::check(host(endpoint, action), port(endpoint.container, &action.port)?).await.map(|_| None);
    }
    if let Some(action) = &probe.grpc {
        let port = u16::try_from(action.port).map_err(|_| Failure::Broken(format!("invalid port number: {}", action.port)))?;
        return grpc::check(endpoint.address, port, action.service.as_deref().unwrap_or_default(), connected).await.map(|_| None);
    }
    Err(Failure::Broken("the probe has no handler".into()))
}

fn host<'a>(endpoint: Endpoint<'a>, action: &'a TCPSocketAction) -> &'a str {
    action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(endpoint.address)
}

/// `$(NAME)` stands for variables whose values the container itself names; of others nothing is known here.
fn expanded(container: &Container, action: &ExecAction) -> ExecAction {
    let variables = container.env.iter().flatten().map(|variable| (variable.name.clone(), variable.value.clone().unwrap_or_default()));
    let variables: BTreeMap<String, String> = variables.collect();
    ExecAction { command: action.command.as_ref().map(|words| expand_words(words, &variables)) }
}

/// What upstream says of a probe that took longer than its `timeoutSeconds`. `connected`: a gRPC probe had come as far as that.
fn too_late(endpoint: Endpoint<'_>, probe: &Probe, timeout: &str, connected: bool) -> String {
    if let Some(action) = &probe.exec {
        let command = expanded(endpoint.container, action).command.unwrap_or_default().join(" ");
        return format!("command timed out: {command:?} timed out after {timeout}");
    }
    if let Some(url) = probe.http_get.as_ref().and_then(|action| http::url(endpoint, action).ok()) {
        return format!("Get {url:?}: context deadline exceeded (Client.Timeout exceeded while awaiting headers)");
    }
    if let Some(action) = &probe.tcp_socket
        && let Ok(port) = port(endpoint.container, &action.port)
    {
        return format!("dial tcp {}: i/o timeout", authority(host(endpoint, action), port));
    }
    if connected {
        return format!("timeout: health rpc did not complete within {timeout}");
    }
    let place = probe.grpc.as_ref().map(|action| format!("{}:{}", endpoint.address, action.port)).unwrap_or_default();
    format!("timeout: failed to connect service {place:?} within {timeout}: context deadline exceeded")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn late_answers_in_upstreams_words() {
        let container: Container =
            piecework_codec::from_value(json!({"name": "c", "env": [{"name": "F", "value": "/f"}, {"name": "P", "valueFrom": {}}]}))
                .unwrap();
        let endpoint = Endpoint { container: &container, id: "i", address: "10.0.0.9" };
        let cases = [
            (json!({"exec": {"command": ["cat", "$(F)", "$(P)", "$(Q)"]}}), "command timed out: \"cat /f  $(Q)\" timed out after 2s"),
            (
                json!({"httpGet": {"port": 80, "path": "/x"}}),
                "Get \"http://10.0.0.9:80/x\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)",
            ),
            (json!({"tcpSocket": {"port": 80}}), "dial tcp 10.0.0.9:80: i/o timeout"),
            (json!({"grpc": {"port": 80}}), "timeout: failed to connect service \"10.0.0.9:80\" within 2s: context deadline exceeded"),
        ];
        for (probe, wanted) in cases {
            assert_eq!(too_late(endpoint, &serde_json::from_value(probe).unwrap(), "2s", false), wanted);
        }
        let grpc = serde_json::from_value(json!({"grpc": {"port": 80}})).unwrap();
        assert_eq!(too_late(endpoint, &grpc, "1m0s", true), "timeout: health rpc did not complete within 1m0s");
    }
}
