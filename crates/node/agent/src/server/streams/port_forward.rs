//! Forwards client connections to a Pod's ports until the client disconnects or the sandbox is
//! removed.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use piecework_runtime::{Duplex, Error, Runtime, bridge_netns};
use piecework_streaming::{Incoming, Outgoing, PortConnection, PortForward};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf},
    sync::Semaphore,
    task::JoinSet,
    time::timeout,
};

use crate::limits::{MAX_FORWARDED_CONNECTIONS, PORT_LINGER, STREAM_READ_BYTES};

/// Process-wide, like the file descriptor limit.
static CONNECTION_PERMITS: Semaphore = Semaphore::const_new(MAX_FORWARDED_CONNECTIONS);

/// The Pod to forward connections to.
pub struct ForwardTarget {
    pub runtime: Arc<dyn Runtime>,
    pub sandbox: String,
    /// `NAME_NAMESPACE`, for messages.
    pub pod: String,
    /// The Pod IP to dial from outside. `None` dials loopback inside the Pod's network namespace.
    pub address: Option<String>,
}

impl ForwardTarget {
    async fn dial(&self, port: u16) -> Result<Box<dyn Duplex>, Error> {
        let Some(address) = &self.address else {
            return self.runtime.dial(&self.sandbox, port).await;
        };
        let Some(ip) = parse_routable_ip(address) else {
            return Err(Error::Unsupported(format!(
                "the Pod has no routable address (its IP is {address:?})"
            )));
        };
        let socket = bridge_netns::connect(&SocketAddr::new(ip, port).to_string()).await;
        let socket = socket
            .map_err(|source| Error::Io { context: format!("connect to {address}"), source })?;
        let _ = socket.set_nodelay(true);
        Ok(Box::new(socket))
    }
}

/// Parses a Pod IP, rejecting addresses that would reach the host itself.
fn parse_routable_ip(text: &str) -> Option<IpAddr> {
    let address: IpAddr = text.parse().ok()?;
    Some(address.to_canonical()).filter(|address| {
        !address.is_loopback() && !address.is_unspecified() && !address.is_multicast()
    })
}

/// Forwards connections until the client disconnects or no more connections are possible.
pub async fn forward(target: ForwardTarget, client: PortForward) {
    let PortForward { connection, mut connections, has_fixed_connections } = client;
    let target = Arc::new(target);
    let disconnected = connection.closed();
    tokio::pin!(disconnected);
    let mut running = JoinSet::new();
    let mut accepting = true;
    loop {
        tokio::select! {
            biased;
            () = &mut disconnected => return,
            Some(result) = running.join_next() => match result {
                Ok(Ok(())) | Err(_) => {}
                // The Pod has ended.
                Ok(Err(SandboxGone)) => break,
            },
            request = connections.recv(), if accepting => match request {
                Some(request) => {
                    running.spawn(forward_connection(Arc::clone(&target), request));
                }
                None => accepting = false,
            },
        }
        if has_fixed_connections && !accepting && running.is_empty() {
            break;
        }
    }
    drop(connections);
    running.shutdown().await;
    connection.close().await;
}

/// The Pod's sandbox no longer exists.
struct SandboxGone;

async fn forward_connection(
    target: Arc<ForwardTarget>,
    request: PortConnection,
) -> Result<(), SandboxGone> {
    let PortConnection { port, incoming, outgoing, error, reset } = request;
    let permit = CONNECTION_PERMITS.try_acquire();
    let dialled = match &permit {
        Ok(_) => target.dial(port).await,
        Err(_) => Err(Error::Failed(format!(
            "the node has reached its limit of {MAX_FORWARDED_CONNECTIONS} forwarded connections"
        ))),
    };
    let sandbox_gone = matches!(dialled, Err(Error::NotFound(_)));
    match dialled {
        Ok(socket) => {
            let (read, write) = tokio::io::split(socket);
            tokio::select! {
                biased;
                // An error means that the stream ended without a reset, so both directions finish
                // on their own.
                Ok(()) = reset => {}
                () = run_both_directions(
                    copy_from_client(incoming, write),
                    copy_to_client(read, &outgoing)
                ) => {}
            }
        }
        Err(cause) => {
            let text = format!(
                "error forwarding port {port} to pod {}, uid {}: {cause}",
                target.pod, target.sandbox
            );
            let _ = error.send(Bytes::from(text)).await;
            drop(incoming);
        }
    }
    outgoing.end().await;
    error.end().await;
    if sandbox_gone { Err(SandboxGone) } else { Ok(()) }
}

/// Runs both directions. After the client half-closes, the response is still delivered. After the
/// Pod closes, the client gets only `PORT_LINGER`, because old kubectl and WebSocket clients wait
/// for the stream to end before closing.
async fn run_both_directions(up: impl Future<Output = ()>, down: impl Future<Output = ()>) {
    tokio::pin!(up, down);
    tokio::select! {
        biased;
        () = &mut down => {
            let _ = timeout(PORT_LINGER, up).await;
        }
        () = &mut up => down.await,
    }
}

async fn copy_from_client(mut incoming: Incoming, mut socket: WriteHalf<Box<dyn Duplex>>) {
    while let Some(bytes) = incoming.recv().await {
        if socket.write_all(&bytes).await.is_err() {
            return;
        }
    }
    let _ = socket.shutdown().await;
}

async fn copy_to_client(mut socket: ReadHalf<Box<dyn Duplex>>, outgoing: &Outgoing) {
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
    fn rejects_non_routable_addresses() {
        let rows = [
            ("10.1.2.3", true),
            ("", false),
            ("0.0.0.0", false),
            ("127.0.0.1", false),
            ("::ffff:127.0.0.1", false),
            ("localhost", false),
        ];
        for (text, expected) in rows {
            assert_eq!(parse_routable_ip(text).is_some(), expected, "{text:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_ends_on_pod_close_but_not_client_close() {
        run_both_directions(pending(), ready(())).await;
        let response_time = PORT_LINGER * 60;
        assert!(
            timeout(response_time / 2, run_both_directions(ready(()), sleep(response_time)))
                .await
                .is_err(),
            "the response is still pending"
        );
    }
}
