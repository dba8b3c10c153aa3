//! TCP listeners with the maximum accept backlog (`net.core.somaxconn`).
//!
//! With the usual default of 128, a burst of connections causes SYN retransmits and resets.

use std::{io, net::SocketAddr};

use rustix::net::listen;
use tokio::net::TcpListener;

/// Binds a listener in the current network namespace. Port 0 selects a free port.
pub fn bind(address: impl Into<SocketAddr>) -> io::Result<TcpListener> {
    TcpListener::from_std(bind_std(address.into())?)
}

/// Like [`bind`], for threads without a Tokio runtime.
pub(crate) fn bind_std(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    // The kernel lowers the backlog to its maximum.
    listen(&listener, i32::MAX)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn backlog_holds_a_burst_of_connections() {
        let listener = bind((std::net::Ipv4Addr::LOCALHOST, 0)).expect("loopback has a free port");
        let address = listener.local_addr().expect("it is bound");
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn")
            .ok()
            .and_then(|text| text.trim().parse().ok());
        // Nothing accepts, so a connection beyond the backlog would time out.
        let connect =
            |_| std::net::TcpStream::connect_timeout(&address, std::time::Duration::from_secs(60));
        (0..allowed.unwrap_or(usize::MAX).min(300))
            .map(connect)
            .collect::<Result<Vec<_>, _>>()
            .expect("all connections should fit in the backlog");
    }
}
