//! Names that are not the cluster's, asked of the host's resolvers.
//!
//! In: the request as it came. Out: their response as it came, or nothing. Never: a question to more than `DNS_UPSTREAMS` servers, or for
//! longer than `DNS_UPSTREAM_TIMEOUT` each; a response to another question.

use std::io;
use std::net::{SocketAddr, SocketAddrV6};

use piecework_runtime::resolver;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::limits::{DNS_UPSTREAM_TIMEOUT, DNS_UPSTREAMS};

const PORT: u16 = 53;
/// The header's id, and the most that UDP carries.
const ID_BYTES: usize = 2;
const MESSAGE_BYTES: usize = 65_535;
/// Where the header has the response code, in the lower half; and SERVFAIL, NOTIMP and REFUSED (RFC 1035, 4.1.1).
const CODE_BYTE: usize = 3;
const REFUSALS: [u8; 3] = [2, 4, 5];

/// The servers of a `resolv.conf`, the first few.
pub fn servers(text: &str) -> Vec<SocketAddr> {
    let server = |name: &str| match name.split_once('%') {
        // A router's address on one link.
        Some((address, link)) => {
            let index = || std::fs::read_to_string(format!("/sys/class/net/{link}/ifindex")).ok()?.trim().parse().ok();
            let scope = link.parse().ok().or_else(index)?;
            Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, scope).into())
        }
        None => Some(SocketAddr::new(name.parse().ok()?, PORT)),
    };
    text.lines().filter_map(resolver::server).filter_map(server).take(DNS_UPSTREAMS).collect()
}

/// The first response of any of the servers, asked one after the other. After a refusal the next one is asked, as resolvers do: Pods know
/// no other server that they could turn to.
pub async fn ask(servers: &[SocketAddr], request: &[u8], udp: bool) -> Option<Vec<u8>> {
    let mut refusal = None;
    for server in servers {
        let asked = async { if udp { by_udp(*server, request).await } else { by_tcp(*server, request).await } };
        match timeout(DNS_UPSTREAM_TIMEOUT, asked).await {
            Ok(Ok(response)) if is_refusal(&response) => refusal = refusal.or(Some(response)),
            Ok(Ok(response)) => return Some(response),
            Ok(Err(error)) => tracing::debug!(%server, %error, "a resolver of this machine failed"),
            Err(_) => tracing::debug!(%server, "a resolver of this machine does not answer"),
        }
    }
    refusal
}

fn is_refusal(response: &[u8]) -> bool {
    response.get(CODE_BYTE).is_some_and(|byte| REFUSALS.contains(&(byte & 0x0f)))
}

async fn by_udp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let any: SocketAddr = if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    // A port of its own for each question, chosen by the kernel: forged responses have to guess it. Connected: others are not even
    // received.
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(request).await?;
    let mut buffer = vec![0; MESSAGE_BYTES];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if length >= ID_BYTES && buffer[..ID_BYTES] == request[..ID_BYTES] {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

async fn by_tcp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(request.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), request].concat()).await?;
    let mut response = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn servers_of_the_host() {
        let text =
            "# comment\nnameserver 127.0.0.53\nsearch x\nnameserver fd00::1\nnameserver bad\nnameserver 192.0.2.1\nnameserver 192.0.2.2\n";
        let seen: Vec<String> = servers(text).iter().map(ToString::to_string).collect();
        assert_eq!(seen, ["127.0.0.53:53", "[fd00::1]:53", "192.0.2.1:53"]);
        assert_eq!(servers(""), []);
        let seen: Vec<String> = servers("nameserver 192.0.2.1 # near\nnameserver fe80::1%lo\n").iter().map(ToString::to_string).collect();
        assert_eq!(seen, ["192.0.2.1:53", "[fe80::1%1]:53"]);
    }

    #[tokio::test]
    async fn the_next_server_is_asked_when_one_is_not_there() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 64];
            let (length, from) = server.recv_from(&mut buffer).await.unwrap();
            // One that belongs to another question first.
            server.send_to(b"xxforged", from).await.unwrap();
            server.send_to(&buffer[..length], from).await.unwrap();
        });
        // Nobody listens there, and the kernel says so.
        let nobody = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        assert_eq!(ask(&[nobody, address], b"id\0\0question", true).await.unwrap(), b"id\0\0question");
        assert_eq!(ask(&[], b"id\0\0question", true).await, None);
    }

    /// Answers one question with this last byte of the flags.
    async fn server(flags: u8) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 64];
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            buffer[CODE_BYTE] = flags;
            socket.send_to(&buffer[..length], from).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn the_next_server_is_asked_when_one_refuses() {
        // What two servers say; what the Pod hears. 0x80: recursion is available.
        let rows = [(0x85, 0x80, 0x80), (0x82, 0x80, 0x80), (4, 3, 3), (3, 0x80, 3), (5, 2, 5)];
        for (first, second, expected) in rows {
            let servers = [server(first).await, server(second).await];
            let response = ask(&servers, b"id\0\0question", true).await.unwrap();
            assert_eq!(response[CODE_BYTE], expected, "{first:x} {second:x}");
        }
    }
}
