//! TCP listeners that a crowd may connect to at once.
//!
//! In: an address. Out: a listener with the longest queue that the kernel allows (`net.core.somaxconn`). Never: the libraries' queue of
//! 128: of a larger crowd the kernel makes some try again seconds later, and resets a few.

use std::{io, net::SocketAddr};

use nix::sys::socket::{Backlog, listen};
use tokio::net::TcpListener;

/// In the network namespace of this thread. Port 0: a free one.
pub fn bind(address: impl Into<SocketAddr>) -> io::Result<TcpListener> {
    TcpListener::from_std(bind_std(address.into())?)
}

/// For a thread that has no runtime.
pub(crate) fn bind_std(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listen(&listener, Backlog::MAXALLOWABLE)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_crowd_of_connections_can_wait_to_be_accepted() {
        let listener = bind((std::net::Ipv4Addr::LOCALHOST, 0)).expect("loopback has a free port");
        let address = listener.local_addr().expect("it is bound");
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").ok().and_then(|text| text.trim().parse().ok());
        // Nobody accepts, so one for which there is no room would wait for ever.
        let connect = |_| std::net::TcpStream::connect_timeout(&address, std::time::Duration::from_secs(60));
        (0..allowed.unwrap_or(usize::MAX).min(300)).map(connect).collect::<Result<Vec<_>, _>>().expect("there is room for all");
    }
}
