//! Runs probes and lifecycle hooks through their exec, HTTP, TCP and gRPC handlers.
//!
//! `pod::probe` schedules probes and applies their thresholds.

mod exec;
mod grpc;
pub mod hook;
mod http;
pub mod prober;
mod tcp;

use k8s_openapi::{api::core::v1::Container, apimachinery::pkg::util::intstr::IntOrString};

/// The container that a probe or hook targets.
#[derive(Debug, Clone, Copy)]
pub struct HandlerEndpoint<'a> {
    pub container: &'a Container,
    /// The runtime's ID of the current attempt.
    pub id: &'a str,
    /// The Pod's address as reachable from the host.
    pub address: &'a str,
}

/// A failed probe or hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandlerError {
    /// The container reported a failure or did not respond in time.
    Unhealthy(String),
    /// The handler could not be executed.
    Internal(String),
}

impl HandlerError {
    /// Returns the error message or the handler's output.
    pub fn message(&self) -> &str {
        match self {
            HandlerError::Unhealthy(text) | HandlerError::Internal(text) => text,
        }
    }
}

/// The output of a probe or hook handler.
pub type HandlerResult = Result<String, HandlerError>;

/// Resolves a numeric or named container port.
///
/// # Errors
///
/// Returns upstream's message if the name is unknown or the number is out of range.
pub fn resolve_port(container: &Container, port: &IntOrString) -> Result<u16, HandlerError> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let ports = container.ports.iter().flatten();
            let named = ports
                .filter(|candidate| candidate.name.as_ref() == Some(name))
                .map(|candidate| candidate.container_port)
                .next();
            let unknown = || {
                HandlerError::Internal(format!("strconv.Atoi: parsing {name:?}: invalid syntax"))
            };
            named.or_else(|| name.parse().ok()).ok_or_else(unknown)?
        }
    };
    let valid = u16::try_from(number).ok().filter(|number| *number != 0);
    valid.ok_or_else(|| HandlerError::Internal(format!("invalid port number: {number}")))
}

/// `host:port`, with brackets around an IPv6 address.
pub fn format_authority(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn ports_by_number_and_name() {
        let container: Container = piecework_codec::from_value(
            serde_json::json!({"name": "c", "ports": [{"name": "web", "containerPort": 8080}]}),
        )
        .unwrap();
        let cases = [
            (IntOrString::Int(80), Some(80)),
            (IntOrString::String("web".into()), Some(8080)),
            (IntOrString::String("9".into()), Some(9)),
            (IntOrString::String("nope".into()), None),
            (IntOrString::Int(0), None),
            (IntOrString::Int(70_000), None),
        ];
        for (input, expected) in cases {
            assert_eq!(resolve_port(&container, &input).ok(), expected, "{input:?}");
        }
        let unknown = resolve_port(&container, &IntOrString::String("nope".into())).unwrap_err();
        assert_eq!(unknown.message(), "strconv.Atoi: parsing \"nope\": invalid syntax");
        assert_eq!(
            (format_authority("::1", 80).as_str(), format_authority("10.0.0.1", 80).as_str()),
            ("[::1]:80", "10.0.0.1:80")
        );
    }
}
