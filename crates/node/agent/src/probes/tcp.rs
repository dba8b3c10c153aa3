//! TCP probes and connection setup for the other network handlers.

use std::io;

use piecework_runtime::bridge_netns;
use tokio::net::TcpStream;

use super::{HandlerError, HandlerResult, format_authority};

/// Connects to a container.
///
/// # Errors
///
/// Returns [`HandlerError::Internal`] if the agent is out of file descriptors or memory, and
/// [`HandlerError::Unhealthy`] for other errors.
pub async fn connect(host: &str, port: u16) -> Result<TcpStream, HandlerError> {
    let authority = format_authority(host, port);
    bridge_netns::connect(&authority).await.map_err(|error| {
        let text = format!("dial tcp {authority}: {}", format_error(&error));
        // Resource exhaustion in the agent is not the container's fault.
        let is_internal = matches!(
            error.raw_os_error(),
            Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOBUFS)
        );
        if is_internal { HandlerError::Internal(text) } else { HandlerError::Unhealthy(text) }
    })
}

/// Formats the error like the kubelet, since scripts match on `connect: connection refused`.
fn format_error(error: &io::Error) -> String {
    let text = error.to_string();
    match error.raw_os_error() {
        Some(number) => format!(
            "connect: {}",
            text.strip_suffix(&format!(" (os error {number})")).unwrap_or(&text).to_lowercase()
        ),
        None => text,
    }
}

/// Checks that a connection can be opened.
///
/// # Errors
///
/// See [`connect`].
pub async fn check(host: &str, port: u16) -> HandlerResult {
    connect(host, port).await.map(|_| String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_match_upstream() {
        let cases = [
            (111, "connect: connection refused"),
            (113, "connect: no route to host"),
            (101, "connect: network is unreachable"),
        ];
        for (number, expected) in cases {
            assert_eq!(format_error(&io::Error::from_raw_os_error(number)), expected);
        }
        assert_eq!(format_error(&io::Error::other("no such host")), "no such host");
    }
}
