//! Serves DNS over UDP and TCP on the bridge address.
//!
//! Only local Pods and the host are served. Forwarded queries and TCP connections are limited both
//! in total and per Pod.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
};

use hickory_proto::op::{Message, ResponseCode};
use piecework_runtime::{
    bridge_netns,
    forwarding::{Protocol, ServiceAddress},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::watch,
    task::JoinSet,
    time::timeout,
};

use super::{
    aliases::AliasChain,
    message::{self, DnsRequest},
    upstream,
    zone::{Answer, Zone},
};
use crate::{
    accept,
    limits::{
        DNS_CONNECTION_IDLE, MAX_DNS_CONNECTIONS, MAX_DNS_CONNECTIONS_PER_POD, MAX_DNS_QUERIES,
        MAX_DNS_QUERIES_PER_POD,
    },
    network::{is_local, peer_limits::PeerLimiter, services::Services},
};

const PORT: u16 = 53;
/// Longer UDP requests are truncated and fail to parse.
const MAX_REQUEST_BYTES: usize = 4096;
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The server's bound sockets.
pub struct Sockets {
    udp: UdpSocket,
    tcp: TcpListener,
}

/// Binds port 53, or ephemeral ports if a host resolver already uses it. The caller must install
/// `Sockets::redirects`.
///
/// # Errors
///
/// Fails if the ephemeral ports cannot be bound either.
pub async fn bind(address: Ipv4Addr) -> io::Result<Sockets> {
    let bind_port = async |port| {
        let socket_address = SocketAddr::from((address, port));
        Ok(Sockets {
            udp: bridge_netns::bind_udp(socket_address).await?,
            tcp: bridge_netns::listen(socket_address)?,
        })
    };
    match bind_port(PORT).await {
        Err(_) => bind_port(0).await,
        bound => bound,
    }
}

impl Sockets {
    /// Returns the redirects from port 53 to the bound ports, if they differ.
    pub fn redirects(&self) -> Vec<(ServiceAddress, SocketAddrV4)> {
        let redirect = |(protocol, bound): (Protocol, io::Result<SocketAddr>)| match bound {
            Ok(SocketAddr::V4(bound)) if bound.port() != PORT => {
                Some((ServiceAddress { address: *bound.ip(), protocol, port: PORT }, bound))
            }
            _ => None,
        };
        [(Protocol::Udp, self.udp.local_addr()), (Protocol::Tcp, self.tcp.local_addr())]
            .into_iter()
            .filter_map(redirect)
            .collect()
    }
}

/// The node's DNS server.
pub struct Server {
    pub zone: Zone,
    pub services: watch::Receiver<Arc<Services>>,
}

enum RequestAction {
    Respond(Vec<u8>),
    /// Forward the last name in the chain to an upstream resolver.
    Forward(Box<Message>, Box<AliasChain>),
    Ignore,
}

impl Server {
    /// Creates a server that resolves names in `zone` from the latest `services`.
    pub fn new(zone: Zone, services: watch::Receiver<Arc<Services>>) -> Arc<Self> {
        Arc::new(Server { zone, services })
    }

    /// Serves requests until the future is dropped.
    pub async fn run(self: Arc<Self>, sockets: Sockets) {
        tokio::join!(
            Arc::clone(&self).serve_udp(Arc::new(sockets.udp)),
            self.serve_tcp(sockets.tcp)
        );
    }

    async fn serve_udp(self: Arc<Self>, socket: Arc<UdpSocket>) {
        let mut forwarded = JoinSet::new();
        let mut limiter =
            PeerLimiter::new(MAX_DNS_QUERIES, MAX_DNS_QUERIES_PER_POD, self.zone.pods);
        let mut buffer = vec![0; MAX_REQUEST_BYTES];
        loop {
            while forwarded.try_join_next().is_some() {}
            let (length, peer) = match socket.recv_from(&mut buffer).await {
                Ok(received) => received,
                // Usually caused by an earlier response that was undeliverable.
                Err(error) => {
                    tracing::debug!(%error, "failed to receive DNS request");
                    continue;
                }
            };
            if !self.is_allowed(peer.ip()) {
                continue;
            }
            match self.handle(&buffer[..length], true) {
                RequestAction::Respond(bytes) => respond(&socket, &bytes, peer).await,
                RequestAction::Forward(request, chain) => match limiter.try_acquire(peer.ip()) {
                    Some(permit) => {
                        let socket = Arc::clone(&socket);
                        let bytes = buffer[..length].to_vec();
                        let zone = self.zone.clone();
                        forwarded.spawn(async move {
                            respond(
                                &socket,
                                &forward(&zone, &request, &bytes, *chain, true).await,
                                peer,
                            )
                            .await;
                            drop(permit);
                        });
                    }
                    None => {
                        respond(
                            &socket,
                            &message::encode_error(&request, ResponseCode::ServFail),
                            peer,
                        )
                        .await
                    }
                },
                RequestAction::Ignore => {}
            }
        }
    }

    async fn serve_tcp(self: Arc<Self>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        let mut limiter =
            PeerLimiter::new(MAX_DNS_CONNECTIONS, MAX_DNS_CONNECTIONS_PER_POD, self.zone.pods);
        loop {
            let (stream, peer) = accept::next_connection(&listener, "a DNS connection").await;
            if self.is_allowed(peer.ip())
                && let Some(permit) = limiter.try_acquire(peer.ip())
            {
                let server = Arc::clone(&self);
                connections.spawn(async move {
                    // Broken and idle connections are simply closed.
                    let _ = server.serve_connection(stream).await;
                    drop(permit);
                });
            }
            while connections.try_join_next().is_some() {}
        }
    }

    /// Handles one query at a time, so the connection limit also bounds forwarded queries.
    async fn serve_connection(&self, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let mut request =
                vec![0; usize::from(timeout(DNS_CONNECTION_IDLE, stream.read_u16()).await??)];
            timeout(DNS_CONNECTION_IDLE, stream.read_exact(&mut request)).await??;
            let response = match self.handle(&request, false) {
                RequestAction::Respond(bytes) => bytes,
                RequestAction::Forward(message, chain) => {
                    forward(&self.zone, &message, &request, *chain, false).await
                }
                RequestAction::Ignore => return Ok(()),
            };
            let length = u16::try_from(response.len()).map_err(io::Error::other)?;
            timeout(
                DNS_CONNECTION_IDLE,
                stream.write_all(&[&length.to_be_bytes(), response.as_slice()].concat()),
            )
            .await??;
        }
    }

    fn is_allowed(&self, peer: IpAddr) -> bool {
        is_local(peer, self.zone.pods)
    }

    fn handle(&self, bytes: &[u8], udp: bool) -> RequestAction {
        match message::parse(bytes) {
            DnsRequest::Query(request, query) => {
                let services = Arc::clone(&self.services.borrow());
                let mut chain =
                    AliasChain::follow(&self.zone, &services, query.name(), query.query_type());
                let answer = std::mem::replace(&mut chain.answer, Answer::OutOfZone);
                match message::encode_response(&request, &self.zone, &chain.aliases, answer, udp) {
                    Some(response) => RequestAction::Respond(response),
                    None => RequestAction::Forward(request, Box::new(chain)),
                }
            }
            DnsRequest::Unsupported(bytes) => RequestAction::Respond(bytes),
            DnsRequest::Invalid => RequestAction::Ignore,
        }
    }
}

/// Forwards a query to the host's resolvers. `resolv.conf` is reread each time because it changes
/// when the host switches networks.
async fn forward(
    zone: &Zone,
    request: &Message,
    bytes: &[u8],
    chain: AliasChain,
    udp: bool,
) -> Vec<u8> {
    let servers =
        upstream::parse_servers(&tokio::fs::read_to_string(RESOLV_CONF).await.unwrap_or_default());
    let response = async {
        if chain.aliases.is_empty() {
            return upstream::query(&servers, bytes, udp).await;
        }
        let query = chain.encode_upstream_query(request)?;
        let mut upstream_response = upstream::query(&servers, &query, udp).await?;
        if Message::from_vec(&upstream_response).is_ok_and(|parsed| parsed.metadata.truncation) {
            upstream_response = upstream::query(&servers, &query, false).await?;
        }
        let chain = chain.with_response(&upstream_response)?;
        message::encode_response(request, zone, &chain.aliases, chain.answer, udp)
    };
    response.await.unwrap_or_else(|| message::encode_error(request, ResponseCode::ServFail))
}

async fn respond(socket: &UdpSocket, bytes: &[u8], peer: SocketAddr) {
    if let Err(error) = socket.send_to(bytes, peer).await {
        tracing::debug!(%error, %peer, "failed to send DNS response");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use hickory_proto::{
        op::{Message, Query},
        rr::{Name, RecordType},
    };

    use super::*;

    /// Starts a server whose Pod CIDR is on loopback. Returns its UDP and TCP addresses and an
    /// encoded query.
    async fn serve() -> (SocketAddr, SocketAddr, Vec<u8>) {
        let zone = Zone {
            domain: "cluster.local".into(),
            services: "10.96.0.0/12".parse().unwrap(),
            pods: "127.4.0.0/22".parse().unwrap(),
            api: Ipv4Addr::new(10, 96, 0, 1),
        };
        let (_sender, services) = watch::channel(Arc::default());
        let bound = Sockets {
            udp: UdpSocket::bind("127.0.0.1:0").await.unwrap(),
            tcp: TcpListener::bind("127.0.0.1:0").await.unwrap(),
        };
        let udp = bound.udp.local_addr().unwrap();
        let tcp = bound.tcp.local_addr().unwrap();
        tokio::spawn(Server::new(zone, services).run(bound));
        let mut request = Message::query();
        request.add_query(Query::query(
            Name::from_ascii("kubernetes.default.svc.cluster.local.").unwrap(),
            RecordType::A,
        ));
        (udp, tcp, request.to_vec().unwrap())
    }

    #[tokio::test]
    async fn udp_and_tcp_responses_match() {
        let (udp, tcp, query) = serve().await;
        let by_udp = upstream::query(&[udp], &query, true).await.unwrap();
        let by_tcp = upstream::query(&[tcp], &query, false).await.unwrap();
        assert_eq!(by_udp, by_tcp);
        let response = Message::from_vec(&by_udp).unwrap();
        assert_eq!(response.answers[0].data.to_string(), "10.96.0.1");
    }

    #[tokio::test]
    async fn limits_connections_per_pod() {
        let (_, tcp, query) = serve().await;
        let query_from = async |pod: u8| {
            let socket = tokio::net::TcpSocket::new_v4()?;
            socket.bind(([127, 4, 0, pod], 0).into())?;
            let mut stream = socket.connect(tcp).await?;
            stream.write_all(&[&[0, query.len() as u8], query.as_slice()].concat()).await?;
            stream.read_u16().await.map(|_| stream)
        };
        let mut held = Vec::new();
        for _ in 0..MAX_DNS_CONNECTIONS_PER_POD {
            held.push(query_from(2).await.unwrap());
        }
        assert!(query_from(2).await.is_err() && query_from(3).await.is_ok());
    }
}
