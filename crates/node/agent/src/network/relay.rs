//! A TCP relay for addresses that NAT cannot reach, such as the host's loopback.
//!
//! Only local Pods and the host are served, with total and per-Pod connection limits.

use std::net::SocketAddr;

use piecework_runtime::{bridge_netns, forwarding::AddressRange};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::{is_local, peer_limits::PeerLimiter};
use crate::{
    accept,
    limits::{MAX_RELAYED_CONNECTIONS, MAX_RELAYED_CONNECTIONS_PER_POD},
};

/// Relays connections to `target`. Dropping the future closes them.
pub async fn run(listener: TcpListener, target: SocketAddr, pods: AddressRange) {
    let mut limiter =
        PeerLimiter::new(MAX_RELAYED_CONNECTIONS, MAX_RELAYED_CONNECTIONS_PER_POD, pods);
    let mut connections = JoinSet::new();
    loop {
        let (stream, peer) = accept::next_connection(&listener, "a Pod connection").await;
        while connections.try_join_next().is_some() {}
        if !is_local(peer.ip(), pods) {
            continue;
        }
        let Some(permit) = limiter.try_acquire(peer.ip()) else {
            tracing::debug!(%peer, %target, "rejected connection: relay connection limit reached");
            continue;
        };
        connections.spawn(async move {
            if let Err(error) = relay(stream, target).await {
                tracing::debug!(%error, %peer, %target, "relayed connection failed");
            }
            drop(permit);
        });
    }
}

async fn relay(mut from: TcpStream, target: SocketAddr) -> std::io::Result<()> {
    let mut to = bridge_netns::connect(&target.to_string()).await?;
    from.set_nodelay(true)?;
    to.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut from, &mut to).await.map(|_| ())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn relays_data_and_half_close() {
        let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = target.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = target.accept().await.unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).await.unwrap();
            stream.write_all(text.to_uppercase().as_bytes()).await.unwrap();
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(run(listener, to, "10.4.8.0/22".parse().unwrap()));
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"hello").await.unwrap();
        stream.shutdown().await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert_eq!(response, "HELLO");
    }
}
