//! A TCP load balancer in front of the servers, as recommended in
//! docs/operations/high-availability.md.
//!
//! The test supplies the servers' health. Like a real balancer, it closes connections to a server
//! that becomes unhealthy.

use std::{net::SocketAddr, time::Duration};

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Forwards each connection to the next healthy server in round-robin order. `healthy` has one
/// entry per server.
pub async fn serve(
    listener: TcpListener,
    servers: Vec<SocketAddr>,
    healthy: watch::Receiver<Vec<bool>>,
) {
    for offset in 0..usize::MAX {
        let Ok((client, _)) = listener.accept().await else { continue };
        tokio::spawn(proxy(client, offset, servers.clone(), healthy.clone()));
    }
}

async fn proxy(
    mut client: TcpStream,
    offset: usize,
    servers: Vec<SocketAddr>,
    mut healthy: watch::Receiver<Vec<bool>>,
) {
    for index in (offset..offset + servers.len()).map(|index| index % servers.len()) {
        if !healthy.borrow()[index] {
            continue;
        }
        let Ok(Ok(mut server)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(servers[index])).await
        else {
            continue;
        };
        tokio::select! {
            biased;
            _ = healthy.wait_for(|healthy| !healthy[index]) => {}
            _ = copy_bidirectional(&mut client, &mut server) => {}
        }
        return;
    }
}
