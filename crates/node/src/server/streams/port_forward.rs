//! Forwarded connections into a Pod.
//!
//! In: connections that a client wants. Out: sockets inside the Pod, joined to them. Never: goes on when the Pod's sandbox is gone.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use piecework_runtime::{Duplex, Error, Runtime, bridge_netns};
use piecework_streaming::{Incoming, Outgoing, PortConnection, PortForward};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::limits::{FORWARDED_CONNECTIONS, PORT_LINGER, STREAM_READ_BYTES};

/// Of the process, as its file descriptors are.
static PLACES: Semaphore = Semaphore::const_new(FORWARDED_CONNECTIONS);

/// Whose ports.
pub struct Target {
    pub runtime: Arc<dyn Runtime>,
    pub sandbox: String,
    /// `NAME_NAMESPACE`, for messages.
    pub pod: String,
    /// The Pod's address, for connections from outside; None: they are made inside, where its loopback is.
    pub address: Option<String>,
}

impl Target {
    async fn dial(&self, port: u16) -> Result<Box<dyn Duplex>, Error> {
        let Some(address) = &self.address else { return self.runtime.dial(&self.sandbox, port).await };
        let Some(own) = own_address(address) else {
            return Err(Error::Unsupported(format!("the Pod has no address that others reach it by, only {address:?}")));
        };
        let socket = bridge_netns::connect(&SocketAddr::new(own, port).to_string()).await;
        let socket = socket.map_err(|source| Error::Io { context: format!("connect to {address}"), source })?;
        let _ = socket.set_nodelay(true);
        Ok(Box::new(socket))
    }
}

/// None where a connection would end on this machine itself.
fn own_address(text: &str) -> Option<IpAddr> {
    let address: IpAddr = text.parse().ok()?;
    Some(address.to_canonical()).filter(|address| !address.is_loopback() && !address.is_unspecified() && !address.is_multicast())
}

/// Runs until the client has left, or no connection can come any more.
pub async fn forward(target: Target, client: PortForward) {
    let PortForward { connection, mut connections, fixed } = client;
    let target = Arc::new(target);
    let gone = connection.gone();
    tokio::pin!(gone);
    let mut running = JoinSet::new();
    let mut more = true;
    loop {
        tokio::select! {
            biased;
            () = &mut gone => return,
            Some(ended) = running.join_next() => match ended {
                Ok(Ok(())) | Err(_) => {}
                // The Pod has ended.
                Ok(Err(Vanished)) => break,
            },
            wanted = connections.recv(), if more => match wanted {
                Some(wanted) => {
                    running.spawn(one(Arc::clone(&target), wanted));
                }
                None => more = false,
            },
        }
        if fixed && !more && running.is_empty() {
            break;
        }
    }
    drop(connections);
    running.shutdown().await;
    connection.close().await;
}

/// There is no sandbox to connect into.
struct Vanished;

async fn one(target: Arc<Target>, wanted: PortConnection) -> Result<(), Vanished> {
    let PortConnection { port, incoming, outgoing, error, reset } = wanted;
    let place = PLACES.try_acquire();
    let dialled = match &place {
        Ok(_) => target.dial(port).await,
        Err(_) => Err(Error::Failed(format!("this node forwards {FORWARDED_CONNECTIONS} connections already"))),
    };
    let vanished = matches!(dialled, Err(Error::NotFound(_)));
    match dialled {
        Ok(socket) => {
            let (read, write) = tokio::io::split(socket);
            tokio::select! {
                biased;
                // An error means that the stream is over for another reason than a reset: then both directions end by themselves.
                Ok(()) = reset => {}
                () = both(from_client(incoming, write), to_client(read, &outgoing)) => {}
            }
        }
        Err(why) => {
            let text = format!("error forwarding port {port} to pod {}, uid {}: {why}", target.pod, target.sandbox);
            let _ = error.send(Bytes::from(text)).await;
            drop(incoming);
        }
    }
    outgoing.end().await;
    error.end().await;
    if vanished { Err(Vanished) } else { Ok(()) }
}

/// A client that has nothing more to say still wants its answer. One whose answer has ended may not know: old kubectl and the WebSocket
/// protocols wait for the stream's end before they let go.
async fn both(up: impl Future<Output = ()>, down: impl Future<Output = ()>) {
    tokio::pin!(up, down);
    tokio::select! {
        biased;
        () = &mut down => {
            let _ = timeout(PORT_LINGER, up).await;
        }
        () = &mut up => down.await,
    }
}

async fn from_client(mut incoming: Incoming, mut socket: WriteHalf<Box<dyn Duplex>>) {
    while let Some(bytes) = incoming.recv().await {
        if socket.write_all(&bytes).await.is_err() {
            return;
        }
    }
    let _ = socket.shutdown().await;
}

async fn to_client(mut socket: ReadHalf<Box<dyn Duplex>>, outgoing: &Outgoing) {
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(STREAM_READ_BYTES);
        match socket.read_buf(&mut buffer).await {
            Ok(0) | Err(_) => break,
            Ok(_) => {
                if outgoing.send(buffer.split().freeze()).await.is_err() {
                    return;
                }
            }
        }
    }
    outgoing.end().await;
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::sleep;

    use super::*;

    #[test]
    fn addresses_of_pods() {
        let rows =
            [("10.1.2.3", true), ("", false), ("0.0.0.0", false), ("127.0.0.1", false), ("::ffff:127.0.0.1", false), ("localhost", false)];
        for (text, expected) in rows {
            assert_eq!(own_address(text).is_some(), expected, "{text:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_pods_side_ends_a_connection_and_the_clients_does_not() {
        both(pending(), ready(())).await;
        let answer = PORT_LINGER * 60;
        assert!(timeout(answer / 2, both(ready(()), sleep(answer))).await.is_err(), "the answer is still coming");
    }
}
