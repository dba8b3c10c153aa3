//! Opens a TCP connection to a container, and closes it.
//!
//! In: host and port. Out: whether something listens. Never: a byte of data.

use std::io;

use piecework_runtime::bridge_netns;
use tokio::net::TcpStream;

use super::{Answered, Failure, authority};

/// Connects.
pub async fn connect(host: &str, port: u16) -> Result<TcpStream, Failure> {
    let authority = authority(host, port);
    bridge_netns::connect(&authority).await.map_err(|error| {
        let text = format!("dial tcp {authority}: {}", reason(&error));
        // What the agent has run out of says nothing of the container.
        let own = matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOBUFS));
        if own { Failure::Broken(text) } else { Failure::Answered(text) }
    })
}

/// As Kubernetes' own probes say it: scripts look for `connect: connection refused`.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    match error.raw_os_error() {
        Some(number) => format!("connect: {}", text.strip_suffix(&format!(" (os error {number})")).unwrap_or(&text).to_lowercase()),
        None => text,
    }
}

/// Success when the connection opens.
pub async fn check(host: &str, port: u16) -> Answered {
    connect(host, port).await.map(|_| String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_read_as_upstreams() {
        let cases = [(111, "connect: connection refused"), (113, "connect: no route to host"), (101, "connect: network is unreachable")];
        for (number, wanted) in cases {
            assert_eq!(reason(&io::Error::from_raw_os_error(number)), wanted);
        }
        assert_eq!(reason(&io::Error::other("no such host")), "no such host");
    }
}
