//! The server's sockets: UDP and TCP on the bridge's address.
//!
//! In: requests of Pods and of this machine. Out: responses. Never: a response to anybody else; more than `DNS_QUESTIONS` questions to
//! other resolvers and `DNS_CONNECTIONS` TCP connections at a time; all of them for one Pod.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use hickory_proto::op::{Message, ResponseCode};
use piecework_runtime::bridge_netns;
use piecework_runtime::forwarding::{Protocol, Virtual};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::aliases::Chain;
use super::message::{self, Request};
use super::upstream;
use super::zone::{Answer, Zone};
use crate::accept;
use crate::limits::{DNS_CONNECTION_IDLE, DNS_CONNECTIONS, DNS_CONNECTIONS_OF_A_POD, DNS_QUESTIONS, DNS_QUESTIONS_OF_A_POD};
use crate::network::is_local;
use crate::network::peer_limits::Places;
use crate::network::services::Services;

const PORT: u16 = 53;
/// Longer requests over UDP are cut, and then not understood.
const REQUEST_BYTES: usize = 4096;
const RESOLVERS: &str = "/etc/resolv.conf";

/// Sockets that are bound and not served yet.
pub struct Bound {
    udp: UdpSocket,
    tcp: TcpListener,
}

/// Takes port 53 of the address. Where a resolver of the machine has it, any ports do: `Bound::detours` must lead to them.
pub async fn bind(address: Ipv4Addr) -> io::Result<Bound> {
    let at = async |port| {
        let place = SocketAddr::from((address, port));
        Ok(Bound { udp: bridge_netns::receive(place).await?, tcp: bridge_netns::listen(place)? })
    };
    match at(PORT).await {
        Err(_) => at(0).await,
        bound => bound,
    }
}

impl Bound {
    /// Where Pods ask, and where that has to end if it is not the same.
    pub fn detours(&self) -> Vec<(Virtual, SocketAddrV4)> {
        let detour = |(protocol, bound): (Protocol, io::Result<SocketAddr>)| match bound {
            Ok(SocketAddr::V4(bound)) if bound.port() != PORT => Some((Virtual { address: *bound.ip(), protocol, port: PORT }, bound)),
            _ => None,
        };
        [(Protocol::Udp, self.udp.local_addr()), (Protocol::Tcp, self.tcp.local_addr())].into_iter().filter_map(detour).collect()
    }
}

/// The server of one node.
pub struct Server {
    pub zone: Zone,
    pub services: watch::Receiver<Arc<Services>>,
}

enum Outcome {
    Respond(Vec<u8>),
    /// Another resolver has to be asked, about the end of the chain.
    Ask(Box<Message>, Box<Chain>),
    Silence,
}

impl Server {
    pub fn new(zone: Zone, services: watch::Receiver<Arc<Services>>) -> Arc<Self> {
        Arc::new(Server { zone, services })
    }

    /// Runs until it is dropped.
    pub async fn run(self: Arc<Self>, bound: Bound) {
        tokio::join!(Arc::clone(&self).serve_udp(Arc::new(bound.udp)), self.serve_tcp(bound.tcp));
    }

    async fn serve_udp(self: Arc<Self>, socket: Arc<UdpSocket>) {
        let mut asking = JoinSet::new();
        let mut places = Places::new(DNS_QUESTIONS, DNS_QUESTIONS_OF_A_POD, self.zone.pods);
        let mut buffer = vec![0; REQUEST_BYTES];
        loop {
            while asking.try_join_next().is_some() {}
            let (length, peer) = match socket.recv_from(&mut buffer).await {
                Ok(received) => received,
                // An earlier response that could not be delivered, as a rule.
                Err(error) => {
                    tracing::debug!(%error, "a DNS request was not received");
                    continue;
                }
            };
            if !self.serves(peer.ip()) {
                continue;
            }
            match self.outcome(&buffer[..length], true) {
                Outcome::Respond(bytes) => respond(&socket, &bytes, peer).await,
                Outcome::Ask(request, chain) => match places.take(peer.ip()) {
                    Some(place) => {
                        let (socket, bytes, zone) = (Arc::clone(&socket), buffer[..length].to_vec(), self.zone.clone());
                        asking.spawn(async move {
                            respond(&socket, &ask(&zone, &request, &bytes, *chain, true).await, peer).await;
                            drop(place);
                        });
                    }
                    None => respond(&socket, &message::failure(&request, ResponseCode::ServFail), peer).await,
                },
                Outcome::Silence => {}
            }
        }
    }

    async fn serve_tcp(self: Arc<Self>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        let mut places = Places::new(DNS_CONNECTIONS, DNS_CONNECTIONS_OF_A_POD, self.zone.pods);
        loop {
            let (stream, peer) = accept::next(&listener, "a DNS connection").await;
            if self.serves(peer.ip())
                && let Some(place) = places.take(peer.ip())
            {
                let server = Arc::clone(&self);
                connections.spawn(async move {
                    // A connection that breaks or rests has nobody to be told.
                    let _ = server.converse(stream).await;
                    drop(place);
                });
            }
            while connections.try_join_next().is_some() {}
        }
    }

    /// One question at a time, so the connection's place is also that of its question.
    async fn converse(&self, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let mut request = vec![0; usize::from(timeout(DNS_CONNECTION_IDLE, stream.read_u16()).await??)];
            timeout(DNS_CONNECTION_IDLE, stream.read_exact(&mut request)).await??;
            let response = match self.outcome(&request, false) {
                Outcome::Respond(bytes) => bytes,
                Outcome::Ask(message, chain) => ask(&self.zone, &message, &request, *chain, false).await,
                Outcome::Silence => return Ok(()),
            };
            let length = u16::try_from(response.len()).map_err(io::Error::other)?;
            timeout(DNS_CONNECTION_IDLE, stream.write_all(&[&length.to_be_bytes(), response.as_slice()].concat())).await??;
        }
    }

    fn serves(&self, peer: IpAddr) -> bool {
        is_local(peer, self.zone.pods)
    }

    fn outcome(&self, bytes: &[u8], udp: bool) -> Outcome {
        match message::read(bytes) {
            Request::Question(request, query) => {
                let services = Arc::clone(&self.services.borrow());
                let mut chain = Chain::follow(&self.zone, &services, query.name(), query.query_type());
                let answer = std::mem::replace(&mut chain.answer, Answer::NotOurs);
                match message::write(&request, &self.zone, &chain.aliases, answer, udp) {
                    Some(response) => Outcome::Respond(response),
                    None => Outcome::Ask(request, Box::new(chain)),
                }
            }
            Request::Refused(bytes) => Outcome::Respond(bytes),
            Request::Nonsense => Outcome::Silence,
        }
    }
}

/// The host's resolvers are read each time: they change when the machine moves to another network.
async fn ask(zone: &Zone, request: &Message, bytes: &[u8], chain: Chain, udp: bool) -> Vec<u8> {
    let servers = upstream::servers(&tokio::fs::read_to_string(RESOLVERS).await.unwrap_or_default());
    let response = async {
        if chain.aliases.is_empty() {
            return upstream::ask(&servers, bytes, udp).await;
        }
        let question = chain.question(request)?;
        let mut of_end = upstream::ask(&servers, &question, udp).await?;
        if Message::from_vec(&of_end).is_ok_and(|cut| cut.metadata.truncation) {
            of_end = upstream::ask(&servers, &question, false).await?;
        }
        let chain = chain.completed(&of_end)?;
        message::write(request, zone, &chain.aliases, chain.answer, udp)
    };
    response.await.unwrap_or_else(|| message::failure(request, ResponseCode::ServFail))
}

async fn respond(socket: &UdpSocket, bytes: &[u8], peer: SocketAddr) {
    if let Err(error) = socket.send_to(bytes, peer).await {
        tracing::debug!(%error, %peer, "a DNS response was not sent");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use hickory_proto::op::{Message, Query};
    use hickory_proto::rr::{Name, RecordType};

    use super::*;

    /// Of a node whose Pods have addresses on loopback. Out: where it serves UDP and TCP, and a question.
    async fn serve() -> (SocketAddr, SocketAddr, Vec<u8>) {
        let zone = Zone {
            domain: "cluster.local".into(),
            services: "10.96.0.0/12".parse().unwrap(),
            pods: "127.4.0.0/22".parse().unwrap(),
            api: Ipv4Addr::new(10, 96, 0, 1),
        };
        let (_sender, services) = watch::channel(Arc::default());
        let bound = Bound { udp: UdpSocket::bind("127.0.0.1:0").await.unwrap(), tcp: TcpListener::bind("127.0.0.1:0").await.unwrap() };
        let (udp, tcp) = (bound.udp.local_addr().unwrap(), bound.tcp.local_addr().unwrap());
        tokio::spawn(Server::new(zone, services).run(bound));
        let mut request = Message::query();
        request.add_query(Query::query(Name::from_ascii("kubernetes.default.svc.cluster.local.").unwrap(), RecordType::A));
        (udp, tcp, request.to_vec().unwrap())
    }

    #[tokio::test]
    async fn udp_and_tcp_say_the_same() {
        let (udp, tcp, question) = serve().await;
        let by_udp = upstream::ask(&[udp], &question, true).await.unwrap();
        let by_tcp = upstream::ask(&[tcp], &question, false).await.unwrap();
        assert_eq!(by_udp, by_tcp);
        let response = Message::from_vec(&by_udp).unwrap();
        assert_eq!(response.answers[0].data.to_string(), "10.96.0.1");
    }

    #[tokio::test]
    async fn one_pod_does_not_get_all_connections() {
        let (_, tcp, question) = serve().await;
        let answered = async |pod: u8| {
            let socket = tokio::net::TcpSocket::new_v4()?;
            socket.bind(([127, 4, 0, pod], 0).into())?;
            let mut stream = socket.connect(tcp).await?;
            stream.write_all(&[&[0, question.len() as u8], question.as_slice()].concat()).await?;
            stream.read_u16().await.map(|_| stream)
        };
        let mut held = Vec::new();
        for _ in 0..DNS_CONNECTIONS_OF_A_POD {
            held.push(answered(2).await.unwrap());
        }
        assert!(answered(2).await.is_err() && answered(3).await.is_ok());
    }
}
