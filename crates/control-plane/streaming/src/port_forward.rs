//! The server side of port forwarding, over WebSocket or SPDY (spec/api.md 4.7).
//!
//! Yields a data stream and an error stream for each forwarded connection. The caller connects them
//! to the Pod.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::{
    Protocol, Socket,
    error::OpenError,
    limits::{MAX_PORTS, MAX_SPDY_STREAMS, STREAM_QUEUE_CAPACITY},
    negotiation::MessageFormat,
    spdy::{self, SpdyStream},
    stream::{Connection, Incoming, Outgoing},
    websocket,
};

/// A connection requested by the client.
#[derive(Debug)]
pub struct PortConnection {
    pub port: u16,
    /// From the client.
    pub incoming: Incoming,
    /// To the client.
    pub outgoing: Outgoing,
    /// Reports why the connection failed.
    pub error: Outgoing,
    /// Resolves when the client resets the connection.
    pub reset: oneshot::Receiver<()>,
}

/// A port-forward session and its incoming connections.
#[derive(Debug)]
pub struct PortForward {
    /// The upgraded connection that carries the session.
    pub connection: Connection,
    /// The forwarded connections, in the order that the client requests them.
    pub connections: mpsc::Receiver<PortConnection>,
    /// Whether all connections exist from the start, so that the session ends when they do.
    pub has_fixed_connections: bool,
}

impl PortForward {
    /// Takes over an upgraded connection. `ports` comes from the query and is used only for a plain
    /// WebSocket.
    ///
    /// # Errors
    ///
    /// Returns [`OpenError`] if `protocol` is for exec or attach, or if [`check_ports`] fails.
    pub async fn open(
        socket: impl Socket,
        protocol: Protocol,
        ports: &[u16],
    ) -> Result<Self, OpenError> {
        match protocol {
            Protocol::WebSocketPorts(format) => Self::open_websocket(socket, ports, format).await,
            Protocol::SpdyPorts => Ok(Self::open_spdy(socket)),
            Protocol::TunnelledSpdyPorts => Ok(Self::open_spdy(websocket::start_tunnel(socket))),
            other => Err(OpenError::NotAPortProtocol(other)),
        }
    }

    async fn open_websocket(
        socket: impl Socket,
        ports: &[u16],
        format: MessageFormat,
    ) -> Result<Self, OpenError> {
        check_ports(ports)?;
        let data_channels: Vec<u8> = (0..ports.len()).map(|index| (2 * index) as u8).collect();
        let mut channels = websocket::serve(socket, &data_channels, format, None);
        let (sender, connections) = mpsc::channel(ports.len());
        for (channel, port) in data_channels.into_iter().zip(ports) {
            let outgoing = Outgoing::new(u32::from(channel), channels.write_queue.clone());
            let error = Outgoing::new(u32::from(channel) + 1, channels.write_queue.clone());
            // Every channel begins with its port.
            let port_prefix = Bytes::copy_from_slice(&port.to_le_bytes());
            let _ = outgoing.send(port_prefix.clone()).await;
            let _ = error.send(port_prefix).await;
            let Some(incoming) = channels.incoming.remove(&channel) else { continue };
            let (reset_sender, reset) = oneshot::channel();
            let disconnected = channels.connection.closed();
            tokio::spawn(async move {
                disconnected.await;
                let _ = reset_sender.send(());
            });
            let _ =
                sender.send(PortConnection { port: *port, incoming, outgoing, error, reset }).await;
        }
        Ok(PortForward {
            connection: channels.connection,
            connections,
            has_fixed_connections: true,
        })
    }

    fn open_spdy(socket: impl Socket) -> Self {
        let (connection, mut opened) = spdy::serve(socket);
        let (sender, connections) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        tokio::spawn(async move {
            let mut pending = PendingStreams::default();
            while let Some(stream) = opened.recv().await {
                if let Some(connection) = pending.add(stream)
                    && sender.send(connection).await.is_err()
                {
                    return;
                }
            }
        });
        PortForward { connection, connections, has_fixed_connections: false }
    }
}

/// Validates the ports of a plain WebSocket request.
///
/// # Errors
///
/// Returns [`OpenError`] if the list is empty, too long or contains port 0.
pub fn check_ports(ports: &[u16]) -> Result<(), OpenError> {
    match ports.len() {
        0 => Err(OpenError::MissingPorts),
        count if count > MAX_PORTS => Err(OpenError::TooManyPorts(count)),
        _ if ports.contains(&0) => Err(OpenError::ZeroPort),
        _ => Ok(()),
    }
}

/// Streams waiting for the other half of their pair, by request ID.
#[derive(Debug, Default)]
struct PendingStreams {
    waiting: BTreeMap<String, SpdyStream>,
}

impl PendingStreams {
    /// Adds a stream, and returns a connection if it completes a pair. Invalid pairs are dropped.
    fn add(&mut self, stream: SpdyStream) -> Option<PortConnection> {
        let request = stream.headers.get("requestid").unwrap_or_default().to_owned();
        let Some(partner) = self.waiting.remove(&request) else {
            self.waiting.retain(|_, waiting| {
                waiting.reset.try_recv() == Err(oneshot::error::TryRecvError::Empty)
            });
            if self.waiting.len() < MAX_SPDY_STREAMS {
                self.waiting.insert(request, stream);
            }
            return None;
        };
        let kind =
            |stream: &SpdyStream| stream.headers.get("streamtype").unwrap_or_default().to_owned();
        let (error, data) = match (kind(&partner).as_str(), kind(&stream).as_str()) {
            ("error", "data") => (partner, stream),
            ("data", "error") => (stream, partner),
            _ => return None,
        };
        let port = data.headers.get("port")?.parse().ok().filter(|port| *port > 0)?;
        Some(PortConnection {
            port,
            incoming: data.incoming,
            outgoing: data.outgoing,
            error: error.outgoing,
            reset: data.reset,
        })
    }
}
