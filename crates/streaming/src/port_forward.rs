//! Forwarded connections to ports of a Pod, over either protocol (spec/api.md 4.7).
//!
//! In: an upgraded socket and the protocol. Out: one pair of data and error streams for each connection. Never: connects to anything.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::error::OpenError;
use crate::{
    Protocol, Socket,
    limits::{MAX_PORTS, MAX_SPDY_STREAMS, STREAM_CHUNKS_QUEUED},
    negotiation::Messages,
    spdy::{self, SpdyStream},
    stream::{Connection, Incoming, Outgoing},
    websocket,
};

/// One connection that the client wants.
#[derive(Debug)]
pub struct PortConnection {
    pub port: u16,
    /// From the client.
    pub incoming: Incoming,
    /// To the client.
    pub outgoing: Outgoing,
    /// Says why the connection could not be made, or broke.
    pub error: Outgoing,
    /// Resolves when the client has given up the connection.
    pub reset: oneshot::Receiver<()>,
}

/// A port-forward with the connections that come over it.
#[derive(Debug)]
pub struct PortForward {
    pub connection: Connection,
    pub connections: mpsc::Receiver<PortConnection>,
    /// All connections are there from the beginning: when they have ended, so has the port-forward.
    pub fixed: bool,
}

impl PortForward {
    /// Takes over an upgraded connection. `ports`: those of the request, which only a plain WebSocket needs.
    ///
    /// # Errors
    /// Fails if the protocol is one for commands, or there are no ports or too many.
    pub async fn open(socket: impl Socket, protocol: Protocol, ports: &[u16]) -> Result<Self, OpenError> {
        match protocol {
            Protocol::WebSocketPorts(form) => Self::over_websocket(socket, ports, form).await,
            Protocol::SpdyPorts => Ok(Self::over_spdy(socket)),
            Protocol::TunnelledSpdyPorts => Ok(Self::over_spdy(websocket::tunnel(socket))),
            other => Err(OpenError::NotAPortProtocol(other)),
        }
    }

    async fn over_websocket(socket: impl Socket, ports: &[u16], form: Messages) -> Result<Self, OpenError> {
        check_ports(ports)?;
        let data: Vec<u8> = (0..ports.len()).map(|index| (2 * index) as u8).collect();
        let mut channels = websocket::serve(socket, &data, form, None);
        let (sender, connections) = mpsc::channel(ports.len());
        for (channel, port) in data.into_iter().zip(ports) {
            let (outgoing, error) =
                (Outgoing::new(u32::from(channel), channels.wire.clone()), Outgoing::new(u32::from(channel) + 1, channels.wire.clone()));
            // Every channel begins with its port.
            let first = Bytes::copy_from_slice(&port.to_le_bytes());
            let _ = outgoing.send(first.clone()).await;
            let _ = error.send(first).await;
            let Some(incoming) = channels.incoming.remove(&channel) else { continue };
            let (gone, reset) = oneshot::channel();
            let ended = channels.connection.gone();
            tokio::spawn(async move {
                ended.await;
                let _ = gone.send(());
            });
            let _ = sender.send(PortConnection { port: *port, incoming, outgoing, error, reset }).await;
        }
        Ok(PortForward { connection: channels.connection, connections, fixed: true })
    }

    fn over_spdy(socket: impl Socket) -> Self {
        let (connection, mut opened) = spdy::serve(socket);
        let (sender, connections) = mpsc::channel(STREAM_CHUNKS_QUEUED);
        tokio::spawn(async move {
            let mut pairs = Pairs::default();
            while let Some(stream) = opened.recv().await {
                if let Some(connection) = pairs.add(stream)
                    && sender.send(connection).await.is_err()
                {
                    return;
                }
            }
        });
        PortForward { connection, connections, fixed: false }
    }
}

/// Are these ports that a request over a plain WebSocket may name?
///
/// # Errors
/// What is wrong with them.
pub fn check_ports(ports: &[u16]) -> Result<(), OpenError> {
    match ports.len() {
        0 => Err(OpenError::MissingPorts),
        count if count > MAX_PORTS => Err(OpenError::TooManyPorts(count)),
        _ if ports.contains(&0) => Err(OpenError::ZeroPort),
        _ => Ok(()),
    }
}

/// Streams whose partner has not come yet, by request.
#[derive(Debug, Default)]
struct Pairs {
    waiting: BTreeMap<String, SpdyStream>,
}

impl Pairs {
    /// A stream of a request that is complete now makes a connection; a stream that makes no sense is dropped.
    fn add(&mut self, stream: SpdyStream) -> Option<PortConnection> {
        let request = stream.headers.get("requestid").unwrap_or_default().to_owned();
        let Some(partner) = self.waiting.remove(&request) else {
            self.waiting.retain(|_, waiting| waiting.reset.try_recv() == Err(oneshot::error::TryRecvError::Empty));
            if self.waiting.len() < MAX_SPDY_STREAMS {
                self.waiting.insert(request, stream);
            }
            return None;
        };
        let kind = |stream: &SpdyStream| stream.headers.get("streamtype").unwrap_or_default().to_owned();
        let (error, data) = match (kind(&partner).as_str(), kind(&stream).as_str()) {
            ("error", "data") => (partner, stream),
            ("data", "error") => (stream, partner),
            _ => return None,
        };
        let port = data.headers.get("port")?.parse().ok().filter(|port| *port > 0)?;
        Some(PortConnection { port, incoming: data.incoming, outgoing: data.outgoing, error: error.outgoing, reset: data.reset })
    }
}
