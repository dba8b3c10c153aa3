//! Passes connections on: from an address that Pods reach to one that only this machine reaches.
//!
//! In: a listener, a target. Out: bytes, both ways. Never: looks at them; serves a peer that is neither a Pod here nor this machine; more
//! connections than `RELAYED_CONNECTIONS` at a time; lets one Pod take the others' places.

use std::net::SocketAddr;

use piecework_runtime::{bridge_netns, forwarding::AddressRange};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::is_local;
use super::peer_limits::Places;
use crate::accept;
use crate::limits::{RELAYED_CONNECTIONS, RELAYED_CONNECTIONS_OF_A_POD};

/// Runs until it is dropped; connections end with it.
pub async fn run(listener: TcpListener, target: SocketAddr, pods: AddressRange) {
    let mut places = Places::new(RELAYED_CONNECTIONS, RELAYED_CONNECTIONS_OF_A_POD, pods);
    let mut connections = JoinSet::new();
    loop {
        let (stream, peer) = accept::next(&listener, "a connection of a Pod").await;
        while connections.try_join_next().is_some() {}
        if !is_local(peer.ip(), pods) {
            continue;
        }
        let Some(place) = places.take(peer.ip()) else {
            tracing::debug!(%peer, %target, "closed a connection: its peer, or all together, have too many");
            continue;
        };
        connections.spawn(async move {
            if let Err(error) = pass(stream, target).await {
                tracing::debug!(%error, %peer, %target, "a relayed connection broke");
            }
            drop(place);
        });
    }
}

async fn pass(mut from: TcpStream, target: SocketAddr) -> std::io::Result<()> {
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
    async fn bytes_go_both_ways_and_ends_are_told() {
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
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "HELLO");
    }
}
